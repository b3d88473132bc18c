//! Runs a few seeds of each simulator. `QUORATE_SIMULATION_SEEDS` sets their number, and the
//! programs `simulate` and `simulate-recipes` run many in parallel.

use std::thread;

use quorate_simulators::ensemble_simulator::{self, plan::Severity::Severe};
use quorate_simulators::recipe_simulator;
use quorate_simulators::recipe_simulator::scenarios::{RECIPES, Recipe};
use quorate_testkit::env_number;

#[test]
fn ensemble_seeds_show_no_violation() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(4) {
        let outcome = ensemble_simulator::run(seed, Severe, None, false);
        assert_eq!(
            outcome.violation, None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed}"
        );
    }
}

#[test]
fn recipe_seeds_show_no_violation() {
    thread::scope(|scope| {
        for recipe in RECIPES {
            scope.spawn(move || run_seeds_of(recipe));
        }
    });
}

fn run_seeds_of(recipe: &Recipe) {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(1) {
        assert_eq!(
            recipe_simulator::run(recipe, None, seed, false).violation,
            None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate-recipes -- \
             --recipe {} --seed {seed}",
            recipe.name
        );
    }
}
