//! Identifies the state of a tree, so that a server can tell whether its files reproduce it.

use std::fmt;
use std::time::Duration;

use quorate_proto::Zxid;

use crate::tree::Tree;

/// The digests of a tree after a transaction (spec: disk formats, section 8).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fingerprint {
    /// The last transaction that the tree has applied.
    pub zxid: Zxid,
    /// The digest of the znodes, as in the log.
    pub znodes: u64,
    /// A digest of the session ids, which the log's digests do not cover.
    pub sessions: u64,
}

impl Fingerprint {
    /// How often a busy server records its fingerprint.
    pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

    /// Returns the fingerprint of `tree`, in time proportional to its number of sessions.
    pub fn of(tree: &Tree) -> Self {
        // Ids are consecutive, so their plain sum would be the same for many sets.
        let ids = tree.sessions().map(|(id, _)| id.0.to_be_bytes());
        let hashes = ids.map(|id| u64::from(crc32fast::hash(&id)));
        Fingerprint {
            zxid: tree.last_zxid(),
            znodes: tree.digest().digest,
            sessions: hashes.fold(0, u64::wrapping_add),
        }
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "digest {:#x} and sessions {:#x}",
            self.znodes, self.sessions
        )
    }
}
