//! Samples which handlers are serving.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quorate_simulation::executor::lock;
use tokio::time::{Instant, sleep};

use super::cell::Cell;

/// The time between two samples. It divides no period of a fault.
pub(super) const INTERVAL: Duration = Duration::from_millis(230);

/// What the users of a cluster see.
#[derive(Debug, Clone, Copy, Default)]
pub struct Figures {
    /// The share of task time that was served, in percent.
    pub served: f64,
    /// How often a worker started to load a task.
    pub moves: usize,
    /// The most tasks that one worker served concurrently.
    pub highest_load: usize,
    /// The most tasks that one worker loaded or served concurrently.
    pub most_held: usize,
    /// The total time for which a worker served more than twice its share.
    pub overloaded: Duration,
    /// The time from the first fault until each worker served exactly its share for good.
    pub balanced_after: Duration,
    /// How often a process was killed.
    pub kills: usize,
    /// The time from the end of the faults to the last crash or outage; `None` if they never end.
    pub recovered_after: Option<Duration>,
}

#[derive(Clone, Default)]
pub(super) struct Meter(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The slot that has opened each task last. It expires with the handler.
    owners: BTreeMap<String, Weak<usize>>,
    /// Has one more owner for each running handler, by slot.
    handlers: BTreeMap<usize, Arc<()>>,
    moves: usize,
    kills: usize,
}

impl Meter {
    /// Counts a move, and counts its task as held until the result is dropped.
    pub(super) fn hold(&self, slot: usize) -> Arc<()> {
        let mut state = lock(&self.0);
        state.moves += 1;
        Arc::clone(state.handlers.entry(slot).or_default())
    }

    pub(super) fn moves(&self) -> usize {
        lock(&self.0).moves
    }

    fn most_held(&self) -> usize {
        let state = lock(&self.0);
        let held = state.handlers.values().map(|it| Arc::strong_count(it) - 1);
        held.max().unwrap_or(0)
    }

    pub(super) fn count_kill(&self) {
        lock(&self.0).kills += 1;
    }

    pub(super) fn kills(&self) -> usize {
        lock(&self.0).kills
    }

    /// Returns each task that was ever served, and whether it is served now.
    pub(super) fn tasks(&self) -> Vec<(String, bool)> {
        let state = lock(&self.0);
        let owners = state.owners.iter();
        owners
            .map(|(task, owner)| (task.clone(), owner.strong_count() > 0))
            .collect()
    }

    /// Counts a task as served until the result is dropped.
    pub(super) fn serve(&self, task: &str, slot: usize) -> Arc<usize> {
        let owner = Arc::new(slot);
        lock(&self.0)
            .owners
            .insert(task.to_owned(), Arc::downgrade(&owner));
        owner
    }

    /// Waits until a task is served, and returns the slot of its worker.
    pub(super) async fn owner(&self, task: &str) -> usize {
        loop {
            let owner = lock(&self.0).owners.get(task).and_then(Weak::upgrade);
            if let Some(slot) = owner {
                return *slot;
            }
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn measure(&self, cell: Cell) -> Figures {
        let start = Instant::now();
        let share = cell.share();
        let mut figures = Figures::default();
        let mut served = 0;
        let mut samples = 0;
        lock(&self.0).moves = 0;
        lock(&self.0).kills = 0;
        while start.elapsed() < cell.duration() {
            sleep(INTERVAL).await;
            let loads = self.loads(cell.workers);
            samples += 1;
            served += loads.iter().sum::<usize>();
            figures.highest_load = loads.iter().copied().fold(figures.highest_load, usize::max);
            figures.most_held = figures.most_held.max(self.most_held());
            if loads.iter().any(|load| *load > 2 * share) {
                figures.overloaded += INTERVAL;
            }
            if !self.is_balanced(cell) {
                figures.balanced_after = start.elapsed();
            }
        }
        figures.served = 100.0 * served as f64 / (samples * cell.tasks) as f64;
        figures.moves = self.moves();
        figures.kills = self.kills();
        figures
    }

    pub(super) fn is_balanced(&self, cell: Cell) -> bool {
        self.loads(cell.workers)
            .iter()
            .all(|load| *load == cell.share())
    }

    /// Returns the number of tasks that each worker serves.
    pub(super) fn loads(&self, workers: usize) -> Vec<usize> {
        let state = lock(&self.0);
        let mut loads = vec![0; workers];
        for slot in state.owners.values().filter_map(Weak::upgrade) {
            loads[*slot] += 1;
        }
        loads
    }
}
