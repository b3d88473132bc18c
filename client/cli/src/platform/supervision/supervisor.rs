//! The supervisor: the process between the holder and the command.
//!
//! It does no I/O except on its sockets, so a blocked terminal or log cannot delay it.

use std::ffi::{CStr, OsString};
use std::fs;
use std::io;
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process, setsid};
use tokio::runtime;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::forwarding::{self, Due};
use super::processes::Descendants;
use super::protocol::{Channel, Lease, Order, Report};
use super::signals::FORWARDED;
use super::witness::Witness;
use crate::platform::system::{self, uptime};
use crate::platform::types::{Received, SupervisorArgs};
use crate::platform::unix::Process;

/// The process name. It differs from the holder's, so that `killall quorate-cli` does not kill
/// both.
pub(super) const NAME: &CStr = c"lock-supervisor";

/// The longest sleep. Timers stop while the machine is suspended, but the lease does not. On
/// macOS, it is also the interval at which orphans are polled.
const TICK: Duration = Duration::from_millis(250);
/// Descendants are reported if they outlive the command by this much.
const LINGERING: Duration = Duration::from_secs(1);

/// Runs the supervisor process. The caller must not have opened any file.
pub(crate) fn supervise(args: &SupervisorArgs) -> io::Result<()> {
    let socket = inherit(args.socket)?;
    system::set_process_name(NAME)?;
    let descendants = Descendants::track()?;
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut channel = Channel::new(socket)?;
        let (witness, witness_pid) = Witness::spawn()?;
        let Some(Order::Start { environment, lease }) = channel.receive().await else {
            return Ok(());
        };
        let exits = unix::signal(SignalKind::child())?;
        survive_signals()?;
        let group = process_group();
        let report = if uptime() >= lease.terminate_at {
            Report::Terminated
        } else {
            match spawn(&args.command, environment) {
                Ok(command) => {
                    let job = Job {
                        command,
                        witness: witness_pid,
                        group,
                        exit: None,
                        exits,
                        descendants,
                        leave_running: args.leave_running,
                    };
                    job.supervise(&mut channel, lease, witness).await
                }
                Err(error) => Report::NotStarted(error.raw_os_error().unwrap_or(libc::EINVAL)),
            }
        };
        channel.send(&report);
        Ok(())
    })
}

/// Returns the process group. It is 0 if its leader is outside this PID namespace, as after
/// `nsenter`, which rustix cannot represent.
#[allow(unsafe_code, reason = "the safe wrapper requires a positive result")]
fn process_group() -> i32 {
    // SAFETY: the call has no preconditions.
    unsafe { libc::getpgrp() }
}

/// Takes ownership of the socket, and hides it from the command.
fn inherit(fd: RawFd) -> io::Result<UnixStream> {
    if !fs::metadata(format!("/dev/fd/{fd}")).is_ok_and(|file| file.file_type().is_socket()) {
        let reason = "this command is internal to `lock` and `elect`";
        return Err(io::Error::other(reason));
    }
    #[allow(unsafe_code, reason = "there is no safe way to own an inherited file")]
    // SAFETY: the descriptor is open, and has no other owner because this process has not opened
    // any socket yet.
    let socket = unsafe { UnixStream::from_raw_fd(fd) };
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    Ok(socket)
}

/// Installs handlers that discard signals. Unlike ignored signals, the command does not inherit
/// them.
fn survive_signals() -> io::Result<()> {
    let job_control = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
    for signal in system::not_ignored(&[&FORWARDED[..], &job_control].concat()) {
        // Tokio never removes a handler.
        drop(unix::signal(SignalKind::from_raw(signal.as_raw()))?);
    }
    Ok(())
}

/// Starts the command in the holder's process group, and then leaves that group and its session.
///
/// The command thus has the terminal and job control as if the shell had started it, while nothing
/// that is sent to the job stops or kills the supervisor.
fn spawn(words: &[OsString], environment: Vec<(String, String)>) -> io::Result<Pid> {
    let (program, args) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(args).envs(environment);
    system::kill_with_parent(&mut command);
    let pid = Pid::from_child(&command.spawn()?);
    // This fails only for the leader of a process group, which the supervisor is not.
    let _ = setsid();
    Ok(pid)
}

