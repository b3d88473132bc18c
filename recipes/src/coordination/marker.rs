//! The znode by which a master tells a crash from a planned departure.
//!
//! Other clients cannot see whether a session was closed or has expired. So a worker creates a
//! persistent marker after its own znode, and deletes the marker first when it leaves as planned. A
//! marker without its worker is a crash. A worker without a marker never counts as crashed.
//!
//! A partitioned worker cannot delete its marker in time. When it rejoins, its next znode lists
//! its former name, and the master withdraws what it has recorded against that name.

use std::sync::Arc;

use quorate_client::__private::{ClientEnd, commit_before};
use quorate_client::Transaction;
use tracing::warn;

use super::cluster::Cluster;
use super::model::Folder;
use crate::internal::paths::join;

/// The data of the marker of a worker that has [exited](Ending::Exited). Other markers are empty.
const EXITED: &str = "exited";

/// The kind of a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The process was killed or partitioned.
    Vanished,
    /// The program dropped the worker, for example in a panic or by returning from `main`.
    Exited,
}

impl Ending {
    pub(super) fn of_marker(data: &[u8]) -> Self {
        if data == EXITED.as_bytes() {
            Ending::Exited
        } else {
            Ending::Vanished
        }
    }
}

/// The writes that end a worker's marker. The client commits one of them when it ends.
#[derive(Debug)]
pub(super) struct Marker {
    delete: Arc<Transaction>,
    exit: Arc<Transaction>,
    /// A worker whose start fails or is cancelled has not crashed.
    pub(super) deletes_on_drop: bool,
}

impl Marker {
    /// Creates the marker of the worker with this name. `cluster` must be bound to the worker's
    /// session, so that nothing changes the marker after an expiry.
    pub(super) async fn create(cluster: &Cluster, worker: &str) -> Self {
        let client = cluster.client();
        let path = join(&cluster.folder(Folder::Running), worker);
        let marker = Marker {
            delete: Arc::new(client.transaction().delete(&path, None)),
            exit: Arc::new(client.transaction().set_data(&path, EXITED, None)),
            deletes_on_drop: true,
        };
        commit_before(client, ClientEnd::Close, &marker.delete);
        commit_before(client, ClientEnd::RuntimeShutdown, &marker.exit);
        // The worker can serve without a marker.
        if let Err(error) = cluster.create(Folder::Running, worker, b"").await {
            warn!(path, %error, "creating a marker failed; a crash of this worker will not count");
        }
        marker
    }

    /// Records that the worker is leaving as planned. The call queues the request, and the future
    /// waits for its response.
    pub(super) fn delete(&self) -> impl Future + Send + use<> {
        Transaction::clone(&self.delete).commit()
    }

    /// Records that the program has dropped the worker.
    pub(super) fn exit(&self) {
        drop(Transaction::clone(&self.exit).commit());
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        if self.deletes_on_drop {
            drop(self.delete());
        }
    }
}
