//! A model of Zab as the services see it: leaders, links and commits, without the protocol's
//! messages.

use bytes::Bytes;
use quorate_proto::jute::Decode as _;
use quorate_proto::{OpCode, SessionId, TxnEntry};
use quorate_server::zab::{Entry, Features, Input, Link, Packet, PacketSource, Request};

use super::state::{LinkEnds, Message, Proposal, Role, sid};
use super::{Ensemble, Event, Millis};
use crate::faults::Latency;
use crate::messages::Committed;

/// The features of a leader that does not renew the session of a `sync`.
const WITHOUT_RENEWAL: Features = Features(Features::ALL.0 & !4);

impl Ensemble {
    /// Forwards the outputs of a member's service. Returns whether there were any.
    pub(super) fn carry_outgoing(&mut self, at: usize) -> bool {
        let packets = self.members[at].outbound.take_packets();
        let has_proposals = self.members[at].outbound.take_has_proposals();
        let progress = has_proposals || !packets.is_empty();
        for (link, packet) in packets {
            match packet {
                Packet::Request(asked) if asked.op == OpCode::Sync.number() => {
                    self.forward_sync(at, link, asked);
                }
                packet => {
                    if self.interceptor.forwards(at, &packet) {
                        self.send(at, link, Message::Packet(packet));
                    }
                }
            }
        }
        if has_proposals {
            self.propose(at);
        }
        progress
    }

    /// Forwards a `sync` to the leader. Apache leaders do not count it as a session heartbeat.
    fn forward_sync(&mut self, at: usize, link: Link, mut asked: Request) {
        if self.profile.syncs_alone {
            let answer = vec![(PacketSource::Leader(link), Packet::Sync)];
            return self.members[at].service.deliver(answer);
        }
        if !self.profile.counts_syncs {
            asked.session = SessionId(0);
        }
        self.send(at, link, Message::Packet(Packet::Request(asked)));
    }

    pub(super) fn send(&mut self, from: usize, link: Link, message: Message) {
        self.send_in(1, from, link, message);
    }

    /// Sends a message that takes the latency of `hops` messages between servers.
    fn send_in(&mut self, hops: u64, from: usize, link: Link, message: Message) {
        let mut delay = self.delay() + hops * self.profile.latency.peer;
        if self.profile.stalls && self.leader != Some(from) && self.chance(0.1) {
            delay += self.rng.u64(..1_000);
        }
        let Some(ends) = self.links.get_mut(&link) else {
            return;
        };
        let (to, direction) = if from == ends.leader {
            (ends.learner, 0)
        } else {
            (ends.leader, 1)
        };
        let delivered = &mut ends.delivered[direction];
        *delivered = (*delivered).max(self.now + delay);
        let when = *delivered;
        self.at(when, Event::Message(to, link, message));
    }

    pub(super) fn arrives(&mut self, to: usize, link: Link, message: Message) {
        let Some(ends) = self.links.get(&link) else {
            return;
        };
        let source = if to == ends.leader {
            PacketSource::Learner(link)
        } else {
            PacketSource::Leader(link)
        };
        match message {
            Message::Packet(packet) => self.members[to].service.deliver(vec![(source, packet)]),
            Message::Committed(end) => self.give(to, end, self.profile.lag),
        }
        self.settle(to);
    }

    /// Returns the messages between a proposal and its commit. A Quorate follower that is a quorum
    /// with its leader commits without a round trip.
    fn hops_to_commit(&self) -> u64 {
        if self.members.len() <= 3 && self.profile.counts_syncs {
            1
        } else {
            2
        }
    }

