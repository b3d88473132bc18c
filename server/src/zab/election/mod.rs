//! Fast leader election (spec: election, sections 4 to 7 and 9).

mod abstention;
mod change;
mod notification;
mod restart;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub use abstention::Abstention;
pub use notification::{BadNotification, Notification};
use quorate_proto::Zxid;

use self::abstention::Evidence;
use self::restart::RestartWait;
use super::{Features, Membership, Millis, Output, Role, ServerId, Settings};
use crate::membership::PeerType;

/// The leader ID in the vote of a non-voter: an observer, or a server in no configuration.
const NOBODY: ServerId = ServerId(i64::MIN);
/// The zxid of a server whose database is missing. It must not vote.
const NO_DATABASE: Zxid = Zxid(-1);
/// The maximum resend interval of an abstaining member, which learns of a new leader only by
/// polling.
const LONGEST_PAUSE_WITHOUT_VOTE: Millis = 1_000;
/// The maximum number of non-voters notified per election. An ensemble has at most 255 servers.
const MAX_NOTIFIED_NONVOTERS: usize = 255;

/// A server's credentials in an election: how recent its durable history is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidacy {
    /// The last transaction in its log; -1 for a missing database.
    pub last_zxid: Zxid,
    /// The epoch of the last leader it followed.
    pub current_epoch: u32,
    /// The last transaction that this member knows to be committed; 0 if it has not served since
    /// startup. A server that lacks it must not lead.
    pub committed: Zxid,
    /// Whether the operator has told a member without a history to initialize a new database.
    pub declared_new: bool,
    /// Whether the member has served since it started. Until then its data may be an older copy.
    pub has_served: bool,
    /// The last committed transaction of a leader that began to synchronize this member.
    pub leader_committed: Option<Zxid>,
}

/// The outcome of a step of the election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The election has finished.
    Elected {
        /// The leader: the member itself, or the one to follow.
        leader: ServerId,
        /// The round in which it was elected.
        round: i64,
        /// Whether the member abstained. If so, it must not count toward the leader's epoch either.
        abstained: bool,
    },
    /// Another server has a newer committed configuration, which the caller must persist. The
    /// election restarts with it, and a wake-up is due.
    Reconfigured(Membership),
}

/// Elects a leader, and responds to other LOOKING servers.
///
/// Outgoing votes are appended as [`Output::Notify`]. An election ends when a quorum agrees. It
/// waits for a better vote ([`Settings::finalize_wait`]) only while a reachable voter has not
/// agreed.
#[derive(Debug)]
pub struct Election {
    id: ServerId,
    adopts_newer_configs: bool,
    interval: (Millis, Millis),
    finalize_wait: Millis,

    committed: Membership,
    /// The last proposed configuration, if it is newer than the committed one.
    proposed: Option<Membership>,
    /// The member's serialized configurations, which are sent with every vote.
    text: Bytes,
    proposed_text: Bytes,
    /// The unreachable or unresponsive voters, and when each was reported.
    unreachable: BTreeMap<ServerId, Millis>,
    /// The voters with an open election connection.
    connected: BTreeSet<ServerId>,
    restart_wait: RestartWait,
    evidence: Evidence,
    /// The versions of proposed configurations that a later epoch has dropped.
    superseded: BTreeSet<Zxid>,
    /// A leader that this member failed to follow, and the time until which it is avoided.
    avoided: Option<(ServerId, Millis)>,

    /// The current round (ZooKeeper's logical clock). It never decreases, and is not persisted.
    round: i64,
    role: Role,
    /// The vote that won the last election.
    elected: Vote,
    /// Voters that have voted for another leader since the member was elected.
    deserters: BTreeSet<ServerId>,
    search: Option<Search>,
}

/// A candidate and its credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Vote {
    leader: ServerId,
    zxid: Zxid,
    round: i64,
    epoch: i64,
}

/// A received vote and the state of its sender.
#[derive(Debug, Clone, Copy)]
struct ReceivedVote {
    vote: Vote,
    state: Role,
    format: i32,
}

