//! Checks of the client's current session.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::{Client, Error, SessionId, Stat, State};

/// Fails if the connected server is read-only, instead of waiting for another one.
pub(crate) fn require_writable(client: &Client, path: &str) -> Result<(), Error> {
    match client.state() {
        State::ConnectedReadOnly => Err(Error::ReadOnly { path: path.into() }),
        _ => Ok(()),
    }
}

/// Returns whether the znode belongs to this session.
pub(crate) fn is_own(client: &Client, stat: &Stat) -> bool {
    client.session().map(|it| it.id()) == Some(SessionId(stat.ephemeral_owner))
}

/// Whether the program is stopping as planned, and is about to close its client.
#[derive(Default)]
struct PlannedStop(AtomicBool);

/// Declares a planned stop. The caller must close the client next, which ends its workers.
pub(crate) fn plan_stop(client: &Client) {
    let planned = client.attachment::<PlannedStop>();
    planned.0.store(true, Ordering::Relaxed);
}

/// Returns whether the program has declared a planned stop.
pub(crate) fn is_stop_planned(client: &Client) -> bool {
    client.attachment::<PlannedStop>().0.load(Ordering::Relaxed)
}
