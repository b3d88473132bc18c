//! A backup that a tool has copied into a member's data directory (spec: election, section 5.1).

use std::path::PathBuf;

use quorate_proto::Zxid;

use super::tree_facts::stored_membership;
use crate::membership::Membership;
use crate::storage::StorageError;
use crate::storage::epoch::is_across_recovery;
use crate::storage::recovery::RecoveryReport;
use crate::storage::writer::StorageWriter;
use crate::tree::Tree;

/// The copied backup that a member has started from.
#[derive(Debug)]
pub(super) struct CopiedBackup {
    file: PathBuf,
    /// The newest transaction that its contents show. The name `snapshot.0` shows none.
    pub(super) newest: Zxid,
    digest: u64,
}

impl CopiedBackup {
    /// Describes the backup from which `tree` was recovered.
    pub(super) fn new(tree: &Tree, report: &RecoveryReport) -> Self {
        let change = stored_membership(tree).filter(Membership::is_change);
        let in_znodes = tree.zxid_ahead().unwrap_or(tree.last_zxid());
        // A change of an ACL or a session leaves no zxid in the znodes.
        let newest = in_znodes.max(report.snapshot_end.unwrap_or_default());
        CopiedBackup {
            file: report.snapshot.clone().unwrap_or_default(),
            // A copy must beat an empty member, whatever its zxids are.
            newest: newest.max(change.map_or(Zxid(1), |it| it.version)),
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

    /// Saves the backup and warns, if the leader's `tree`, which will replace it, differs from it.
    pub(super) fn give_way_to(
        self,
        tree: &Tree,
        writer: &StorageWriter,
    ) -> Result<(), StorageError> {
        if tree.digest().digest == self.digest {
            return Ok(());
        }
        // The operator may have moved the only copy here.
        let kept = writer.keep_snapshot(tree)?;
        let kept = kept.map_or("nowhere, for lack of disk space".into(), |it| {
            it.display().to_string()
        });
        // The leader may have started from this backup just now, or long ago.
        let outcome = if is_across_recovery(self.newest.epoch(), tree.last_zxid().epoch()) {
            "the ensemble has been restored and written to since the copied backup was taken"
        } else {
            "the copied backup was not restored: another member has data of its own"
        };
        tracing::warn!(
            backup = %self.file.display(),
            kept,
            leader = %tree.last_zxid(),
            "{outcome}, and this server now serves that data. To discard it and return to the \
             backup, stop all servers, and run `quorate-server restore` on each"
        );
        Ok(())
    }
}
