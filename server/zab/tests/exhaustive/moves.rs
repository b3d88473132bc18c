//! What may happen next in a world.

use zab::Role;

use crate::network::{Channel, Sid, Traffic};
use crate::scenario::{Delays, Elections, Timing, Voting};
use crate::server::{Event, Status};
use crate::world::{Context, World};

/// One transition of the search.
#[derive(Clone, Copy)]
pub(crate) enum Move {
    /// The oldest message of a channel arrives.
    Deliver(Channel),
    /// The next vote, and those behind it, are delayed.
    Stall(Channel),
    Start(Sid),
    /// Two LOOKING servers are appointed as a leader and its first follower.
    Elect {
        leader: Sid,
        follower: Sid,
    },
    /// An event that needs no budget.
    Step(Sid, Event),
    /// A request of a client or an operator.
    Request(Sid, Event),
    Fault(Sid, Event),
}

/// Returns the moves that are possible in a world, always in the same order.
pub(crate) fn enabled(world: &World, cx: &Context) -> Vec<Move> {
    let mut moves = Moves {
        world,
        cx,
        list: Vec::with_capacity(32),
    };
    match cx.elections {
        Elections::Appointed { last_epoch } => moves.add_with_appointments(last_epoch),
        Elections::Real(voting) => moves.add_with_votes(voting),
    }
    moves.list
}

struct Moves<'a> {
    world: &'a World,
    cx: &'a Context,
    list: Vec<Move>,
}

impl<'a> Moves<'a> {
    fn add_with_appointments(&mut self, last_epoch: u32) {
        self.add_packets_and_fsyncs();
        for leader in Sid::ALL {
            for follower in leader.others() {
                self.add_appointment(leader, follower, last_epoch);
            }
            let is_deserted = self.status(leader).role == Some(Role::Leading)
                && !self.has_connected_follower(leader);
            self.add_if(is_deserted, Move::Step(leader, Event::Timeout));
        }
        self.add_requests();
        self.add_faults();
    }

    fn add_with_votes(&mut self, voting: Voting) {
        let is_disturbed_anytime = voting.disturbances == Timing::Anytime;
        self.add_packets_and_fsyncs();
        if !self.list.is_empty() {
            self.list.truncate(1);
            if is_disturbed_anytime {
                self.add_faults();
            }
            return;
        }
        let is_quiet = self.due_votes().next().is_none();
        self.add_votes(voting.delays);
        self.add_timers_and_starts(voting, is_quiet);
        if is_quiet || is_disturbed_anytime {
            self.add_requests();
            self.add_faults();
        }
    }

    /// Adds the progress of disks and quorum connections. An end of a connection may find it closed
    /// before it has read everything, which loses the rest.
    fn add_packets_and_fsyncs(&mut self) {
        let network = &self.world.network;
        for sid in Sid::ALL {
            let has_pending_write = self.status(sid).has_pending_write;
            self.add_if(has_pending_write, Move::Step(sid, Event::Fsync));
        }
        for (channel, _) in network.deliverable() {
            self.add_if(channel.traffic != Traffic::Votes, Move::Deliver(channel));
        }
        for sid in Sid::ALL {
            for channel in Channel::of_packets_to(sid) {
                let is_half_open = network.is_open(channel) && !network.is_intact(channel);
                self.add_if(is_half_open, Move::Step(sid, Event::Closed(channel)));
            }
        }
    }

    fn add_votes(&mut self, delays: Delays) {
        let network = &self.world.network;
        let next = self.due_votes().next();
        for (channel, _) in network.deliverable() {
            let is_next = delays == Delays::All || next == Some(channel);
            self.add_if(
                is_next || network.is_stalled(channel),
                Move::Deliver(channel),
            );
        }
        if self.world.budget.delays > 0 {
            self.list.extend(next.map(Move::Stall));
        }
    }

