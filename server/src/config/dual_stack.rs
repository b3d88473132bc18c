//! Host names that have both an IPv4 and an IPv6 address.
//!
//! A port binds the first address of its name, which is usually the IPv6 one. Java binds and dials
//! only the IPv4 address, and many firewalls admit no other.

use std::net::IpAddr;

/// Returns the IPv4 address of a name with these `addresses`, if the name is `bound` to an IPv6 one.
///
/// A loopback address pairs only with another, because Debian maps a host's own name to 127.0.1.1.
pub(crate) fn ipv4_twin(
    bound: IpAddr,
    addresses: impl IntoIterator<Item = IpAddr>,
) -> Option<IpAddr> {
    if bound.is_ipv4() || bound.is_unspecified() {
        return None;
    }
    let is_twin = |it: &IpAddr| {
        it.is_ipv4() && !it.is_unspecified() && it.is_loopback() == bound.is_loopback()
    };
    addresses.into_iter().find(is_twin)
}

/// Returns a warning if a client or HTTP port is `bound` to the IPv6 address of `host`, whose
/// `addresses` also include an IPv4 one.
///
/// Such a port does not listen on both. Clients choose among a name's addresses at random, so an
/// `ip:` ACL would then admit only some of their connections.
pub(super) fn ipv6_only_warning(
    host: &str,
    bound: IpAddr,
    addresses: Vec<IpAddr>,
) -> Option<String> {
    let twin = ipv4_twin(bound, addresses)?;
    Some(format!(
        "the port listens only on {bound}, the IPv6 address of {host}; write {twin} instead to \
         accept IPv4 clients, as Apache ZooKeeper does, or [{bound}] to keep this address"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Member, values};

    /// Returns the twin of the first of these addresses.
    fn twin(addresses: &str) -> Option<String> {
        let addresses: Vec<IpAddr> = addresses.split(' ').map(|it| it.parse().unwrap()).collect();
        ipv4_twin(addresses[0], addresses).map(|it| it.to_string())
    }

    #[test]
    fn twin_is_an_ipv4_address_of_the_same_reach() {
        assert_eq!(twin("::1 127.0.0.1").unwrap(), "127.0.0.1");
        assert_eq!(twin("fd00::1 127.0.1.1 10.0.0.1").unwrap(), "10.0.0.1");
        assert_eq!(twin("fd00::1 127.0.1.1"), None);
        assert_eq!(twin("::1 10.0.0.1"), None);
        assert_eq!(twin("fd00::1 0.0.0.0"), None);
    }

    #[test]
    fn warning_suggests_an_ipv6_address_that_a_line_and_a_setting_accept() {
        let (ipv6, ipv4) = ("fd00::1".parse().unwrap(), "10.0.0.1".parse().unwrap());
        let warning = ipv6_only_warning("zk1", ipv6, vec![ipv6, ipv4]).unwrap();
        let advice = warning.strip_suffix(" to keep this address").unwrap();
        let (_, suggested) = advice.rsplit_once(' ').unwrap();

        let member: Member = format!("zk1:1:2;{suggested}:2181").parse().unwrap();
        assert_eq!(member.client.unwrap().host, "fd00::1");
        assert_eq!(values::resolve(suggested), Ok(vec![ipv6]));
    }

    #[test]
    fn ipv4_address_and_wildcard_have_no_twin() {
        assert_eq!(twin("10.0.0.1 10.0.0.2 fd00::1"), None);
        assert_eq!(twin(":: 10.0.0.1"), None);
    }
}
