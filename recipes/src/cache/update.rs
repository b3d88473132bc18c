//! An update of a cache: the znodes that were read but are not visible yet, whether they show one
//! point in time, and the order in which they changed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use quorate_client::{EventKind, WatchedEvent, path};

use super::event::{CacheEvent, CachedNode};

/// The new state of znodes by path; `None` for those that are gone.
pub(super) type Staged = BTreeMap<String, Option<CachedNode>>;

/// Returns whether `staged` completes a state that the servers had.
///
/// `read` are the events whose znodes were read into `staged`, and `unread` those that have arrived
/// since the last of these reads was sent. An event precedes every reply that reflects it, so the
/// two cover all changes that the reads could see. `atomic` are the paths of that last read, if it
/// was a single request.
///
/// A znode reflects an unread event only if its `mzxid` is the zxid of that event or of a later one
/// for its path. A higher `mzxid` alone proves nothing, because it may come from a restored backup.
pub(super) fn is_snapshot(
    staged: &Staged,
    read: &[WatchedEvent],
    unread: &[WatchedEvent],
    atomic: Option<&BTreeSet<String>>,
) -> bool {
    let was_read_at_once = |event: &WatchedEvent| atomic.is_some_and(|at| at.contains(&event.path));
    if unread.iter().all(was_read_at_once) {
        return true;
    }
    let written = staged.values().flatten().map(|node| node.stat.mzxid);
    let newest = written.chain(read.iter().filter_map(|event| event.zxid));
    let newest = newest.max();
    let writes: HashSet<_> = unread.iter().map(|it| (&it.path, it.zxid)).collect();
    let is_reflected = |event: &WatchedEvent, mzxid: i64| {
        event.zxid.is_some_and(|zxid| zxid <= mzxid) && writes.contains(&(&event.path, Some(mzxid)))
    };
    unread.iter().all(|event| match staged.get(&event.path) {
        // A missing znode has no zxid that shows when it was deleted.
        Some(None) => false,
        Some(Some(node)) if is_reflected(event, node.stat.mzxid) => true,
        _ => event.zxid > newest,
    })
}

/// The position of a change in the history: its zxid, then its index among the watch events.
type Rank = (i64, usize);

/// Returns the events that lead from `nodes` to `staged`, in commit order, except that a new znode
/// precedes its new descendants. `log` holds the watch events, which order the changes of one
/// transaction and the deletions.
pub(super) fn changes(
    nodes: &BTreeMap<String, CachedNode>,
    staged: &Staged,
    log: &[WatchedEvent],
) -> Vec<CacheEvent> {
    let mut positions: HashMap<&str, Vec<usize>> = HashMap::new();
    for (at, event) in log.iter().enumerate() {
        positions.entry(&event.path).or_default().push(at);
    }
    let positions = |path: &str| positions.get(path).into_iter().flatten().copied();
    let mut written: BTreeMap<&str, Rank> = BTreeMap::new();
    let mut removed = Vec::new();
    // In reverse, so that children are removed before their parents.
    for (path, new) in staged.iter().rev() {
        let old = nodes.get(path).map(|old| old.stat);
        let new = new.as_ref().map(|new| new.stat);
        if old.is_some_and(|old| new.is_none_or(|new| new.czxid != old.czxid)) {
            removed.push(path);
        }
        if let Some(new) = new
            && old.is_none_or(|old| (old.czxid, old.mzxid) != (new.czxid, new.mzxid))
        {
            let reflected = positions(path).filter(|at| log[*at].zxid <= Some(new.mzxid));
            written.insert(path, (new.mzxid, reflected.max().unwrap_or(0)));
        }
    }
    let newest_before = newest_before(&written, log.len());
    let added = |path: &str| {
        let new = staged.get(path).and_then(Option::as_ref);
        nodes.get(path).map(|old| old.stat.czxid) != new.map(|new| new.stat.czxid)
    };
    for path in staged.keys().rev().filter(|path| added(path)) {
        if let Some(rank) = written.get(path.as_str()).copied()
            && let Some(parent) = path::parent(path).filter(|parent| added(parent))
            && let Some(of_parent) = written.get_mut(parent)
        {
            *of_parent = rank.min(*of_parent);
        }
    }
    let removals = removed.into_iter().map(|path| {
        let deleted = positions(path).find(|at| log[*at].kind == EventKind::Deleted);
        // Servers before 3.9 send no zxids. Without any event, a deletion comes first.
        let rank = deleted.map_or((0, 0), |at| (log[at].zxid.unwrap_or(newest_before[at]), at));
        let successor = written.get(path.as_str());
        let rank = successor.map_or(rank, |successor| rank.min(*successor));
        (rank, CacheEvent::Removed { path: path.clone() })
    });
    let writes = written.iter().filter_map(|(path, rank)| {
        let is_added = added(path);
        let node = staged.get(*path)?.clone()?;
        let path = (*path).to_owned();
        let event = if is_added {
            CacheEvent::Added { path, node }
        } else {
            CacheEvent::Changed { path, node }
        };
        Some((*rank, event))
    });
    let mut events: Vec<_> = removals.chain(writes).collect();
    events.sort_by_key(|(rank, _)| *rank);
    events.into_iter().map(|(_, event)| event).collect()
}

/// Returns, for each of `count` watch events, the newest zxid that was written up to it.
fn newest_before(written: &BTreeMap<&str, Rank>, count: usize) -> Vec<i64> {
    let mut newest = vec![0; count];
    for (zxid, at) in written.values() {
        if let Some(slot) = newest.get_mut(*at) {
            *slot = (*zxid).max(*slot);
        }
    }
    for at in 1..count {
        newest[at] = newest[at].max(newest[at - 1]);
    }
    newest
}

#[cfg(test)]
mod tests {
    use quorate_client::{Client, CreateMode, Stat};

    use super::*;

    /// Returns an event from a server, because only the client can construct one.
    async fn any_event() -> WatchedEvent {
        let server = quorate_server::Server::builder().start().await.unwrap();
        let client = Client::connect(&server.connect_string()).await.unwrap();
        let (_, watch) = client.exists_watched("/a").await.unwrap();
        client
            .create("/a", "", CreateMode::Persistent)
            .await
            .unwrap();
        watch.await.unwrap()
    }

    #[tokio::test]
    async fn restored_mzxid_reflects_no_event() {
        let template = any_event().await;
        // The events of `/a` precede that of `/b`, whose write was read.
        let unread = [("/a", 7), ("/a", 8), ("/b", 9)].map(|(path, zxid)| {
            let mut event = template.clone();
            (event.kind, event.path, event.zxid) =
                (EventKind::DataChanged, path.into(), Some(zxid));
            event
        });
        for (mzxid, is_consistent) in [(8, true), (7, false), (6, false), (5 << 32, false)] {
            let staged = Staged::from([("/a", mzxid), ("/b", 9)].map(|(path, mzxid)| {
                let stat = Stat {
                    mzxid,
                    ..Stat::default()
                };
                let data = bytes::Bytes::new();
                (path.to_owned(), Some(CachedNode { data, stat }))
            }));
            assert_eq!(
                is_snapshot(&staged, &[], &unread, None),
                is_consistent,
                "{mzxid}"
            );
        }
    }
}
