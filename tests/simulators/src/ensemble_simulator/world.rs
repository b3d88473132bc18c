//! The simulated world: members, network, clients, and the event queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::fmt::Display;

use fastrand::Rng;
use quorate_proto::Zxid;
use quorate_server::config::Members;
use quorate_server::zab::Membership;
use quorate_simulation::{Checked, Trace};

use super::checker::{Checker, Name, Z, demand, sid};
use super::client::Client;
use super::clock::Clock;
use super::faults::Active;
use super::flaw::Flaw;
use super::history::History;
use super::member::Member;
use super::network::{Lane, Network, WireId};
use super::plan::{Blow, Change, MILLI, Plan, Point, SECOND, Severity};
use super::process_disk::CrashPoint;
use super::reconfig;
use super::service::{Ask, ConnId, Tell};
use super::transcript::Transcript;
use super::{Counts, Micros, Mutant, Outcome};

/// A scheduled event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// The timer of a process fires.
    Wake(usize, u64),
    /// A thread of a process has something to do.
    Call(usize, u64),
    /// A disk job completes.
    Disk(usize, u64),
    /// A log read completes.
    Read(usize, u64),
    /// A local snapshot continues.
    Snapshot(usize, u64),
    /// A stalled applier resumes.
    Apply(usize, u64),
    /// A snapshot transfer continues.
    Tree(usize, u64),
    /// A server checks for expired sessions.
    Sessions(usize, u64),
    /// Traffic from this end arrives on a quorum connection.
    Arrive(WireId, usize),
    /// This end of a connection times out waiting for the other.
    Overdue(WireId, usize),
    /// A vote arrives.
    Vote(usize, usize),
    /// Two members try to connect their election ports.
    Meet(usize, usize),
    /// A client takes a step.
    Client(usize),
    /// A member receives a message from a client.
    Ask(ConnId),
    /// A client receives a message from a member.
    Tell(ConnId),
    /// A member starts.
    Start(usize),
    /// The next fault of the plan.
    Fault(usize),
    /// A fault ends.
    FaultEnds(usize),
    /// All faults heal.
    Heal,
    /// Checks whether the ensemble has recovered.
    Look,
}

/// A client's connection.
#[derive(Debug)]
pub(super) struct Conn {
    pub(super) client: usize,
    pub(super) member: usize,
    pub(super) life: u64,
    pub(super) asks: Lane<Ask>,
    pub(super) tells: Lane<Tell>,
}

/// See the [module](self).
#[derive(Debug)]
pub struct World {
    pub(super) now: Micros,
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    pub(super) mutant: Option<Mutant>,
    queue: BinaryHeap<Reverse<(Micros, u64, Event)>>,
    events: u64,
    pub(super) members: Vec<Member>,
    pub(super) net: Network,
    pub(super) clients: Vec<Client>,
    pub(super) conns: BTreeMap<ConnId, Conn>,
    /// The messages to an operator's clients, which bypass the network.
    pub(super) replies: VecDeque<(ConnId, Tell)>,
    pub(super) next_conn: ConnId,
    pub(super) next_data: u64,
    pub(super) active: BTreeMap<usize, Active>,
    pub(super) ambushes: Vec<(Point, u32, Blow)>,
    /// Pending membership changes.
    pub(super) changes: VecDeque<Change>,
    /// The results of the reconfig requests that have no response yet, by connection and cxid.
    pub(super) requested: BTreeMap<(ConnId, i32), Members>,
    pub(super) checker: Checker,
    pub(super) history: History,
    /// The transcript, if one is being written.
    pub(super) transcript: Option<Transcript>,
    /// The trace of the run.
    pub trace: Trace,
    pub(super) counts: Counts,
    /// When the faults ended.
    pub(super) healed: Option<Micros>,
}

impl World {
    /// Creates the world for a plan, optionally with an injected bug.
    pub fn new(plan: Plan, mut rng: Rng, mutant: Option<Mutant>, trace: Trace) -> Self {
        let count = plan.voters + plan.observers + plan.spares;
        let mut config = Membership::default();
        for index in 0..plan.voters + plan.observers {
            let member = reconfig::member(index, !plan.observes(index), false);
            config.members.servers.insert(sid(index), member);
        }
        // A joining server starts with the existing members and itself.
        let configured = |index| {
            let mut config = config.clone();
            let servers = &mut config.members.servers;
            let own = servers.entry(sid(index));
            own.or_insert_with(|| reconfig::member(index, index % 2 == 0, false));
            config
        };
        // An operator may run a second ensemble.
        let sites = if plan.deployment.is_some() { 2 } else { 1 };
        let known: Vec<Membership> = (0..sites).flat_map(|_| 0..count).map(configured).collect();
        let member = |index| Member {
            index,
            id: sid(index % count),
            zoo_cfg: None,
            reconfig_enabled: None,
            may_reject_lines: false,
            edit_bug: None,
            crash_point: CrashPoint::never(),
            adopted: Vec::new(),
            is_replica: false,
            clock: Clock::new(rng.u64(..1_000_000)),
            disk: Default::default(),
            life: 0,
            process: None,
            paused_until: 0,
            full_until: 0,
            slowness: 1,
            hangs: false,
            failing: false,
            blank: false,
            copy: None,
            intact: None,
            archive: Default::default(),
            interrupted: None,
            configured: known[index].clone(),
        };
        let members = (0..known.len()).map(member).collect();
        let mut world = World {
            now: 0,
            mutant,
            queue: BinaryHeap::new(),
            events: 0,
            members,
            net: Network::new(sites, count, plan.latency),
            clients: (0..plan.clients).map(|_| Client::default()).collect(),
            conns: BTreeMap::new(),
            replies: VecDeque::new(),
            next_conn: 0,
            next_data: 0,
            active: BTreeMap::new(),
            ambushes: Vec::new(),
            checker: Checker::new(config, known),
            requested: BTreeMap::new(),
            changes: VecDeque::new(),
            history: History::default(),
            transcript: None,
            trace,
            counts: Counts::default(),
            healed: None,
            rng,
            plan,
        };
        if world.plan.deployment.is_none() {
            world.begin();
        }
        world
    }

