//! Inspects processes and listening sockets through `/proc`.

use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::platform::{FileId, User};

/// Returns the ids of all visible processes.
pub(crate) fn pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns true if process `pid` runs and is not a zombie.
pub(crate) fn is_running(pid: u32) -> bool {
    let fields = stat(pid);
    let dead = matches!(fields.first().map(String::as_str), None | Some("Z" | "X"));
    // The main thread may have exited while other threads still hold files and ports.
    const THREADS: usize = 17;
    let others = fields
        .get(THREADS)
        .is_some_and(|threads| threads != "0" && threads != "1");
    !dead || others
}

/// Returns true if process `pid` was paused by a signal.
pub(crate) fn is_paused(pid: u32) -> bool {
    stat(pid).first().is_some_and(|state| state == "T")
}

/// Returns the fields of `/proc/<pid>/stat`, starting with the state. Empty if there is no such
/// process.
fn stat(pid: u32) -> Vec<String> {
    let stat = fs::read_to_string(proc_path(pid, "stat")).unwrap_or_default();
    // The fields follow the name, which is in parentheses and may itself contain some.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    fields.split_whitespace().map(str::to_owned).collect()
}

/// Returns the argument vector of process `pid`. Empty if it cannot be read.
pub(crate) fn arguments(pid: u32) -> Vec<OsString> {
    let raw = fs::read(proc_path(pid, "cmdline")).unwrap_or_default();
    let arguments = raw.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    arguments
        .map(|word| OsStr::from_bytes(word).into())
        .collect()
}

/// Returns the `NAME=VALUE` entries that process `pid` started with.
pub(crate) fn environment(pid: u32) -> io::Result<Vec<String>> {
    let raw = fs::read(proc_path(pid, "environ"))?;
    Ok(String::from_utf8_lossy(&raw)
        .split('\0')
        .map(str::to_owned)
        .collect())
}

/// Returns true if process `pid` is a JVM. Unlike [`arguments`], this never blocks on the memory map
/// of that process.
pub(crate) fn is_java(pid: u32) -> bool {
    fs::read(proc_path(pid, "comm")).is_ok_and(|name| name == b"java\n")
}

/// Returns the resident memory of process `pid`, in bytes.
pub(crate) fn resident_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(proc_path(pid, "status")).ok()?;
    let resident = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = resident.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns the working directory of process `pid`.
pub(crate) fn working_directory(pid: u32) -> Option<PathBuf> {
    fs::read_link(proc_path(pid, "cwd")).ok()
}

/// Returns the path by which this process reaches what process `pid` calls `path`.
pub(crate) fn resolve(pid: u32, path: &Path) -> Option<PathBuf> {
    let root = proc_path(pid, "root");
    Some(match path.strip_prefix("/") {
        Ok(below_root) if root.exists() => root.join(below_root),
        // The root of another user's process is not accessible. Assume that it is ours.
        Ok(_) => path.to_owned(),
        Err(_) => proc_path(pid, "cwd").join(path),
    })
}

/// Returns true if process `pid` has the file open for writing. Fails with
/// [`io::ErrorKind::NotFound`] if there is no such process, and otherwise if it cannot be inspected.
pub(crate) fn has_open_for_writing(pid: u32, file: FileId) -> io::Result<bool> {
    has_descriptor(pid, |link| {
        // This fails if the descriptors may not be inspected, unlike the comparison.
        fs::read_link(link)?;
        // The permissions of the link are the access mode of the descriptor.
        Ok(FileId::of(link) == Some(file) && fs::symlink_metadata(link)?.mode() & 0o200 != 0)
    })
}

/// Returns false if the system lists the file locks, and process `pid` has none on this file. Every
/// user can read that list, which omits the processes of other pid namespaces.
pub(crate) fn may_hold_lock(pid: u32, file: FileId) -> bool {
    let Ok(locks) = fs::read_to_string("/proc/locks") else {
        return true;
    };
    // A line is `1: FLOCK ADVISORY WRITE PID MAJOR:MINOR:INODE 0 EOF`. On some file systems, its
    // device differs from that of `stat`.
    let (pid, inode) = (pid.to_string(), format!(":{}", file.inode));
    locks.lines().any(|line| {
        let mut fields = line.split_whitespace().skip(3);
        fields.next() == Some("WRITE")
            && fields.next() == Some(&pid)
            && fields.next().is_some_and(|id| id.ends_with(&inode))
    })
}

