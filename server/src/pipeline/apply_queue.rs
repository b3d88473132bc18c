//! The jobs that wait for a member's applier, and who runs them: the applier's thread, or the
//! caller that brings a job and has time for it, which saves waking that thread.
//!
//! A follower acknowledges what it has logged, not what its tree shows, and may have to lead at any
//! moment. So the tree must never lag far: see [`ApplyQueue::is_lagging`] and
//! [`ApplyQueue::wait_for_room`].

use std::collections::VecDeque;
use std::ops::ControlFlow;

use parking_lot::{Condvar, Mutex};
use scopeguard::defer_on_unwind;
use tokio::sync::Notify;

use super::apply_jobs::{Job, MemberApplier};
use crate::error::ServerError;
use crate::zab::Entry;

/// A caller runs about this many transactions itself; the thread does more than that.
const MAX_TXNS_ON_CALLER: usize = 64;
/// With no more transactions than these still to apply, a server can lead or follow at once.
const MAX_TXNS_BEHIND: usize = 1000;
/// Once more bytes of transactions are queued, no more are read from other members.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// A queue of [`Job`]s, which run one at a time and in order.
#[derive(Debug)]
pub(crate) struct ApplyQueue {
    inner: Mutex<Inner>,
    woken: Condvar,
    /// Notified when there is [room](ApplyQueue::wait_for_room) again.
    room: Notify,
    /// How late clients may hear of a change, in milliseconds.
    patience: u64,
    /// `None` before the start, and once it has stopped.
    applier: Mutex<Option<MemberApplier>>,
}

#[derive(Debug, Default)]
struct Inner {
    jobs: VecDeque<Job>,
    /// What is still to apply, including the running job.
    backlog: Backlog,
    /// How many of the jobs end a role.
    role_ends: usize,
    /// The thread has been told to look at the queue.
    wake_requested: bool,
    /// Why the applier has stopped: `Some(None)` if it was asked to.
    outcome: Option<Option<ServerError>>,
    is_closed: bool,
}

/// A number of transactions, and the memory that they take.
#[derive(Debug, Default, Clone, Copy)]
struct Backlog {
    txns: usize,
    bytes: usize,
}

impl Backlog {
    fn of(job: &Job) -> Self {
        let Job::Apply { entries, .. } = job else {
            return Backlog::default();
        };
        let size = |entry: &Entry| size_of::<Entry>() + entry.bytes.len();
        Backlog {
            txns: entries.len(),
            bytes: entries.iter().map(size).sum(),
        }
    }
}

impl ApplyQueue {
    /// Creates the queue. `patience` is how late clients may hear of a change, in milliseconds.
    pub(super) fn new(patience: u64) -> Self {
        ApplyQueue {
            inner: Mutex::default(),
            woken: Condvar::new(),
            room: Notify::new(),
            patience,
            applier: Mutex::default(),
        }
    }

    /// Sets who runs the jobs.
    pub(super) fn set_applier(&self, applier: MemberApplier) {
        *self.applier.lock() = Some(applier);
    }

    /// Adds a job. The caller has to see to it that it runs, with [`ApplyQueue::wake`] or
    /// [`ApplyQueue::catch_up`]. A job that comes after the applier has stopped is dropped, which
    /// tells whoever waits for it.
    pub(super) fn push(&self, job: Job) {
        let added = Backlog::of(&job);
        let mut inner = self.inner.lock();
        if inner.is_closed {
            return;
        }
        // Counted until it is done, and not until it is taken: a job that runs may be what is slow.
        inner.backlog.txns += added.txns;
        inner.backlog.bytes += added.bytes;
        inner.role_ends += usize::from(job.ends_role());
        inner.jobs.push_back(job);
    }

    /// Returns true if, after transactions committed `late` milliseconds ago, so much is queued that there
    /// is no time to tell clients of every change: they would hear of it too late, or this server's
    /// next role waits for it.
    pub(super) fn is_lagging(&self, late: u64) -> bool {
        let inner = self.inner.lock();
        inner.backlog.txns > MAX_TXNS_BEHIND && (inner.role_ends > 0 || late > self.patience)
    }

