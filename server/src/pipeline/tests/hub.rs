//! The test driver: one thread that delivers packets and commits proposals.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_proto::jute::Decode;
use quorate_proto::{ErrorCode, Txn, TxnEntry, Zxid};
use quorate_testkit::raw::{RawClient, Session};
use quorate_testkit::{PATIENCE, wait_until};
use tokio::runtime::Runtime;
use tokio::task::block_in_place;

use crate::config::{self, Config, FourLetterWords, Members};
use crate::pipeline::{ClientPort, Clock, Mode, QuorumHandle, Service};
use crate::runtime::clients::ClientListener;
use crate::runtime::listener::Listener;
use crate::runtime::start_applier;
use crate::tree::Tree;
use crate::zab::{Entry, Features, Input, Link, Membership, Packet, PacketSource, ServerId};

/// The default tick, in milliseconds.
pub(super) const TICK: u64 = 500;

enum Event {
    /// A packet, with the receiver's id for the link.
    Packet(Link, Packet),
    /// A member has proposals.
    Proposals(usize),
    /// Hold all commits, or release them.
    Hold(bool),
    /// End all roles. Held proposals are committed if `committed`, and otherwise lost.
    Depose {
        committed: bool,
        graceful: bool,
    },
    /// Start a new epoch with this leader.
    Elect(usize),
    /// Signal once all earlier events are processed.
    Settle(Sender<()>),
    Stop,
}

/// One member's handle to the driver.
#[derive(Debug)]
struct Wire {
    me: usize,
    events: Sender<Event>,
    stall: Arc<Stall>,
}

/// A gate that blocks threads that are about to send.
#[derive(Debug, Default)]
struct Stall {
    shut: Mutex<bool>,
    opened: Condvar,
    /// Whether a thread is blocked.
    holds: AtomicBool,
}

impl Stall {
    fn set(&self, shut: bool) {
        *self.shut.lock() = shut;
        self.opened.notify_all();
    }

    fn pass(&self) {
        let mut shut = self.shut.lock();
        if *shut {
            self.holds.store(true, SeqCst);
            block_in_place(|| self.opened.wait_while(&mut shut, |shut| *shut));
            self.holds.store(false, SeqCst);
        }
    }
}

/// Returns the link from member `at` to member `to` in a term.
fn link(term: usize, at: usize, to: usize) -> Link {
    Link((term * 10_000 + at * 100 + to) as u64)
}

/// Returns a link's term and both members.
fn ends(link: Link) -> (usize, usize, usize) {
    let link = link.0 as usize;
    (link / 10_000, link / 100 % 100, link % 100)
}

impl QuorumHandle for Wire {
    fn send(&self, over: Link, packets: &[Packet]) {
        self.stall.pass();
        let (term, _, to) = ends(over);
        for packet in packets {
            let link = link(term, to, self.me);
            let _ = self.events.send(Event::Packet(link, packet.clone()));
        }
    }

    fn proposals(&self) {
        let _ = self.events.send(Event::Proposals(self.me));
    }
}

/// The driver's state that tests can observe.
#[derive(Default)]
struct Progress {
    term: AtomicUsize,
    held: AtomicUsize,
    committed: Mutex<Vec<Entry>>,
}

#[derive(Default)]
struct Driver {
    services: Vec<Arc<Service>>,
    progress: Arc<Progress>,
    leader: Option<usize>,
    epoch: u32,
    holding: bool,
    held: Vec<Entry>,
    syncs: Vec<Option<Link>>,
}

impl Driver {
    fn run(mut self, events: &Receiver<Event>) {
        for event in events {
            match event {
                Event::Packet(link, packet) => {
                    let (term, at, _) = ends(link);
                    // Drop packets from earlier terms.
                    if term == self.progress.term.load(SeqCst)
                        && let Some(service) = self.services.get(at)
                    {
                        let from = if self.leader == Some(at) {
                            PacketSource::Learner(link)
                        } else {
                            PacketSource::Leader(link)
                        };
                        service.deliver(vec![(from, packet)]);
                    }
                }
                Event::Proposals(member) => self.propose(member),
                Event::Hold(holding) => {
                    self.holding = holding;
                    self.commit();
                }
                Event::Depose {
                    committed,
                    graceful,
                } => self.depose(committed, graceful),
                Event::Elect(leader) => self.elect(leader),
                Event::Settle(done) => {
                    let _ = done.send(());
                }
                Event::Stop => break,
            }
        }
        for service in &self.services {
            service.drain();
            service.stopped(None);
        }
    }

