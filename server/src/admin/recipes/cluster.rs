//! The workers and tasks of a cluster (spec: recipes, section 3.14), for the console.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use quorate_proto::recipes::names::{BACKOFF, DRAINED, TASKS, WORKERS, worker_id};
use quorate_proto::recipes::task::{REPLACED, TaskRecord, may_be_served};
use quorate_proto::recipes::worker::{self, Restriction};
use quorate_proto::recipes::{Znode, Znodes, excerpt};
use quorate_proto::{Id, SessionId, path};
use serde_json::Value;

use super::readable::{MAX_SHOWN, Readable, ZNODES_PER_TREE_LOCK};
use crate::admin::json::{Json, object};
use crate::admin::natural::Natural;
use crate::pipeline::Service;

const STATES: [&str; 6] = [
    "offline", "opening", "open", "closing", "removing", "waiting",
];
/// The maximum number of workers listed.
const MAX_WORKERS: usize = 1000;
/// The size above which a znode is not taken for a task or a worker.
const MAX_RECORD_BYTES: usize = 16 << 10;
/// The filter that selects the tasks that no worker serves.
pub(super) const UNSERVED: &str = "unserved";
/// The time for which a task may be opening, closing or waiting before it counts as unserved.
const MAX_TRANSIT_MILLIS: u64 = 60_000;

/// Returns the workers, the number of tasks in each state, and the first tasks that match `filter`.
pub(super) fn describe(service: &Service, ids: &[Id<'static>], path: &str, filter: &str) -> Json {
    let now = service.clock.time_of_day().unsigned_abs();
    let cluster = Cluster {
        service,
        ids,
        path,
        now,
    };
    let live = cluster.names(WORKERS).into_iter();
    let mut tally = Tally {
        assigned: live.map(|name| (name, 0)).collect(),
        ..Tally::default()
    };
    let filter = filter.to_ascii_lowercase();
    cluster.for_each(TASKS, |name, data, meta| {
        if data != REPLACED {
            let row = tally.count(name, data, meta.mtime);
            let is_match = row.matches(&filter, now);
            tally.keep(row, is_match);
        }
    });
    let shown = || tally.first.values().map(Rc::as_ref);
    // The old tasks that hold up a split are not unserved themselves, but they are its cause.
    let causes = shown().filter(|_| filter == UNSERVED);
    let causes = causes.flat_map(|row| tally.awaited(row));
    let causes = BTreeMap::from_iter(causes.map(|row| (&row.name, row)));
    let causes = causes.into_values().take(MAX_SHOWN);
    let workers = cluster.workers(&tally.assigned);
    object! {
        "worker_count": workers.len(),
        "workers": Json::list(workers.into_values().take(MAX_WORKERS)),
        "task_count": tally.states.values().sum::<usize>(),
        "matching": tally.matching,
        "tasks": Json::list(shown().map(|row| tally.describe(row, now))),
        "causes": Json::list(causes.map(|row| tally.describe(row, now))),
        "states": Json::object(tally.states),
    }
}

/// A task.
struct Row {
    name: String,
    state: &'static str,
    task: TaskRecord<String>,
    mtime: Option<i64>,
}

impl Row {
    fn matches(&self, filter: &str, now: u64) -> bool {
        if filter == UNSERVED {
            let age = |at: i64| now.saturating_sub(at.unsigned_abs());
            return is_unserved(&self.task, self.state, self.mtime.map_or(0, age));
        }
        let worker = self.task.worker.as_deref().map(worker_id);
        self.state == filter
            || worker.is_some_and(|id| id.eq_ignore_ascii_case(filter))
            || self.name.to_ascii_lowercase().contains(filter)
    }
}

/// What one pass over the tasks has found.
#[derive(Default)]
struct Tally {
    states: BTreeMap<&'static str, usize>,
    /// The number of tasks of each live worker.
    assigned: HashMap<String, usize>,
    matching: usize,
    /// The first matching tasks. Those that need attention come first.
    first: BTreeMap<(bool, bool, Natural<String>), Rc<Row>>,
    /// The replaced tasks that have not ended yet.
    replaced: HashMap<String, Rc<Row>>,
}

impl Tally {
    /// Decodes a task, and counts it toward its state and its worker.
    fn count(&mut self, name: &str, data: &[u8], mtime: Option<i64>) -> Row {
        let task: TaskRecord<String> = serde_json::from_slice(data).unwrap_or_default();
        let state = STATES.into_iter().find(|state| task.state == *state);
        let mut state = state.unwrap_or("unreadable");
        match task
            .worker
            .as_ref()
            .and_then(|it| self.assigned.get_mut(it))
        {
            Some(count) => *count += 1,
            None if state == "open" => state = "orphaned",
            None => {}
        }
        *self.states.entry(state).or_default() += 1;
        Row {
            name: name.to_owned(),
            state,
            task,
            mtime,
        }
    }

    /// Remembers a task if the page may show it.
    fn keep(&mut self, row: Row, is_match: bool) {
        let row = Rc::new(row);
        if row.task.replaced {
            self.replaced.insert(row.name.clone(), Rc::clone(&row));
        }
        if is_match {
            self.matching += 1;
            let name = Natural(row.name.clone());
            let rank = (row.state == "open", row.task.failure.is_none(), name);
            self.first.insert(rank, row);
            if self.first.len() > MAX_SHOWN {
                self.first.pop_last();
            }
        }
    }

    /// Returns the predecessors of a task that may still be served.
    fn awaited(&self, row: &Row) -> impl Iterator<Item = &Row> {
        row.task.predecessors.iter().filter_map(|predecessor| {
            let old = self.replaced.get(&predecessor.name)?;
            let worker = old.task.worker.as_deref();
            may_be_served(predecessor.epoch, worker, old.task.epoch).then_some(&**old)
        })
    }

    fn describe(&self, row: &Row, now: u64) -> Json {
        let task = &row.task;
        object! {
            "name": row.name.as_str(),
            "state": row.state,
            "worker": task.worker.as_deref().map(worker_id),
            "since": row.mtime,
            "pinned_to": task.home.as_deref().filter(|_| task.pinned).map(text),
            "waits_for": Json::list(self.awaited(row).map(|it| text(&it.name))),
            "attempts": task.failure.as_ref().map(|it| u64::from(it.attempts)),
            "retry_at": task.failure.as_ref().map(|it| it.until_millis).filter(|at| *at > now),
            "error": task.failure.as_ref().map(|it| text(&it.error)),
        }
    }
}

/// Returns whether a task is out of service for another reason than an ordinary move or removal.
fn is_unserved(task: &TaskRecord<String>, state: &str, age_millis: u64) -> bool {
    match state {
        "offline" | "orphaned" => true,
        "opening" | "closing" | "waiting" => {
            task.failure.is_some() || age_millis > MAX_TRANSIT_MILLIS
        }
        _ => false,
    }
}

/// The metadata of a task's or worker's znode.
struct Meta {
    /// `None` if the znode is unreadable.
    mtime: Option<i64>,
    session: Option<SessionId>,
}

struct Backoff {
    restriction: Restriction,
    until: u64,
    reason: String,
}

struct Cluster<'a> {
    service: &'a Service,
    ids: &'a [Id<'static>],
    path: &'a str,
    /// The time in milliseconds since the Unix epoch.
    now: u64,
}

