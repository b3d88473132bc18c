//! The session's watches, and the dispatch of events to them (spec: client behaviour, section 6).
//!
//! The registry does no I/O. The session task reports the requests and replies, and the registry
//! returns the watches to remove or restore on the server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{ChangesRequest, EventType, SetWatches2, Stat, WatcherType, path};

use crate::error::Error;
use crate::watch::baseline::Baseline;
use crate::watch::cursor::{Event, WatchCursor};
use crate::watch::event::{EventKind, WatchKind};
use crate::watch::mailbox::{Lifetime, Mailbox, OnDrop};

/// The total size of the paths in one `setWatches` request, well below the servers' frame limit.
const SET_WATCHES_BYTES: usize = 128 * 1024;

/// The watches of a session by kind and path.
#[derive(Default)]
pub(crate) struct Registry {
    data: Table,
    children: Table,
    persistent: Table,
    recursive: Table,
    /// The position of the persistent and recursive watches in the history.
    cursor: WatchCursor,
    /// Whether the server is known to keep several kinds of watch on one path. Apache ZooKeeper
    /// before 3.9 keeps only the one that was set last.
    keeps_all: bool,
    /// The parent for which the last event implied a `ChildrenChanged`. It suppresses a duplicate
    /// if the server sends that event too.
    implied: Option<Box<str>>,
}

type Table = BTreeMap<Box<str>, Slot>;

/// The watches of one kind on one path.
#[derive(Default)]
struct Slot {
    watchers: Vec<Watcher>,
    /// The number of requests in flight that will register a watch here if they succeed.
    pending: usize,
    /// How many of those requests were sent under a recursive watch that has since been removed.
    unserved: usize,
    /// Whether the server has a watch for this slot.
    on_server: bool,
}

struct Watcher {
    mailbox: Arc<Mailbox>,
    absent: bool,
    baseline: Baseline,
}

/// A server-side watch that is no longer needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(crate) path: Box<str>,
    pub(crate) kind: WatcherType,
}

impl Registry {
    /// Returns the number of watched znodes, counted once per kind of watch.
    pub(crate) fn len(&self) -> usize {
        let tables = [
            &self.data,
            &self.children,
            &self.persistent,
            &self.recursive,
        ];
        tables.iter().map(|table| table.len()).sum()
    }

    /// Records that a request that may register a watch is being sent.
    pub(crate) fn expect(&mut self, kind: WatchKind, path: &str) {
        let table = self.table(kind);
        match table.get_mut(path) {
            Some(slot) => slot.pending += 1,
            None => {
                let slot = Slot {
                    pending: 1,
                    ..Slot::default()
                };
                table.insert(path.into(), slot);
            }
        }
    }

    /// Records that the server keeps several kinds of watch on one path.
    pub(crate) fn keep_all(&mut self) {
        self.keeps_all = true;
    }

    /// Returns the persistent watch to restore after a request for a watch of `kind` on `path`,
    /// because the server may replace it. A recursive watch takes precedence, since it receives the
    /// events of all other kinds.
    pub(crate) fn replaced_by(&self, kind: WatchKind, path: &str) -> Option<WatchKind> {
        if self.keeps_all || kind == WatchKind::PersistentRecursive {
            None
        } else if self.recursive.contains_key(path) {
            Some(WatchKind::PersistentRecursive)
        } else {
            let replaced = kind != WatchKind::Persistent && self.persistent.contains_key(path);
            replaced.then_some(WatchKind::Persistent)
        }
    }

    /// Notifies the persistent watches on `path` that they may have missed events.
    pub(crate) fn report_missed(&self, path: &str) {
        let slots = [&self.persistent, &self.recursive].map(|table| table.get(path));
        let streams = slots.into_iter().flatten().flat_map(|slot| &slot.watchers);
        streams.for_each(|watcher| watcher.mailbox.report_missed());
    }

    /// Returns the paths that have a one-shot watch.
    pub(crate) fn oneshot_paths(&self) -> BTreeSet<Box<str>> {
        let paths = self.data.keys().chain(self.children.keys());
        paths.cloned().collect()
    }

    /// Fires the one-shot watches on `path` with `Missed`.
    fn miss_oneshots(&mut self, path: &str) {
        fire(&mut self.data, path, EventKind::Missed, None);
        fire(&mut self.children, path, EventKind::Missed, None);
    }

