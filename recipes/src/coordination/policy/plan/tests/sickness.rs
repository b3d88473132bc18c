//! Workers and tasks that keep crashing or failing.

use super::*;
use crate::coordination::failure::Cause;
use crate::coordination::policy::task_table::STABLE_AFTER;

const SECOND: Duration = Duration::from_secs(1);

impl Model {
    /// Replaces a worker that crashes.
    fn restart(&mut self, id: usize, next: usize) {
        self.crash(id);
        self.join(next, 1);
        self.plan();
        self.settle();
    }

    /// Replaces a worker whose session expires, while its process lives on.
    fn rejoin(&mut self, id: usize) {
        let mut former_names = self.board.workers[&self.name(id)].0.former_names.clone();
        former_names.push(self.name(id));
        self.crash(id);
        self.settle();
        self.join(id, 1);
        let (worker, _) = self.board.workers.get_mut(&self.name(id)).unwrap();
        worker.former_names = former_names;
    }

    fn set_starting(&mut self, id: usize, is_starting: bool) {
        let (worker, _) = self.board.workers.get_mut(&self.name(id)).unwrap();
        worker.info.min_ready_millis = is_starting.into();
    }

    fn join_starting(&mut self, id: usize) {
        self.join(id, 1);
        self.set_starting(id, true);
    }

    /// Returns the number of tasks that a worker has after `time`.
    fn load_after(&mut self, id: usize, time: Duration) -> usize {
        self.wait(time).iter().filter(|it| **it == Some(id)).count()
    }

    fn counts(&mut self) -> Vec<usize> {
        self.settle();
        self.loads().iter().map(|(tasks, _)| *tasks).collect()
    }

    /// Crashes the worker of the task `poison` for `seconds`, and returns the number of crashes.
    fn crashes_of_poison(&mut self, seconds: usize, has_new_ids: bool) -> usize {
        self.wait(STABLE_AFTER);
        self.write("poison", Some(Task::NEW));
        let mut crashes = 0;
        for new_id in 100..100 + seconds / 5 {
            if let Some(Some(id)) = self.wait(5 * SECOND).pop() {
                self.restart(id, if has_new_ids { new_id } else { id });
                crashes += 1;
            }
        }
        crashes
    }
}

#[test]
fn id_backs_off_from_its_second_crash_and_is_then_forgotten() {
    let mut model = Model::new(&[1, 1], 16);
    let before = model.wait(STABLE_AFTER);
    model.restart(1, 1);
    assert_eq!(model.wait(STABLE_AFTER), before);
    for seconds in [10, 20, 40, 80, 160, 300, 300] {
        model.restart(1, 1);
        // A crash during the backoff renews it.
        model.wait(9 * SECOND);
        model.restart(1, 1);
        let loads = [seconds - 1, 1, 29, 1].map(|s| model.load_after(1, s * SECOND));
        assert_eq!(loads, [0, 1, 1, 8]);
        model.wait(STABLE_AFTER);
    }
    assert_eq!(model.wait(FORGET_AFTER), before);
    assert!(model.board.backoffs.is_empty());
    assert!(model.tasks().iter().all(|(_, task)| task.failure.is_none()));
}

#[test]
fn probation_outlasts_the_session_of_a_worker_that_dies_during_it() {
    let mut model = Model::new(&[1, 1], 16);
    model.session_timeout = 10 * SECOND;
    for _ in 0..2 {
        model.wait(STABLE_AFTER);
        model.restart(1, 1);
    }
    assert_eq!(model.load_after(1, 10 * SECOND), 1);
    // With a tick of five seconds, a session expires up to 17.5 seconds after the crash.
    assert_eq!(model.load_after(1, HEALTHY_SERVICE + 17 * SECOND), 1);
    assert_eq!(model.load_after(1, SECOND), 8);
}

