//! Watches on znodes (spec: client protocol, section 10).
//!
//! ZooKeeper keeps two tables, one for data watches and one for child watches. Here each watcher of
//! a path has a single entry with its modes for both, so an event finds all watchers in one lookup.

use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashMap, HashSet, HashTable};
use quorate_proto::{AddWatchMode, EventType, WatcherType};
use slab::Slab;
use smallvec::SmallVec;

/// How many paths of a watcher to remove per acquisition of the table's lock, for which writes wait.
pub(crate) const PATHS_PER_REMOVAL: usize = 1000;

/// A set of modes in which a watcher watches a path in one table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Modes(u8);

impl Modes {
    const NONE: Modes = Modes(0);
    /// One-shot: removed after its first event.
    const STANDARD: Modes = Modes(1);
    const PERSISTENT: Modes = Modes(2);
    /// Also fires for events on all descendants.
    const RECURSIVE: Modes = Modes(4);
    const ALL: Modes = Modes(7);

    fn has(self, other: Modes) -> bool {
        self.0 & other.0 != 0
    }

    fn add(&mut self, other: Modes) {
        self.0 |= other.0;
    }

    /// Removes modes. Returns whether any of them was set.
    fn remove(&mut self, other: Modes) -> bool {
        let had = self.has(other);
        self.0 &= !other.0;
        had
    }
}

/// One watcher's modes for one path. Kept small because there may be millions.
#[derive(Debug, Clone, Copy)]
struct WatchEntry {
    watcher: WatcherId,
    data: Modes,
    child: Modes,
    /// The one-shot data watch is subscribed to values while this is positive (spec: extensions,
    /// section 7).
    credit: u8,
}

impl WatchEntry {
    /// Returns the number of tables that the entry is in.
    fn tables(self) -> usize {
        usize::from(self.data != Modes::NONE) + usize::from(self.child != Modes::NONE)
    }
}

/// Returns the data and child modes that a watcher type selects.
fn selected(kind: WatcherType) -> (Modes, Modes) {
    match kind {
        WatcherType::Children => (Modes::NONE, Modes::STANDARD),
        WatcherType::Data => (Modes::STANDARD, Modes::NONE),
        WatcherType::Any => (Modes::ALL, Modes::ALL),
        WatcherType::Persistent => (Modes::PERSISTENT, Modes::PERSISTENT),
        WatcherType::PersistentRecursive => (Modes::RECURSIVE, Modes::NONE),
    }
}

/// Returns whether `event` triggers the watches of the data table and of the child table.
fn triggered_tables(event: EventType) -> (bool, bool) {
    match event {
        EventType::None => (false, false),
        EventType::NodeCreated | EventType::NodeDataChanged => (true, false),
        EventType::NodeDeleted => (true, true),
        EventType::NodeChildrenChanged => (false, true),
    }
}

/// Statistics of the data table, for the four-letter words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct WatchCounts {
    /// Watchers with at least one watch.
    pub(crate) watchers: usize,
    /// Paths with at least one watch.
    pub(crate) paths: usize,
    /// Number of watches.
    pub(crate) total: usize,
}

/// The slab index of a watched path.
pub(crate) type PathId = u32;
/// The slab index of a watcher.
type WatcherId = u32;

/// A watched path.
#[derive(Debug)]
struct WatchedPath {
    path: Box<str>,
    /// Sorted by watcher.
    entries: SmallVec<[WatchEntry; 2]>,
}

impl WatchedPath {
    fn position(&self, watcher: WatcherId) -> Result<usize, usize> {
        self.entries
            .binary_search_by_key(&watcher, |entry| entry.watcher)
    }

    fn get(&self, watcher: WatcherId) -> Option<&WatchEntry> {
        self.entries.get(self.position(watcher).ok()?)
    }

    /// Returns the estimated memory usage of one watch on this path, in bytes.
    fn memory(&self) -> u64 {
        /// The overhead beyond the path itself.
        const WATCH_BYTES: u64 = 100;
        self.path.len() as u64 + WATCH_BYTES
    }
}

/// All watched paths.
#[derive(Debug, Default)]
struct WatchedPaths {
    slots: Slab<WatchedPath>,
    /// The index by path.
    index: HashTable<PathId>,
    hasher: DefaultHashBuilder,
}

