//! What a server records for its operators.

pub(super) mod audit;
pub(crate) mod disk_usage;
pub(super) mod hosts;
pub(crate) mod load;
pub(crate) mod metrics;
pub(super) mod stats;
pub(super) mod telemetry;
