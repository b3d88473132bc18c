//! Selects the keys of one principal from a keytab. As in Java, the case of its name may differ.

use std::ffi::{CString, c_int};
use std::mem::MaybeUninit;
use std::ptr::null_mut;

use super::library::{Handle, Library};
use super::unique_memory_name;

/// The flags of `krb5_principal_compare_flags`.
const EXACT: c_int = 0;
const IGNORE_CASE: c_int = 4;

/// Calls `acquire` with the name of a keytab in memory that holds only the keys of `principal` from
/// `keytab`. A credential keeps that copy alive. Returns `None` if no key is found.
pub(crate) fn with_keys_of<T>(
    principal: &str,
    keytab: &str,
    acquire: impl FnOnce(String) -> T,
) -> Option<T> {
    let library = Library::get().ok()?;
    let principal = CString::new(principal).ok()?;
    library.with_context(|context| {
        let name = unique_memory_name();
        let all = Keytab::open(library, context, keytab)?;
        let own = Keytab::open(library, context, &name)?;
        let mut parsed = null_mut();
        // SAFETY: The context is valid, and the pointers are to live locals.
        if unsafe { (library.krb5_parse_name)(context, principal.as_ptr(), &mut parsed) } != 0 {
            return None;
        }
        let is_found = all.copy_to(&own, parsed, EXACT) || all.copy_to(&own, parsed, IGNORE_CASE);
        // SAFETY: The principal is valid, and is not used afterwards.
        unsafe { (library.krb5_free_principal)(context, parsed) };
        is_found.then(|| acquire(name))
    })
}

/// An open keytab, which must not outlive its context.
struct Keytab {
    library: &'static Library,
    context: Handle,
    handle: Handle,
}

impl Keytab {
    fn open(library: &'static Library, context: Handle, name: &str) -> Option<Self> {
        let name = CString::new(name).ok()?;
        let mut handle = null_mut();
        // SAFETY: The context is valid, and the pointers are to live locals.
        if unsafe { (library.krb5_kt_resolve)(context, name.as_ptr(), &mut handle) } != 0 {
            return None;
        }
        Some(Keytab {
            library,
            context,
            handle,
        })
    }

    /// Copies the keys that match `principal`, under that name. Returns true if there are any.
    fn copy_to(&self, other: &Keytab, principal: Handle, flags: c_int) -> bool {
        let Keytab {
            library,
            context,
            handle,
        } = *self;
        let mut cursor = null_mut();
        let mut next = MaybeUninit::zeroed();
        let mut is_found = false;
        // SAFETY: The handles are valid. The library fills each entry, which is freed once, and
        // makes a deep copy of an added one.
        unsafe {
            if (library.krb5_kt_start_seq_get)(context, handle, &mut cursor) != 0 {
                return false;
            }
            while (library.krb5_kt_next_entry)(context, handle, next.as_mut_ptr(), &mut cursor) == 0
            {
                let mut entry = next.assume_init();
                let owner = std::mem::replace(&mut entry.principal, principal);
                if (library.krb5_principal_compare_flags)(context, owner, principal, flags) != 0 {
                    is_found |= (library.krb5_kt_add_entry)(context, other.handle, &mut entry) == 0;
                }
                (library.krb5_free_keytab_entry_contents)(context, next.as_mut_ptr());
            }
            (library.krb5_kt_end_seq_get)(context, handle, &mut cursor);
        }
        is_found
    }
}

impl Drop for Keytab {
    fn drop(&mut self) {
        // SAFETY: The handles are valid, and the keytab is not used afterwards.
        unsafe { (self.library.krb5_kt_close)(self.context, self.handle) };
    }
}
