//! Processes and clocks on Linux, as proc(5) and prctl(2) describe them.

use std::collections::HashMap;
use std::ffi::CStr;
use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use procfs::FromRead;
use procfs::process::{Stat, StatM, Status};
use rustix::process::{Pid, Signal, getpid, set_child_subreaper, set_parent_process_death_signal};
use rustix::time::{ClockId, clock_gettime};

use super::types::ProcessUsage;
use super::unix::Process;

/// Tracks the descendants of this process.
pub(super) struct Tracker(());

impl Tracker {
    /// Makes this process the parent of its orphaned descendants, so that none can escape with
    /// `setsid` or a double fork.
    pub(super) fn new() -> io::Result<Self> {
        // The ids in the /proc of another namespace would refer to unrelated processes.
        let own = fs::read_link("/proc/self").ok();
        if own != Some(getpid().to_string().into()) {
            let reason = "/proc is not mounted for this PID namespace";
            return Err(io::Error::other(reason));
        }
        set_child_subreaper(Some(getpid()))?;
        Ok(Tracker(()))
    }

    /// Returns the descendants, zombies included and parents first, without the subtrees of
    /// `excluded`.
    ///
    /// The scan is not atomic. But a child stays visible until this process reaps it, so an empty
    /// result is exact.
    pub(super) fn descendants(&mut self, excluded: &[Pid]) -> io::Result<Vec<Process>> {
        let read = |entry: fs::DirEntry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let stat = Stat::from_file(entry.path().join("stat")).ok()?;
            let group = stat.pgrp;
            Some((stat.ppid, Process { pid, group }))
        };
        let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
        for (parent, process) in fs::read_dir("/proc")?.flatten().filter_map(read) {
            if !excluded.contains(&process.pid) {
                children.entry(parent).or_default().push(process);
            }
        }
        let mut children_of = |pid: Pid| children.remove(&pid.as_raw_pid()).unwrap_or_default();
        let mut found = children_of(getpid());
        let mut next = 0;
        while let Some(pid) = found.get(next).map(|process| process.pid) {
            found.extend(children_of(pid));
            next += 1;
        }
        Ok(found)
    }

    /// Returns whether a descendant may remain once this process has no child. None can, because
    /// orphans become its children.
    pub(super) fn may_have_orphans(&mut self, _excluded: &[Pid]) -> bool {
        false
    }
}

/// Has the kernel kill the command if the thread that spawns it dies.
pub(super) fn kill_with_parent(command: &mut Command) {
    let request = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    #[allow(unsafe_code, reason = "only the child itself can make the request")]
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe {
        command.pre_exec(request);
    }
}

/// Sets the name that `ps` shows and `killall` matches.
pub(super) fn set_process_name(name: &CStr) -> io::Result<()> {
    Ok(rustix::thread::set_name(name)?)
}

/// Returns those of `signals` that this process does not ignore.
pub(super) fn not_ignored(signals: &[Signal]) -> Vec<Signal> {
    let ignored = Status::from_file("/proc/self/status").map_or(0, |status| status.sigign);
    let is_heeded = |signal: &Signal| (ignored >> (signal.as_raw() - 1)) & 1 == 0;
    signals.iter().copied().filter(is_heeded).collect()
}

/// Returns whether a signal comes from the kernel, as those of a terminal do, and not from `kill`.
pub(super) fn is_from_terminal(info: &libc::siginfo_t) -> bool {
    info.si_code == libc::SI_KERNEL
}

/// Reads a monotonic clock that all processes share, and that runs while the machine is suspended.
pub(super) fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Returns the usage of a process; `None` if it does not exist or there is no `/proc`.
pub(crate) fn process_usage(pid: u32) -> Option<ProcessUsage> {
    let stat = Stat::from_file(format!("/proc/{pid}/stat")).ok()?;
    let pages = StatM::from_file(format!("/proc/{pid}/statm")).ok()?;
    let ticks = (stat.utime + stat.stime) as f64;
    // A zombie has no memory.
    (pages.size > 0).then(|| ProcessUsage {
        cpu: Duration::from_secs_f64(ticks / procfs::ticks_per_second() as f64),
        resident: pages.resident * procfs::page_size(),
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::{ffi::OsStrExt, fs::symlink};
    use std::process::Stdio;

    use quorate_testkit::wait_until;

    use super::*;

    #[test]
    fn process_name_hides_neither_the_parent_nor_the_usage() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join(OsStr::from_bytes(b"\xff) S 1 1 (x"));
        symlink("/bin/sh", &program).unwrap();
        let mut shell = Command::new(program);
        let mut child = shell.arg0("sh").stdin(Stdio::piped()).spawn().unwrap();
        let pid = child.id();
        let descendants = Tracker(()).descendants(&[]).unwrap();
        let is_child = |process: &Process| process.pid == Pid::from_child(&child);
        assert!(descendants.iter().any(is_child));
        wait_until("it has memory", || {
            process_usage(pid).is_some_and(|usage| usage.resident > 0)
        });
        child.kill().unwrap();
        wait_until("it is a zombie", || process_usage(pid).is_none());
        child.wait().unwrap();
    }
}
