//! The programs' processes: one of each build in each role.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_testkit::process::{Running, Signal};

use super::{Builds, SIDES, Side};
use crate::events::Events;
use crate::waits::require;

/// The roles whose processes run throughout the test.
const PERMANENT: [&str; 3] = ["writer", "producer", "barrier"];
/// The roles whose processes stop and start, so that their resources pass between the builds.
const CONTENDERS: [&str; 5] = ["holder", "candidate", "consumer", "partitioner", "worker"];

pub(super) struct Applications<'a> {
    /// The processes by name, such as `holder-base`.
    running: BTreeMap<String, Running>,
    builds: &'a Builds,
    connect_string: String,
    logs: &'a Path,
}

impl<'a> Applications<'a> {
    pub(super) fn start(builds: &'a Builds, connect_string: String, logs: &'a Path) -> Self {
        let mut applications = Applications {
            running: BTreeMap::new(),
            builds,
            connect_string,
            logs,
        };
        for side in SIDES {
            for role in PERMANENT {
                applications.spawn(role, side);
            }
            applications.start_contenders(side);
        }
        applications
    }

    pub(super) fn start_contenders(&mut self, side: Side) {
        for role in CONTENDERS {
            self.spawn(role, side);
        }
    }

    /// Sends SIGTERM to the contenders of a build, and waits until they have exited successfully.
    pub(super) fn stop_contenders(&mut self, side: Side) {
        let names = CONTENDERS.map(|role| name(role, side));
        for name in &names {
            self.running[name].signal(Signal::TERM);
        }
        for name in &names {
            let status = self.running.remove(name).unwrap().wait();
            let is_success = status.is_some_and(|status| status.success());
            assert!(is_success, "{name} stopped with {status:?}");
        }
    }

    pub(super) fn spawn(&mut self, role: &str, side: Side) {
        let name = name(role, side);
        let path = self.log_path(&name);
        let log = File::options().create(true).append(true).open(path);
        let mut command = Command::new(self.builds[side as usize].programs());
        command.args([role, &self.connect_string, &name, "return"]);
        let running = Running::spawn(&command, self.logs, log.unwrap());
        self.running.insert(name, running);
    }

    /// Waits for a condition, and fails immediately if a process exits.
    pub(super) fn require(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        require(what, || {
            for (name, running) in &mut self.running {
                assert!(!running.has_ended(), "{name} has exited");
            }
            holds(self)
        });
    }

    /// Returns the events of a role in these builds, across all restarts.
    pub(super) fn events(&self, role: &str, sides: &[Side]) -> Events {
        let log = |&side| fs::read_to_string(self.log_path(&name(role, side))).unwrap();
        Events::parse(&Vec::from_iter(sides.iter().map(log)))
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.logs.join(format!("{name}.log"))
    }
}

fn name(role: &str, side: Side) -> String {
    format!("{role}-{side}")
}
