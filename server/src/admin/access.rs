//! Authentication and authorization on the admin port.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::{AuthPacket, Id, Perms};

use crate::config::Config;
use crate::pipeline::{Connection, Service, add_subject, authenticate};
use crate::tree::{Node, Tree, permits};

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
    let connection = Connection::new(0, address, 0);
    if let Some(subject) = subject {
        add_subject(config, &connection, subject);
    }
    authenticate(config, &connection, &packet).ok()?;
    Some(connection.ids())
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

/// Returns whether these identities include the login that the client port requires, if any. The
/// superuser needs none, because HTTP has no SASL login.
pub(crate) fn has_required_login(config: &Config, ids: &[Id<'static>]) -> bool {
    let is_login = |id: &Id<'_>| id.scheme == "super" || config.accepts_login_by(&id.scheme);
    !config.demands_login() || ids.iter().any(is_login)
}

/// Returns whether these identities may read a znode's data and list its children.
pub(super) fn may_read(service: &Service, tree: &Tree, node: &Node, ids: &[Id<'static>]) -> bool {
    service.config.skip_acl || tree.acl(node).permits(Perms::READ, ids)
}
