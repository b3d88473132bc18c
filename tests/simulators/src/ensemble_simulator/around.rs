//! The simulated environment of a member. It records the member's actions in order, and the
//! [`World`](super::world::World) executes them after the member's step.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use quorate_proto::Zxid;
use quorate_server::member::{DiskWork, Links, MemberEnv, SnapshotSender, Socket};
use quorate_server::pipeline::{QuorumHandle, Service};
use quorate_server::zab::election::Notification;
use quorate_server::zab::{
    ClientData, EnsembleId, Features, Input, Link, Membership, Millis, Output, Packet, QuorumPeer,
    Role, ServerId,
};
use quorate_simulation::executor::lock;

use super::checker::{index, sid};
use super::forwarding_bug::{BuggedForwarder, ForwardingBug};
use super::member_bug::MemberBug;
use super::network::{WINDOW, WireEnd};

/// An action of a member.
#[derive(Debug)]
pub enum Deed {
    /// Passed an input to its peer.
    Tells(Input),
    /// Changed its role.
    Becomes(Role),
    /// Started executing an output of its peer.
    Begins(Output),
    /// Sent a vote.
    Votes(ServerId, Notification),
    /// Dialed another member.
    Dials(Link, ServerId),
    /// Submitted disk work.
    Works(DiskWork),
    /// Requested a range of its log.
    ReadsLog(Link, Zxid, Zxid),
    /// Started a snapshot transfer.
    SendsTree(SnapshotSender<WireSocket>),
    /// Queued a packet.
    Says(WireEnd, Packet),
    /// Wrote bytes to a socket.
    Writes(WireEnd, Vec<u8>),
    /// Has more to send than the socket accepts.
    WritesLater(WireEnd),
    /// Installed a snapshot, and resumes reading.
    Installed(Link),
    /// Has client writes to propose.
    HasProposals,
    /// An injected bug passes these inputs to the peer prematurely.
    Anticipates(Vec<Input>),
}

/// The actions of a member that the world has not yet executed.
#[derive(Debug, Default)]
pub struct Deeds(Mutex<Vec<Deed>>);

impl Deeds {
    fn note(&self, deed: Deed) {
        lock(&self.0).push(deed);
    }

    /// Takes the recorded actions.
    pub fn take(&self) -> Vec<Deed> {
        std::mem::take(&mut lock(&self.0))
    }
}

/// A member's socket for one end of a connection between members.
#[derive(Debug)]
pub struct WireSocket {
    /// The connection and its end.
    pub end: WireEnd,
    /// The member at the other end.
    pub other: usize,
    /// The number of bytes that it accepts before the other end must read.
    room: AtomicUsize,
    deeds: Arc<Deeds>,
}

impl WireSocket {
    /// The end of a new connection.
    pub fn new(end: WireEnd, other: usize, deeds: &Arc<Deeds>) -> Self {
        WireSocket {
            end,
            other,
            room: AtomicUsize::new(WINDOW),
            deeds: Arc::clone(deeds),
        }
    }

    /// Returns whether the socket is writable.
    pub fn has_room(&self) -> bool {
        self.room.load(Relaxed) > 0
    }

    /// Records that the other end has read some bytes.
    pub fn was_read(&self, bytes: usize) {
        self.room.fetch_add(bytes, Relaxed);
    }
}

impl Socket for WireSocket {
    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let size = self.room.load(Relaxed).min(bytes.len());
        if size == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.room.fetch_sub(size, Relaxed);
        self.deeds
            .note(Deed::Writes(self.end, bytes[..size].to_vec()));
        Ok(size)
    }

    fn write_later(&self) {
        self.deeds.note(Deed::WritesLater(self.end));
    }

    fn takes(&self, packet: impl FnOnce() -> Packet) {
        self.deeds.note(Deed::Says(self.end, packet()));
    }
}

/// The service's handle to the rest of its member.
#[derive(Debug, Default)]
pub struct Handle {
    /// The links of the member.
    pub links: Arc<Links<WireSocket>>,
    /// The recorded actions.
    pub deeds: Arc<Deeds>,
    bugged: Mutex<Option<BuggedForwarder>>,
}

impl Handle {
    /// Injects a bug into the packets that the service sends.
    pub(super) fn plant(&self, bug: ForwardingBug) {
        *lock(&self.bugged) = Some(BuggedForwarder::new(bug));
    }
}

impl QuorumHandle for Handle {
    fn send(&self, link: Link, packets: &[Packet]) {
        let altered = lock(&self.bugged).as_mut().map(|it| it.alter(packets));
        self.links.send(link, altered.as_deref().unwrap_or(packets));
    }

    fn proposals(&self) {
        self.deeds.note(Deed::HasProposals);
    }
}

/// See the [module](self).
#[derive(Debug)]
pub struct Around {
    /// The member's actions and links.
    pub handle: Arc<Handle>,
    service: Arc<Service>,
    /// The time on the member's clock.
    pub now: Millis,
    /// The member's next timer deadline.
    pub deadline: Cell<Option<Millis>>,
    role: Cell<Role>,
    /// The configurations from which a real server would resolve the other members' addresses.
    addresses: RefCell<Vec<Arc<Membership>>>,
    /// Whether the committing thread may also apply.
    pub may_apply: bool,
    bug: Option<MemberBug>,
    /// See [`Plan`](super::plan::Plan).
    foreign: BTreeSet<usize>,
}