    fn propose(&mut self, member: usize) {
        while let Some(proposals) = self.services[member].take_proposals() {
            for input in proposals {
                match input {
                    Input::Propose { epoch, entries } => {
                        assert_eq!(epoch, self.epoch);
                        self.held.extend(entries);
                    }
                    Input::Sync { link, .. } => self.syncs.push(link),
                    other => panic!("{other:?} is no proposal"),
                }
            }
        }
        self.commit();
    }

    fn commit(&mut self) {
        if self.holding {
            self.progress.held.store(self.held.len(), SeqCst);
            return;
        }
        let entries = std::mem::take(&mut self.held);
        self.progress.committed.lock().extend_from_slice(&entries);
        self.progress.held.store(0, SeqCst);
        if !entries.is_empty() {
            for service in &self.services {
                service.apply(entries.clone());
                service.apply_queue.wake();
            }
        }
        for entry in entries.iter().filter(|entry| entry.is_reconfig()) {
            let entry = TxnEntry::from_slice(&entry.bytes).unwrap();
            if let Txn::Reconfig(txn) = entry.txn {
                let text = std::str::from_utf8(txn.data.unwrap()).unwrap();
                let config: Membership = text.parse().unwrap();
                for service in &self.services {
                    service.activate(config.clone());
                }
            }
        }
        for sync in self.syncs.drain(..) {
            let Some(sync) = sync else {
                let leader = &self.services[self.leader.unwrap()];
                leader.synced();
                leader.apply_queue.wake();
                continue;
            };
            let (term, leader, learner) = ends(sync);
            let from = PacketSource::Leader(link(term, learner, leader));
            self.services[learner].deliver(vec![(from, Packet::Sync)]);
        }
    }

    fn depose(&mut self, committed: bool, graceful: bool) {
        if let Some(leader) = self.leader.take()
            && graceful
        {
            self.services[leader].resign();
            self.propose(leader);
        }
        self.progress.term.fetch_add(1, SeqCst);
        for service in &self.services {
            service.end_role(graceful);
        }
        self.syncs.clear();
        if !committed {
            self.held.clear();
            self.progress.held.store(0, SeqCst);
        }
    }

    fn elect(&mut self, leader: usize) {
        self.epoch += 1;
        self.leader = Some(leader);
        self.holding = false;
        self.commit();
        self.services[leader].lead(self.epoch);
        let term = self.progress.term.load(SeqCst);
        for learner in (0..self.services.len()).filter(|learner| *learner != leader) {
            let (down, up) = (link(term, leader, learner), link(term, learner, leader));
            self.services[leader].learner_joined(down, ServerId(learner as i64 + 1), false);
            self.services[learner].follow(self.epoch, up, Features::ALL, false);
        }
    }
}

/// See the [module](super).
pub(super) struct Ensemble {
    pub(super) runtime: Runtime,
    pub(super) services: Vec<Arc<Service>>,
    events: Sender<Event>,
    progress: Arc<Progress>,
    stalls: Vec<Arc<Stall>>,
    /// The time of the simulated clock, unless the members use the system clock.
    time: Option<Arc<AtomicU64>>,
    _listeners: Vec<Arc<ClientListener>>,
}

impl Ensemble {
    pub(super) fn start(servers: usize) -> Self {
        Self::with(servers, |_| {})
    }

    /// Starts `servers` members, led by the first.
    pub(super) fn led(servers: usize) -> Self {
        Self::led_with(servers, |_| {})
    }

    /// Like `led`, with a modified configuration.
    pub(super) fn led_with(servers: usize, change: impl Fn(&mut Config)) -> Self {
        let ensemble = Self::with(servers, change);
        ensemble.elect(0);
        ensemble
    }

    /// Starts `servers` members with a modified configuration and no roles.
    pub(super) fn with(servers: usize, change: impl Fn(&mut Config)) -> Self {
        Self::on_clock(Some(Arc::default()), servers, change)
    }

