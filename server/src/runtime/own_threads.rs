//! The Tokio runtime of a server that runs inside an application.

use std::io;
use std::num::NonZero;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::log_relay;

/// The server shares the machine with the application.
const MAX_WORKERS: usize = 4;

/// A runtime that can be dropped anywhere, even by its own tasks.
#[derive(Debug)]
pub(crate) struct OwnThreads {
    handle: Handle,
    runtime: Option<Box<Runtime>>,
}

impl OwnThreads {
    /// Starts the threads. Other servers depend on a member, so its log must not block it.
    pub(crate) fn start(is_member: bool) -> io::Result<Self> {
        let cores = available_parallelism().map_or(1, NonZero::get);
        // Without an explicit number, Tokio would read it from the environment.
        let runtime = Builder::new_multi_thread()
            .worker_threads(cores.min(MAX_WORKERS))
            .thread_name("quorate-worker")
            .on_thread_start(move || {
                if is_member {
                    log_relay::attach();
                }
            })
            .enable_all()
            .build()?;
        Ok(OwnThreads {
            handle: runtime.handle().clone(),
            runtime: Some(Box::new(runtime)),
        })
    }

    /// Runs a task that owns the threads, so that they outlive it even if the caller does not wait.
    pub(crate) fn run<F>(self, task: F) -> tokio::task::JoinHandle<(F::Output, Self)>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.handle.clone().spawn(async {
            let output = task.await;
            // The application may exit as soon as it has the output.
            log_relay::flush().await;
            (output, self)
        })
    }
}

impl Drop for OwnThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
