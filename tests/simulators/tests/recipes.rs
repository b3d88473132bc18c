//! Seeds of the recipe simulator that have found bugs, and the determinism of its runs.

use quorate_simulation::Outcome;
use quorate_simulators::recipe_simulator::run;
use quorate_simulators::recipe_simulator::scenarios::RECIPES;
use quorate_testkit::env_number;

/// A member enters again during its departure, which a server then rejects.
#[test]
fn barrier_member_waits_for_the_cleanup_of_its_rejected_departure() {
    let barrier = RECIPES.iter().find(|it| it.name == "double-barrier");
    assert_eq!(run(barrier.unwrap(), None, 700_188, false).violation, None);
}

/// A cancelled registration ends while the one before it is still deleting the znode.
#[test]
fn registration_waits_for_the_cleanups_of_all_earlier_ones() {
    let names = RECIPES.iter().find(|it| it.name == "name-service");
    assert_eq!(run(names.unwrap(), None, 700_509, false).violation, None);
}

/// A worker in a crash loop reaches its probation, and takes one task out of service.
#[test]
fn probation_of_a_crashing_worker_interrupts_only_one_task() {
    let recipe = RECIPES
        .iter()
        .find(|it| it.name == "coordination-probation");
    let reaches_probation = |seed| {
        let outcome = run(recipe.unwrap(), None, seed, true);
        assert_eq!(outcome.violation, None, "seed {seed}");
        let mut lines = outcome.trace.iter();
        lines.any(|line| line.contains("exempts the probation's task"))
    };
    assert!((0..10).any(reaches_probation));
}

/// The task of a probation goes to a dead process, whose session expires within a second.
#[test]
fn probation_between_two_samples_interrupts_only_one_task() {
    let recipe = RECIPES
        .iter()
        .find(|it| it.name == "coordination-probation");
    let outcome = run(recipe.unwrap(), None, 1_799_044_305_015, false);
    assert_eq!(outcome.violation, None);
}

/// A follower reports the last heartbeat of a crashed worker late, so that its session overlaps with
/// that of the next process for more than 1.5 timeouts.
#[test]
fn dead_duplicate_gets_no_task_before_its_late_expiry() {
    let recipe = RECIPES
        .iter()
        .find(|it| it.name == "coordination-probation");
    let outcome = run(recipe.unwrap(), None, 1_798_839_258_032, false);
    assert_eq!(outcome.violation, None);
}

/// The tasks of a drained worker fail to close, while the limit on moves delays all rebalancing.
#[test]
fn retries_do_not_overload_the_busiest_worker() {
    let recipe = RECIPES.iter().find(|it| it.name == "coordination-sick");
    let outcome = run(recipe.unwrap(), None, 1_798_839_258_539, false);
    assert_eq!(outcome.violation, None);
}

/// Most tasks are blamed for crashes, and then a deploy leaves one worker healthy.
#[test]
fn blamed_tasks_do_not_overload_the_only_healthy_worker() {
    let recipe = RECIPES.iter().find(|it| it.name == "coordination-sick");
    for seed in [1_798_839_258_911, 1_798_850_000_279, 1_798_850_000_581] {
        let outcome = run(recipe.unwrap(), None, seed, true);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert_eq!(seconds_of_overload(&outcome), 0, "seed {seed}");
    }
}

/// A poison task crashes one worker after another, until most are restricted or starting. The
/// workers' guide states this limit. The scenario also checks safety, and the recovery afterwards.
#[test]
fn overload_by_the_crashes_of_a_poison_task_ends() {
    let recipe = RECIPES.iter().find(|it| it.name == "coordination-sick");
    let with_deploy = [1_799_032_199_021, 1_799_040_000_464];
    let without_deploy = [1_799_040_000_126, 1_799_040_000_971];
    for seed in with_deploy.into_iter().chain(without_deploy) {
        let outcome = run(recipe.unwrap(), None, seed, true);
        assert_eq!(outcome.violation, None, "seed {seed}");
        let seconds = seconds_of_overload(&outcome);
        // The bound is no promise of the master. It pins the longest of these runs.
        assert!((1..=29).contains(&seconds), "seed {seed}: {seconds} s");
    }
}

/// Returns for how long `coordination-sick` has excused an overload in a traced run.
fn seconds_of_overload(outcome: &Outcome) -> usize {
    let lines = outcome.trace.iter();
    lines
        .filter(|line| line.contains("excuses an overload"))
        .count()
}

/// The dead processes of a crash loop are starting workers, and outnumber the healthy ones.
#[test]
fn blamed_task_escapes_from_a_crash_loop() {
    let recipe = RECIPES.iter().find(|it| it.name == "coordination-sick");
    let outcome = run(recipe.unwrap(), None, 1_798_860_000_499, false);
    assert_eq!(outcome.violation, None);
}

/// The first worker gets most tasks, and each single move then goes to a process that it crashes.
#[test]
fn load_does_not_rise_while_a_crash_loop_blocks_the_moves() {
    let recipe = RECIPES.iter().find(|it| it.name == "coordination-sick");
    let outcome = run(recipe.unwrap(), None, 1_798_860_000_037, false);
    assert_eq!(outcome.violation, None);
}

/// A host crashes with any task and restarts under new ids, while a deploy replaces the others. The
/// workers' guide states this limit. The scenario also checks safety, and the recovery afterwards.
#[test]
fn crash_loop_with_changing_ids_during_a_deploy_costs_only_availability() {
    let recipe = RECIPES.iter().find(|it| it.name == "coordination-sick");
    let outcome = run(recipe.unwrap(), None, 1_798_870_002_053, true);
    assert_eq!(outcome.violation, None);
    let mut lines = outcome.trace.iter();
    let note = lines.find_map(|line| line.split_once("availability in percent: "));
    let percent: u32 = note.unwrap().1.parse().unwrap();
    assert!(percent >= 44, "{percent}");
}

/// Replays one seed of `life`, or the given number of seeds of every scenario.
#[test]
fn two_runs_of_a_seed_are_the_same() {
    let seeds = env_number("QUORATE_SIMULATION_SEEDS");
    let mut recipes: Vec<_> = RECIPES.iter().collect();
    recipes.retain(|recipe| seeds.is_some() || recipe.name == "life");
    assert!(!recipes.is_empty());
    for recipe in recipes {
        for seed in 0..seeds.unwrap_or(1) {
            let (first, second) = (run(recipe, None, seed, true), run(recipe, None, seed, true));
            assert_eq!(first.violation, None, "{}, seed {seed}", recipe.name);
            let mut steps = first.trace.iter().zip(&second.trace);
            assert!(
                first.trace == second.trace,
                "{}, seed {seed}: {:?}",
                recipe.name,
                steps.find(|(first, second)| first != second)
            );
            assert_eq!(first.hash, second.hash);
        }
    }
}
