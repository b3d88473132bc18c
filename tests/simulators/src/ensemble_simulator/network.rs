//! The simulated network: ordered connections that can delay data and break.
//!
//! As with TCP, a connection loses data only by breaking, and then also loses all later data. A
//! partition holds back the data in its direction until it heals or the connection is abandoned.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use fastrand::Rng;
use quorate_proto::Zxid;
use quorate_server::member::{Inbox, LinkEnd};
use quorate_server::zab::election::Notification;
use quorate_server::zab::{BUSY_INTERVAL, Link, ServerId};

use super::Micros;
use super::around::WireSocket;
use super::checker::{index, sid};
use super::plan::{MILLI, Ports};

/// The interval at which a member is notified that more data is readable.
pub const BUSY_MICROS: Micros = BUSY_INTERVAL * MILLI;
/// The bytes that one end of a connection may have in flight before it blocks.
pub const WINDOW: usize = 4 << 10;
/// The most that an occasional latency spike adds: TCP's minimum retransmission timeout.
const RETRANSMISSION: Micros = 200 * MILLI;
/// The maximum size of a learner's packet.
const MAX_PACKET_BYTES: usize = 1 << 20;
/// The size threshold between control packets and data packets.
pub const MAX_SHORT_BYTES: usize = 68;

/// An ordered queue of items in flight in one direction.
#[derive(Debug)]
pub struct Lane<T> {
    queue: VecDeque<(Micros, T)>,
    /// The earliest arrival time, which keeps later items from overtaking.
    earliest: Micros,
    /// An event is scheduled for the head.
    armed: bool,
}

impl<T> Default for Lane<T> {
    fn default() -> Self {
        Lane {
            queue: VecDeque::new(),
            earliest: 0,
            armed: false,
        }
    }
}

impl<T> Lane<T> {
    /// Sends an item that arrives no earlier than `due`.
    pub fn push(&mut self, due: Micros, item: T) {
        self.earliest = self.earliest.max(due);
        self.queue.push_back((self.earliest, item));
    }

    /// Returns the time for which to schedule the head's event, unless one is scheduled.
    #[must_use]
    pub fn arm(&mut self) -> Option<Micros> {
        let (due, _) = self.queue.front()?;
        (!std::mem::replace(&mut self.armed, true)).then_some(*due)
    }

    /// Records that the scheduled event has fired.
    pub fn disarm(&mut self) {
        self.armed = false;
    }

    /// Removes the next item that has arrived by `now`.
    pub fn pop(&mut self, now: Micros) -> Option<T> {
        let arrived = self.queue.pop_front_if(|(due, _)| *due <= now);
        arrived.map(|(_, item)| item)
    }

    /// The next to arrive.
    pub fn front(&self) -> Option<&T> {
        self.queue.front().map(|(_, item)| item)
    }

    /// The one sent last, if it has not arrived.
    pub fn back_mut(&mut self) -> Option<&mut T> {
        self.queue.back_mut().map(|(_, item)| item)
    }

    /// Drops all items but the first `kept`.
    pub fn truncate(&mut self, kept: usize) {
        self.queue.truncate(kept);
    }

