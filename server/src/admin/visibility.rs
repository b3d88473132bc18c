//! What the caller of a diagnostic may see of the tree: no more than a client with the same
//! identities.

use quorate_proto::{Id, Perms};

use super::json::{Json, object};
use crate::config::Config;
use crate::pipeline::Service;
use crate::tree::{Node, Tree};

/// Explains the abridged paths of a response.
pub(super) const NOTE: &str = "/... replaces the names that the caller may not list; to see them, \
    use quorate-cli top with a login, or send the AdminServer a credential that may list them";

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

/// Returns whether these identities may read a znode's ACL and stat, as `getAcl` returns them.
#[cfg(feature = "http")]
pub(crate) fn may_inspect(
    service: &Service,
    tree: &Tree,
    node: &Node,
    ids: &[Id<'static>],
) -> bool {
    service.config.skip_acl || tree.acl(node).permits(Perms::READ | Perms::ADMIN, ids)
}

/// Returns whether a path is the result of [`abridged`].
pub(super) fn is_abridged(path: &str) -> bool {
    path.ends_with("/...")
}

/// Adds the field `note` to a response that has an abridged path.
pub(crate) fn with_note(response: Json) -> Json {
    if has_abridged_path(&response) {
        return response.and(object! { "note": NOTE });
    }
    response
}

fn has_abridged_path(json: &Json) -> bool {
    match json {
        Json::Text(text) => is_abridged(text),
        Json::List(items) => items.iter().any(has_abridged_path),
        Json::Object(fields) => fields
            .iter()
            .any(|(key, value)| is_abridged(key) || has_abridged_path(value)),
        _ => false,
    }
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
