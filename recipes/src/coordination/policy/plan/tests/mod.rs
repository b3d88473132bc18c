//! Plans applied to a model of a cluster, with a simulated clock.

mod sickness;

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_client::Stat;
use tokio::time::Instant;

use super::*;
use crate::coordination::backoff::{FORGET_AFTER, HEALTHY_SERVICE};
use crate::coordination::marker::Ending;
use crate::coordination::model::{Task, WorkerInfo, WorkerRecord, store};
use crate::coordination::policy::blame::blame;
use crate::coordination::policy::board::{Board, Round, Running};

const GRACE: Duration = Duration::from_secs(60);

struct Model {
    board: Board,
    now: Instant,
    zxid: i64,
    grace: Duration,
    session_timeout: Duration,
    max_moves: usize,
    /// The ids of the workers on which every task fails.
    broken: Vec<usize>,
    /// How the workers crash.
    ending: Ending,
    recalls: usize,
}

impl Model {
    fn new(capacities: &[u32], tasks: usize) -> Self {
        let mut model = Model {
            board: Board::default(),
            now: Instant::now(),
            zxid: 0,
            grace: Duration::ZERO,
            session_timeout: Duration::ZERO,
            max_moves: usize::MAX,
            broken: Vec::new(),
            ending: Ending::Vanished,
            recalls: 0,
        };
        for (id, capacity) in capacities.iter().enumerate() {
            model.join(id, *capacity);
        }
        for task in 0..tasks {
            model.write(&task.to_string(), Some(Task::NEW));
        }
        model
    }

    fn join(&mut self, id: usize, capacity: u32) {
        self.zxid += 1;
        let info = WorkerInfo::new(id.to_string()).capacity(capacity);
        let stat = Stat {
            czxid: self.zxid,
            ..Stat::default()
        };
        let name = format!("{id},{:04}", self.zxid);
        self.board.running.insert(name.clone(), Running::default());
        let record = WorkerRecord {
            info,
            former_names: Vec::new(),
        };
        self.board.workers.insert(name, (record, stat));
    }

    /// Returns the stat of a new write.
    fn stat(&mut self) -> Stat {
        self.zxid += 1;
        Stat {
            mzxid: self.zxid,
            ..Stat::default()
        }
    }

    /// Returns the name of the oldest worker with this id.
    fn name(&self, id: usize) -> String {
        let name = self
            .board
            .workers
            .keys()
            .find(|name| id_of(name) == id.to_string());
        name.cloned().unwrap_or_else(|| format!("{id},gone"))
    }

    fn leave(&mut self, id: usize) {
        self.board.running.remove(&self.name(id));
        self.crash(id);
    }

    fn crash(&mut self, id: usize) {
        self.board.workers.remove(&self.name(id));
    }

    fn drain(&mut self, id: usize) {
        if let Some((worker, _)) = self.board.workers.get_mut(&self.name(id)) {
            worker.info.capacity = 0;
        }
    }

    fn write(&mut self, name: &str, task: Option<Task>) {
        let stat = self.stat();
        self.board
            .tasks
            .set(name, task.map(|task| (task, stat)), self.now);
    }

    fn apply(&mut self, name: &str, action: &Action) {
        let (task, stat) = self.board.tasks.get(name).unwrap();
        let is_owned = task
            .worker
            .as_ref()
            .is_some_and(|it| self.board.workers.contains_key(it));
        assert!(!is_owned || !matches!(action, Action::Assign(..) | Action::Free));
        self.recalls += usize::from(matches!(action, Action::Recall(_)));
        self.write(name, action.apply(task, stat));
    }

    fn tasks(&self) -> Vec<(String, Task)> {
        let table = &self.board.tasks;
        table
            .names()
            .map(|name| (name.to_owned(), table.get(name).unwrap().0.clone()))
            .collect()
    }

    /// Executes one plan, and returns its length.
    fn plan(&mut self) -> usize {
        let (workforce, updates) = self.board.assess(Round {
            now: self.now,
            grace: self.grace,
            session_timeout: self.session_timeout,
        });
        for (id, update) in &updates {
            let record = update.record.clone().map(|it| (it, self.stat()));
            store(&mut self.board.backoffs, id, record);
            if let Some(worker) = &update.crashed {
                self.board.running.remove(worker);
                for step in blame(&self.board, worker, self.ending, self.now) {
                    self.apply(&step.task, &step.action);
                }
            }
        }
        if !updates.is_empty() {
            return self.plan();
        }
        let steps = plan(&workforce, self.board.tasks.cohorts(), self.max_moves);
        assert_eq!(
            BTreeSet::from_iter(steps.iter().map(|step| &step.task)).len(),
            steps.len()
        );
        for step in &steps {
            self.apply(&step.task, &step.action);
        }
        steps.len()
    }

