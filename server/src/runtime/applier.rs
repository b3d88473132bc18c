//! The thread that applies committed transactions.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use super::shutdown::StopOnDrop;
use crate::error::ServerError;
use crate::log_relay;
use crate::pipeline::Service;

/// Starts the applier thread, which exits when the service stops.
pub(crate) fn start_applier(service: &Arc<Service>) -> Result<JoinHandle<()>, ServerError> {
    let service = Arc::clone(service);
    let end = StopOnDrop::new(Arc::clone(&service));
    thread::Builder::new()
        .name("applier".to_owned())
        .spawn(log_relay::inherit(move || {
            let mut end = end;
            end.cause = service.apply_queue.run();
        }))
        .map_err(ServerError::Thread)
}
