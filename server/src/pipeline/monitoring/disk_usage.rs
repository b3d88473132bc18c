//! What metrics and admin commands report about the data directories.

use std::time::SystemTime;

use quorate_proto::Zxid;

/// The state of the data directories at one point in time.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskUsage {
    /// The free bytes on the data or log disk, whichever is lower, if available.
    pub(crate) free: Option<u64>,
    /// The total size of the files in the snapshot directory.
    pub(crate) data_size: u64,
    /// The total size of the files in the log directory.
    pub(crate) log_size: u64,
    /// The zxid and the modification time of the newest snapshot.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "no word shows it"))]
    pub(crate) last_snapshot: Option<(Zxid, SystemTime)>,
    /// The number of copies with data that a leader's history lacked.
    pub(crate) diverged_copies: usize,
    /// The number of log files in which a corrupt record was found.
    pub(crate) corrupt_logs: usize,
}
