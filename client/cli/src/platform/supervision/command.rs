//! The holder's side of running a command: starts the supervisor and keeps its lease current.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::pin::pin;
use std::process::{Child, Command, ExitStatus};

use quorate_client::__private::time_to_stop;
use quorate_recipes::{Client, Guard};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep, timeout};

use super::processes::Descendants;
use super::protocol::{Channel, Lease, Order, Report};
use super::signals::Signals;
use super::supervisor;
use crate::platform::system::uptime;
use crate::platform::types::{Outcome, Received, SIGNALLED};

/// The share of the time to stop between SIGTERM and SIGKILL. The rest covers late timers.
const GRACE_PERCENT: u32 = 85;
/// How often the supervisor's lease is renewed within the time to stop.
const RENEWALS: u32 = 10;

const UNCONFIRMED: &str = "the session was not confirmed in time";

/// A command that its supervisor is ready to start. Dropping it kills all of its processes.
pub(crate) struct Supervised {
    supervisor: Child,
    channel: Channel,
    /// `None` once they may keep running.
    descendants: Option<Descendants>,
    /// Whether the descendants may outlive the command.
    leave_running: bool,
}

impl Supervised {
    /// Starts the supervisor. It inherits the ignored signals, so this must precede any handler.
    pub(crate) fn prepare(command: &[OsString], leave_running: bool) -> io::Result<Self> {
        let mut descendants = Descendants::track()?;
        // This process may have inherited children through `exec`, such as a logger for its output.
        descendants.spare_current()?;
        let (ours, theirs) = UnixStream::pair()?;
        let channel = Channel::new(ours)?;
        fcntl_setfd(&theirs, FdFlags::empty())?;
        let supervisor = Command::new(env::current_exe()?)
            .arg0(OsStr::from_bytes(supervisor::NAME.to_bytes()))
            .args(["supervise", &theirs.as_raw_fd().to_string()])
            .args(leave_running.then_some("--leave-running"))
            .arg("--")
            .args(command)
            .spawn()?;
        Ok(Supervised {
            supervisor,
            channel,
            descendants: Some(descendants),
            leave_running,
        })
    }

    /// Cancels the command before its start. Returns whether the idle supervisor had received
    /// SIGINT, which shows that the signal went to the whole process group.
    pub(crate) fn cancel(mut self) -> bool {
        let _ = self.supervisor.kill();
        let status = self.supervisor.wait();
        status.is_ok_and(|status| status.signal() == Some(Signal::INT.as_raw()))
    }

    /// Runs the command while `client` holds `guard`. `on_lingering` gets the descendants that
    /// outlive the command, and must not block.
    pub(crate) async fn run(
        mut self,
        guard: &Guard,
        client: &Client,
        environment: Vec<(String, String)>,
        signals: &mut Signals,
        on_lingering: impl Fn(&[i32]),
    ) -> Outcome {
        let mut lease = current_lease(guard, client);
        self.channel.send(&Order::Start { environment, lease });
        let mut lost = pin!(guard.lost());
        let mut is_lingering = false;
        let reason = loop {
            tokio::select! {
                biased;
                report = self.channel.receive() => match report {
                    Some(Report::Lingering(pids)) => {
                        is_lingering = true;
                        on_lingering(&pids);
                    }
                    Some(Report::Exited(status)) => {
                        self.detach_if_requested();
                        return Outcome::Exited(exit_code(ExitStatus::from_raw(status)));
                    }
                    Some(Report::NotStarted(errno)) => {
                        return Outcome::NotStarted(io::Error::from_raw_os_error(errno));
                    }
                    Some(Report::Terminated) => return Outcome::Lost(UNCONFIRMED.to_owned()),
                    None => return Outcome::Unsupervised,
                },
                reason = &mut lost => break reason.to_string(),
                received = signals.next() => self.forward(received, is_lingering),
                () = sleep(time_to_stop(client) / RENEWALS) => {}
            }
            lease = current_lease(guard, client);
            if lease.terminate_at <= uptime() {
                break UNCONFIRMED.to_owned();
            }
            self.channel.send(&Order::Renew(lease));
            // No shell resumes the supervisor if it was stopped.
            let _ = kill_process(Pid::from_child(&self.supervisor), Signal::CONT);
        };
        self.terminate(lease).await;
        Outcome::Lost(reason)
    }

    /// Exempts the remaining descendants from being killed, with `--leave-running`.
    fn detach_if_requested(&mut self) {
        if self.leave_running {
            self.descendants = None;
            let _ = self.supervisor.kill();
            let _ = self.supervisor.wait();
        }
    }

    fn forward(&mut self, received: Received, is_lingering: bool) {
        // The background processes of a script ignore SIGINT.
        let (signal, from_terminal) = match received.signal {
            libc::SIGINT if is_lingering => (libc::SIGTERM, false),
            signal => (signal, received.from_terminal),
        };
        self.channel.send(&Order::Forward {
            signal,
            from_terminal,
        });
    }

    /// Gives the supervisor until the end of the grace period to terminate the command.
    async fn terminate(mut self, lease: Lease) {
        self.channel.shut_down();
        let now = uptime();
        let exited = async { while self.channel.receive::<Report>().await.is_some() {} };
        let _ = timeout(lease.kill_time(now).saturating_sub(now), exited).await;
    }
}

/// Covers the death of the supervisor, and a panic of the holder.
impl Drop for Supervised {
    fn drop(&mut self) {
        if let Some(descendants) = &mut self.descendants {
            descendants.kill_all();
        }
    }
}

fn exit_code(status: ExitStatus) -> Option<u8> {
    let signal = || Some(i32::from(SIGNALLED) + status.signal()?);
    u8::try_from(status.code().or_else(signal)?).ok()
}

fn current_lease(guard: &Guard, client: &Client) -> Lease {
    // This clock is read first, so that a pause in between shortens the lease.
    let now = uptime();
    // SIGKILL must precede the session's deadline, even if the guard lasts until shortly before it.
    let time_to_stop = time_to_stop(client);
    let deadline = client.session_deadline();
    let latest = deadline.and_then(|deadline| deadline.checked_sub(time_to_stop));
    let until = guard.valid_until().min(latest);
    let left = until.map(|until| until.saturating_duration_since(Instant::now()));
    let end = now + left.unwrap_or_default();
    Lease {
        terminate_at: end,
        kill_at: end + time_to_stop * GRACE_PERCENT / 100,
    }
}