    /// Fires the one-shot watches on `path` with `Missed` if `stat`, from a reply with this `zxid`,
    /// shows a change since they were set. An event precedes every reply that reflects it, so the
    /// server has withheld theirs.
    pub(crate) fn miss_outdated(&mut self, path: &str, stat: Option<&Stat>, zxid: i64) {
        for table in [&mut self.data, &mut self.children] {
            let mut watchers = table.get(path).into_iter().flat_map(|slot| &slot.watchers);
            if watchers.any(|w| w.baseline.is_outdated(stat, zxid)) {
                fire(table, path, EventKind::Missed, None);
            }
        }
    }

    /// Records the reply to a request announced by [`expect`](Self::expect). `baseline` is what
    /// it shows of the znode, if the server has set the watch.
    #[must_use]
    pub(crate) fn settle(
        &mut self,
        kind: WatchKind,
        mailbox: &Arc<Mailbox>,
        baseline: Option<Baseline>,
    ) -> Option<Removal> {
        // An event for a watch that was set just now is not a duplicate of an earlier one.
        self.implied = None;
        let slot = self.table(kind).get_mut(&*mailbox.path)?;
        debug_assert!(slot.pending > 0, "a watch has a reply but no request");
        debug_assert!(slot.unserved <= slot.pending);
        slot.pending = slot.pending.saturating_sub(1);
        let is_unserved = slot.unserved > 0;
        slot.unserved -= usize::from(is_unserved);
        if let Some(baseline) = baseline {
            slot.on_server = true;
            if !mailbox.is_abandoned() {
                slot.watchers.push(Watcher {
                    mailbox: Arc::clone(mailbox),
                    absent: matches!(kind, WatchKind::Data { absent: true }),
                    baseline,
                });
            }
        }
        if is_unserved {
            fire(
                &mut self.children,
                &mailbox.path,
                EventKind::ChildrenChanged,
                None,
            );
        }
        self.tidy(kind, &mailbox.path)
    }

    /// Removes a watch that the application has dropped.
    #[must_use]
    pub(crate) fn release(&mut self, mailbox: &Arc<Mailbox>) -> Option<Removal> {
        for kind in WatchKind::ALL {
            let Some(slot) = self.table(kind).get_mut(&*mailbox.path) else {
                continue;
            };
            let before = slot.watchers.len();
            slot.watchers.retain(|w| !Arc::ptr_eq(&w.mailbox, mailbox));
            if slot.watchers.len() < before {
                return self.tidy(kind, &mailbox.path);
            }
        }
        None
    }

    /// Removes an unused slot, and returns the watch to remove on the server.
    fn tidy(&mut self, kind: WatchKind, path: &str) -> Option<Removal> {
        let table = self.table(kind);
        let slot = table.get(path)?;
        if !slot.watchers.is_empty() || slot.pending > 0 {
            return None;
        }
        let (path, slot) = table.remove_entry(path)?;
        if kind == WatchKind::PersistentRecursive && !self.keeps_all {
            self.wake_children(&path);
        }
        let is_stream = matches!(kind, WatchKind::Persistent | WatchKind::PersistentRecursive);
        // The server may have only the persistent watch on this path, and would remove that
        // instead.
        let is_shared = !is_stream && !self.keeps_all && self.has_persistent_on(&path);
        (slot.on_server && !is_shared).then(|| Removal {
            path,
            kind: kind.watcher_type(),
        })
    }

    /// Fires the child watches on `path`, including those whose reply is still in flight. On the
    /// server they may have been replaced by the recursive watch that is being removed.
    fn wake_children(&mut self, path: &str) {
        let Some(slot) = self.children.get_mut(path) else {
            return;
        };
        slot.unserved = slot.pending;
        // While disconnected there is no need, because the watches will be restored.
        if slot.on_server {
            fire(&mut self.children, path, EventKind::ChildrenChanged, None);
        }
    }

    fn has_persistent_on(&self, path: &str) -> bool {
        self.persistent.contains_key(path) || self.recursive.contains_key(path)
    }

    /// Returns whether there is no watch of any kind on `path`.
    pub(crate) fn is_unwatched(&self, path: &str) -> bool {
        [
            &self.data,
            &self.children,
            &self.persistent,
            &self.recursive,
        ]
        .iter()
        .all(|table| !table.contains_key(path))
    }

