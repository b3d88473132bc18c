//! Background tasks, retries, timeouts and clocks.

pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod batches;
pub(crate) mod env;
pub(crate) mod future_set;
pub(crate) mod timeout;