#[derive(Debug)]
struct Search {
    candidacy: Candidacy,
    /// The initial vote. Its round is ignored.
    initial: Vote,
    proposal: Vote,
    /// The newest vote of each server in this round, including the member's own.
    votes: BTreeMap<ServerId, ReceivedVote>,
    /// The newest vote of each FOLLOWING or LEADING server, in any round.
    established: BTreeMap<ServerId, ReceivedVote>,
    /// The histories of servers that vote only in the proposed configuration and are not candidates
    /// yet.
    offers: BTreeMap<ServerId, Vote>,
    /// Voters that have reported an empty database. Their votes do not count.
    without_data: BTreeMap<ServerId, Abstention>,
    /// The newest proposed configuration that a voter has reported. The member's own history may
    /// lack it.
    heard: Option<Membership>,
    /// The non-voters that have contacted this member, and the vote last sent to each.
    notified_nonvoters: BTreeMap<ServerId, Vote>,
    /// The voters whose newest notification is LOOKING, in any round, and their votes if those name
    /// an eligible leader.
    looking: BTreeMap<ServerId, Option<Vote>>,
    /// Whether a voter without Quorate's extensions has been LOOKING in this election.
    has_apache_voter: bool,
    started_at: Millis,
    /// The abstentions that were logged: the member, and how many voters it waited for.
    logged: BTreeSet<(ServerId, usize)>,
    /// Whether the reason for a stalled election has been logged.
    is_explained: bool,
    /// The resend interval, which doubles after each resend.
    pause: Millis,
    resend_at: Millis,
    /// The time at which a quorum first agreed on the proposal.
    quorum_at: Option<Millis>,
    /// The time at which the quorum's choice becomes final.
    finalize_at: Option<Millis>,
}

impl Election {
    /// Creates an election that waits for [`Election::start`].
    pub fn new(settings: &Settings, committed: Membership, proposed: Option<Membership>) -> Self {
        let mut election = Election {
            id: settings.id,
            adopts_newer_configs: settings.reconfig,
            interval: settings.notification_interval,
            finalize_wait: settings.finalize_wait,
            committed: Membership::default(),
            proposed: None,
            text: Bytes::new(),
            proposed_text: Bytes::new(),
            unreachable: BTreeMap::new(),
            connected: BTreeSet::new(),
            restart_wait: RestartWait::new(settings),
            evidence: Evidence::default(),
            superseded: BTreeSet::new(),
            avoided: None,
            round: 0,
            role: Role::Looking,
            elected: Vote::NONE,
            deserters: BTreeSet::new(),
            search: None,
        };
        election.set_membership(committed, proposed);
        election
    }

    /// Switches to these configurations.
    pub fn set_membership(&mut self, committed: Membership, proposed: Option<Membership>) {
        self.proposed = proposed.filter(|proposed| proposed.version > committed.version);
        self.text = Bytes::from(committed.to_string());
        let proposed = self.proposed.as_ref().map(Membership::to_string);
        self.proposed_text = Bytes::from(proposed.unwrap_or_default());
        self.superseded
            .retain(|version| *version > committed.version);
        self.committed = committed;
    }

    /// Starts an election.
    pub fn start(
        &mut self,
        now: Millis,
        candidacy: Candidacy,
        out: &mut Vec<Output>,
    ) -> Option<Decision> {
        self.begin(now, candidacy);
        self.wake(now, out)
    }

    /// Stops electing and voting until the next [`Election::start`].
    pub fn stop(&mut self) {
        self.role = Role::Looking;
        self.search = None;
    }

    /// Accepts a leader appointed by its predecessor.
    pub fn appoint(&mut self, leader: ServerId, last_zxid: Zxid, out: &mut Vec<Output>) {
        let vote = Vote {
            leader,
            zxid: last_zxid,
            round: self.round,
            epoch: self.elected.epoch,
        };
        self.finish(vote, out);
    }

    /// Sets the epoch of the current leader. All its followers report this epoch, regardless of how
    /// they found the leader.
    pub fn set_epoch(&mut self, epoch: u32) {
        self.elected.epoch = i64::from(epoch);
    }

    /// Returns whether so many voters are down or vote for another server that this leader cannot
    /// gather a quorum. They may still return.
    pub fn is_deserted(&self) -> bool {
        let is_gone = |sid| self.unreachable.contains_key(&sid) && !self.connected.contains(&sid);
        let loyal = |sid| !self.deserters.contains(&sid) && !is_gone(sid);
        self.role == Role::Leading && !self.is_quorum(loyal)
    }

