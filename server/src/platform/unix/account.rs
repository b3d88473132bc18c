//! Looks up users and their groups through the C library, which also covers directories such as
//! LDAP.

use std::ffi::{CStr, CString, c_char, c_int};
use std::{mem::MaybeUninit, ptr};

/// An entry in the user database.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) name: CString,
    /// The primary group.
    pub(super) gid: u32,
}

#[expect(unsafe_code, reason = "only libc can query the name service")]
impl Account {
    /// Returns the account of `uid`, unless it has none or the lookup fails.
    pub(super) fn of(uid: u32) -> Option<Account> {
        const MAX_BYTES: usize = 64 << 10;
        let mut strings: Vec<c_char> = vec![0; MAX_BYTES];
        let mut entry = MaybeUninit::uninit();
        let mut found = ptr::null_mut();
        // SAFETY: the call writes at most `MAX_BYTES` to `strings`. It leaves `found` null, or
        // points it to the initialized `entry`, whose name is a C string in `strings`.
        unsafe {
            let buffer = strings.as_mut_ptr();
            libc::getpwuid_r(uid, entry.as_mut_ptr(), buffer, MAX_BYTES, &raw mut found);
            let entry = found.as_ref()?;
            Some(Account {
                name: CStr::from_ptr(entry.pw_name).to_owned(),
                gid: entry.pw_gid,
            })
        }
    }

    /// Returns its groups, up to the number that a process can have.
    pub(super) fn groups(&self) -> Vec<u32> {
        const MAX: usize = if cfg!(target_os = "macos") {
            16
        } else {
            65_536
        };
        let mut groups = vec![self.gid; MAX];
        let mut count = MAX as c_int;
        // SAFETY: the name is a C string, and the call writes at most `count` ids of 32 bits, which
        // macOS declares as signed.
        unsafe {
            let ids = groups.as_mut_ptr().cast();
            libc::getgrouplist(self.name.as_ptr(), self.gid as _, ids, &raw mut count);
        }
        groups.truncate(usize::try_from(count).unwrap_or(0));
        groups
    }
}
