//! Warns if `export` selects a point inside a recursive delete. That is a series of transactions
//! that ends with the root, so the line that operators look for is the last of them.

use std::{collections::HashMap, io};

use quorate_proto::{SessionId, Txn, TxnHeader, Zxid};

use crate::cli::{diagnostics::warn, history, timeline::Timeline};
use crate::config::Config;

/// The longest pause within a run of deletes, in milliseconds.
pub(super) const MAX_PAUSE: i64 = 10_000;
/// How far back to look for the start of a run, in milliseconds.
const LOOKBACK: i64 = 3_600_000;

/// Deletes by one session in a subtree, without a long pause or another change by that session.
struct Run {
    session: SessionId,
    first: Zxid,
    /// The number of deletes up to the exported point.
    deleted: u64,
    last_time: i64,
}

/// Finds the run that a point in the history interrupts.
struct Search<'a> {
    root: &'a str,
    /// The last transaction of the export.
    point: Zxid,
    runs: HashMap<SessionId, Run>,
    /// The run that has deleted the root, unless that was created again.
    completed: Option<Run>,
}

/// Warns if the subtree at `root` was being deleted at `point`, or had been deleted recursively.
pub(crate) fn warn_if_inside(config: &Config, root: &str, point: Zxid) -> io::Result<()> {
    // The export does not depend on these logs.
    let Ok(Some(run)) = find(config, root, point) else {
        return Ok(());
    };
    let session = run.session;
    let deleted = run.deleted;
    let first = run.first;
    warn(format!(
        "at zxid {point:#x}, session {session:#x} had already deleted {deleted} znodes of {root} \
         in a run of deletes. To export the state before that run, use --before {first:#x}"
    ))
}

fn find(config: &Config, root: &str, point: Zxid) -> io::Result<Option<Run>> {
    let mut log = Timeline::open(config)?.leading_to(point, LOOKBACK)?;
    let mut search = Search::new(root, point);
    while log.advance().map_err(io::Error::other)? {
        let entry = log.entry().map_err(io::Error::other)?;
        if let Some(run) = search.visit(&entry.header, &entry.txn) {
            return Ok(Some(run));
        }
        if entry.header.zxid > point && search.runs.is_empty() {
            break;
        }
    }
    Ok(search.completed)
}

impl<'a> Search<'a> {
    fn new(root: &'a str, point: Zxid) -> Self {
        Search {
            root,
            point,
            runs: HashMap::new(),
            completed: None,
        }
    }

    /// Processes the next transaction. Returns a run if it continues after the point.
    fn visit(&mut self, header: &TxnHeader, txn: &Txn<'_>) -> Option<Run> {
        let session = header.session_id;
        let is_later = header.zxid > self.point;
        let is_recent = |run: &Run| header.time.saturating_sub(run.last_time) <= MAX_PAUSE;
        if is_later {
            self.runs.retain(|_, run| is_recent(run));
        }
        for change in history::changes(txn, self.root) {
            let run = self.runs.remove(&session).filter(is_recent);
            match change {
                Txn::Delete(_) if is_later => return run,
                _ if is_later => {}
                Txn::Delete(delete) => {
                    let run = Run {
                        session,
                        first: run.as_ref().map_or(header.zxid, |run| run.first),
                        deleted: run.map_or(1, |run| run.deleted + 1),
                        last_time: header.time,
                    };
                    if delete.path == self.root {
                        self.completed = Some(run).filter(|run| run.deleted > 1);
                    } else {
                        self.runs.insert(session, run);
                    }
                }
                _ => self.completed = None,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{DeleteTxn, SetDataTxn};

    use super::*;

    /// Searches transactions of session, time in seconds and path. A path with `=` is a write.
    fn first_of_run(history: &[(i64, i64, &str)], point: i64) -> Option<i64> {
        let mut search = Search::new("/a", Zxid(point));
        let found = history.iter().zip(1..).find_map(|(change, zxid)| {
            let (session, seconds, path) = *change;
            let header = TxnHeader {
                session_id: SessionId(session),
                cxid: 0,
                zxid: Zxid(zxid),
                time: seconds * 1000,
                op: 0,
            };
            let txn = match path.strip_prefix('=') {
                Some(path) => Txn::SetData(SetDataTxn {
                    path,
                    data: None,
                    version: 1,
                }),
                None => Txn::Delete(DeleteTxn { path }),
            };
            search.visit(&header, &txn)
        });
        found.or(search.completed).map(|run| run.first.0)
    }

    #[test]
    fn run_of_deletes_ends_at_a_pause_or_a_write_of_its_session() {
        let history = [
            (1, 0, "/a/old"),
            (1, 60, "/a/x"),
            (1, 60, "=/a"),
            (1, 61, "/a/y"),
            (2, 61, "=/a/z"),
            (1, 61, "=/other"),
            (1, 62, "/a/z"),
            (1, 62, "/a"),
        ];
        let found = (1..=8).map(|point| first_of_run(&history, point));
        let inside = Some(4);
        let expected = [None, None, None, inside, inside, inside, inside, inside];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
