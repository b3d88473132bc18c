//! A semaphore waiter's turn to take permits.

use futures::future::OptionFuture;
use quorate_client::Error as ClientError;

use crate::guard::Guard;
use crate::internal::grants::role::Role;
use crate::internal::grants::wait_queue::WaitQueue;
use crate::internal::settings::Settings;
use crate::internal::writes::path_creation::CreatePath;
use crate::internal::writes::protect::{NodeSpec, Protected};

/// The exclusive right to add permits.
pub(super) struct Turn {
    pub(super) guard: Guard,
    /// The number of permits, if they have been counted in this turn.
    pub(super) taken: Option<usize>,
    /// When to create the parent of the permits.
    pub(super) create_path: CreatePath,
}

/// Creates the znodes of `number` permits if the turn still exists. The same transaction ends the
/// turn, so that the next waiter proceeds after one commit.
pub(super) async fn create_in_turn(
    node_spec: NodeSpec<'_>,
    number: usize,
    turn: &Guard,
) -> Result<Option<Vec<Protected>>, ClientError> {
    let create_after = |first| {
        let planned = (0..number).map(|_| node_spec.plan()).collect();
        Protected::create_all(node_spec, planned, first)
    };
    let plain = node_spec.client.transaction();
    // A turn that was confirmed after a reconnect is watched, and would report its deletion as a loss.
    if turn.hold.is_watched() {
        return create_after(plain.check(turn.node(), None)).await;
    }
    let announced = OptionFuture::from(turn.hold.announced_release().map(create_after));
    let created = match announced.await {
        // A quota or an ACL may reject only the announcement.
        None | Some(Err(ClientError::Transaction { .. })) => {
            create_after(plain.delete(turn.node(), None)).await?
        }
        Some(created) => created?,
    };
    Ok(created.inspect(|_| turn.mark_deleted()))
}

/// Returns the queue that orders waiters. Only its first contender takes permits.
pub(super) fn turn_queue(turns: &Settings) -> WaitQueue<'_> {
    WaitQueue {
        spec: turns.node_spec(turns.layout.lock()),
        role: Role::Turn,
    }
}
