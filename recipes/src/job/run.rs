//! The guard that the work of a job receives.

use std::ops::Deref;
use std::time::SystemTime;

use super::record::Record;
use crate::guard::Guard;

/// One run of a [`Job`](crate::Job). It dereferences to the [`Guard`] of the job's lock, and keeps that lock
/// like any guard.
///
/// Move it into a [thread, task or child process](Guard#threads-tasks-and-child-processes) to keep
/// the next run from starting while that is still working. A run that is stored blocks the job on
/// every host, so store its [`moment`](JobRun::moment) instead.
#[derive(Debug, Clone)]
pub struct JobRun {
    pub(crate) guard: Guard,
    pub(crate) moment: SystemTime,
}

impl JobRun {
    /// Returns the scheduled time of this run, which may be well in the past.
    pub fn moment(&self) -> SystemTime {
        self.moment
    }

    pub(super) fn record_as(&self, is_finished: bool) -> Record {
        Record {
            moment: self.moment,
            is_finished,
        }
    }
}

impl Deref for JobRun {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}
