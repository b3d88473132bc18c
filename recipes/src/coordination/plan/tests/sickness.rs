//! Workers and tasks that keep crashing or failing.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

impl Model {
    /// Replaces a worker after five seconds.
    fn restart(&mut self, id: usize, next: usize) {
        self.wait(5 * SECOND);
        self.kill(id);
        self.join(next, 1);
        self.settle();
    }

    /// Returns the number of tasks that a worker has after `time`.
    fn load_after(&mut self, id: usize, time: Duration) -> usize {
        self.wait(time).iter().filter(|it| **it == Some(id)).count()
    }
}

#[test]
fn crash_loop_gets_tasks_back_gradually_even_if_its_id_changes() {
    for ids in [[1; 5], [1, 2, 3, 4, 5]] {
        let mut model = Model::new(&[1, 1], 16);
        for pair in ids[..4].windows(2) {
            model.restart(pair[0], pair[1]);
        }
        assert_eq!([9, 1].map(|s| model.load_after(ids[3], s * SECOND)), [0, 1]);
        model.restart(ids[3], ids[4]);
        let loads = [19, 1, 59, 1, 5, 5].map(|s| model.load_after(ids[4], s * SECOND));
        assert_eq!(loads, [0, 1, 1, 2, 4, 8]);
    }
}

#[test]
fn restarts_and_outages_are_not_penalized() {
    let excuses: [fn(&mut Model); 4] = [
        |model| drop(model.wait(GRACE)),
        |model| model.drain(1),
        |model| model.board.health.note_outage(model.now + 5 * SECOND),
        |model| {
            for (name, task) in model.tasks() {
                if task.worker == Some(model.name(1)) {
                    model.write(
                        &name,
                        Some(Task {
                            state: TaskState::Offline,
                            ..task
                        }),
                    );
                }
            }
        },
    ];
    for excuse in excuses {
        let mut model = Model::new(&[1, 1], 16);
        let before = model.settle();
        for _ in 0..5 {
            excuse(&mut model);
            model.restart(1, 1);
            assert_eq!(model.settle(), before);
        }
        assert!(model.tasks().iter().all(|(_, task)| task.failure.is_none()));
    }
}

#[test]
fn only_worker_gets_all_tasks_despite_its_crashes() {
    let mut model = Model::new(&[1], 8);
    for _ in 0..10 {
        model.restart(0, 0);
        assert_eq!(model.load_after(0, 30 * SECOND), 8);
    }
}

#[test]
fn failing_worker_is_probed_with_one_task_until_it_recovers() {
    let mut model = Model::new(&[1, 1], 16);
    model.broken = vec![1];
    for _ in 0..3 {
        assert_eq!(model.load_after(0, SECOND), 16);
        assert_eq!(model.load_after(0, SETTLE_AFTER), 15);
    }
    model.broken.clear();
    model.wait(SECOND);
    assert_eq!(model.load_after(1, SETTLE_AFTER), 8);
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
    model.wait(GRACE);
    model.write("poison", Some(Task::NEW));
    let mut crashes = 0;
    for _ in 0..100 {
        if let Some(id) = model.wait(5 * SECOND)[8] {
            model.apply("poison", &Action::Recall(Home::Keep));
            model.kill(id);
            model.join(id, 1);
            model.plan();
            crashes += 1;
        }
    }
    assert!(crashes < 12, "{crashes}");
    assert_eq!(model.unserved(), 1);
}

#[test]
fn poison_task_keeps_its_crashes_when_its_missing_home_is_replaced() {
    let mut model = Model::new(&[1, 1], 8);
    model.wait(GRACE);
    model.write("poison", Some(Task::NEW));
    let mut crashes = 0;
    for new_id in 2..722 {
        if let Some(id) = model.wait(5 * SECOND)[8] {
            model.kill(id);
            model.join(new_id, 1);
            model.plan();
            crashes += 1;
        }
    }
    assert!(crashes < 18, "{crashes} in an hour");
}

#[test]
fn first_retry_avoids_a_worker_on_trial() {
    let mut model = Model::new(&[1, 1, 1], 30);
    for _ in 0..3 {
        model.restart(2, 2);
    }
    // The trial has room for a task one second later, when the retries are due.
    model.wait(9 * SECOND);
    for (name, mut task) in model.tasks() {
        task.failure = None;
        let worker = task.worker.clone().unwrap();
        model.write(&name, task.failed(&worker, "transient").released());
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
    model.apply("0", &Action::Pin("0".to_owned()));
    assert_eq!(model.settle(), [Some(0)]);
}
