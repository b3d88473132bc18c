//! Child listings shared by the waiters and cleanups of one session. For each listing, a server
//! scans or even sends the whole queue, so separate listings would cost the square of its length.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_client::__private::Listing;
use quorate_client::{Client, Error as ClientError, SessionId};
use tokio::sync::watch;
use tokio::task::yield_now;

use crate::internal::paths::server_path;
use crate::internal::requests::Requests;
use crate::layout::abridgement;

/// Up to this many concurrent requesters list separately, which has lower latency.
const MAX_UNSHARED: usize = 8;

/// The result of listing the children.
type Names = Result<Arc<Listing>, ClientError>;

/// A session and a server path. A listing fails with its session, so the next one must not share it.
type Key = (Option<SessionId>, String);

/// Lists at least the children of `path` that the [`abridgement`] for `stem` and `count` selects, in
/// a request that is sent after the first poll. Many concurrent callers share that request.
pub(crate) async fn shared_listing(
    client: &Client,
    path: &str,
    stem: Option<&str>,
    count: usize,
) -> Names {
    let session = client.session().map(|session| session.id());
    let registry = client.attachment::<Registry>();
    let listing = registry.listing((session, server_path(client, path)));
    let _requester = listing.register(Interest {
        stem: stem.map(Arc::from),
        count,
    });
    if listing.is_uncontended() {
        let wanted = abridgement(Vec::from_iter(stem), count);
        return Requests::new(client)
            .listing(path, &wanted)
            .await
            .map(Arc::new);
    }
    listing.next(client, path).await
}

/// The children that one requester needs.
#[derive(Debug, Clone)]
struct Interest {
    stem: Option<Arc<str>>,
    count: usize,
}

/// The shared listings of one znode.
#[derive(Debug)]
struct SharedListing {
    registry: Arc<Registry>,
    key: Key,
    requesters: Mutex<BTreeMap<u64, Interest>>,
    shared: Mutex<Listings>,
    /// The latest shared listing, with its serial number.
    latest: watch::Sender<(u64, Names)>,
}

#[derive(Debug, Default)]
struct Listings {
    /// The number of listings requested so far.
    sent: u64,
    /// Whether a request is in flight.
    is_pending: bool,
    /// Whether a requester has arrived since that request was sent.
    is_wanted: bool,
}

/// The listings in use.
#[derive(Debug, Default)]
struct Registry(Mutex<HashMap<Key, Weak<SharedListing>>>);

/// Counts as one requester until dropped.
struct Requester<'a> {
    listing: &'a SharedListing,
    id: u64,
}

impl Drop for Requester<'_> {
    fn drop(&mut self) {
        self.listing.requesters.lock().remove(&self.id);
    }
}

impl Registry {
    fn listing(self: &Arc<Self>, key: Key) -> Arc<SharedListing> {
        let mut all = self.0.lock();
        if let Some(listing) = all.get(&key).and_then(Weak::upgrade) {
            return listing;
        }
        let listing = Arc::new(SharedListing {
            registry: Arc::clone(self),
            key: key.clone(),
            requesters: Mutex::default(),
            shared: Mutex::default(),
            latest: watch::Sender::new((0, Ok(Arc::default()))),
        });
        all.insert(key, Arc::downgrade(&listing));
        listing
    }
}

impl Drop for SharedListing {
    fn drop(&mut self) {
        let mut all = self.registry.0.lock();
        // Another task may have replaced the entry already.
        if all.get(&self.key).is_some_and(|it| it.strong_count() == 0) {
            all.remove(&self.key);
        }
    }
}

impl SharedListing {
    fn register(&self, interest: Interest) -> Requester<'_> {
        let mut requesters = self.requesters.lock();
        let id = requesters.last_key_value().map_or(0, |(last, _)| last + 1);
        requesters.insert(id, interest);
        Requester { listing: self, id }
    }

    /// Returns whether there are few enough requesters to list separately.
    fn is_uncontended(&self) -> bool {
        self.requesters.lock().len() <= MAX_UNSHARED
    }

    /// Lists the children that any current requester needs.
    async fn list_for_all(&self, client: &Client, path: &str) -> Names {
        let interests: Vec<_> = self.requesters.lock().values().cloned().collect();
        let stems = interests.iter().filter_map(|it| it.stem.as_deref());
        let count = interests.iter().map(|it| it.count).max();
        let wanted = abridgement(stems.collect(), count.unwrap_or(0));
        Requests::new(client)
            .listing(path, &wanted)
            .await
            .map(Arc::new)
    }

    /// Returns a listing that was requested after this call, shared with concurrent callers.
    async fn next(self: &Arc<Self>, client: &Client, path: &str) -> Names {
        let mut latest = self.latest.subscribe();
        let (wanted, is_first) = self.shared.lock().enqueue();
        if is_first {
            // Spawn the request: this caller may stop being polled, which must not block the
            // others.
            let listing = Arc::clone(self);
            let own = client.clone();
            let path = path.to_owned();
            client.spawn(async move { listing.send(&own, &path).await });
        }
        let found = latest.wait_for(|(number, _)| *number >= wanted).await;
        found.map_or(Err(ClientError::Closed), |found| found.1.clone())
    }

    /// Requests listings until no requester is waiting.
    async fn send(&self, client: &Client, path: &str) {
        let mut number = self.shared.lock().sent;
        loop {
            let names = self.list_for_all(client, path).await;
            drop(self.latest.send_replace((number, names)));
            // A requester that lists again immediately would otherwise just miss the next listing,
            // and wait for two round trips.
            yield_now().await;
            let next = self.shared.lock().on_reply();
            match next {
                Some(next) => number = next,
                None => return,
            }
        }
    }
}

impl Listings {
    /// Returns the serial number of the next listing, and whether the caller must request it.
    fn enqueue(&mut self) -> (u64, bool) {
        if self.is_pending {
            self.is_wanted = true;
            return (self.sent + 1, false);
        }
        self.is_pending = true;
        self.sent += 1;
        (self.sent, true)
    }

    /// Records a reply. Returns the serial number of the next listing, if one is wanted.
    fn on_reply(&mut self) -> Option<u64> {
        self.is_pending = std::mem::take(&mut self.is_wanted);
        self.sent += u64::from(self.is_pending);
        self.is_pending.then_some(self.sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No lookup has to scan the registry for unused entries.
    #[test]
    fn listing_leaves_the_registry_with_its_last_user() {
        let registry = Arc::new(Registry::default());
        let [one, same, other] =
            ["/a", "/a", "/b"].map(|path| registry.listing((None, path.into())));
        assert!(Arc::ptr_eq(&one, &same));
        drop((one, other));
        assert_eq!(
            Vec::from_iter(registry.0.lock().keys()),
            [&(None, "/a".into())]
        );
        drop(same);
        assert!(registry.0.lock().is_empty());
    }
}