    /// Returns the number of items in flight.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns whether nothing is in flight.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

/// A unit of traffic on a quorum connection.
#[derive(Debug)]
pub enum Load {
    /// The connection request.
    Open,
    /// The acceptance of the connection.
    Opened,
    /// Payload bytes.
    Bytes(Vec<u8>),
    /// The end of the connection.
    End,
}

/// One end of a connection, and its process's state for it.
#[derive(Debug, Default)]
pub struct End {
    /// The member.
    pub member: usize,
    /// The incarnation of its process.
    pub life: u64,
    /// The member's link number, once the connection is accepted.
    pub number: Option<Link>,
    /// The member's link state, once the connection is established.
    pub link: Option<Arc<LinkEnd<WireSocket>>>,
    /// Whether the member still considers the connection open.
    pub open: bool,
    /// The bytes that it has read.
    pub inbox: Inbox,
    /// Whether the member has output pending until the socket is writable.
    pub writes_later: bool,
    /// The timeout for the rest of a snapshot, or for the socket to become writable. The peer is
    /// unaware of it.
    pub deadline: Option<Micros>,
}

/// The number of a connection.
pub type WireId = u64;

/// One end of a connection. End 0 belongs to the dialing member.
pub type WireEnd = (WireId, usize);

/// A connection of the quorum port. What end 0 sends is on lane 0.
#[derive(Debug, Default)]
pub struct Wire {
    /// The dialing end and the accepting end.
    pub ends: [End; 2],
    /// The traffic in flight from each end.
    pub lanes: [Lane<Load>; 2],
    /// Whether traffic from each end is silently stalled, as if a middlebox had forgotten the
    /// connection or dropped large packets.
    pub stuck: [bool; 2],
    /// Whether the learner has stopped reading until it has installed a snapshot.
    pub installing: bool,
    /// The last transaction whose changes may be in the snapshot that was sent.
    pub shown: Zxid,
}

impl Wire {
    /// Sends bytes from an end. They arrive at `due`, or in chunks spread over `transfer`.
    pub fn send(&mut self, from: usize, due: Micros, transfer: Micros, bytes: Vec<u8>) {
        let lane = &mut self.lanes[from];
        if matches!(lane.back_mut(), Some(Load::End)) {
            return;
        }
        if bytes.len() <= MAX_SHORT_BYTES || transfer == 0 {
            return lane.push(due, Load::Bytes(bytes));
        }
        let begin = lane.earliest.max(due);
        let parts = transfer.div_ceil(BUSY_MICROS);
        let part_size = bytes.len().div_ceil(parts as usize);
        for (part, nth) in bytes.chunks(part_size).zip(1..) {
            lane.push(begin + transfer * nth / parts, Load::Bytes(part.to_vec()));
        }
    }

    /// Closes the direction from an end.
    pub fn end(&mut self, end: usize, due: Micros) {
        if !matches!(self.lanes[end].back_mut(), Some(Load::End)) {
            self.lanes[end].push(due, Load::End);
        }
    }

    /// Returns whether traffic from an end is blocked regardless of partitions.
    pub fn waits(&self, from: usize) -> bool {
        self.stuck[from] || self.installing && from == 1
    }

    /// Returns whether data from a member is still in flight or unread.
    pub fn brings_word_of(&self, member: usize) -> bool {
        (0..2).any(|end| {
            let is_unread = !self.ends[1 - end].inbox.input.is_empty();
            let is_under_way = !matches!(self.lanes[end].front(), None | Some(Load::End));
            self.ends[end].member == member
                && (is_under_way || is_unread && self.ends[1 - end].open)
        })
    }

    /// Returns whether both ends are done with the connection.
    pub fn is_over(&self) -> bool {
        let closed = self.ends.iter().all(|end| !end.open);
        closed && !self.installing && self.lanes.iter().all(Lane::is_empty)
    }
}

/// A connection of the election port, between two members.
#[derive(Debug, Default)]
pub struct VotePair {
    /// Whether the connection is established.
    pub up: bool,
    /// From the member with the smaller number, and from the other.
    pub lanes: [Lane<Notification>; 2],
}

/// The network between the members.
#[derive(Debug)]
pub struct Network {
    /// Connections of quorum ports.
    pub wires: BTreeMap<WireId, Wire>,
    next_wire: WireId,
    /// Connections of election ports, by the two members, the smaller one first.
    pub votes: BTreeMap<(usize, usize), VotePair>,
    /// The number of active cuts from one member to another, for the quorum port and the election
    /// port.
    cuts: Vec<Vec<[u32; 2]>>,
    /// The minimum and maximum latency.
    latency: (Micros, Micros),
    /// The latency multiplier while the network is slow.
    pub slowness: u64,
    /// The transfer time of each data packet while links are slow.
    pub transfer: Micros,
    /// Members whose data packets are black-holed, which also stalls later traffic on the
    /// connection.
    pub narrow: BTreeSet<usize>,
    /// The number of hosts per site. Both sites use the same server ids and host names.
    site_size: usize,
    /// The members whose name leads to the other site's host instead.
    pub misrouted: BTreeSet<usize>,
    /// The hosts by server id, where the ensemble has chosen the ids.
    pub assigned: BTreeMap<ServerId, usize>,
}

impl Network {
    /// Creates the network of one or two sites.
    pub fn new(sites: usize, site_size: usize, latency: (Micros, Micros)) -> Self {
        let members = sites * site_size;
        let pairs = (0..members).flat_map(|a| (a + 1..members).map(move |b| (a, b)));
        Network {
            wires: BTreeMap::new(),
            next_wire: 0,
            votes: pairs.map(|pair| (pair, VotePair::default())).collect(),
            cuts: vec![vec![[0; 2]; members]; members],
            latency,
            slowness: 1,
            transfer: 0,
            narrow: BTreeSet::new(),
            site_size,
            misrouted: BTreeSet::new(),
            assigned: BTreeMap::new(),
        }
    }