    /// Handles an election connection that was established, lost or could not be made. A failure
    /// expires quickly, because the server may have restarted.
    ///
    /// A new connection starts with the member's current vote. An earlier vote is never resent: the
    /// receiver would mistake it for the member's current history.
    pub fn reachable(
        &mut self,
        now: Millis,
        sid: ServerId,
        reachable: bool,
        out: &mut Vec<Output>,
    ) -> Option<Decision> {
        if !self.is_voter(sid) {
            // Votes sent on the old connection are lost, and the next connection with this ID may
            // come from another process.
            if let Some(search) = &mut self.search {
                search.notified_nonvoters.remove(&sid);
            }
            return None;
        }
        if reachable {
            self.unreachable.remove(&sid);
            self.connected.insert(sid);
            out.extend(self.current_vote().map(|vote| self.notify(sid, vote)));
        } else {
            self.unreachable.insert(sid, now);
            self.connected.remove(&sid);
        }
        self.conclude(now, out)
    }

    /// Records that a leader timed out, so that the next election does not wait for its vote.
    pub fn leader_fell_silent(&mut self, now: Millis, leader: ServerId) {
        if self.is_voter(leader) {
            self.unreachable.insert(leader, now);
        }
    }

    /// Avoids joining `leader` before `until`, or electing it if there is an alternative. This
    /// member failed to follow it, and the other members may be about to fail as well.
    ///
    /// Votes are small and can cross a network that drops large packets. Without this backoff, each
    /// member in turn would trust the others' votes and retry the same leader.
    pub fn avoid(&mut self, leader: ServerId, until: Millis) {
        self.avoided = Some((leader, until));
    }

    /// Returns when [`Election::wake`] is due.
    pub fn deadline(&self) -> Option<Millis> {
        let search = self.search.as_ref()?;
        let finalize_at = search.finalize_at.unwrap_or(Millis::MAX);
        Some(search.resend_at.min(finalize_at))
    }

    /// Handles expiry of [`Election::deadline`].
    pub fn wake(&mut self, now: Millis, out: &mut Vec<Output>) -> Option<Decision> {
        let abstains = self.abstains();
        let search = self.search.as_mut()?;
        if search.resend_at <= now {
            // A LOOKING Apache server reconnects only after its backoff passes without any
            // notification, so frequent polls would keep it from the other voters.
            let longest = if abstains && !search.has_apache_voter {
                self.interval.1.min(LONGEST_PAUSE_WITHOUT_VOTE)
            } else {
                self.interval.1
            };
            search.resend_at = now + search.pause;
            search.pause = (search.pause * 2).min(longest);
            self.send_proposal(out);
            self.log_abstentions(now);
        }
        self.conclude(now, out)
    }

    /// Handles a vote.
    pub fn receive(
        &mut self,
        now: Millis,
        from: ServerId,
        notification: &Notification,
        out: &mut Vec<Output>,
    ) -> Option<Decision> {
        if let Some(newer) = self.newer_config(from, &notification.config) {
            return Some(self.adopt_config(now, newer));
        }
        self.record_reported_config(from, &notification.proposed, out);
        if !self.is_voter(from) {
            if notification.state == Role::Looking {
                self.notify_nonvoter(from, out);
            }
            return None;
        }
        if self.search.is_some() {
            self.drop_superseded_config(from, notification, out);
            if self.reject_lost_history(from, notification, out) {
                return None;
            }
            return self.record_and_count(now, from, notification, out);
        }
        if self.role != Role::Looking && notification.state == Role::Looking {
            out.push(self.notify(from, self.elected));
        }
        // A vote of any round counts: a voter that has restarted is back in round 1, and one that
        // has joined another leader reports the round of that leader's election.
        if notification.leader == self.id {
            self.deserters.remove(&from);
        } else {
            self.deserters.insert(from);
        }
        None
    }

    /// Starts an election. Votes are sent at the next wake-up, which is due immediately.
    fn begin(&mut self, now: Millis, candidacy: Candidacy) {
        self.round = self.round.saturating_add(1);
        self.role = Role::Looking;
        let initial = self.initial_vote(candidacy);
        self.search = Some(Search {
            candidacy,
            initial,
            proposal: initial,
            votes: BTreeMap::new(),
            established: BTreeMap::new(),
            offers: BTreeMap::new(),
            without_data: BTreeMap::new(),
            heard: None,
            notified_nonvoters: BTreeMap::new(),
            looking: BTreeMap::new(),
            has_apache_voter: false,
            started_at: now,
            logged: BTreeSet::new(),
            is_explained: false,
            pause: self.interval.0,
            resend_at: now,
            quorum_at: None,
            finalize_at: None,
        });
        self.propose(initial);
    }