    /// Like `led_with`, for tests of behaviour that only real time causes.
    pub(super) fn led_on_system_clock(servers: usize, change: impl Fn(&mut Config)) -> Self {
        let ensemble = Self::on_clock(None, servers, change);
        ensemble.elect(0);
        ensemble
    }

    fn on_clock(
        time: Option<Arc<AtomicU64>>,
        servers: usize,
        change: impl Fn(&mut Config),
    ) -> Self {
        let runtime = Runtime::new().unwrap();
        let entered = runtime.enter();
        let (events, todo) = mpsc::channel();
        let (mut services, mut stalls) = (Vec::new(), Vec::new());
        let mut listeners = Vec::new();
        for me in 0..servers {
            let mut config = Config::temporary().unwrap();
            config.tick_time = Duration::from_millis(TICK);
            // This timer runs on real time.
            config.sessionless_cnxn_timeout = 2 * PATIENCE;
            config.four_letter_words = FourLetterWords::from_list("*");
            let id = ServerId(me as i64 + 1);
            config.ensemble = Some(config::Ensemble::new(id, Members::default()));
            change(&mut config);
            let stall = Arc::<Stall>::default();
            stalls.push(Arc::clone(&stall));
            let events = events.clone();
            let wire = Arc::new(Wire { me, events, stall });
            let clock = time.clone().map_or_else(Clock::system, Clock::simulated);
            let service = Service::new(config, Tree::new(), clock, wire, None);
            start_applier(&service).unwrap();
            let local = "127.0.0.1:0".parse().unwrap();
            let listener = Listener::bind(local, None).unwrap();
            let clients = ClientListener::new(&service, None);
            let opened = clients.open(ClientPort::Plain, listener);
            runtime.block_on(opened).unwrap();
            listeners.push(clients);
            services.push(service);
        }
        let progress = Arc::<Progress>::default();
        let driver = Driver {
            services: services.clone(),
            progress: Arc::clone(&progress),
            ..Driver::default()
        };
        std::thread::spawn(move || driver.run(&todo));
        drop(entered);
        Ensemble {
            runtime,
            services,
            events,
            progress,
            stalls,
            time,
            _listeners: listeners,
        }
    }

    /// Advances the simulated clock by `millis`, and runs the periodic checks that are due on the
    /// way, as the runtime's background tasks would.
    pub(super) fn advance(&self, millis: u64) {
        let time = self.time.as_ref().expect("the clock is not simulated");
        let end = time.load(SeqCst) + millis;
        loop {
            let due = self.services[0].next_session_check();
            time.store(due.min(end), SeqCst);
            if due > end {
                return;
            }
            for service in &self.services {
                service.check_sessions(due);
                service.disconnect_waiting_clients();
            }
        }
    }

    pub(super) fn address(&self, server: usize) -> SocketAddr {
        self.services[server].ports.plain_address().unwrap()
    }

    /// Opens a connection with a long session timeout.
    pub(super) fn client(&self, server: usize) -> RawClient {
        RawClient::connect(self.address(server), 10_000)
    }

    /// Like `client`, and also creates an empty znode.
    #[track_caller]
    pub(super) fn creator(&self, server: usize, path: &str) -> RawClient {
        let mut client = self.client(server);
        assert_eq!(client.create(path, b"", 0), ErrorCode::OK);
        client
    }

    /// Opens a connection without sending anything.
    pub(super) fn open(&self, server: usize) -> RawClient {
        RawClient::open(self.address(server)).unwrap()
    }

    pub(super) fn resume(&self, server: usize, session: &Session) -> RawClient {
        RawClient::resume(self.address(server), session)
    }

    /// Returns whether resuming this session reports it as expired.
    pub(super) fn has_expired(&self, server: usize, session: &Session) -> bool {
        *self.resume(server, session).session() == Session::new(0)
    }

    /// Returns whether a new client that has seen this zxid is disconnected without a response.
    pub(super) fn rejects_client(&self, server: usize, seen: i64) -> bool {
        let answer = self.open(server).handshake(&Session::new(5000), seen);
        answer.is_none()
    }

