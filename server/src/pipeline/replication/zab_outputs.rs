//! The service's interface to the [`MemberDriver`](crate::member::MemberDriver). A standalone
//! server is driven in the same way.
//!
//! Each output of [`QuorumPeer`](crate::zab::QuorumPeer) that concerns the service maps to a
//! method: `Apply` → [`Service::apply`], `Synced` → [`Service::synced`], `Lead` →
//! [`Service::lead`], `Follow` → [`Service::follow`], `Looking` → [`Service::pause`],
//! `LearnerJoined` → [`Service::learner_joined`], `LearnerLeft` → [`Service::learner_left`],
//! `Deliver` → [`Service::deliver`]. They are called in output order, and block only on short-lived
//! locks.

use parking_lot::MutexGuard;

use super::leader_packets;
use super::learner_packets;
use super::session_list::sessions_in;
use crate::clock::millis;
use crate::pipeline::apply::apply_queue::{Job, LearnerRole};
use crate::pipeline::apply::commit_queue::PendingRequest;
use crate::pipeline::clients::connection::{Connection, Flag};
use crate::pipeline::service::Service;
use crate::pipeline::status::Mode;
use crate::pipeline::write::request_queue::RequestQueue;
use crate::tree::Tree;
use crate::zab::{Entry, Features, Input, Link, Membership, Packet, PacketSource, ServerId};

impl Service {
    /// Takes the queued transactions and syncs as ordered inputs for the
    /// [`QuorumPeer`](crate::zab::QuorumPeer), or returns `None` if there are none.
    pub fn take_proposals(&self) -> Option<Vec<Input>> {
        self.take_proposals_from(self.writes.lock())
    }

    /// Like [`Service::take_proposals`], with the queue locked already.
    pub(crate) fn take_proposals_from(
        &self,
        mut queue: MutexGuard<'_, RequestQueue>,
    ) -> Option<Vec<Input>> {
        let proposals = queue.take_proposals()?;
        if self.is_member() {
            self.telemetry.count_proposals(&proposals);
        }
        if queue.wants_applier() {
            self.apply_queue.submit(Job::TakeRequests);
        }
        Some(proposals)
    }

    /// Queues committed transactions for the applier. The caller must then wake the applier or run
    /// it inline, with no lock held.
    pub fn apply(&self, entries: Vec<Entry>) {
        let committed = self.now();
        self.apply_queue.push(Job::Apply { entries, committed });
    }

    /// Queues the completion of the oldest `sync` from this leader's own clients, behind everything
    /// passed to [`Service::apply`].
    pub fn synced(&self) {
        self.apply_queue.push(Job::Synced);
    }

    /// Runs the applier's jobs on this thread, up to and including the first that applies
    /// transactions. Returns false if there were none. For simulators, which spawn no threads.
    pub fn run_applier(&self) -> bool {
        self.apply_queue.run_next()
    }

    /// Returns whether the applier has jobs but no pending wake-up. For simulators.
    pub fn is_applier_forgotten(&self) -> bool {
        self.apply_queue.is_forgotten()
    }

    /// Starts serving as the leader of `epoch`, once all earlier commits are applied.
    pub fn lead(&self, epoch: u32) {
        self.status.set_leader_features(Features::ALL);
        let mut queue = self.writes.lock();
        let term = queue.announce(true);
        self.apply_queue.submit(Job::Lead { term, epoch });
    }

    /// Starts serving as a learner in `epoch`, once all earlier commits are applied. Requests are
    /// forwarded on `link` to a leader with these features.
    pub fn follow(&self, epoch: u32, link: Link, features: Features, observer: bool) {
        let previous = self.status.set_leader_features(features);
        // This precedes the resubmission of their writes, which this leader might not check.
        if !features.extended() || (previous.checks_znodes() && !features.checks_znodes()) {
            self.connections.close_if(|c| c.has(Flag::ReliesOnLeader));
        }
        // The synchronization may have replayed a reconfiguration older than the active one.
        self.apply_queue.submit(Job::ShowConfig);
        let mut queue = self.writes.lock();
        let term = queue.announce(false);
        self.apply_queue.submit(Job::Follow(LearnerRole {
            term,
            epoch,
            link,
            features,
            observer,
        }));
    }

    /// Stops serving. Connections stay open [for a while](Service::disconnect_waiting_clients), and
    /// their requests wait for the next role.
    pub fn pause(&self) {
        self.end_role(false);
    }

    /// Like [`Service::pause`], for a role that may have ended with a leadership transfer.
    pub(crate) fn end_role(&self, handed_over: bool) {
        let mut queue = self.writes.lock();
        queue.pause();
        self.status.pause();
        self.roster.clear();
        self.apply_queue.submit(Job::Pause { handed_over });
    }

    /// Closes the connections with a write that the previous role left in doubt.
    pub(crate) fn fail_writes_in_doubt(&self) {
        self.apply_queue
            .submit(Job::FailPending(PendingRequest::is_write));
    }