    /// Delivers a data change that carries the new value. The server keeps its one-shot watch after
    /// such an event, so this returns that watch if nothing needs it.
    #[must_use]
    pub(crate) fn dispatch_value(
        &mut self,
        path: &str,
        zxid: Option<i64>,
        data: &Bytes,
        stat: Stat,
    ) -> Option<Removal> {
        let oneshots = self.data.remove_entry(path);
        self.dispatch(EventType::NodeDataChanged, path, zxid);
        let (key, mut slot) = oneshots?;
        slot.watchers.retain_mut(|watcher| {
            let stays = watcher.mailbox.lifetime == Lifetime::WhileValuesArrive;
            if stays {
                watcher.baseline = Baseline::of_data(&stat);
                watcher.mailbox.set_value(data.clone(), stat);
            } else {
                watcher.mailbox.deliver(EventKind::DataChanged, path, zxid);
            }
            stays
        });
        self.data.insert(key, slot);
        self.tidy(WatchKind::Data { absent: false }, path)
    }

    /// Delivers an event to all matching watches.
    pub(crate) fn dispatch(&mut self, event: EventType, path: &str, zxid: Option<i64>) {
        let Some(kind) = EventKind::of(event) else {
            // Unlike a change of access, the report of a withheld event has no zxid.
            if zxid.is_none() {
                self.miss_oneshots(path);
            }
            return self.access_changed(path);
        };
        // Only servers that keep several kinds of watch include the zxid in events.
        self.keeps_all |= zxid.is_some();
        let implied = self.implied.take();
        if kind == EventKind::ChildrenChanged && implied.is_some_and(|known| *known == *path) {
            return;
        }
        self.deliver(kind, path, zxid);
        // A recursive watch receives no `ChildrenChanged` events, so derive them for the watches
        // that it may have replaced on the server.
        if !self.keeps_all
            && self.has_persistent()
            && matches!(kind, EventKind::Created | EventKind::Deleted)
            && let Some(parent) = path::parent(path)
        {
            self.deliver(EventKind::ChildrenChanged, parent, zxid);
            self.implied = Some(parent.into());
        }
    }

    /// Notifies the persistent watches that cover `path` that the session has gained or lost read
    /// access to it, and with that its events. Session events have no path and match no watch.
    fn access_changed(&self, path: &str) {
        if path.is_empty() {
            return;
        }
        let ancestors = std::iter::successors(Some(path), |path| path::parent(path));
        let recursive = ancestors.filter_map(|path| self.recursive.get(path));
        let slots = recursive.chain(self.persistent.get(path));
        let streams = slots.flat_map(|slot| &slot.watchers);
        streams.for_each(|watcher| watcher.mailbox.report_missed());
    }

    fn deliver(&mut self, kind: EventKind, path: &str, zxid: Option<i64>) {
        if kind != EventKind::ChildrenChanged {
            fire(&mut self.data, path, kind, zxid);
        }
        if matches!(kind, EventKind::ChildrenChanged | EventKind::Deleted) {
            fire(&mut self.children, path, kind, zxid);
        }
        if self.has_persistent() && self.cursor.is_next(kind, path, zxid) {
            self.deliver_persistent(kind, path, zxid);
        }
        if self.cursor.is_full() {
            self.skip();
        }
    }

    /// Returns whether there are persistent watches.
    pub(crate) fn has_persistent(&self) -> bool {
        !(self.persistent.is_empty() && self.recursive.is_empty())
    }

    fn deliver_persistent(&self, kind: EventKind, path: &str, zxid: Option<i64>) {
        if let Some(slot) = self.persistent.get(path) {
            slot.deliver(kind, path, zxid);
        }
        // Recursive watches report the children's own events instead of this one.
        if kind != EventKind::ChildrenChanged && !self.recursive.is_empty() {
            let mut ancestor = Some(path);
            while let Some(at) = ancestor {
                if let Some(slot) = self.recursive.get(at) {
                    slot.deliver(kind, path, zxid);
                }
                ancestor = path::parent(at);
            }
        }
    }

    /// Returns whether the persistent watches are waiting for missed events to be replayed.
    pub(crate) fn is_behind(&self) -> bool {
        self.cursor.is_behind()
    }

