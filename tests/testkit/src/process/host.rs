//! The lifecycle and the log of one server.

use std::fs::{self, File};
use std::process::{Command, ExitStatus};
use std::thread;

use rustix::process::Signal;

use super::home::Home;
use super::running::Running;
use super::settings::{Program, Settings};
use crate::wait_until;

/// The file in a server's directory that receives its output.
const LOG: &str = "server.log";

/// The number of lines of each server's log that a failing test prints.
const LINES: usize = 150;

/// A server's directory, and its process while it runs.
///
/// The server is killed when the value is dropped or the test process dies.
pub struct Host {
    // Declared first, so that the process is dropped before its directory.
    running: Option<Running>,
    is_paused: bool,
    program: Box<dyn Program>,
    settings: Settings,
    home: Home,
}

impl Host {
    /// Creates a host whose server is neither configured nor running.
    pub fn new(home: Home, program: impl Program + 'static) -> Self {
        Host {
            running: None,
            is_paused: false,
            program: Box::new(program),
            settings: Settings::default(),
            home,
        }
    }

    /// Returns the server's directory.
    pub fn home(&self) -> &Home {
        &self.home
    }

    /// Returns the server's name for messages.
    pub fn name(&self) -> String {
        self.program.name()
    }

    /// Writes the configuration for the next start.
    pub fn configure(&mut self, settings: Settings) {
        let is_in_file = |(key, _): &(&str, &str)| !self.program.is_property(key);
        self.home.write_zoo_cfg(settings.iter().filter(is_in_file));
        self.settings = settings;
    }

    /// Returns the command that runs the server with its `zoo.cfg`.
    pub fn command(&self) -> Command {
        self.program
            .command(&self.home.path("zoo.cfg"), &self.settings)
    }

    /// Starts the server with `command`, and does not wait for it to serve.
    pub fn spawn(&mut self, command: &Command) {
        assert!(!self.is_running(), "{} runs already", self.name());
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.home.path(LOG));
        self.running = Some(Running::spawn(command, self.home.dir(), log.unwrap()));
        self.is_paused = false;
    }

    /// Returns the process id, while the server runs.
    pub fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(Running::pid)
    }

    /// Returns whether the server was started, and its exit has not been collected.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether the server is running and not paused.
    pub fn is_active(&self) -> bool {
        self.is_running() && !self.is_paused
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        self.running.as_ref().expect("it runs").signal(signal);
    }

    /// Pauses the server with SIGSTOP, or resumes it.
    pub fn set_paused(&mut self, paused: bool) {
        self.signal(if paused { Signal::STOP } else { Signal::CONT });
        self.is_paused = paused;
    }

    /// Stops the server with SIGTERM and waits for it to exit.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Kills the server with SIGKILL, even if it is paused, and waits for it to exit.
    pub fn kill(&mut self) {
        drop(self.running.take().expect("it runs"));
    }

    /// Waits for the server to exit on its own.
    pub fn wait(&mut self) -> ExitStatus {
        let status = self.running.take().expect("it runs").wait();
        status.unwrap_or_else(|| panic!("{} did not exit in time", self.name()))
    }

    /// Collects the exit status of a server that has exited.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        self.running.take_if(Running::has_ended)?.wait()
    }

    /// Waits until `is_ready` returns true. Fails immediately if the server exits.
    pub fn await_ready(&mut self, is_ready: impl Fn(&Self) -> bool) {
        wait_until("the server is ready", || {
            assert_eq!(self.try_wait(), None, "{} has exited", self.name());
            is_ready(self)
        });
    }

    /// Returns the server's output across restarts.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.home.path(LOG)).unwrap_or_default();
        String::from_utf8_lossy_owned(bytes)
    }

    /// Discards the output of earlier runs.
    pub fn clear_log(&self) {
        self.home.write(LOG, "");
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if thread::panicking() {
            let (name, dir, log) = (self.name(), self.home.dir().display(), self.log());
            let skipped = log.lines().count().saturating_sub(LINES);
            let last: Vec<&str> = log.lines().skip(skipped).collect();
            eprintln!("--- {name} in {dir}, end of log:\n{}", last.join("\n"));
        }
    }
}
