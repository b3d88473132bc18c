//! The `lock` and `elect` commands that this process runs under.
//!
//! Each holds its resource until this process has exited, so waiting for one of them would never end.

use std::env;

use futures::future::join_all;
use quorate_client::{Client, path};
use quorate_proto::recipes::names;

/// The variable with the names of the enclosing holders' znodes, separated by spaces. Each name has a
/// UUID, so it identifies its znode under any chroot and among all ensembles.
pub(super) const VARIABLE: &str = "QUORATE_HOLDERS";

/// Returns the value of [`VARIABLE`] for a command that runs while `znode` is held.
pub(super) fn with(znode: Option<&str>) -> String {
    let mut names = inherited();
    names.extend(znode.map(|znode| path::name(znode).to_owned()));
    names.join(" ")
}

/// Returns the names of the enclosing holders that are children of `parent`. Leaves errors for the
/// recipe to report.
pub(super) async fn holders_in(client: &Client, parent: &str) -> Vec<String> {
    let held = inherited().into_iter().map(async |name| {
        let znode = path::join(parent, &name);
        // This session's server may lag behind that of the enclosing command.
        let synced_read = || {
            let (synced, found) = (client.sync(parent), client.exists(&znode));
            async { synced.await.and(found.await) }
        };
        client.retry(synced_read).await.ok()?.map(|_| name)
    });
    join_all(held).await.into_iter().flatten().collect()
}

pub(super) fn is_reader(name: &str) -> bool {
    name.contains(names::READER) || name.contains(names::KAZOO_READER)
}

fn inherited() -> Vec<String> {
    let names = env::var(VARIABLE).unwrap_or_default();
    names.split_whitespace().map(str::to_owned).collect()
}