    /// Queues a leader's proposals. Those of a deposed leader are dropped.
    fn propose(&mut self, at: usize) {
        let Latency { peer, fsync, .. } = self.profile.latency;
        let hops = self.hops_to_commit();
        while let Some(proposals) = self.members[at].service.take_proposals() {
            for input in proposals {
                match input {
                    Input::Sync { link, .. } if self.profile.syncs_alone => self.synced(at, link),
                    _ if self.leader != Some(at) => {}
                    // Without a commit to wait for, the leader may need a round trip to confirm its role.
                    Input::Sync {
                        link: Some(link), ..
                    } if self.proposed.is_empty() => {
                        self.send_in(2 * hops - 1, at, link, Message::Packet(Packet::Sync));
                    }
                    Input::Sync { link, .. } if self.proposed.is_empty() => self.synced(at, link),
                    Input::Sync { link, .. } => self.proposed.push_back(Proposal::Sync(link)),
                    Input::Propose { entries, .. } => {
                        for mut entry in entries {
                            self.interceptor.proposal(&mut entry);
                            if self.ahead > 0 {
                                set_ahead(&mut entry, self.ahead);
                            }
                            self.proposed.push_back(Proposal::Txn(entry));
                            let delay = self.delay() + hops * peer + fsync;
                            self.commit_due = self.commit_due.max(self.now + delay);
                            self.at(self.commit_due, Event::Commit(self.epoch));
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    fn synced(&mut self, leader: usize, link: Option<Link>) {
        match link {
            // The leader must first learn of the commit.
            Some(link) => {
                let hops = 3 - self.hops_to_commit();
                self.send_in(hops, leader, link, Message::Packet(Packet::Sync));
            }
            None => self.members[leader].service.synced(),
        }
    }

    /// Commits the oldest proposal, and completes the syncs that were waiting for it.
    pub(super) fn commit(&mut self) {
        let Some(leader) = self.leader else {
            return;
        };
        if let Some(Proposal::Txn(entry)) = self.proposed.pop_front() {
            self.committed(entry);
            self.give(leader, self.committed.len(), 0);
            let links: Vec<Link> = self.links.keys().copied().collect();
            for link in links {
                let committed = Message::Committed(self.committed.len());
                self.send_in(self.hops_to_commit() - 1, leader, link, committed);
            }
        }
        while let Some(&Proposal::Sync(link)) = self.proposed.front() {
            self.proposed.pop_front();
            self.synced(leader, link);
        }
        self.settle(leader);
    }

    fn committed(&mut self, entry: Entry) {
        if let Ok(txn) = TxnEntry::from_slice(&entry.bytes) {
            self.truth.apply(&txn.header, &txn.txn, &mut ());
            let now = self.now * 1_000;
            self.trace
                .note(now, || format!("committed: {}", Committed(&txn)));
        }
        self.fresh.push(entry.bytes.clone());
        self.committed.push(entry);
    }

    /// Makes the leader poll its learners for active sessions.
    pub(super) fn ping(&mut self) {
        self.after(self.profile.report, Event::Ping);
        let Some(leader) = self.leader else {
            return;
        };
        let zxid = self.truth.last_zxid();
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            let sessions = Bytes::new();
            let ping = Packet::Ping { zxid, sessions };
            self.send(leader, link, Message::Packet(ping));
        }
    }

    /// Deposes the leader. The next one keeps a random prefix of its proposals, or all of them
    /// after a graceful leadership transfer.
    pub fn depose(&mut self) {
        let Some(leader) = self.leader else {
            return;
        };
        let graceful = self.members[leader].is_healthy() && self.rng.bool();
        if graceful {
            self.members[leader].service.resign();
            self.propose(leader);
        }
        let kept = if graceful {
            self.proposed.len()
        } else {
            self.rng.usize(0..=self.proposed.len())
        };
        let lost = self.proposed.len() - kept;
        self.note(|| {
            format!("no leader: {kept} proposals kept, {lost} lost, graceful: {graceful}")
        });
        for proposal in std::mem::take(&mut self.proposed).into_iter().take(kept) {
            if let Proposal::Txn(entry) = proposal {
                self.committed(entry);
            }
        }
        self.leader = None;
        self.epoch += 1;
        self.links.clear();
        for server in 0..self.members.len() {
            if self.members[server].is_healthy() {
                self.end_role(server);
            }
        }
        self.elect_later();
    }

    pub(super) fn elect_later(&mut self) {
        let (least, most) = self.profile.election;
        let delay = self.rng.u64(least..=most);
        self.after(delay, Event::Elect);
    }

    /// Makes a server notice that it has no leader. Apache servers then close all connections.
    fn end_role(&mut self, server: usize) {
        let member = &mut self.members[server];
        if member.role == Role::Looking {
            return;
        }
        member.role = Role::Looking;
        member.service.pause();
        if !self.profile.keeps_connections {
            self.close_all(server, "because its server lost its leader");
        }
        self.settle(server);
    }

    /// Elects a leader, if there is none.
    pub fn elect(&mut self) {
        let able = (0..self.members.len()).filter(|server| self.members[*server].is_healthy());
        let able: Vec<usize> = able.collect();
        if able.is_empty() || self.leader.is_some() {
            return;
        }
        let leader = able[self.rng.usize(..able.len())];
        self.leader = Some(leader);
        self.profile.counts_syncs ^= self.profile.alternates_leaders;
        // Later epochs are incremented when a leader is deposed.
        self.epoch = self.epoch.max(1);
        let epoch = self.epoch;
        self.note(|| format!("server {leader} leads epoch {epoch}"));
        self.give(leader, self.committed.len(), 0);
        self.members[leader].role = Role::Leading;
        self.members[leader].service.lead(epoch);
        self.settle(leader);
        for server in able {
            self.follow(server);
        }
    }

    /// Makes a server follow the leader, if another server is the leader.
    fn follow(&mut self, learner: usize) {
        let Some(leader) = self.leader.filter(|leader| *leader != learner) else {
            return;
        };
        let link = Link(self.next_link);
        self.next_link += 1;
        let delivered = [self.now; 2];
        let ends = LinkEnds {
            leader,
            learner,
            delivered,
        };
        self.links.insert(link, ends);
        self.members[leader]
            .service
            .learner_joined(link, sid(learner), false);
        self.give(learner, self.committed.len(), self.profile.lag);
        self.members[learner].role = Role::Following(link);
        let features = if self.profile.counts_syncs || self.profile.claims_renewals {
            Features::ALL
        } else {
            WITHOUT_RENEWAL
        };
        self.members[learner]
            .service
            .follow(self.epoch, link, features, false);
        for packet in self.interceptor.follows(learner, &self.committed) {
            self.send(learner, link, Message::Packet(packet));
        }
        self.settle(learner);
    }

    /// Removes a server from the quorum.
    pub(super) fn leaves(&mut self, server: usize) {
        if self.leader == Some(server) {
            return self.depose();
        }
        if let Role::Following(link) = self.members[server].role
            && self.links.remove(&link).is_some()
            && let Some(leader) = self.leader
        {
            self.members[leader].service.learner_left(link);
        }
    }

    /// Partitions a server from its peers. If it `lingers`, it does not notice and keeps serving,
    /// but a follower cannot reach the leader and a leader cannot commit.
    pub fn isolate(&mut self, server: usize, lingers: bool) {
        self.note(|| format!("server {server} is partitioned; keeps serving: {lingers}"));
        self.members[server].cut = true;
        self.leaves(server);
        if !lingers {
            self.end_role(server);
        }
    }

    /// Makes a server refuse or accept new connections.
    pub fn refuse(&mut self, server: usize, refuses: bool) {
        self.note(|| format!("server {server} refuses connections: {refuses}"));
        self.members[server].refuses = refuses;
    }

    /// Makes a server reject or accept credentials, including those of connected clients. At most
    /// one server rejects them at a time.
    pub fn deny(&mut self, server: usize, denies: bool) {
        let is_only = !self.members.iter().any(|member| member.denies);
        self.members[server].denies = denies && is_only;
        if self.members[server].denies {
            self.close_all(server, "because its server's credentials changed");
        }
    }

    /// Ends all faults of a server, except during an outage.
    pub fn repair(&mut self, server: usize) {
        if self.away {
            return;
        }
        self.note(|| format!("server {server} has recovered"));
        self.members[server].refuses = false;
        self.members[server].denies = false;
        if self.members[server].is_healthy() {
            return;
        }
        if self.members[server].up && !self.members[server].usurps {
            self.members[server].cut = false;
            self.end_role(server);
        } else {
            self.close_all(server, "because its server restarts");
            self.restart(server);
        }
        self.follow(server);
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.note(|| "all faults end");
        self.profile = self.profile.calm();
        self.blocked.clear();
        self.congested.clear();
        self.revert(None);
        self.away = false;
        self.ahead = 0;
        for server in 0..self.members.len() {
            self.repair(server);
        }
        if self.leader.is_none() {
            self.after(0, Event::Elect);
        }
    }

    /// Returns whether `server` can fail, because all other servers are healthy.
    pub fn spare(&self, server: usize) -> bool {
        let mut others = self.members.iter().enumerate();
        others.all(|(at, other)| at == server || other.is_healthy())
    }
}

/// Advances the timestamp of a proposal.
fn set_ahead(entry: &mut Entry, ahead: Millis) {
    /// The timestamp follows the session id, the cxid and the zxid.
    const TIME: usize = 20;
    let mut bytes = entry.bytes.to_vec();
    if let Some(time) = bytes[TIME..].first_chunk_mut() {
        *time = (i64::from_be_bytes(*time) + ahead.cast_signed()).to_be_bytes();
    }
    entry.bytes = bytes.into();
}
