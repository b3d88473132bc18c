//! The state and the size of a process.

use procfs::FromRead;
use procfs::process::{Stat, StatM};

use super::files::proc_path;

/// Returns true if process `pid` runs and is not a zombie.
pub(crate) fn is_running(pid: u32) -> bool {
    // The main thread may have exited while other threads still hold files and ports.
    stat(pid).is_some_and(|stat| !matches!(stat.state, 'Z' | 'X') || stat.num_threads > 1)
}

/// Returns true if process `pid` was paused by a signal.
pub(crate) fn is_paused(pid: u32) -> bool {
    stat(pid).is_some_and(|stat| stat.state == 'T')
}

/// Returns the resident memory of process `pid`, in bytes.
pub(crate) fn resident_bytes(pid: u32) -> Option<u64> {
    // Unlike `status`, this file has the same fields on every kernel and in sandboxes.
    let pages = StatM::from_file(proc_path(pid, "statm")).ok()?;
    Some(pages.resident * procfs::page_size())
}

fn stat(pid: u32) -> Option<Stat> {
    Stat::from_file(proc_path(pid, "stat")).ok()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::{ffi::OsStrExt, fs::symlink, process::CommandExt};
    use std::process::{Command, Stdio};

    use quorate_testkit::wait_until;
    use rustix::process::{Pid, Signal, kill_process};

    use super::*;

    #[test]
    fn process_with_a_misleading_name_runs_pauses_and_becomes_a_zombie() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join(OsStr::from_bytes(b"a) Z (\xff\n) T"));
        symlink("/bin/sh", &program).unwrap();
        let mut shell = Command::new(program);
        let mut child = shell.arg0("sh").stdin(Stdio::piped()).spawn().unwrap();
        let pid = child.id();
        assert!(is_running(pid) && !is_paused(pid));
        wait_until("it has memory", || resident_bytes(pid) > Some(0));
        kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
        wait_until("it is paused", || is_paused(pid));
        child.kill().unwrap();
        wait_until("it is a zombie", || !is_running(pid));
        child.wait().unwrap();
    }
}
