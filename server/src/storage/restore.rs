//! Replaces the data of a stopped server with a backup.

use std::path::PathBuf;
use std::time::SystemTime;

use quorate_proto::Zxid;

use super::epoch::{self, EpochFile};
use super::files::{Files, REPLACED_DIR};
use super::recovery::{self, Recovered};
use super::replica::Replica;
use super::rewrite::Rewrite;
use super::{Case, Storage, StorageError, backup};
use crate::tree::Loader;
use crate::zab::{EnsembleId, Identity};

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The zxid assigned to the restored data.
    pub zxid: Zxid,
    /// The previous data, outside the recovery directories: a snapshot, or copies of the files if
    /// they were corrupt.
    pub replaced: PathBuf,
}

impl Storage {
    /// Replaces all data of a stopped server with a [backup](backup::read), and ends all sessions.
    ///
    /// The data starts a new epoch, because clients would treat lower zxids as data loss. That is
    /// `epoch`, or [an unused one](epoch::after_restore) if the server knows of later epochs. Set
    /// `member` for an ensemble member; all other members then need the same backup and epoch
    /// before any of them starts. The data also gets a new ensemble id.
    ///
    /// The restore is atomic: after an interruption, startup finds either the old or the new data.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if snapshots or logs are in the wrong directory.
    pub fn restore(
        &self,
        backup: Loader,
        epoch: u32,
        member: bool,
    ) -> Result<Restored, StorageError> {
        self.restore_in(backup, epoch, member, |known| {
            Ok(epoch::after_restore(known, SystemTime::now()))
        })
    }

    /// Like [`restore`](Storage::restore), but `replace` chooses the epoch if `epoch` has been used.
    /// It gets the highest known one.
    pub(crate) fn restore_in(
        &self,
        backup: Loader,
        epoch: u32,
        member: bool,
        replace: impl FnOnce(u32) -> Result<u32, StorageError>,
    ) -> Result<Restored, StorageError> {
        self.find_dirs()?;
        let Files { disk, dirs } = &*self.files;
        let (last_zxid, replaced) = self.set_aside()?;
        // A znode from a later epoch than its snapshot would count as created after it, and be
        // omitted.
        let mut known = last_zxid.max(backup.newest()).max(Zxid(0)).epoch();
        if member {
            let accepted = epoch::read(disk, &dirs.data, EpochFile::Accepted)?;
            known = known.max(accepted.unwrap_or(0));
        }
        // A restore may be repeated until its epoch has a successor or a transaction.
        let is_repeated = self
            .identity()
            .is_ok_and(|it| it.id == EnsembleId::restored_in(epoch))
            && epoch == known
            && last_zxid <= Zxid::new(epoch, 0)
            && backup.newest().epoch() < epoch;
        let epoch = if epoch > known || is_repeated {
            epoch
        } else {
            replace(known)?
        };
        // First, so that the new data never has the id of its original.
        let identity = Identity {
            id: EnsembleId::restored_in(epoch),
            epoch,
            ..Identity::default()
        };
        super::identity::write(identity, &self.files)?;
        if member {
            self.write_epoch(EpochFile::Accepted, epoch)?;
        }
        let tree = backup.finish_restore(Zxid::new(epoch, 0));
        Replica::new(self.clone(), last_zxid).install(&tree)?;
        if member {
            self.write_epoch(EpochFile::Current, epoch)?;
        }
        if let Some(backup) = self.restoring()? {
            disk.remove(&backup)?;
            disk.sync_dir(&self.options.data_dir)?;
        }
        let zxid = tree.last_zxid();
        Ok(Restored { zxid, replaced })
    }

    /// Copies the current data to [`REPLACED_DIR`]. Returns its newest transaction and the copy's
    /// path.
    pub(super) fn set_aside(&self) -> Result<(Zxid, PathBuf), StorageError> {
        let directory = self.options.data_dir.join(REPLACED_DIR);
        let damaged = match recovery::read(&self.files, &self.options) {
            Ok(Recovered { tree, report }) => {
                let copy = backup::write(&self.files.disk, &directory, &tree)?;
                return Ok((report.last_zxid, copy));
            }
            // Misplaced files are not corrupt, and would still prevent startup after the restore.
            Err(StorageError::Refused(finding))
                if !matches!(
                    finding.case,
                    Case::SnapshotInLogDir | Case::LogInSnapshotDir
                ) =>
            {
                finding
            }
            Err(err) => return Err(err),
        };
        tracing::warn!(%damaged, "data cannot be recovered; setting the files aside unchanged");
        let all = [
            self.files.snapshots()?,
            self.files.logs()?,
            Rewrite::marks(&self.files)?,
        ];
        let newest = all.iter().flatten().map(|file| file.zxid).max();
        let newest = newest.unwrap_or(Zxid(0));
        let copy = directory.join(format!("damaged.{newest:x}"));
        backup::copy(&self.files, &copy)?;
        Ok((newest, copy))
    }
}
