//! Server ids.

use std::fmt;

/// The id of a server, from its `myid` file.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServerId(pub i64);

impl From<i64> for ServerId {
    fn from(id: i64) -> Self {
        ServerId(id)
    }
}

impl From<ServerId> for i64 {
    fn from(id: ServerId) -> Self {
        id.0
    }
}

impl PartialEq<i64> for ServerId {
    fn eq(&self, id: &i64) -> bool {
        self.0 == *id
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
