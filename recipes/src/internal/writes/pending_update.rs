//! Spreads the retries of one client's concurrent updates of a znode (spec: recipes, section 3.15).
//!
//! Of n updates that read the same version, only one can write. If all retried together, they would
//! cost about n²/2 transactions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;

use crate::internal::paths::server_path;

/// The retries are spread over a window that has the length of one attempt for this many other updates.
/// A shorter window would waste transactions, and a longer one would leave the znode idle.
const UPDATES_PER_ATTEMPT: u32 = 3;
/// The longest that a first attempt counts for. It may have included a stall, or the queueing of its
/// whole burst, and the window multiplies that time.
const MAX_FIRST_ATTEMPT: Duration = Duration::from_millis(30);

/// The number of a client's pending updates of each znode that has any.
#[derive(Default)]
struct PendingCounts(Mutex<HashMap<String, u32>>);

/// An update, which counts as pending until this is dropped.
pub(crate) struct PendingUpdate {
    counts: Arc<PendingCounts>,
    /// The server path, including the chroot.
    znode: String,
    /// The duration of its fastest attempt, if it has made one.
    fastest_attempt: Option<Duration>,
}

impl PendingUpdate {
    pub(crate) fn begin(client: &Client, path: &str) -> Self {
        let counts = client.attachment::<PendingCounts>();
        let znode = server_path(client, path);
        *counts.0.lock().entry(znode.clone()).or_default() += 1;
        PendingUpdate {
            counts,
            znode,
            fastest_attempt: None,
        }
    }

    /// Returns a random delay for the retry of an attempt that took `took`, and met a conflict.
    pub(crate) fn retry_delay(&mut self, took: Duration) -> Duration {
        let attempt = took.min(self.fastest_attempt.unwrap_or(MAX_FIRST_ATTEMPT));
        self.fastest_attempt = Some(took.min(self.fastest_attempt.unwrap_or(took)));
        let others = self.counts.0.lock()[&self.znode] - 1;
        let window = attempt / UPDATES_PER_ATTEMPT * others;
        window.mul_f64(fastrand::f64())
    }
}

impl Drop for PendingUpdate {
    fn drop(&mut self) {
        let mut counts = self.counts.0.lock();
        if let Some(count) = counts.get_mut(&self.znode).filter(|count| **count > 1) {
            *count -= 1;
        } else {
            counts.remove(&self.znode);
        }
    }
}