    fn begin(&mut self) {
        self.checker.steady = self.plan.severity == Severity::Steady;
        self.checker.foreign = self.plan.foreign.clone();
        self.trace.note(0, || format!("{:?}", self.plan));
        for member in 0..self.members.len() {
            let start = self.rng.u64(..50 * MILLI);
            self.after(start, Event::Start(member));
        }
        for client in 0..self.clients.len() {
            self.clients[client].reads =
                client > 0 && !self.plan.has_usual_clients() && self.rng.bool();
            self.after(self.plan.thinks, Event::Client(client));
        }
        for fault in 0..self.plan.faults.len() {
            self.at(self.plan.faults[fault].0, Event::Fault(fault));
        }
        self.after(self.plan.trouble, Event::Heal);
    }

    /// Returns the statistics so far.
    pub fn counts(&self) -> Counts {
        Counts {
            leaders: self.checker.leaders.into(),
            writes: self.history.writes,
            reads: self.history.reads,
            ..self.counts
        }
    }

    pub(super) fn into_outcome(self, checked: Checked) -> Outcome {
        Outcome {
            violation: checked.err(),
            counts: self.counts(),
            hash: self.trace.hash(),
            trace: self.trace.into_lines(),
        }
    }

    /// Returns whether the [`Checker`] applies. It assumes one history that only grows, whereas an
    /// operator discards transactions, and lets rival ensembles reuse zxids.
    pub(super) fn has_one_history(&self) -> bool {
        self.plan.deployment.is_none()
    }

    /// Reports an action to the checker, if that applies.
    pub(super) fn check(&mut self, report: impl FnOnce(&mut Checker) -> Checked) -> Checked {
        if self.has_one_history() {
            report(&mut self.checker)
        } else {
            Ok(())
        }
    }

    /// The flaw of all disks, if they have one.
    pub(super) fn flaw(&self) -> Option<Flaw> {
        match self.mutant {
            Some(Mutant::Disk(flaw)) => Some(flaw),
            _ => None,
        }
    }

    /// Adds a line to the trace.
    pub(super) fn note<T: Display>(&mut self, text: impl FnOnce() -> T) {
        self.trace.note(self.now, text);
    }

    /// Returns the arrival time of a message sent now.
    pub(super) fn arrival(&mut self) -> Micros {
        self.now + self.net.delay(&mut self.rng)
    }

    /// Schedules an event.
    pub(super) fn after(&mut self, delay: Micros, event: Event) {
        self.at(self.now + delay, event);
    }

    pub(super) fn at(&mut self, when: Micros, event: Event) {
        // Events that came due while a member was paused are due now.
        self.queue
            .push(Reverse((when.max(self.now), self.events, event)));
        self.events += 1;
    }

    /// Runs to the end.
    pub fn run(&mut self) -> Checked {
        while let Some(Reverse((when, _, event))) = self.queue.pop() {
            self.now = when;
            if event == Event::Look && self.is_well() {
                return self.finish();
            }
            self.happen(event)?;
        }
        Ok(())
    }

    /// Runs the next event that is due by `deadline`. Returns false, at that time, if there is none.
    pub(super) fn step(&mut self, deadline: Micros) -> Checked<bool> {
        match self.queue.peek() {
            Some(&Reverse((when, _, event))) if when <= deadline => {
                self.queue.pop();
                self.now = when;
                self.happen(event).map(|()| true)
            }
            _ => {
                self.now = deadline;
                Ok(false)
            }
        }
    }

