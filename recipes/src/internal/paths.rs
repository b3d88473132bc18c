//! Path helpers, and the creation of parent znodes (spec: recipes, section 2.3).

use std::iter::{once, successors};

use futures::future::join_all;
use quorate_client::{Acl, Client, CreateMode, CreateOptions, Error, ErrorCode, path};

use crate::internal::reads::synced::synced;
use crate::internal::runtime::backoff::{Backoff, session_retry};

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

/// Creates `path` and its missing parents. The last `containers` of them become containers, which
/// the servers delete once they are empty.
///
/// The rest are persistent: other applications may store data in them, and other libraries assume
/// that a parent they have seen once still exists.
pub(crate) async fn create_parents(
    client: &Client,
    path: &str,
    containers: usize,
    acl: &[Acl<'_>],
) -> Result<(), Error> {
    let ancestors = successors(path::parent(path), |path| path::parent(path));
    let lineage = once(path).chain(ancestors.take_while(|path| *path != "/"));
    let lineage: Vec<_> = lineage.collect();
    // Usually only the recipe's own znodes are missing.
    let mut levels = containers.clamp(1, lineage.len());
    let mut backoff = Backoff::default();
    loop {
        let created = create_levels(client, &lineage[..levels], containers, acl).await;
        match created {
            Ok(0) => return Ok(()),
            // A parent was deleted, or a retry has created it after its child's attempt.
            Ok(_) => backoff.wait().await,
            // With all levels, the missing parent is the chroot, which the client must not create.
            Err(Error::NoNode { .. }) if levels < lineage.len() => levels = lineage.len(),
            Err(error) => return Err(error),
        }
    }
}

/// Sends the creates of a znode and its nearest ancestors together, parents first. Returns how many
/// of them are still missing.
async fn create_levels(
    client: &Client,
    lineage: &[&str],
    containers: usize,
    acl: &[Acl<'_>],
) -> Result<usize, Error> {
    let create = |level: usize| async move {
        if level < containers {
            create_container(client, lineage[level], acl).await
        } else {
            create_one(client, lineage[level], CreateMode::Persistent, acl).await
        }
    };
    let mut outcomes = join_all((0..lineage.len()).rev().map(create)).await;
    // Only the deepest znode that had a parent matters.
    while let [_, .., Err(Error::NoNode { .. })] = outcomes[..] {
        outcomes.pop();
    }
    let missing = lineage.len() - outcomes.len();
    match outcomes.pop().unwrap_or(Ok(())) {
        Ok(()) | Err(Error::NodeExists { .. }) => Ok(missing),
        // Servers check the permission first, even if an operator has created the znode.
        Err(Error::NoAuth { .. }) if is_present(client, lineage[missing]).await? => Ok(missing),
        Err(error) => Err(error),
    }
}

async fn is_present(client: &Client, path: &str) -> Result<bool, Error> {
    match synced(client, path, || client.exists(path)).await {
        // Only an existing znode has an ACL.
        Err(Error::NoAuth { .. }) => Ok(true),
        found => Ok(found?.is_some()),
    }
}

async fn create_container(client: &Client, path: &str, acl: &[Acl<'_>]) -> Result<(), Error> {
    match create_one(client, path, CreateMode::Container, acl).await {
        // The server does not support containers.
        Err(Error::Server {
            code: ErrorCode::UNIMPLEMENTED,
            ..
        }) => create_one(client, path, CreateMode::Persistent, acl).await,
        outcome => outcome,
    }
}

async fn create_one(
    client: &Client,
    path: &str,
    mode: CreateMode,
    acl: &[Acl<'_>],
) -> Result<(), Error> {
    let options = CreateOptions::new(mode).acl(acl);
    let create = || client.create(path, "", options);
    session_retry().run_idempotent(create).await.map(drop)
}
