//! A set of futures that are polled in a reproducible order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::Stream;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::task::coop::has_budget_remaining;

/// Like `FuturesUnordered`, but polls futures that were woken together in the order of insertion.
///
/// `FuturesUnordered` polls in the order of wake-ups, and a Tokio `watch` channel wakes its
/// receivers in random order. A simulation would then not replay from its seed.
pub(crate) struct FutureSet<T> {
    futures: BTreeMap<u64, (BoxFuture<'static, T>, Waker)>,
    next_id: u64,
    /// The futures to poll next.
    queue: VecDeque<u64>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The futures that were woken since the set was last polled.
    woken: Mutex<BTreeSet<u64>>,
    task: AtomicWaker,
}

struct FutureWaker {
    id: u64,
    shared: Arc<Shared>,
}

impl Wake for FutureWaker {
    fn wake(self: Arc<Self>) {
        self.shared.woken.lock().insert(self.id);
        self.shared.task.wake();
    }
}

impl<T> FutureSet<T> {
    pub(crate) fn new() -> Self {
        FutureSet {
            futures: BTreeMap::new(),
            next_id: 0,
            queue: VecDeque::new(),
            shared: Arc::default(),
        }
    }

    /// Adds a future, which starts when the set is next polled.
    pub(crate) fn push(&mut self, future: BoxFuture<'static, T>) {
        let id = self.next_id;
        let shared = Arc::clone(&self.shared);
        self.next_id += 1;
        let waker = Waker::from(Arc::new(FutureWaker { id, shared }));
        self.futures.insert(id, (future, waker));
        self.queue.push_back(id);
    }
}

impl<T> Stream for FutureSet<T> {
    type Item = T;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let this = self.get_mut();
        if this.futures.is_empty() {
            return Poll::Ready(None);
        }
        this.shared.task.register(cx.waker());
        let woken = mem::take(&mut *this.shared.woken.lock());
        this.queue.extend(woken);
        while let Some(id) = this.queue.pop_front() {
            if let Some((future, waker)) = this.futures.get_mut(&id)
                && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(waker))
            {
                this.futures.remove(&id);
                return Poll::Ready(Some(output));
            }
            // The remaining futures would only wake themselves, which takes quadratic time.
            if !this.queue.is_empty() && !has_budget_remaining() {
                cx.waker().wake_by_ref();
                break;
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use tokio::sync::oneshot;

    use super::FutureSet;

    #[tokio::test]
    async fn futures_woken_together_complete_in_insertion_order() {
        let mut set = FutureSet::new();
        let mut senders = Vec::new();
        for n in 0..5 {
            let (sender, receiver) = oneshot::channel::<()>();
            senders.push(sender);
            set.push(receiver.map(move |_| n).boxed());
        }
        assert_eq!(set.next().now_or_never(), None);
        senders.into_iter().rev().for_each(drop);
        assert_eq!(set.collect::<Vec<_>>().await, [0, 1, 2, 3, 4]);
    }
}
