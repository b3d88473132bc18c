//! The background task that keeps a worker in its cluster.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::CreateMode;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::assignments::Assignments;
use super::cluster::Cluster;
use super::controls::Controls;
use super::handler::Delivery;
use super::marker::Marker;
use super::model::{Folder, WorkerInfo, decoded};
use super::outcome::is_committed;
use super::served_task::Served;
use super::tenure::Membership;
use crate::error::{Error, LostReason};
use crate::guard::Guard;
use crate::internal::grants::hold::{HoldState, confirm};
use crate::internal::paths::{child, join};
use crate::internal::requests::Requests;
use crate::internal::runtime::background::RetryLoop;
use crate::internal::runtime::backoff::Backoff;
use crate::internal::runtime::env::unique;
use crate::internal::settings::Settings;
use crate::internal::writes::if_version::IfVersion;
use crate::layout::Layout;
use crate::payload::{Json, encode};

/// The bounds of the time between two writes of a worker's load.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The task that keeps a worker in its cluster.
pub(super) struct Member {
    pub(super) cluster: Cluster,
    pub(super) controls: Arc<Controls>,
    pub(super) info: watch::Receiver<WorkerInfo>,
    pub(super) joined: watch::Sender<Joined>,
    pub(super) served: watch::Sender<Result<Served, Error>>,
}

/// The znode of a worker.
#[derive(Debug)]
pub(super) struct Joined {
    pub(super) guard: Arc<Guard>,
    /// The worker's own capacity when it last wrote the znode.
    pub(super) capacity: u32,
    pub(super) marker: Marker,
}

impl Joined {
    /// Deletes the marker and then the znode, so that the master reassigns this worker's tasks.
    pub(super) fn leave(&self) {
        drop(self.marker.delete());
        self.guard.hold.lose(LostReason::Released);
    }
}

impl Member {
    /// Runs until the worker leaves or a fatal error occurs.
    pub(super) async fn run(mut self, info: watch::Sender<WorkerInfo>) {
        let controls = Arc::clone(&self.controls);
        let outcome = tokio::select! {
            biased;
            () = controls.leave.notified() => Ok(Served::default()),
            error = self.stay() => Err(error),
            never = prove(&info) => match never {},
        };
        self.end_membership(outcome);
        // The handler may own a clone of the worker.
        drop(controls.delivery.send_replace(Delivery::Leaving));
    }

    fn end_membership(&self, outcome: Result<Served, Error>) {
        self.joined.borrow().leave();
        self.controls.assigned.send_replace(0);
        drop(self.served.send_replace(outcome));
    }

    /// Serves tasks across sessions until a fatal error occurs.
    async fn stay(&mut self) -> Error {
        let mut retries = RetryLoop::new(self.cluster.client(), "worker", self.cluster.path());
        loop {
            retries.mark_healthy();
            let guard = Arc::clone(&self.joined.borrow().guard);
            let error = self.serve(&guard).await;
            // A partition that the session barely survives costs the tasks as much as an expiry.
            if guard.state() == HoldState::Lost(LostReason::Unconfirmed) {
                self.joined.send_modify(|joined| joined.marker.keep());
            }
            self.end_membership(Ok(Served::default()));
            let mut failed = Some(error);
            while let Some(error) = failed.take() {
                if let Err(error) = retries.back_off(error).await {
                    return error;
                }
                info!(path = self.cluster.path(), "worker is rejoining");
                let info = self.info.borrow_and_update().clone();
                match enter(&self.cluster, &info).await {
                    Ok(joined) => drop(self.joined.send_replace(joined)),
                    Err(error) => failed = Some(error),
                }
            }
        }
    }

    /// Serves tasks until the worker's znode is lost or an error occurs.
    async fn serve(&mut self, guard: &Arc<Guard>) -> Error {
        let controls = Arc::clone(&self.controls);
        let membership = Membership::new(&self.cluster, guard, &controls, &self.served);
        tokio::select! {
            biased;
            reason = guard.lost() => guard.lost_as(reason),
            Err(error) = self.publish(guard) => error,
            Err(error) = Assignments::new(membership).run(&controls.assigned) => error,
        }
    }