#[test]
fn failures_do_not_restrict_another_worker_with_the_same_id() {
    let mut model = Model::new(&[1, 1], 12);
    model.broken = vec![1];
    model.wait(SECOND);
    model.join(1, 1);
    model.wait(HEALTHY_SERVICE);
    model.wait(SECOND);
    let counts = model.counts();
    assert!(counts[1] == 0 && counts[2] >= 5, "{counts:?}");
}

#[test]
fn departures_are_not_crashes() {
    let mut model = Model::new(&[1, 1], 16);
    let before = model.settle();
    for _ in 0..5 {
        model.leave(1);
        model.join(1, 1);
        assert_eq!(model.settle(), before);
    }
    assert!(model.board.backoffs.is_empty());
    assert!(model.tasks().iter().all(|(_, task)| task.failure.is_none()));
}

#[test]
fn backoff_raises_no_worker_above_twice_its_share() {
    let mut model = Model::new(&[1; 4], 24);
    model.wait(STABLE_AFTER);
    for id in 0..4 {
        model.restart(id, id);
        model.restart(id, id);
        model.wait(16 * SECOND);
        let counts = model.counts();
        assert!(counts.iter().all(|count| *count <= 12), "{counts:?}");
    }
}

#[test]
fn starting_worker_takes_offline_tasks_but_causes_no_recall() {
    let mut model = Model::new(&[1], 24);
    model.settle();
    model.join_starting(1);
    assert_eq!(model.counts(), [24, 0]);
    model.write("new", Some(Task::NEW));
    assert_eq!((model.counts(), model.recalls), (vec![24, 1], 0));
    model.set_starting(1, false);
    assert_eq!(model.counts(), [13, 12]);
}

#[test]
fn starting_worker_takes_its_share_of_the_tasks_recalled_for_a_healthy_one() {
    let mut model = Model::new(&[1], 24);
    model.settle();
    model.join_starting(1);
    model.join(2, 1);
    assert_eq!((model.counts(), model.recalls), (vec![8; 3], 16));
}

#[test]
fn deploy_to_starting_workers_piles_up_no_tasks() {
    for offset in [0, 4] {
        let mut model = Model::new(&[1; 4], 24);
        model.settle();
        for id in 0..4 {
            model.drain(id);
            let counts = model.counts();
            assert!(counts.iter().all(|count| *count <= 8), "{counts:?}");
            model.leave(id);
            model.join_starting(id + offset);
        }
        for id in 0..4 {
            model.set_starting(id + offset, false);
        }
        assert_eq!(model.counts(), [6; 4]);
    }
}

#[test]
fn tasks_of_a_crash_avoid_starting_workers_unless_those_are_the_majority() {
    for (proven, expected) in [(3, 8), (1, 6)] {
        let mut model = Model::new(&[1; 4], 24);
        model.wait(STABLE_AFTER);
        for id in proven..4 {
            model.crash(id);
        }
        for id in 4..7 {
            model.join_starting(id);
        }
        assert_eq!(model.counts()[0], expected);
    }
}

#[test]
fn starting_worker_takes_its_tasks_back_after_a_crash() {
    let mut model = Model::new(&[1; 4], 24);
    let before = model.wait(STABLE_AFTER);
    model.crash(0);
    model.join_starting(0);
    assert_eq!(model.settle(), before);
}

#[test]
fn rollback_of_a_crashing_build_leaves_few_tasks_backed_off() {
    let mut model = Model::new(&[1; 4], 24);
    for second in 0..600 {
        model.wait(SECOND);
        model.restart(second % 4, second % 4);
    }
    model.wait(30 * SECOND);
    assert!(model.unserved() <= 2, "{}", model.unserved());
}

