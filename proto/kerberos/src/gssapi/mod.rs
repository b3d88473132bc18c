//! Safe wrappers for the library's objects. Every function may block.
//!
//! The `SAFETY` comments rely on two invariants. A wrapper owns its handle, which is null or valid,
//! and releases it on drop. The library neither keeps nor modifies an input, and accepts null for
//! every optional argument.
#![allow(unsafe_code, reason = "the foreign interface of the GSSAPI library")]

mod keys;
mod library;

use std::ffi::{CStr, CString, c_int};
use std::ptr::{null, null_mut};
use std::slice;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

pub(crate) use self::keys::with_keys_of;
pub(crate) use self::library::unless_exiting;
use self::library::{Buffer, Handle, Library, Oid, OidSet, Store};
use crate::error::{Cause, Error};

/// The Kerberos 5 mechanism, 1.2.840.113554.1.2.2.
static KERBEROS: Oid = Oid::new(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02");
/// The name type of `service/host@REALM`.
static PRINCIPAL_NAME: Oid = Oid::new(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01");
/// The name type of `service@host`.
static HOST_BASED_NAME: Oid = Oid::new(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04");

const COMPLETE: u32 = 0;
const CONTINUE_NEEDED: u32 = 1;
const NO_CREDENTIAL: u32 = 7 << 16;
const INDEFINITE: u32 = u32::MAX;
const MUTUAL_FLAG: u32 = 2;
const SEQUENCE_FLAG: u32 = 8;
const INTEGRITY_FLAG: u32 = 32;
const ANONYMOUS_FLAG: u32 = 64;

impl Buffer {
    fn of(bytes: &[u8]) -> Self {
        Buffer {
            length: bytes.len(),
            value: bytes.as_ptr(),
        }
    }
}

/// A buffer that the library fills.
struct Output(&'static Library, Buffer);

impl Output {
    fn new(library: &'static Library) -> Self {
        let empty = Buffer {
            length: 0,
            value: null(),
        };
        Output(library, empty)
    }

    fn bytes(&self) -> &[u8] {
        if self.1.value.is_null() {
            return &[];
        }
        // SAFETY: The library has allocated and initialized this many bytes.
        unsafe { slice::from_raw_parts(self.1.value, self.1.length) }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // SAFETY: The buffer is empty, or the library has allocated it.
        unsafe { (self.0.gss_release_buffer)(&mut 0, &mut self.1) };
    }
}

impl Library {
    /// Converts a status to a result, with `otherwise` as the cause of an unclassified error. Must
    /// directly follow the call, because the library keeps the message per thread.
    fn check(&'static self, major: u32, minor: u32, otherwise: Cause) -> Result<(), Error> {
        const MAJOR: c_int = 1;
        const MINOR: c_int = 2;
        const FAILURE: u32 = 13 << 16;
        if major == COMPLETE {
            return Ok(());
        }
        let describe = |status, kind| {
            let mut text = Output::new(self);
            // SAFETY: All pointers are to live locals, or optional.
            unsafe { (self.gss_display_status)(&mut 0, status, kind, null(), &mut 0, &mut text.1) };
            String::from_utf8_lossy(text.bytes()).into_owned()
        };
        let cause = Cause::of_status(minor);
        let text = if cause.is_some() || major == FAILURE {
            describe(minor, MINOR)
        } else {
            let detail = describe(minor, MINOR);
            format!("{} ({detail})", describe(major, MAJOR))
        };
        Err(Error::new(cause.unwrap_or(otherwise), text))
    }

    /// Calls `call` with a `krb5_context`, unless `krb5.conf` is invalid.
    fn with_context<T>(&self, call: impl FnOnce(Handle) -> Option<T>) -> Option<T> {
        let mut context = null_mut();
        // SAFETY: The pointer is to a live local.
        if unsafe { (self.krb5_init_context)(&mut context) } != 0 {
            return None;
        }
        let result = call(context);
        // SAFETY: The context is valid, and is not used afterwards.
        unsafe { (self.krb5_free_context)(context) };
        result
    }
}

/// Loads the library.
pub(crate) fn load() -> Result<(), Error> {
    Library::get().map(drop)
}

/// Returns the default realm of `krb5.conf`.
pub fn default_realm() -> Option<String> {
    let library = Library::get().ok()?;
    library.with_context(|context| {
        let mut realm = null_mut();
        // SAFETY: On success, `realm` is a C string, which is copied before it is freed.
        unsafe {
            if (library.krb5_get_default_realm)(context, &mut realm) != 0 {
                return None;
            }
            let copy = CStr::from_ptr(realm).to_str().map(str::to_owned);
            (library.krb5_free_default_realm)(context, realm);
            copy.ok()
        }
    })
}

fn c_string(text: &str) -> Result<CString, Error> {
    CString::new(text).map_err(|_| Error::new(Cause::Other, format!("NUL byte in {text:?}")))
}

/// A principal name.
pub(crate) struct Name(&'static Library, Handle);

// SAFETY: A name is not tied to a thread.
unsafe impl Send for Name {}
// SAFETY: Calls only read a name, under the library's own lock where that is needed.
unsafe impl Sync for Name {}

impl Name {
    /// Parses a principal. The realm defaults to that of `krb5.conf`.
    pub(crate) fn principal(text: &str) -> Result<Name, Error> {
        Name::import(text, &PRINCIPAL_NAME)
    }

    /// Derives the principal of a service on a host, with the DNS lookups that `krb5.conf` enables.
    pub(crate) fn host_based(service: &str, host: &str) -> Result<Name, Error> {
        Name::import(&format!("{service}@{host}"), &HOST_BASED_NAME)
    }

    fn import(text: &str, kind: &'static Oid) -> Result<Name, Error> {
        let library = Library::get()?;
        let mut parsed = Name(library, null_mut());
        let mut name = Name(library, null_mut());
        let mut minor = 0;
        let text = Buffer::of(text.as_bytes());
        // SAFETY: All pointers are to live locals or statics.
        let major = unsafe { (library.gss_import_name)(&mut minor, &text, kind, &mut parsed.1) };
        library.check(major, minor, Cause::Other)?;
        // Otherwise every use of the name would repeat the DNS lookups.
        // SAFETY: As above, and `parsed` is valid.
        let major = unsafe {
            (library.gss_canonicalize_name)(&mut minor, parsed.1, &KERBEROS, &mut name.1)
        };
        library.check(major, minor, Cause::Other)?;
        Ok(name)
    }

    fn display(&self) -> Result<String, Error> {
        let library = self.0;
        let mut minor = 0;
        let mut text = Output::new(self.0);
        // SAFETY: The name is valid, and all pointers are to live locals or optional.
        let major =
            unsafe { (library.gss_display_name)(&mut minor, self.1, &mut text.1, null_mut()) };
        library.check(major, minor, Cause::Other)?;
        // A lossy conversion would give two principals the same identity.
        String::from_utf8(text.bytes().to_vec())
            .map_err(|_| Error::new(Cause::Other, "the principal is not valid UTF-8"))
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // SAFETY: The handle is null or valid, and is not used afterwards.
        unsafe { (self.0.gss_release_name)(&mut 0, &mut self.1) };
    }
}

/// Returns an unused name for a ticket cache or keytab in memory.
fn unique_memory_name() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    // The address distinguishes several versions of this crate in one process.
    let owner = &raw const NEXT;
    let number = NEXT.fetch_add(1, Relaxed);
    format!("MEMORY:quorate-{owner:p}-{number}")
}

/// A private ticket cache in memory, which is destroyed on drop.
pub(crate) struct MemoryCache(String);

impl MemoryCache {
    pub(crate) fn new() -> Self {
        MemoryCache(unique_memory_name())
    }

    pub(crate) fn name(&self) -> &str {
        &self.0
    }
}

impl Drop for MemoryCache {
    fn drop(&mut self) {
        let (Ok(library), Ok(name)) = (Library::get(), c_string(&self.0)) else {
            return;
        };
        library.with_context(|context| {
            let mut cache = null_mut();
            // SAFETY: The context is valid, and so is the cache if it could be resolved.
            unsafe {
                let found = (library.krb5_cc_resolve)(context, name.as_ptr(), &mut cache) == 0;
                found.then(|| (library.krb5_cc_destroy)(context, cache))
            }
        });
    }
}

/// The purpose of a credential.
#[derive(Clone, Copy)]
pub(crate) enum Usage {
    Initiate = 1,
    Accept = 2,
}

/// A reference to keys or tickets.
pub(crate) struct Credential(&'static Library, Handle);

// SAFETY: A credential is not tied to a thread.
unsafe impl Send for Credential {}
// SAFETY: The library locks a credential while it uses it.
unsafe impl Sync for Credential {}

impl Credential {
    /// Acquires the credential of `principal`, or of any principal, from the keytabs and caches in
    /// `store`. An initiator with a keytab contacts the KDC.
    pub(crate) fn acquire(
        principal: Option<&str>,
        usage: Usage,
        store: &[(&CStr, String)],
    ) -> Result<Self, Error> {
        let library = Library::get()?;
        let name = principal.map(Name::principal).transpose()?;
        let values = store.iter().map(|(_, value)| c_string(value));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let pairs = store.iter().zip(&values);
        let pairs: Vec<_> = pairs
            .map(|((key, _), value)| [key.as_ptr(), value.as_ptr()])
            .collect();
        let store = Store {
            count: pairs.len() as u32,
            elements: pairs.as_ptr(),
        };
        let mechanisms = OidSet {
            count: 1,
            elements: &KERBEROS,
        };
        let mut minor = 0;
        let mut credential = Credential(library, null_mut());
        // SAFETY: All pointers are to live locals or statics, or optional.
        let major = unsafe {
            (library.gss_acquire_cred_from)(
                &mut minor,
                name.as_ref().map_or(null_mut(), |name| name.1),
                INDEFINITE,
                &mechanisms,
                usage as c_int,
                if pairs.is_empty() { null() } else { &store },
                &mut credential.1,
                null_mut(),
                // Requesting the lifetime makes the library resolve the credential now.
                &mut 0,
            )
        };
        let otherwise = match (major, usage) {
            (NO_CREDENTIAL, Usage::Accept) => Cause::NoKey,
            _ => Cause::Other,
        };
        library.check(major, minor, otherwise)?;
        Ok(credential)
    }
}

impl Drop for Credential {
    fn drop(&mut self) {
        // SAFETY: The handle is null or valid, and is not used afterwards.
        unsafe { (self.0.gss_release_cred)(&mut 0, &mut self.1) };
    }
}

/// The security context of one login.
pub(crate) struct Context(&'static Library, Handle);

// SAFETY: A context is not tied to a thread.
unsafe impl Send for Context {}
// SAFETY: Every method takes `&mut self`.
unsafe impl Sync for Context {}

impl Context {
    pub(crate) fn new() -> Result<Self, Error> {
        Ok(Context(Library::get()?, null_mut()))
    }

    /// Without a `reply`, returns the AP-REQ for `target` and the remaining lifetime of its ticket.
    /// With one, verifies that it proves the identity of `target`.
    pub(crate) fn initiate(
        &mut self,
        credential: &Credential,
        target: &Name,
        reply: Option<&[u8]>,
    ) -> Result<(Vec<u8>, Duration), Error> {
        let library = self.0;
        let mut token = Output::new(self.0);
        let mut minor = 0;
        let mut seconds = 0;
        // SAFETY: The handles are valid, and all pointers are to live locals or optional.
        let major = unsafe {
            (library.gss_init_sec_context)(
                &mut minor,
                credential.1,
                &mut self.1,
                target.1,
                &KERBEROS,
                MUTUAL_FLAG | SEQUENCE_FLAG | INTEGRITY_FLAG,
                0,
                null_mut(),
                &Buffer::of(reply.unwrap_or_default()),
                null_mut(),
                &mut token.1,
                null_mut(),
                &mut seconds,
            )
        };
        match reply {
            None if major == CONTINUE_NEEDED => {}
            None => library.check(major, minor, Cause::Other)?,
            Some(_) => library.check(major, minor, Cause::BadToken)?,
        }
        Ok((token.bytes().to_vec(), Duration::from_secs(seconds.into())))
    }

    /// Verifies an AP-REQ. Returns the AP-REP, which is empty unless the initiator requested one.
    pub(crate) fn accept(
        &mut self,
        credential: &Credential,
        request: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let library = self.0;
        let mut token = Output::new(self.0);
        let mut minor = 0;
        let mut flags = 0;
        // SAFETY: The handles are valid, and all pointers are to live locals or optional.
        let major = unsafe {
            (library.gss_accept_sec_context)(
                &mut minor,
                &mut self.1,
                credential.1,
                &Buffer::of(request),
                null_mut(),
                null_mut(),
                null_mut(),
                &mut token.1,
                &mut flags,
                null_mut(),
                null_mut(),
            )
        };
        library.check(major, minor, Cause::BadToken)?;
        if flags & ANONYMOUS_FLAG != 0 {
            return Err(Error::new(Cause::BadToken, "the ticket is anonymous"));
        }
        Ok(token.bytes().to_vec())
    }

    /// Returns the initiator's principal.
    pub(crate) fn initiator(&mut self) -> Result<String, Error> {
        let library = self.0;
        let mut minor = 0;
        let mut name = Name(self.0, null_mut());
        // SAFETY: The context is null or valid, and all pointers are to live locals or optional.
        let major = unsafe {
            (library.gss_inquire_context)(
                &mut minor,
                self.1,
                &mut name.1,
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };
        library.check(major, minor, Cause::Other)?;
        name.display()
    }

    /// Protects the integrity of a message.
    pub(crate) fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let library = self.0;
        let mut minor = 0;
        let mut token = Output::new(self.0);
        let message = Buffer::of(message);
        // SAFETY: The context is null or valid, and all pointers are to live locals or optional.
        let major = unsafe {
            (library.gss_wrap)(&mut minor, self.1, 0, 0, &message, null_mut(), &mut token.1)
        };
        library.check(major, minor, Cause::Other)?;
        Ok(token.bytes().to_vec())
    }

    /// Verifies a wrapped message, and returns its content.
    pub(crate) fn verify(&mut self, token: &[u8]) -> Result<Vec<u8>, Error> {
        let library = self.0;
        let mut minor = 0;
        let mut message = Output::new(self.0);
        let token = Buffer::of(token);
        let out = &mut message.1;
        // SAFETY: The context is null or valid, and all pointers are to live locals or optional.
        let major = unsafe {
            (library.gss_unwrap)(&mut minor, self.1, &token, out, null_mut(), null_mut())
        };
        // The status of a bad checksum would otherwise be taken for an outdated key.
        library.check(major, 0, Cause::BadToken)?;
        Ok(message.bytes().to_vec())
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: The handle is null or valid, and is not used afterwards.
        unsafe { (self.0.gss_delete_sec_context)(&mut 0, &mut self.1, null_mut()) };
    }
}
