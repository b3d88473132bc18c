//! Watches: the handles that applications hold, and the registry that delivers events to them.

pub(crate) mod baseline;
pub(crate) mod cursor;
pub(crate) mod event;
pub(crate) mod handles;
pub(crate) mod mailbox;
pub(crate) mod registry;
