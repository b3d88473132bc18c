//! Shows and steers the workers and tasks of a cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use quorate_client::{Client, Stat};
use quorate_proto::recipes::task::may_be_served;
use quorate_proto::recipes::worker::{self, Restriction};
use quorate_proto::recipes::{excerpt, names};
use quorate_proto::{SessionId, path};
use quorate_recipes::Error;
use quorate_recipes::coordination::{Cluster, Overview, Task, TaskState, WorkerInfo};
use serde_json::json;
use tokio::time::timeout;

use super::snapshot::IN_FLIGHT;
use super::table::{cell, table};
use super::task::serving_worker;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::Args;
use crate::syntax::quote::suggest;

pub(super) async fn drain(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let worker = args.word(1);
    call(shell, path, async |it| it.drain_worker(worker).await).await?;
    let hint = suggest(path, |it| {
        format!("; `recipe {it}` shows its remaining tasks")
    });
    let text = format!("Draining {worker}{hint}\n");
    let json = json!({ "path": path, "worker": worker, "drained": true });
    Ok(CommandOutput::new(text, json))
}

pub(super) async fn undrain(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let worker = args.word(1);
    call(shell, path, async |it| it.undrain_worker(worker).await).await?;
    let json = json!({ "path": path, "worker": worker, "drained": false });
    Ok(CommandOutput::new(format!("Undrained {worker}\n"), json))
}

pub(super) async fn move_task(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let task = args.word(1);
    let worker = args.word(2);
    let serving = serving_worker(shell, args).await?;
    call(shell, path, async |it| it.move_task(task, worker).await).await?;
    let text = if serving.as_deref() == Some(worker) {
        format!("Pinned {task} to {worker}\n")
    } else {
        let hint = suggest(path, |it| format!("; `recipe {it}` shows its state"));
        format!("Moving {task} to {worker}{hint}\n")
    };
    let json = json!({ "path": path, "task": task, "worker": worker });
    Ok(CommandOutput::new(text, json))
}

/// Adds the workers and tasks of the cluster at `path` to `output`.
pub(super) async fn describe(
    shell: &mut Shell,
    path: &str,
    limit: usize,
    output: &mut CommandOutput,
) -> Result<(), Failure> {
    let overview = call(shell, path, async |it| it.overview().await).await?;
    // The tasks that need attention come first.
    let mut shown: Vec<_> = overview.tasks.iter().collect();
    shown
        .sort_by_cached_key(|(_, task)| (state(&overview, task) == "open", task.failure.is_none()));
    let shown = Vec::from_iter(shown.into_iter().take(limit).map(|(name, _)| name.clone()));
    let client = shell.client().await?;
    let (members, shown) = call(shell, path, async |_| {
        let members = overview.workers.keys().cloned().collect();
        Ok(tokio::join!(
            stats(&client, path::join(path, names::WORKERS), members),
            stats(&client, path::join(path, names::TASKS), shown),
        ))
    })
    .await?;
    let session = |stat: Stat| SessionId(stat.ephemeral_owner).to_string();
    let sessions = members
        .into_iter()
        .filter_map(|(name, stat)| Some((name, session(stat?))))
        .collect();
    output
        .out
        .extend(workers(&overview, &sessions, limit).bytes());
    output.out.extend(tasks(&overview, &shown).bytes());
    output.json["sessions"] = json!(sessions);
    output.json["workers"] = json!(overview.workers);
    output.json["drained"] = json!(overview.drained);
    output.json["backoffs"] = json!(overview.backoffs);
    output.json["tasks"] = json!(overview.tasks);
    Ok(())
}

/// Pairs the names of children with their stats; `None` for one that is gone or unreadable.
async fn stats(client: &Client, parent: String, names: Vec<String>) -> Vec<(String, Option<Stat>)> {
    let reads = stream::iter(names).map(|name| {
        let path = path::join(&parent, &name);
        async move {
            (
                name,
                client.retry(|| client.exists(&path)).await.ok().flatten(),
            )
        }
    });
    reads.buffered(IN_FLIGHT).collect().await
}

/// Runs an operation on a cluster. Recipes wait for the servers indefinitely, but a command must not.
async fn call<T>(
    shell: &mut Shell,
    path: &str,
    operation: impl AsyncFnOnce(&Cluster) -> Result<T, Error>,
) -> Result<T, Failure> {
    let client = shell.client().await?;
    let cluster = Cluster::new(&client, path);
    let limit = shell.settings.session_timeout;
    tokio::select! {
        result = operation(&cluster) => result.map_err(|error| match error {
            Error::Client(error) => error.into(),
            error => Failure::Refused(error.to_string()),
        }),
        () = disconnected_for(&client, limit) => Err(Failure::Unreachable(format!(
            "no response from the servers for {limit:?}; the command is safe to repeat"
        ))),
    }
}

async fn disconnected_for(client: &Client, limit: Duration) {
    let mut state = client.watch_state();
    while state.wait_for(|state| !state.is_connected()).await.is_ok() {
        if timeout(limit, state.wait_for(|state| state.is_connected()))
            .await
            .is_err()
        {
            return;
        }
    }
}

