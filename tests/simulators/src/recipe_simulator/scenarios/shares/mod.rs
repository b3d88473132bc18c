//! Resources distributed among processes: each has at most one owner at a time, and eventually has
//! one.

mod aftermath;
mod clusters;
mod handlers;
mod model;
mod partitions;
mod restrictions;
mod sick_workers;
mod splits;
mod trial;

use quorate_recipes::Error;
use quorate_recipes::coordination::{Cause, Cluster, Failure};
use quorate_simulation::world::Host;

use clusters::Clusters;
use handlers::Handlers;
use partitions::Partitions;
use sick_workers::SickWorkers;
use splits::Splits;

use super::Recipe;

pub(super) const PARTITIONER: Recipe = Recipe {
    name: "partitioner",
    bypasses: &["takes-everything"],
    make: |bypass| Partitions::scenario(bypass, THINGS.len()),
};
pub(super) const ROLLOUT: Recipe = Recipe {
    name: "partitioner-rollout",
    bypasses: &[],
    make: |bypass| Partitions::scenario(bypass, 2),
};
pub(super) const COORDINATION: Recipe = Recipe {
    name: "coordination",
    bypasses: &["serves-on"],
    make: Clusters::scenario,
};
pub(super) const HANDLERS: Recipe = Recipe {
    name: "coordination-serve",
    bypasses: &[],
    make: Handlers::scenario,
};
pub(super) const SPLITS: Recipe = Recipe {
    name: "coordination-split",
    bypasses: &[],
    make: |_| Splits::scenario(),
};
pub(super) const SICK_WORKERS: Recipe = Recipe {
    name: "coordination-sick",
    bypasses: &[],
    make: |_| SickWorkers::scenario(),
};
pub(super) const PROBATION: Recipe = Recipe {
    name: "coordination-probation",
    bypasses: &[],
    make: |_| SickWorkers::reaching_probation(),
};

const PATH: &str = "/shares";
const THINGS: [&str; 4] = ["a", "b", "c", "d"];

/// Returns whether this path exists below [`PATH`].
fn exists(host: &Host, path: &str) -> bool {
    host.truth(|tree| tree.get(&format!("{PATH}/{path}")).is_some())
}

/// Ends the long backoffs that the crashes have caused, as an operator would.
async fn end_backoffs(cluster: &Cluster) -> Result<(), Error> {
    let overview = cluster.overview().await?;
    for (id, _) in overview.backoffs.iter().filter(|(_, it)| it.crashes > 1) {
        match cluster.undrain_worker(id).await {
            Err(Error::NotFound { .. }) => {}
            ended => ended?,
        }
    }
    for (name, task) in &overview.tasks {
        // A task that is blamed repeatedly waits, and then stays on its new worker for two minutes.
        let is_blamed =
            |it: &Failure| it.attempts > 1 && matches!(it.cause(), Cause::Crash | Cause::Poison);
        if task.failure.as_ref().is_some_and(is_blamed) {
            cluster.remove_task(name).await?;
        }
    }
    Ok(())
}
