//! Finds listening TCP sockets and their processes.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use procfs::net::{TcpState, tcp, tcp6};

use super::files::{has_descriptor, pids};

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
    // A host without IPv6 lacks the second table.
    let sockets = [tcp(), tcp6()].into_iter().flatten().flatten();
    let listening = sockets.filter(|socket| socket.state == TcpState::Listen);
    listening.map(|socket| (socket.local_address, socket.inode))
}

/// Returns true if process `pid` has the socket with this inode open.
fn holds(pid: u32, inode: u64) -> bool {
    let link = PathBuf::from(format!("socket:[{inode}]"));
    has_descriptor(pid, |it| Ok(fs::read_link(it)? == link)).unwrap_or(false)
}