impl WatchedPaths {
    fn find(&self, path: &str) -> Option<PathId> {
        let is_same = |id: &PathId| self.at(*id).is_some_and(|watched| *watched.path == *path);
        let hash = self.hasher.hash_one(path);
        self.index.find(hash, is_same).copied()
    }

    fn get(&self, path: &str) -> Option<&WatchedPath> {
        self.at(self.find(path)?)
    }

    fn at(&self, id: PathId) -> Option<&WatchedPath> {
        self.slots.get(id as usize)
    }

    fn at_mut(&mut self, id: PathId) -> Option<&mut WatchedPath> {
        self.slots.get_mut(id as usize)
    }

    fn add(&mut self, path: &str) -> PathId {
        let path = path.into();
        let entries = SmallVec::new();
        let WatchedPaths { slots, hasher, .. } = self;
        let id = slots.insert(WatchedPath { path, entries }) as PathId;
        let hash = |id: &PathId| {
            let watched = slots.get(*id as usize);
            watched.map_or(0, |watched| hasher.hash_one(&*watched.path))
        };
        if self.index.len() < self.index.capacity() {
            self.index.insert_unique(hash(&id), id, hash);
            return id;
        }
        // Writes wait while the index grows. By itself it would visit the paths in hash order, with
        // two cache misses for each.
        self.index = HashTable::with_capacity(slots.capacity().max(slots.len() * 3 / 2));
        for id in slots.iter().map(|(id, _)| id as PathId) {
            self.index.insert_unique(hash(&id), id, hash);
        }
        id
    }

    /// Removes a path if it has no watchers left.
    fn remove_unwatched(&mut self, id: PathId) {
        let Some(watched) = self.at(id).filter(|watched| watched.entries.is_empty()) else {
            return;
        };
        let hash = self.hasher.hash_one(&*watched.path);
        if let Ok(found) = self.index.find_entry(hash, |other| *other == id) {
            found.remove();
        }
        self.slots.remove(id as usize);
    }
}

/// A connection that has watches.
#[derive(Debug)]
struct Watcher<S> {
    /// The id assigned by the caller.
    id: u64,
    sink: S,
    paths: HashSet<PathId>,
    /// The estimated memory usage of its watches, in bytes.
    bytes: u64,
}

/// All watchers.
#[derive(Debug)]
struct Watchers<S> {
    slots: Slab<Watcher<S>>,
    by_id: HashMap<u64, WatcherId>,
    /// The estimated memory usage of all watches, in bytes.
    bytes: u64,
}

impl<S> Watchers<S> {
    fn find(&self, id: u64) -> Option<WatcherId> {
        self.by_id.get(&id).copied()
    }

    fn at(&self, id: WatcherId) -> Option<&Watcher<S>> {
        self.slots.get(id as usize)
    }

    fn get(&self, id: u64) -> Option<&Watcher<S>> {
        self.at(self.find(id)?)
    }

    fn find_or_add(&mut self, id: u64, sink: &S) -> WatcherId
    where
        S: Clone,
    {
        *self.by_id.entry(id).or_insert_with(|| {
            let watcher = Watcher {
                id,
                sink: sink.clone(),
                paths: HashSet::new(),
                bytes: 0,
            };
            self.slots.insert(watcher) as WatcherId
        })
    }

    fn add_path(&mut self, id: WatcherId, path: PathId, memory: u64) {
        if let Some(watcher) = self.slots.get_mut(id as usize) {
            watcher.paths.insert(path);
            watcher.bytes += memory;
            self.bytes += memory;
        }
    }

    /// Removes a path from a watcher, and removes the watcher if that was its last path.
    fn remove_path(&mut self, id: WatcherId, path: PathId, memory: u64) {
        let Some(watcher) = self.slots.get_mut(id as usize) else {
            return;
        };
        watcher.paths.remove(&path);
        watcher.bytes -= memory;
        self.bytes -= memory;
        if watcher.paths.is_empty() {
            self.by_id.remove(&watcher.id);
            self.slots.remove(id as usize);
        }
    }
}

/// All watches of a server. `S` is the sink that receives a watcher's events.
#[derive(Debug)]
pub(crate) struct Watches<S> {
    paths: WatchedPaths,
    watchers: Watchers<S>,
    /// The number of recursive entries. If it is 0, ancestor lookups are skipped.
    recursive: usize,
    /// An upper bound on the path length of recursive entries. Longer ancestors are not looked up,
    /// which would take quadratic time for a deep path.
    longest_recursive: usize,
    /// Number of watches in both tables.
    total: usize,
}

