//! Ports that stay reserved for a test, even while its servers are down.
//!
//! The kernel can assign an unbound port at any time to another test or to an outgoing connection.
//! Each port is therefore held by a socket that is bound but not listening. The kernel never
//! assigns such a port, and refuses connections to it. A server can still bind it explicitly,
//! because both sockets set `SO_REUSEADDR`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

/// The sockets that reserve the ports until the process exits.
static KEPT: Mutex<Vec<Socket>> = Mutex::new(Vec::new());

/// Reserves a port that has no listener on any address of this machine.
///
/// ```
/// use std::net::{TcpListener, TcpStream};
/// let address = ("127.0.0.1", quorate_testkit::ports::free_port());
/// assert!(TcpStream::connect(address).is_err());
/// let _server = TcpListener::bind(address).unwrap();
/// assert!(TcpStream::connect(address).is_ok());
/// ```
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Reserves `count` consecutive ports, and returns the first.
pub fn free_ports(count: u16) -> u16 {
    loop {
        let (first, socket) = reserve(0).unwrap();
        let mut sockets = vec![socket];
        let others = (1..count).map_while(|n| reserve(first.checked_add(n)?).ok());
        sockets.extend(others.map(|(_, socket)| socket));
        if sockets.len() == usize::from(count) {
            KEPT.lock().unwrap().append(&mut sockets);
            return first;
        }
    }
}

/// Reserves `port`, or any port if it is 0, until the returned socket is dropped.
pub(crate) fn reserve(port: u16) -> io::Result<(u16, Socket)> {
    crate::file_limit::raise();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
    // Set this only after binding, or two sockets could reserve the same port.
    socket.set_reuse_address(true)?;
    let address = socket.local_addr()?.as_socket().expect("an IPv4 address");
    Ok((address.port(), socket))
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;

    #[test]
    fn ports_stay_reserved_while_servers_come_and_go() {
        let first = free_ports(3);
        for port in first..first + 3 {
            for _restart in 0..2 {
                assert!(reserve(port).is_err(), "{port} was reserved twice");
                let server = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
                // A process that another test spawns shares the socket until its `exec`, so closing
                // alone may leave it listening.
                Socket::from(server).shutdown(Shutdown::Both).unwrap();
            }
        }
    }
}
