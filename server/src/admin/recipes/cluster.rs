//! The workers and tasks of a cluster (spec: recipes, section 3.14), for the console.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use quorate_proto::recipes::names::{BACKOFF, DRAINED, TASKS, WORKERS, worker_id};
use quorate_proto::recipes::task::{REPLACED, TaskRecord};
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
    let mut states = BTreeMap::<&str, usize>::new();
    let live = cluster.names(WORKERS).into_iter();
    let mut assigned: HashMap<_, usize> = live.map(|name| (name, 0)).collect();
    let filter = filter.to_ascii_lowercase();
    let mut matching = 0_usize;
    let mut first = BTreeMap::new();
    cluster.for_each(TASKS, |name, data, meta| {
        if data == REPLACED {
            return;
        }
        let task: TaskRecord<String> = serde_json::from_slice(data).unwrap_or_default();
        let state = STATES.into_iter().find(|state| task.state == *state);
        let mut state = state.unwrap_or("unreadable");
        match task.worker.as_ref().and_then(|name| assigned.get_mut(name)) {
            Some(count) => *count += 1,
            None if state == "open" => state = "orphaned",
            None => {}
        }
        *states.entry(state).or_default() += 1;
        let is_match = if filter == UNSERVED {
            let age = meta
                .mtime
                .map_or(0, |at| now.saturating_sub(at.unsigned_abs()));
            is_unserved(&task, state, age)
        } else {
            let worker = task.worker.as_deref().map(worker_id);
            state == filter
                || worker.is_some_and(|id| id.eq_ignore_ascii_case(&filter))
                || name.to_ascii_lowercase().contains(&filter)
        };
        if !is_match {
            return;
        }
        matching += 1;
        // The tasks that need attention come first.
        let rank = (
            state == "open",
            task.failure.is_none(),
            Natural(name.to_owned()),
        );
        first.insert(rank, (state, task, meta.mtime));
        if first.len() > MAX_SHOWN {
            first.pop_last();
        }
    });
    let tasks = first.into_iter().map(|((.., name), (state, task, since))| {
        object! {
            "name": name.0,
            "state": state,
            "worker": task.worker.as_deref().map(worker_id),
            "since": since,
            "pinned_to": task.home.as_deref().filter(|_| task.pinned).map(text),
            "waits_for": Json::list(task.predecessors.iter().map(|it| text(&it.name))),
            "attempts": task.failure.as_ref().map(|it| u64::from(it.attempts)),
            "retry_at": task.failure.as_ref().map(|it| it.until_millis).filter(|at| *at > now),
            "error": task.failure.as_ref().map(|it| text(&it.error)),
        }
    });
    let workers = cluster.workers(&assigned);
    object! {
        "worker_count": workers.len(),
        "workers": Json::list(workers.into_values().take(MAX_WORKERS)),
        "task_count": states.values().sum::<usize>(),
        "states": Json::object(states),
        "matching": matching,
        "tasks": Json::list(tasks),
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
