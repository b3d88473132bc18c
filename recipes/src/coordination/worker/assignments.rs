//! Follows a worker's assignments, and runs a [`Tenure`] for each.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use quorate_client::Error as ClientError;
use tokio::sync::{oneshot, watch};

use super::tenure::{Membership, Tenure};
use crate::cache::{Cache, CacheEvent};
use crate::coordination::model::STOP;
use crate::error::Error;
use crate::internal::paths::join;
use crate::internal::runtime::future_set::FutureSet;

/// The assignments of one membership. A task has at most one tenure at a time.
pub(super) struct Assignments {
    membership: Arc<Membership>,
    running: BTreeMap<String, Running>,
    /// Each yields the name of its task.
    tenures: FutureSet<Result<String, Error>>,
}

struct Running {
    /// Dropping this recalls the task.
    wanted: Option<oneshot::Sender<()>>,
    /// The order in a newer assignment, which waits for this tenure to end.
    next: Option<Order>,
}

/// What an assignment asks of the worker.
#[derive(Clone, Copy)]
struct Order {
    /// The zxid that created the assignment.
    czxid: i64,
    is_stop: bool,
}

impl Assignments {
    pub(super) fn new(membership: Membership) -> Self {
        Assignments {
            membership: Arc::new(membership),
            running: BTreeMap::new(),
            tenures: FutureSet::new(),
        }
    }

    /// Runs until an error occurs, and keeps the number of assignments in `count`.
    pub(super) async fn run(mut self, count: &watch::Sender<usize>) -> Result<!, Error> {
        let cluster = &self.membership.cluster;
        let path = cluster.assignments_path(self.membership.name());
        let prefix = join(&path, "");
        let assignments = Cache::start(cluster.client(), path, 1);
        let mut updates = assignments.updates();
        loop {
            tokio::select! {
                biased;
                update = updates.next() => for event in update.ok_or(ClientError::Closed)?? {
                    self.note(&prefix, &event);
                },
                Some(task) = self.tenures.next() => {
                    let task = task?;
                    if let Some(order) = self.running.remove(&task).and_then(|ended| ended.next) {
                        self.start(task, order);
                    }
                }
            }
            count.send_replace(self.running.len());
        }
    }

    /// Handles a change to an assignment below `prefix`.
    fn note(&mut self, prefix: &str, event: &CacheEvent) {
        let (path, order) = match event {
            CacheEvent::Added { path, node } | CacheEvent::Changed { path, node } => {
                let order = Order {
                    czxid: node.stat.czxid,
                    is_stop: node.data == STOP,
                };
                (path, Some(order))
            }
            CacheEvent::Removed { path } => (path, None),
            _ => return,
        };
        let Some(task) = path.strip_prefix(prefix) else {
            return;
        };
        if let Some(running) = self.running.get_mut(task) {
            running
                .wanted
                .take_if(|_| order.is_none_or(|it| it.is_stop));
            if running.next.is_some() || matches!(event, CacheEvent::Added { .. }) {
                running.next = order;
            }
        } else if let Some(order) = order {
            self.start(task.to_owned(), order);
        }
    }

    fn start(&mut self, task: String, order: Order) {
        let (wanted, recall) = oneshot::channel();
        let wanted = (!order.is_stop).then_some(wanted);
        self.running
            .insert(task.clone(), Running { wanted, next: None });
        let membership = Arc::clone(&self.membership);
        let tenure = async move {
            Tenure::new(&membership, &task)
                .run(order.czxid, recall)
                .await?;
            Ok(task)
        };
        self.tenures.push(tenure.boxed());
    }
}
