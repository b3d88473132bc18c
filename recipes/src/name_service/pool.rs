//! The instances of a service, indexed so that selecting one takes constant time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::instance::Instance;

/// An instance that fails this often within the window is excluded for up to one window.
const MAX_FAILURES: usize = 2;
const FAILURE_WINDOW: Duration = Duration::from_secs(30);

/// The strategy by which a [`Resolver`](crate::Resolver) selects an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[doc(alias = "ProviderStrategy")]
#[doc(alias = "SelectionStrategy")]
pub enum Pick {
    /// Each instance in turn.
    RoundRobin,
    /// A random instance.
    Random,
    /// The same instance for as long as it exists.
    Sticky,
}

pub(super) struct Pool<P> {
    pick: Pick,
    turn: usize,
    /// The path of the instance that [`Pick::Sticky`] has selected.
    favourite: String,
    /// All instances by path.
    instances: BTreeMap<String, Arc<Instance<P>>>,
    /// The id and path of each instance. Several znodes may claim one id.
    ids: BTreeSet<(String, String)>,
    /// The instances that may be selected, with their paths.
    usable: Vec<(String, Arc<Instance<P>>)>,
    /// The index of each path in `usable`.
    positions: HashMap<String, usize>,
    /// The times of the recent failures by id, oldest first.
    failures: HashMap<String, Vec<Instant>>,
    /// The oldest time of each id in `failures`.
    oldest_failures: BTreeSet<(Instant, String)>,
}

/// Omits the instances, which contain payloads.
impl<P> fmt::Debug for Pool<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("pick", &self.pick)
            .field("instances", &self.instances.len())
            .finish_non_exhaustive()
    }
}

impl<P> Pool<P> {
    pub(super) fn new(pick: Pick) -> Self {
        Pool {
            pick,
            turn: fastrand::usize(..),
            favourite: String::new(),
            instances: BTreeMap::new(),
            ids: BTreeSet::new(),
            usable: Vec::new(),
            positions: HashMap::new(),
            failures: HashMap::new(),
            oldest_failures: BTreeSet::new(),
        }
    }

    pub(super) fn instances(&self) -> impl Iterator<Item = &Instance<P>> {
        self.instances.values().map(Arc::as_ref)
    }

    /// Adds, replaces or removes the instance at `path`.
    pub(super) fn set(&mut self, path: &str, instance: Option<Instance<P>>) {
        if let Some((path, old)) = self.instances.remove_entry(path) {
            self.ids.remove(&(old.id.clone(), path));
        }
        if let Some(instance) = instance {
            self.ids.insert((instance.id.clone(), path.to_owned()));
            self.instances.insert(path.to_owned(), Arc::new(instance));
        }
        self.update_usable(path);
    }

    pub(super) fn pick(&mut self, now: Instant) -> Option<Arc<Instance<P>>> {
        while let Some((time, id)) = self.oldest_failures.first()
            && now - *time >= FAILURE_WINDOW
        {
            let id = id.clone();
            self.update_failures(&id, |times| {
                times.retain(|time| now - *time < FAILURE_WINDOW);
            });
        }
        let count = self.usable.len();
        if count == 0 {
            return None;
        }
        let chosen = match self.pick {
            Pick::RoundRobin => {
                self.turn = self.turn.wrapping_add(1);
                self.turn % count
            }
            Pick::Random => fastrand::usize(..count),
            Pick::Sticky => {
                let known = self.positions.get(&self.favourite).copied();
                known.unwrap_or_else(|| {
                    let chosen = fastrand::usize(..count);
                    self.favourite.clone_from(&self.usable[chosen].0);
                    chosen
                })
            }
        };
        Some(Arc::clone(&self.usable[chosen].1))
    }

    pub(super) fn record_failure(&mut self, id: &str, now: Instant) {
        self.update_failures(id, |times| {
            if times.len() == MAX_FAILURES {
                times.remove(0);
            }
            times.push(now);
        });
    }

    fn update_failures(&mut self, id: &str, change: impl FnOnce(&mut Vec<Instant>)) {
        let mut times = self.failures.remove(id).unwrap_or_default();
        if let Some(&oldest) = times.first() {
            self.oldest_failures.remove(&(oldest, id.to_owned()));
        }
        change(&mut times);
        if let Some(&oldest) = times.first() {
            self.oldest_failures.insert((oldest, id.to_owned()));
            self.failures.insert(id.to_owned(), times);
        }
        let from_id = self.ids.range((id.to_owned(), String::new())..);
        let paths = from_id.map_while(|(other, path)| (other == id).then(|| path.clone()));
        for path in paths.collect::<Vec<_>>() {
            self.update_usable(&path);
        }
    }

    fn update_usable(&mut self, path: &str) {
        let usable = self.instances.get(path).filter(|instance| {
            let failures = self.failures.get(&instance.id).map_or(0, Vec::len);
            instance.enabled != Some(false) && failures < MAX_FAILURES
        });
        match (usable.cloned(), self.positions.get(path).copied()) {
            (Some(instance), Some(at)) => self.usable[at].1 = instance,
            (Some(instance), None) => {
                self.positions.insert(path.to_owned(), self.usable.len());
                self.usable.push((path.to_owned(), instance));
            }
            (None, Some(at)) => {
                self.positions.remove(path);
                self.usable.swap_remove(at);
                if let Some((moved, _)) = self.usable.get(at) {
                    self.positions.insert(moved.clone(), at);
                }
            }
            (None, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pool_picks_each_usable_instance_once_per_round(
            steps in prop::collection::vec((0..6_u8, 0..5_u16, "[a-c]", 0..12_u64), 0..60),
        ) {
            let (mut pool, mut now) = (Pool::new(Pick::RoundRobin), Instant::now());
            let (mut enabled, mut failures) = (BTreeMap::new(), Vec::new());
            for (step, port, id, seconds) in steps {
                now += Duration::from_secs(seconds);
                if step < 4 {
                    let mut instance = Instance::named("mail").id(&id).port(port);
                    instance.enabled = Some(step > 1);
                    pool.set(&format!("/{port}"), (step > 0).then_some(instance));
                    enabled.remove(&port);
                    enabled.extend((step > 1).then_some((port, id)));
                } else {
                    pool.record_failure(&id, now);
                    failures.push((id, now));
                }
                failures.retain(|(_, time)| now - *time < FAILURE_WINDOW);
                let mut usable = enabled.clone();
                usable.retain(|_, id| failures.iter().filter(|it| it.0 == *id).count() < 2);
                let round = (0..usable.len().max(1)).filter_map(|_| pool.pick(now));
                let picked = round.map(|it| (it.port.unwrap(), it.id.clone()));
                prop_assert_eq!(picked.collect::<BTreeMap<_, _>>(), usable);
            }
        }
    }
}