    /// Stops accepting requests before a leadership transfer: once [`Service::take_proposals`] has
    /// returned `None`, there will be no more proposals. Returns false, and changes nothing, if the
    /// server is not leading or has already resigned.
    pub fn resign(&self) -> bool {
        let mut queue = self.writes.lock();
        let resigns = queue.resign();
        if resigns {
            self.status.pause();
        }
        resigns
    }

    /// Closes connections that have waited too long for a leader, so that their clients try another
    /// server, and discards pending session revalidations. Unless the server is stopping, a
    /// connection waits for one to three ticks. Call this at each [`Service::next_session_check`].
    pub fn disconnect_waiting_clients(&self) {
        let tick = millis(self.config.tick_time);
        let is_due = || {
            matches!(self.mode(), Mode::Paused(since)
            if self.now() >= since + tick || !self.status.is_running())
        };
        // The second check excludes a role that started before the queue was locked.
        let Some(mut queue) = is_due().then(|| self.writes.lock()).filter(|_| is_due()) else {
            return;
        };
        queue.take_revalidating();
        let last_contact = self.sessions.last_report().max(self.status.last_quorum());
        // The last ping that the leader knows of may be a third of the timeout older than the last
        // contact. Waiting for another third leaves one for the failover.
        let now = self.now();
        let is_early = self.status.leaderless_deadline().is_some_and(|at| now < at);
        let has_time = |timeout| is_early && now < last_contact + u64::from(timeout) / 3;
        self.connections
            .close_if(|c| c.attached().is_some() && !self.may_wait(c, has_time));
        self.apply_queue.submit(Job::FailPending(|request| {
            request.origin.connection.is_over()
        }));
    }

    /// Returns whether a connection stays open without a leader. `has_time` returns whether a
    /// session with the given timeout can wait any longer.
    fn may_wait(&self, connection: &Connection, has_time: impl Fn(u32) -> bool) -> bool {
        if self.config.read_only_mode_enabled && connection.has(Flag::AcceptsReadOnly) {
            // The client must reconnect to enter read-only mode.
            return connection.has(Flag::ReadOnly);
        }
        connection
            .session()
            .is_some_and(|session| has_time(session.timeout()))
            && !connection.has(Flag::Abandoned)
            && self.status.is_running()
    }

    /// Records a member's features, and whether it runs ZooKeeper 3.4. While one does, writes that it
    /// cannot parse are rejected.
    pub(crate) fn note_version(&self, member: ServerId, features: Features, is_3_4: bool) {
        let mut queue = self.writes.lock();
        queue.note_implementation(member, !features.extended());
        let changed = queue.note_version(member, is_3_4);
        drop(queue);
        if changed && is_3_4 {
            tracing::warn!(
                server = %member,
                "member runs ZooKeeper 3.4: rejecting containers, TTL nodes and reconfig until it \
                 is replaced, because it cannot parse their transactions"
            );
        }
    }

    /// Starts accepting requests from a learner.
    pub fn learner_joined(&self, link: Link, sid: ServerId, observer: bool) {
        self.roster.join(link, sid, observer);
    }

    /// Removes a disconnected learner.
    pub fn learner_left(&self, link: Link) {
        self.roster.leave(link);
    }

    /// Handles packets about sessions and requests. See
    /// [`Output::Deliver`](crate::zab::Output::Deliver).
    pub fn deliver(&self, packets: Vec<(PacketSource, Packet)>) {
        let mut packets = packets.into_iter().peekable();
        while let Some((from, packet)) = packets.next() {
            match (from, packet) {
                // No need to defer this: a new leader touches every session when it starts serving.
                (PacketSource::Learner(_), Packet::Ping { sessions, .. }) => {
                    let active = sessions_in(&sessions);
                    self.sessions.table.touch_reported(active, self.now());
                }
                (PacketSource::Learner(link), packet) => {
                    let more = std::iter::from_fn(|| {
                        packets.next_if(|(source, packet)| {
                            *source == from && !matches!(packet, Packet::Ping { .. })
                        })
                    });
                    learner_packets::receive(
                        self,
                        link,
                        std::iter::once(packet).chain(more.map(|(_, packet)| packet)),
                    );
                }
                (PacketSource::Leader(link), packet) => leader_packets::receive(self, link, packet),
            }
        }
    }

    /// Records a proposed ensemble configuration.
    pub fn propose_config(&self, config: Membership) {
        self.roster.propose_config(config);
        self.apply_queue.submit(Job::ShowConfig);
    }

    /// Records that an ensemble configuration has become active.
    pub fn activate(&self, config: Membership) {
        self.roster.activate(config);
        self.apply_queue.submit(Job::ShowConfig);
    }

    /// Replaces the tree after a snapshot transfer or a log truncation. The service must be paused.
    /// Clients are disconnected, because their watches may have missed changes.
    pub fn replace_tree(&self, tree: Tree) {
        self.fail_writes_in_doubt();
        self.database.replace(tree);
        self.show_config();
        self.connections.close_if(|c| c.session().is_some());
    }
}
