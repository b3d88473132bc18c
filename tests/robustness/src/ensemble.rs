//! The processes, files and network of one plan, and the primitives that faults are made of.

use std::fmt::Display;
use std::fs;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use quorate_testkit::cluster::Cluster;
use quorate_testkit::interpose::Control;
use quorate_testkit::network::Network;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{Home, Host, Role, Signal, is_paused, srvr, thread_files};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::{files, wait_until};

use super::check::{self, Violation};
use super::plan::Setup;
use super::sandbox::{HOSTS, LIBRARY, READ_ONLY_ROOT, ROOT};

const CLIENT_PORT: u16 = 2181;
const ELECTION_PORT: u16 = 3888;
/// The exit code of a server that rejects its configuration.
const INVALID_CONFIG: i32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The largest extension of a timeout on an overloaded machine, as a multiple of the timeout.
const MAX_EXTENSION: u32 = 4;

/// A direction of a link: the sender and the receiver.
pub(super) type Link = (usize, usize);

/// The members, numbered from 1. The methods may be called concurrently.
pub(super) struct Ensemble {
    server: PathBuf,
    setup: Setup,
    /// Whether the servers see `zoo.cfg` on a read-only file system. Commands can still edit it.
    pub(super) has_read_only_config: bool,
    /// Whether a server may reject its configuration at startup, as a removed one does.
    pub(super) tolerates_rejected_config: bool,
    network: Network,
    members: Vec<Member>,
    /// A link appears once for each fault that cuts it.
    cuts: Mutex<Vec<Link>>,
    /// The violations after which the plan continues.
    violations: Mutex<Vec<Violation>>,
}

struct Member {
    control: Control,
    state: Mutex<State>,
}

struct State {
    host: Host,
    is_terminating: bool,
    /// Whether SIGKILL is expected from the preloaded library.
    is_doomed: bool,
    /// Whether the member must not start, because it was rolled back.
    is_quarantined: bool,
}

/// Prints an event with the time of day in UTC, to match it with the logs of the servers.
pub(super) fn note(event: impl Display) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let (seconds, millis) = (now.as_secs(), now.subsec_millis());
    let (h, m, s) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    let _ = writeln!(io::stdout(), "{h:02}:{m:02}:{s:02}.{millis:03} {event}");
}

pub(super) fn home(id: usize) -> Home {
    Home::at(Path::new(ROOT).join(format!("member-{id}")))
}

fn database(id: usize) -> PathBuf {
    home(id).path("data/version-2")
}

/// Returns whether the dynamic configuration file of a member lacks its own `server` line.
fn is_unlisted(id: usize) -> bool {
    let config = home(id).read("zoo.cfg");
    let mut lines = config.lines();
    let dynamic = lines.find_map(|line| line.strip_prefix("dynamicConfigFile="));
    let members = dynamic.and_then(|path| fs::read_to_string(home(id).path(path)).ok());
    members.is_some_and(|members| !members.contains(&format!("server.{id}=")))
}

impl Ensemble {
    /// Creates the network and the directories, and configures no member.
    pub(super) fn new(size: usize, setup: &Setup, server: &Path) -> Self {
        let member = |id| {
            fs::create_dir_all(home(id).data_dir()).unwrap();
            let state = State {
                host: Host::new(home(id), Quorate::at(server)),
                is_terminating: false,
                is_doomed: false,
                is_quarantined: false,
            };
            Member {
                control: Control::create(home(id).path("control")),
                state: Mutex::new(state),
            }
        };
        let ensemble = Ensemble {
            server: server.to_owned(),
            setup: setup.clone(),
            has_read_only_config: false,
            tolerates_rejected_config: false,
            network: Network::new(size).unwrap(),
            members: (1..=size).map(member).collect(),
            cuts: Mutex::default(),
            violations: Mutex::default(),
        };
        for id in ensemble.ids() {
            ensemble.heal_disk(id);
        }
        ensemble.set_dns(true);
        ensemble
    }

    /// Writes `myid`, and a `zoo.cfg` with the common settings and these lines.
    pub(super) fn configure(&self, id: usize, extra: impl Iterator<Item = String>) {
        let settings = Cluster::short_timeouts()
            // On an overloaded machine, a large snapshot takes many seconds to transfer.
            .with("initLimit", if self.setup.large_tree { 150 } else { 25 })
            .with("snapCount", self.setup.snap_count)
            .with("forceSnapshotSync", self.setup.force_snapshot_sync)
            .with("maxSessionTimeout", 10_000)
            .with("preAllocSize", 64)
            .with("skipACL", "yes")
            // The operator's commands must work with the default.
            .with("4lw.commands.whitelist", "")
            // By default, a member that cannot resolve its own name at startup exits after 3 s.
            .with("electionPortBindRetry", 0);
        let settings = extra.fold(settings, |settings, line| settings.with_lines(&line));
        self.state(id).host.configure(settings);
        home(id).set_id(id);
    }

