//! Connection settings, connection diagnostics and four-letter-word probes.

mod jaas;
mod java_settings;
mod java_stores;
pub(crate) mod load;
pub(crate) mod load_reader;
pub(crate) mod lookup;
pub(crate) mod probe;
pub(crate) mod profile;
pub(crate) mod sample;
pub(crate) mod secure;
pub(crate) mod wait;
