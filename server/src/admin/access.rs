//! Authentication and authorization on the admin port.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::{AuthPacket, Id, Perms};

use crate::config::Config;
use crate::pipeline::{Connection, Service, add_subject, authenticate};
use crate::tree::permits;

/// Authenticates an admin request by its credential, such as `digest USER:PASSWORD`, and the
/// subject of its client certificate, if any. Returns its identities, or `None` if authentication
/// fails.
pub(crate) fn identify(
    config: &Config,
    address: SocketAddr,
    subject: Option<String>,
    credential: &[u8],
) -> Option<Arc<[Id<'static>]>> {
    let mut parts = credential.splitn(2, |byte| *byte == b' ');
    let packet = AuthPacket {
        kind: 0,
        scheme: std::str::from_utf8(parts.next()?).ok()?,
        auth: Some(parts.next().unwrap_or_default()),
    };
    let connection = connection(config, address, subject);
    authenticate(config, &connection, &packet).ok()?;
    Some(connection.ids())
}

/// Returns the identities of an admin request without a credential: its address and its subject.
pub(crate) fn identify_without_credential(
    config: &Config,
    address: SocketAddr,
    subject: Option<String>,
) -> Arc<[Id<'static>]> {
    connection(config, address, subject).ids()
}

fn connection(config: &Config, address: SocketAddr, subject: Option<String>) -> Connection {
    let connection = Connection::new(0, address, 0);
    if let Some(subject) = subject {
        add_subject(config, &connection, subject);
    }
    connection
}

/// Returns whether these identities have all permissions on the root, ignoring `world` entries.
pub(crate) fn has_full_access(service: &Service, ids: &[Id<'static>]) -> bool {
    if ids.iter().any(|id| id.scheme == "super") {
        return true;
    }
    let tree = service.tree();
    let acl = tree.get("/").map(|root| tree.acl(root).entries());
    let mut named = acl.unwrap_or_default().to_vec();
    named.retain(|entry| entry.id.scheme != "world");
    let every = [
        Perms::READ,
        Perms::WRITE,
        Perms::CREATE,
        Perms::DELETE,
        Perms::ADMIN,
    ];
    !named.is_empty() && every.iter().all(|perm| permits(&named, *perm, ids))
}