    /// Returns the request that replays the missed events, or `None` if the position is unknown.
    pub(crate) fn replay_request(&self) -> Option<ChangesRequest> {
        self.cursor.replay_request()
    }

    /// Delivers the replayed events, which cover all transactions up to `upto`, and resumes
    /// delivery.
    pub(crate) fn catch_up(&mut self, missed: Vec<Event>, upto: i64) {
        let events = self.cursor.catch_up(missed, upto).into_iter().flatten();
        for Event { kind, path, zxid } in events {
            self.deliver_persistent(kind, &path, Some(zxid));
        }
    }

    /// Records that the missed events cannot be replayed.
    pub(crate) fn invalidate_cursor(&mut self) {
        self.cursor.lose();
    }

    /// If the persistent watches are waiting for a replay, sends them `Missed` and resumes
    /// delivery.
    pub(crate) fn skip(&mut self) {
        if self.is_behind() {
            self.cursor.skip();
            let slots = self.persistent.values().chain(self.recursive.values());
            let streams = slots.flat_map(|slot| &slot.watchers);
            streams.for_each(|watcher| watcher.mailbox.report_missed());
        }
    }

    /// Records the loss of the connection, which also loses the requests in flight and the
    /// server-side watches. `answered` is the zxid of the last reply.
    pub(crate) fn disconnected(&mut self, answered: i64) {
        self.cursor.disconnected(answered);
        self.keeps_all = false;
        self.implied = None;
        for kind in WatchKind::ALL {
            self.table(kind).retain(|_, slot| {
                slot.pending = 0;
                slot.unserved = 0;
                slot.on_server = false;
                !slot.watchers.is_empty()
            });
        }
    }

    /// Returns the size-limited requests that restore all watches on a new connection. Persistent
    /// watches then wait for a replay.
    pub(crate) fn set_again(&mut self, relative_zxid: i64) -> Vec<SetWatches2<'_>> {
        for kind in WatchKind::ALL {
            for slot in self.table(kind).values_mut() {
                slot.on_server = true;
            }
        }
        if self.has_persistent() {
            self.cursor.hold();
        }
        let mut chunks = Chunks::new(relative_zxid);
        for (path, slot) in &self.data {
            // The server treats a missing znode differently for the two lists, so a path may have
            // to be in both.
            if slot.watchers.iter().any(|w| !w.absent) {
                chunks.next(path).data.push(path);
            }
            if slot.watchers.iter().any(|w| w.absent) {
                chunks.next(path).exist.push(path);
            }
        }
        for path in self.children.keys() {
            chunks.next(path).child.push(path);
        }
        for path in self.persistent.keys() {
            chunks.next(path).persistent.push(path);
        }
        for path in self.recursive.keys() {
            chunks.next(path).persistent_recursive.push(path);
        }
        chunks.done
    }

    /// Moves the persistent watches that outlive the session into a new registry, whose task
    /// `on_drop` notifies.
    pub(crate) fn move_to_next_session(&mut self, on_drop: &OnDrop) -> Self {
        let mut next = Registry::default();
        std::mem::swap(&mut next.cursor, &mut self.cursor);
        for kind in [WatchKind::Persistent, WatchKind::PersistentRecursive] {
            for (path, slot) in self.table(kind) {
                let streams = slot
                    .watchers
                    .extract_if(.., |w| w.mailbox.move_to_next_session(on_drop));
                let watchers: Vec<_> = streams.collect();
                if !watchers.is_empty() {
                    let slot = Slot {
                        watchers,
                        ..Slot::default()
                    };
                    next.table(kind).insert(path.clone(), slot);
                }
            }
        }
        next
    }

    /// Ends all watches with the error that ended the session.
    pub(crate) fn end(&mut self, error: &Error) {
        for kind in WatchKind::ALL {
            for slot in std::mem::take(self.table(kind)).into_values() {
                for watcher in slot.watchers {
                    watcher.mailbox.end(error.clone());
                }
            }
        }
    }

    fn table(&mut self, kind: WatchKind) -> &mut Table {
        match kind {
            WatchKind::Data { .. } | WatchKind::Value => &mut self.data,
            WatchKind::Children => &mut self.children,
            WatchKind::Persistent => &mut self.persistent,
            WatchKind::PersistentRecursive => &mut self.recursive,
        }
    }
}

