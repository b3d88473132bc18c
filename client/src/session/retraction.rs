//! Taking back a request that is still queued.

use std::sync::{Arc, OnceLock};

/// Decides the race between a caller that takes its requests back and the session task that sends
/// them. The first decision holds for all requests that share this value.
#[derive(Debug, Clone, Default)]
pub struct Retraction(Arc<OnceLock<Decision>>);

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Sent,
    Retracted,
}

impl Retraction {
    /// Returns `true` if none of the requests has been sent, in which case none ever will be.
    pub fn try_retract(&self) -> bool {
        *self.0.get_or_init(|| Decision::Retracted) == Decision::Retracted
    }

    /// Returns `true` if a request may be sent, in which case it can no longer be retracted.
    pub(crate) fn try_send(&self) -> bool {
        *self.0.get_or_init(|| Decision::Sent) == Decision::Sent
    }

    pub(crate) fn is_retracted(&self) -> bool {
        self.0.get() == Some(&Decision::Retracted)
    }
}
