//! One state of the whole ensemble, and how a move changes it.

use crate::catalog::Catalog;
use crate::moves::{self, Move};
use crate::network::{Channel, Network, Sid, Traffic};
use crate::properties::{Coverage, Violation, Witness};
use crate::scenario::{Budget, Elections, Scenario, Start};
use crate::server::{Effect, Event, Server, Setup, Status};
use crate::table::Id;

#[derive(Clone, Hash)]
pub(crate) struct World {
    servers: [Id; 3],
    pub(crate) network: Network,
    pub(crate) budget: Budget,
    pub(crate) witness: Witness,
}

/// What all worlds of a search share.
pub(crate) struct Context {
    pub(crate) elections: Elections,
    pub(crate) catalog: Catalog,
    pub(crate) coverage: Coverage,
}

type Outcome = Result<(), Violation>;

impl Context {
    pub(crate) fn new(scenario: &Scenario) -> Context {
        let setup = Setup {
            elections: scenario.elections,
            is_reconfig_enabled: scenario.budget.reconfigs > 0,
        };
        Context {
            elections: scenario.elections,
            catalog: Catalog::new(setup),
            coverage: Coverage::default(),
        }
    }
}

impl World {
    /// Returns the world in which the search starts.
    pub(crate) fn new(scenario: &Scenario, cx: &mut Context) -> Result<World, Violation> {
        let has_served = |sid| matches!(scenario.start, Start::OneHasRestarted(it) if it != sid);
        let server =
            |sid: Sid| Server::new(sid, scenario.disks[sid.index()].clone(), has_served(sid));
        let histories = &mut cx.catalog.values.histories;
        let seen = histories.intern(scenario.committed.clone());
        let mut world = World {
            servers: Sid::ALL.map(|sid| cx.catalog.add(server(sid))),
            network: Network::default(),
            budget: Budget::default(),
            witness: Witness::new(seen),
        };
        if !scenario.committed.is_empty() {
            world.note_empty_quorum(cx);
        }
        let late = usize::from(scenario.start == Start::FirstIsLate);
        for sid in &Sid::ALL[late..] {
            world.start(*sid, cx)?;
        }
        while scenario.start == Start::Serving && !world.is_settled(cx) {
            let first = moves::enabled(&world, cx)[0];
            world.apply(first, cx)?;
        }
        // What has happened so far is no achievement of the search.
        cx.coverage = Coverage::default();
        world.budget = scenario.budget;
        Ok(world)
    }

    fn is_settled(&self, cx: &Context) -> bool {
        let is_ready = |server: &Status| server.is_serving && !server.has_pending_write;
        let are_ready = Sid::ALL.iter().all(|sid| is_ready(self.status(*sid, cx)));
        are_ready && self.network.deliverable().next().is_none()
    }