    pub(super) fn server_line(&self, id: usize) -> String {
        let host = if self.setup.host_names {
            format!("member{id}.test")
        } else {
            self.network.address(id).to_string()
        };
        format!("server.{id}={host}:2888:{ELECTION_PORT}:participant;0.0.0.0:{CLIENT_PORT}")
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.members.len()
    }

    pub(super) fn address(&self, id: usize) -> SocketAddr {
        SocketAddr::new(self.network.address(id), CLIENT_PORT)
    }

    pub(super) fn control(&self, id: usize) -> &Control {
        &self.members[id - 1].control
    }

    /// Locks the state of a member, after reaping its process if that has exited.
    fn state(&self, id: usize) -> MutexGuard<'_, State> {
        let mut state = self.members[id - 1].state.lock().unwrap();
        if let Some(status) = state.host.try_wait() {
            note(format_args!("member {id} exited: {status}"));
            let died_of = |signal: Signal| status.signal() == Some(signal.as_raw());
            // SIGTERM can arrive before the server has installed its handler.
            let stopped = state.is_terminating && (status.success() || died_of(Signal::TERM));
            let killed = state.is_doomed && died_of(Signal::KILL);
            let rejected = self.tolerates_rejected_config && status.code() == Some(INVALID_CONFIG);
            if !stopped && !killed && !rejected {
                let violation = Violation::UncleanExit(format!("member {id}: {status}"));
                self.report(violation);
            }
        }
        state
    }

    /// Records a violation without ending the plan.
    pub(super) fn report(&self, violation: Violation) {
        self.violations.lock().unwrap().push(violation);
    }

    /// Returns whether a member is running and not paused.
    pub(super) fn is_active(&self, id: usize) -> bool {
        self.state(id).host.is_active()
    }

    pub(super) fn is_running(&self, id: usize) -> bool {
        self.state(id).host.is_running()
    }

    /// Starts a member, unless it is running, quarantined or removed from the ensemble.
    pub(super) fn start(&self, id: usize) {
        let mut state = self.state(id);
        if state.host.is_running() || state.is_quarantined {
            return;
        }
        // A removed server refuses to start, and an operator would leave it down.
        if is_unlisted(id) {
            return note(format_args!("member {id} was removed and stays down"));
        }
        note(format_args!("start member {id}"));
        let mut command = self.control(id).command(Path::new(LIBRARY), &self.server);
        let root = if self.has_read_only_config {
            READ_ONLY_ROOT
        } else {
            ROOT
        };
        command.args(["start-foreground", &format!("{root}/member-{id}/zoo.cfg")]);
        state.host.spawn(&self.network.inside(id, &command));
        state.is_terminating = false;
    }

    /// Runs a command of the server binary on a member's host. Returns its output if it succeeds.
    pub(super) fn run_command(&self, id: usize, arguments: &[&str]) -> Option<String> {
        let mut command = Command::new(&self.server);
        command.args(arguments).arg(home(id).path("zoo.cfg"));
        let CommandOutput { code, out, err } =
            CommandOutput::by(&mut self.network.inside(id, &command));
        let text = out + &err;
        note(format_args!("{arguments:?} on host {id}: {text:?}"));
        let panic = check::no_panic(id, &text).err();
        self.violations.lock().unwrap().extend(panic);
        (code == Some(0)).then_some(text)
    }

    /// Kills members at the same moment: all are stopped before the first exit is awaited.
    pub(super) fn kill(&self, members: &[usize]) {
        for id in members {
            let state = self.state(*id);
            if state.host.is_running() {
                state.host.signal(Signal::STOP);
            }
        }
        members.iter().for_each(|id| drop(self.kill_and_lock(*id)));
    }

    fn kill_and_lock(&self, id: usize) -> MutexGuard<'_, State> {
        let mut state = self.state(id);
        if state.host.is_running() {
            state.host.kill();
            note(format_args!("killed member {id}"));
        }
        state
    }

    /// Accepts a SIGKILL of the member from now on.
    pub(super) fn doom(&self, id: usize) {
        self.state(id).is_doomed = true;
    }

    /// Sends SIGTERM, and does not wait for the exit.
    pub(super) fn terminate(&self, id: usize) {
        let mut state = self.state(id);
        state.is_terminating = true;
        if state.host.is_running() {
            note(format_args!("terminate member {id}"));
            state.host.signal(Signal::TERM);
        }
    }

    pub(super) fn set_paused(&self, id: usize, paused: bool) {
        let mut state = self.state(id);
        if state.host.is_running() && state.host.is_active() == paused {
            note(format_args!("member {id} paused: {paused}"));
            state.host.set_paused(paused);
        }
    }

    pub(super) fn wipe(&self, id: usize) {
        let _state = self.kill_and_lock(id);
        note(format_args!("wipe member {id}"));
        home(id).wipe();
        fs::create_dir(database(id)).unwrap();
    }

    /// Takes a crash-consistent copy of the database for [`Ensemble::roll_back`].
    pub(super) fn back_up(&self, id: usize) {
        self.set_paused(id, true);
        wait_until("all threads of the member stop", || {
            self.pid(id).is_none_or(is_paused)
        });
        files::copy(&database(id), &home(id).path("backup"));
        self.set_paused(id, false);
    }

    /// Restores the copy, and keeps the member down until [`Ensemble::release`].
    pub(super) fn roll_back(&self, id: usize) {
        let mut state = self.kill_and_lock(id);
        state.is_quarantined = true;
        note(format_args!("roll back member {id}"));
        home(id).wipe();
        files::copy(&home(id).path("backup"), &database(id));
    }

    pub(super) fn release(&self, id: usize) {
        self.state(id).is_quarantined = false;
    }

    pub(super) fn heal_disk(&self, id: usize) {
        self.control(id).set_sync_latency(self.setup.sync_latency);
    }

    /// Rewrites the hosts file, which is the only source of names in the sandbox.
    pub(super) fn set_dns(&self, works: bool) {
        let ids = self.ids().filter(|_| works);
        let line = |id| format!("{} member{id}.test\n", self.network.address(id));
        fs::write(HOSTS, ids.map(line).collect::<String>()).unwrap();
    }

    /// Edits the list of cut links, and applies it to the network.
    pub(super) fn edit_cuts(&self, edit: impl FnOnce(&mut Vec<Link>)) {
        let mut cuts = self.cuts.lock().unwrap();
        let before = cuts.clone();
        edit(&mut cuts);
        if *cuts != before {
            self.network.set_cuts(&cuts);
            note(format_args!("cut links: {cuts:?}"));
        }
    }

    /// Returns whether the host `from` can get a response from the election port of `to`. A paused
    /// member only accepts the connection, as a proxy does for a stopped one.
    pub(super) fn is_reachable(&self, from: usize, to: usize) -> bool {
        let is_between = |link: &Link| [(from, to), (to, from)].contains(link);
        let is_cut = self.cuts.lock().unwrap().iter().any(is_between);
        let port = SocketAddr::new(self.network.address(to), ELECTION_PORT);
        !is_cut && self.is_active(to) && TcpStream::connect_timeout(&port, PROBE_TIMEOUT).is_ok()
    }

    /// Returns the reply of a member to `srvr`, if it gives one.
    pub(super) fn status(&self, id: usize) -> Option<String> {
        self.is_active(id)
            .then(|| srvr(self.address(id), PROBE_TIMEOUT))?
    }

    /// Returns the role of a member that serves with a quorum.
    pub(super) fn mode(&self, id: usize) -> Option<Role> {
        Role::of(&self.status(id)?).filter(|role| *role != Role::ReadOnly)
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let mut ids = self.ids();
        ids.find(|id| self.mode(*id) == Some(Role::Leader))
    }

    /// Polls until `poll` returns a value or the timeout expires. The timeout is extended by the
    /// time that the most starved member waits for a CPU meanwhile, so that an overloaded machine
    /// causes no false alarm.
    pub(super) fn wait<T>(
        &self,
        timeout: Duration,
        mut poll: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let start = Instant::now();
        let before: Vec<Duration> = self.ids().map(|id| self.run_delay(id)).collect();
        loop {
            if let Some(value) = poll() {
                return Some(value);
            }
            if let Some(overdue) = start.elapsed().checked_sub(timeout) {
                let delay = |id| self.run_delay(id).saturating_sub(before[id - 1]);
                let extension = self.ids().map(delay).max().unwrap_or_default();
                if overdue >= extension.min(MAX_EXTENSION * timeout) {
                    return None;
                }
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the total time that the threads of a member have spent on a run queue.
    fn run_delay(&self, id: usize) -> Duration {
        let nanos = |stat: &String| stat.split(' ').nth(1)?.parse::<u64>().ok();
        let stats = self.pid(id).map(|pid| thread_files(pid, "schedstat"));
        Duration::from_nanos(stats.iter().flatten().filter_map(nanos).sum())
    }

    fn pid(&self, id: usize) -> Option<u32> {
        self.state(id).host.pid()
    }

    /// Kills all members, and adds the reported violations and panics of the whole run to its result.
    pub(super) fn conclude(
        &self,
        result: Result<String, Violation>,
    ) -> Result<String, Vec<Violation>> {
        self.kill(&self.ids().collect::<Vec<_>>());
        let mut violations = self.violations.lock().unwrap().clone();
        for id in self.ids() {
            violations.extend(check::no_panic(id, &self.state(id).host.log()).err());
        }
        match result {
            Ok(summary) if violations.is_empty() => return Ok(summary),
            Ok(_) => {}
            Err(violation) => violations.push(violation),
        }
        Err(violations)
    }
}
