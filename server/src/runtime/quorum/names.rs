//! Relates the members' host names to this host.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use super::resolver::SYSTEM;
use crate::config::{ipv4_twin, is_wildcard};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether this host has the address.
pub(crate) fn is_local(address: IpAddr) -> bool {
    UdpSocket::bind(SocketAddr::new(address, 0)).is_ok()
}

/// Returns the address of this host that `name` resolves to, or why there is none.
pub(crate) async fn resolve_own(name: &str) -> Result<IpAddr, String> {
    let resolved = SYSTEM.resolve(name, 0, LOOKUP_TIMEOUT).await;
    let resolved = resolved.map_err(|error| format!("{name} does not resolve ({error})"))?;
    let address = resolved[0].ip();
    if is_local(address) {
        Ok(address)
    } else {
        Err(format!(
            "{name} resolves to {address}, which is not an address of this host"
        ))
    }
}

/// Returns the same port on the [IPv4 address](ipv4_twin) of `name`, which has just been resolved
/// to the address `bound`.
pub(crate) fn twin_of(name: &str, bound: SocketAddr) -> Option<SocketAddr> {
    let twin = ipv4_twin(bound.ip(), SYSTEM.last_known(name))?;
    Some(SocketAddr::new(twin, bound.port()))
}

/// Describes the problem if the `own` name has resolved to a loopback address, and another member's
/// has not.
pub(crate) fn loopback_obstacle<'a>(
    own: &str,
    all: impl Iterator<Item = &'a str>,
) -> Option<String> {
    let address = *SYSTEM.last_known(own).first()?;
    let mut addresses = all.flat_map(|name| SYSTEM.last_known(name));
    let is_unreachable = address.is_loopback() && addresses.any(|it| !is_local(it));
    is_unreachable.then(|| {
        format!(
            "the own name {own} resolves to the loopback address {address}, which the other hosts \
             cannot reach: correct it in /etc/hosts"
        )
    })
}

/// Returns whether two names have resolved to a common address. A member may list itself by a
/// wildcard address, which matches any name.
pub(super) fn is_same_host(one: &str, other: &str) -> bool {
    if one == other || is_wildcard(one) || is_wildcard(other) {
        return true;
    }
    let addresses = SYSTEM.last_known(one);
    SYSTEM
        .last_known(other)
        .iter()
        .any(|it| addresses.contains(it))
}
