//! Persistent state in Apache ZooKeeper's formats: the transaction log, snapshots, epoch files, and
//! recovery from them (spec: disk formats).
//!
//! The disk model: a sector is written atomically; data that was not fsynced may be lost in any
//! part and order; a rename is atomic; a name is durable once its directory is fsynced; and fsynced
//! bytes do not change, or else a checksum detects it. After a failed fsync, a file's data may stay
//! readable although no later fsync writes it.

pub mod backup;
pub mod cases;
mod descriptors;
mod digest_check;
pub mod disk;
pub(crate) mod disk_faults;
pub(crate) mod diverged;
pub mod epoch;
mod error;
mod files;
mod fingerprint;
pub(crate) mod fsync_watchdog;
mod handle;
pub mod identity;
mod lock;
pub mod log;
pub mod mem_disk;
mod options;
pub mod purge;
pub mod recovery;
mod renamed;
mod restore;
mod rewrite;
pub mod snapshot;
mod snapshot_trigger;
pub(crate) mod space;
#[cfg(test)]
mod tests;
pub(crate) mod undo;
mod watermarks;
pub mod writer;

pub use cases::{Case, Finding, RecoveryAction};
pub use error::StorageError;
pub use files::{
    DataFile, Dirs, FileKind, INITIALIZE, REPLACED_DIR, RESTORING, VERSION_DIR, parse as file_zxid,
    scan,
};
pub use fingerprint::Fingerprint;
pub use handle::Storage;
pub use lock::DataLock;
pub(crate) use lock::shared::{LockOwner, SharedLock};
pub use options::StorageOptions;
pub use restore::Restored;
#[cfg(feature = "program")]
pub(crate) use restore::{Restore, state_after as state_after_restore};
pub use snapshot_trigger::SnapshotTrigger;