    /// Returns a member's server id.
    pub fn id(&self, member: usize) -> ServerId {
        let assigned = self.assigned.iter().find(|(_, host)| **host == member);
        assigned.map_or(sid(member % self.site_size), |(id, _)| *id)
    }

    /// Returns the host with the same server id at the other site, if there is one.
    pub fn twin(&self, member: usize) -> Option<usize> {
        let twin = (member + self.site_size) % self.cuts.len();
        (twin != member).then_some(twin)
    }

    /// Returns the host to which the name of server `to` leads a member, if there is one.
    pub fn resolve(&self, from: usize, to: ServerId) -> Option<usize> {
        if !self.assigned.is_empty() {
            return self.assigned.get(&to).copied();
        }
        let own = (index(to) < self.site_size).then(|| from - from % self.site_size + index(to))?;
        if self.misrouted.contains(&own) {
            self.twin(own)
        } else {
            Some(own)
        }
    }

    /// Returns whether two members have an election connection.
    pub fn has_votes(&self, a: usize, b: usize) -> bool {
        let pair = self.votes.get(&(a.min(b), a.max(b)));
        pair.is_some_and(|pair| pair.up)
    }

    /// Returns a random delay, biased towards the minimum.
    pub fn delay(&self, rng: &mut Rng) -> Micros {
        let (least, most) = self.latency;
        let spike = (most * 20).min(most + RETRANSMISSION);
        let longest = if rng.u8(..) < 8 { spike } else { most };
        rng.u64(least..=longest) * self.slowness
    }

    /// Returns whether quorum traffic from `from` to `to` is blocked.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts[from][to][0] > 0
    }

    /// Returns whether votes from `from` to `to` are blocked.
    pub fn votes_are_cut(&self, from: usize, to: usize) -> bool {
        self.cuts[from][to][1] > 0
    }

    /// Adds or removes one cut in one direction.
    pub fn cut(&mut self, from: usize, to: usize, ports: Ports, cut: bool) {
        let [quorum, election] = &mut self.cuts[from][to];
        for (counter, other) in [(quorum, Ports::Election), (election, Ports::Quorum)] {
            if ports != other {
                *counter = counter.saturating_add_signed(if cut { 1 } else { -1 });
            }
        }
    }

    /// Resumes a member's stalled traffic.
    pub fn unstick(&mut self, member: usize) {
        self.narrow.remove(&member);
        for wire in self.wires.values_mut() {
            for end in 0..2 {
                wire.stuck[end] &= wire.ends[end].member != member;
            }
        }
    }

    /// Starts a connection from one member to another.
    pub fn connect(&mut self, from: usize, life: u64, number: Link, to: usize) -> WireId {
        let id = self.next_wire;
        self.next_wire += 1;
        let mut wire = Wire::default();
        let [near, far] = &mut wire.ends;
        (near.member, near.inbox) = (from, Inbox::from_leader());
        (near.life, near.number, near.open) = (life, Some(number), true);
        (far.member, far.inbox) = (to, Inbox::from_learner(MAX_PACKET_BYTES));
        self.wires.insert(id, wire);
        id
    }

    /// Returns a connection that still exists.
    pub(super) fn wire(&mut self, id: WireId) -> &mut Wire {
        self.wires.get_mut(&id).expect("the connection is there")
    }

    /// The lane of the election port from one member to another.
    pub fn vote_lane(&mut self, from: usize, to: usize) -> (&mut VotePair, usize) {
        let key = (from.min(to), from.max(to));
        (self.votes.entry(key).or_default(), usize::from(from > to))
    }
}