impl<S> Default for Watches<S> {
    fn default() -> Self {
        Watches {
            paths: WatchedPaths::default(),
            watchers: Watchers {
                slots: Slab::new(),
                by_id: HashMap::new(),
                bytes: 0,
            },
            recursive: 0,
            longest_recursive: 0,
            total: 0,
        }
    }
}

impl<S: Clone> Watches<S> {
    /// Adds a one-shot watch on the data or the existence of `path`.
    pub(crate) fn watch_data(&mut self, watcher: u64, sink: &S, path: &str) {
        self.add(watcher, sink, path, Modes::STANDARD, Modes::NONE);
    }

    /// Adds a one-shot watch on the children of `path`.
    pub(crate) fn watch_children(&mut self, watcher: u64, sink: &S, path: &str) {
        self.add(watcher, sink, path, Modes::NONE, Modes::STANDARD);
    }

    /// Adds a persistent watch.
    pub(crate) fn watch_persistently(
        &mut self,
        watcher: u64,
        sink: &S,
        path: &str,
        mode: AddWatchMode,
    ) {
        let (data, child) = selected(match mode {
            AddWatchMode::Persistent => WatcherType::Persistent,
            AddWatchMode::PersistentRecursive => WatcherType::PersistentRecursive,
        });
        self.add(watcher, sink, path, data, child);
    }

    fn add(&mut self, watcher: u64, sink: &S, path: &str, data: Modes, child: Modes) {
        let watcher = self.watchers.find_or_add(watcher, sink);
        let id = self.paths.find(path);
        let id = id.unwrap_or_else(|| self.paths.add(path));
        let Some(watched) = self.paths.at_mut(id) else {
            return;
        };
        let position = watched.position(watcher).unwrap_or_else(|position| {
            let entry = WatchEntry {
                watcher,
                data: Modes::NONE,
                child: Modes::NONE,
                credit: 0,
            };
            watched.entries.insert(position, entry);
            self.watchers.add_path(watcher, id, watched.memory());
            position
        });
        let entry = &mut watched.entries[position];
        if data.has(Modes::RECURSIVE) && !entry.data.has(Modes::RECURSIVE) {
            let others = if self.recursive > 0 {
                self.longest_recursive
            } else {
                0
            };
            self.longest_recursive = others.max(path.len());
            self.recursive += 1;
        }
        let before = entry.tables();
        entry.data.add(data);
        entry.child.add(child);
        self.total += entry.tables() - before;
    }

    /// Subscribes the one-shot data watch that `watcher` has on `path`, if any, to its next values.
    pub(crate) fn send_values(&mut self, watcher: u64, path: &str, credit: u8) {
        if let Some((watcher, id)) = self.watchers.find(watcher).zip(self.paths.find(path))
            && let Some(watched) = self.paths.at_mut(id)
            && let Ok(position) = watched.position(watcher)
            && watched.entries[position].data.has(Modes::STANDARD)
        {
            watched.entries[position].credit = credit;
        }
    }

    /// Calls `notify` once for each watcher of `event` at `path`, and removes the one-shot watches
    /// that fired.
    pub(crate) fn fire(&mut self, event: EventType, path: &str, mut notify: impl FnMut(&S)) {
        self.fire_with_values(event, path, 0, |sink, _| {
            notify(sink);
            false
        });
    }

    /// Like [`fire`](Self::fire), and tells `notify` whether the watcher wants the value. `notify`
    /// returns whether it has sent one. A one-shot watch then pays `cost`. It stays even without
    /// credit, so that the client learns when that value is outdated.
    pub(crate) fn fire_with_values(
        &mut self,
        event: EventType,
        path: &str,
        cost: u8,
        mut notify: impl FnMut(&S, bool) -> bool,
    ) {
        let (data, child) = triggered_tables(event);
        let is_triggered = |entry: &WatchEntry| {
            (data && entry.data != Modes::NONE) || (child && entry.child != Modes::NONE)
        };
        let id = self.paths.find(path);
        let watched = id.and_then(|id| self.paths.at_mut(id));
        let entries = watched.into_iter().flat_map(|at| &mut at.entries);
        for entry in entries.filter(|entry| is_triggered(entry)) {
            let wants_value = entry.credit > 0;
            let watcher = self.watchers.at(entry.watcher);
            let has_value = watcher.is_some_and(|watcher| notify(&watcher.sink, wants_value));
            if data && !has_value {
                entry.credit = 0;
            }
        }
        if data && self.recursive > 0 {
            let watched = id.and_then(|id| self.paths.at(id));
            let notified = |watcher| {
                watched
                    .and_then(|at| at.get(watcher))
                    .is_some_and(is_triggered)
            };
            self.notify_ancestors(path, notified, &mut |sink| {
                notify(sink, false);
            });
        }
        if let Some(id) = id {
            self.take_one_shots(id, data, child, cost);
        }
    }