impl Around {
    /// Creates the environment of a new process, optionally with an injected bug.
    pub fn new(
        handle: Arc<Handle>,
        service: Arc<Service>,
        bug: Option<MemberBug>,
        foreign: BTreeSet<usize>,
    ) -> Self {
        Around {
            handle,
            service,
            now: 0,
            deadline: Cell::new(None),
            role: Cell::new(Role::Looking),
            addresses: RefCell::default(),
            may_apply: false,
            bug,
            foreign,
        }
    }

    /// Returns whether a configuration of the member lists `sid`, if only with a placeholder.
    pub fn lists(&self, sid: ServerId) -> bool {
        let has = |config: &Arc<Membership>| config.members.servers.contains_key(&sid);
        self.addresses.borrow().iter().any(has)
    }

    /// Returns whether the member knows the address of `sid`.
    pub fn has_address(&self, sid: ServerId) -> bool {
        let has = |config: &Arc<Membership>| {
            let server = config.members.servers.get(&sid);
            server.is_some_and(|it| it.addresses[0].host != "0.0.0.0")
        };
        self.addresses.borrow().iter().any(has)
    }

    fn note(&self, deed: Deed) {
        self.handle.deeds.note(deed);
    }

    /// Strips from an input the extensions that an Apache ZooKeeper member would not send or
    /// receive.
    fn translate(&self, peer: &QuorumPeer, input: &mut Input) {
        let is_foreign = |sid| self.foreign.contains(&index(sid));
        let own = is_foreign(peer.id());
        match input {
            Input::Notified { from, notification } if own || is_foreign(*from) => {
                notification.features = Features::default();
                notification.ensemble_id = EnsembleId::NONE;
                notification.client_data = ClientData::Unknown;
                notification.stored_voters.clear();
            }
            Input::Received { link, packet } => {
                let link = self.handle.links.get(*link);
                let other = link.is_some_and(|link| self.foreign.contains(&link.socket.other));
                match packet {
                    Packet::LeaderInfo {
                        features,
                        ensemble_id,
                        is_unused,
                        ..
                    } if own || other => {
                        *features = Features::default();
                        *ensemble_id = EnsembleId::NONE;
                        *is_unused = false;
                    }
                    Packet::AckEpoch { features, .. } if own || other => {
                        *features = Features::default();
                    }
                    Packet::LearnerInfo {
                        history, ensemble, ..
                    } if own || other => (*history, *ensemble) = (0, None),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    /// Returns whether the learner on a link is a voter.
    fn votes(&self, peer: &QuorumPeer, link: Link) -> bool {
        let learner = self.handle.links.get(link);
        learner.is_some_and(|learner| peer.membership().0.is_voter(sid(learner.socket.other)))
    }
}

impl MemberEnv for Around {
    type Socket = WireSocket;

    fn now(&self) -> Millis {
        self.now
    }

    fn wake_at(&self, deadline: Option<Millis>) {
        self.deadline.set(deadline);
    }

    fn vote(&self, to: ServerId, notification: Notification) {
        self.note(Deed::Votes(to, notification));
    }

    fn dial(&self, link: Link, to: ServerId) {
        assert!(self.lists(to), "P16: it does not know where {to} is");
        self.note(Deed::Dials(link, to));
    }

    fn work(&self, work: DiskWork) {
        self.note(Deed::Works(work));
    }

    fn read_log(&self, link: Link, after: Zxid, upto: Zxid) {
        self.note(Deed::ReadsLog(link, after, upto));
    }

    fn send_snapshot(&self, tree: SnapshotSender<WireSocket>) {
        self.note(Deed::SendsTree(tree));
    }

    fn reach(&self, configs: &[Arc<Membership>]) {
        self.addresses.replace(configs.to_vec());
    }

    fn installed(&self, link: Link) {
        self.note(Deed::Installed(link));
    }

    fn may_apply(&self) -> bool {
        self.may_apply
    }

    fn before_step(
        &self,
        peer: &QuorumPeer,
        mut input: Input,
        outputs: &mut Vec<Output>,
    ) -> Option<Input> {
        if !self.foreign.is_empty() {
            self.translate(peer, &mut input);
        }
        self.note(Deed::Tells(input.clone()));
        match self.bug {
            Some(bug) => bug.hear(peer, input, outputs),
            None => Some(input),
        }
    }

    fn after_step(&self, peer: &QuorumPeer, outputs: &mut Vec<Output>) {
        // Some Apache ZooKeeper learners acknowledge in this order.
        let is_foreign = self.foreign.contains(&index(peer.id()));
        if let Some(bug) = self.bug.or(is_foreign.then_some(MemberBug::AckOvertakes)) {
            let applied = self.service.tree().last_zxid();
            let told = bug.execute(peer, applied, |link| self.votes(peer, link), outputs);
            self.note(Deed::Anticipates(told));
        }
        let role = peer.role();
        if self.role.replace(role) != role {
            self.note(Deed::Becomes(role));
        }
    }

    fn before_output(&self, output: &Output) {
        self.note(Deed::Begins(output.clone()));
    }
}
