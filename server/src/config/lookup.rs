//! Resolves host names, so that the server and its commands agree on what a name means.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Returns the addresses of `host`, at least one. A port binds the first. This blocks.
///
/// The order is the system's, except that link-local addresses come last. `nss-myhostname` lists
/// one first for the host's own name, but other hosts know that name by another address.
pub(crate) fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut found: Vec<SocketAddr> = (host, port).to_socket_addrs()?.collect();
    if found.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    found.sort_by_key(rank);
    Ok(found)
}

/// The kinds of addresses, from the most useful to the least.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ordinary,
    LinkLocalIpv4,
    /// Such an address is ambiguous without its zone, which the settings cannot hold.
    LinkLocalIpv6,
}

fn rank(address: &SocketAddr) -> Rank {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_link_local() => Rank::LinkLocalIpv4,
        IpAddr::V6(ip) if ip.is_unicast_link_local() => Rank::LinkLocalIpv6,
        _ => Rank::Ordinary,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<SocketAddr> {
        text.split(' ').map(|it| it.parse().unwrap()).collect()
    }

    #[test]
    fn link_local_addresses_come_last_and_the_others_keep_their_order() {
        let mut found = addresses("[fe80::1%2]:1 169.254.0.1:1 [fd00::1]:1 127.0.1.1:1 10.0.0.1:1");
        found.sort_by_key(rank);
        let sorted = addresses("[fd00::1]:1 127.0.1.1:1 10.0.0.1:1 169.254.0.1:1 [fe80::1%2]:1");
        assert_eq!(found, sorted);
    }
}
