//! Predicts the quorum and election listeners that the server opens at startup.

use std::{collections::BTreeSet, io, net::SocketAddr};

use crate::config::{Config, PeerAddress, ipv4_twin, look_up};

/// The listeners of this server's `server.N` line. The server binds them first, even if a stored
/// membership then moves them.
#[derive(Default)]
pub(super) struct PeerListeners {
    /// The server does not start without these.
    pub(super) required: Vec<PeerListener>,
    /// The same ports on the [IPv4 addresses](ipv4_twin) of their names.
    pub(super) twins: Vec<PeerListener>,
    /// The hosts that do not resolve, and why.
    pub(super) unresolved: Vec<(String, io::Error)>,
}

#[derive(PartialEq, Eq)]
pub(super) struct PeerListener {
    /// Which port this is, for the report.
    pub(super) name: &'static str,
    pub(super) address: SocketAddr,
}

impl PeerListeners {
    /// Resolves the hosts of the line. This blocks.
    pub(super) fn of(config: &Config) -> Self {
        let mut listeners = PeerListeners::default();
        let mut seen = BTreeSet::new();
        for peer in peer_addresses(config) {
            let host = if config.quorum_listen_on_all_ips {
                "::"
            } else {
                &peer.host
            };
            let found = match look_up(host, 0) {
                Ok(found) => found,
                Err(error) => {
                    listeners.unresolved.push((host.to_owned(), error));
                    continue;
                }
            };
            for (name, port) in [
                ("quorum port", peer.quorum_port),
                ("election port", peer.election_port),
            ] {
                // The server opens one listener for all equal entries.
                if seen.insert((host, name, port)) {
                    listeners.add(name, &found, port);
                }
            }
        }
        // The line may list a name and its IPv4 address.
        let required = &listeners.required;
        listeners.twins.retain(|twin| !required.contains(twin));
        listeners
    }

    /// Adds the listeners of one port, on a host with the addresses `found`.
    fn add(&mut self, name: &'static str, found: &[SocketAddr], port: u16) {
        let mut address = found[0];
        address.set_port(port);
        self.required.push(PeerListener { name, address });
        if let Some(ip) = ipv4_twin(address.ip(), found.iter().map(SocketAddr::ip)) {
            let address = SocketAddr::new(ip, port);
            let twin = PeerListener { name, address };
            if !self.twins.contains(&twin) {
                self.twins.push(twin);
            }
        }
    }
}

/// Returns the peer addresses in this server's `server.N` line, if it has one.
pub(super) fn peer_addresses(config: &Config) -> &[PeerAddress] {
    config.own_member().map_or(&[], |own| &own.addresses)
}
