//! Replaces the data of a stopped server with a backup.

use std::path::PathBuf;
use std::time::SystemTime;

use quorate_proto::Zxid;

use super::epoch::{self, EpochFile};
use super::files::{self, FileKind, REPLACED_DIR};
use super::recovery::{self, Recovered};
use super::rewrite::Rewrite;
use super::undo::{Failed, Left, Undo};
use super::writer::StorageWriter;
use super::{Case, Storage, StorageError, backup};
use crate::tree::{Loader, Tree};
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
    /// before any of them starts. Epoch files that exist are updated even without `member`. The
    /// data also gets a new ensemble id.
    ///
    /// The restore is atomic: after an interruption, startup finds either the old or the new data.
    /// After an error, the old data also gets its ensemble id and epochs back, if the disk allows.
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
        let restore = Restore::prepare(self, backup, member)?;
        let epoch = if restore.is_usable(epoch) {
            epoch
        } else {
            restore.unused_epoch()
        };
        restore.run(epoch).map_err(|failed| failed.error)
    }

    /// Replaces the data of `writer` with a restored `tree`, which starts an epoch. After a
    /// failure, it logs which data the server has.
    pub(crate) fn install_restored(
        &self,
        writer: &mut StorageWriter,
        tree: &Tree,
        is_member: bool,
    ) -> Result<(), StorageError> {
        let installed = self.install_or_revert(writer, tree, is_member);
        installed.map_err(|Failed { error, left }| {
            tracing::error!(%error, "restore failed. {}", state_after(left));
            error
        })
    }

    /// Installs a restored `tree`. After a failure before the commit point, it reverts the files.
    fn install_or_revert(
        &self,
        writer: &mut StorageWriter,
        tree: &Tree,
        is_member: bool,
    ) -> Result<(), Failed> {
        let undo = Undo::save(self, Vec::new())?;
        let epoch = tree.last_zxid().epoch();
        // A member does not start with an epoch file that is older than its data.
        let update = |file| {
            let path = self.files.path_of(epoch::name_of(file));
            if is_member || self.files.has(&path)? {
                self.write_epoch(file, epoch)?;
            }
            Ok(())
        };
        let mut is_prepared = false;
        let installed = writer.install_with(tree, || {
            // Before the commit, so that the new data never has the id of its original.
            super::identity::write(restored_identity(epoch), &self.files)?;
            update(EpochFile::Accepted)?;
            is_prepared = true;
            Ok(())
        });
        let Err(error) = installed.and_then(|()| update(EpochFile::Current)) else {
            return Ok(());
        };
        let disk = self.unlatched_disk();
        let suffix = self.options.compression.suffix();
        let name = files::name(FileKind::Install, tree.last_zxid(), suffix);
        let temporary = files::temporary(&self.files.dirs.data, &name);
        // The commit renames this file, and a rename that reports an error may have taken place.
        if is_prepared && !matches!(disk.read(&temporary, 0), Ok(Some(_))) {
            return Err(undo.keep(error));
        }
        // If the file cannot be removed, the next startup removes it.
        let _ = disk.remove(&temporary);
        Err(undo.revert(error))
    }

    /// Copies the current data to [`REPLACED_DIR`]. Returns its newest transaction and the copy's
    /// path.
    pub(super) fn set_aside(&self) -> Result<(Zxid, PathBuf), StorageError> {
        let old = OldData::read(self)?;
        let last_zxid = old.last_zxid;
        let copy = old.set_aside(self);
        // As after any other failed write of a running server.
        let copy = copy.inspect_err(|err| self.files.disk.close(err))?;
        Ok((last_zxid, copy))
    }

    /// Returns true if there are logs without a snapshot, or snapshots without the logs that they
    /// should have. The other files are then lost, or in a directory that the options do not name.
    #[cfg(feature = "program")]
    pub(crate) fn is_partial(&self) -> Result<bool, StorageError> {
        use super::watermarks::Watermarks;

        if let Some(Rewrite::Install(_)) = Rewrite::pending(&self.files)? {
            return Ok(false);
        }
        let has_logs = !self.files.logs()?.is_empty();
        let marks = Watermarks::read(&self.files)?;
        Ok(match self.files.snapshots()?.as_slice() {
            [] => has_logs,
            // A database that is new, restored or received from a leader has no log yet.
            [only] if marks != Watermarks::default() && marks.durable <= only.zxid => false,
            _ => !has_logs,
        })
    }
}

/// Returns the identity of data that was restored in `epoch`.
fn restored_identity(epoch: u32) -> Identity {
    Identity {
        id: EnsembleId::restored_in(epoch),
        epoch,
        ..Identity::default()
    }
}

/// Describes the server's state after a failed restore, and what the operator must do.
pub(crate) fn state_after(left: Left) -> &'static str {
    match left {
        Left::Old => {
            "This attempt changed nothing: the server still has its data, epochs and ensemble id"
        }
        Left::Mixed => {
            "The server has its old data, but may have a new epoch and ensemble id. Repeat the \
             restore before you start it"
        }
        Left::New => {
            "The server may have the new data, which may not be durable yet. Repeat the restore \
             before you start it"
        }
    }
}