    /// Lets the workers open and return their tasks.
    fn react(&mut self) {
        for (name, task) in self.tasks() {
            let worker = task.worker.clone().unwrap_or_default();
            let is_broken = self.broken.iter().any(|id| self.name(*id) == worker);
            let next = match task.state {
                TaskState::Opening if is_broken => task.failed(&worker, "broken", 0).released(),
                TaskState::Opening => Some(Task {
                    state: TaskState::Open,
                    fencing_token: Some(self.zxid.into()),
                    ..task
                }),
                TaskState::Closing => task.released(),
                _ => continue,
            };
            self.write(&name, next);
        }
    }

    /// Runs until nothing changes, and returns the id of each task's worker.
    fn settle(&mut self) -> Vec<Option<usize>> {
        let has_converged = (0..300).any(|_| {
            self.react();
            self.plan() == 0
        });
        assert!(has_converged, "{:?}", self.board);
        let tasks = self.tasks().into_iter();
        tasks
            .map(|(_, task)| id_of(&task.worker?).parse().ok())
            .collect()
    }

    fn wait(&mut self, time: Duration) -> Vec<Option<usize>> {
        self.settle();
        self.now += time;
        self.settle()
    }

    /// Returns the number of tasks and the capacity of each worker.
    fn loads(&self) -> Vec<(usize, usize)> {
        let tasks = self.tasks();
        let loads = self.board.workers.iter().map(|(name, (worker, _))| {
            let own = tasks
                .iter()
                .filter(|(_, task)| task.worker.as_ref() == Some(name));
            (own.count(), worker.info.capacity as usize)
        });
        loads.collect()
    }

    fn unserved(&self) -> usize {
        self.tasks()
            .iter()
            .filter(|(_, task)| task.state != TaskState::Open)
            .count()
    }
}

/// Returns whether no worker is more loaded than another would be with one more task.
fn is_balanced(loads: &[(usize, usize)]) -> bool {
    loads
        .iter()
        .all(|(a, x)| loads.iter().all(|(b, y)| (a + 1) * y >= b * x))
}

proptest! {
    #[test]
    fn plans_converge_to_balance_after_any_history(
        tasks in 0..30_usize,
        max_moves in 1..40_usize,
        events in vec((0..9, 0..5_usize, 1..4_u32), 0..40),
    ) {
        let mut model = Model { max_moves, ..Model::new(&[1, 2], tasks) };
        for (event, id, capacity) in events {
            match event {
                0 | 1 => model.join(id, capacity),
                2 => model.leave(id),
                3 => model.drain(id),
                4 => model.broken = vec![id],
                5 => model.crash(id),
                _ => model.react(),
            }
            model.plan();
        }
        model.broken.clear();
        model.join(9, 1);
        model.wait(FORGET_AFTER);
        prop_assert_eq!(model.unserved(), 0);
        // Each stage of a backoff starts only when the master sees the previous one end.
        for _ in 0..10 {
            model.wait(FORGET_AFTER / 10);
        }
        prop_assert!(is_balanced(&model.loads()), "{:?}", model.loads());
    }

    #[test]
    fn plans_make_the_fewest_moves_that_balance(
        capacities in vec(1..4_u32, 3),
        owners in vec(0..4_usize, 0..25),
    ) {
        let (mut model, total) = (Model::new(&capacities, owners.len()), owners.len());
        for (task, id) in owners.into_iter().enumerate() {
            model.apply(&task.to_string(), &Action::Assign(model.name(id), Home::Keep));
        }
        let before = model.loads();
        let splits = (0..=total).flat_map(|a| (0..=total - a).map(move |b| [a, b, total - a - b]));
        let costs = splits.filter_map(|split| {
            let after = [0, 1, 2].map(|at| (split[at], before[at].1));
            let moves = (0..3).map(|at| before[at].0.saturating_sub(split[at]));
            is_balanced(&after).then(|| moves.sum())
        });
        model.settle();
        prop_assert_eq!(Some(model.recalls), costs.min());
    }

    #[test]
    fn rolling_restart_moves_each_task_away_and_back(
        capacities in vec(1..4_u32, 2..6),
        tasks in 0..40_usize,
    ) {
        let mut model = Model::new(&capacities, tasks);
        let before = model.settle();
        for (id, capacity) in capacities.into_iter().enumerate() {
            model.drain(id);
            model.settle();
            model.leave(id);
            model.join(id, capacity);
            prop_assert_eq!(&model.settle(), &before);
        }
        prop_assert_eq!(model.recalls, 2 * tasks);
    }
}

