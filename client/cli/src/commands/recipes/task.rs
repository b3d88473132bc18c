//! `restarttask` and `unpin`, which change one task of a cluster (spec: recipes, section 3.14).

use std::time::Duration;

use quorate_client::__private::{expecting, set_data_expecting};
use quorate_client::{Client, Error, OneshotWatch, Stat, path};
use quorate_proto::SessionId;
use quorate_proto::recipes::names::{self, worker_id};
use quorate_proto::recipes::task::{REPLACED, STOP, TaskRecord};
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::Args;

/// How long a task gets to close and open again.
const PATIENCE: Duration = Duration::from_secs(30);
/// The number of a worker's other tasks that an error names.
const MAX_NAMED: usize = 10;

pub(super) async fn restart(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let task = Task::named(shell, args).await?;
    let epoch = task.request_stop().await?;
    let Ok(opened) = timeout(PATIENCE, task.opened_after(epoch)).await else {
        return Err(Failure::Refused(task.explain_delay(epoch).await?));
    };
    let worker = opened?.worker.unwrap_or_default();
    let (name, worker) = (task.name, worker_id(&worker));
    let json = json!({ "path": task.cluster, "task": name, "worker": worker });
    let text = format!("Restarted {name} on {worker}\n");
    Ok(CommandOutput::new(text, json))
}

pub(super) async fn unpin(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let task = Task::named(shell, args).await?;
    task.read().await?;
    // The master pins the task when it takes a request, so one that is left must go first.
    match task.client.delete(&task.below(names::MOVES), None).await {
        Ok(()) | Err(Error::NoNode { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    task.clear_pin().await?;
    let json = json!({ "path": task.cluster, "task": task.name, "pinned": false });
    Ok(CommandOutput::new(
        format!("Unpinned {}\n", task.name),
        json,
    ))
}

/// Returns the id of the worker on which the named task is open, if the task exists.
pub(super) async fn serving_worker(
    shell: &mut Shell,
    args: &Args,
) -> Result<Option<String>, Failure> {
    let stored = Task::named(shell, args).await?.read().await.ok();
    let open = stored.map(|it| it.record).filter(|it| it.state == "open");
    Ok(open.and_then(|it| Some(worker_id(&it.worker?).to_owned())))
}

/// A task that a command names.
struct Task<'a> {
    client: Client,
    cluster: &'a str,
    name: &'a str,
}

/// The znode of a task.
struct Stored {
    record: TaskRecord<String>,
    /// All fields, including those of later releases.
    fields: Map<String, Value>,
    stat: Stat,
    changed: OneshotWatch,
}

impl<'a> Task<'a> {
    async fn named(shell: &mut Shell, args: &'a Args) -> Result<Self, Failure> {
        let task = Task {
            client: shell.client().await?,
            cluster: args.word(0),
            name: args.word(1),
        };
        if task.name.is_empty() || task.name.contains('/') {
            return Err(task.missing());
        }
        task.client.sync(task.cluster).await?;
        Ok(task)
    }

    /// Returns the path with the task's name in a directory of the cluster.
    fn below(&self, directory: &str) -> String {
        path::join(&path::join(self.cluster, directory), self.name)
    }

    fn missing(&self) -> Failure {
        Failure::Refused(format!("{} has no task {:?}", self.cluster, self.name))
    }

    async fn read(&self) -> Result<Stored, Failure> {
        let (client, path) = (&self.client, self.below(names::TASKS));
        let (data, stat, changed) = match client.retry(|| client.get_data_watched(&path)).await {
            Err(Error::NoNode { .. }) => return Err(self.missing()),
            Ok((data, ..)) if data == REPLACED => return Err(self.missing()),
            found => found?,
        };
        let invalid = |error| Failure::Refused(format!("{path} is no task: {error}"));
        Ok(Stored {
            record: serde_json::from_slice(&data).map_err(invalid)?,
            fields: serde_json::from_slice(&data).map_err(invalid)?,
            stat,
            changed,
        })
    }

    /// Asks the task's worker to stop it. Returns the epoch of that assignment.
    async fn request_stop(&self) -> Result<u64, Failure> {
        loop {
            let Stored { record, stat, .. } = self.read().await?;
            let (name, state) = (self.name, &record.state);
            let Some(worker) = record.worker.as_ref().filter(|_| is_restartable(state)) else {
                let text = format!("{name} is {state}, so it cannot be restarted");
                return Err(Failure::Refused(text));
            };
            let assignment = self.below(&path::join(names::ASSIGN, worker));
            let checked = self.client.transaction();
            let checked = checked.check(&self.below(names::TASKS), stat.version);
            let request = expecting(checked, stat.czxid).set_data(&assignment, STOP, None);
            match request.commit().await {
                Ok(_) => return Ok(record.epoch),
                // The task has changed meanwhile.
                Err(Error::Transaction {
                    index: 0, source, ..
                }) if matches!(*source, Error::BadVersion { .. } | Error::NoNode { .. }) => {}
                Err(Error::Transaction { source, .. })
                    if matches!(*source, Error::NoNode { .. }) =>
                {
                    let text = format!("{name} has no assignment; the master must reassign it");
                    return Err(Failure::Refused(text));
                }
                Err(Error::Transaction { source, .. }) => return Err((*source).into()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until the task is open in a later assignment.
    async fn opened_after(&self, epoch: u64) -> Result<TaskRecord<String>, Failure> {
        loop {
            let Stored {
                record, changed, ..
            } = self.read().await?;
            if record.epoch > epoch && record.state == "open" {
                return Ok(record);
            }
            changed.await?;
        }
    }

    /// Says why the task has not opened again, and what frees it.
    async fn explain_delay(&self, epoch: u64) -> Result<String, Failure> {
        let (client, record) = (&self.client, self.read().await?.record);
        let state = format!("{} is {} after {PATIENCE:?}", self.name, record.state);
        let Some(worker) = record.worker.filter(|_| record.epoch == epoch) else {
            return Ok(format!(
                "{state}; it has stopped, and `recipe` shows its progress"
            ));
        };
        let below = |directory| path::join(&path::join(self.cluster, directory), &worker);
        let id = worker_id(&worker);
        let Some(stat) = client.exists(&below(names::WORKERS)).await? else {
            return Ok(format!(
                "{state}; its worker {id} is gone, and no master has reassigned it"
            ));
        };
        let mut others = client.get_children(&below(names::ASSIGN)).await?;
        others.retain(|other| other != self.name);
        others.sort_unstable();
        let session = SessionId(stat.ephemeral_owner);
        let cost = match others.len() {
            0 => "no other task".to_owned(),
            1..=MAX_NAMED => others.join(", "),
            all => format!(
                "{} and {} more",
                others[..MAX_NAMED].join(", "),
                all - MAX_NAMED
            ),
        };
        Ok(format!(
            "{state}; worker {id} has not let go of it, and its log may say why. \
             `closesession {session}` frees it, and also restarts {cost}"
        ))
    }

    async fn clear_pin(&self) -> Result<(), Failure> {
        loop {
            let Stored {
                record,
                mut fields,
                stat,
                ..
            } = self.read().await?;
            if !record.pinned {
                return Ok(());
            }
            fields.remove("pinned");
            let (path, data) = (self.below(names::TASKS), Value::Object(fields).to_string());
            match set_data_expecting(&self.client, &path, data.as_bytes(), &stat).await {
                Err(Error::BadVersion { .. } | Error::NoNode { .. }) => {}
                written => return Ok(written.map(drop)?),
            }
        }
    }
}

fn is_restartable(state: &str) -> bool {
    matches!(state, "opening" | "open" | "closing")
}
