//! Znodes that the servers may reject for their size.
//!
//! The shell does not know the servers' `jute.maxbuffer`, and a server rejects a larger request by
//! closing the connection. Such a znode would be retried for a minute, like any write during an outage.

use quorate_client::{Client, Error, Reply};
use quorate_proto::Acl;
use quorate_proto::frame::DEFAULT_MAX_FRAME;

use super::export::Znode;

/// Returns whether creating a znode may exceed the servers' default limit of a request.
pub(super) fn exceeds_default_limit(znode: &Znode) -> bool {
    /// More than the fixed fields of a request, and of an entry of its ACL.
    const OVERHEAD: usize = 64;
    let entry_size = |entry: &Acl<'_>| entry.id.scheme.len() + entry.id.id.len() + OVERHEAD;
    let acl: usize = znode.acl.iter().map(entry_size).sum();
    let data = znode.data.as_ref().map_or(0, Vec::len);
    znode.path.len() + data + acl + OVERHEAD > DEFAULT_MAX_FRAME
}

/// Runs a write, and repeats it once after a transient error. Each attempt first waits until the
/// servers respond to `retrying`, so that an outage does not use up the attempts.
pub(super) async fn try_twice<T: 'static>(
    retrying: &Client,
    write: impl Fn() -> Reply<T>,
) -> Result<T, Error> {
    let attempt = async || {
        retrying.sync("/").await?;
        write().await
    };
    match attempt().await {
        Err(error) if error.is_transient() => attempt().await,
        written => written,
    }
}
