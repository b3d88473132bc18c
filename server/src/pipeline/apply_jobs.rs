//! The applier of a member. The member and the request queue hand it everything in one
//! order, including the begin and end of roles: a role begins when the tree shows all that was
//! committed before.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Sender;

use quorate_proto::jute::Decode;
use quorate_proto::{ErrorCode, OpCode, SessionId, Txn, TxnEntry, Zxid};

use super::applier::{Applier, REQUESTS_PER_TREE_LOCK};
use super::batch::Batch;
use super::commit_queue::{CommitQueue, PendingRequest};
use super::request::RequestKind;
use super::request_queue::{LazyTree, QueueRole, RequestQueue, Upstream};
use super::{Flag, Mode, Service};
use crate::error::ServerError;
use crate::tree::Tree;
use crate::txn::Preparer;
use crate::zab::{Entry, Link};

/// Something for the applier to do.
#[derive(Debug)]
pub(super) enum Job {
    /// Look at the request queue: something there may need no commit to be answered.
    TakeRequests,
    /// Apply transactions.
    Apply {
        entries: Vec<Entry>,
        /// On the service's clock.
        committed: u64,
    },
    /// Answer the oldest `sync`: everything committed when it was asked for is applied by now.
    Synced,
    /// Begin to lead.
    Lead { term: u64, epoch: u32 },
    /// Begin to follow, or to observe.
    Follow {
        term: u64,
        epoch: u32,
        link: Link,
        observer: bool,
    },
    /// End the role.
    Pause {
        /// The old leader will never propose what it has not proposed by now.
        handed_over: bool,
    },
    /// Show the ensemble's configuration, which has changed.
    ShowConfig,
    /// Drop the sender, which tells its receiver that every job before this is done.
    Barrier(Sender<()>),
    /// Stop.
    Stop,
}

impl Job {
    /// Returns true if the job ends a role.
    pub(super) fn ends_role(&self) -> bool {
        matches!(self, Job::Pause { .. })
    }
}

/// Runs [`Job`]s: applies what is committed, and answers the requests that wait for it.
#[derive(Debug)]
pub(super) struct MemberApplier {
    service: Arc<Service>,
    applier: Applier,
    commit_queue: CommitQueue,
    leading: bool,
    /// A role has begun since the last one ended. Otherwise nothing has left the server.
    has_role: bool,
    /// Taken from the request queue. A field only to keep its memory.
    batches: Vec<(Batch, Option<Zxid>)>,
}

impl MemberApplier {
    pub(super) fn new(service: Arc<Service>) -> Self {
        MemberApplier {
            applier: Applier::new(Arc::clone(&service)),
            service,
            commit_queue: CommitQueue::default(),
            leading: false,
            has_role: false,
            batches: Vec::new(),
        }
    }

    /// Runs a job. Breaks if it has to stop, with the error if there was one.
    pub(super) fn carry_out(&mut self, job: Job) -> ControlFlow<Option<ServerError>> {
        match job {
            Job::TakeRequests => {}
            Job::Apply { entries, committed } => {
                if let Err(error) = self.apply(&entries, committed) {
                    return ControlFlow::Break(Some(error));
                }
            }
            Job::Synced => self.synced(),
            Job::Lead { term, epoch } => self.lead(term, epoch),
            Job::Follow {
                term,
                epoch,
                link,
                observer,
            } => {
                let mode = if observer {
                    Mode::Observing
                } else {
                    Mode::Following
                };
                self.follow(term, epoch, link, mode);
            }
            Job::Pause { handed_over } => self.pause(handed_over),
            Job::ShowConfig => self.service.show_config(),
            Job::Barrier(done) => drop(done),
            Job::Stop => return ControlFlow::Break(None),
        }
        self.take_requests();
        ControlFlow::Continue(())
    }

    /// Takes requests from the queue until it is empty: whoever queues a request while others of
    /// its connection are unanswered relies on it being seen with their answers.
    fn take_requests(&mut self) {
        let mut batches = std::mem::take(&mut self.batches);
        let service = Arc::clone(&self.service);
        loop {
            let mut queue = service.queue.lock();
            for (batch, _) in batches.drain(..) {
                queue.recycle(batch);
            }
            queue.take_for_applier(&mut batches);
            drop(queue);
            if batches.is_empty() {
                break;
            }
            self.admit(&mut batches);
        }
        self.batches = batches;
    }