#[test]
fn tasks_return_home_after_overlapping_restarts() {
    let mut model = Model::new(&[1; 5], 103);
    let before = model.settle();
    for id in 0..3 {
        model.leave(id);
        model.settle();
    }
    for id in 0..3 {
        model.join(id, 1);
        model.settle();
    }
    assert_eq!(model.settle(), before);
}

#[test]
fn moves_are_limited_and_wait_for_tasks_without_an_owner() {
    let mut model = Model::new(&[1, 1], 40);
    model.max_moves = 3;
    model.settle();
    model.leave(1);
    model.join(2, 9);
    assert_eq!((model.plan(), model.plan(), model.recalls), (20, 0, 0));
    for _ in 0..10 {
        model.react();
        model.plan();
        assert_eq!((model.plan(), model.unserved()), (0, 3));
    }
}

#[test]
fn grace_period_covers_the_start_and_restarts() {
    let mut model = Model::new(&[1], 12);
    model.grace = GRACE;
    assert_eq!(model.wait(GRACE / 2), [None; 12]);
    model.join(1, 1);
    let before = model.wait(GRACE / 2);
    model.leave(0);
    assert_eq!(model.wait(GRACE / 2), before);
    model.join(0, 1);
    // This process restarts before its session has expired.
    model.join(1, 1);
    model.wait(GRACE / 2);
    model.leave(1);
    assert_eq!(model.settle(), before);
    assert_eq!((model.loads(), model.recalls), (vec![(6, 1); 2], 0));
    model.leave(0);
    assert_eq!(model.wait(GRACE), [Some(1); 12]);
}

#[test]
fn broken_workers_attract_only_one_healthy_task_after_each_backoff() {
    let mut model = Model::new(&[1, 1, 2], 16);
    model.broken = vec![0, 1];
    model.settle();
    assert_eq!(model.unserved(), 8);
    for _ in 0..30 {
        model.wait(HEALTHY_SERVICE);
    }
    assert_eq!(model.settle(), [Some(2); 16]);
    assert!(model.recalls <= 2 * 8, "{}", model.recalls);
}

#[test]
fn pinned_tasks_stay_until_their_home_has_retired() {
    let mut model = Model::new(&[1, 1], 4);
    model.settle();
    for task in ["0", "1", "2"] {
        model.apply(task, &Action::Pin("1".to_owned()));
    }
    assert_eq!(model.wait(FORGET_AFTER), [1, 1, 1, 0].map(Some));
    model.leave(1);
    model.wait(FORGET_AFTER);
    model.join(1, 1);
    model.settle();
    assert_eq!(model.loads(), [(2, 1); 2]);
}

#[test]
fn planning_input_does_not_grow_with_the_tasks() {
    for tasks in [20, 2000] {
        let mut model = Model::new(&[1; 4], tasks);
        assert_eq!(model.plan(), tasks.min(MAX_STEPS));
        model.settle();
        assert_eq!(model.board.tasks.cohorts().len(), 4);
    }
}

#[test]
fn cohorts_are_bounded_by_pairs_of_workers_after_a_mass_failure() {
    let mut model = Model::new(&[1; 8], 800);
    model.broken = (0..8).collect();
    model.wait(GRACE);
    model.broken.clear();
    model.wait(GRACE);
    assert_eq!(model.unserved(), 0);
    let cohorts = model.board.tasks.cohorts().len();
    assert!(cohorts <= 8 * 8, "{cohorts}");
}

proptest! {
    #[test]
    fn tasks_return_after_a_restart_that_precedes_session_expiry(
        capacities in vec(1..4_u32, 2..6),
        tasks in 0..40_usize,
        max_moves in 1..40_usize,
    ) {
        let mut model = Model { max_moves, session_timeout: GRACE, ..Model::new(&capacities, tasks) };
        let before = model.settle();
        model.join(0, capacities[0]);
        prop_assert_eq!(&model.wait(GRACE), &before);
        model.crash(0);
        prop_assert_eq!(model.settle(), before);
    }
}
