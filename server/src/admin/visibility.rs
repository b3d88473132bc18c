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
    let hidden = first_hidden_name(service, &service.tree(), ids, &path);
    if let Some(start) = hidden {
        path.replace_range(start.., "...");
    }
    path
}

/// Returns the offset of the first name in `path` whose parent these identities may not list.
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
    for (slash, _) in path.trim_end_matches('/').match_indices('/') {
        let may_list = match tree.get(&path[..slash.max(1)]) {
            Some(parent) => has_login && may_read(service, tree, parent, ids),
            None if has_login && !tree.has_had_private_znodes() => return None,
            // The statistics and the watches of a private znode outlive it.
            None => false,
        };
        if !may_list {
            return Some(slash + 1);
        }
    }
    None
}
