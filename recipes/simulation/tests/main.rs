//! Simulations that must pass, and simulations that must fail with a useful report.
#![allow(
    clippy::expect_used,
    reason = "test support: a failed step should fail the test at that location"
)]

mod kinds;
mod mistakes;
mod probes;
mod rules;
mod schedules;

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_simulation::{Setup, Simulation};

/// Returns the report of a test that fails within `seeds` seeds.
fn failure(seeds: u64, test: impl Fn(&mut Setup)) -> String {
    failure_of(&Simulation::new().seeds(seeds), test)
}

/// Returns the report of a test that fails in `simulation`.
fn failure_of(simulation: &Simulation, test: impl Fn(&mut Setup)) -> String {
    let check = || simulation.check(test);
    let panic = catch_unwind(AssertUnwindSafe(check)).expect_err("nothing is found");
    *panic.downcast::<String>().expect("a panic with a text")
}