    fn admit(&mut self, batches: &mut [(Batch, Option<Zxid>)]) {
        let service = Arc::clone(&self.service);
        let tree = service.tree();
        self.applier.begin(&tree);
        for (batch, last_zxid) in batches {
            self.commit_queue.push(batch, *last_zxid, |request| {
                self.applier.answer_pending(&tree, &request);
            });
        }
        self.pass_barriers(&tree);
        drop(tree);
        self.applier.finish();
    }

    fn apply(&mut self, entries: &[Entry], committed: u64) -> Result<(), ServerError> {
        self.take_requests();
        let service = Arc::clone(&self.service);
        for entries in entries.chunks(REQUESTS_PER_TREE_LOCK) {
            let late = service.now().saturating_sub(committed);
            let lagging = service.apply_queue.is_lagging(late);
            self.applier.set_lagging(lagging);
            let mut tree = service.tree.write();
            self.applier.begin(&tree);
            for entry in entries {
                self.apply_entry(&mut tree, entry)?;
            }
            self.pass_barriers(&tree);
            drop(tree);
            self.applier.finish();
        }
        service.applied.notify_waiters();
        if let Some(last) = entries.last().filter(|_| self.leading) {
            service.queue.lock().applied(last.zxid);
        }
        Ok(())
    }

    fn apply_entry(&mut self, tree: &mut Tree, entry: &Entry) -> Result<(), ServerError> {
        // What the log held at the start is in the tree. Apache's leaders give an error the zxid of
        // the transaction before it, and its client waits, too.
        if entry.zxid <= tree.last_zxid() && entry.op() != Some(OpCode::Error.number()) {
            return Ok(());
        }
        let entry = TxnEntry::from_slice(&entry.bytes).map_err(ServerError::OwnRecord)?;
        let header = &entry.header;
        if self.commit_queue.unblock_before(header) {
            self.advance(tree, header.session_id);
        }
        let mut claimed = false;
        self.applier.apply_record(tree, &entry, || {
            let claim = self.commit_queue.pop_write(header);
            claimed = claim.is_some();
            claim
        });
        if header.op == OpCode::CloseSession.number() {
            self.service.sessions.global().remove(header.session_id);
            for request in self.commit_queue.remove_session(header.session_id) {
                request.origin.connection.close();
            }
        } else if claimed {
            self.advance(tree, header.session_id);
        } else if is_of_client(&entry) && !self.leads_client(header.session_id) {
            self.service.connections.supersede(header.session_id);
        }
        Ok(())
    }

    /// Returns true if this server leads, and knows that the session's client is connected to it.
    fn leads_client(&self, session: SessionId) -> bool {
        let sessions = self.service.sessions.global();
        let here = self.service.config.server_id();
        self.leading
            && sessions
                .get(session)
                .is_some_and(|session| session.is_known_at(here))
    }

    /// Answers a session's requests up to the first that has to wait.
    fn advance(&mut self, tree: &Tree, session: SessionId) {
        while let Some(request) = self.commit_queue.pop_ready(session) {
            self.applier.answer_pending(tree, &request);
        }
    }

    fn pass_barriers(&mut self, tree: &Tree) {
        while let Some(session) = self.commit_queue.unblock_resumed(tree.last_zxid()) {
            self.advance(tree, session);
        }
    }

    fn synced(&mut self) {
        self.take_requests();
        let service = Arc::clone(&self.service);
        let tree = service.tree();
        self.applier.begin(&tree);
        if let Some(session) = self.commit_queue.unblock_sync() {
            self.advance(&tree, session);
        }
        drop(tree);
        self.applier.finish();
    }

