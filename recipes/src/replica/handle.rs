//! The handle of a running replica.

use std::path::PathBuf;

use quorate_client::Client;
use quorate_server::{ReplicaView, ServerError};
use tokio::sync::watch;

use super::error::ReplicaError;
use super::stop::Stop;

/// One replica of a service: a member of the ensemble that runs in this process, and a client of it.
/// This needs the feature `replica`.
///
/// All replicas get the same list of hosts. The listed ones vote, and further ones need an
/// [address](crate::ReplicaBuilder::address); see the [guide](crate::guide#embedding-the-ensemble).
///
/// Clones refer to the same replica. Dropping the last one starts a shutdown, which flushes the
/// workers and waits for the remaining guards as [`run`](crate::ReplicaBuilder::run) does.
///
/// # Examples
///
/// ```no_run
/// use quorate_recipes::{Counter, Replica, Security};
///
/// # async fn example(password: &str) -> Result<(), Box<dyn std::error::Error>> {
/// let hosts = ["app-0.app", "app-1.app", "app-2.app"];
/// let replica = Replica::builder(hosts, "/var/lib/app", Security::password(password));
/// let replica = replica.start().await?;
/// Counter::new(replica.client(), "/starts").add(1).await?;
/// replica.shutdown().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Replica {
    pub(super) client: Client,
    pub(super) member: ReplicaView,
    pub(super) control: Control,
    pub(super) on_shutdown: Stop,
}

impl Replica {
    /// Returns the client. It prefers this replica's member, and fails over to the others.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns whether the member has a leader and is not stopping. Use this as the readiness check.
    pub fn is_ready(&self) -> bool {
        self.member.is_serving() && self.control.stop.borrow().is_none()
    }

    /// Returns the member's metrics in the Prometheus text format. All names begin with
    /// `quorate_server_`, so the text can be appended to the application's own.
    pub fn metrics(&self) -> String {
        self.member.metrics()
    }

    /// Writes a snapshot of all committed data to a file in `directory`, and returns its path. This
    /// briefly needs memory for a second copy of the data.
    ///
    /// # Errors
    ///
    /// Fails if the member has no leader, or the file cannot be written.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. A backup that has begun is completed.
    pub async fn backup(&self, directory: impl Into<PathBuf>) -> Result<PathBuf, ReplicaError> {
        let backup = self.member.backup(directory.into());
        backup.await.map_err(ReplicaError::of_member)
    }

    /// Waits until the replica has stopped, after a shutdown or a failure of its member. In either
    /// case, its client is closed.
    ///
    /// Within [`run`](crate::ReplicaBuilder::run), the stop waits for guards. A spawned task that has
    /// one should therefore wait for [`Guard::lost`](crate::Guard::lost) instead.
    ///
    /// # Errors
    ///
    /// Returns the failure, such as a full disk. [`ReplicaError::Flush`] if the stop has recalled a
    /// worker's task, and its handler has then failed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn stopped(&self) -> Result<(), ReplicaError> {
        self.control.stopped().await
    }

    /// Closes the session, so that other replicas take over its locks at once, and then stops the
    /// member. Without a quorum, the session is left to expire.
    ///
    /// Like [`Client::close`], this gives the guards their time to stop, and cancels the
    /// handlers of workers, so call [`Worker::shutdown`](crate::coordination::Worker::shutdown)
    /// first. Within [`run`](crate::ReplicaBuilder::run), it acts like the stop signal instead.
    ///
    /// # Errors
    ///
    /// The same as [`stopped`](Replica::stopped).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. A shutdown that has begun is completed.
    pub async fn shutdown(&self) -> Result<(), ReplicaError> {
        self.control.shutdown(self.on_shutdown).await
    }
}

/// Controls the task that owns the member.
#[derive(Debug, Clone)]
pub(super) struct Control {
    /// The task stops when this is set, or has been dropped.
    pub(super) stop: watch::Sender<Option<Stop>>,
    pub(super) outcome: watch::Receiver<Option<Result<(), ReplicaError>>>,
}

impl Control {
    pub(super) async fn stopped(&self) -> Result<(), ReplicaError> {
        let mut outcome = self.outcome.clone();
        let ended = outcome.wait_for(Option::is_some).await;
        let ended = ended.ok().and_then(|it| it.clone());
        ended.unwrap_or_else(|| Err(ReplicaError::of_member(ServerError::Panicked)))
    }

    pub(super) async fn shutdown(&self, stop: Stop) -> Result<(), ReplicaError> {
        self.stop.send_replace(Some(stop));
        self.stopped().await
    }
}