    /// Returns the member's vote for itself. If it votes only in the proposed configuration, the
    /// vote names no leader and only reports its history.
    fn initial_vote(&self, candidacy: Candidacy) -> Vote {
        if self.is_observer() && !self.is_voter(self.id) {
            return Vote::NONE;
        }
        Vote {
            leader: if self.is_candidate(self.id) {
                self.id
            } else {
                NOBODY
            },
            zxid: candidacy.last_zxid,
            round: 0,
            epoch: i64::from(candidacy.current_epoch),
        }
    }

    /// Sends the current vote to a LOOKING non-voter. While this member is LOOKING too, it never
    /// repeats a vote, or the two would reply to each other forever.
    fn notify_nonvoter(&mut self, to: ServerId, out: &mut Vec<Output>) {
        let Some(mut vote) = self.current_vote() else {
            return;
        };
        vote.round = self.round;
        if let Some(search) = &mut self.search {
            let told = &mut search.notified_nonvoters;
            let has_room = told.len() < MAX_NOTIFIED_NONVOTERS || told.contains_key(&to);
            if !has_room || told.insert(to, vote) == Some(vote) {
                return;
            }
        }
        out.push(self.notify(to, vote));
    }

    /// Returns the member's vote; `None` between the end of a role and the next election.
    fn current_vote(&self) -> Option<Vote> {
        match &self.search {
            Some(search) => Some(self.own_vote(search)),
            None => (self.role != Role::Looking).then_some(self.elected),
        }
    }

    /// Starts a round after `round` with the member's initial vote. Within a round, a vote can only
    /// be replaced by a better one.
    fn start_round_after(&mut self, round: i64, out: &mut Vec<Output>) {
        let Some(search) = &mut self.search else {
            return;
        };
        self.round = self.round.max(round).saturating_add(1);
        search.votes.clear();
        let initial = search.initial;
        self.propose(initial);
        self.send_proposal(out);
    }

    /// Counts the vote of a voter.
    fn count(
        &mut self,
        now: Millis,
        from: ServerId,
        received: ReceivedVote,
        out: &mut Vec<Output>,
    ) -> Option<Decision> {
        let leader = received.vote.leader;
        if received.state == Role::Looking {
            self.take_offer(from, received.vote, out);
        }
        if !self.is_voter(leader) {
            tracing::debug!("ignoring vote from server {from}: candidate {leader} is not a voter");
            return None;
        }
        match received.state {
            Role::Looking => self.count_searching(now, from, received, out),
            Role::Observing => None,
            Role::Following | Role::Leading if self.avoids(leader, now) => None,
            Role::Following | Role::Leading => self.count_established(now, from, received, out),
        }
    }

    /// Counts the vote of another LOOKING server.
    fn count_searching(
        &mut self,
        now: Millis,
        from: ServerId,
        received: ReceivedVote,
        out: &mut Vec<Output>,
    ) -> Option<Decision> {
        let vote = received.vote;
        let avoids = self.avoids(vote.leader, now) && self.has_alternative(vote.leader);
        let search = self.search.as_mut()?;
        if vote.round < self.round {
            let own = self.own_vote(self.search.as_ref()?);
            out.push(self.notify(from, own));
            return None;
        }
        if search.initial.zxid == NO_DATABASE || vote.zxid == NO_DATABASE {
            return None;
        }
        let lacks_committed = vote.zxid < search.candidacy.committed;
        if lacks_committed && vote.beats(&search.initial, &self.committed) {
            search.refuse(&vote);
        }
        let may_lead = !lacks_committed && (!avoids || vote.leader == self.id);
        if vote.round > self.round {
            self.round = vote.round;
            search.votes.clear();
            let better = if may_lead && vote.beats(&search.initial, &self.committed) {
                vote
            } else {
                search.initial
            };
            self.propose(better);
            self.send_proposal(out);
        } else if may_lead && vote.beats(&search.proposal, &self.committed) {
            self.propose(vote);
            self.send_proposal(out);
        }
        let search = self.search.as_mut()?;
        search.votes.insert(from, received);
        // The sender may have missed this member's vote, and would not repeat its own until its
        // resend interval expires.
        if search.proposal.beats(&vote, &self.committed) {
            let own = self.own_vote(self.search.as_ref()?);
            out.push(self.notify(from, own));
        }
        self.conclude(now, out)
    }