    /// Returns the channels that have a vote and are not stalled.
    fn due_votes(&self) -> impl Iterator<Item = Channel> + use<'a> {
        let network = &self.world.network;
        let channels = network.deliverable().map(|(channel, _)| channel);
        channels.filter(|it| it.traffic == Traffic::Votes && !network.is_stalled(*it))
    }

    /// A role that does not serve although nothing is pending can only time out. That is no fault.
    fn add_timers_and_starts(&mut self, voting: Voting, is_quiet: bool) {
        for sid in Sid::ALL {
            let server = self.status(sid);
            let is_deserted = server.leader == Some(sid) && !self.has_connected_follower(sid);
            let is_stuck = server.leader.is_some() && (!server.is_serving || is_deserted);
            let may_end_wait = voting.may_restart_wait_expire || !server.awaits_reports;
            self.add_if(
                server.is_waiting && may_end_wait,
                Move::Step(sid, Event::EndOfWait),
            );
            self.add_if(is_quiet && is_stuck, Move::Step(sid, Event::Timeout));
            self.add_if(server.may_start, Move::Start(sid));
        }
    }

    /// Stands in for the election. Any server with data may try to lead, however old its history is,
    /// so only the abstention of a server without data is assumed (spec: election, section 5.1).
    fn add_appointment(&mut self, leader: Sid, follower: Sid, last_epoch: u32) {
        let candidate = self.status(leader);
        let voter = self.status(follower);
        let third = self.status(leader.third(follower));
        if !is_idle(voter) {
            return;
        }
        let is_empty = voter.current_epoch == 0;
        if candidate.role == Some(Role::Leading) {
            let is_in_bounds = voter.accepted_epoch <= candidate.accepted_epoch
                || voter.accepted_epoch < last_epoch;
            let is_elected = !is_empty || third.leader == Some(leader);
            let event = Event::Appointment {
                leader,
                has_abstained: is_empty,
            };
            self.add_if(is_in_bounds && is_elected, Move::Step(follower, event));
        } else if is_idle(candidate) && candidate.is_voter && candidate.current_epoch != 0 {
            let is_in_bounds = candidate.accepted_epoch.max(voter.accepted_epoch) < last_epoch;
            let rank = |server: &Status| (server.current_epoch, server.last_zxid);
            let is_newest = is_idle(third) && rank(candidate) >= rank(third);
            let has_snapshot = voter.last_zxid.0 > 0 && candidate.last_zxid >= voter.last_zxid;
            let may_vote = !is_empty || is_newest || has_snapshot;
            self.add_if(is_in_bounds && may_vote, Move::Elect { leader, follower });
        }
    }

    fn add_requests(&mut self) {
        let budget = self.world.budget;
        let may_sync = budget.syncs > 0 && !self.world.witness.has_pending_sync();
        for sid in Sid::ALL {
            let server = self.status(sid);
            let request = |event| Move::Request(sid, event);
            self.add_if(may_sync && server.is_serving, request(Event::Sync));
            if !server.accepts_writes {
                continue;
            }
            self.add_if(budget.writes > 0, request(Event::Write));
            self.add_if(budget.sessions > 0, request(Event::Session));
            self.add_if(budget.transfers > 0, request(Event::Transfer));
            for observer in Sid::ALL {
                self.add_if(budget.reconfigs > 0, request(Event::Reconfig { observer }));
            }
        }
    }

    fn add_faults(&mut self) {
        let budget = self.world.budget;
        if budget.faults == 0 {
            return;
        }
        for sid in Sid::ALL {
            let server = self.status(sid);
            let fault = |event| Move::Fault(sid, event);
            let is_leading = server.leader == Some(sid) && self.has_connected_follower(sid);
            self.add_if(!server.may_start, fault(Event::PowerFailure));
            self.add_if(budget.lost_disks > 0, fault(Event::DiskLoss));
            self.add_if(is_leading, fault(Event::Timeout));
            for channel in Channel::of_packets_to(sid) {
                let is_intact = self.world.network.is_intact(channel);
                self.add_if(is_intact, fault(Event::Closed(channel)));
            }
        }
    }

    fn has_connected_follower(&self, leader: Sid) -> bool {
        let from = |follower| Channel::new(Traffic::ToLeader, follower, leader);
        let channels = leader.others().map(from);
        channels.iter().any(|it| self.world.network.is_intact(*it))
    }

    fn status(&self, sid: Sid) -> &'a Status {
        self.world.status(sid, self.cx)
    }

    fn add_if(&mut self, condition: bool, candidate: Move) {
        if condition {
            self.list.push(candidate);
        }
    }
}

/// Returns whether a server could vote. It does so only once its history is durable.
fn is_idle(server: &Status) -> bool {
    server.role == Some(Role::Looking) && !server.has_pending_write
}
