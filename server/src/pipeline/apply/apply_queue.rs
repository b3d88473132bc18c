//! The applier's job queue. Jobs run on the applier thread, or inline on the submitting thread if
//! there are few, which saves a wake-up.
//!
//! A follower acknowledges transactions once they are logged, not applied, and may become leader at
//! any moment. The tree must therefore never lag far behind: see [`ApplyQueue::is_lagging`] and
//! [`ApplyQueue::wait_for_room`].

use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::ControlFlow;
use std::sync::mpsc::{self, Sender};

use parking_lot::{Condvar, Mutex};
use scopeguard::defer_on_unwind;
use tokio::sync::Notify;

use super::commit_queue::PendingRequest;
use crate::error::ServerError;
use crate::zab::{Entry, Features, Link};

/// A caller applies about this many transactions inline. Larger backlogs go to the applier thread.
const MAX_TXNS_ON_CALLER: usize = 64;
/// A backlog of up to this many transactions does not noticeably delay a role change.
const MAX_TXNS_BEHIND: usize = 1000;
/// Backpressure limit: above this many queued bytes, the server stops reading from other members.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// A queue of [`Job`]s, which run one at a time and in order.
#[derive(Debug)]
pub(crate) struct ApplyQueue {
    inner: Mutex<Inner>,
    woken: Condvar,
    /// Notified when there is [room](ApplyQueue::wait_for_room) again.
    room: Notify,
    /// The maximum acceptable delay of watch events, in milliseconds.
    max_event_delay: u64,
    /// `None` before startup and after the applier has stopped.
    applier: Mutex<Option<Box<dyn JobRunner>>>,
}

/// A unit of work for the applier.
#[derive(Debug)]
pub(in crate::pipeline) enum Job {
    /// Check the request queue for requests that can complete without a commit.
    TakeRequests,
    /// Apply transactions.
    Apply {
        entries: Vec<Entry>,
        /// The commit time, on the service's clock.
        committed: u64,
    },
    /// Complete the oldest `sync`: everything committed before it was requested has been applied.
    Synced,
    /// Start leading.
    Lead { term: u64, epoch: u32 },
    /// Start following or observing.
    Follow(LearnerRole),
    /// End the role.
    Pause {
        /// Whether it ends with a leadership transfer.
        handed_over: bool,
    },
    /// Between two roles: close the connections of the sessions with such a pending request.
    FailPending(fn(&PendingRequest) -> bool),
    /// Write the changed ensemble configuration to the tree.
    ShowConfig,
    /// Drop the sender, which signals that all earlier jobs are done.
    Barrier(Sender<()>),
    /// Stop.
    Stop,
}

/// The role of a follower or an observer.
#[derive(Debug, Clone, Copy)]
pub(in crate::pipeline) struct LearnerRole {
    pub(in crate::pipeline) term: u64,
    pub(in crate::pipeline) epoch: u32,
    /// The link to the leader.
    pub(in crate::pipeline) link: Link,
    /// The leader's features.
    pub(in crate::pipeline) features: Features,
    pub(in crate::pipeline) observer: bool,
}

impl Job {
    /// Returns whether the job ends a role.
    fn ends_role(&self) -> bool {
        matches!(self, Job::Pause { .. })
    }
}

/// Runs the jobs of an [`ApplyQueue`].
pub(in crate::pipeline) trait JobRunner: Debug + Send {
    /// Runs a job. Returns `Break` if the applier must stop, with the error if there was one.
    fn execute(&mut self, job: Job) -> ControlFlow<Option<ServerError>>;
}

#[derive(Debug, Default)]
struct Inner {
    jobs: VecDeque<Job>,
    /// The transactions still to apply, including those of the running job.
    backlog: Backlog,
    /// The number of queued jobs that end a role.
    role_ends: usize,
    /// Whether a wake-up of the applier thread is pending.
    wake_requested: bool,
    /// Why the applier stopped: `Some(None)` for a requested stop.
    outcome: Option<Option<ServerError>>,
    is_closed: bool,
}

