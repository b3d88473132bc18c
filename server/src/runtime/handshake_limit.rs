//! Limits the number of connections that have not completed their handshake.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of pending handshakes per port.
const MAX_HANDSHAKES: usize = 256;

/// A fixed number of handshake slots. When all are taken, a new connection evicts the oldest.
/// Members and health checks send their first message immediately, so idle connections cannot lock
/// them out.
#[derive(Debug, Default)]
pub(super) struct HandshakeLimit(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    next: u64,
    waiting: BTreeMap<u64, Arc<Notify>>,
}

impl HandshakeLimit {
    /// Takes a slot, which is released on drop.
    pub(super) fn add(self: &Arc<Self>) -> HandshakeSlot {
        let mut inner = self.0.lock();
        if inner.waiting.len() >= MAX_HANDSHAKES
            && let Some((_, oldest)) = inner.waiting.pop_first()
        {
            oldest.notify_one();
        }
        let id = inner.next;
        let lost = Arc::<Notify>::default();
        inner.next += 1;
        inner.waiting.insert(id, Arc::clone(&lost));
        HandshakeSlot {
            id,
            lost,
            all: Arc::clone(self),
        }
    }
}

/// A connection's handshake slot.
#[derive(Debug)]
pub(super) struct HandshakeSlot {
    id: u64,
    lost: Arc<Notify>,
    all: Arc<HandshakeLimit>,
}

impl HandshakeSlot {
    /// Waits until a newer connection has evicted this one. Cancel safe.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.all.0.lock().waiting.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oldest_handshake_is_evicted_at_the_limit() {
        let all = Arc::<HandshakeLimit>::default();
        let mut places: Vec<_> = (0..MAX_HANDSHAKES).map(|_| all.add()).collect();
        let identified = places.remove(1);
        drop(identified);
        places.push(all.add());
        places.push(all.add());
        places.remove(0).lost().await;
        places.push(all.add());
        places.remove(0).lost().await;
        assert_eq!(all.0.lock().waiting.len(), MAX_HANDSHAKES);
    }
}
