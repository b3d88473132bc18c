//! The backoff, which is the master's only penalty, and its record for the workers with one id.
//!
//! A record works like a circuit breaker. After a fault, the id waits, then gets one task as a
//! trial, and receives its share again once it has served that task.

use std::time::Duration;

use serde::{Deserialize, Serialize};

const FIRST_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// The time for which a task must stay open to show that it, or its worker, has recovered.
pub(super) const HEALTHY_SERVICE: Duration = Duration::from_secs(30);
/// The time without a fault after which earlier faults no longer count.
pub(super) const FORGET_AFTER: Duration = Duration::from_secs(600);

/// Returns the backoff of a worker or a task after this many faults.
pub(super) fn backoff(faults: u32) -> Duration {
    MAX_BACKOFF.min(doubled(FIRST_BACKOFF, faults))
}

/// Returns `first` for the first fault, and twice as much for each further one.
pub(super) fn doubled(first: Duration, faults: u32) -> Duration {
    first * 2_u32.saturating_pow(faults.saturating_sub(1))
}

pub(super) fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// The recent crashes or failures of the workers with one id, from [`Overview`](super::Overview).
///
/// The [guide](crate::guide#backoff) describes the effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerBackoff {
    /// The reason, for operators.
    pub reason: String,
    /// The expected end of the backoff, in milliseconds since the Unix epoch on the master's clock.
    /// A first crash causes no backoff, so this is the time at which the master has recorded it.
    pub until_millis: u64,
    /// The number of crashes, without those during a backoff that crashes have caused.
    pub crashes: u32,
    /// Whether the cause is that the worker's tasks fail, rather than a crash.
    pub is_failing: bool,
    /// Whether the only crash came while the worker was
    /// [starting](super::WorkerInfo::min_ready), so that no task waits for this id.
    #[serde(default)]
    pub was_unproven: bool,
    /// The znode name of the worker that has crashed or failed last.
    pub worker: String,
    /// How far the id has recovered; `None` if the stored record has no stage.
    #[serde(default)]
    pub stage: Option<BackoffStage>,
    /// The number of consecutive backoffs that failed tasks have caused.
    #[serde(default)]
    pub failures: u32,
    /// The number of tasks that a worker may have during its probation.
    #[serde(default)]
    pub task_limit: usize,
}

/// A stage of a [`WorkerBackoff`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BackoffStage {
    /// The workers keep their tasks, and receive no more.
    BackedOff,
    /// The backoff has ended, and the workers receive one more task as a trial.
    Probation,
    /// The workers are not restricted, but their crashes still count.
    Recovered,
}

impl WorkerBackoff {
    /// Returns the stage, which a record without one is about to start.
    pub(super) fn current_stage(&self) -> BackoffStage {
        match self.stage {
            Some(stage) => stage,
            None if self.length().is_zero() => BackoffStage::Recovered,
            None => BackoffStage::BackedOff,
        }
    }

    pub(super) fn is_in_force(&self) -> bool {
        self.current_stage() == BackoffStage::BackedOff
    }

    /// Returns the length of the backoff. Any process can crash once, and its tasks are then best
    /// served by its restart.
    pub(super) fn length(&self) -> Duration {
        if self.is_failing {
            backoff(self.failures)
        } else if self.crashes > 1 {
            backoff(self.crashes)
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn after_crash(&self, worker: &str, was_starting: bool, wall_millis: u64) -> Self {
        // A crash during the backoff only restarts it, or a few seconds of prompt restarts would
        // idle the worker for five minutes.
        let is_counted = self.is_failing || !self.is_in_force();
        let crashes = self.crashes.saturating_add(is_counted.into());
        let reason = match crashes {
            ..=1 => "it has crashed once",
            _ => "it keeps crashing",
        };
        let record = WorkerBackoff {
            reason: reason.to_owned(),
            crashes,
            was_unproven: was_starting && crashes == 1,
            worker: worker.to_owned(),
            ..WorkerBackoff::default()
        };
        record.starting_at(wall_millis)
    }

    pub(super) fn after_failure(&self, worker: &str, wall_millis: u64) -> Self {
        let record = WorkerBackoff {
            reason: "its tasks fail".to_owned(),
            crashes: self.crashes,
            is_failing: true,
            failures: self.failures.saturating_add(1),
            worker: worker.to_owned(),
            ..WorkerBackoff::default()
        };
        record.starting_at(wall_millis)
    }

    fn starting_at(mut self, wall_millis: u64) -> Self {
        self.until_millis = wall_millis.saturating_add(millis(self.length()));
        self.stage = Some(self.current_stage());
        self
    }

    pub(super) fn on_probation(&self, open_tasks: usize) -> Self {
        WorkerBackoff {
            stage: Some(BackoffStage::Probation),
            task_limit: open_tasks + 1,
            ..self.clone()
        }
    }

    /// Returns what remains after a recovery: only the crashes, which may be minutes apart.
    pub(super) fn recovered(&self, wall_millis: u64) -> Option<Self> {
        (self.crashes > 0).then(|| WorkerBackoff {
            reason: "it has crashed recently".to_owned(),
            until_millis: wall_millis,
            crashes: self.crashes,
            worker: self.worker.clone(),
            stage: Some(BackoffStage::Recovered),
            ..WorkerBackoff::default()
        })
    }
}
