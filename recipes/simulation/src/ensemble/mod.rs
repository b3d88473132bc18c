//! An ensemble of production request pipelines, without sockets, threads or disks.
//!
//! Each server is a real [`Service`](quorate_server::pipeline::Service), and each connection ends
//! in a real [`ConnectionDriver`]. Everything around them is simulated: the network between clients
//! and servers (`network`), and Zab (`quorum`), which carries packets between members and commits
//! the leader's proposals. Followers lag, leader changes keep or drop uncommitted proposals,
//! servers crash or are partitioned, and connections drop before or after a request takes effect.
//!
//! Apache-specific behaviour is emulated by rewriting bytes, packets or connections in transit.

mod connections;
mod full_listings;
pub mod interceptor;
mod members;
mod mistakes;
mod network;
mod old_watches;
mod operators;
mod outstanding;
mod quorum;
mod srvr;
mod stall;
mod state;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Waker;

use bytes::Bytes;
use quorate_proto::{Perms, SessionId, Zxid};
use quorate_server::pipeline::connection_driver::ConnectionDriver;
use quorate_server::tree::Tree;
use quorate_server::zab::{Entry, Link};

pub use self::interceptor::ConnId;
use self::interceptor::Interceptor;
use self::state::{LinkEnds, Member, Message, Mistake, Proposal};
use super::executor::ProcessId;
pub use super::faults::Millis;
use super::faults::{Component, FaultProfile};
use crate::Trace;
use crate::messages::Replies;

/// The start of 2026, in milliseconds since the Unix epoch.
const EPOCH: u64 = 1_767_225_600_000;

/// A scheduled event.
#[derive(Debug)]
pub enum Event {
    /// Bytes arrive at a server.
    Up(ConnId, Bytes),
    /// The client has closed the connection.
    UpEnds(ConnId),
    /// Bytes arrive at a client.
    Down(ConnId, Bytes),
    /// The server has closed the connection.
    DownEnds(ConnId),
    /// A message arrives at a member.
    Message(usize, Link, Message),
    /// The oldest proposal of an epoch is committed.
    Commit(u32),
    /// A member's applier runs.
    Apply(usize),
    /// Members check for expired sessions and for clients that have waited too long.
    Check,
    /// The leader polls its learners for active sessions.
    Ping,
    /// Empty containers are removed.
    RemoveContainers,
    /// Operators check whether their changes have been reverted.
    Revert,
    /// A leader is elected.
    Elect,
    /// An event for the run's event loop.
    Outside(Outside),
}

/// An event that the run's event loop handles, rather than the ensemble.
#[derive(Debug, Clone, Copy)]
pub enum Outside {
    /// A fault starts.
    Fault(usize),
    /// A fault ends.
    FaultEnds(usize),
    /// The failed process in this slot is restarted.
    Restart(usize),
    /// All faults end.
    Heal,
}

/// Both ends of a connection.
#[derive(Debug)]
pub struct Conn {
    process: ProcessId,
    server: usize,
    /// The arrival time of the last data sent, upstream and downstream. Later data never overtakes
    /// it.
    delivered: [Millis; 2],
    /// The client's receive buffer.
    pub inbox: VecDeque<u8>,
    /// Whether the client's end is at EOF.
    pub ended: bool,
    /// The waker of a pending read.
    pub reader: Option<Waker>,
    /// The server's end, while it is open.
    exchange: Option<ConnectionDriver>,
    /// The server's receive buffer.
    unread: Vec<u8>,
    outstanding: outstanding::Outstanding,
    /// Whether the client has closed its end.
    finished: bool,
    /// Whether data in flight to the client is discarded.
    reset: bool,
    /// Whether the client has lost the connection without the server noticing.
    half_open: bool,
    session: SessionId,
}

/// The simulated servers and network; see the [module documentation](self).
pub struct Ensemble {
    /// The source of all random choices.
    pub rng: fastrand::Rng,
    /// The trace of the run.
    pub trace: Trace,
    /// The current background behaviour.
    pub profile: FaultProfile,
    now: Millis,
    /// The current time, shared with the services.
    clock: Arc<AtomicU64>,
    queue: BTreeMap<(Millis, u64), Event>,
    events: u64,
    stalled: Option<Component>,
    /// The events that wait for the stalled component, with their keys in `queue`.
    postponed: BTreeMap<(Millis, u64), Event>,
    members: Vec<Member>,
    /// The connections, by id.
    pub conns: BTreeMap<ConnId, Conn>,
    next_conn: ConnId,
    leader: Option<usize>,
    epoch: u32,
    links: BTreeMap<Link, LinkEnds>,
    next_link: u64,
    proposed: VecDeque<Proposal>,
    commit_due: Millis,
    committed: Vec<Entry>,
    /// The committed state.
    pub truth: Tree,
    /// Committed transactions that the scenario has not checked yet.
    pub fresh: Vec<Bytes>,
    /// The processes that have finished.
    pub through: BTreeSet<ProcessId>,
    /// Until when traffic between a process and a server is blocked, upstream and downstream.
    blocked: BTreeMap<(ProcessId, usize), [Millis; 2]>,
    /// When the data that a block has delayed arrives from each process, even after healing.
    pub(crate) delayed_until: BTreeMap<ProcessId, Millis>,
    /// Bandwidth limits by process, in bytes per millisecond.
    congested: BTreeMap<ProcessId, usize>,
    /// Operator errors so far, including reverted ones.
    mistakes: Vec<Mistake>,
    /// The permissions that operators have left on znodes, each with the last zxid before that.
    imposed: Vec<(Zxid, Perms)>,
    /// All servers are down.
    away: bool,
    /// How far all clocks are ahead.
    ahead: Millis,
    pub(crate) interceptor: Box<dyn Interceptor>,
}

