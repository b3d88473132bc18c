//! The ACL that a new znode inherits from its parent (spec: recipes, section 2.3).

use crate::acl::{Acl, Perms};

/// The permissions of the clients that work below a znode.
const MANAGE: Perms = Perms(Perms::CREATE.0 | Perms::DELETE.0);

/// Derives the ACL of a znode from that of its parent. It is empty if the parent is private, and
/// admits only `world`.
///
/// A plain copy would not do: the permission to create in the parent has to include those to write
/// the new znode and to delete its children, or a lock could not be released.
pub fn for_children(parent: &[Acl<'static>]) -> Vec<Acl<'static>> {
    let is_public = everyone_may(parent, Perms::READ);
    if is_public && everyone_may(parent, MANAGE) {
        return vec![Acl::world(Perms::ALL)];
    }
    let mut acl = parent.to_vec();
    acl.retain(|entry| is_public || entry.id.scheme != "world");
    for entry in acl.iter_mut().filter(|it| it.perms.intersects(MANAGE)) {
        entry.perms = entry.perms | MANAGE | Perms::READ | Perms::WRITE;
    }
    acl
}

/// Returns whether an ACL grants `world` one of these permissions.
pub fn everyone_may(acl: &[Acl<'_>], any_of: Perms) -> bool {
    acl.iter()
        .any(|entry| entry.id.scheme == "world" && entry.perms.intersects(any_of))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_are_managed_by_those_who_manage_their_parent() {
        let user = |name: &'static str, perms| Acl::new(perms, "sasl", name);
        let (read, create) = (Perms::READ, Perms::CREATE);
        let works = MANAGE | read | Perms::WRITE;
        for (parent, child) in [
            (
                vec![Acl::world(read | create)],
                vec![Acl::world(Perms::ALL)],
            ),
            (
                vec![Acl::world(read), user("a", create), user("b", read)],
                vec![Acl::world(read), user("a", works), user("b", read)],
            ),
            (
                vec![Acl::world(create), user("a", Perms::ALL)],
                vec![user("a", Perms::ALL)],
            ),
        ] {
            assert_eq!(for_children(&parent), child);
        }
    }
}
