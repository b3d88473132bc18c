//! Fail-stop guards: the server stops when a critical thread or task exits.

use std::pin::Pin;
use std::sync::Arc;
use std::thread;

use crate::error::ServerError;
use crate::pipeline::Service;

/// Stops the server when it is dropped, also by a panic.
pub(crate) struct StopOnDrop {
    service: Arc<Service>,
    pub(crate) cause: Option<ServerError>,
}

impl StopOnDrop {
    pub(crate) fn new(service: Arc<Service>) -> Self {
        StopOnDrop {
            service,
            cause: Some(ServerError::Panicked),
        }
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(cause) = &self.cause {
            tracing::error!(error = %cause, "stopping the server after a fatal error");
        }
        self.service.stopped(self.cause.take());
    }
}

/// Stops the server if it is dropped by a panic, which may have left shared state inconsistent.
pub(crate) struct StopOnPanic(pub(crate) Arc<Service>);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            drop(StopOnDrop::new(Arc::clone(&self.0)));
        }
    }
}

/// Runs a critical task: if it panics, the server stops.
pub(crate) fn stop_on_panic(
    service: Arc<Service>,
    task: impl Future<Output = ()> + Send + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    // Tokio's task code is compiled anew for each type of future, so these tasks share one type.
    Box::pin(async move {
        let _end = StopOnPanic(service);
        task.await;
    })
}
