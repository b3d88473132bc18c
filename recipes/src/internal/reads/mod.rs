//! Reads and watches that miss no change.

pub(crate) mod batch_read;
pub(crate) mod child_names;
pub(crate) mod node_values;
pub(crate) mod node_watch;
pub(crate) mod optional;
pub(crate) mod restored;
pub(crate) mod shared_listing;

pub(crate) mod watched_read;
