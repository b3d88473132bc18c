//! The queue that carries events from the session task to one watch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::{Extensions, Stat};

use crate::chroot::Chroot;
use crate::error::Error;
use crate::watch::event::{EventKind, WatchedEvent};

/// The maximum number of events queued for a slow consumer. Further events are dropped and replaced
/// by [`EventKind::Missed`].
const MAX_QUEUED_EVENTS: usize = 4096;

/// Notifies the session task that the application has dropped a watch.
pub(crate) type OnDrop = Arc<dyn Fn(Arc<Mailbox>) + Send + Sync>;

/// How long a watch lasts. An ordinary one-shot watch ignores this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// A one-shot watch that ends with its first event without a value.
    WhileValuesArrive,
    /// A persistent watch that ends with its session.
    Session,
    /// A persistent watch that continues in the next session.
    Client,
}

/// The queue of events between the session task and a watch.
pub(crate) struct Mailbox {
    /// The server-side path.
    pub(crate) path: Box<str>,
    chroot: Chroot,
    pub(super) lifetime: Lifetime,
    inner: Mutex<Inner>,
}

struct Inner {
    /// Called when the consumer is dropped.
    on_drop: OnDrop,
    events: VecDeque<WatchedEvent>,
    /// The last value that came with an event. Boxed, because most watches have none.
    value: Option<Box<(Bytes, Stat)>>,
    /// The credit that the values have used since it was last renewed.
    spent: u8,
    /// Whether events are being dropped. The consumer receives `Missed` after the queued events.
    missed: bool,
    /// The error that follows the queued events.
    end: Option<Error>,
    /// Whether the consumer has seen the end.
    finished: bool,
    /// Whether the consumer was dropped.
    abandoned: bool,
    waker: Option<Waker>,
}

impl Mailbox {
    /// Moves a persistent watch to the next session, whose task `on_drop` notifies. Returns `false`
    /// if the watch was dropped or is bound to its session.
    pub(crate) fn move_to_next_session(&self, on_drop: &OnDrop) -> bool {
        let mut inner = self.inner.lock();
        let moves = self.lifetime == Lifetime::Client && !inner.abandoned;
        if moves {
            inner.on_drop = Arc::clone(on_drop);
        }
        moves
    }

    /// Queues an event for the server-side path `path`.
    pub(crate) fn deliver(&self, kind: EventKind, path: &str, zxid: Option<i64>) {
        self.change(|inner| {
            // The consumer re-reads everything after the pending `Missed`, so it does not need the
            // events until then.
            if inner.missed {
                return;
            }
            if inner.events.len() < MAX_QUEUED_EVENTS {
                let path = self.chroot.show(path);
                inner.events.push_back(WatchedEvent { kind, path, zxid });
            } else {
                inner.missed = true;
            }
        });
    }

    /// Stores the znode's latest value in place of an event.
    pub(super) fn set_value(&self, data: Bytes, stat: Stat) {
        self.change(|inner| {
            inner.spent = inner.spent.saturating_add(Extensions::value_cost(&data));
            inner.value = Some(Box::new((data, stat)));
        });
    }

    /// Returns whether the values have used up this credit, and starts a new count if so.
    pub(crate) fn has_spent(&self, credit: u8) -> bool {
        let mut inner = self.inner.lock();
        let has_spent = inner.spent >= credit;
        if has_spent {
            inner.spent = 0;
        }
        has_spent
    }

    /// Returns whether there is a value that the consumer has not taken.
    pub(crate) fn has_value(&self) -> bool {
        self.inner.lock().value.is_some()
    }

    pub(crate) fn take_value(&self) -> Option<(Bytes, Stat)> {
        self.inner.lock().value.take().map(|value| *value)
    }

    /// Records that later events may be missing.
    pub(crate) fn report_missed(&self) {
        self.change(|inner| inner.missed = true);
    }

    /// Records that no more events follow.
    pub(crate) fn end(&self, error: Error) {
        self.change(|inner| {
            inner.end.get_or_insert(error);
        });
    }

    /// Updates the mailbox and wakes its consumer.
    fn change(&self, change: impl FnOnce(&mut Inner)) {
        let waker = {
            let mut inner = self.inner.lock();
            change(&mut inner);
            inner.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns whether the consumer was dropped.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.inner.lock().abandoned
    }

    /// Records that the reader needs no further events.
    pub(crate) fn finish(&self) {
        self.inner.lock().finished = true;
    }

    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<Option<Result<WatchedEvent, Error>>> {
        let mut inner = self.inner.lock();
        if let Some(event) = inner.events.pop_front() {
            return Poll::Ready(Some(Ok(event)));
        }
        if inner.missed {
            inner.missed = false;
            return Poll::Ready(Some(Ok(WatchedEvent {
                kind: EventKind::Missed,
                path: self.chroot.show(&self.path),
                zxid: None,
            })));
        }
        if inner.finished {
            return Poll::Ready(None);
        }
        if let Some(error) = inner.end.take() {
            inner.finished = true;
            return Poll::Ready(Some(Err(error)));
        }
        match &mut inner.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

/// A watch that is registered with the session task, or about to be. Dropping it unregisters it,
/// and removes it on the server if no other watch needs it.
pub(crate) struct Subscription {
    mailbox: Arc<Mailbox>,
}

impl Subscription {
    pub(crate) fn new(path: &str, chroot: Chroot, on_drop: OnDrop, lifetime: Lifetime) -> Self {
        let inner = Inner {
            on_drop,
            events: VecDeque::new(),
            value: None,
            spent: 0,
            missed: false,
            end: None,
            finished: false,
            abandoned: false,
            waker: None,
        };
        Subscription {
            mailbox: Arc::new(Mailbox {
                path: path.into(),
                chroot,
                lifetime,
                inner: Mutex::new(inner),
            }),
        }
    }

    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    pub(crate) fn path(&self) -> &str {
        let full = &self.mailbox.path;
        self.mailbox.chroot.strip(full).unwrap_or(full)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut inner = self.mailbox.inner.lock();
        inner.abandoned = true;
        if !inner.finished {
            (inner.on_drop)(Arc::clone(&self.mailbox));
        }
    }
}