    /// Publishes each change to the worker's description until a write fails.
    async fn publish(&mut self, guard: &Guard) -> Result<Infallible, Error> {
        while self.info.changed().await.is_ok() {
            let info = self.info.borrow_and_update().clone();
            let capacity = info.capacity;
            if capacity == 0 {
                drop(self.joined.borrow().marker.delete());
            }
            let mut backoff = Backoff::default();
            while !update(guard, info.clone()).await? {
                backoff.wait().await;
            }
            self.joined.send_if_modified(|joined| {
                std::mem::replace(&mut joined.capacity, capacity) != capacity
            });
            self.pause_reports(capacity).await;
        }
        pending().await
    }

    /// Waits until no tasks are arriving or leaving, because a write to the worker's znode fails the
    /// assignments in flight. A change of the published `capacity` ends the wait.
    async fn pause_reports(&self, capacity: u32) {
        let (mut info, mut assigned) = (self.info.clone(), self.controls.assigned.subscribe());
        let quiet = async {
            while let Ok(Ok(())) = timeout(MIN_REPORT_INTERVAL, assigned.changed()).await {}
        };
        tokio::select! {
            biased;
            _ = info.wait_for(|info| info.capacity != capacity) => {}
            _ = timeout(MAX_REPORT_INTERVAL, quiet) => {}
        }
    }
}

/// Changes the description once the worker has run for its `min_ready`.
async fn prove(info: &watch::Sender<WorkerInfo>) -> Infallible {
    let min_ready = Duration::from_millis(info.borrow().min_ready_millis);
    sleep(min_ready).await;
    info.send_if_modified(|info| std::mem::take(&mut info.min_ready_millis) > 0);
    pending().await
}

/// Writes a worker's description, but keeps a capacity that an operator has set in the znode, unless
/// the worker is draining. Returns whether the write is [committed](is_committed).
async fn update(guard: &Guard, mut info: WorkerInfo) -> Result<bool, Error> {
    let path = guard.node();
    let found = Requests::new(guard.client()).get(path).await?;
    let version = found.as_ref().ok_or_else(|| guard.deleted())?.1.version;
    if info.capacity > 0
        && let Some((stored, _)) = decoded::<WorkerInfo>(path, found)
    {
        info.capacity = stored.capacity;
    }
    let write = guard
        .transaction()
        .set_data_if(path, &encode(path, &Json(info))?, version);
    is_committed(write.commit().await)
}

/// Creates a worker's znode with a unique name, so that a restarted process with the same id counts
/// as a new worker.
pub(super) async fn enter(cluster: &Cluster, info: &WorkerInfo) -> Result<Joined, Error> {
    let path = cluster.folder(Folder::Workers);
    let settings = Settings {
        data: encode(&path, &Json(info.clone()))?,
        path,
        ..cluster.settings.in_this_session()
    };
    let name = format!("{},{}", info.id, unique(cluster.client()).simple());
    child(&settings.path, &name)?;
    let node_spec = settings.node_spec(Layout::default().unique());
    let planned = node_spec.plan_named(name.clone(), CreateMode::Ephemeral);
    let lost = || Error::Lost {
        path: join(node_spec.path, &name),
        reason: LostReason::NodeDeleted,
    };
    let node = planned.create_at(node_spec).await?.ok_or_else(lost)?;
    let bound = cluster.bound_to(node.client());
    let (marker, confirmed) = tokio::join!(biased; Marker::create(&bound, &name), confirm(&node));
    let guard = Guard::new(None, cluster.path(), node, confirmed?.ok_or_else(lost)?);
    Ok(Joined {
        guard: Arc::new(guard),
        capacity: info.capacity,
        marker,
    })
}
