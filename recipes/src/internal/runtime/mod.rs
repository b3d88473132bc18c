//! Background tasks, retries, timeouts and clocks.

pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod batches;
pub(crate) mod env;
pub(crate) mod exit;
pub(crate) mod future_set;
pub(crate) mod panics;
pub(crate) mod progress;
pub(crate) mod timeout;

/// A large future. The body of an `async fn` is compiled again in each crate that awaits it, but
/// that of a plain function which returns this type is compiled only here.
pub(crate) type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;
