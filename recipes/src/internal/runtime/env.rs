//! What simulations replace: unique ids, the name of the process, wall-clock time and runtimes.

use std::time::SystemTime;

use quorate_client::Client;
use tokio::runtime::Handle;
use uuid::Uuid;

/// Returns a unique id.
pub(crate) fn unique(client: &Client) -> Uuid {
    #[cfg(feature = "simulation")]
    if let Some(world) = client.world() {
        return Uuid::from_u128(world.unique());
    }
    let _ = client;
    Uuid::new_v4()
}

/// Returns `HOST:PID`, or nothing in a simulation, whose trace must not depend on the process.
pub fn process_name(client: &Client) -> &'static str {
    #[cfg(feature = "simulation")]
    if client.world().is_some() {
        return "";
    }
    let _ = client;
    quorate_client::__private::process_name()
}

/// Returns the wall-clock time: [`SystemTime::now`], or the simulated clock if `client` runs in
/// `quorate-simulation`. Like a real clock, that one can jump.
pub fn now(client: &Client) -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Some(world) = client.world() {
        return world.now();
    }
    let _ = client;
    SystemTime::now()
}

/// Spawns a future on `runtime`, or else on the client's.
pub(crate) fn spawn_on(
    client: &Client,
    runtime: Option<&Handle>,
    future: impl Future<Output = ()> + Send + 'static,
) {
    #[cfg(feature = "simulation")]
    let runtime = runtime.filter(|_| client.world().is_none());
    match runtime {
        Some(runtime) => drop(runtime.spawn(future)),
        None => client.spawn(future),
    }
}
