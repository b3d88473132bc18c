//! The inherited ACL entries that a server may reject, because it does not offer their scheme.
//!
//! An ancestor keeps such an entry after its servers have stopped offering SASL or TLS. The server's
//! error names neither, so the client remembers where they came from.

use std::collections::HashMap;

use parking_lot::Mutex;
use quorate_proto::Acl;

/// The schemes that every server accepts.
const BUILT_IN: [&str; 4] = ["world", "auth", "digest", "ip"];
const MAX_ANCESTORS: usize = 1024;

/// The entries of other schemes, by the server path of each znode whose ACL was inherited.
#[derive(Debug, Default)]
pub(crate) struct OptionalEntries(Mutex<HashMap<String, String>>);

impl OptionalEntries {
    /// Records that a new znode inherits `acl` from `ancestor`.
    pub(crate) fn record(&self, ancestor: &str, acl: &[Acl<'_>]) {
        let optional = acl.iter().filter(|it| !BUILT_IN.contains(&&*it.id.scheme));
        let entries = Vec::from_iter(optional.map(|it| format!("{}:{}", it.id.scheme, it.id.id)));
        let mut recorded = self.0.lock();
        if entries.is_empty() {
            recorded.remove(ancestor);
            return;
        }
        if recorded.len() >= MAX_ANCESTORS {
            recorded.clear();
        }
        recorded.insert(ancestor.to_owned(), entries.join(","));
    }

    /// Returns the entries that were recorded for `ancestor`.
    pub(crate) fn of(&self, ancestor: &str) -> Option<String> {
        self.0.lock().get(ancestor).cloned()
    }
}
