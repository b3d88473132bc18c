//! Machinery that the recipes share. Nothing here depends on a recipe.

pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod batch_read;
pub(crate) mod batches;
pub(crate) mod child_names;
pub(crate) mod deletion;
pub(crate) mod env;
pub(crate) mod future_set;
pub(crate) mod handover;
pub(crate) mod hold;
pub(crate) mod if_version;
pub(crate) mod metrics;
pub(crate) mod node_watch;
pub(crate) mod optional;
pub(crate) mod paths;
pub(crate) mod poll_watchdog;
pub(crate) mod protect;
pub(crate) mod role;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod shared_listing;
pub(crate) mod stored;
pub(crate) mod succession;
pub(crate) mod timeout;
pub(crate) mod wait_queue;
pub(crate) mod watched_read;
