//! The log lines and metrics of the active master.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use super::board::Board;
use super::model::{TaskState, id_of};
use crate::internal::metrics::ClusterMeter;

/// How long a task may be out of service before a warning, and the time between two warnings.
const WARN_AFTER: Duration = Duration::from_secs(60);
/// The minimum time between two surveys, which visit all tasks.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
const STATES: [&str; 6] = [
    "offline", "opening", "open", "closing", "removing", "orphaned",
];

/// Reports on a cluster during one leadership. The number of lines does not depend on the tasks.
pub(super) struct Monitor<'a> {
    path: &'a str,
    pub(super) meter: ClusterMeter,
    /// The last logged status of each worker, by name.
    workers: BTreeMap<String, Status>,
    next_survey: Instant,
    next_warning: Instant,
}

#[derive(Clone, Copy, PartialEq)]
enum Status {
    Available,
    Drained,
    BackedOff(&'static str),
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

    fn log_workers(&mut self, board: &Board) {
        let path = self.path;
        self.workers.retain(|worker, _| {
            let is_live = board.workers.contains_key(worker);
            if !is_live {
                info!(
                    path,
                    worker,
                    tasks = board.tasks.assigned_to(worker).len(),
                    "worker left"
                );
            }
            is_live
        });
        for (worker, (info, stat)) in &board.workers {
            if !self.workers.contains_key(worker) {
                let session = format!("{:#x}", stat.ephemeral_owner);
                info!(path, worker, session, "worker joined");
                if self
                    .workers
                    .keys()
                    .any(|other| id_of(other) == id_of(worker))
                {
                    warn!(
                        path,
                        worker,
                        "worker is backed off: an earlier session with its id has not ended"
                    );
                }
                self.workers.insert(worker.clone(), Status::Available);
            }
            let status = match board.health.diagnosis(worker) {
                _ if info.capacity == 0 || board.drained.contains_key(id_of(worker)) => {
                    Status::Drained
                }
                Some(cause) => Status::BackedOff(cause),
                None => Status::Available,
            };
            if let Some(logged) = self.workers.get_mut(worker)
                && mem::replace(logged, status) != status
            {
                match status {
                    Status::Available => info!(path, worker, "worker is available again"),
                    Status::Drained => info!(path, worker, "worker is draining"),
                    Status::BackedOff(cause) => {
                        warn!(path, worker, "worker is backed off: {cause}");
                    }
                }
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

/// Returns the number of tasks in each of [`STATES`].
fn count_by_state(board: &Board) -> [usize; STATES.len()] {
    let mut counts = [0; STATES.len()];
    let [offline, opening, open, closing, removing, orphaned] = &mut counts;
    for (cohort, names) in board.tasks.cohorts() {
        let is_owned = cohort
            .worker
            .as_ref()
            .is_some_and(|it| board.workers.contains_key(it));
        match cohort.state {
            TaskState::Offline => *offline += names.len(),
            TaskState::Opening => *opening += names.len(),
            TaskState::Open if is_owned => *open += names.len(),
            TaskState::Open => *orphaned += names.len(),
            TaskState::Closing => *closing += names.len(),
            TaskState::Removing => *removing += names.len(),
        }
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
        let (mut board, start) = (Board::default(), Instant::now());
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