/// Ends all watches even if the session task is dropped.
impl Drop for Registry {
    fn drop(&mut self) {
        self.end(&Error::Closed);
    }
}

impl WatchKind {
    /// One watch kind for each of the registry's watch tables.
    const ALL: [WatchKind; 4] = [
        WatchKind::Data { absent: false },
        WatchKind::Children,
        WatchKind::Persistent,
        WatchKind::PersistentRecursive,
    ];

    fn watcher_type(self) -> WatcherType {
        match self {
            WatchKind::Data { .. } | WatchKind::Value => WatcherType::Data,
            WatchKind::Children => WatcherType::Children,
            WatchKind::Persistent => WatcherType::Persistent,
            WatchKind::PersistentRecursive => WatcherType::PersistentRecursive,
        }
    }
}

impl Slot {
    fn deliver(&self, kind: EventKind, path: &str, zxid: Option<i64>) {
        for watcher in &self.watchers {
            watcher.mailbox.deliver(kind, path, zxid);
        }
    }
}

/// Delivers an event to the one-shot watches of `path`, and removes them as the server has done.
fn fire(table: &mut Table, path: &str, kind: EventKind, zxid: Option<i64>) {
    let Some(slot) = table.get_mut(path) else {
        return;
    };
    slot.deliver(kind, path, zxid);
    slot.watchers.clear();
    slot.on_server = false;
    if slot.pending == 0 {
        table.remove(path);
    }
}

/// Splits watches into requests of limited size.
struct Chunks<'a> {
    relative_zxid: i64,
    bytes: usize,
    done: Vec<SetWatches2<'a>>,
}

impl<'a> Chunks<'a> {
    fn new(relative_zxid: i64) -> Self {
        Chunks {
            relative_zxid,
            bytes: usize::MAX,
            done: Vec::new(),
        }
    }

