//! The znode by which a master tells a crash from a departure.
//!
//! Other clients cannot see whether a session was closed or has expired. So a worker creates a
//! persistent marker after its own znode, and deletes the marker first when it leaves. A marker
//! without its worker is a crash. A worker without a marker never counts as crashed.

use std::sync::Arc;

use futures::future::OptionFuture;
use quorate_client::Transaction;
use tracing::warn;

use super::cluster::Cluster;
use super::model::Folder;
use crate::internal::paths::join;

/// The delete of a worker's marker. Dropping it or closing the client commits it.
#[derive(Debug)]
pub(super) struct Marker(Option<Arc<Transaction>>);

impl Marker {
    /// Creates the marker of the worker with this name. `cluster` must be bound to the worker's
    /// session, so that nothing deletes the marker after an expiry.
    pub(super) async fn create(cluster: &Cluster, worker: &str) -> Self {
        let path = join(&cluster.folder(Folder::Running), worker);
        let delete = Arc::new(cluster.client().transaction().delete(&path, None));
        cluster.client().commit_on_close(&delete);
        let marker = Marker(Some(delete));
        // The worker can serve without a marker.
        if let Err(error) = cluster.create(Folder::Running, worker, b"").await {
            warn!(path, %error, "creating a marker failed; a crash of this worker will not count");
        }
        marker
    }

    /// Records that the worker is leaving. The call queues the request, and the future waits for
    /// its response.
    pub(super) fn delete(&self) -> impl Future + Send + use<> {
        OptionFuture::from(self.0.as_deref().cloned().map(Transaction::commit))
    }

    /// Leaves the marker in place, so that the departure counts as a crash.
    pub(super) fn keep(&mut self) {
        self.0 = None;
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        drop(self.delete());
    }
}
