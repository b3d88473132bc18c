//! Looks up users and their groups through the C library, which also covers directories such as
//! LDAP.

use std::ffi::{CString, c_int};
use std::sync::LazyLock;

use nix::unistd::{Uid, User as Account, getuid};

/// Returns the name and the home directory of the account that the server runs under.
pub(crate) fn account() -> Option<[String; 2]> {
    // A directory service can be slow, so the clients of `envi` must not cause repeated lookups.
    static OWN: LazyLock<Option<Account>> = LazyLock::new(|| account_of(getuid().as_raw()));
    let own = OWN.as_ref()?;
    Some([own.name.clone(), own.dir.display().to_string()])
}

/// Returns the account of `uid`, unless it has none or the lookup fails.
pub(super) fn account_of(uid: u32) -> Option<Account> {
    Account::from_uid(Uid::from_raw(uid)).ok().flatten()
}

/// Returns the groups of an account, up to the number that a process can have.
pub(super) fn groups_of(account: &Account) -> Vec<u32> {
    const MAX: usize = if cfg!(target_os = "macos") {
        16
    } else {
        65_536
    };
    let gid = account.gid.as_raw();
    let Ok(name) = CString::new(account.name.as_str()) else {
        return vec![gid];
    };
    let mut groups = vec![gid; MAX];
    let mut count = MAX as c_int;
    #[expect(unsafe_code, reason = "`nix` lacks this function on macOS")]
    // SAFETY: the name is a C string, and the call writes at most `count` ids of 32 bits, which
    // macOS declares as signed.
    unsafe {
        let ids = groups.as_mut_ptr().cast();
        libc::getgrouplist(name.as_ptr(), gid as _, ids, &raw mut count);
    }
    groups.truncate(usize::try_from(count).unwrap_or(0));
    groups
}