    /// Waits until the queue has room for more transactions. Cancel safe.
    pub(crate) async fn wait_for_room(&self) {
        loop {
            let room = self.room.notified();
            {
                let inner = self.inner.lock();
                if inner.backlog.bytes <= MAX_QUEUED_BYTES || inner.is_closed {
                    return;
                }
            }
            room.await;
        }
    }

    /// Wakes the applier's thread.
    pub(crate) fn wake(&self) {
        self.inner.lock().wake_requested = true;
        self.woken.notify_one();
    }

    /// Runs the queued jobs if they are few, and wakes the thread otherwise. Must not be called
    /// with a lock held.
    pub(crate) fn catch_up(&self) {
        let txns = self.inner.lock().backlog.txns;
        if txns <= MAX_TXNS_ON_CALLER {
            self.run_jobs(MAX_TXNS_ON_CALLER);
        } else {
            self.wake();
        }
    }

    /// Runs the next jobs, up to the first that applies transactions. Returns false if there was
    /// none.
    pub(super) fn run_next(&self) -> bool {
        let mut inner = self.inner.lock();
        let has_jobs = !inner.jobs.is_empty();
        inner.wake_requested = false;
        drop(inner);
        self.run_jobs(0);
        has_jobs
    }

    /// Returns true if there are jobs, and the thread has not been told.
    pub(super) fn is_forgotten(&self) -> bool {
        let inner = self.inner.lock();
        !inner.jobs.is_empty() && !inner.wake_requested
    }

    /// Runs jobs on the applier's thread until the applier stops. Returns the error that stopped
    /// it, if any.
    pub(crate) fn run(&self) -> Option<ServerError> {
        loop {
            let mut inner = self.inner.lock();
            while !inner.wake_requested && inner.outcome.is_none() {
                self.woken.wait(&mut inner);
            }
            if let Some(cause) = inner.outcome.take() {
                return cause;
            }
            inner.wake_requested = false;
            drop(inner);
            self.run_jobs(usize::MAX);
        }
    }

    /// Runs queued jobs, unless another thread does: that one looks for new jobs before it leaves.
    fn run_jobs(&self, limit: usize) {
        let mut done = 0;
        // Nobody waits for the lock: whoever has it sees the new jobs, because it looks once more after it has
        // given the lock back.
        while let Some(mut applier) = self.applier.try_lock() {
            // Nothing may be applied to what a job leaves that panics.
            defer_on_unwind! { self.close(Some(ServerError::Panicked)) }
            while done <= limit
                && let Some(job) = self.pop()
            {
                let backlog = Backlog::of(&job);
                done += backlog.txns;
                // An applier that has stopped drops the job.
                let going_on = applier.as_mut().map(|applier| applier.carry_out(job));
                self.finished(backlog);
                if let Some(ControlFlow::Break(cause)) = going_on {
                    *applier = None;
                    self.close(cause);
                }
            }
            drop(applier);
            if self.inner.lock().jobs.is_empty() {
                return;
            }
            if done > limit {
                return self.wake();
            }
        }
    }

    /// Ends the applier without what still waits for it.
    #[cfg(test)]
    pub(crate) fn abandon(&self) {
        *self.applier.lock() = None;
    }

    /// Runs no job until `during` returns.
    #[cfg(test)]
    pub(super) fn hold(&self, during: impl FnOnce()) {
        let applier = self.applier.lock();
        during();
        drop(applier);
        self.wake();
    }

    fn pop(&self) -> Option<Job> {
        let mut inner = self.inner.lock();
        let job = inner.jobs.pop_front()?;
        inner.role_ends -= usize::from(job.ends_role());
        Some(job)
    }

    fn finished(&self, done: Backlog) {
        if done.txns == 0 {
            return;
        }
        let mut inner = self.inner.lock();
        let was_full = inner.backlog.bytes > MAX_QUEUED_BYTES;
        inner.backlog.txns -= done.txns;
        inner.backlog.bytes -= done.bytes;
        if was_full && inner.backlog.bytes <= MAX_QUEUED_BYTES {
            self.room.notify_waiters();
        }
    }

    fn close(&self, cause: Option<ServerError>) {
        let mut inner = self.inner.lock();
        inner.outcome = Some(cause);
        inner.is_closed = true;
        let undone = std::mem::take(&mut inner.jobs);
        drop(inner);
        drop(undone);
        self.woken.notify_one();
        self.room.notify_waiters();
    }
}
