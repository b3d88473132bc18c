//! The ensemble simulator with each kind of plan, with seeds that have found bugs, and with mutants.
//!
//! `QUORATE_SIMULATION_SEEDS` sets the number of seeds.

use quorate_simulators::ensemble_simulator::member_bug::MemberBug;
use quorate_simulators::ensemble_simulator::pipeline_bug::PipelineBug;
use quorate_simulators::ensemble_simulator::plan::Severity::{Lasting, Mild, Severe, Steady};
use quorate_simulators::ensemble_simulator::{Mutant, operator, run};
use quorate_testkit::env_number;

#[test]
fn mild_faults_harm_no_client() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(4) {
        let outcome = run(seed, Mild, None, false);
        assert_eq!(
            outcome.violation, None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed} --mild"
        );
    }
}

#[test]
fn clients_leave_a_partitioned_server_in_time() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(2) {
        // These are the seeds for which `simulate` draws such a plan.
        let seed = 10 * seed + 9;
        assert_eq!(
            run(seed, Lasting, None, false).violation,
            None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed}"
        );
    }
}

#[test]
fn operator_plans_show_no_violation_and_are_reproducible() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(2) {
        let outcome = operator::run(seed, true);
        assert_eq!(
            outcome.violation, None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed} --operator"
        );
        assert_eq!(outcome.hash, operator::run(seed, true).hash, "seed {seed}");
    }
}

#[test]
fn deploys_of_replicas_show_no_violation() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(4) {
        assert_eq!(
            operator::run_deploys(seed, false).violation,
            None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed} --operator --deploys"
        );
    }
}

#[test]
fn membership_changes_show_no_violation() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(4) {
        assert_eq!(
            operator::run_membership(seed, None, false).violation,
            None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed} --operator --membership"
        );
    }
}

#[test]
fn any_lines_show_no_violation() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(10) {
        assert_eq!(
            operator::run_edits(seed, None, false).violation,
            None,
            "replay: cargo run --profile simulation -p quorate-simulators --bin simulate -- --seed {seed} --operator --edits"
        );
    }
}

/// The leader commits its lines while a server with default settings is still synchronizing.
#[test]
fn late_learner_stores_the_first_membership() {
    assert_eq!(operator::run_edits(1_025, None, false).violation, None);
}

/// A joining server is killed before its first synchronization, and then loses its `server` lines.
#[test]
fn joining_server_does_not_start_standalone() {
    let outcome = operator::run_edits(1_799_154_318_583, None, false);
    assert_eq!(outcome.violation, None);
}

/// The best candidate lacks `reconfigEnabled`, and has missed the commit of a `reconfig`.
#[test]
fn candidate_learns_a_missed_reconfig_from_a_vote() {
    let outcome = operator::run_edits(1_799_154_326_155, None, false);
    assert_eq!(outcome.violation, None);
}

/// A server that has listed itself as `0.0.0.0` gets the lines of a pending `reconfig` to it alone.
#[test]
fn lines_of_a_pending_reconfig_are_not_those_of_a_copy() {
    let outcome = operator::run_edits(1_799_154_342_775, None, false);
    assert_eq!(outcome.violation, None);
}

/// A server with `0.0.0.0` in its edited lines crashes during its own `reconfig`.
#[test]
fn wildcard_server_accepts_its_own_pending_reconfig() {
    let outcome = operator::run_edits(7_100_004_730, None, false);
    assert_eq!(outcome.violation, None);
}

/// A server with data, which is no candidate, answers each vote of an empty server by relaying it.
#[test]
fn outranked_server_restarts_its_election_only_once() {
    let outcome = operator::run_edits(1_799_154_370_857, None, false);
    assert_eq!(outcome.violation, None);
}

/// Removed servers keep electing a leader that has no quorum, and a current member keeps joining it.
#[test]
fn lagging_member_leaves_the_leader_of_removed_servers() {
    let outcome = operator::run_membership(1_001_465, None, false);
    assert_eq!(outcome.violation, None);
}

#[test]
fn seeds_that_found_bugs_show_no_violation() {
    for (seed, severity, scenario) in [
        (
            492,
            Severe,
            "a leader steps down while it resumes a session",
        ),
        (1310, Severe, "an elected server votes for another"),
        (458, Mild, "one follower times out on a healthy leader"),
        (
            685,
            Mild,
            "a follower rejoins a leader that has just stepped down",
        ),
    ] {
        assert_eq!(
            run(seed, severity, None, false).violation,
            None,
            "{scenario}"
        );
    }
}

#[test]
fn leader_is_not_replaced_unnecessarily() {
    assert_eq!(run(0, Steady, None, false).violation, None);
}

#[test]
fn two_runs_of_a_seed_are_the_same() {
    for seed in 0..env_number("QUORATE_SIMULATION_SEEDS").unwrap_or(1) {
        let (first, second) = (run(seed, Severe, None, true), run(seed, Severe, None, true));
        assert!(first.trace == second.trace, "seed {seed}");
        assert_eq!(first.hash, second.hash);
        assert_eq!(first.counts, second.counts);
        assert_eq!(first.counts, run(seed, Severe, None, false).counts);
    }
}

#[test]
fn mutants_are_detected() {
    // `simulate --mutants` injects all of them.
    for mutant in [
        Mutant::Member(MemberBug::CommitByMinority),
        Mutant::Pipeline(PipelineBug::ReadOvertakes),
    ] {
        let is_noticed = |seed| run(seed, Severe, Some(mutant), false).violation.is_some();
        assert!((0..200).any(is_noticed), "{mutant:?}");
    }
}

#[test]
fn forgotten_memberships_are_detected() {
    use operator::MembershipBug::{OnlyAfterChange, OnlyInZooCfg};
    for (bug, known_seed, kind) in [
        (OnlyAfterChange, 0, "lowered version"),
        // Two servers restart before the `reconfig` that adds them to a sole voter.
        (OnlyAfterChange, 55, "two leaders"),
        // An old template undoes a `reconfig`.
        (OnlyInZooCfg, 24, "wrong members"),
        (OnlyInZooCfg, 549, "lost write"),
        // Members with current lines have no version to offer to one that missed a `reconfig`.
        (OnlyInZooCfg, 37, "no leader"),
    ] {
        let violation = |seed, bug| operator::run_membership(seed, bug, false).violation;
        // The search continues if a change of the code has given the known seed another course.
        let seed = (known_seed..known_seed + 3_000)
            .find(|seed| violation(*seed, Some(bug)).is_some_and(|it| it.what.starts_with(kind)))
            .unwrap_or_else(|| panic!("no seed detects {bug:?} as {kind}"));
        assert_eq!(violation(seed, None), None, "seed {seed} without {bug:?}");
    }
}

#[test]
fn each_mistake_loses_a_write_without_its_protection() {
    for mistake in operator::Mistake::ALL {
        let violation = |seed, bug| operator::run_edits(seed, bug, false).violation;
        let loses_write = |seed: &u64| {
            let found = violation(*seed, Some(mistake.exposes()));
            found.is_some_and(|it| it.what.starts_with("lost write"))
        };
        // These seeds start without `reconfigEnabled`.
        let seeds = (0..32_000).filter(|seed| seed % 32 < 16);
        let seed = seeds
            .filter(|seed| operator::Mistake::of_seed(*seed) == Some(mistake))
            .find(loses_write)
            .unwrap_or_else(|| panic!("no seed loses a write after {mistake:?}"));
        assert_eq!(violation(seed, None), None, "seed {seed} without the bug");
    }
}
