//! Spawns, signals and inspects processes.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Instant;

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use crate::environment::wrap;
use crate::{PATIENCE, POLL};

/// A shell wrapper that keeps a server from outliving its test. A background job waits for a line
/// on stdin. If stdin closes first, the test has died, and the job kills the server, which
/// inherited the shell's process id through `exec`.
const LEASH: &str = r#"exec 3<&0; (read _ <&3 || kill -9 $$) & exec "$@" 3<&- </dev/null"#;

/// A child process that is killed when the value is dropped or this process dies.
#[derive(Debug)]
pub struct Running(Child);

impl Running {
    /// Starts `command` in the directory `home`, with its output redirected to `log`. It does not
    /// get the caller's [variables](crate::environment).
    pub fn spawn(command: &Command, home: &Path, log: File) -> Self {
        let child = wrap(&["sh", "-c", LEASH, "sh"], command)
            .current_dir(home)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        Running(child.expect("sh is installed"))
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Returns whether the process has exited.
    pub fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        self::signal(self.pid(), signal);
    }

    /// Waits for the process to exit. On timeout, kills it and returns `None`.
    pub fn wait(mut self) -> Option<ExitStatus> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            if let Some(status) = self.0.try_wait().unwrap() {
                return Some(status);
            }
            thread::sleep(POLL);
        }
        None
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let leash = self.0.stdin.take();
        if !self.has_ended() {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
        // The process id can be reused from now on, so disarm the shell's watchdog.
        let _ = leash.expect("stdin is a pipe").write_all(b"\n");
    }
}

/// Sends a signal to a process.
pub fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

/// Reads one file in `/proc` for each thread of a process.
pub fn thread_files(pid: u32, name: &str) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"));
    let tasks = tasks.into_iter().flatten().flatten();
    let read = tasks.map(|task| fs::read_to_string(task.path().join(name)));
    read.flatten().collect()
}

/// Returns whether all threads of a process have stopped, which they do asynchronously.
pub fn is_paused(pid: u32) -> bool {
    let stats = thread_files(pid, "stat");
    stats.iter().all(|stat| stat.contains(") T "))
}

/// Returns the peak resident memory of a process, in KiB.
pub fn peak_memory(pid: u32) -> usize {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.unwrap().trim_end_matches("kB").trim().parse().unwrap()
}

/// Returns the resident memory of a process, in KiB.
pub fn resident_memory(pid: u32) -> usize {
    let sums = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let line = sums.lines().find_map(|line| line.strip_prefix("Rss:"));
    line.unwrap().trim_end_matches("kB").trim().parse().unwrap()
}

/// Sets the file descriptor limit of a process.
pub fn limit_files(pid: u32, files: u64) {
    let limit = Rlimit {
        current: Some(files),
        maximum: Some(files),
    };
    let pid = Pid::from_raw(pid.cast_signed()).unwrap();
    prlimit(Some(pid), Resource::Nofile, limit).unwrap();
}
