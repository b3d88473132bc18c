//! Warns of an fsync while it is still pending. On a dead disk it never returns, and the other
//! symptoms look like a network failure.
//!
//! An fsync only registers itself under an uncontended lock. It never wakes the watchdog's thread,
//! which polls.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::Mutex;
use slab::Slab;

use crate::log_relay;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between warnings about one fsync doubles within these bounds.
const MIN_REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The fsyncs in flight on one disk.
#[derive(Debug)]
pub(crate) struct FsyncWatchdog {
    /// `fsync.warningthresholdms`
    threshold: Duration,
    pending: Mutex<Slab<Pending>>,
}

#[derive(Debug)]
struct Pending {
    path: Arc<Path>,
    started: Instant,
    /// The next warning is due when the fsync has taken this long.
    warn_after: Duration,
}

impl FsyncWatchdog {
    /// Starts the thread, which exits when the watchdog is dropped.
    pub(crate) fn start(threshold: Duration) -> io::Result<Arc<Self>> {
        let pending = Mutex::default();
        let watchdog = Arc::new(FsyncWatchdog { threshold, pending });
        let weak = Arc::downgrade(&watchdog);
        let interval = (threshold / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        let poll = move || {
            while let Some(overdue) = weak.upgrade().map(|this| this.overdue(Instant::now())) {
                for (path, elapsed) in overdue {
                    tracing::warn!(
                        path = %path.display(), ?elapsed,
                        "fsync is still pending, which will adversely affect operation latency; check the disk"
                    );
                }
                thread::sleep(interval);
            }
        };
        thread::Builder::new()
            .name("fsync-watchdog".to_owned())
            .spawn(log_relay::inherit(poll))?;
        Ok(watchdog)
    }

    /// Runs `fsync`, which syncs `path`.
    pub(super) fn watch<T>(&self, path: &Arc<Path>, fsync: impl FnOnce() -> T) -> T {
        let key = self.pending.lock().insert(Pending {
            path: Arc::clone(path),
            started: Instant::now(),
            warn_after: self.threshold,
        });
        let result = fsync();
        self.pending.lock().remove(key);
        result
    }

    /// Returns the fsyncs for which a warning is due, and their durations so far.
    fn overdue(&self, now: Instant) -> Vec<(Arc<Path>, Duration)> {
        let mut pending = self.pending.lock();
        let due = pending.iter_mut().filter_map(|(_, fsync)| {
            let elapsed = now.saturating_duration_since(fsync.started);
            (elapsed > fsync.warn_after).then(|| {
                fsync.warn_after =
                    elapsed + elapsed.clamp(MIN_REPEAT_INTERVAL, MAX_REPEAT_INTERVAL);
                (Arc::clone(&fsync.path), elapsed)
            })
        });
        due.collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::wait_until;

    use super::*;
    use crate::storage::disk::{Access, Disk, RealDisk};
    use crate::storage::disk_faults::DiskFaults;

    #[test]
    fn hung_fsync_of_a_file_or_directory_is_overdue() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log.1");
        let hour = Duration::from_secs(3600);
        let (watchdog, faults) = (FsyncWatchdog::start(hour).unwrap(), DiskFaults::default());
        let disk = RealDisk::with(faults.clone()).watched_by(Arc::clone(&watchdog));
        let file = disk.open(&log, Access::Create).unwrap();
        faults.hang(true);
        thread::scope(|scope| {
            scopeguard::defer! { faults.hang(false) }
            scope.spawn(|| file.sync().unwrap());
            scope.spawn(|| disk.sync_dir(dir.path()).unwrap());
            wait_until("both are pending", || watchdog.pending.lock().len() == 2);
            let overdue = watchdog.overdue(Instant::now() + 2 * hour);
            let mut paths: Vec<&Path> = overdue.iter().map(|(path, _)| &**path).collect();
            paths.sort();
            assert_eq!(paths, [dir.path(), &log]);
        });
    }

    #[test]
    fn warnings_repeat_at_growing_intervals_until_the_fsync_returns() {
        let watchdog = FsyncWatchdog {
            threshold: Duration::from_secs(1),
            pending: Mutex::default(),
        };
        let warned = watchdog.watch(&Path::new("log.1").into(), || {
            let started = watchdog.pending.lock()[0].started;
            let warns = |second: &u64| {
                !watchdog
                    .overdue(started + Duration::from_secs(*second))
                    .is_empty()
            };
            (0..200).filter(warns).collect::<Vec<_>>()
        });
        assert_eq!(warned, [2, 5, 11, 23, 47, 95, 156]);
        assert_eq!(
            watchdog.overdue(Instant::now() + Duration::from_secs(3600)),
            []
        );
    }
}
