//! Resolves host names, so that the server and its commands agree on what a name means.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Returns the addresses of `host`, at least one. A port binds the first. This blocks.
///
/// The order is the system's, except that link-local IPv6 addresses come last.
pub(crate) fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    in_order_of_use((host, port).to_socket_addrs()?.collect())
}

fn in_order_of_use(mut found: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    if found.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    // `nss-myhostname` lists one first for the host's own name, even on a network with only IPv4.
    found.sort_by_key(|it| matches!(it.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local()));
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<SocketAddr> {
        text.split(' ').map(|it| it.parse().unwrap()).collect()
    }

    #[test]
    fn link_local_ipv6_addresses_come_last_and_the_others_keep_their_order() {
        let found = addresses("[fe80::1%2]:1 169.254.0.1:1 [fd00::1]:1 127.0.1.1:1 10.0.0.1:1");
        let sorted = addresses("169.254.0.1:1 [fd00::1]:1 127.0.1.1:1 10.0.0.1:1 [fe80::1%2]:1");
        assert_eq!(in_order_of_use(found).unwrap(), sorted);
    }
}