    /// Calls `notify` once for each watcher with a one-shot watch that `event` would consume.
    pub(crate) fn each_oneshot_watcher(
        &self,
        event: EventType,
        path: &str,
        mut notify: impl FnMut(&S),
    ) {
        let (data, child) = triggered_tables(event);
        let entries = self.paths.get(path).into_iter().flat_map(|at| &at.entries);
        let notified = entries.filter(|entry| {
            (data && entry.data.has(Modes::STANDARD)) || (child && entry.child.has(Modes::STANDARD))
        });
        notified.for_each(|entry| self.notify(entry, &mut notify));
    }

    /// Calls `notify` once for each watcher of the data at `path`, and keeps all watches.
    pub(crate) fn each_data_watcher(&self, path: &str, mut notify: impl FnMut(&S)) {
        let watches_data = |entry: &WatchEntry| entry.data != Modes::NONE;
        let watched = self.paths.get(path);
        let entries = watched.map_or(&[][..], |watched| &watched.entries);
        let notified = entries.iter().filter(|entry| watches_data(entry));
        notified.for_each(|entry| self.notify(entry, &mut notify));
        let notified = |watcher| {
            watched
                .and_then(|at| at.get(watcher))
                .is_some_and(watches_data)
        };
        self.notify_ancestors(path, notified, &mut notify);
    }

    fn notify(&self, entry: &WatchEntry, notify: &mut impl FnMut(&S)) {
        if let Some(watcher) = self.watchers.at(entry.watcher) {
            notify(&watcher.sink);
        }
    }

    /// Notifies each recursive watcher of an ancestor once, unless it was already `notified`
    /// through a watch on `path` itself.
    fn notify_ancestors(
        &self,
        path: &str,
        notified: impl Fn(WatcherId) -> bool,
        notify: &mut impl FnMut(&S),
    ) {
        let parent = quorate_proto::path::parent;
        let ancestors = std::iter::successors(parent(path), |path| parent(path));
        let ancestors = ancestors.skip_while(|path| path.len() > self.longest_recursive);
        let is_recursive = |entry: &WatchEntry| entry.data.has(Modes::RECURSIVE);
        // Usually only one ancestor is watched, so there is nothing to deduplicate.
        let mut below: Vec<&WatchedPath> = Vec::new();
        for watched in ancestors.filter_map(|path| self.paths.get(path)) {
            for entry in watched.entries.iter().filter(|entry| is_recursive(entry)) {
                let seen = |at: &&WatchedPath| at.get(entry.watcher).is_some_and(is_recursive);
                if !notified(entry.watcher) && !below.iter().any(seen) {
                    self.notify(entry, notify);
                }
            }
            below.push(watched);
        }
    }

    /// Removes the one-shot watches that have fired. One that is still subscribed has been sent a
    /// value, and only pays its `cost`.
    fn take_one_shots(&mut self, id: PathId, data: bool, child: bool, cost: u8) {
        let Some(watched) = self.paths.at_mut(id) else {
            return;
        };
        let memory = watched.memory();
        watched.entries.retain(|entry| {
            let before = entry.tables();
            if data && entry.credit > 0 {
                entry.credit = entry.credit.saturating_sub(cost);
            } else if data {
                entry.data.remove(Modes::STANDARD);
            }
            if child {
                entry.child.remove(Modes::STANDARD);
            }
            self.total -= before - entry.tables();
            let stays = entry.tables() > 0;
            if !stays {
                self.watchers.remove_path(entry.watcher, id, memory);
            }
            stays
        });
        self.paths.remove_unwatched(id);
    }

