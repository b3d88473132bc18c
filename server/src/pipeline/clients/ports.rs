//! The client ports, and the addresses that they are bound to.

use std::net::SocketAddr;

use parking_lot::Mutex;

/// A client port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) enum ClientPort {
    /// `clientPort`.
    #[default]
    Plain,
    /// `secureClientPort`.
    Secure,
}

/// The bound address of each [`ClientPort`], while it is open.
#[derive(Debug, Default)]
pub(crate) struct ClientPorts(Mutex<[Option<SocketAddr>; 2]>);

impl ClientPorts {
    /// Returns the address of the plaintext client port, while it is open.
    pub(crate) fn plain_address(&self) -> Option<SocketAddr> {
        self.address(ClientPort::Plain)
    }

    /// Returns the address of a client port, while it is open.
    pub(crate) fn address(&self, port: ClientPort) -> Option<SocketAddr> {
        self.0.lock()[port as usize]
    }

    /// Sets the address of a client port.
    pub(crate) fn set_address(&self, port: ClientPort, address: Option<SocketAddr>) {
        self.0.lock()[port as usize] = address;
    }
}