/// A restore that has read the server's files, and has not modified any.
pub(crate) struct Restore<'a> {
    storage: &'a Storage,
    backup: Loader,
    old: OldData,
    is_member: bool,
    /// The highest epoch that the server or the backup has used.
    pub(crate) known_epoch: u32,
}

impl<'a> Restore<'a> {
    /// Reads the files that `backup` will replace. See [`Storage::restore`] for `member`.
    pub(crate) fn prepare(
        storage: &'a Storage,
        backup: Loader,
        member: bool,
    ) -> Result<Self, StorageError> {
        let files = &storage.files;
        let old = OldData::read(storage)?;
        let accepted = epoch::read(&files.disk, &files.dirs.data, EpochFile::Accepted)?;
        // Zxids are fencing tokens, so the new ones must exceed those in the backup.
        let newest = old.last_zxid.max(backup.newest()).max(Zxid(0));
        Ok(Restore {
            storage,
            backup,
            old,
            is_member: member,
            known_epoch: newest.epoch().max(accepted.unwrap_or(0)),
        })
    }

    /// Returns the digest of the backup's znodes.
    #[cfg(feature = "program")]
    pub(crate) fn digest(&self) -> u64 {
        self.backup.digest().digest
    }

    /// Returns true if the restored data can start `epoch`.
    pub(crate) fn is_usable(&self, epoch: u32) -> bool {
        let identity = self.storage.identity();
        // A restore may be repeated until its epoch has a successor or a transaction.
        let is_repeated = identity.is_ok_and(|it| it.id == EnsembleId::restored_in(epoch))
            && epoch == self.known_epoch
            && self.old.last_zxid <= Zxid::new(epoch, 0)
            && self.backup.newest().epoch() < epoch;
        epoch > self.known_epoch || is_repeated
    }

    /// Returns an epoch above all in the snapshot and the server's files.
    pub(crate) fn unused_epoch(&self) -> u32 {
        epoch::after_restore(self.known_epoch, SystemTime::now())
    }

    /// Sets the old data aside, and installs the backup as the start of `epoch`.
    pub(crate) fn run(self, epoch: u32) -> Result<Restored, Failed> {
        let storage = self.storage;
        storage.find_dirs()?;
        let last_zxid = self.old.last_zxid;
        let disk = storage.unlatched_disk();
        let aside = storage.options.data_dir.join(REPLACED_DIR);
        let earlier = files::scan(&disk, &aside, FileKind::Snapshot)?;
        let is_new_snapshot =
            self.old.tree.is_ok() && earlier.iter().all(|copy| copy.zxid != last_zxid);
        let replaced = self.old.set_aside(storage)?;
        let tree = self.backup.finish_restore(Zxid::new(epoch, 0));
        let mut writer = StorageWriter::new(storage.clone(), last_zxid);
        if let Err(failed) = storage.install_or_revert(&mut writer, &tree, self.is_member) {
            // The server still has this data, and may need the space.
            if failed.left == Left::Old && is_new_snapshot {
                let _ = disk.remove(&replaced);
            }
            return Err(failed);
        }
        let left = Left::New;
        unblock_startup(storage).map_err(|error| Failed { error, left })?;
        let zxid = tree.last_zxid();
        Ok(Restored { zxid, replaced })
    }
}

/// Removes the backup that `cluster restore` has staged, if there is one.
fn unblock_startup(storage: &Storage) -> Result<(), StorageError> {
    let Some(backup) = storage.restoring()? else {
        return Ok(());
    };
    storage.files.disk.remove(&backup)?;
    storage.files.disk.sync_dir(&storage.options.data_dir)
}

/// The data that is about to be replaced.
struct OldData {
    /// The newest transaction or, if the files are corrupt, the highest zxid in their names.
    last_zxid: Zxid,
    /// The state, or the reason why it cannot be recovered.
    tree: Result<Tree, StorageError>,
}

impl OldData {
    fn read(storage: &Storage) -> Result<Self, StorageError> {
        let files = &storage.files;
        let error = match recovery::read(files, &storage.options) {
            Ok(Recovered { tree, report }) => {
                return Ok(OldData {
                    last_zxid: report.last_zxid,
                    tree: Ok(tree),
                });
            }
            Err(error) => error,
        };
        // Misplaced files are not corrupt, and would still prevent startup after the restore.
        if let None | Some(Case::SnapshotInLogDir | Case::LogInSnapshotDir) = error.case() {
            return Err(error);
        }
        let all = [files.snapshots()?, files.logs()?, Rewrite::marks(files)?];
        let newest = all.iter().flatten().map(|file| file.zxid).max();
        Ok(OldData {
            last_zxid: newest.unwrap_or(Zxid(0)),
            tree: Err(error),
        })
    }

    /// Copies the data to [`REPLACED_DIR`], and returns the copy's path.
    fn set_aside(self, storage: &Storage) -> Result<PathBuf, StorageError> {
        let directory = storage.options.data_dir.join(REPLACED_DIR);
        let damaged = match self.tree {
            Ok(tree) => return backup::save(&storage.disk, &directory, &tree),
            Err(error) => error,
        };
        tracing::warn!(%damaged, "data cannot be recovered; setting the files aside unchanged");
        let copy = directory.join(format!("damaged.{:x}", self.last_zxid));
        backup::copy(&storage.files, &copy, || storage.unlatched_disk())?;
        Ok(copy)
    }
}
