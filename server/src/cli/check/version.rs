//! Detects a peer's version, and reports its limitations.

use std::net::{IpAddr, SocketAddr};

use crate::admin::srvr;
use crate::config::{Config, HostPort, Member};

use crate::cli::{report::Subject, status};

/// Returns the client address of the member at `ip`, if its `server.N` line has one.
pub(super) fn client_address(client: Option<&HostPort>, ip: IpAddr) -> Option<SocketAddr> {
    let client = client?;
    let bound = client.host.parse();
    let bound = bound.ok().filter(|ip: &IpAddr| !ip.is_unspecified());
    Some(SocketAddr::new(bound.unwrap_or(ip), client.port))
}

/// Like [`client_address`], but falls back to the local `clientPort`, which members on other hosts
/// usually share.
pub(super) fn likely_address(config: &Config, member: &Member, ip: IpAddr) -> Option<SocketAddr> {
    client_address(member.client.as_ref(), ip).or_else(|| {
        let is_elsewhere = !ip.is_loopback() && config.client_port_address != Some(ip);
        let port = config.client_port.filter(|_| is_elsewhere)?;
        Some(SocketAddr::new(ip, port))
    })
}

/// Returns the version that a server reports, such as `3.8.0`.
pub(super) fn stated_at(address: SocketAddr) -> Option<String> {
    stated_in(&status::srvr_response_at(address)?).map(str::to_owned)
}

fn stated_in(answer: &str) -> Option<&str> {
    let version = srvr::version(answer)?;
    // Apache appends the source revision to the version number.
    match version.split_once('-') {
        Some((number, _)) if !version.contains("-quorate-") => Some(number),
        _ => Some(version),
    }
}

/// Reports the limitations of a member whose vote identifies it as version 3.4.
pub(super) fn check(version: Option<&str>, is_3_4: bool, about: &mut Subject<'_>) {
    if is_3_4 {
        about.warning(
            format!("runs version {}", version.unwrap_or("3.4")),
            "container znodes, TTL znodes and reconfiguration are unavailable until it is \
             replaced; see the Migration page of the manual",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::stated_in;

    #[test]
    fn version_is_parsed_from_srvr_output() {
        for (answer, version) in [
            (
                "Zookeeper version: 3.4.14-4c25d480e66aadd371de8bd2fd8da255ac140bcf, built on 03/06/2019 16:18 GMT\nMode: x",
                Some("3.4.14"),
            ),
            (
                "Zookeeper version: 3.8.0--1, built on 2023-01-01",
                Some("3.8.0"),
            ),
            (
                "Zookeeper version: 3.9.5-quorate-0.1.0, built on 2026-11-20 00:00 UTC\n",
                Some("3.9.5-quorate-0.1.0"),
            ),
            (
                "srvr is not executed because it is not in the whitelist.",
                None,
            ),
            ("", None),
        ] {
            assert_eq!(stated_in(answer), version, "{answer}");
        }
    }
}
