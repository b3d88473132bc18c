//! The log lines and metrics of the active master.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use crate::coordination::backoff::{BackoffStage, WorkerBackoff};
use crate::coordination::failure::Cause;
use crate::coordination::marker::Ending;
use crate::coordination::model::{TaskState, id_of};
use crate::coordination::policy::board::Board;
use crate::coordination::policy::step::Action;
use crate::internal::metrics::ClusterMeter;

/// How long a task may be out of service before a warning, and the time between two warnings.
const WARN_AFTER: Duration = Duration::from_secs(60);
/// The minimum time between two surveys, which visit all tasks.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The names of the [`TaskState`]s in their order, and of an open task without a live worker.
const STATES: [&str; 7] = [
    "offline", "opening", "open", "closing", "removing", "waiting", "orphaned",
];

/// Reports on a cluster during one leadership.
pub(super) struct Monitor<'a> {
    path: &'a str,
    meter: ClusterMeter,
    /// Whether each worker was last logged as draining, by name.
    workers: BTreeMap<String, bool>,
    next_survey: Instant,
    next_warning: Instant,
}

impl<'a> Monitor<'a> {
    pub(super) fn new(path: &'a str, now: Instant) -> Self {
        Monitor {
            path,
            meter: ClusterMeter::new(path, &STATES),
            workers: BTreeMap::new(),
            next_survey: now,
            next_warning: now,
        }
    }

    /// Reports the changes since the last call.
    pub(super) fn report(&mut self, board: &mut Board, now: Instant) {
        self.log_workers(board);
        self.meter
            .count_failures(mem::take(&mut board.tasks.failures));
        if now >= self.next_survey {
            self.next_survey = now + SURVEY_INTERVAL;
            self.survey(board, now);
        }
    }

    /// Reports a crash that the master has recorded.
    pub(super) fn report_crash(&self, worker: &str, ending: Ending) {
        self.meter.count_crash();
        let cause = match ending {
            Ending::Vanished => "its session has ended; this does not count if the process rejoins",
            Ending::Exited => "it was dropped without `shutdown` or `leave`",
        };
        warn!(path = self.path, worker, "worker crashed: {cause}");
    }

    /// Reports a record that the master has written.
    pub(super) fn report_backoff(&self, id: &str, record: &WorkerBackoff) {
        match record.current_stage() {
            BackoffStage::BackedOff => warn!(
                path = self.path,
                worker = record.worker,
                seconds = record.length().as_secs(),
                "worker is backed off: {}",
                record.reason
            ),
            BackoffStage::Probation => info!(path = self.path, id, "worker is on probation"),
            BackoffStage::Recovered => {}
        }
    }

    /// Reports a step that the master has written.
    pub(super) fn report_step(&self, task: &str, action: &Action) {
        match action {
            Action::Recall(_) => self.meter.count_move(),
            Action::Blame(crash) => warn!(
                path = self.path,
                task,
                worker = crash.worker,
                crashes = crash.attempts,
                "task is blamed for a crash: {}",
                crash.error
            ),
            _ => {}
        }
    }

    fn log_workers(&mut self, board: &Board) {
        let path = self.path;
        self.workers.retain(|worker, _| {
            let is_live = board.workers.contains_key(worker);
            if !is_live {
                let tasks = board.tasks.assigned_to(worker).len();
                info!(path, worker, tasks, "worker left");
            }
            is_live
        });
        for (worker, (record, stat)) in &board.workers {
            if !self.workers.contains_key(worker) {
                let session = format!("{:#x}", stat.ephemeral_owner);
                let rejoins = record.former_names.len();
                info!(path, worker, session, rejoins, "worker joined");
                if self.workers.keys().any(|it| id_of(it) == id_of(worker)) {
                    warn!(path, worker, "worker waits for another with its id to end");
                }
                self.workers.insert(worker.clone(), false);
            }
            let is_draining =
                record.info.capacity == 0 || board.drained.contains_key(id_of(worker));
            let logged = self.workers.get_mut(worker);
            match (logged.map(|it| mem::replace(it, is_draining)), is_draining) {
                (Some(false), true) => info!(path, worker, "worker is draining"),
                (Some(true), false) => info!(path, worker, "worker is available again"),
                _ => {}
            }
        }
    }

    fn survey(&mut self, board: &Board, now: Instant) {
        let is_at_rest = board
            .tasks
            .cohorts()
            .keys()
            .all(|it| it.state == TaskState::Open);
        let entries = board.tasks.entries().take_while(|_| !is_at_rest);
        let mut tasks = 0;
        let oldest = entries
            .filter(|(_, it)| it.task.state != TaskState::Open)
            .inspect(|(_, it)| tasks += usize::from(now - it.since >= WARN_AFTER))
            .min_by_key(|(_, it)| it.since);
        let age = oldest.map_or(Duration::ZERO, |(_, it)| now - it.since);
        self.meter.set(&count_by_state(board), age);
        self.meter
            .set_backoffs(backoffs(board, is_at_rest), board.wall_millis);
        if let Some((oldest, entry)) = oldest
            && tasks > 0
            && now >= self.next_warning
        {
            self.next_warning = now + WARN_AFTER;
            warn!(
                path = self.path,
                tasks,
                oldest,
                seconds = age.as_secs(),
                state = ?entry.task.state,
                worker = entry.task.worker,
                error = entry.task.failure.as_ref().map(|it| &it.error),
                "tasks have not been open for over a minute; `quorate-cli recipe` lists them"
            );
        }
    }
}

/// Returns the reason, the id or task, and the end of each long backoff.
fn backoffs(board: &Board, is_at_rest: bool) -> impl Iterator<Item = (&'static str, &str, u64)> {
    let workers = board.backoffs.iter().map(|(id, (it, _))| {
        let reason = if it.is_failing { "failing" } else { "crashing" };
        (reason, id.as_str(), it.until_millis)
    });
    let tasks = board.tasks.entries().take_while(move |_| !is_at_rest);
    workers.chain(tasks.filter_map(|(name, it)| {
        let crash = it.task.crash().filter(|it| it.cause() == Cause::Poison)?;
        Some(("suspect", name, crash.until_millis))
    }))
}

/// Returns the number of tasks in each of [`STATES`].
fn count_by_state(board: &Board) -> [usize; STATES.len()] {
    let mut counts = [0; STATES.len()];
    for (cohort, names) in board.tasks.cohorts() {
        let is_live = |worker| board.workers.contains_key(worker);
        let index = match cohort.state {
            TaskState::Open if !cohort.worker.as_ref().is_some_and(is_live) => STATES.len() - 1,
            state => state as usize,
        };
        counts[index] += names.len();
    }
    counts
}

#[cfg(test)]
mod tests {
    use quorate_client::Stat;

    use super::*;
    use crate::coordination::model::Task;

    #[test]
    fn stuck_tasks_cause_one_warning_a_minute() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(log.reopen().unwrap());
        let _installed = tracing::subscriber::set_default(subscriber.finish());
        let mut board = Board::default();
        let start = Instant::now();
        for task in 0..100 {
            board
                .tasks
                .set(&task.to_string(), Some((Task::NEW, Stat::default())), start);
        }
        let mut monitor = Monitor::new("/store", start);
        for seconds in 0..180 {
            monitor.report(&mut board, start + Duration::from_secs(seconds));
        }
        let log = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(log.lines().count(), 2, "{log}");
        assert!(log.contains(r#"tasks=100 oldest="0" seconds=120"#), "{log}");
    }
}