/// The command and its descendants.
struct Job {
    command: Pid,
    /// `None` once the witness has exited.
    witness: Option<Pid>,
    /// The holder's process group.
    group: i32,
    /// The command's wait status and the time of its exit.
    exit: Option<(i32, Duration)>,
    exits: unix::Signal,
    descendants: Descendants,
    /// Whether the job ends with the command, even if descendants are left.
    leave_running: bool,
}

impl Job {
    /// Waits until all processes have exited, or terminates them when the lease ends.
    async fn supervise(
        mut self,
        channel: &mut Channel,
        mut lease: Lease,
        witness: Witness,
    ) -> Report {
        let (received, mut due) = forwarding::start(witness);
        let mut has_reported = false;
        loop {
            match (self.reap(), self.exit) {
                (false, Some((status, _))) => return Report::Exited(status),
                (_, Some((status, _))) if self.leave_running && self.witness.is_none() => {
                    return Report::Exited(status);
                }
                (_, Some((_, at))) if !has_reported && uptime() >= at + LINGERING => {
                    channel.send(&self.lingering());
                    has_reported = true;
                }
                _ => {}
            }
            let left = lease.terminate_at.saturating_sub(uptime());
            tokio::select! {
                biased;
                order = channel.receive() => match order {
                    Some(Order::Renew(renewed)) => lease = renewed,
                    Some(Order::Forward { signal, from_terminal }) => {
                        let _ = received.send(Received { signal, from_terminal });
                    }
                    Some(Order::Start { .. }) | None => break,
                },
                () = sleep(left.min(TICK)) => if left.is_zero() {
                    break;
                },
                Some(due) = due.recv() => self.forward(&due),
                _ = self.exits.recv(), if !left.is_zero() => {}
            }
        }
        self.terminate(lease.kill_time(uptime())).await;
        Report::Terminated
    }

    /// Returns whether any process is left. Kills the witness if it is the last one to await.
    fn reap(&mut self) -> bool {
        // On macOS, orphans exit unnoticed.
        let mut may_have_ended = cfg!(target_os = "macos");
        let is_any_left = self.descendants.reap(|pid, status| {
            may_have_ended = true;
            self.witness.take_if(|witness| *witness == pid);
            if pid == self.command {
                self.exit.get_or_insert((status.as_raw(), uptime()));
            }
        });
        if let Some(witness) = self.witness
            && may_have_ended
            && self.exit.is_some()
            && (self.leave_running || self.processes().is_empty())
        {
            let _ = kill_process(witness, Signal::KILL);
        }
        is_any_left
    }

    /// Returns the command and its descendants.
    fn processes(&mut self) -> Vec<Process> {
        let mut processes = self.descendants.list().unwrap_or_default();
        processes.retain(|process| Some(process.pid) != self.witness);
        processes
    }

    /// Sends a signal to those of its targets that have not received it yet.
    fn forward(&mut self, due: &Due) {
        let Some(signal) = Signal::from_named_raw(due.received.signal) else {
            return;
        };
        // A shell script does not pass a request to stop on to its programs. Other signals, such
        // as a request to reload, would kill subprocesses that do not expect them.
        let is_stop = matches!(signal, Signal::TERM | Signal::INT);
        let command = self.command;
        let witness = self.witness;
        let group = self.group;
        let has_it = |process: &Process| due.has_reached_group && process.group == group;
        if is_stop || due.received.from_terminal || self.exit.is_some() {
            let lacks_it = |process: &Process| !has_it(process) && Some(process.pid) != witness;
            self.descendants.signal(signal, lacks_it);
        } else if !self
            .processes()
            .iter()
            .any(|it| it.pid == command && has_it(it))
        {
            let _ = kill_process(command, signal);
        }
    }

    /// Sends SIGTERM to all processes, and SIGKILL to those that are left at `kill_at`.
    async fn terminate(&mut self, kill_at: Duration) {
        if uptime() < kill_at {
            self.descendants.signal(Signal::TERM, |_| true);
            // A stopped process cannot handle the signal.
            self.descendants.signal(Signal::CONT, |_| true);
        }
        while self.reap()
            && let Some(left) = kill_at.checked_sub(uptime())
        {
            tokio::select! {
                _ = self.exits.recv() => {}
                () = sleep(left.min(TICK)) => {}
            }
        }
        self.descendants.kill_all();
    }

    fn lingering(&mut self) -> Report {
        const LISTED: usize = 10;
        let left = self.processes();
        let pids = left.iter().map(|process| process.pid.as_raw_pid());
        Report::Lingering(pids.take(LISTED).collect())
    }
}
