//! Spreads the retries of one client's concurrent updates of a znode (spec: recipes, section 3.15).
//!
//! Of n updates that read the same version, only one can write. If all retried together, they would
//! cost about n²/2 transactions. Each therefore waits until another update ends and wakes it. The
//! wakeups set the pace of a burst, and two timers ensure that no update depends on another one
//! being polled.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::internal::paths::server_path;

/// The retries are spread over a window that has the length of one attempt for this many other updates.
/// A shorter window would waste transactions, and a longer one would favour other clients' writes.
const UPDATES_PER_ATTEMPT: u32 = 3;
/// An update retries early if no other has done so for this long. Its window may be far too long,
/// because its attempt included a stall, or because the other updates are no longer polled.
const IDLE_TIME: Duration = Duration::from_millis(500);

/// A client's pending updates of each znode that has any.
#[derive(Default)]
struct Znodes(Mutex<HashMap<String, Updates>>);

#[derive(Default)]
struct Updates {
    count: u32,
    retries: Arc<Retries>,
}

#[derive(Default)]
struct Retries {
    wakeups: Notify,
    begun: AtomicUsize,
}

/// An update, which counts as pending until this is dropped.
pub(crate) struct PendingUpdate {
    znodes: Arc<Znodes>,
    /// The server path, including the chroot.
    znode: String,
    retries: Arc<Retries>,
    has_waited: bool,
    /// How many waiting updates the drop wakes.
    successors: usize,
}

impl PendingUpdate {
    pub(crate) fn begin(client: &Client, path: &str) -> Self {
        let znodes = client.attachment::<Znodes>();
        let znode = server_path(client, path);
        let mut all = znodes.0.lock();
        let updates = all.entry(znode.clone()).or_default();
        updates.count += 1;
        let retries = Arc::clone(&updates.retries);
        drop(all);
        PendingUpdate {
            znodes,
            znode,
            retries,
            has_waited: false,
            successors: 1,
        }
    }

    /// Waits after an attempt that took `took` and met a conflict. The wait lasts at most for
    /// `backoff` or a random part of the window, whichever is longer.
    pub(crate) async fn wait_for_retry(&mut self, took: Duration, backoff: Duration) {
        self.has_waited = true;
        let others = self.znodes.0.lock()[&self.znode].count - 1;
        let window = took / UPDATES_PER_ATTEMPT * others;
        tokio::select! {
            biased;
            () = self.retries.wakeups.notified() => {}
            () = sleep(backoff.max(window.mul_f64(fastrand::f64()))) => {}
            () = self.retries.idle() => {}
        }
        self.retries.begun.fetch_add(1, Relaxed);
    }

    /// Ends an update that has nothing to write. If it has waited, the others probably wait in vain
    /// too. Otherwise it has changed nothing for them.
    pub(crate) fn end_without_write(mut self) {
        self.successors = if self.has_waited { 2 } else { 0 };
    }
}

impl Drop for PendingUpdate {
    fn drop(&mut self) {
        let mut all = self.znodes.0.lock();
        if let Some(updates) = all.get_mut(&self.znode).filter(|it| it.count > 1) {
            updates.count -= 1;
        } else {
            all.remove(&self.znode);
        }
        drop(all);
        for _ in 0..self.successors {
            self.retries.wakeups.notify_one();
        }
    }
}

impl Retries {
    /// Resolves once no retry has begun for [`IDLE_TIME`].
    async fn idle(&self) {
        loop {
            let before = self.begun.load(Relaxed);
            sleep(IDLE_TIME).await;
            if self.begun.load(Relaxed) == before {
                return;
            }
        }
    }
}
