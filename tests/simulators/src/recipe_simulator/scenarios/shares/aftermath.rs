//! Applies the [`Recovery`] oracle to a scenario's cluster.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_server::tree::Node;
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;

use super::PATH;
use crate::recipe_simulator::recovery::{Recovery, Sample};

/// The slot of the worker that serves each task, if any.
pub(super) type Placement = BTreeMap<String, Option<usize>>;

/// A cluster after the faults.
pub(super) struct Aftermath {
    workers: usize,
    masters: usize,
    /// The slots whose workers no longer leave or crash.
    staying: RefCell<BTreeSet<usize>>,
    recovery: RefCell<Option<Recovery>>,
    has_recovered: Cell<bool>,
}

impl Aftermath {
    pub(super) fn new(workers: usize, masters: usize) -> Self {
        Aftermath {
            workers,
            masters,
            staying: RefCell::default(),
            recovery: RefCell::default(),
            has_recovered: Cell::new(false),
        }
    }

    /// Notes that the worker of this process stays until the cluster has recovered.
    pub(super) fn stay(&self, host: &Host) {
        self.staying.borrow_mut().insert(host.process.slot);
    }

    pub(super) fn has_recovered(&self) -> bool {
        self.has_recovered.get()
    }

    /// Checks the current placement, from the end of the faults until the cluster has recovered.
    pub(super) fn check(&self, host: &Host, placement: &Placement, is_balanced: bool) -> Checked {
        let mut recovery = self.recovery.borrow_mut();
        if recovery.is_none() && self.has_only_lasting_sessions(host) {
            let now = Duration::from_millis(lock(&host.world.ensemble).now());
            *recovery = Some(Recovery::start(
                now.saturating_sub(host.time_since_faults()),
            ));
        }
        if let Some(recovery) = &mut *recovery
            && !self.has_recovered()
        {
            let tasks = placement
                .iter()
                .map(|(task, slot)| (task.clone(), slot.is_some()));
            let sample = Sample {
                tasks: tasks.collect(),
                // These workers have no memory limit, so only the faults crash them.
                has_crashed: false,
                is_balanced,
            };
            self.has_recovered.set(recovery.check(sample)?);
        }
        Ok(())
    }

    fn has_only_lasting_sessions(&self, host: &Host) -> bool {
        let count = |folder| {
            let path = format!("{PATH}/{folder}");
            host.truth(|tree| tree.get(&path).map_or(0, Node::child_count))
        };
        self.staying.borrow().len() == self.workers
            && count("workers") <= self.workers
            && count("election") <= self.masters
    }

    /// Returns whether the loads of the workers differ by at most one task.
    pub(super) fn is_even(&self, placement: &Placement) -> bool {
        let loads = (0..self.workers).map(|slot| load(placement, slot));
        loads.clone().max() <= loads.min().map(|least| least + 1)
    }
}

/// Returns the number of tasks that the worker in a slot serves.
pub(super) fn load(placement: &Placement, slot: usize) -> usize {
    placement.values().filter(|it| **it == Some(slot)).count()
}