/// A number of transactions and their memory usage.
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
    /// Creates the queue. `max_event_delay` is the maximum acceptable delay of watch events, in
    /// milliseconds.
    pub(in crate::pipeline) fn new(max_event_delay: u64) -> Self {
        ApplyQueue {
            inner: Mutex::default(),
            woken: Condvar::new(),
            room: Notify::new(),
            max_event_delay,
            applier: Mutex::default(),
        }
    }

    /// Sets the applier that runs the jobs.
    pub(in crate::pipeline) fn set_applier(&self, applier: Box<dyn JobRunner>) {
        *self.applier.lock() = Some(applier);
    }

    /// Adds a job. The caller must then call [`ApplyQueue::wake`] or [`ApplyQueue::catch_up`]. If
    /// the applier has stopped, the job is dropped, which releases any thread waiting for it.
    pub(in crate::pipeline) fn push(&self, job: Job) {
        let added = Backlog::of(&job);
        let mut inner = self.inner.lock();
        if inner.is_closed {
            return;
        }
        // A job counts until it completes, because the running job may be the slow one.
        inner.backlog.txns += added.txns;
        inner.backlog.bytes += added.bytes;
        inner.role_ends += usize::from(job.ends_role());
        inner.jobs.push_back(job);
    }

    /// Adds a job, and wakes the applier's thread.
    pub(in crate::pipeline) fn submit(&self, job: Job) {
        self.push(job);
        self.wake();
    }

    /// Blocks until all jobs queued so far have run.
    pub(crate) fn wait_until_applied(&self) {
        let (done, finished) = mpsc::channel();
        self.submit(Job::Barrier(done));
        // Nothing is sent: the channel closes when the job is dropped.
        let _ = finished.recv();
    }

    /// Returns whether the backlog is too large to deliver every watch event, given transactions
    /// committed `late` milliseconds ago. This is the case if events would arrive too late or a
    /// role change is waiting behind them.
    pub(in crate::pipeline) fn is_lagging(&self, late: u64) -> bool {
        let inner = self.inner.lock();
        inner.backlog.txns > MAX_TXNS_BEHIND && (inner.role_ends > 0 || late > self.max_event_delay)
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

    /// Runs the queued jobs inline if there are few, and otherwise wakes the applier thread. Must
    /// not be called with a lock held.
    pub(crate) fn catch_up(&self) {
        let txns = self.inner.lock().backlog.txns;
        if txns <= MAX_TXNS_ON_CALLER {
            self.run_jobs(MAX_TXNS_ON_CALLER);
        } else {
            self.wake();
        }
    }

    /// Runs jobs up to and including the first that applies transactions. Returns false if the
    /// queue was empty.
    pub(in crate::pipeline) fn run_next(&self) -> bool {
        let mut inner = self.inner.lock();
        let has_jobs = !inner.jobs.is_empty();
        inner.wake_requested = false;
        drop(inner);
        self.run_jobs(0);
        has_jobs
    }

    /// Returns whether jobs are queued without a pending wake-up.
    pub(in crate::pipeline) fn is_forgotten(&self) -> bool {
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

    /// Runs queued jobs unless another thread is doing so. That thread checks for new jobs before
    /// it returns.
    fn run_jobs(&self, limit: usize) {
        let mut done = 0;
        // No need to block on the lock: its holder rechecks the queue after releasing it.
        while let Some(mut applier) = self.applier.try_lock() {
            // A panicking job may leave the tree inconsistent, so nothing more may be applied.
            defer_on_unwind! { self.close(Some(ServerError::Panicked)) }
            while done <= limit
                && let Some(job) = self.pop()
            {
                let backlog = Backlog::of(&job);
                done += backlog.txns;
                // A stopped applier drops the job.
                let flow = applier.as_mut().map(|applier| applier.execute(job));
                self.finished(backlog);
                if let Some(ControlFlow::Break(cause)) = flow {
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

    /// Drops the applier without running the remaining jobs.
    #[cfg(test)]
    pub(crate) fn abandon(&self) {
        *self.applier.lock() = None;
    }

    /// Blocks all jobs until `during` returns.
    #[cfg(test)]
    pub(in crate::pipeline) fn hold(&self, during: impl FnOnce()) {
        let applier = self.applier.lock();
        during();
        drop(applier);
        self.wake();
    }

    /// Leaves no room in the queue until `during` returns.
    #[cfg(test)]
    pub(crate) fn fill(&self, during: impl FnOnce()) {
        self.inner.lock().backlog.bytes += 2 * MAX_QUEUED_BYTES;
        during();
        self.inner.lock().backlog.bytes -= 2 * MAX_QUEUED_BYTES;
        self.room.notify_waiters();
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
