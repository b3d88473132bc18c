//! The breadth-first search, which finds a shortest execution that breaks a property.

use std::collections::{HashSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use foldhash::fast::FixedState;

use crate::moves::{self, Move};
use crate::properties::Violation;
use crate::scenario::Scenario;
use crate::table::fingerprint;
use crate::trace;
use crate::world::{Context, World};

/// A search that exceeds either limit fails, rather than exhaust the memory.
const MAX_WORLDS: usize = 40_000_000;
const MAX_SERVER_STATES: usize = 300_000;

/// How the search first reached a world.
#[derive(Clone, Copy)]
struct Origin {
    /// The number of the previous world. The first world has the number 0.
    parent: u32,
    /// The index of the move among those that were enabled.
    choice: u8,
}

/// Visits every world of a scenario. Panics unless all properties hold, the search is complete, and
/// it has reached the scenario's milestones.
#[expect(clippy::print_stdout, reason = "the size of a search is its result")]
pub(crate) fn verify(scenario: &Scenario) {
    let started = Instant::now();
    let mut cx = Context::new(scenario);
    let worlds = explore(scenario, &mut cx);
    println!(
        "{worlds} states, {} states of single servers, {:.1?}",
        cx.catalog.server_states(),
        started.elapsed()
    );
    for milestone in scenario.milestones {
        let is_reached = cx.coverage.contains(*milestone);
        assert!(is_reached, "no execution reaches {milestone:?}");
    }
}

/// Returns the number of worlds.
fn explore(scenario: &Scenario, cx: &mut Context) -> usize {
    let first = World::new(scenario, cx).unwrap_or_else(|it| panic!("at the start: {it}"));
    let mut visited: HashSet<u64, FixedState> = HashSet::default();
    visited.insert(fingerprint(&first));
    // The origin of world `n` is at `n - 1`.
    let mut origins = Vec::new();
    let mut frontier = VecDeque::from([(0, first.clone())]);
    while let Some((parent, world)) = frontier.pop_front() {
        for (choice, chosen) in (0..).zip(moves::enabled(&world, cx)) {
            let origin = Origin { parent, choice };
            let mut next = world.clone();
            if let Err(violation) = try_move(&mut next, chosen, cx) {
                let trace = trace::describe(first, &path_to(origin, &origins), cx);
                panic!("violation: {violation}\n{trace}");
            }
            if visited.insert(fingerprint(&next)) {
                origins.push(origin);
                frontier.push_back((origins.len() as u32, next));
            }
        }
        let server_states = cx.catalog.server_states();
        assert!(
            visited.len() <= MAX_WORLDS && server_states <= MAX_SERVER_STATES,
            "the search is incomplete after {} states, and {server_states} states of single \
             servers; tighten its bounds",
            visited.len()
        );
    }
    visited.len()
}

fn try_move(world: &mut World, chosen: Move, cx: &mut Context) -> Result<(), Violation> {
    catch_unwind(AssertUnwindSafe(|| world.apply(chosen, cx))).unwrap_or(Err(Violation::Panic))
}

/// Returns the choices that lead from the first world up to and including `last`.
fn path_to(last: Origin, origins: &[Origin]) -> Vec<usize> {
    let previous = |origin: &Origin| Some(origins[origin.parent.checked_sub(1)? as usize]);
    let backwards = std::iter::successors(Some(last), previous);
    let mut path: Vec<usize> = backwards.map(|origin| origin.choice.into()).collect();
    path.reverse();
    path
}