    pub(crate) fn status<'a>(&self, sid: Sid, cx: &'a Context) -> &'a Status {
        cx.catalog.status(self.servers[sid.index()])
    }

    pub(crate) fn apply(&mut self, chosen: Move, cx: &mut Context) -> Outcome {
        match chosen {
            Move::Deliver(channel) => self.deliver(channel, cx),
            Move::Stall(channel) => {
                self.budget.delays -= 1;
                self.network.stall(channel);
                Ok(())
            }
            Move::Start(sid) => self.start(sid, cx),
            Move::Elect { leader, follower } => {
                let event = Event::Appointment {
                    leader,
                    has_abstained: false,
                };
                self.step(leader, event, cx)?;
                self.step(follower, event, cx)
            }
            Move::Step(sid, event) => self.step(sid, event, cx),
            Move::Request(sid, event) => {
                self.note_request(sid, event);
                self.step(sid, event, cx)
            }
            Move::Fault(sid, event) => {
                self.budget.faults -= 1;
                self.step(sid, event, cx)?;
                if event == Event::DiskLoss {
                    self.budget.lost_disks -= 1;
                    self.note_empty_quorum(cx);
                }
                Ok(())
            }
        }
    }

    fn note_request(&mut self, sid: Sid, request: Event) {
        match request {
            Event::Write => self.budget.writes -= 1,
            Event::Session => self.budget.sessions -= 1,
            Event::Reconfig { .. } => self.budget.reconfigs -= 1,
            Event::Transfer => self.budget.transfers -= 1,
            Event::Sync => {
                self.budget.syncs -= 1;
                self.witness.begin_sync(sid);
            }
            _ => unreachable!("{request:?} is no request"),
        }
    }

    /// Two servers with new disks cannot tell their situation from a first start, so they may found
    /// another ensemble (spec: election, section 10.4).
    fn note_empty_quorum(&mut self, cx: &Context) {
        let is_empty = |sid: &Sid| {
            let server = self.status(*sid, cx);
            server.current_epoch == 0 && !server.was_member
        };
        if Sid::ALL.into_iter().filter(is_empty).count() >= 2 {
            self.witness.allow_fork();
        }
    }

    fn deliver(&mut self, channel: Channel, cx: &mut Context) -> Outcome {
        match self.network.receive(channel) {
            Some(id) => self.step(channel.to, Event::Message(channel, id), cx),
            None => Ok(()),
        }
    }

    /// Lets a server handle an event, checks the properties, and carries out the effects.
    fn step(&mut self, sid: Sid, event: Event, cx: &mut Context) -> Outcome {
        let before = self.servers[sid.index()];
        let step = cx.catalog.step(before, event);
        self.servers[sid.index()] = step.server;
        if event != Event::DiskLoss {
            self.check_data(cx.catalog.status(before), self.status(sid, cx), cx)?;
        }
        let status = cx.catalog.status(step.server);
        self.witness.check_id(status, &mut cx.coverage)?;
        let mut leader = None;
        for effect in step.effects.iter() {
            match *effect {
                Effect::Send(channel, id) => self.send(channel, id, cx.elections),
                Effect::Close(channel) => self.network.close(channel),
                // Connecting runs further steps of this server, so it comes last.
                Effect::Connect(to) => leader = Some(to),
                Effect::Exit => return self.exit(sid, cx),
                Effect::Observe(observation) => {
                    let histories = &cx.catalog.values.histories;
                    let coverage = &mut cx.coverage;
                    self.witness
                        .observe(sid, observation, histories, coverage)?;
                }
            }
        }
        leader.map_or(Ok(()), |leader| self.connect(sid, leader, cx))
    }

    /// Checks the history that a server has after a step, and that of a leader that it has joined.
    fn check_data(&self, before: &Status, after: &Status, cx: &Context) -> Outcome {
        let histories = &cx.catalog.values.histories;
        self.witness.check_adoption(before, after.log, histories)?;
        let has_joined = after.is_serving && !before.is_serving;
        let leader = after.leader.filter(|_| has_joined);
        match leader.map(|leader| self.status(leader, cx)) {
            Some(leader) if leader.is_serving => {
                self.witness.check_adoption(after, leader.log, histories)
            }
            _ => Ok(()),
        }
    }

    fn send(&mut self, channel: Channel, id: Id, elections: Elections) {
        match elections {
            Elections::Real(voting) if channel.traffic == Traffic::Votes => {
                self.network.send_vote(channel, id, voting.votes_in_flight);
            }
            _ => self.network.send(channel, id),
        }
    }

    /// Connects a learner to its leader, which first notices the end of their last connection. The
    /// first packet arrives without delay, since the learner could as well have connected later.
    fn connect(&mut self, learner: Sid, leader: Sid, cx: &mut Context) -> Outcome {
        let channel = Channel::new(Traffic::ToLeader, learner, leader);
        if self.network.is_open(channel) {
            self.step(leader, Event::Closed(channel), cx)?;
        }
        self.network.connect(channel);
        if self.status(leader, cx).role.is_some() {
            self.step(leader, Event::Accepted(learner), cx)?;
        } else {
            self.network.close(channel);
        }
        self.step(learner, Event::Connected, cx)?;
        self.deliver(channel, cx)
    }

    fn start(&mut self, sid: Sid, cx: &mut Context) -> Outcome {
        self.step(sid, Event::Start, cx)?;
        if let Elections::Appointed { .. } = cx.elections {
            return Ok(());
        }
        for other in sid.others() {
            let is_up = self.status(other, cx).role.is_some();
            if is_up {
                let channel = Channel::new(Traffic::Votes, sid, other);
                self.network.connect(channel);
                self.report_reachable(other, sid, cx)?;
            }
            self.report_reachable(sid, other, cx)?;
        }
        Ok(())
    }

    /// Closes the connections of a server whose process has ended.
    fn exit(&mut self, sid: Sid, cx: &mut Context) -> Outcome {
        self.witness.abandon_sync(sid);
        for channel in Channel::of_packets_to(sid) {
            self.network.close(channel);
        }
        if let Elections::Appointed { .. } = cx.elections {
            // A server that is not appointed is as good as down.
            return self.start(sid, cx);
        }
        for other in sid.others() {
            let channel = Channel::new(Traffic::Votes, sid, other);
            self.network.close(channel);
            self.network.close(channel.reverse());
            self.report_reachable(other, sid, cx)?;
        }
        Ok(())
    }

    /// Tells a running server whether it has an election connection to `other`.
    fn report_reachable(&mut self, sid: Sid, other: Sid, cx: &mut Context) -> Outcome {
        if self.status(sid, cx).role.is_none() {
            return Ok(());
        }
        let channel = Channel::new(Traffic::Votes, other, sid);
        let is_connected = self.network.is_open(channel);
        self.step(sid, Event::Reachable(other, is_connected), cx)
    }
}