    /// Returns a request with room for `path`.
    fn next(&mut self, path: &str) -> &mut SetWatches2<'a> {
        self.bytes = self.bytes.saturating_add(path.len() + 4);
        if self.bytes > SET_WATCHES_BYTES || self.done.is_empty() {
            self.bytes = path.len() + 4;
            self.done.push(SetWatches2 {
                relative_zxid: self.relative_zxid,
                data: Vec::new(),
                exist: Vec::new(),
                child: Vec::new(),
                persistent: Vec::new(),
                persistent_recursive: Vec::new(),
            });
        }
        let last = self.done.len() - 1;
        &mut self.done[last]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashSet, VecDeque};

    use futures::FutureExt;
    use proptest::prelude::*;
    use tokio::sync::mpsc;

    use super::*;
    use crate::chroot::Chroot;
    use crate::watch::handles::OneshotWatch;
    use crate::watch::mailbox::Subscription;

    /// The outcome of a request that has set its watch.
    const SET: Option<Baseline> = Some(Baseline::Unknown);

    #[test]
    fn set_watches_requests_are_bounded_and_complete() {
        let mut registry = Registry::default();
        let on_drop: OnDrop = Arc::new(drop);
        let mut held = Vec::new();
        for i in 0..10_000 {
            for kind in WatchKind::ALL {
                let path = format!("/some/path/of/usual/length/{i}");
                let watch =
                    Subscription::new(&path, Chroot::default(), on_drop.clone(), Lifetime::Client);
                registry.expect(kind, &path);
                assert_eq!(registry.settle(kind, watch.mailbox(), SET), None);
                held.push(watch);
            }
        }
        registry.disconnected(5);
        let mut paths = 0;
        for request in registry.set_again(5) {
            assert_eq!(request.relative_zxid, 5);
            let lists = [
                &request.data,
                &request.exist,
                &request.child,
                &request.persistent,
                &request.persistent_recursive,
            ];
            let bytes: usize = lists.iter().flat_map(|l| l.iter()).map(|p| p.len()).sum();
            assert!(bytes <= SET_WATCHES_BYTES);
            paths += lists.iter().map(|list| list.len()).sum::<usize>();
        }
        assert_eq!(paths, 4 * 10_000);
    }

    #[test]
    fn set_watches_puts_an_oversized_path_in_its_own_request() {
        let mut chunks = Chunks::new(0);
        let long = "x".repeat(2 * SET_WATCHES_BYTES);
        for path in ["/a", &long, "/b"] {
            chunks.next(path);
        }
        assert_eq!(chunks.done.len(), 3);
    }

    #[test]
    fn recursive_watch_dropped_while_disconnected_fires_no_child_watch() {
        let mut registry = Registry::default();
        let on_drop: OnDrop = Arc::new(drop);
        let [stream, _children] =
            [WatchKind::PersistentRecursive, WatchKind::Children].map(|kind| {
                let watch =
                    Subscription::new("/a", Chroot::default(), on_drop.clone(), Lifetime::Client);
                registry.expect(kind, "/a");
                assert_eq!(registry.settle(kind, watch.mailbox(), SET), None);
                watch
            });
        registry.disconnected(5);
        assert_eq!(registry.release(stream.mailbox()), None);
        assert_eq!(registry.set_again(5)[0].child, ["/a"]);
    }

    /// A registry, a server, and the two queues between them.
    struct World {
        registry: Registry,
        to_server: VecDeque<ToServer>,
        to_client: VecDeque<ToClient>,
        server: Server,
        /// The application's watches, from the request until they fire.
        held: Vec<(WatchKind, OneshotWatch)>,
        on_drop: OnDrop,
        drops: mpsc::UnboundedReceiver<Arc<Mailbox>>,
    }

    /// A model of a server's two watch tables: one for znodes and one for lists of children.
    #[derive(Default)]
    struct Server {
        /// Whether it keeps watches of different kinds on one path.
        keeps_all: bool,
        nodes: HashSet<(WatcherType, Box<str>)>,
        lists: HashSet<(WatcherType, Box<str>)>,
    }

    impl Server {
        fn tables(&mut self, kind: WatcherType) -> Vec<&mut HashSet<(WatcherType, Box<str>)>> {
            match kind {
                WatcherType::Data => vec![&mut self.nodes],
                WatcherType::Children => vec![&mut self.lists],
                _ => vec![&mut self.nodes, &mut self.lists],
            }
        }

        fn set(&mut self, kind: WatcherType, path: &str) {
            let keeps_all = self.keeps_all;
            for table in self.tables(kind) {
                table.retain(|(_, watched)| keeps_all || **watched != *path);
                table.insert((kind, path.into()));
            }
        }

        /// Removes a watch. Returns whether the server supports that removal.
        fn remove(&mut self, kind: WatcherType, path: &str) -> bool {
            let is_stream = !matches!(
                kind,
                WatcherType::Data | WatcherType::Children | WatcherType::Any
            );
            let is_exact = self.keeps_all && kind != WatcherType::Any;
            let can = self.keeps_all || !is_stream;
            for table in self.tables(kind).into_iter().filter(|_| can) {
                table.retain(|(other, watched)| **watched != *path || is_exact && *other != kind);
            }
            can
        }

        fn has(&self, path: &str) -> bool {
            let mut all = self.nodes.iter().chain(&self.lists);
            all.any(|(_, watched)| **watched == *path)
        }

        /// Returns whether the server's watches produce all events that a watch of this kind needs.
        fn serves(&self, kind: WatchKind, path: &str) -> bool {
            let on = |table: &HashSet<_>, kind| table.contains(&(kind, Box::from(path)));
            let recursive = on(&self.nodes, WatcherType::PersistentRecursive);
            let nodes = recursive || on(&self.nodes, WatcherType::Persistent);
            let lists = recursive || on(&self.lists, WatcherType::Persistent);
            match kind {
                WatchKind::Data { .. } | WatchKind::Value => {
                    nodes || on(&self.nodes, WatcherType::Data)
                }
                WatchKind::Children => lists || on(&self.lists, WatcherType::Children),
                WatchKind::Persistent => nodes && lists,
                WatchKind::PersistentRecursive => recursive,
            }
        }
    }

    enum ToServer {
        Watch(WatchKind, Arc<Mailbox>, bool),
        Renew(WatchKind, &'static str),
        Remove(Removal),
    }

    enum ToClient {
        Reply(WatchKind, Arc<Mailbox>, bool),
        Refusal(Removal),
        Event(EventType, Box<str>),
    }

    #[derive(Debug, Clone)]
    enum Step {
        Ask {
            kind: usize,
            path: &'static str,
            succeeds: bool,
        },
        Drop(prop::sample::Index),
        TellTask,
        ServerReads,
        ClientReads,
        Change(&'static str),
        Reconnect,
    }

    const PATHS: [&str; 2] = ["/a", "/b"];

    fn step() -> impl Strategy<Value = Step> {
        let path = prop::sample::select(&PATHS[..]);
        prop_oneof![
            3 => (0..4usize, path.clone(), prop::bool::weighted(0.7)).prop_map(
                |(kind, path, succeeds)| Step::Ask { kind, path, succeeds }
            ),
            2 => any::<prop::sample::Index>().prop_map(Step::Drop),
            2 => Just(Step::TellTask),
            4 => Just(Step::ServerReads),
            4 => Just(Step::ClientReads),
            1 => path.prop_map(Step::Change),
            1 => Just(Step::Reconnect),
        ]
    }

    impl World {
        fn new(keeps_all: bool) -> Self {
            let (dropped, drops) = mpsc::unbounded_channel();
            let on_drop: OnDrop = Arc::new(move |mailbox| drop(dropped.send(mailbox)));
            let mut registry = Registry::default();
            registry.keeps_all = keeps_all;
            World {
                registry,
                to_server: VecDeque::new(),
                to_client: VecDeque::new(),
                server: Server {
                    keeps_all,
                    ..Server::default()
                },
                held: Vec::new(),
                on_drop,
                drops,
            }
        }

        fn take(&mut self, step: &Step) {
            match step {
                Step::Ask {
                    kind,
                    path,
                    succeeds,
                } => {
                    let kind = WatchKind::ALL[*kind];
                    let watch = Subscription::new(
                        path,
                        Chroot::default(),
                        self.on_drop.clone(),
                        Lifetime::Client,
                    );
                    let mailbox = Arc::clone(watch.mailbox());
                    self.registry.expect(kind, path);
                    self.to_server
                        .push_back(ToServer::Watch(kind, mailbox, *succeeds));
                    let replaced = self.registry.replaced_by(kind, path);
                    let renewal = replaced.map(|stream| ToServer::Renew(stream, path));
                    self.to_server.extend(renewal);
                    self.held.push((kind, OneshotWatch::new(watch)));
                }
                Step::Drop(index) => {
                    if !self.held.is_empty() {
                        drop(self.held.swap_remove(index.index(self.held.len())));
                    }
                }
                Step::TellTask => {
                    while let Ok(mailbox) = self.drops.try_recv() {
                        let removal = self.registry.release(&mailbox);
                        self.to_server.extend(removal.map(ToServer::Remove));
                    }
                }
                Step::ServerReads => self.server_reads(),
                Step::ClientReads => self.client_reads(),
                Step::Change(path) => self.change(path),
                Step::Reconnect => self.reconnect(),
            }
            self.held.retain_mut(|(kind, watch)| {
                let one_shot = matches!(kind, WatchKind::Data { .. } | WatchKind::Children);
                !(one_shot && watch.now_or_never().is_some())
            });
        }

        fn server_reads(&mut self) {
            match self.to_server.pop_front() {
                Some(ToServer::Watch(kind, mailbox, succeeds)) => {
                    if succeeds {
                        self.server.set(kind.watcher_type(), &mailbox.path);
                    }
                    self.to_client
                        .push_back(ToClient::Reply(kind, mailbox, succeeds));
                }
                Some(ToServer::Renew(kind, path)) => self.server.set(kind.watcher_type(), path),
                Some(ToServer::Remove(removal)) => {
                    let is_gone = self.server.remove(removal.kind, &removal.path);
                    let refusal = (!is_gone).then_some(ToClient::Refusal(removal));
                    self.to_client.extend(refusal);
                }
                None => {}
            }
        }

        fn client_reads(&mut self) {
            match self.to_client.pop_front() {
                Some(ToClient::Reply(kind, mailbox, succeeded)) => {
                    let removal = self
                        .registry
                        .settle(kind, &mailbox, SET.filter(|_| succeeded));
                    self.to_server.extend(removal.map(ToServer::Remove));
                    if !succeeded {
                        self.held
                            .retain(|(_, watch)| !Arc::ptr_eq(watch.mailbox(), &mailbox));
                    }
                }
                Some(ToClient::Refusal(removal)) => {
                    let is_unwatched = self.registry.is_unwatched(&removal.path);
                    let kind = WatcherType::Any;
                    let all = ToServer::Remove(Removal { kind, ..removal });
                    self.to_server.extend(is_unwatched.then_some(all));
                }
                Some(ToClient::Event(event, path)) => {
                    self.registry.dispatch(event, &path, None);
                }
                None => {}
            }
        }

        /// Deletes a znode, which triggers watches of all kinds.
        fn change(&mut self, path: &'static str) {
            if self.server.has(path) {
                let event = ToClient::Event(EventType::NodeDeleted, path.into());
                self.to_client.push_back(event);
            }
            self.server.nodes.remove(&(WatcherType::Data, path.into()));
            let on_children = (WatcherType::Children, path.into());
            self.server.lists.remove(&on_children);
        }

        fn reconnect(&mut self) {
            // Requests in flight fail, and so do their watches.
            let mut failed = Vec::new();
            for message in self.to_server.drain(..) {
                if let ToServer::Watch(_, mailbox, _) = message {
                    failed.push(mailbox);
                }
            }
            for message in self.to_client.drain(..) {
                if let ToClient::Reply(_, mailbox, _) = message {
                    failed.push(mailbox);
                }
            }
            self.held
                .retain(|(_, watch)| !failed.iter().any(|m| Arc::ptr_eq(watch.mailbox(), m)));
            drop(failed);
            self.registry.disconnected(0);
            self.take(&Step::TellTask);
            self.to_server.clear();
            self.server.nodes.clear();
            self.server.lists.clear();
            self.registry.keeps_all = self.server.keeps_all;
            for request in self.registry.set_again(0) {
                let lists = [
                    (WatcherType::Data, &request.data),
                    (WatcherType::Data, &request.exist),
                    (WatcherType::Children, &request.child),
                    (WatcherType::Persistent, &request.persistent),
                    (
                        WatcherType::PersistentRecursive,
                        &request.persistent_recursive,
                    ),
                ];
                for (kind, paths) in lists {
                    paths.iter().for_each(|path| self.server.set(kind, path));
                }
            }
        }
    }

    /// Runs the steps, drains all queues, and compares the server's watches with the application's.
    fn play(keeps_all: bool, steps: &[Step]) -> Result<(), TestCaseError> {
        let mut world = World::new(keeps_all);
        for step in steps {
            world.take(step);
        }
        while !(world.to_server.is_empty() && world.to_client.is_empty() && world.drops.is_empty())
        {
            world.take(&Step::TellTask);
            world.take(&Step::ServerReads);
            world.take(&Step::ClientReads);
        }
        let wanted: HashSet<_> = world
            .held
            .iter()
            .map(|(kind, watch)| (kind.watcher_type(), watch.mailbox().path.clone()))
            .collect();
        if keeps_all {
            let Server { nodes, lists, .. } = &world.server;
            prop_assert_eq!(
                &nodes.union(lists).cloned().collect::<HashSet<_>>(),
                &wanted
            );
        }
        for (kind, watch) in &world.held {
            let path = &watch.mailbox().path;
            prop_assert!(world.server.serves(*kind, path), "{kind:?} of {path}");
        }
        for path in PATHS {
            let watched = wanted.iter().any(|(_, watched)| &**watched == path);
            prop_assert_eq!(!world.registry.is_unwatched(path), watched);
        }
        Ok(())
    }

    #[test]
    fn child_watch_does_not_rely_on_a_removed_recursive_watch() {
        let ask = |kind, succeeds| Step::Ask {
            kind,
            path: "/b",
            succeeds,
        };
        let (recursive, children, data) = (3, 1, 0);
        let steps = [
            ask(recursive, false),
            ask(children, true),
            Step::ServerReads,
            Step::ClientReads,
            ask(data, true),
        ];
        play(false, &steps).unwrap();
    }

    proptest! {
        /// In any interleaving, the server ends up with exactly the watches that the application
        /// still holds, or with watches that cover them if it keeps only one per path.
        #[test]
        fn server_watches_match_the_application_watches(
            keeps_all: bool,
            steps in prop::collection::vec(step(), 0..80),
        ) {
            play(keeps_all, &steps)?;
        }
    }
}
