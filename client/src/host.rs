//! The runtime of a client's tasks.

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
        match self {
            Host::Runtime(runtime) => drop(runtime.spawn(future)),
            #[cfg(feature = "simulation")]
            Host::Simulated(world) => world.spawn(Box::pin(future)),
        }
    }
}