    /// Returns whether there may be a quorum without this leader.
    fn has_alternative(&self, leader: ServerId) -> bool {
        self.is_quorum(|sid| sid != leader && !self.unreachable.contains_key(&sid))
    }

    fn avoids(&self, leader: ServerId, now: Millis) -> bool {
        self.avoided
            .is_some_and(|(sid, until)| sid == leader && now < until)
    }

    /// Counts the vote of a FOLLOWING or LEADING server.
    fn count_established(
        &mut self,
        now: Millis,
        from: ServerId,
        received: ReceivedVote,
        out: &mut Vec<Output>,
    ) -> Option<Decision> {
        let clock = self.round;
        let search = self.search.as_mut()?;
        if received.vote.round == clock {
            // Format 0, so that within a round only the leaders are compared.
            let mut without_format = received;
            without_format.format = 0;
            search.votes.insert(from, without_format);
        }
        search.established.insert(from, received);
        let search = self.search.as_ref()?;
        // A LOOKING voter may have lost data, and be waiting for this member's newer history.
        // Joining its candidate would hide that history, and complete the candidate's quorum.
        let is_ahead = search.initial.history() > received.vote.history();
        let counts = |vote: &&ReceivedVote| !is_ahead || vote.state != Role::Looking;
        let in_round = received.vote.round == clock
            && self.is_led(received, |sid| search.votes.get(&sid).filter(counts));
        let is_established = self.is_led(received, |sid| search.established.get(&sid));
        if is_established && received.vote.leader != self.id {
            return Some(self.finish(received.vote, out));
        }
        if !in_round && !is_established {
            return None;
        }
        // This leader may depend on the member's own vote or history.
        if self.voters_to_wait_for(now).is_empty() && !self.abstains() {
            return Some(self.finish(received.vote, out));
        }
        self.conclude(now, out)
    }