    /// Returns the persistent watches of `watcher`.
    pub(crate) fn persistent(&self, watcher: u64) -> Vec<(AddWatchMode, Arc<str>)> {
        let Some(id) = self.watchers.find(watcher) else {
            return Vec::new();
        };
        let paths = self.watchers.at(id).into_iter();
        let paths = paths.flat_map(|watcher| &watcher.paths);
        let modes = [
            (AddWatchMode::Persistent, Modes::PERSISTENT),
            (AddWatchMode::PersistentRecursive, Modes::RECURSIVE),
        ];
        let watches = paths.filter_map(|path| self.paths.at(*path));
        let watches = watches.flat_map(|watched| {
            let set = watched.get(id).map_or(Modes::NONE, |entry| entry.data);
            let set = modes.iter().filter(move |(_, mode)| set.has(*mode));
            set.map(|(mode, _)| (*mode, Arc::from(&*watched.path)))
        });
        watches.collect()
    }

    /// Returns the path and the kind of each watch of `watcher`.
    pub(crate) fn watches_of(&self, watcher: u64) -> impl Iterator<Item = (&str, WatcherType)> {
        let id = self.watchers.find(watcher);
        let paths = id.and_then(|id| self.watchers.at(id)).into_iter();
        let entries = paths.flat_map(|watcher| &watcher.paths);
        let entries = entries.filter_map(move |path| {
            let watched = self.paths.at(*path)?;
            Some((&*watched.path, *watched.get(id?)?))
        });
        entries.flat_map(|(path, WatchEntry { data, child, .. })| {
            let kinds = [
                (WatcherType::Data, data.has(Modes::STANDARD)),
                (WatcherType::Children, child.has(Modes::STANDARD)),
                (WatcherType::Persistent, data.has(Modes::PERSISTENT)),
                (WatcherType::PersistentRecursive, data.has(Modes::RECURSIVE)),
            ];
            let kinds = kinds.into_iter();
            kinds.filter_map(move |(kind, is_set)| is_set.then_some((path, kind)))
        })
    }

    /// Returns whether `watcher` has a watch of this kind on `path`.
    pub(crate) fn contains(&self, watcher: u64, path: &str, kind: WatcherType) -> bool {
        let (data, mut child) = selected(kind);
        if kind == WatcherType::Persistent {
            child = Modes::NONE;
        }
        let watcher = self.watchers.find(watcher);
        watcher
            .and_then(|watcher| self.paths.get(path)?.get(watcher))
            .is_some_and(|entry| entry.data.has(data) || entry.child.has(child))
    }

    /// Removes the watches of this kind that `watcher` has on `path`. Returns false if there were
    /// none.
    pub(crate) fn remove(&mut self, watcher: u64, path: &str, kind: WatcherType) -> bool {
        let watcher = self.watchers.find(watcher);
        let id = self.paths.find(path);
        let (Some(watcher), Some(id)) = (watcher, id) else {
            return false;
        };
        let (data, child) = selected(kind);
        self.remove_modes(watcher, id, data, child)
    }

    fn remove_modes(&mut self, watcher: WatcherId, id: PathId, data: Modes, child: Modes) -> bool {
        let Some(watched) = self.paths.at_mut(id) else {
            return false;
        };
        let Ok(position) = watched.position(watcher) else {
            return false;
        };
        let memory = watched.memory();
        let entry = &mut watched.entries[position];
        if data.has(Modes::RECURSIVE) && entry.data.has(Modes::RECURSIVE) {
            self.recursive -= 1;
        }
        let before = entry.tables();
        let had_data = entry.data.remove(data);
        let had_child = entry.child.remove(child);
        if !entry.data.has(Modes::STANDARD) {
            entry.credit = 0;
        }
        self.total -= before - entry.tables();
        if entry.tables() == 0 {
            watched.entries.remove(position);
            self.paths.remove_unwatched(id);
            self.watchers.remove_path(watcher, id, memory);
        }
        had_data || had_child
    }

    /// Removes all watches of `watcher`.
    pub(crate) fn remove_watcher(&mut self, watcher: u64) {
        self.remove_paths(watcher, self.paths_of(watcher));
    }

    /// Returns the number of paths that `watcher` watches.
    pub(crate) fn path_count(&self, watcher: u64) -> usize {
        self.watchers.get(watcher).map_or(0, |own| own.paths.len())
    }