/// Returns true if the link to one of the descriptors of process `pid` satisfies `matches`.
fn has_descriptor(
    pid: u32,
    matches: impl Fn(&Path) -> io::Result<bool> + Sync,
) -> io::Result<bool> {
    let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    let search = || {
        for entry in fs::read_dir(proc_path(pid, "fd"))?.flatten() {
            match matches(&entry.path()) {
                Ok(true) => return Ok(true),
                Err(error) if is_denied(&error) => return Err(error),
                // The process may have closed the descriptor.
                _ => {}
            }
        }
        Ok(false)
    };
    match search() {
        // In a container, root usually lacks `CAP_SYS_PTRACE`, which the process's own user does
        // not need.
        Err(error) if is_denied(&error) => {
            let process = fs::metadata(proc_path(pid, ""))?;
            let user = User::with_ids(process.uid(), process.gid()).ok_or(error)?;
            user.run(search)?
        }
        found => found,
    }
}

/// Whether a listener on a specific address and one on the wildcard address can share a port.
pub(crate) const BINDS_BESIDE_WILDCARD: bool = false;

/// Returns the address of each listener on a TCP port, and its process if this user can see it.
pub(crate) fn listeners(port: u16) -> Vec<(SocketAddr, Option<u32>)> {
    let on_port = listening_sockets().filter(|(address, _)| address.port() == port);
    let found = on_port.map(|(address, inode)| (address, pids().find(|pid| holds(*pid, inode))));
    found.collect()
}

/// Returns the TCP addresses that process `pid` listens on.
pub(crate) fn addresses_of(pid: u32) -> Vec<SocketAddr> {
    let own = listening_sockets().filter(|(_, inode)| holds(pid, *inode));
    own.map(|(address, _)| address).collect()
}

/// Returns the address and inode of each listening TCP socket.
fn listening_sockets() -> impl Iterator<Item = (SocketAddr, u64)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter();
    tables.flat_map(|table| {
        let table = fs::read_to_string(table).unwrap_or_default();
        let found = table.lines().skip(1).filter_map(parse_listener);
        found.collect::<Vec<_>>()
    })
}

/// Parses the address and inode of a listening socket from a line of `/proc/net/tcp` or
/// `/proc/net/tcp6`.
fn parse_listener(line: &str) -> Option<(SocketAddr, u64)> {
    const LISTENING: &str = "0A";
    // Most lines are connections, so the state is checked before the rest is split.
    let mut fields = line.split_ascii_whitespace();
    let local = fields.nth(1)?;
    let state = fields.nth(1)?;
    if state != LISTENING {
        return None;
    }
    let inode = fields.nth(5)?;
    let (address, port) = local.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let address = SocketAddr::new(parse_address(address)?, port);
    Some((address, inode.parse().ok()?))
}

/// The kernel prints an address as hexadecimal 32-bit words in native byte order.
fn parse_address(hex: &str) -> Option<IpAddr> {
    let word = |index: usize| {
        let digits = hex.get(index * 8..index * 8 + 8)?;
        Some(u32::from_be(u32::from_str_radix(digits, 16).ok()?))
    };
    match hex.len() {
        8 => Some(IpAddr::V4(Ipv4Addr::from_bits(word(0)?))),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            let bits = words
                .into_iter()
                .fold(0u128, |bits, word| bits << 32 | u128::from(word));
            Some(IpAddr::V6(Ipv6Addr::from_bits(bits)))
        }
        _ => None,
    }
}

/// Returns true if process `pid` has the socket with this inode open.
fn holds(pid: u32, inode: u64) -> bool {
    let link = PathBuf::from(format!("socket:[{inode}]"));
    has_descriptor(pid, |it| Ok(fs::read_link(it)? == link)).unwrap_or(false)
}

fn proc_path(pid: u32, file: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/{file}"))
}
