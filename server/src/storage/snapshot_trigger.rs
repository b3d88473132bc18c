//! The schedule of snapshots.

use super::options::StorageOptions;

/// Decides when a snapshot is due: when the transactions or log bytes since the last one exceed a
/// random threshold between half and all of the configured limit.
#[derive(Debug, Clone)]
pub struct SnapshotTrigger {
    count: u64,
    size: Option<u64>,
    seed: u64,
    txns: u64,
    max_txns: u64,
    max_size: u64,
}

impl SnapshotTrigger {
    pub(super) fn new(options: &StorageOptions, seed: u64) -> Self {
        let mut trigger = SnapshotTrigger {
            count: u64::from(options.snap_count),
            size: options.snap_size_limit,
            seed,
            txns: 0,
            max_txns: 0,
            max_size: 0,
        };
        trigger.draw();
        trigger
    }

    /// Counts appended transactions; `log_size` is [`LogWriter::size`](super::log::LogWriter::size).
    /// If this returns true, the count restarts, and the caller must roll the log and take a snapshot.
    pub fn appended(&mut self, txns: u64, log_size: u64) -> bool {
        self.txns += txns;
        let due = self.txns > self.max_txns || log_size > self.max_size;
        if due {
            self.txns = 0;
            self.draw();
        }
        due
    }

    fn draw(&mut self) {
        let mut below = |bound: u64| {
            self.seed = self
                .seed
                .wrapping_mul(0x5851_f42d_4c95_7f2d)
                .wrapping_add(1);
            ((self.seed >> 33) * bound) >> 31
        };
        self.max_txns = self.count / 2 + below((self.count / 2).min(1 << 30));
        self.max_size = self.size.map_or(u64::MAX, |size| {
            // Steps of a mebibyte keep the product in range.
            size / 2 + (below((size >> 21).min(1 << 30)) << 20)
        });
    }
}