    /// Returns the paths that `watcher` watches.
    pub(crate) fn paths_of(&self, watcher: u64) -> Vec<PathId> {
        let own = self.watchers.get(watcher);
        own.map_or_default(|own| own.paths.iter().copied().collect())
    }

    /// Removes the watches of `watcher` on these paths. Skips those that it no longer watches.
    pub(crate) fn remove_paths(&mut self, watcher: u64, paths: impl IntoIterator<Item = PathId>) {
        let Some(id) = self.watchers.find(watcher) else {
            return;
        };
        for path in paths {
            self.remove_modes(id, path, Modes::ALL, Modes::ALL);
        }
    }

    /// Returns the estimated memory usage of all watches, in bytes.
    pub(crate) fn memory(&self) -> u64 {
        self.watchers.bytes
    }

    /// Returns whether `watcher` may add a watch, given a total budget of `most` bytes. A watcher
    /// may use only as much as remains free, so that it cannot starve the others.
    pub(crate) fn has_room(&self, watcher: u64, most: u64) -> bool {
        let own = self.watchers.get(watcher);
        own.map_or(0, |own| own.bytes) < most.saturating_sub(self.watchers.bytes)
    }

    /// Returns each watch of the data table: the path and its watcher.
    pub(crate) fn data_watches(&self) -> impl Iterator<Item = (&str, u64)> {
        self.paths.slots.iter().flat_map(|(_, watched)| {
            let entries = watched.entries.iter();
            let of_data = entries.filter(|entry| entry.data != Modes::NONE);
            let watchers = of_data.filter_map(|entry| self.watchers.at(entry.watcher));
            watchers.map(|watcher| (&*watched.path, watcher.id))
        })
    }

    /// Returns the sinks of the one-shot data watches on `path`.
    #[cfg(feature = "http")]
    pub(crate) fn one_shot_watchers(&self, path: &str) -> impl Iterator<Item = &S> {
        let watched = self.paths.get(path).into_iter();
        let entries = watched.flat_map(|watched| &watched.entries);
        let one_shot = entries.filter(|entry| entry.data.has(Modes::STANDARD));
        one_shot.filter_map(|entry| Some(&self.watchers.at(entry.watcher)?.sink))
    }

