//! What the caller of a diagnostic may see of the tree: no more than a client with the same
//! identities.

use quorate_proto::{Id, Perms};

use crate::config::Config;
use crate::pipeline::Service;
use crate::tree::{Node, Tree};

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

/// Returns `path` with `...` in place of the names that these identities may not list. This locks
/// the tree, so the caller must not hold the lock of the watches.
pub(super) fn abridged(service: &Service, ids: &[Id<'static>], mut path: String) -> String {
    if let Some(start) = first_hidden_name(service, &service.tree(), ids, &path) {
        path.replace_range(start.., "...");
    }
    path
}

/// Returns the offset of the first name in `path` whose parent these identities may not list. A missing
/// parent counts as private, because its children stay in the statistics after its deletion.
pub(super) fn first_hidden_name(
    service: &Service,
    tree: &Tree,
    ids: &[Id<'static>],
    path: &str,
) -> Option<usize> {
    let has_login = has_required_login(&service.config, ids);
    if has_login && (service.config.skip_acl || ids.iter().any(|id| id.scheme == "super")) {
        return None;
    }
    let may_list = |parent| {
        has_login
            && tree
                .get(parent)
                .is_some_and(|node| may_read(service, tree, node, ids))
    };
    let slashes = path.trim_end_matches('/').match_indices('/');
    slashes
        .map(|(slash, _)| slash)
        .find(|&slash| !may_list(&path[..slash.max(1)]))
        .map(|slash| slash + 1)
}
