//! Describes processes and listening sockets.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::{ffi::OsStr, fs::File, io, path::PathBuf};

use crate::platform::processes::{self, arguments};
pub(crate) use crate::platform::processes::{addresses_of, is_paused, is_running};
use crate::platform::{self, FileId};

/// Returns true if there is enough free memory for a second process the size of `pid`.
pub(crate) fn has_memory_for_copy(pid: u32) -> bool {
    let sizes = processes::resident_bytes(pid).zip(platform::available_memory());
    sizes.is_none_or(|(resident, free)| resident < free)
}

/// Returns true if process `pid` is a Quorate server that `start` did not launch.
pub(crate) fn is_in_foreground(pid: u32) -> bool {
    let arguments = arguments(pid);
    !arguments.is_empty() && !is_apache(pid) && !arguments.iter().any(|word| word == "--detach")
}

/// Returns the reason why SIGTERM would not stop process `pid`, if any.
pub(crate) fn unstoppable(pid: u32) -> Option<String> {
    if platform::is_protected(pid) {
        return Some(format!(
            "permission denied to stop process {pid}; run this command as the process's owner, or \
             as root"
        ));
    }
    is_paused(pid).then(|| {
        format!("process {pid} is paused; resume it with `kill -CONT {pid}` before you stop it")
    })
}

/// Returns the start of the command line of process `pid`, or `None` if it cannot be read. It ends
/// before the first option or credential, because those may contain passwords.
pub(crate) fn command_line(pid: u32) -> Option<String> {
    let arguments = arguments(pid);
    let mut words = arguments.iter().map(|word| word.to_string_lossy());
    let mut line = words.next()?.into_owned();
    for word in words {
        if word.starts_with('-') || word.contains(['=', ':']) {
            line += " …";
            break;
        }
        line = format!("{line} {word}");
    }
    Some(shorten(&line))
}

/// Returns true if process `pid` is an Apache ZooKeeper server.
pub(crate) fn is_apache(pid: u32) -> bool {
    let classes = ["QuorumPeerMain", "ZooKeeperServerMain", "HQuorumPeer"];
    let line = arguments(pid).join(OsStr::new(" "));
    let line = line.to_string_lossy();
    classes.iter().any(|class| line.contains(class))
}

/// Returns the configuration file of the Apache ZooKeeper server with this pid.
pub(crate) fn apache_settings(pid: u32) -> Option<PathBuf> {
    let directory = processes::working_directory(pid)?;
    let file = directory.join(arguments(pid).last()?);
    file.is_file().then_some(file)
}

/// A process that listens on a port.
pub(crate) struct ListeningProcess {
    /// The address that it listens on.
    pub(crate) address: SocketAddr,
    /// Its pid, if visible to this user.
    pub(crate) pid: Option<u32>,
}

impl ListeningProcess {
    /// Describes the process for messages.
    pub(crate) fn describe(&self) -> String {
        match self.pid {
            Some(pid) => match command_line(pid) {
                Some(command) => format!("process {pid} ({command})"),
                None => format!("process {pid}"),
            },
            None => "a process of another user".to_owned(),
        }
    }
}

/// Returns the listeners on a TCP port, on any address.
pub(crate) fn listeners(port: u16) -> Vec<ListeningProcess> {
    let found = processes::listeners(port).into_iter();
    let found = found.map(|(address, pid)| ListeningProcess { address, pid });
    found.collect()
}

/// Returns true if listeners on these two addresses would conflict.
pub(crate) fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    // Java binds an IPv4 address in its IPv6 form.
    let ips = [one, other].map(|address| address.ip().to_canonical());
    one.port() == other.port() && (ips[0] == ips[1] || ips.iter().any(IpAddr::is_unspecified))
}

/// Binds the first of `addresses` that is free. Sockets in TIME_WAIT do not conflict, because `std`
/// sets `SO_REUSEADDR`, as the server does.
pub(crate) fn bind_unless_served(addresses: &[SocketAddr]) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(addresses)?;
    let bound = listener.local_addr()?;
    // The server would take the clients of that listener.
    let is_shadowed =
        |other: &ListeningProcess| other.address != bound && overlap(other.address, bound);
    if processes::BINDS_BESIDE_WILDCARD && listeners(bound.port()).iter().any(is_shadowed) {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    Ok(listener)
}

/// Describes the processes that listen on a TCP port.
pub(crate) fn holders(port: u16) -> String {
    let holders: Vec<String> = listeners(port)
        .iter()
        .map(|listener| format!("{} at {}", listener.describe(), listener.address))
        .collect();
    if holders.is_empty() {
        "an unknown process".to_owned()
    } else {
        holders.join(", ")
    }
}

/// Returns the process that holds the exclusive lock on `file`, if it can be identified. `likely`
/// is tried first. It may be unrelated, for example if it is the pid from another container.
pub(crate) fn lock_holder(file: &File, likely: u32) -> Option<u32> {
    let Some(file) = FileId::of_open(file) else {
        return Some(likely);
    };
    // Some file systems do not list their locks, so an open file is the better evidence. Only a
    // server opens this one for writing.
    let is_writer = |pid| processes::has_open_for_writing(pid, file);
    let is_listed = |error: io::Error| {
        error.kind() != io::ErrorKind::NotFound && processes::may_hold_lock(likely, file)
    };
    if is_writer(likely).unwrap_or_else(is_listed) {
        return Some(likely);
    }
    let mut others = processes::pids().filter(|pid| *pid != std::process::id());
    others.find(|pid| is_writer(*pid).unwrap_or(false))
}

/// Truncates long text, such as a JVM class path.
fn shorten(text: &str) -> String {
    const LONGEST: usize = 120;
    match text.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::net::TcpListener;

    use quorate_testkit::or_skip;

    use super::*;

    #[test]
    fn listening_process_is_found() {
        let ipv4 = TcpListener::bind("127.0.0.1:0").unwrap();
        let ipv6 = or_skip("ipv6", TcpListener::bind("[::1]:0"));
        for listener in iter::once(ipv4).chain(ipv6) {
            let bound = listener.local_addr().unwrap();
            let found = listeners(bound.port());
            let mine = found.iter().find(|found| found.address == bound).unwrap();
            assert_eq!(mine.pid, Some(std::process::id()));
            assert!(
                mine.describe()
                    .starts_with(&format!("process {}", std::process::id()))
            );
            assert!(addresses_of(std::process::id()).contains(&bound));
        }
    }

    #[test]
    fn is_running_distinguishes_live_and_invalid_pids() {
        assert!(is_running(std::process::id()));
        assert!(!is_running(u32::MAX));
        assert!(!is_apache(std::process::id()));
    }
}