impl Ensemble {
    /// Creates an ensemble of `servers` servers without a leader.
    pub fn new(servers: usize, rng: fastrand::Rng, profile: FaultProfile, trace: Trace) -> Self {
        let clock = Arc::<AtomicU64>::default();
        let member = |at| Member::new(at, &profile, &clock, Tree::new());
        let mut ensemble = Ensemble {
            rng,
            trace,
            now: 0,
            members: (0..servers).map(member).collect(),
            profile,
            clock,
            queue: BTreeMap::new(),
            events: 0,
            stalled: None,
            postponed: BTreeMap::new(),
            conns: BTreeMap::new(),
            next_conn: 1,
            leader: None,
            epoch: 0,
            links: BTreeMap::new(),
            next_link: 1,
            proposed: VecDeque::new(),
            commit_due: 0,
            committed: Vec::new(),
            truth: Tree::new(),
            fresh: Vec::new(),
            through: BTreeSet::new(),
            blocked: BTreeMap::new(),
            delayed_until: BTreeMap::new(),
            congested: BTreeMap::new(),
            mistakes: Vec::new(),
            imposed: Vec::new(),
            away: false,
            ahead: 0,
            interceptor: Box::new(()),
        };
        ensemble.after(0, Event::Check);
        ensemble.after(0, Event::Ping);
        ensemble.after(0, Event::RemoveContainers);
        ensemble
    }

    /// Returns the time.
    pub fn now(&self) -> Millis {
        self.now
    }

    /// Sets the time.
    pub fn set_time(&mut self, now: Millis) {
        self.now = now;
        self.clock.store(now, Relaxed);
    }

    /// Adds a line to the trace.
    pub fn note<T: std::fmt::Display>(&mut self, text: impl FnOnce() -> T) {
        self.trace.note(self.now * 1_000, text);
    }

    /// Schedules an event after `delay`.
    pub fn after(&mut self, delay: Millis, event: Event) {
        self.at(self.now + delay, event);
    }

    fn at(&mut self, when: Millis, event: Event) {
        self.queue.insert((when, self.events), event);
        self.events += 1;
    }

    /// Returns the time of the next event.
    pub fn next(&self) -> Option<Millis> {
        self.queue.keys().next().map(|(when, _)| *when)
    }

    /// Processes the next event that is due, if any. Returns it if the caller has to handle it.
    pub fn step(&mut self) -> Option<Option<Outside>> {
        let first = self.queue.first_entry()?;
        if first.key().0 > self.now {
            return None;
        }
        let (key, event) = first.remove_entry();
        if self.is_postponed(&event) {
            self.postponed.insert(key, event);
            return Some(None);
        }
        Some(self.happen(event))
    }

    fn happen(&mut self, event: Event) -> Option<Outside> {
        match event {
            Event::Outside(outside) => return Some(outside),
            Event::Up(conn, bytes) => self.up_arrives(conn, &bytes),
            Event::UpEnds(conn) => self.up_ends(conn),
            Event::Down(id, bytes) => {
                let arrives = |conn: &&mut Conn| !conn.reset && !conn.half_open;
                if let Some(conn) = self.conns.get_mut(&id).filter(arrives) {
                    conn.inbox.extend(&bytes);
                    conn.wake();
                    let process = conn.process;
                    let server = conn.server;
                    self.note(|| {
                        format!("c{id} server {server} to {process}: {}", Replies(&bytes))
                    });
                }
            }
            Event::DownEnds(id) => {
                if let Some(conn) = self.conns.get_mut(&id) {
                    conn.ended = true;
                    conn.wake();
                    self.note(|| format!("c{id} ends"));
                }
            }
            Event::Message(to, link, message) => self.arrives(to, link, message),
            Event::Commit(epoch) if epoch == self.epoch => self.commit(),
            Event::Commit(_) => {}
            Event::Apply(server) => self.apply(server),
            Event::Check => self.check(),
            Event::Ping => self.ping(),
            Event::RemoveContainers => self.remove_containers(),
            Event::Revert => self.revert_due(),
            Event::Elect => self.elect(),
        }
        None
    }

    fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.rng.f64() < probability
    }

    fn delay(&mut self) -> Millis {
        let (least, most) = self.profile.delay;
        self.rng.u64(least..=most)
    }

    /// Returns the connect string.
    pub fn addresses(&self) -> String {
        let servers = (0..self.members.len()).map(|server| format!("s{server}:2181"));
        servers.collect::<Vec<_>>().join(",")
    }

    /// The number of committed transactions.
    pub fn transactions(&self) -> usize {
        self.committed.len()
    }

    /// Returns whether there is a leader.
    pub fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Returns whether `server` is the leader.
    pub fn is_leader(&self, server: usize) -> bool {
        self.leader == Some(server)
    }

    /// Returns the wall-clock time, in milliseconds since the Unix epoch.
    pub fn time_of_day(&self) -> u64 {
        EPOCH + self.now + self.ahead
    }

    /// Sets how far all clocks are ahead; 0 corrects them.
    pub fn advance_clocks(&mut self, ahead: Millis) {
        self.ahead = ahead;
    }
}
