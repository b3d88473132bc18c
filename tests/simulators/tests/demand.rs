//! The goals for recipes under too much demand, on single cells of its sweep.

use quorate_simulators::recipe_simulator::demand_sweep::{
    Callers, Cell, Resource, capacity, measure,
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
