//! The state that a worker's handles share with its background task.

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tokio::sync::{Notify, watch};

use super::handler::Delivery;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Controls {
    pub(super) delivery: watch::Sender<Delivery>,
    /// The time that a task may take to open, and to close.
    pub(super) deadline: Duration,
    /// The number of tasks that have missed the deadline while closing.
    pub(super) overdue: AtomicUsize,
    pub(super) leave: Notify,
    /// The number of tasks that the worker has not returned.
    pub(super) assigned: watch::Sender<usize>,
}

impl Controls {
    /// Lets tasks open without a handler, unless there is one.
    pub(super) fn default_to_listing(&self) {
        self.delivery.send_if_modified(|delivery| {
            let is_undecided = matches!(delivery, Delivery::Undecided);
            if is_undecided {
                *delivery = Delivery::Listing;
            }
            is_undecided
        });
    }
}
