//! The goals for recipes under too much demand, on single cells of its sweep, and all limits on
//! their cost to the ensemble.

use std::fmt::Display;

use quorate_simulation::Checked;
use quorate_simulators::recipe_simulator::demand_sweep::{
    BURSTS, Callers, Cell, Cost, HERD, Idle, Resource, capacity, measure,
};

/// Checks the cell with these properties and the fewest sessions.
fn check(resource: Resource, callers: Callers, load: f64, has_pause: bool) {
    let is_wanted =
        |it: &Cell| it.callers == callers && it.load == load && it.has_pause == has_pause;
    let Some(cell) = Cell::all(resource).into_iter().find(is_wanted) else {
        panic!("the sweep has no such cell");
    };
    let outcome = capacity(resource, 0).and_then(|capacity| measure(cell, capacity, 0));
    let figures = outcome.unwrap_or_else(|violation| panic!("{cell}: {violation}"));
    assert!(figures.granted >= cell.goal(), "{cell}: {figures:?}");
}

#[test]
fn lock_keeps_granting_at_five_times_its_capacity() {
    check(Resource::Lock, Callers::Arrivals, 5.0, false);
}

#[test]
fn lock_recovers_from_a_pause_despite_retries() {
    check(Resource::Lock, Callers::Retries, 0.7, true);
}

#[test]
fn election_has_leaders_among_candidates_that_retry_a_short_timeout() {
    check(Resource::Election, Callers::Loops, 2.0, false);
}

#[test]
fn semaphore_keeps_granting_at_twice_its_capacity() {
    check(Resource::Semaphore(10), Callers::Arrivals, 2.0, false);
}

#[test]
fn multi_lock_keeps_granting_at_twice_its_capacity() {
    check(Resource::MultiLock, Callers::Arrivals, 2.0, false);
}

#[test]
fn calls_cost_the_same_in_any_burst() {
    assert_acceptable(BURSTS.iter().map(|burst| (burst, burst.measure(0))));
}

#[test]
#[should_panic(expected = "requests per call")]
fn sweep_detects_the_herd_effect_of_a_simple_lock() {
    assert_acceptable([(HERD, HERD.measure(0))]);
}

#[test]
fn idle_participants_add_little_load_during_a_fault() {
    assert_acceptable(Idle::all().iter().map(|idle| (idle, idle.measure(0))));
}

/// Fails with all costs that exceed their limits.
fn assert_acceptable(rows: impl IntoIterator<Item = (impl Display, Checked<Vec<Cost>>)>) {
    let mut failures = Vec::new();
    for (name, costs) in rows {
        let costs = costs.unwrap_or_else(|violation| panic!("{name}: {violation}"));
        let excessive = costs.iter().filter(|cost| !cost.is_acceptable());
        failures.extend(excessive.map(|cost| format!("{name}: {cost}")));
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