impl Cluster<'_> {
    /// Returns the live workers, and the absent ones that are drained or backed off, by name.
    fn workers(&self, assigned: &HashMap<String, usize>) -> BTreeMap<Natural<String>, Json> {
        let drained = BTreeSet::from_iter(self.names(DRAINED));
        let backoffs = self.backoffs();
        let state = |id: &str, is_starting| {
            let restriction = backoffs.get(id).map(|it| it.restriction);
            worker::state(drained.contains(id), restriction, is_starting)
        };
        let backoff = |id: &str| {
            let backoff = backoffs.get(id)?;
            let is_in_force = backoff.restriction == Restriction::BackedOff;
            is_in_force
                .then(|| object! { "until": backoff.until, "reason": backoff.reason.as_str() })
        };
        let absent = |id: &String| {
            let state = format!("{}, absent", state(id, false));
            let row = object! { "id": id.as_str(), "state": state, "backoff": backoff(id) };
            (Natural(id.clone()), row)
        };
        let backed_off = backoffs.keys().filter(|id| backoff(id).is_some());
        let known = drained.iter().chain(backed_off);
        let mut workers: BTreeMap<_, _> = known.map(absent).collect();
        self.for_each(WORKERS, |name, data, meta| {
            let worker: Value = serde_json::from_slice(data).unwrap_or_default();
            let id = worker_id(name);
            let row = object! {
                "id": id,
                "state": state(id, worker["min_ready_millis"].as_u64() > Some(0)),
                "backoff": backoff(id),
                "session": meta.session.map(|session| session.to_string()),
                "address": worker["address"].as_str().map(text),
                "capacity": worker["capacity"].as_u64(),
                "load": worker["load"].as_u64(),
                "tasks": assigned.get(name).copied().unwrap_or(0),
            };
            workers.remove(&Natural(id.to_owned()));
            workers.insert(Natural(name.to_owned()), row);
        });
        workers
    }

    /// Returns the backoffs that still restrict their workers, by id.
    fn backoffs(&self) -> BTreeMap<String, Backoff> {
        let mut backoffs = BTreeMap::new();
        self.for_each(BACKOFF, |id, data, _| {
            let record: Value = serde_json::from_slice(data).unwrap_or_default();
            let until = record["until_millis"].as_u64().unwrap_or(0);
            let reason = text(record["reason"].as_str().unwrap_or_default());
            let stage = record["stage"].as_str();
            let Some(restriction) = Restriction::from_record(stage, until, self.now) else {
                return;
            };
            let backoff = Backoff {
                restriction,
                until,
                reason,
            };
            backoffs.insert(id.to_owned(), backoff);
        });
        backoffs
    }

    fn names(&self, directory: &str) -> Vec<String> {
        let znodes = Readable::lock(self.service, self.ids);
        let names = znodes.children(&path::join(self.path, directory));
        names.into_iter().map(str::to_owned).collect()
    }

    /// Visits the children of a directory with their data, without holding the tree lock.
    fn for_each(&self, directory: &str, mut visit: impl FnMut(&str, &[u8], Meta)) {
        let parent = path::join(self.path, directory);
        for names in self.names(directory).chunks(ZNODES_PER_TREE_LOCK) {
            let znodes = Readable::lock(self.service, self.ids);
            let records = names.iter().filter_map(|name| {
                let path = path::join(&parent, name);
                let Znode { data, session, .. } = znodes.get(&path)?;
                let mtime = znodes.node(&path).map(|node| node.persisted().mtime);
                Some((
                    name,
                    data[..data.len().min(MAX_RECORD_BYTES)].to_vec(),
                    Meta { mtime, session },
                ))
            });
            let records: Vec<_> = records.collect();
            drop(znodes);
            for (name, data, meta) in records {
                visit(name, &data, meta);
            }
        }
    }
}

fn text(text: &str) -> String {
    excerpt(text.as_bytes())
}
