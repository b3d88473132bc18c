//! The workers of a client, which a replica flushes before it closes that client.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_client::Client;

use super::controls::Controls;
use super::handler::Delivery;

/// A client's attachment that lists its workers.
#[derive(Default)]
struct Registry(Mutex<Vec<Weak<Controls>>>);

/// Adds a worker to those of `client`.
pub(super) fn register(client: &Client, controls: &Arc<Controls>) {
    let registry = client.attachment::<Registry>();
    let mut workers = registry.0.lock();
    workers.retain(|worker| worker.strong_count() > 0);
    workers.push(Arc::downgrade(controls));
}

/// Returns whether a worker of `client` is running a handler.
pub(crate) fn has_running_handlers(client: &Client) -> bool {
    workers(client).iter().any(|it| !it.serving.is_closed())
}

/// Recalls the tasks of all workers of `client`, and waits for their handlers. The workers do not
/// leave, so the close that follows still waits for the clones of their tasks.
pub(crate) async fn flush_workers(client: &Client) {
    let workers = workers(client);
    for worker in &workers {
        worker.delivery.send_if_modified(|delivery| {
            let is_serving = matches!(delivery, Delivery::Handler(_));
            if is_serving {
                *delivery = Delivery::Restarting;
            }
            is_serving
        });
    }
    for worker in &workers {
        worker.serving.closed().await;
    }
}

fn workers(client: &Client) -> Vec<Arc<Controls>> {
    let registry = client.attachment::<Registry>();
    let workers = registry.0.lock();
    workers.iter().filter_map(Weak::upgrade).collect()
}
