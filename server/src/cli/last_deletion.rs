//! `export --before-deletion`: finds the run of deletes that last removed a znode.

use std::{
    collections::{HashMap, HashSet},
    io::{self, Write},
};

use quorate_proto::{SessionId, Txn, TxnHeader, Zxid, path};

use crate::cli::quote::quote;
use crate::cli::{
    args::PointInTime, backup, deletions::MAX_PAUSE, diagnostics::warn, history, log,
    moment::Moment, offline, timeline::Timeline,
};
use crate::config::Config;
use crate::tree::Tree;

/// The child that `quorate-cli import` creates and deletes before it re-creates a znode.
const IMPORT_RECREATES: &str = "quorate-cli-recreates";
/// How long before a deletion other deletes may be part of the same mistake, in milliseconds.
const RELATED: i64 = 600_000;

/// Reads the tree as it was before the last deletion of `root` began, and reports that deletion.
pub(crate) fn read_before(config: &Config, root: &str) -> io::Result<Tree> {
    let deletion = find(config, root)?;
    writeln!(io::stderr(), "{}", deletion.run.describe(root))?;
    if let Some(earlier) = deletion.earlier {
        let what = earlier.describe(root);
        let first = earlier.first.zxid;
        warn(format!(
            "earlier, {what}. If the mistake began there, use --before {first:#x}"
        ))?;
    }
    let first = deletion.run.first.zxid;
    if deletion.is_interleaved {
        warn(format!(
            "the export lacks what other sessions wrote during the deletion; `quorate-server \
             history {root} --since {first:#x}` lists it"
        ))?;
    }
    let before = Some(Moment::Zxid(first));
    backup::read(config, &PointInTime { at: None, before })
}

fn find(config: &Config, root: &str) -> io::Result<Deletion> {
    let timeline = Timeline::open(config)?;
    let mut search = Search::default();
    let is_intact = log::for_each(
        timeline.since(None)?,
        Zxid(0),
        &mut io::sink(),
        &mut |entry, _| {
            for change in history::changes(&entry.txn, root) {
                search.visit(root, entry.header, &change);
            }
            Ok(())
        },
    )?;
    if !is_intact {
        warn(format!(
            "the logs are incomplete, and may lack the last deletion of {root}"
        ))?;
    }
    search.found.ok_or_else(|| {
        io::Error::other(format!(
            "found no deletion of {root} by a client: {}. If only its descendants were deleted, \
             find the first delete with `quorate-server history {}`, and use --before",
            timeline.beginning(),
            quote(root)
        ))
    })
}

/// A run of deletes, with the reasons to doubt that the state before it is the wanted one.
struct Deletion {
    run: Run,
    /// A run shortly before, such as a first attempt.
    earlier: Option<Run>,
    /// Whether other sessions wrote to the subtree during the run.
    is_interleaved: bool,
}

/// Deletes by one session, without a long pause or a write by that session.
#[derive(Clone, Copy)]
struct Run {
    first: TxnHeader,
    last_time: i64,
    deleted: u64,
}

impl Run {
    fn describe(&self, root: &str) -> String {
        let session = self.first.session_id;
        let zxid = self.first.zxid;
        let deleted = self.deleted;
        let time = offline::time(self.first.time);
        format!(
            "session {session:#x} deleted {deleted} znodes of {root}, starting at {time}, zxid {zxid:#x}"
        )
    }
}

#[derive(Default)]
struct Search {
    /// The runs that have not reached the root.
    open: HashMap<SessionId, Deletion>,
    /// The live ephemeral znodes. Deleting one, as in releasing a lock, starts no run.
    ephemerals: HashSet<String>,
    /// The session of an import that is deleting znodes in order to re-create them.
    importer: Option<SessionId>,
    last_write: Option<Zxid>,
    last_run: Option<Run>,
    found: Option<Deletion>,
}

impl Search {
    /// Processes the next change to the subtree at `root`.
    fn visit(&mut self, root: &str, header: TxnHeader, change: &Txn<'_>) {
        let session = header.session_id;
        match change {
            Txn::Create(create) | Txn::Create2(create) if create.ephemeral => {
                self.ephemerals.insert(create.path.to_owned());
                self.open.remove(&session);
            }
            Txn::CloseSession(paths) => {
                for path in paths.iter().flatten() {
                    self.ephemerals.remove(*path);
                }
            }
            Txn::DeleteContainer(_) => {}
            Txn::Delete(delete) if path::name(delete.path) == IMPORT_RECREATES => {
                self.importer = Some(session);
            }
            Txn::Delete(delete) => {
                if !self.ephemerals.remove(delete.path) && self.importer != Some(session) {
                    self.extend_run(header, delete.path == root);
                } else if let Some(Deletion { run, .. }) = self.open.get_mut(&session)
                    && header.time.saturating_sub(run.last_time) <= MAX_PAUSE
                {
                    run.last_time = header.time;
                }
            }
            _ => {
                self.last_write = Some(header.zxid);
                self.importer.take_if(|importer| *importer == session);
                self.open.remove(&session);
            }
        }
    }

    fn extend_run(&mut self, header: TxnHeader, is_root: bool) {
        let age = |run: &Run| header.time.saturating_sub(run.last_time);
        let open = self.open.remove(&header.session_id);
        let open = open.filter(|open| age(&open.run) <= MAX_PAUSE);
        let mut deletion = open.unwrap_or_else(|| {
            let runs = [self.found.as_ref().map(|found| found.run), self.last_run];
            Deletion {
                run: Run {
                    first: header,
                    last_time: header.time,
                    deleted: 0,
                },
                earlier: runs.into_iter().flatten().find(|run| age(run) <= RELATED),
                is_interleaved: false,
            }
        });
        deletion.run.deleted += 1;
        deletion.run.last_time = header.time;
        deletion.is_interleaved = self.last_write > Some(deletion.run.first.zxid);
        self.last_run = Some(deletion.run);
        if is_root {
            self.found = Some(deletion);
            self.open.clear();
        } else {
            self.open.insert(header.session_id, deletion);
        }
    }
}
