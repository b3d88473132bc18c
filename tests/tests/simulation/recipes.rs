//! Runs one seed of each scenario of the recipe simulator. To run more, use
//! `cargo run --profile simulation --example simulate-recipes`.
//!
//! `QUORATE_SIMULATION_SEEDS` sets the number of seeds.

use quorate_tests::recipe_simulation::run;
use quorate_tests::recipe_simulation::scenarios::RECIPES;
use quorate_tests::setup::number;

#[test]
fn two_runs_of_a_seed_pass_and_are_the_same() {
    for recipe in RECIPES {
        for seed in 0..number("QUORATE_SIMULATION_SEEDS").unwrap_or(1) {
            let (first, second) = (run(recipe, None, seed, true), run(recipe, None, seed, true));
            assert_eq!(
                first.violation, None,
                "replay: cargo run --profile simulation -p quorate-tests --example simulate-recipes -- \
                 --recipe {} --seed {seed}",
                recipe.name
            );
            assert!(
                first.trace == second.trace,
                "{}, seed {seed}: {:?}",
                recipe.name,
                first
                    .trace
                    .iter()
                    .zip(&second.trace)
                    .find(|(first, second)| first != second)
            );
            assert_eq!(first.hash, second.hash);
        }
    }
}
