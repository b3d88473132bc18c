//! Translates between times of day and zxids, using the timestamps in the transaction log.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use quorate_proto::{TxnHeader, Zxid};

use crate::cli::{moment::Moment, offline, status};
use crate::config::Config;
use crate::storage::{DataFile, FileKind, Storage, disk::LatchedDisk, log::LogReader, scan};

/// The transaction logs of a running or stopped server.
pub(crate) struct Timeline {
    /// The logs that have a transaction, oldest first, each with its first one.
    logs: Vec<(DataFile, TxnHeader)>,
}

impl Timeline {
    /// Lists the logs, once they contain everything that the server has applied.
    pub(crate) fn open(config: &Config) -> io::Result<Timeline> {
        wait_until_logged(config);
        let disk = LatchedDisk::real();
        let dir = config.log_dir();
        let mut logs = Vec::new();
        for file in scan(&disk, &dir, FileKind::Log).map_err(io::Error::other)? {
            let mut log = read([&file])?;
            if log.advance().map_err(io::Error::other)? {
                let first = log.entry().map_err(io::Error::other)?.header;
                logs.push((file, first));
            }
        }
        if logs.is_empty() {
            let what = format!("no transaction log found in {}", dir.display());
            return Err(io::Error::other(what));
        }
        Ok(Timeline { logs })
    }

    /// Describes the oldest transaction.
    pub(crate) fn beginning(&self) -> String {
        let (_, first) = &self.logs[0];
        let time = offline::time(first.time);
        let zxid = first.zxid;
        format!("the logs of this server begin at {time}, zxid {zxid:#x}")
    }

    /// Opens the logs, except those that end before `moment`.
    pub(crate) fn since(&self, moment: Option<Moment>) -> io::Result<LogReader> {
        let is_earlier = |first| moment.is_some_and(|moment| moment.is_after(first));
        let start = self.logs.iter().rposition(|(_, first)| is_earlier(first));
        read(self.logs[start.unwrap_or(0)..].iter().map(|(file, _)| file))
    }

    /// Opens the logs, except those that end more than `millis` before the transaction `zxid`.
    pub(crate) fn leading_to(&self, zxid: Zxid, millis: i64) -> io::Result<LogReader> {
        let containing = self.logs.iter().rfind(|(_, first)| first.zxid <= zxid);
        let start = containing.map(|(_, first)| first.time.saturating_sub(millis));
        let start = start.and_then(|start| Timestamp::from_millisecond(start).ok());
        self.since(start.map(Moment::Time))
    }

    /// Returns the last transaction of the history's prefix that satisfies `is_included`.
    pub(crate) fn last(&self, is_included: impl Fn(&TxnHeader) -> bool) -> io::Result<Zxid> {
        let mut logs = self.logs.iter();
        let Some((file, first)) = logs.rfind(|(_, first)| is_included(first)) else {
            return Err(io::Error::other(format!(
                "that is too long ago: {}. Try another server, or a backup",
                self.beginning()
            )));
        };
        let mut log = read([file])?;
        let mut last = first.zxid;
        while log.advance().map_err(io::Error::other)? {
            let header = log.entry().map_err(io::Error::other)?.header;
            if !is_included(&header) {
                break;
            }
            last = header.zxid;
        }
        Ok(last)
    }
}

fn read<'a>(files: impl IntoIterator<Item = &'a DataFile>) -> io::Result<LogReader> {
    let paths = files.into_iter().map(|file| file.path.clone()).collect();
    LogReader::examine(LatchedDisk::real(), paths, Zxid(0)).map_err(io::Error::other)
}

/// Waits for the log of a running server, because a member may apply a transaction before it has
/// logged it.
fn wait_until_logged(config: &Config) {
    const TIMEOUT: Duration = Duration::from_secs(10);
    const PAUSE: Duration = Duration::from_millis(20);
    // The start of an epoch is not a transaction, and without fsync nothing is marked as durable.
    let applied = status::zxid(config).filter(|zxid| zxid.counter() != 0 && config.force_sync);
    let Some(applied) = applied else { return };
    let storage = Storage::new(config.storage_options());
    let deadline = Instant::now() + TIMEOUT;
    while storage.durable().is_some_and(|zxid| zxid < applied) && Instant::now() < deadline {
        thread::sleep(PAUSE);
    }
}
