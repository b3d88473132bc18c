//! The runtime of a client's tasks.

use futures::future::BoxFuture;
use tokio::runtime::Handle;

/// Where tasks run.
#[derive(Debug, Clone)]
pub(crate) enum Host {
    Runtime(Handle),
    #[cfg(feature = "simulation")]
    Simulated(std::sync::Arc<dyn crate::simulation::World>),
}

impl Host {
    /// Spawns a future in the background.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        // Tokio's task code is compiled anew for each type of future, so all tasks share one type.
        let future: BoxFuture<'static, ()> = Box::pin(future);
        match self {
            Host::Runtime(runtime) => drop(runtime.spawn(future)),
            #[cfg(feature = "simulation")]
            Host::Simulated(world) => world.spawn(future),
        }
    }
}