    fn lead(&mut self, term: u64, epoch: u32) {
        let service = Arc::clone(&self.service);
        let mut queue = service.queue.lock();
        let tree = LazyTree::new(&service.tree);
        let rules = queue.rules().clone();
        let (preparer, mode) = if service.is_member() {
            // What was proposed before is in force or forgotten.
            service.roster.forget_proposed();
            let preparer = Preparer::after(Zxid::new(epoch, 0), tree.get(), rules);
            (preparer.of(Arc::clone(&service.roster)), Mode::Leading)
        } else {
            (Preparer::new(tree.get(), rules), Mode::Standalone)
        };
        let preparer = preparer.counting(Arc::clone(&service.quota_refusals));
        let preparer = Box::new(preparer);
        let Some(early) = queue.begin(term, QueueRole::Leading { epoch, preparer }) else {
            return;
        };
        self.leading = true;
        self.has_role = true;
        self.applier.compare_digests();
        let mut sessions = service.sessions.global();
        sessions.take_over(tree.get().sessions(), service.now());
        drop(sessions);
        service.close_orphans(&mut queue, &tree);
        self.requeue_pending(&mut queue, &tree);
        for (link, packet) in early {
            service.serve_learner(&mut queue, &tree, link, packet);
        }
        drop(tree);
        service.wake(queue);
        service.serve_as(mode, epoch);
    }

    fn follow(&mut self, term: u64, epoch: u32, link: Link, mode: Mode) {
        let service = Arc::clone(&self.service);
        let mut queue = service.queue.lock();
        let upstream = Upstream::new(link);
        if queue.begin(term, QueueRole::Following(upstream)).is_none() {
            return;
        }
        self.has_role = true;
        self.applier.compare_digests();
        let connections = &service.connections;
        let here = |session| connections.has_session(session);
        let told = service.last_report.load(Relaxed);
        service.sessions.global().hand_over(told, here);
        let tree = LazyTree::new(&service.tree);
        self.requeue_pending(&mut queue, &tree);
        drop(tree);
        service.wake(queue);
        service.serve_as(mode, epoch);
    }

    /// Queues again, for the new role, what clients have waited for since the last one.
    ///
    /// Requests of closed connections are dropped: the client may have looked at another server,
    /// seen that its write was not done, and done it again. The leader that knew where the client
    /// is has gone, and the next one believes the first server that asks. But everything committed
    /// before this role is applied here by now, including any write that the client has made
    /// elsewhere.
    fn requeue_pending(&mut self, queue: &mut RequestQueue, tree: &LazyTree<'_>) {
        let service = Arc::clone(&self.service);
        service.connections.close_if(|c| c.has(Flag::Superseded));
        let mut pending: Vec<PendingRequest> = self.commit_queue.drain().collect();
        // In the order in which they came, as far as the clock tells.
        pending.sort_by_key(|request| (request.origin.received, request.origin.session));
        for request in pending {
            if request.origin.connection.is_over() {
                request.origin.connection.close();
                continue;
            }
            let session = request.origin.session;
            if queue.is_leading()
                && matches!(request.kind, RequestKind::Write { .. })
                && let Some(session) = service.sessions.global().get(session)
            {
                // As after the first write from a learner: what the client has left behind at another
                // server comes too late.
                session.move_to(service.config.server_id());
            }
            let local = service.sessions.is_local(session);
            queue.requeue(tree, request, service.clock.time_of_day(), local);
        }
        let mut resuming: Vec<_> = queue.take_revalidating().into_values().collect();
        resuming.sort_by_key(|(_, origin)| (origin.received, origin.session));
        for (timeout, origin) in resuming {
            if !origin.connection.is_over() {
                service.queue_resume(queue, timeout, origin);
            }
        }
    }

    fn pause(&mut self, handed_over: bool) {
        self.leading = false;
        self.take_requests();
        if !std::mem::take(&mut self.has_role) {
            return;
        }
        let unknown = |request: &PendingRequest| match &request.kind {
            RequestKind::Write { sent, .. } => !handed_over || sent.is_none(),
            // What went in front of it is not sent again.
            RequestKind::Read { op, .. } => *op == OpCode::RecallEnded,
            _ => false,
        };
        self.commit_queue
            .end_role(unknown, |request| request.origin.connection.close());
    }
}

/// Returns true if the session's client has asked for the transaction, at the server where it
/// belongs.
fn is_of_client(entry: &TxnEntry<'_>) -> bool {
    !matches!(
        entry.txn,
        Txn::CreateSession(_) | Txn::Error(ErrorCode::SESSION_MOVED)
    )
}