#[test]
fn failing_worker_gets_one_task_after_each_backoff_and_its_share_once_it_serves() {
    // A worker that keeps its open tasks, but cannot open more, is failing too.
    for kept in [0, 4] {
        let mut model = Model::new(&[1, 1], 2 * kept);
        model.settle();
        model.broken = vec![1];
        for task in 2 * kept..16 {
            model.write(&task.to_string(), Some(Task::NEW));
        }
        let mut trials = Vec::new();
        for second in 0..1000 {
            let before = model.recalls;
            model.wait(SECOND);
            trials.extend((before..model.recalls).map(|_| second));
        }
        let gaps = trials.windows(2).map(|it| it[1] - it[0]);
        assert_eq!(Vec::from_iter(gaps), [10, 20, 40, 80, 160, 300, 300]);
        model.broken.clear();
        assert_eq!(model.load_after(1, 300 * SECOND), kept + 1);
        assert_eq!(model.load_after(1, HEALTHY_SERVICE), 8);
        assert!(model.board.backoffs.is_empty());
    }
}

#[test]
fn task_that_fails_on_all_other_workers_reaches_one_that_is_backed_off() {
    let mut model = Model::new(&[1, 1], 2);
    for _ in 0..2 {
        model.wait(STABLE_AFTER);
        model.restart(1, 1);
    }
    model.broken = vec![0];
    model.write("new", Some(Task::NEW));
    assert_eq!([SECOND; 2].map(|time| model.load_after(1, time)), [0, 1]);
}

#[test]
fn rejoin_withdraws_the_crash_and_its_blame() {
    for grace in [Duration::ZERO, GRACE] {
        let mut model = Model::new(&[1], 4);
        model.settle();
        model.grace = grace;
        for _ in 0..10 {
            model.rejoin(0);
            assert_eq!(model.counts(), [4]);
            assert!(model.board.backoffs.is_empty());
            assert!(model.tasks().iter().all(|(_, task)| task.failure.is_none()));
        }
    }
}

#[test]
fn flapping_worker_gets_no_task_until_it_has_stayed_connected() {
    let mut model = Model::new(&[1, 1], 16);
    model.settle();
    for _ in 0..3 {
        model.rejoin(1);
        assert_eq!(model.counts(), [8, 8]);
    }
    for seconds in [40, 80, 160] {
        model.rejoin(1);
        let loads = [seconds - 1, 1].map(|s| model.load_after(1, s * SECOND));
        assert_eq!(loads, [0, 8]);
    }
}

#[test]
fn exit_is_blamed_only_on_a_task_that_has_just_opened() {
    for (lifetime, is_blamed) in [(SECOND, true), (5 * SECOND, false)] {
        let mut model = Model::new(&[1], 1);
        model.ending = Ending::Exited;
        model.wait(lifetime);
        model.restart(0, 0);
        assert_eq!(model.tasks()[0].1.failure.is_some(), is_blamed);
    }
}

#[test]
fn wall_clock_of_the_master_changes_no_backoff() {
    for (before, after) in [(0, u64::MAX), (u64::MAX, 0)] {
        let mut model = Model::new(&[1, 1], 16);
        model.board.wall_millis = before;
        for _ in 0..2 {
            model.wait(STABLE_AFTER);
            model.restart(1, 1);
        }
        model.board.wall_millis = after;
        assert_eq!([9, 1].map(|s| model.load_after(1, s * SECOND)), [0, 1]);
    }
}

#[test]
fn failing_tasks_do_not_erase_the_crashes_of_their_worker() {
    let mut model = Model::new(&[1, 1], 16);
    model.wait(STABLE_AFTER);
    model.broken = vec![1];
    for crashes in 1..=2 {
        model.restart(1, 1);
        model.wait(GRACE);
        assert_eq!(model.board.backoffs["1"].0.crashes, crashes);
    }
}

#[test]
fn orphans_go_to_a_starting_worker_if_the_proven_one_is_backed_off() {
    let mut model = Model::new(&[1, 1, 1], 24);
    model.wait(STABLE_AFTER);
    model.restart(0, 0);
    model.wait(STABLE_AFTER);
    model.restart(0, 0);
    assert_eq!(model.counts(), [0, 12, 12]);
    model.crash(2);
    model.join_starting(3);
    assert!(model.load_after(1, 30 * SECOND) <= 16);
}

