//! A backup that a tool has copied into a member's data directory (spec: election, section 5.1).

use std::path::PathBuf;

use quorate_proto::Zxid;

use super::tree_facts::stored_membership;
use crate::membership::Membership;
use crate::storage::epoch::is_across_recovery;
use crate::tree::Tree;

/// The copied backup that a member has started from.
#[derive(Debug)]
pub(super) struct CopiedBackup {
    file: PathBuf,
    /// The newest transaction that its data shows. The name `snapshot.0` shows none.
    pub(super) newest: Zxid,
    digest: u64,
}

impl CopiedBackup {
    /// Describes the backup `file`, which holds `tree`.
    pub(super) fn new(file: PathBuf, tree: &Tree) -> Self {
        let change = stored_membership(tree).filter(Membership::is_change);
        let in_znodes = tree.zxid_ahead().unwrap_or(tree.last_zxid());
        CopiedBackup {
            file,
            // A copy must beat an empty member, whatever its zxids are.
            newest: in_znodes.max(change.map_or(Zxid(1), |it| it.version)),
            digest: tree.digest().digest,
        }
    }

    /// Logs what will become of the backup.
    pub(super) fn announce(&self) {
        tracing::warn!(
            backup = %self.file.display(),
            "starting from a copied backup: this server waits for all voters, and if one has data of \
             its own, that data replaces the backup"
        );
    }

    /// Warns if the leader's `tree`, which replaces the backup, has not started from it.
    pub(super) fn give_way_to(self, tree: &Tree) {
        // A leader that has started from a copy chooses the epoch of a restore.
        let is_restored = tree.digest().digest == self.digest
            || is_across_recovery(self.newest.epoch(), tree.last_zxid().epoch());
        if !is_restored {
            tracing::warn!(
                backup = %self.file.display(),
                leader = %tree.last_zxid(),
                "the copied backup was not restored: another member has later writes, and the \
                 ensemble serves those. To discard them and return to the backup, stop all servers, \
                 and run `quorate-server restore` on each"
            );
        }
    }
}
