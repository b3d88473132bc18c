//! The address of this member's console, to which the consoles of the other members link.

use std::net::{IpAddr, SocketAddr};

use crate::pipeline::Service;

/// Adds the address to the member's load report, if it has a console at `bound`.
pub(super) fn publish(service: &Service, bound: SocketAddr, is_secure: bool) {
    let own_host = || {
        let roster = service.roster()?;
        let membership = roster.committed();
        let member = membership.members.servers.get(&roster.me())?;
        Some(member.addresses.first()?.host.clone())
    };
    if service.config.admin_console_enabled
        && let Some(authority) = own_host().and_then(|host| authority(&host, bound))
    {
        let scheme = if is_secure { "https" } else { "http" };
        let url = &service.telemetry.stats.console_url;
        url.get_or_init(|| format!("{scheme}://{authority}/console"));
    }
}

/// Returns `host:port` for a port on the member whose `server` line has `host`. Returns `None` if
/// a browser would reach another server there, or none.
fn authority(host: &str, bound: SocketAddr) -> Option<String> {
    let (ip, port) = (host.parse::<IpAddr>().ok(), bound.port());
    if !bound.ip().is_unspecified() {
        let is_local = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
        return (is_local || !bound.ip().is_loopback()).then(|| bound.to_string());
    }
    match ip {
        Some(ip) if ip.is_unspecified() => None,
        Some(ip) => Some(SocketAddr::new(ip, port).to_string()),
        None => Some(format!("{host}:{port}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_has_an_address_only_if_a_browser_reaches_it_there() {
        for (host, bound, expected) in [
            ("zk1", "0.0.0.0:8080", Some("zk1:8080")),
            ("fd00::1", "[::]:8080", Some("[fd00::1]:8080")),
            ("zk1", "192.0.2.1:8080", Some("192.0.2.1:8080")),
            ("localhost", "127.0.0.1:8081", Some("127.0.0.1:8081")),
            ("zk1", "127.0.0.1:8080", None),
            ("0.0.0.0", "0.0.0.0:8080", None),
        ] {
            let found = authority(host, bound.parse().unwrap());
            assert_eq!(found.as_deref(), expected, "{host} {bound}");
        }
    }
}