#[test]
fn task_that_opens_first_is_blamed_beside_those_still_opening() {
    let mut model = Model::new(&[1], 0);
    let worker = model.name(0);
    for (name, state) in [
        ("earlier", TaskState::Open),
        ("slow", TaskState::Opening),
        ("quick", TaskState::Open),
    ] {
        let mut task = Task::NEW;
        (task.state, task.worker) = (state, Some(worker.clone()));
        model.write(name, Some(task));
    }
    let steps = blame(&model.board, &worker, Ending::Vanished, model.now);
    let blamed = BTreeSet::from_iter(steps.iter().map(|step| &*step.task));
    assert_eq!(blamed, BTreeSet::from(["quick", "slow"]));
}

#[test]
fn retries_respect_capacity() {
    for (capacities, tasks) in [(&[1, 8, 8][..], 850), (&[1, 8], 450)] {
        let mut model = Model::new(capacities, tasks);
        model.broken = vec![0, 1, 2];
        model.settle();
        model.broken.clear();
        let load = model.load_after(0, SECOND);
        assert!((25..75).contains(&load), "{load} instead of about 50");
    }
}

#[test]
fn poison_task_backs_off_even_if_it_is_recalled_from_the_crashed_worker() {
    let mut model = Model::new(&[1, 1], 8);
    model.wait(STABLE_AFTER);
    model.write("poison", Some(Task::NEW));
    let mut crashes = 0;
    for _ in 0..100 {
        if let Some(id) = model.wait(5 * SECOND)[8] {
            model.apply("poison", &Action::Recall(Home::Keep));
            model.restart(id, id);
            crashes += 1;
        }
    }
    assert!(crashes <= 7, "{crashes}");
    assert_eq!(model.unserved(), 1);
}

#[test]
fn poison_task_crashes_a_worker_every_ten_minutes_whatever_the_ids() {
    for (workers, has_new_ids) in [(1, false), (1, true), (4, false), (4, true)] {
        let mut model = Model::new(&vec![1; workers], 8);
        let crashes = model.crashes_of_poison(3600, has_new_ids);
        assert!((6..=13).contains(&crashes), "{crashes} in an hour");
        assert_eq!(model.unserved(), 1);
        assert_eq!(model.tasks()[8].1.crash().unwrap().cause(), Cause::Poison);
    }
}

#[test]
fn task_is_blamed_again_only_if_it_has_started() {
    for (has_started, crashes) in [(false, 1), (true, 2)] {
        let mut model = Model::new(&[1], 1);
        model.settle();
        model.crash(0);
        model.join(1, 1);
        model.plan();
        let (name, mut task) = model.tasks().remove(0);
        task.fencing_token = has_started.then(|| 1.into());
        model.write(&name, Some(task));
        model.restart(1, 2);
        let crash = model.tasks().remove(0).1.failure.unwrap();
        assert_eq!(crash.attempts, crashes);
    }
}

#[test]
fn backoff_of_a_poison_task_is_the_sum_of_its_earlier_ones() {
    let mut model = Model::new(&[1], 8);
    assert_eq!(model.crashes_of_poison(15, false), 3);
    for seconds in [40, 40, 80, 160, 320, 600, 600] {
        assert_eq!(
            [seconds - 1, 1].map(|s| model.load_after(0, s * SECOND)),
            [8, 9]
        );
        model.restart(0, 0);
    }
}

#[test]
fn first_retry_avoids_a_starting_worker() {
    let mut model = Model::new(&[1, 1], 30);
    model.settle();
    model.join_starting(2);
    for (name, task) in model.tasks().into_iter().step_by(3) {
        let worker = task.worker.clone().unwrap();
        model.write(&name, task.failed(&worker, "transient", 0).released());
    }
    assert_eq!(model.load_after(2, SECOND), 0);
    assert_eq!(model.unserved(), 0);
}