    /// Returns whether the leader in `received` is LEADING, and a quorum follows it.
    ///
    /// A leader that has lost its database does not qualify, however many servers still follow it.
    fn is_led<'a>(
        &self,
        received: ReceivedVote,
        vote_of: impl Fn(ServerId) -> Option<&'a ReceivedVote>,
    ) -> bool {
        let leader = received.vote.leader;
        let search = self.search.as_ref();
        let has_data = search.is_some_and(|search| search.initial.zxid != NO_DATABASE);
        let leads = if leader == self.id {
            received.vote.round == self.round && has_data
        } else {
            vote_of(leader).is_some_and(|vote| vote.state == Role::Leading)
        };
        let agrees = |sid| vote_of(sid).is_some_and(|vote| vote.agrees(&received));
        leads && self.is_quorum(agrees)
    }

    /// Ends the election if a quorum agrees and either all other voters agree or the wait has
    /// expired.
    fn conclude(&mut self, now: Millis, out: &mut Vec<Output>) -> Option<Decision> {
        let search = self.search.as_ref()?;
        let proposal = ReceivedVote {
            vote: search.proposal,
            state: Role::Looking,
            format: 0,
        };
        let agrees = |sid| search.votes.get(&sid).is_some_and(|v| v.agrees(&proposal));
        let leader = search.proposal.leader;
        let may_lead = self.is_voter(leader) && !(leader == self.id && self.abstains());
        if !may_lead || !self.is_quorum(agrees) {
            let search = self.search.as_mut()?;
            (search.quorum_at, search.finalize_at) = (None, None);
            return None;
        }
        let quorum_at = search.quorum_at.unwrap_or(now);
        let is_settled = |sid: &ServerId| agrees(*sid) || self.is_down(*sid, now);
        let better_vote_by = if self.voters().iter().all(is_settled) {
            now
        } else {
            quorum_at + self.finalize_wait
        };
        let awaited = self.voters_to_wait_for(quorum_at);
        if search.quorum_at.is_none() {
            // Sending reconnects, which shows promptly whether these voters are down.
            let own = self.own_vote(search);
            let unconnected = awaited
                .iter()
                .filter(|sid| self.unreachable.contains_key(sid));
            out.extend(unconnected.map(|sid| self.notify(*sid, own)));
        }
        let finalize_at = better_vote_by.max(self.restart_deadline(now, &awaited));
        if finalize_at <= now {
            return Some(self.finish(proposal.vote, out));
        }
        let search = self.search.as_mut()?;
        (search.quorum_at, search.finalize_at) = (Some(quorum_at), Some(finalize_at));
        None
    }

    /// Returns whether a voter was found unreachable shortly before `time`, or after it.
    fn is_down(&self, sid: ServerId, time: Millis) -> bool {
        let reported = self.unreachable.get(&sid);
        reported.is_some_and(|at| time < at + self.finalize_wait)
    }

    /// Ends the election. Notifies the non-voters that have contacted this member, and a candidate
    /// that may be waiting for it because of its last vote.
    fn finish(&mut self, vote: Vote, out: &mut Vec<Output>) -> Decision {
        assert!(
            !self.abstains() || vote.leader != self.id,
            "a member without data elects itself while it abstains"
        );
        // The quorum that elected the leader can also begin its epoch without this member, unless
        // a proposed configuration requires a second quorum.
        let abstained = self.abstains() && self.pending().next().is_none();
        let search = self.search.take();
        self.role = if vote.leader == self.id {
            Role::Leading
        } else if self.is_observer() {
            Role::Observing
        } else {
            Role::Following
        };
        self.round = self.round.max(vote.round);
        self.elected = vote;
        self.deserters.clear();
        let abandoned = search.as_ref().map(|search| search.proposal.leader);
        let abandoned = abandoned.filter(|sid| ![self.id, vote.leader].contains(sid));
        if let Some(candidate) = abandoned.filter(|sid| self.is_voter(*sid)) {
            out.push(self.notify(candidate, vote));
        }
        let told = search.map(|search| search.notified_nonvoters);
        for sid in told.unwrap_or_default().into_keys() {
            self.notify_nonvoter(sid, out);
        }
        Decision::Elected {
            leader: vote.leader,
            round: vote.round,
            abstained,
        }
    }

    /// Votes for `vote` in the current round, or for the nominee of a proposed configuration.
    fn propose(&mut self, vote: Vote) {
        let vote = self.newest_reported(vote);
        let nominee = self.nominee(&vote);
        let round = nominee.map_or(self.round, |nominee| nominee.round.max(self.round));
        let proposal = Vote {
            round,
            ..nominee.unwrap_or(vote)
        };
        let has_vote = self.is_voter(self.id) && self.is_voter(proposal.leader);
        let Some(search) = &mut self.search else {
            return;
        };
        if round > std::mem::replace(&mut self.round, round) {
            search.votes.clear();
        }
        search.proposal = proposal;
        (search.quorum_at, search.finalize_at) = (None, None);
        search.votes.remove(&self.id);
        let votes = has_vote && !self.abstains();
        if let Some(search) = self.search.as_mut().filter(|_| votes) {
            let own = ReceivedVote {
                vote: proposal,
                state: Role::Looking,
                format: 0,
            };
            search.votes.insert(self.id, own);
        }
    }

    fn send_proposal(&self, out: &mut Vec<Output>) {
        let Some(search) = &self.search else {
            return;
        };
        let own = self.own_vote(search);
        let others = self.voters().into_iter().filter(|sid| *sid != self.id);
        out.extend(others.map(|sid| self.notify(sid, own)));
    }

    fn notify(&self, to: ServerId, vote: Vote) -> Output {
        // The receiver would mistake a stale vote for the current history, which can lose committed
        // writes.
        assert!(
            self.role != Role::Looking || self.search.is_some() && vote.round == self.round,
            "a LOOKING vote of round {} is sent outside of its election",
            vote.round
        );
        Output::Notify {
            to,
            notification: Notification {
                state: self.role,
                leader: vote.leader,
                zxid: vote.zxid,
                round: vote.round,
                epoch: vote.epoch,
                format: 2,
                config: self.text.clone(),
                proposed: self.proposed_text.clone(),
                features: Features::ALL,
                awaited: self.awaited(),
            },
        }
    }

    /// Returns the committed configuration and all proposed ones.
    fn configs(&self) -> impl Iterator<Item = &Membership> {
        [&self.committed].into_iter().chain(self.pending())
    }

    /// Returns the proposed configurations.
    fn pending(&self) -> impl Iterator<Item = &Membership> {
        let heard = self.search.iter().flat_map(|search| &search.heard);
        self.proposed.iter().chain(heard)
    }

    fn voters(&self) -> BTreeSet<ServerId> {
        self.configs()
            .flat_map(|config| config.members.voters())
            .map(|(sid, _)| sid)
            .collect()
    }

    /// Returns whether the member is an observer. One that is in no configuration is not.
    fn is_observer(&self) -> bool {
        let own = self.committed.members.servers.get(&self.id);
        own.is_some_and(|member| member.role == PeerType::Observer)
    }

    fn is_voter(&self, sid: ServerId) -> bool {
        self.configs().any(|config| config.is_voter(sid))
    }

    /// Returns whether a server may vote for itself. A server that votes only in the proposed
    /// configuration may not: members unaware of that configuration would not follow it, and they
    /// may be needed for the quorum.
    fn is_candidate(&self, sid: ServerId) -> bool {
        self.committed.is_voter(sid)
    }

    /// Returns whether the voters matching `acks` are a quorum of the committed configuration.
    /// Voters of the proposed configuration may not know of it yet; the elected leader needs both
    /// quorums to become active.
    fn is_quorum(&self, acks: impl Fn(ServerId) -> bool) -> bool {
        self.committed.is_quorum(acks)
    }
}

