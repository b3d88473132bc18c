//! The processes of the programs in one trial.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_testkit::files;
use quorate_testkit::process::{Home, Running, Signal};

use crate::builds::Build;
use crate::events::Events;
use crate::programs::Program;
use crate::routes::Route;
use crate::scenario::Scenario;
use crate::topologies::Servers;
use crate::waits::{remaining_after, require};

/// The running programs.
pub(crate) struct Processes {
    /// The processes by name, such as `lock-0` or `publisher`.
    processes: BTreeMap<String, Process>,
    routes: BTreeMap<Program, Route>,
    binary: PathBuf,
    ending: &'static str,
    home: Home,
}

struct Process {
    running: Option<Running>,
    role: &'static str,
    connect_string: String,
}

impl Processes {
    /// Starts the programs of a scenario, and waits until all of them work.
    pub(crate) fn start(scenario: &Scenario, build: &Build, servers: &Servers) -> Self {
        let route = |&program| (program, Route::new(scenario, program, servers));
        let mut processes = Processes {
            processes: BTreeMap::new(),
            routes: scenario.programs.iter().map(route).collect(),
            binary: build.programs(),
            ending: scenario.fault.ending().name(),
            home: Home::temporary(),
        };
        // No fault of a route strikes the sources, so that each program is offered the same work.
        for role in scenario.programs.iter().filter_map(|it| it.source()) {
            processes.add(role, role, Route::direct(servers).connect_string());
        }
        for &program in &scenario.programs {
            processes.add_members(program, 1);
        }
        for &program in &scenario.programs {
            let (kind, subjects) = program.readiness();
            processes.await_events(&format!("the program {program} works"), |processes| {
                processes.events(program).subjects(kind).len() >= subjects
            });
            processes.add_members(program, usize::MAX);
        }
        processes.await_events("all processes have started", |processes| {
            let has_started = |name| processes.log(name).contains(" started ");
            processes
                .processes
                .keys()
                .map(String::as_str)
                .all(has_started)
        });
        processes
    }

    /// Starts the first `count` processes of a program, except for those that exist.
    fn add_members(&mut self, program: Program, count: usize) {
        for (name, role) in members(program).zip(program.roles()).take(count) {
            self.add(&name, role, self.routes[&program].connect_string());
        }
    }

    fn add(&mut self, name: &str, role: &'static str, connect_string: String) {
        if !self.processes.contains_key(name) {
            let process = Process {
                running: None,
                role,
                connect_string,
            };
            self.processes.insert(name.to_owned(), process);
            self.spawn(name);
        }
    }

    fn spawn(&mut self, name: &str) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path(name));
        let process = self.processes.get_mut(name).unwrap();
        let mut command = Command::new(&self.binary);
        command.args([process.role, &process.connect_string, name, self.ending]);
        process.running = Some(Running::spawn(&command, self.home.dir(), log.unwrap()));
    }

    /// Waits for a condition, and fails immediately if a process exits.
    fn await_events(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        require(what, || {
            let names: Vec<String> = self.processes.keys().cloned().collect();
            for name in names {
                assert!(
                    !self.has_exited(&name),
                    "{name} has exited:\n{}",
                    self.log(&name)
                );
            }
            holds(self)
        });
    }

    fn has_exited(&mut self, name: &str) -> bool {
        let running = &mut self.processes.get_mut(name).unwrap().running;
        running.as_mut().is_none_or(Running::has_ended)
    }

    /// Returns the names of the processes that faults of programs strike.
    fn victims(&self) -> Vec<String> {
        let first = |&program| members(program).next();
        self.routes.keys().filter_map(first).collect()
    }

    pub(crate) fn signal_victims(&self, signal: Signal) {
        for name in self.victims() {
            self.processes[&name]
                .running
                .as_ref()
                .unwrap()
                .signal(signal);
        }
    }

    /// Waits for the victims to exit, and kills those that outlast `timeout`.
    pub(crate) fn reap_victims(&mut self, timeout: Duration) {
        let victims = self.victims();
        remaining_after(timeout, || {
            victims.iter().filter(|name| !self.has_exited(name)).count()
        });
        for name in &victims {
            self.processes.get_mut(name).unwrap().running = None;
        }
    }

    /// Starts the victims again, optionally in another role.
    pub(crate) fn restart_victims(&mut self, role: Option<&'static str>) {
        for name in self.victims() {
            if let Some(role) = role {
                self.processes.get_mut(&name).unwrap().role = role;
            }
            self.spawn(&name);
        }
    }

    /// Restarts each process that exits within a second, for this long.
    pub(crate) fn supervise(&mut self, duration: Duration) {
        let names: Vec<String> = self.processes.keys().cloned().collect();
        let start = Instant::now();
        while start.elapsed() < duration {
            sleep(Duration::from_secs(1));
            for name in &names {
                if self.has_exited(name) {
                    self.spawn(name);
                }
            }
        }
    }

    pub(crate) fn kill_all(&mut self) {
        for process in self.processes.values_mut() {
            process.running = None;
        }
    }

    /// Creates or removes the file that announces a fault to each of the first `count` processes.
    pub(crate) fn set_fault(&self, kind: &str, count: usize, is_active: bool) {
        for name in self.processes.keys().take(count) {
            let path = self.home.path(&format!("{name}.{kind}"));
            if is_active {
                fs::write(path, "").unwrap();
            } else {
                fs::remove_file(path).unwrap();
            }
        }
    }

    /// Sets or removes the limit of all programs' links, in kilobits per second.
    pub(crate) fn limit_links(&self, kilobits: Option<u32>) {
        for route in self.routes.values() {
            route.limit(kilobits);
        }
    }

    /// Returns the bytes that each program was sent through proxies since the previous call.
    pub(crate) fn take_bytes(&self) -> BTreeMap<Program, u64> {
        let routes = self.routes.iter();
        routes
            .map(|(program, route)| (*program, route.take_bytes()))
            .collect()
    }

    /// Counts the processes of a program and its source that have exited.
    pub(crate) fn exits(&mut self, program: Program) -> usize {
        with_source(program)
            .filter(|name| self.has_exited(name))
            .count()
    }

    /// Returns the events of a program and its source.
    pub(crate) fn events(&self, program: Program) -> Events {
        let logs: Vec<String> = with_source(program).map(|name| self.log(&name)).collect();
        Events::parse(&logs)
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap_or_default()
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.home.path(&format!("{name}.log"))
    }

    /// Copies the output of all processes to the directory `logs`.
    pub(crate) fn save_logs(&self, logs: &Path) {
        files::copy(self.home.dir(), logs);
    }
}

/// Returns the names of a program's processes.
fn members(program: Program) -> impl Iterator<Item = String> {
    (0..program.roles().len()).map(move |index| format!("{program}-{index}"))
}

fn with_source(program: Program) -> impl Iterator<Item = String> {
    members(program).chain(program.source().map(str::to_owned))
}
