//! The recipes' metrics, enabled by the `metrics` feature and listed in the crate documentation.

pub(crate) use inner::{ClusterMeter, GuardMeter, granted_after};

#[cfg(feature = "metrics")]
mod inner {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use metrics::{Counter, Gauge, counter, gauge, histogram};
    use tokio::time::Instant;

    use crate::error::LostReason;
    use crate::internal::grants::role::Role;

    /// Returns the value of the label `recipe`; `None` for a grant that applications never see.
    fn recipe(role: Role) -> Option<&'static str> {
        Some(match role {
            Role::Lock => "lock",
            Role::Named(recipe) => recipe,
            Role::Reader => "read_lock",
            Role::Writer => "write_lock",
            Role::Leader => "election",
            Role::Permit => "semaphore",
            Role::Turn => return None,
        })
    }

    /// Records a grant that was requested at `started`.
    pub(crate) fn granted_after(role: Role, started: Instant) {
        if let Some(recipe) = recipe(role) {
            histogram!("quorate_recipes_wait_seconds", "recipe" => recipe)
                .record(started.elapsed());
        }
    }

    /// Measures a cluster while this process is its active master.
    pub(crate) struct ClusterMeter {
        path: String,
        tasks: Vec<Gauge>,
        /// The gauges of the backoffs in force, by reason and name.
        backoffs: BTreeMap<(&'static str, String), Gauge>,
        oldest: Gauge,
        moves: Counter,
        failures: Counter,
        crashes: Counter,
    }

    impl ClusterMeter {
        pub(crate) fn new(path: &str, states: &[&'static str]) -> Self {
            let tasks = |&state| gauge!("quorate_recipes_tasks", "path" => path.to_owned(), "state" => state);
            let labels = [("path", path.to_owned())];
            ClusterMeter {
                path: path.to_owned(),
                backoffs: BTreeMap::new(),
                crashes: counter!("quorate_recipes_worker_crashes_total", &labels),
                tasks: states.iter().map(tasks).collect(),
                oldest: gauge!("quorate_recipes_oldest_transition_seconds", &labels),
                moves: counter!("quorate_recipes_task_moves_total", &labels),
                failures: counter!("quorate_recipes_task_failures_total", &labels),
            }
        }

        /// Sets the number of tasks in each state, and the age of the oldest transition.
        pub(crate) fn set(&self, tasks: &[usize], oldest: Duration) {
            for (gauge, count) in self.tasks.iter().zip(tasks) {
                gauge.set(*count as f64);
            }
            self.oldest.set(oldest);
        }

        /// Sets the remaining time of each backoff, given as its reason, name and end. Resets those
        /// that have ended.
        pub(crate) fn set_backoffs<'a>(
            &mut self,
            backoffs: impl Iterator<Item = (&'static str, &'a str, u64)>,
            now_millis: u64,
        ) {
            let mut ended = std::mem::take(&mut self.backoffs);
            for (reason, name, until) in backoffs.filter(|(.., until)| *until > now_millis) {
                let key = (reason, name.to_owned());
                let gauge = ended.remove(&key).unwrap_or_else(|| {
                    let path = self.path.clone();
                    let name = name.to_owned();
                    gauge!("quorate_recipes_backoff_seconds", "path" => path, "reason" => reason, "name" => name)
                });
                gauge.set(Duration::from_millis(until - now_millis));
                self.backoffs.insert(key, gauge);
            }
            ended.values().for_each(|gauge| gauge.set(0));
        }

        pub(crate) fn count_crash(&self) {
            self.crashes.increment(1);
        }

        pub(crate) fn count_move(&self) {
            self.moves.increment(1);
        }

        pub(crate) fn count_failures(&self, failures: u64) {
            self.failures.increment(failures);
        }
    }

    impl Drop for ClusterMeter {
        fn drop(&mut self) {
            self.tasks.iter().for_each(|gauge| gauge.set(0));
            self.backoffs.values().for_each(|gauge| gauge.set(0));
            self.oldest.set(0);
        }
    }

    /// Measures one guard, from its grant to its end.
    #[derive(Debug)]
    pub(crate) struct GuardMeter {
        recipe: &'static str,
        granted: Instant,
        /// The gauges that count this guard.
        gauges: Vec<Gauge>,
    }

    impl GuardMeter {
        pub(crate) fn start(role: Role, path: &str) -> Option<Self> {
            let recipe = recipe(role)?;
            let mut gauges = vec![gauge!("quorate_recipes_guards", "recipe" => recipe)];
            // Only elections have a label per path: an application may use any number of locks.
            if role == Role::Leader {
                gauges.push(gauge!("quorate_recipes_leader", "path" => path.to_owned()));
            }
            gauges.iter().for_each(|gauge| gauge.increment(1));
            Some(GuardMeter {
                recipe,
                granted: Instant::now(),
                gauges,
            })
        }

        pub(crate) fn stop(self, reason: LostReason) {
            let recipe = self.recipe;
            self.gauges.iter().for_each(|gauge| gauge.decrement(1));
            histogram!("quorate_recipes_hold_seconds", "recipe" => recipe)
                .record(self.granted.elapsed());
            let reason = match reason {
                LostReason::Released => return,
                LostReason::Unconfirmed => "unconfirmed",
                LostReason::SessionExpired => "session_expired",
                LostReason::NodeDeleted => "node_deleted",
                LostReason::NodeTaken { .. } => "node_taken",
                LostReason::Reassigned => "reassigned",
                LostReason::Recalled => "recalled",
                LostReason::AuthFailed => "auth_failed",
                LostReason::Closed => "closed",
            };
            counter!("quorate_recipes_guards_lost_total", "recipe" => recipe, "reason" => reason)
                .increment(1);
        }
    }
}

#[cfg(not(feature = "metrics"))]
mod inner {
    use std::time::Duration;

    use tokio::time::Instant;

    use crate::error::LostReason;
    use crate::internal::grants::role::Role;

    pub(crate) fn granted_after(_: Role, _: Instant) {}

    pub(crate) struct ClusterMeter;

    impl ClusterMeter {
        pub(crate) fn new(_: &str, _: &[&'static str]) -> Self {
            ClusterMeter
        }

        pub(crate) fn set(&self, _: &[usize], _: Duration) {}

        pub(crate) fn set_backoffs(&mut self, _: impl Iterator, _: u64) {}

        pub(crate) fn count_crash(&self) {}

        pub(crate) fn count_move(&self) {}

        pub(crate) fn count_failures(&self, _: u64) {}
    }

    /// Never exists, because the feature is disabled.
    #[derive(Debug)]
    pub(crate) enum GuardMeter {}

    impl GuardMeter {
        pub(crate) fn start(_: Role, _: &str) -> Option<Self> {
            None
        }

        pub(crate) fn stop(self, _: LostReason) {}
    }
}