impl Search {
    /// Logs a rejected vote for a server that lacks transactions known to be committed.
    ///
    /// Some Apache ZooKeeper versions persist a new epoch before its history. If such a server
    /// stops in between, it appears to have the newest history.
    fn refuse(&mut self, vote: &Vote) {
        if !std::mem::replace(&mut self.is_explained, true) {
            tracing::error!(
                server = %vote.leader,
                its_last = %vote.zxid,
                committed = %self.candidacy.committed,
                "rejected an election candidate that lacks committed transactions; waiting for \
                 another candidate. If no other server has the data, remove the candidate's \
                 version-2 directory and restart it"
            );
        }
    }
}

impl Vote {
    /// The vote of an observer.
    const NONE: Vote = Vote {
        leader: NOBODY,
        zxid: Zxid::MIN,
        round: 0,
        epoch: i64::MIN,
    };

    /// Returns the candidate's history, in a form that orders newer histories last.
    fn history(&self) -> (i64, Zxid) {
        (self.epoch, self.zxid)
    }

    /// Returns whether this vote is better than `other`. A server with zero weight cannot lead.
    ///
    /// ```text
    /// server   history              current epoch
    /// 1        1.1 1.2 1.3 1.4      1
    /// 2        1.1 1.2 1.3          2
    /// 3        1.1 1.2 1.3          2    wins: as new as 2, and the larger id
    /// ```
    ///
    /// Server 1 has the longest history, but a quorum started epoch 2 without 1.4. That transaction
    /// was never committed and is dropped.
    fn beats(&self, other: &Vote, config: &Membership) -> bool {
        let rank = |vote: &Vote| (vote.history(), vote.leader);
        config.members.weight(self.leader) != 0 && rank(self) > rank(other)
    }
}

impl ReceivedVote {
    /// Returns whether two votes are equivalent. Servers that have a leader agree if the leader and
    /// its epoch match, regardless of the votes that elected it.
    fn agrees(&self, other: &ReceivedVote) -> bool {
        if self.state == Role::Looking || other.state == Role::Looking {
            return self.vote == other.vote;
        }
        let same_leader = self.vote.leader == other.vote.leader;
        let comparable = (self.format > 0) == (other.format > 0);
        same_leader && (!comparable || self.vote.epoch == other.vote.epoch)
    }
}

impl From<&Notification> for ReceivedVote {
    fn from(notification: &Notification) -> ReceivedVote {
        ReceivedVote {
            vote: Vote {
                leader: notification.leader,
                zxid: notification.zxid,
                round: notification.round,
                epoch: notification.epoch,
            },
            state: notification.state,
            format: notification.format,
        }
    }
}
