//! Path helpers.

use quorate_client::{Client, Error, path};

/// Returns the path as the servers see it, including the client's chroot.
pub(crate) fn server_path(client: &Client, path: &str) -> String {
    match (client.chroot(), path) {
        ("/", path) => path.to_owned(),
        (chroot, "/") => chroot.to_owned(),
        (chroot, path) => format!("{chroot}{path}"),
    }
}

/// Returns the path of a child, without validation; the client rejects an invalid result. Use
/// [`child`] for user-supplied names.
pub(crate) fn join(parent: &str, name: &str) -> String {
    match parent {
        "" => name.to_owned(),
        "/" => format!("/{name}"),
        parent => format!("{parent}/{name}"),
    }
}

/// Returns the path of a child with a user-supplied name.
///
/// # Errors
///
/// Fails if the name is invalid or contains a slash, which would put the znode at a level that the
/// recipe never lists.
pub(crate) fn child(parent: &str, name: &str) -> Result<String, Error> {
    let path = join(parent, name);
    path::validate(&path)?;
    if name.contains('/') {
        let reason = "a name must not contain a slash; replace it, for example with a dash";
        return Err(Error::InvalidArgument { path, reason });
    }
    Ok(path)
}
