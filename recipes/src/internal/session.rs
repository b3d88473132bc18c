//! Checks of the client's current session.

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
