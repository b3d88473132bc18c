//! Lets one client's updates of one znode take turns (spec: recipes, section 3.15).
//!
//! Of n updates that read the same version, only one can write, so they would cost about n²/2
//! transactions. Turns only save requests. The version check makes an update atomic, so it is safe
//! to take the turn from an update that seems to have stalled.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::error::Error;
use crate::internal::paths::server_path;
use crate::internal::requests::{Found, Requests};

/// How soon after a wake-up the holder of the turn must be polled.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// Every waiter checks the holder once per timeout. A large ring has a longer one, so that its checks
/// are on average this far apart.
const CHECK_INTERVAL: Duration = Duration::from_micros(100);

/// An update's claim to the turn. Dropping it passes the turn on.
pub(crate) struct UpdateTurn<'a> {
    client: &'a Client,
    path: &'a str,
    rings: Arc<Rings>,
    /// The server path, including the chroot.
    znode: String,
    place: Place,
    wake: Arc<Notify>,
}

impl<'a> UpdateTurn<'a> {
    /// Creates a claim that neither holds the turn nor waits for it yet.
    pub(crate) fn new(client: &'a Client, path: &'a str) -> Self {
        let rings = client.attachment::<Rings>();
        let place = Place {
            position: fastrand::u32(..),
            serial: rings.next_serial(),
        };
        UpdateTurn {
            client,
            path,
            rings,
            znode: server_path(client, path),
            place,
            wake: Arc::default(),
        }
    }

    /// Joins the ring, and returns whether this update holds the turn.
    pub(crate) fn try_take(&self) -> bool {
        let mut rings = self.rings.by_znode.lock();
        let ring = rings.entry(self.znode.clone());
        let ring = ring.or_insert_with(|| Ring::new(self.place));
        if ring.holder != self.place && ring.is_stalled() {
            // Any number of members may be unpolled. Only the others join the new ring.
            ring.members.values().for_each(|wake| wake.notify_one());
            *ring = Ring::new(self.place);
        }
        ring.members.insert(self.place, Arc::clone(&self.wake));
        if ring.holder != self.place {
            ring.wake_holder();
            return false;
        }
        ring.woken = None;
        true
    }

    /// Waits until this update holds the turn.
    pub(crate) async fn take(&self) {
        while !self.try_take() {
            let period = self.with_ring(|ring| ring.poll_timeout());
            let _ = timeout(period.unwrap_or_default(), self.wake.notified()).await;
        }
    }

    /// Runs `step`, and meanwhile shows the waiters that this update is still polled.
    pub(crate) async fn keep_during<T>(&self, mut step: impl Future<Output = T> + Unpin) -> T {
        loop {
            tokio::select! {
                biased;
                output = &mut step => return output,
                () = self.wake.notified() => self.if_holder(|ring| ring.woken = None),
            };
        }
    }

    /// Returns a synced read that was sent after this claim was created.
    pub(crate) async fn read(&self) -> Result<Read, Error> {
        let inherited = self.if_holder(|ring| ring.unchanged.take()).flatten();
        if let Some(read) = inherited.filter(|read| read.serial > self.place.serial) {
            return Ok(read);
        }
        let serial = self.rings.next_serial();
        let get = Box::pin(Requests::new(self.client).get(self.path));
        let found = self.keep_during(get).await?;
        Ok(Read { found, serial })
    }

    /// Ends an update that writes nothing. The next one inherits its read, so that a series of such
    /// updates does not take a round trip each.
    pub(crate) fn leave_unchanged(self, read: Read) {
        self.if_holder(|ring| ring.unchanged = Some(read));
    }

    fn with_ring<T>(&self, access: impl FnOnce(&mut Ring) -> T) -> Option<T> {
        self.rings.by_znode.lock().get_mut(&self.znode).map(access)
    }

    fn if_holder<T>(&self, access: impl FnOnce(&mut Ring) -> T) -> Option<T> {
        self.with_ring(|ring| (ring.holder == self.place).then(|| access(ring)))?
    }
}

impl Drop for UpdateTurn<'_> {
    fn drop(&mut self) {
        self.rings.leave(&self.znode, self.place);
    }
}

/// The result of a synced read.
pub(crate) struct Read {
    pub(crate) found: Found,
    /// Drawn before the read was sent.
    serial: u64,
}

/// The rings of one client. A znode has a ring only while that has members.
#[derive(Default)]
struct Rings {
    by_znode: Mutex<HashMap<String, Ring>>,
    /// Orders the claims and the reads.
    serial: AtomicU64,
}

impl Rings {
    fn next_serial(&self) -> u64 {
        self.serial.fetch_add(1, Ordering::SeqCst)
    }

    fn leave(&self, znode: &str, place: Place) {
        let mut rings = self.by_znode.lock();
        let Some(ring) = rings.get_mut(znode) else {
            return;
        };
        ring.members.remove(&place);
        let Some((&next, _)) = ring.members.range(place..).chain(&ring.members).next() else {
            rings.remove(znode);
            return;
        };
        if ring.holder == place {
            ring.holder = next;
            ring.woken = None;
            ring.wake_holder();
        }
    }
}

/// The updates of one znode, among which the turn goes round.
struct Ring {
    members: BTreeMap<Place, Arc<Notify>>,
    holder: Place,
    /// When the holder was woken, unless it has been polled since.
    woken: Option<Instant>,
    /// The read of the previous holder, if that wrote nothing.
    unchanged: Option<Read>,
}

impl Ring {
    fn new(holder: Place) -> Self {
        Ring {
            members: BTreeMap::new(),
            holder,
            woken: None,
            unchanged: None,
        }
    }

    fn wake_holder(&mut self) {
        self.woken.get_or_insert_with(Instant::now);
        if let Some(wake) = self.members.get(&self.holder) {
            wake.notify_one();
        }
    }

    fn is_stalled(&self) -> bool {
        self.woken
            .is_some_and(|at| at.elapsed() >= self.poll_timeout())
    }

    fn poll_timeout(&self) -> Duration {
        let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        POLL_TIMEOUT.max(CHECK_INTERVAL * members)
    }
}

/// An update's place in its ring.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// Random: in order of arrival, an overloaded ring would give every turn to a call that is about
    /// to time out, and none would complete.
    position: u32,
    serial: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_passes_the_turn_round_and_ends_with_its_last_member() {
        let places = [0, 1, 2].map(|serial| Place {
            position: 0,
            serial,
        });
        let mut ring = Ring::new(places[1]);
        ring.members.extend(places.map(|it| (it, Arc::default())));
        let rings = Rings::default();
        rings.by_znode.lock().insert("/a".to_owned(), ring);
        for at in [1, 2, 0] {
            assert_eq!(rings.by_znode.lock()["/a"].holder.serial, places[at].serial);
            rings.leave("/a", places[at]);
        }
        assert!(rings.by_znode.lock().is_empty());
    }
}