    fn happen(&mut self, event: Event) -> Checked {
        match event {
            // The events of a paused process are deferred until it resumes.
            Event::Wake(member, _)
            | Event::Call(member, _)
            | Event::Snapshot(member, _)
            | Event::Apply(member, _)
            | Event::Tree(member, _)
            | Event::Sessions(member, _)
            | Event::Vote(_, member)
                if self.postponed(member, event) => {}
            // The events of a dead process are discarded.
            Event::Wake(member, life)
            | Event::Call(member, life)
            | Event::Disk(member, life)
            | Event::Read(member, life)
            | Event::Apply(member, life)
            | Event::Tree(member, life)
            | Event::Sessions(member, life)
                if !self.members[member].is_up_in(life) => {}
            Event::Wake(member, _) => self.wake(member)?,
            Event::Call(member, _) => self.next_call(member)?,
            Event::Disk(member, _) => self.disk_done(member)?,
            Event::Read(member, _) => self.log_read(member, event),
            Event::Snapshot(member, life) => self.go_on_with_snapshot(member, life, event),
            Event::Apply(member, _) => self.settle(member)?,
            Event::Tree(member, _) => self.go_on_with_tree(member)?,
            Event::Sessions(member, _) => self.check_sessions(member, event)?,
            Event::Arrive(wire, from) => self.arrive(wire, from)?,
            Event::Overdue(wire, end) => self.give_up((wire, end))?,
            Event::Vote(from, to) => self.vote_arrives(from, to)?,
            Event::Meet(a, b) => self.meet(a, b)?,
            Event::Client(client) => self.client_acts(client)?,
            Event::Ask(conn) => self.ask_arrives(conn)?,
            Event::Tell(conn) => self.tell_arrives(conn)?,
            Event::Start(member) => self.start(member)?,
            Event::Fault(fault) => self.strike(fault)?,
            Event::FaultEnds(fault) => self.relent(fault)?,
            Event::Heal => self.heal()?,
            Event::Look => self.still_ill()?,
        }
        Ok(())
    }

    /// Returns whether all members follow one leader, and it has served all clients.
    fn is_well(&self) -> bool {
        let leaders = self.members.iter().filter(|member| member.leads()).count();
        let last = self.checker.committed;
        let mut members = self.members.iter().filter(|m| !self.must_wait(m.index));
        let in_step = members.all(|member| {
            let serves = self.checker.serves(member.index) == Some(self.checker.established);
            let informed = self.checker.is_informed(member.index);
            serves && informed && member.applied() == Some(last)
        });
        let served = |client: &Client| client.content && client.waiting.is_empty();
        leaders == 1 && in_step && self.clients.iter().all(served)
    }

    /// Returns whether a non-member has promised a future epoch. No leader starts an epoch for its
    /// sake, so it waits until one starts for another reason, or until it is added.
    fn must_wait(&self, at: usize) -> bool {
        let members = &self.checker.config().members.servers;
        let promised = self.checker.epochs(at).accepted;
        promised > self.checker.established && !members.contains_key(&sid(at))
    }

    /// Fails if recovery takes too long.
    fn still_ill(&mut self) -> Checked {
        let ill_for = self.now - self.healed.unwrap_or(self.now);
        let members = self.members.iter().map(|member| {
            let at = member.index;
            format!(
                "{}: {:?} serves {:?}, has {} and {:?}, shows {}, knows the members: {}",
                at + 1,
                member.role(),
                self.checker.serves(at),
                Z(self.checker.logged(at)),
                self.checker.epochs(at),
                Z(member.applied().unwrap_or(Zxid(-1))),
                self.checker.is_informed(at)
            )
        });
        demand!(
            "L",
            ill_for < 40 * SECOND,
            "the faults ended long ago: {}, clients {:?}",
            members.collect::<Vec<_>>().join("; "),
            self.clients
        );
        self.after(50 * MILLI, Event::Look);
        Ok(())
    }

    fn finish(&mut self) -> Checked {
        let committed = self.checker.committed;
        let members = self.members.iter();
        let members = members.filter(|member| !self.must_wait(member.index));
        let running = members.filter_map(|member| Some((member.index, member.process.as_ref()?)));
        let trees = running.map(|(at, process)| (at, process.service.tree()));
        let trees: Vec<_> = trees.collect();
        for (at, tree) in &trees {
            let who = Name(*at);
            demand!(
                "S13",
                tree.digest().digest == self.checker.chain.digest(committed)
                    && super::model::dump(tree) == super::model::dump(&trees[0].1),
                "{who} has another tree than member 1 in the end"
            );
            demand!(
                "C2",
                tree.orphaning_sessions().is_empty(),
                "{who} has ephemerals without a session"
            );
        }
        drop(trees);
        for at in 0..self.members.len() {
            self.check_disk(at)?;
        }
        self.history.check(&self.checker.chain, committed)
    }

    /// Returns the established leader, if there is one.
    pub(super) fn leader(&self) -> Option<usize> {
        let newest = |member: &&Member| self.checker.serves(member.index);
        let leaders = self.members.iter().filter(|member| member.leads());
        leaders.max_by_key(newest).map(|member| member.index)
    }

    /// Requests a leadership transfer, if there is a leader.
    pub(super) fn hand_over(&mut self) -> Checked {
        let Some(at) = self.leader() else {
            return Ok(());
        };
        self.using(at, |member, around| member.hand_over(around, None))
    }
}
