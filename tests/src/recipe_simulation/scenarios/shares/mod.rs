//! Resources distributed among processes: each has at most one owner at a time, and eventually has
//! one.

mod clusters;
mod handlers;
mod model;
mod partitions;
mod sick_workers;

use clusters::Clusters;
use handlers::Handlers;
use partitions::Partitions;
use sick_workers::SickWorkers;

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
pub(super) const SICK_WORKERS: Recipe = Recipe {
    name: "coordination-sick",
    bypasses: &[],
    make: |_| SickWorkers::scenario(),
};

const PATH: &str = "/shares";
const THINGS: [&str; 4] = ["a", "b", "c", "d"];
