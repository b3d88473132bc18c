//! Collects the concurrent calls of one client, so that one task can execute them together.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::future::poll_fn;
use std::hash::Hash;
use std::iter::repeat_with;
use std::sync::Arc;
use std::task::{Poll, ready};

use parking_lot::Mutex;
use quorate_client::Error as ClientError;
use tokio::sync::oneshot;

use crate::error::Error;

/// A call with an argument `T` and a result `R`.
#[derive(Debug)]
pub(crate) struct Call<T, R> {
    argument: T,
    caller: oneshot::Sender<Result<R, Error>>,
}

impl<T, R> Call<T, R> {
    /// Creates a call, and the channel for its result.
    pub(crate) fn new(argument: T) -> (Self, oneshot::Receiver<Result<R, Error>>) {
        let (caller, result) = oneshot::channel();
        (Call { argument, caller }, result)
    }

    /// Returns whether the caller still waits for the result.
    fn is_awaited(&self) -> bool {
        !self.caller.is_closed()
    }
}

/// Calls that are executed together, in the order of their submission.
#[derive(Debug)]
pub(crate) struct Batch<T, R>(Mutex<Vec<Call<T, R>>>);

impl<T, R> Batch<T, R> {
    /// Removes the cancelled calls, and maps the arguments of the others.
    pub(crate) fn map_awaited<U>(&self, mut map: impl FnMut(&T) -> U) -> Vec<U> {
        let mut calls = self.0.lock();
        calls.retain(Call::is_awaited);
        calls.iter().map(|call| map(&call.argument)).collect()
    }

    /// Waits until all calls are cancelled.
    pub(crate) async fn abandoned(&self) {
        poll_fn(|cx| {
            let mut calls = self.0.lock();
            for call in calls.iter_mut().filter(|call| call.is_awaited()) {
                ready!(call.caller.poll_closed(cx));
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Sends one result to each remaining call.
    pub(crate) fn complete(self, results: impl IntoIterator<Item = Result<R, Error>>) {
        for (call, result) in self.0.into_inner().into_iter().zip(results) {
            // Fails if the call was cancelled.
            let _ = call.caller.send(result);
        }
    }
}

/// The calls that wait for the next batch, by key. A key is present while it has an [`Executor`].
#[derive(Debug)]
pub(crate) struct Batches<K, T, R>(Mutex<HashMap<K, Vec<Call<T, R>>>>);

impl<K, T, R> Default for Batches<K, T, R> {
    fn default() -> Self {
        Batches(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash, T, R> Batches<K, T, R> {
    /// Adds a call to the next batch of `key`. Returns the key's executor if it has none yet. That
    /// must run in its own task: the caller may stop being polled, which must not block the others.
    pub(crate) fn submit(self: Arc<Self>, key: K, call: Call<T, R>) -> Option<Executor<K, T, R>> {
        let key = match self.0.lock().entry(key) {
            Entry::Occupied(mut entry) => {
                let waiting = entry.get_mut();
                // Calls that time out during an outage would otherwise accumulate.
                if waiting.len() == waiting.capacity() {
                    waiting.retain(Call::is_awaited);
                    waiting.reserve(waiting.len());
                }
                waiting.push(call);
                return None;
            }
            Entry::Vacant(entry) => entry.insert_entry(vec![call]).key().clone(),
        };
        Some(Executor {
            batches: self,
            key: Some(key),
        })
    }
}

/// The exclusive right to execute the batches of one key.
#[derive(Debug)]
pub(crate) struct Executor<K: Eq + Hash, T, R> {
    batches: Arc<Batches<K, T, R>>,
    /// `None` once no call was waiting.
    key: Option<K>,
}

impl<K: Eq + Hash, T, R> Iterator for Executor<K, T, R> {
    type Item = Batch<T, R>;

    /// Takes the waiting calls.
    fn next(&mut self) -> Option<Self::Item> {
        let mut batches = self.batches.0.lock();
        let calls = std::mem::take(batches.get_mut(self.key.as_ref()?)?);
        if calls.is_empty() {
            batches.remove(&self.key.take()?);
            return None;
        }
        Some(Batch(Mutex::new(calls)))
    }
}

/// Fails the waiting calls if the runtime drops the executor's task.
impl<K: Eq + Hash, T, R> Drop for Executor<K, T, R> {
    fn drop(&mut self) {
        for batch in self {
            batch.complete(repeat_with(|| Err(ClientError::Closed.into())));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    type Numbers = Batches<&'static str, u32, ()>;

    fn arguments(batch: Option<Batch<u32, ()>>) -> Vec<u32> {
        batch.unwrap().map_awaited(|argument| *argument)
    }

    #[test]
    fn key_has_one_executor_until_no_call_waits() {
        let batches = Arc::new(Numbers::default());
        let mut results = Vec::new();
        let mut submit = |key, number| {
            let (call, result) = Call::new(number);
            results.push(result);
            Arc::clone(&batches).submit(key, call)
        };
        let mut executor = submit("a", 1).unwrap();
        assert!(submit("a", 2).is_none());
        assert!(submit("b", 3).is_some());
        assert_eq!(arguments(executor.next()), [1, 2]);
        assert!(submit("a", 4).is_none());
        assert_eq!(arguments(executor.next()), [4]);
        assert!(executor.next().is_none());
        let mut successor = submit("a", 5).unwrap();
        drop(executor);
        assert_eq!(arguments(successor.next()), [5]);
    }

    #[test]
    fn dropped_executor_fails_the_waiting_calls() {
        let batches = Arc::new(Numbers::default());
        let (call, mut result) = Call::new(1);
        drop(Arc::clone(&batches).submit("a", call));
        let error = result.try_recv().unwrap().unwrap_err();
        assert!(matches!(error, Error::Client(ClientError::Closed)));
        assert!(batches.0.lock().is_empty());
    }

    #[test]
    fn batch_is_abandoned_with_its_last_call() {
        let ((one, first), (two, second)) = (Call::<u32, ()>::new(1), Call::new(2));
        let batch = Batch(Mutex::new(vec![one, two]));
        drop(first);
        assert!(batch.abandoned().now_or_never().is_none());
        drop(second);
        assert!(batch.abandoned().now_or_never().is_some());
    }

    #[test]
    fn cancelled_calls_do_not_accumulate() {
        let batches = Arc::new(Numbers::default());
        let submit = |number| Arc::clone(&batches).submit("a", Call::new(number).0);
        let mut executor = submit(0).unwrap();
        assert!((1..1000).map(submit).all(|it| it.is_none()));
        assert!(executor.next().unwrap().0.lock().len() < 10);
    }
}
