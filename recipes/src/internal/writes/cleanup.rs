//! The background cleanups of a client, which its later calls must not overtake (spec: recipes,
//! section 2.2).

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_client::{Client, path};
use tokio::sync::{oneshot, watch};

use crate::internal::paths::server_path;
use crate::internal::runtime::progress::report_blocked;

/// Waits for the cleanups of `path` and its children that the client has begun so far, except for
/// those that a server has rejected: a rejection can last until an operator intervenes.
pub(crate) fn after_cleanups(client: &Client, path: &str) -> impl Future<Output = ()> + use<> {
    earlier(client, path).ended_or_rejected()
}

/// Like [`after_cleanups`], but waits until none is pending, not even a rejected one. This is for a
/// call whose result a leftover znode would make wrong.
pub(crate) async fn after_all_cleanups(client: &Client, path: &str) {
    // A cleanup that fails may begin another, so the set is read again after each.
    while let Some(mut cleanup) = earlier(client, path).next() {
        if cleanup.wait_for(|is_rejected| *is_rejected).await.is_ok() {
            report_blocked();
            while cleanup.changed().await.is_ok() {}
        }
    }
}

fn earlier(client: &Client, path: &str) -> Earlier {
    let registry = client.attachment::<Registry>();
    registry.earlier(|| server_path(client, path))
}

/// Marks the cleanup of a znode as pending until this value is dropped. Its owner must not wait for
/// the cleanups of that znode or its parent.
#[derive(Debug)]
pub(crate) struct Cleanup {
    registry: Arc<Registry>,
    /// The server path, including the chroot.
    znode: String,
    serial: u64,
    is_rejected: watch::Sender<bool>,
}

impl Cleanup {
    /// Begins the cleanup of `znode`. This must precede anything that lets the application make its
    /// next call, so a spawned task is too late for it.
    pub(crate) fn begin(client: &Client, znode: &str) -> Self {
        let registry = client.attachment::<Registry>();
        registry.begin(server_path(client, znode))
    }

    /// Records that a server has rejected the cleanup.
    pub(crate) fn mark_rejected(&self) {
        self.is_rejected.send_replace(true);
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        let mut pending = self.registry.0.lock();
        for key in keys(&self.znode, self.serial) {
            pending.by_path.remove(&key);
        }
    }
}

/// Part of a value whose background task cleans up after it. Dropping this begins that cleanup, so
/// it must be declared before the field that stops the task.
#[derive(Debug)]
pub(crate) struct CleanupOnDrop(Option<(Arc<Registry>, String, oneshot::Sender<Cleanup>)>);

/// The task's half of a [`CleanupOnDrop`]. Dropping it ends the cleanup.
#[derive(Debug)]
pub(crate) struct TaskCleanup(oneshot::Receiver<Cleanup>);

impl CleanupOnDrop {
    pub(crate) fn new(client: &Client, znode: &str) -> (Self, TaskCleanup) {
        let (sender, receiver) = oneshot::channel();
        let planned = (client.attachment(), server_path(client, znode), sender);
        (CleanupOnDrop(Some(planned)), TaskCleanup(receiver))
    }
}

impl Drop for CleanupOnDrop {
    fn drop(&mut self) {
        if let Some((registry, znode, task)) = self.0.take() {
            // Fails, and so ends the cleanup, if the task has finished.
            drop(task.send(registry.begin(znode)));
        }
    }
}

impl TaskCleanup {
    /// Ends the cleanup after those of the children that the task has dropped since it began.
    pub(crate) async fn end_after_children(mut self) {
        if let Ok(own) = self.0.try_recv() {
            let mut children = Arc::clone(&own.registry).earlier(|| own.znode.clone());
            children.oldest = own.serial + 1;
            children.ended_or_rejected().await;
        }
    }
}

/// Turns `true` if a cleanup is rejected, and closes when it ends.
type Progress = watch::Receiver<bool>;

#[derive(Debug, Default)]
struct Registry(Mutex<Pending>);

#[derive(Debug, Default)]
struct Pending {
    next_serial: u64,
    /// Each cleanup, under both of its [`keys`].
    by_path: BTreeMap<(String, u64), Progress>,
}

impl Registry {
    fn begin(self: Arc<Self>, znode: String) -> Cleanup {
        let is_rejected = watch::Sender::new(false);
        let mut pending = self.0.lock();
        let serial = pending.next_serial;
        pending.next_serial += 1;
        let entries = keys(&znode, serial).map(|key| (key, is_rejected.subscribe()));
        pending.by_path.extend(entries);
        drop(pending);
        Cleanup {
            registry: self,
            znode,
            serial,
            is_rejected,
        }
    }

    /// Yields the cleanups at a path that began before this call and are still pending. The latest
    /// comes first, since the others have usually ended before it does.
    fn earlier(self: Arc<Self>, path: impl FnOnce() -> String) -> Earlier {
        let pending = self.0.lock();
        let before = (!pending.by_path.is_empty()).then_some(pending.next_serial);
        drop(pending);
        Earlier {
            registry: self,
            oldest: 0,
            before: before.map(|serial| (path(), serial)),
        }
    }
}

/// A cursor over the pending cleanups at one path.
struct Earlier {
    registry: Arc<Registry>,
    /// The lowest serial number to yield.
    oldest: u64,
    /// The exclusive upper bound; `None` if the client had no pending cleanup.
    before: Option<(String, u64)>,
}

impl Earlier {
    async fn ended_or_rejected(self) {
        for mut cleanup in self {
            // Fails when the cleanup ends.
            let _ = cleanup.wait_for(|is_rejected| *is_rejected).await;
        }
    }
}

impl Iterator for Earlier {
    type Item = Progress;

    fn next(&mut self) -> Option<Progress> {
        let before = self.before.as_mut()?;
        let pending = self.registry.0.lock();
        let latest = pending.by_path.range(..&*before).next_back();
        let ((_, serial), progress) =
            latest.filter(|((path, serial), _)| *path == before.0 && *serial >= self.oldest)?;
        before.1 = *serial;
        Some(progress.clone())
    }
}

/// Returns the keys of a cleanup: one for its znode, and one for the parent.
fn keys(znode: &str, serial: u64) -> impl Iterator<Item = (String, u64)> {
    let paths = once(znode).chain(path::parent(znode));
    paths.map(move |path| (path.to_owned(), serial))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_waits_only_for_earlier_cleanups_of_its_path_and_children() {
        let registry = Arc::new(Registry::default());
        let begin = |znode: &str| Arc::clone(&registry).begin(znode.into());
        let earlier = |path: &str| Arc::clone(&registry).earlier(|| path.into());
        let cleanups = ["/a", "/a/x", "/a/y", "/a/y/z", "/ab"].map(begin);
        let calls = ["/a", "/a/x", "/a/w", "/b"].map(earlier);
        let later = begin("/a/w");
        assert_eq!(calls.map(Iterator::count), [3, 1, 0, 0]);
        drop((cleanups, later));
        assert!(registry.0.lock().by_path.is_empty());
    }
}
