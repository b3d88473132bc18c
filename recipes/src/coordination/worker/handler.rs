//! Runs the application's handler for a task, and reports how it ended.

use std::fmt;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::served_task::ServedTask;
use crate::internal::runtime::env::spawn_on;
use crate::internal::runtime::panics::describe;

/// How a worker passes its tasks to the application.
#[derive(Debug, Clone, Default)]
pub(super) enum Delivery {
    Handler(Handler),
    /// The worker is shutting down: it closes its tasks, and returns them.
    #[default]
    Leaving,
    /// Like `Leaving`, but the tasks remain assigned, and so wait for the next process.
    Restarting,
}

pub(super) type Outcome = Result<(), String>;

/// The argument of [`Worker::start`](super::Worker::start).
#[derive(Clone)]
pub(super) struct Handler {
    call: Arc<dyn Fn(ServedTask) -> BoxFuture<'static, Outcome> + Send + Sync>,
    /// `None` selects the client's runtime.
    runtime: Option<Handle>,
}

impl Handler {
    pub(super) fn new<H, F, E>(handler: H, runtime: Option<Handle>) -> Self
    where
        H: FnOnce(ServedTask) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        Handler {
            runtime,
            call: Arc::new(move |task| {
                let serving = handler.clone()(task);
                async move { serving.await.map_err(|error| format!("{error:#}")) }.boxed()
            }),
        }
    }

    /// Spawns the handler, and returns its outcome; `None` if its runtime has shut down. Dropping the
    /// result cancels the handler.
    pub(super) fn spawn(self, task: ServedTask) -> impl Future<Output = Option<Outcome>> + Send {
        let (mut finished, outcome) = oneshot::channel();
        let worker = Arc::clone(&task.grant.worker);
        let client = worker.client().clone();
        let user = task.clone();
        let mut serving = async move { (self.call)(task).await }.boxed();
        let guarded = poll_fn(move |cx| {
            // In a paused or starved process, the handler may be due before the cancellation is.
            if worker.state().is_lost() {
                return Poll::Pending;
            }
            serving.poll_unpin(cx)
        });
        let caught = AssertUnwindSafe(guarded)
            .catch_unwind()
            .map(|result| result.unwrap_or_else(|panic| Err(describe("the handler", &*panic))));
        spawn_on(&client, self.runtime.as_ref(), async move {
            tokio::select! {
                biased;
                () = finished.closed() => {}
                outcome = caught => drop(finished.send(outcome)),
            }
            // A cancelled handler that blocks its thread keeps the task until it yields.
            drop(user);
        });
        outcome.map(Result::ok)
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handler").finish_non_exhaustive()
    }
}