    fn send_event(&self, event: Event) {
        assert!(self.events.send(event).is_ok(), "the driver has panicked");
    }

    /// Waits until the driver has processed all events and every tree is up to date.
    pub(super) fn settle(&self) {
        let (done, settled) = mpsc::channel();
        self.send_event(Event::Settle(done));
        settled.recv().unwrap();
        // Commits may not have been applied yet.
        let newest = || (0..self.services.len()).map(|server| self.last_zxid(server));
        wait_until("all trees alike", || newest().min() == newest().max());
    }

    /// Starts an epoch with this leader, and waits until all members are serving.
    pub(super) fn elect(&self, leader: usize) {
        self.send_event(Event::Elect(leader));
        wait_until("all serve", || !self.services.iter().any(is_paused));
    }

    /// Ends the epoch. Uncommitted proposals are committed later if `committed`, and otherwise
    /// lost.
    pub(super) fn depose(&self, committed: bool) {
        self.end_roles(committed, false);
    }

    /// Ends the epoch gracefully: requests that are not yet proposed wait for the next leader.
    pub(super) fn hand_over(&self) {
        self.end_roles(true, true);
    }

    /// Like `hand_over`, as if the requests of the held proposals had reached the leader too late.
    pub(super) fn hand_over_without_held(&self) {
        self.end_roles(false, true);
    }

    fn end_roles(&self, committed: bool, graceful: bool) {
        self.send_event(Event::Depose {
            committed,
            graceful,
        });
        wait_until("all pause", || self.services.iter().all(is_paused));
    }

    /// Makes a learner lose and rejoin the first leader, which now announces `features`.
    pub(super) fn rejoin(&self, learner: usize, features: Features) {
        let service = &self.services[learner];
        service.pause();
        service.follow(1, link(0, learner, 0), features, false);
        service.apply_queue.wait_until_applied();
    }

    /// Holds all commits.
    pub(super) fn hold(&self) {
        self.send_event(Event::Hold(true));
    }

    /// Commits the held proposals and stops holding.
    pub(super) fn release(&self) {
        self.send_event(Event::Hold(false));
    }

    /// Returns the number of held proposals.
    pub(super) fn held(&self) -> usize {
        self.progress.held.load(SeqCst)
    }

    /// Returns all committed transactions in log format.
    pub(super) fn committed(&self) -> Vec<Entry> {
        self.progress.committed.lock().clone()
    }

    /// Blocks the member's next and later sends. Requires a runtime with spare threads.
    pub(super) fn stall(&self, member: usize) {
        self.stalls[member].set(true);
    }

    /// Returns whether one of the member's sends is blocked.
    pub(super) fn is_stalled(&self, member: usize) -> bool {
        self.stalls[member].holds.load(SeqCst)
    }

    /// Unblocks the member's sends.
    pub(super) fn unstall(&self, member: usize) {
        self.stalls[member].set(false);
    }

    /// Delivers a packet as if from the leader.
    pub(super) fn deliver_down(&self, leader: usize, learner: usize, packet: Packet) {
        let link = link(self.progress.term.load(SeqCst), learner, leader);
        self.services[learner].deliver(vec![(PacketSource::Leader(link), packet)]);
    }

    /// Delivers a packet as if from a learner.
    pub(super) fn deliver_up(&self, learner: usize, leader: usize, packet: Packet) {
        let link = link(self.progress.term.load(SeqCst), leader, learner);
        self.services[leader].deliver(vec![(PacketSource::Learner(link), packet)]);
    }

    pub(super) fn last_zxid(&self, server: usize) -> Zxid {
        self.services[server].tree().last_zxid()
    }

    #[track_caller]
    pub(super) fn assert_same_trees(&self) {
        let digest = |tree: &Tree| (tree.last_zxid(), tree.digest());
        let services = self.services.iter();
        let digests: Vec<_> = services.map(|service| digest(&service.tree())).collect();
        assert_eq!(digests, vec![digests[0]; digests.len()]);
    }
}

fn is_paused(service: &Arc<Service>) -> bool {
    matches!(service.mode(), Mode::Paused(_))
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        self.stalls.iter().for_each(|stall| stall.set(false));
        let _ = self.events.send(Event::Stop);
    }
}