fn workers(overview: &Overview, sessions: &BTreeMap<String, String>, limit: usize) -> String {
    let mut assigned = HashMap::<&str, usize>::new();
    for worker in overview
        .tasks
        .values()
        .filter_map(|task| task.worker.as_deref())
    {
        *assigned.entry(worker).or_default() += 1;
    }
    let is_backed_off = |id: &str| restriction(overview, id) == Some(Restriction::BackedOff);
    let backoff = |id: &str| {
        let backoff = overview.backoffs.get(id).filter(|_| is_backed_off(id))?;
        let reason = excerpt(backoff.reason.as_bytes());
        let left = remaining(backoff.until_millis)?;
        Some(format!("{left} left: {reason}"))
    };
    let state = |id: &str, info: Option<&WorkerInfo>| {
        let is_drained = overview.drained.contains(id);
        let is_starting = info.is_some_and(|it| it.min_ready_millis > 0);
        worker::state(is_drained, restriction(overview, id), is_starting)
    };
    let backed_off = overview.backoffs.keys().filter(|id| backoff(id).is_some());
    let mut absent = BTreeSet::from_iter(overview.drained.iter().chain(backed_off));
    let mut rows = Vec::new();
    for (name, worker) in &overview.workers {
        absent.remove(&worker.id);
        rows.push([
            worker.id.clone(),
            state(&worker.id, Some(worker)).to_owned(),
            excerpt(worker.address.as_bytes()),
            assigned.get(name.as_str()).unwrap_or(&0).to_string(),
            worker.capacity.to_string(),
            worker.load.to_string(),
            cell(sessions.get(name)),
            cell(backoff(&worker.id)),
        ]);
    }
    rows.extend(absent.into_iter().map(|id| {
        let state = format!("{}, absent", state(id, None));
        let backoff = cell(backoff(id));
        [id, &state, "", "", "", "", "", &backoff].map(str::to_owned)
    }));
    let heading = [
        "WORKER", "STATE", "ADDRESS", "TASKS", "CAPACITY", "LOAD", "SESSION", "BACKOFF",
    ];
    let title = format!("Workers ({})", rows.len());
    table(&title, rows.len(), heading, rows.into_iter().take(limit))
}

/// Returns how its backoff restricts the workers with this id.
fn restriction(overview: &Overview, id: &str) -> Option<Restriction> {
    let backoff = overview.backoffs.get(id)?;
    let stored_stage = json!(backoff.stage);
    let now = Timestamp::now().as_millisecond().unsigned_abs();
    Restriction::from_record(stored_stage.as_str(), backoff.until_millis, now)
}

fn tasks(overview: &Overview, shown: &[(String, Option<Stat>)]) -> String {
    let mut states = BTreeMap::<String, usize>::new();
    for task in overview.tasks.values() {
        *states.entry(state(overview, task)).or_default() += 1;
    }
    let states: Vec<_> = states
        .iter()
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    let summary = if states.is_empty() {
        "0".to_owned()
    } else {
        states.join(", ")
    };
    let now = Timestamp::now().as_millisecond();
    let age = |stat: Stat| SignedDuration::from_secs(now.saturating_sub(stat.mtime).max(0) / 1000);
    let rows = shown.iter().map(|(name, stat)| {
        let task = &overview.tasks[name];
        let worker = task.worker.as_deref();
        let failure = task.failure.as_ref();
        [
            name.clone(),
            state(overview, task) + &awaited(overview, task),
            cell(worker.map(names::worker_id)),
            cell(stat.map(|stat| format!("{:#}", age(stat)))),
            cell(task.home.as_ref().filter(|_| task.pinned)),
            cell(failure.map(|failure| failure.attempts)),
            cell(failure.and_then(|failure| remaining(failure.until_millis))),
            cell(failure.map(|failure| excerpt(failure.error.as_bytes()))),
        ]
    });
    let heading = [
        "TASK",
        "STATE",
        "WORKER",
        "AGE",
        "PINNED TO",
        "FAILURES",
        "RETRY IN",
        "LAST ERROR",
    ];
    table(
        &format!("Tasks ({summary})"),
        overview.tasks.len(),
        heading,
        rows,
    )
}

/// Returns the words after a task's state that name its predecessors, if some have not stopped yet.
fn awaited(overview: &Overview, task: &Task) -> String {
    let awaited = task.predecessors.iter().filter(|predecessor| {
        let old = overview.tasks.get(&predecessor.name);
        old.is_some_and(|it| may_be_served(predecessor.epoch, it.worker.as_deref(), it.epoch))
    });
    let names = Vec::from_iter(awaited.map(|it| it.name.as_str()));
    let names = excerpt(names.join(", ").as_bytes());
    match task.state {
        _ if names.is_empty() => String::new(),
        TaskState::Waiting => format!(" for {names}"),
        _ => format!(" after {names}"),
    }
}

/// Formats the time until the end of a backoff; `None` if that has passed.
fn remaining(until_millis: u64) -> Option<String> {
    let millis = until_millis.saturating_sub(Timestamp::now().as_millisecond().unsigned_abs());
    let time = SignedDuration::from_secs(millis.div_ceil(1000).cast_signed());
    (millis > 0).then(|| format!("{time:#}"))
}

/// Names the state of a task. One whose worker is gone stays open until a master reassigns it.
fn state(overview: &Overview, task: &Task) -> String {
    match (task.state, &task.worker) {
        (TaskState::Open, Some(worker)) if !overview.workers.contains_key(worker) => {
            "orphaned".to_owned()
        }
        (state, _) => format!("{state:?}").to_lowercase(),
    }
}
