//! Identifies the state of a tree, so that a server can tell whether its files reproduce it.

use std::fmt;
use std::time::Duration;

use quorate_proto::Zxid;

use crate::tree::{CONFIG_PATH, Node, Tree};

/// The digests of a tree after a transaction (spec: disk formats, section 8).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fingerprint {
    /// The last transaction that the tree has applied.
    pub zxid: Zxid,
    /// The digest of the znodes, as in the log.
    pub znodes: u64,
    /// A digest of the sessions and the quotas, which the log's digests do not cover.
    pub rest: u64,
}

impl Fingerprint {
    /// How often a busy server records its fingerprint.
    pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

    /// Returns the fingerprint of `tree`, in time proportional to its sessions and quotas.
    pub fn of(tree: &Tree) -> Self {
        // Ids are consecutive, so their plain sum would be the same for many sets.
        let ids = tree.sessions().map(|(id, _)| id.0.to_be_bytes());
        let sessions = ids.map(|id| crc32fast::hash(&id));
        let hashes = sessions.chain(system_znodes(tree).map(hash_of_changes));
        Fingerprint {
            zxid: tree.last_zxid(),
            znodes: tree.digest().digest,
            rest: hashes.map(u64::from).fold(0, u64::wrapping_add),
        }
    }
}

/// Returns the znodes below `/zookeeper`, except the configuration, which each start overwrites.
fn system_znodes(tree: &Tree) -> impl Iterator<Item = &Node> {
    let top = tree.get("/zookeeper").into_iter();
    let mut pending = Vec::from_iter(top.flat_map(|top| tree.children(top)));
    pending.retain(|node| node.path() != CONFIG_PATH);
    std::iter::from_fn(move || {
        let node = pending.pop()?;
        pending.extend(tree.children(node));
        Some(node)
    })
}

/// Hashes which transactions have changed a znode. A quota's usage changes without a transaction,
/// so the data is left out.
fn hash_of_changes(node: &Node) -> u32 {
    let stat = node.persisted();
    let changes = [
        stat.czxid.0,
        stat.mzxid.0,
        stat.pzxid.0,
        stat.cversion.into(),
        stat.aversion.into(),
    ];
    crc32fast::hash(changes.map(i64::to_be_bytes).as_flattened())
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "digest {:#x} ({:#x} for sessions and quotas)",
            self.znodes, self.rest
        )
    }
}
