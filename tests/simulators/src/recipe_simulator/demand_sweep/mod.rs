//! Measures the recipes that have a wait queue under demand below and far above their capacity.
//! Each combination is a [`Cell`], and one simulated run.
//!
//! Also measures the demand that every recipe puts on the ensemble: in a [`Burst`] of calls, and
//! while [`Idle`] during a fault.

mod burst;
mod cell;
mod cost;
mod idle;
mod model;
mod participant;
mod resource;
mod service;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use quorate_recipes::Error;
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use tokio::time::{Instant, sleep};

use super::script::run_script;
pub use burst::{BURSTS, Burst, HERD};
pub use cell::{Callers, Cell};
pub use cost::Cost;
pub use idle::Idle;
pub use resource::{Grant, Resource};
use service::Service;

const PAUSE: Duration = Duration::from_secs(3);
/// The period over which grants are counted. The first follows the warm-up and the pause directly.
const WINDOW: Duration = Duration::from_secs(4);

/// What the callers of a cell see.
#[derive(Debug, Clone, Copy)]
pub struct Figures {
    /// The grants in the worst window, as a share of the capacity.
    pub granted: f64,
    /// The longest time by which a call exceeded its timeout.
    pub lateness: Duration,
}

/// Returns the grants per second of a resource that always has waiters, none of which times out.
pub fn capacity(resource: Resource, seed: u64) -> Checked<f64> {
    const WARM_UP: Duration = Duration::from_secs(2);
    const DURATION: Duration = Duration::from_secs(12);
    run_script(seed, (), async move |host| {
        let service = Service::start(host, resource, DURATION, 3).await?;
        let start = Instant::now();
        service.serve_loops(20, DURATION).await?;
        let model = lock(&service.model);
        Ok(model.rate(start + WARM_UP..start + DURATION))
    })
}

/// Runs a cell. Fails if a call breaks mutual exclusion, FIFO order or its timeout, or leaves a
/// znode. The caller compares the figures with the [goal](Cell::goal).
pub fn measure(cell: Cell, capacity: f64, seed: u64) -> Checked<Figures> {
    run_script(seed, (), async move |host| {
        let service = Service::start(host, cell.resource, cell.timeout, cell.sessions).await?;
        let pause = PAUSE * u32::from(cell.has_pause);
        let duration = cell.warm_up() + pause + WINDOW * cell.windows();
        let demand = serve(&service, cell, cell.load * capacity, duration);
        let (served, rate) = join(demand, lowest_rate(&service, cell)).await;
        served?;
        host.world.check(service.check_cleanup().await);
        Ok(Figures {
            granted: rate / capacity,
            lateness: lock(&service.model).lateness,
        })
    })
}

/// Serves a demand of `rate` requests per second.
async fn serve(
    service: &Arc<Service>,
    cell: Cell,
    rate: f64,
    duration: Duration,
) -> Result<(), Error> {
    match cell.callers {
        Callers::Arrivals => service.serve_arrivals(rate, 1, duration).await,
        Callers::Retries => service.serve_arrivals(rate, 5, duration).await,
        Callers::Loops => {
            let callers = rate * cell.timeout.as_secs_f64();
            service.serve_loops(callers.ceil() as usize, duration).await
        }
    }
}

/// Injects the cell's pause, and returns the grants per second in the worst window after it.
async fn lowest_rate(service: &Service, cell: Cell) -> f64 {
    sleep(cell.warm_up()).await;
    if cell.has_pause {
        service.pause(PAUSE);
        sleep(PAUSE).await;
    }
    let mut lowest = f64::INFINITY;
    for _ in 0..cell.windows() {
        let start = Instant::now();
        sleep(WINDOW).await;
        lowest = lowest.min(lock(&service.model).rate(start..start + WINDOW));
    }
    lowest
}