#[test]
fn operator_moves_a_task_back_to_the_worker_on_which_it_failed() {
    let mut model = Model::new(&[1, 1], 1);
    model.broken = vec![0];
    assert_eq!(model.wait(SECOND), [Some(1)]);
    model.broken.clear();
    // `move_task` also deletes the record of the destination.
    model.board.backoffs.remove("0");
    model.apply("0", &Action::Pin("0".to_owned()));
    assert_eq!(model.settle(), [Some(0)]);
}

#[test]
fn tasks_leave_a_crash_loop_whose_dead_processes_outnumber_the_workers() {
    let mut model = Model::new(&[1; 3], 0);
    (100..110).for_each(|id| model.join_starting(id));
    for task in 0..26 {
        model.write(&task.to_string(), Some(Task::NEW));
    }
    model.plan();
    // The oldest session expires as the next process joins. None of them opens a task.
    for id in 100..120 {
        model.crash(id);
        model.join_starting(id + 10);
        model.plan();
    }
    let loads = model.loads();
    let on_proven = (0..3).map(|id| model.board.tasks.assigned_to(&model.name(id)).len());
    assert_eq!(on_proven.sum::<usize>(), 26, "{loads:?}");
}

#[test]
fn tasks_do_not_return_from_a_starting_worker_to_overload_their_home() {
    let mut model = Model::new(&[1, 1], 16);
    model.settle();
    model.join_starting(2);
    model.leave(0);
    assert_eq!(model.counts(), [8, 8]);
    model.join(0, 1);
    model.drain(1);
    assert_eq!(model.counts(), [8, 0, 8]);
}

#[test]
fn half_broken_majority_overloads_no_worker_and_recovers() {
    let mut model = Model::new(&[1; 3], 3);
    model.settle();
    model.broken = vec![1, 2];
    for task in 3..24 {
        model.write(&task.to_string(), Some(Task::NEW));
    }
    for _ in 0..60 {
        assert!(model.load_after(0, SECOND) <= 16);
    }
    model.broken.clear();
    model.wait(30 * SECOND);
    assert_eq!(model.unserved(), 0);
    for _ in 0..10 {
        model.wait(HEALTHY_SERVICE);
    }
    assert_eq!(model.counts(), [8; 3]);
}

#[test]
fn probation_ends_although_its_trial_is_removed() {
    let mut model = Model::new(&[1, 1], 2);
    model.broken = vec![1];
    model.wait(SECOND);
    model.broken.clear();
    assert_eq!(model.load_after(1, HEALTHY_SERVICE), 1);
    model.write("0", None);
    model.write("1", None);
    model.wait(HEALTHY_SERVICE);
    assert!(model.board.backoffs.is_empty());
}

#[test]
fn pinned_task_returns_to_its_home_after_a_brief_failure() {
    let mut model = Model::new(&[1, 1], 8);
    model.apply("0", &Action::Pin("1".to_owned()));
    model.broken = vec![1];
    model.settle();
    model.broken.clear();
    for _ in 0..60 {
        model.wait(SECOND);
    }
    assert_eq!(model.settle()[0], Some(1));
    assert!(model.tasks()[0].1.pinned);
}

#[test]
fn dead_processes_of_one_id_do_not_suspend_the_backoff_of_another() {
    let mut model = Model::new(&[1; 4], 16);
    model.session_timeout = 10 * SECOND;
    model.broken = vec![2];
    assert_eq!(model.load_after(2, SECOND), 0);
    model.broken.clear();
    model.join(3, 1);
    model.write("new", Some(Task::NEW));
    assert_eq!(model.load_after(2, SECOND), 0);
}

#[test]
fn retries_from_a_large_worker_do_not_overload_small_ones() {
    let mut model = Model::new(&[1, 1, 4, 4], 100);
    model.plan();
    model.set_starting(2, true);
    model.set_starting(3, true);
    model.broken = vec![3];
    let loads = [0, 1].map(|id| model.load_after(id, SECOND));
    assert!(loads[0] + loads[1] <= 2 * 20, "{loads:?}");
}
