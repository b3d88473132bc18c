//! Creates the missing parents of a znode.

use quorate_client::__private::{AclList, ensure_path, inherited_acl};
use quorate_client::{Client, Data, Error, path};

use super::destination::full_path;

/// Creates the missing parents of a znode, those of the chroot included, and returns how many. They
/// are protected like their nearest ancestor.
pub(crate) async fn make_parents(client: &Client, path: &str) -> Result<u64, Error> {
    let full = full_path(client.chroot(), path);
    let client = client.at_root();
    match path::parent(&full) {
        None | Some("/") => Ok(0),
        Some(parent) => {
            let acl = inherited_acl(&client, parent).await?;
            ensure_path(&client, parent, Data::NULL, 0, &acl).await
        }
    }
}

/// Returns the ACL that [`make_parents`] would give to a znode at `path`.
pub(crate) async fn acl_of_parents(client: &Client, path: &str) -> Result<AclList, Error> {
    path::validate_sequential(path)?;
    inherited_acl(&client.at_root(), &full_path(client.chroot(), path)).await
}
