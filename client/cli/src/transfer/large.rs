//! Znodes that the servers may reject for their size.
//!
//! The shell does not know the servers' `jute.maxbuffer`, and a server rejects a larger request by
//! closing the connection. Such a znode would be retried for a minute, like any write during an outage.

use quorate_client::{Client, Error, Reply};
use quorate_proto::Acl;
use quorate_proto::frame::DEFAULT_MAX_FRAME;
use quorate_proto::programs::export::{Kind, Znode};

/// How a znode fits into the default limit of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Size {
    /// One request can create it.
    Small,
    /// Its data and its ACL fit only into separate requests.
    Split,
    /// It needs a raised limit.
    Large,
}

impl Size {
    /// Returns the size of a znode that a client with this chroot writes.
    pub(super) fn of(znode: &Znode, chroot: &str) -> Self {
        /// The header, the lengths of the path and the data, and the flags or the version.
        const FIXED_FIELDS: usize = 20;
        /// The permissions of an entry of the ACL, and the lengths of its scheme and id.
        const ENTRY_FIELDS: usize = 12;
        let path = match (chroot, znode.path.as_str()) {
            ("/", path) | (path, "/") => path.len(),
            (chroot, path) => chroot.len() + path.len(),
        };
        let ttl = match znode.kind {
            Kind::TtlMs(_) => size_of::<i64>(),
            _ => 0,
        };
        let entry = |entry: &Acl<'_>| ENTRY_FIELDS + entry.id.scheme.len() + entry.id.id.len();
        let entries: usize = znode.acl.iter().map(entry).sum();
        let options = size_of::<i32>() + entries + ttl;
        let data = znode.data.as_ref().map_or(0, Vec::len);
        let fits = |length| FIXED_FIELDS + path + length <= DEFAULT_MAX_FRAME;
        if fits(options + data) {
            Size::Small
        } else if fits(options) && fits(data) {
            Size::Split
        } else {
            Size::Large
        }
    }
}

/// Runs a write, and repeats it once after a transient error. Each attempt first waits until the
/// servers respond to `retrying`, so that an outage does not use up the attempts, and that no
/// earlier request is in flight.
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
