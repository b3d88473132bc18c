//! Faults of the `store` program that end, after which its workers must recover unaided.

use std::fmt;
use std::time::Duration;

use crate::processes::Processes;

/// The time before the incident, which exceeds the workers' `min_ready`.
const LEAD_TIME: Duration = Duration::from_secs(30);
const LENGTH: Duration = Duration::from_secs(50);
/// The time within which the guide promises that every task is served again.
const RECOVERY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(crate) enum Incident {
    /// Two of three workers lose their database, and the third lacks the memory for all tasks.
    DatabaseOutage,
    /// All workers get a build that dies with any task, until it is rolled back.
    BadBuild,
}

impl Incident {
    pub(crate) fn inject(self, processes: &mut Processes) {
        processes.supervise(LEAD_TIME);
        self.set(processes, true);
        processes.supervise(LENGTH);
        self.set(processes, false);
        processes.supervise(RECOVERY);
    }

    fn set(self, processes: &mut Processes, is_active: bool) {
        match self {
            Incident::DatabaseOutage => processes.set_fault("outage", 2, is_active),
            Incident::BadBuild => {
                processes.kill_all();
                processes.set_fault("bad-build", 3, is_active);
            }
        }
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Incident::DatabaseOutage => "most workers lose their database",
            Incident::BadBuild => "crashing build rolled back",
        })
    }
}
