//! Looks at servers from outside: whether they serve, which znodes they have, and what they log.

use std::fs;
use std::path::Path;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::raw::{LONG_SESSION, RawClient};

/// Returns the number of running servers that do not serve.
pub(crate) fn idle(cluster: &Cluster) -> usize {
    cluster.active().len() - serving(cluster).len()
}

fn serving(cluster: &Cluster) -> Vec<usize> {
    let mut ids = cluster.active();
    ids.retain(|id| cluster.role(*id).is_some());
    ids
}

/// Opens a session on each server that serves, one at a time, because a raw client sends no pings.
pub(crate) fn sessions(cluster: &Cluster) -> impl Iterator<Item = RawClient> {
    let connect = |id| RawClient::connect(cluster.address(id), LONG_SESSION);
    serving(cluster).into_iter().map(connect)
}

/// Counts the paths that a serving server lacks. All are missing if no server serves.
pub(crate) fn missing(cluster: &Cluster, paths: &[impl AsRef<str>]) -> usize {
    let count = |mut client: RawClient| {
        client.sync();
        let is_missing = |path: &&str| !client.exists(path);
        paths.iter().map(AsRef::as_ref).filter(is_missing).count()
    };
    let counts = sessions(cluster).map(count);
    counts.max().unwrap_or(paths.len())
}

/// Copies the output of the servers to the directory `logs`.
pub(crate) fn save_logs(cluster: &Cluster, logs: &Path) {
    for id in cluster.ids() {
        fs::write(logs.join(format!("server-{id}.log")), cluster.log(id)).unwrap();
    }
}