    /// Returns the number of watches in both tables.
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    /// Returns the statistics of the data table.
    pub(crate) fn counts(&self) -> WatchCounts {
        let mut watchers = HashSet::new();
        let mut paths = 0;
        let mut total = 0;
        for (_, watched) in &self.paths.slots {
            let before = total;
            let entries = watched.entries.iter();
            for entry in entries.filter(|entry| entry.data != Modes::NONE) {
                watchers.insert(entry.watcher);
                total += 1;
            }
            paths += usize::from(total > before);
        }
        WatchCounts {
            watchers: watchers.len(),
            paths,
            total,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EventType::{NodeChildrenChanged, NodeCreated, NodeDataChanged, NodeDeleted};

    fn fire(watches: &mut Watches<u64>, event: EventType, path: &str) -> Vec<u64> {
        let mut seen = Vec::new();
        watches.fire(event, path, |sink| seen.push(*sink));
        seen.sort_unstable();
        seen
    }

    #[test]
    fn one_shot_watches_fire_once_and_only_for_their_table() {
        let mut watches = Watches::default();
        watches.watch_data(1, &1, "/a");
        watches.watch_children(2, &2, "/a");
        assert_eq!(fire(&mut watches, NodeDataChanged, "/a"), [1]);
        assert_eq!(fire(&mut watches, NodeDataChanged, "/a"), [0; 0]);
        assert_eq!(fire(&mut watches, NodeChildrenChanged, "/a"), [2]);
        assert_eq!(fire(&mut watches, NodeDeleted, "/a"), [0; 0]);
        assert_eq!(watches.counts(), WatchCounts::default());
        assert!(watches.watchers.by_id.is_empty() && watches.paths.slots.is_empty());
        assert_eq!(watches.watchers.bytes, 0);
        assert_eq!(watches.total(), 0);
    }

    #[test]
    fn delete_notifies_each_watcher_once() {
        let mut watches = Watches::default();
        watches.watch_data(1, &1, "/a");
        watches.watch_children(1, &1, "/a");
        watches.watch_persistently(1, &1, "/", AddWatchMode::PersistentRecursive);
        assert_eq!(fire(&mut watches, NodeDeleted, "/a"), [1]);
        assert_eq!(
            fire(&mut watches, NodeDeleted, "/a"),
            [1],
            "the recursive watch stays"
        );
    }

    #[test]
    fn persistent_watch_covers_children_and_recursive_watch_descendants() {
        let mut watches = Watches::default();
        watches.watch_persistently(1, &1, "/a", AddWatchMode::Persistent);
        watches.watch_persistently(2, &2, "/a", AddWatchMode::PersistentRecursive);
        assert_eq!(fire(&mut watches, NodeCreated, "/a/b/c"), [2]);
        assert_eq!(fire(&mut watches, NodeChildrenChanged, "/a"), [1]);
        assert_eq!(fire(&mut watches, NodeDataChanged, "/a"), [1, 2]);
        assert_eq!(fire(&mut watches, NodeDataChanged, "/ab"), [0; 0]);
    }

    #[test]
    fn child_watch_below_a_recursive_watch_fires_once_per_event() {
        let mut watches = Watches::default();
        watches.watch_persistently(1, &1, "/", AddWatchMode::PersistentRecursive);
        watches.watch_children(1, &1, "/a");
        assert_eq!(
            fire(&mut watches, NodeCreated, "/a"),
            [1],
            "not served by its child watch"
        );
        assert_eq!(fire(&mut watches, NodeDeleted, "/a"), [1]);
    }

    #[test]
    fn watches_are_checked_and_removed_by_kind() {
        let mut watches = Watches::default();
        watches.watch_data(1, &1, "/a");
        watches.watch_persistently(1, &1, "/a", AddWatchMode::Persistent);
        watches.watch_persistently(1, &1, "/a", AddWatchMode::PersistentRecursive);
        for (kind, there) in [
            (WatcherType::Children, false),
            (WatcherType::Data, true),
            (WatcherType::Persistent, true),
            (WatcherType::PersistentRecursive, true),
            (WatcherType::Any, true),
        ] {
            assert_eq!(watches.contains(1, "/a", kind), there, "{kind:?}");
            assert!(!watches.contains(2, "/a", kind));
        }
        assert!(watches.remove(1, "/a", WatcherType::PersistentRecursive));
        assert!(!watches.remove(1, "/a", WatcherType::PersistentRecursive));
        assert_eq!(watches.recursive, 0);
        assert!(watches.remove(1, "/a", WatcherType::Any));
        assert!(!watches.contains(1, "/a", WatcherType::Any));
    }

    #[test]
    fn remove_watcher_removes_all_its_watches() {
        let mut watches = Watches::default();
        watches.watch_persistently(1, &1, "/a", AddWatchMode::PersistentRecursive);
        watches.watch_data(1, &1, "/b");
        watches.watch_data(2, &2, "/b");
        watches.remove_watcher(1);
        assert_eq!(
            watches.counts(),
            WatchCounts {
                watchers: 1,
                paths: 1,
                total: 1
            }
        );
        assert_eq!(watches.recursive, 0);
        watches.watch_persistently(2, &2, "/a", AddWatchMode::Persistent);
        assert_eq!(watches.total(), 3);
        assert_eq!(fire(&mut watches, NodeDeleted, "/b"), [2]);
    }

    #[test]
    fn watch_entries_are_compact() {
        assert_eq!(size_of::<WatchEntry>(), 8);
        assert_eq!(size_of::<WatchedPath>(), 40);
    }

    #[test]
    fn watch_budget_leaves_room_for_other_watchers() {
        let mut watches = Watches::default();
        let paths: Vec<String> = (0..100).map(|n| format!("/{n:0899}")).collect();
        let mut watch = |watcher| {
            let may = |path: &&String| {
                let has_room = watches.has_room(watcher, 10_000);
                if has_room {
                    watches.watch_data(watcher, &watcher, path);
                    watches.watch_children(watcher, &watcher, path);
                }
                has_room
            };
            paths.iter().take_while(may).count()
        };
        assert_eq!([1, 2, 3].map(&mut watch), [5, 3, 1]);
        watches.remove_watcher(1);
        assert!(watches.remove(2, &paths[0], WatcherType::Any));
        fire(&mut watches, NodeDeleted, &paths[1]);
        assert_eq!(watches.watchers.bytes, 2000);
    }
}
