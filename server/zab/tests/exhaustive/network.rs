//! The connections between the servers, and the messages in flight.
//!
//! A connection is two [`Channel`]s, each of which delivers in order. A channel is open until its
//! receiver closes its end. The other end is then half-open: it can still read what was sent, and
//! loses what it sends.

use std::fmt;

use zab::ServerId;

use crate::table::Id;

/// The id of one of the three servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Sid(u8);

impl Sid {
    pub(crate) const ALL: [Sid; 3] = [Sid(1), Sid(2), Sid(3)];

    pub(crate) fn index(self) -> usize {
        usize::from(self.0 - 1)
    }

    pub(crate) fn others(self) -> [Sid; 2] {
        [Sid(self.0 % 3 + 1), Sid((self.0 + 1) % 3 + 1)]
    }

    /// Returns the server that is neither this one nor `other`.
    pub(crate) fn third(self, other: Sid) -> Sid {
        Sid(6 - self.0 - other.0)
    }
}

impl From<ServerId> for Sid {
    fn from(id: ServerId) -> Sid {
        Sid::ALL[id.0 as usize - 1]
    }
}

impl From<Sid> for ServerId {
    fn from(sid: Sid) -> ServerId {
        ServerId(sid.0.into())
    }
}

impl fmt::Display for Sid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a channel carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub(crate) enum Traffic {
    ToLeader,
    ToLearner,
    Votes,
}

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Channel {
    pub(crate) traffic: Traffic,
    pub(crate) from: Sid,
    pub(crate) to: Sid,
}

impl Channel {
    pub(crate) fn new(traffic: Traffic, from: Sid, to: Sid) -> Channel {
        Channel { traffic, from, to }
    }

    /// Returns the channels on which a server can receive packets.
    pub(crate) fn of_packets_to(to: Sid) -> impl Iterator<Item = Channel> {
        let from = |from| [Traffic::ToLeader, Traffic::ToLearner].map(|it| (it, from));
        let sources = to.others().into_iter().flat_map(from);
        sources.map(move |(traffic, from)| Channel::new(traffic, from, to))
    }

    /// Returns the other direction of the connection.
    pub(crate) fn reverse(self) -> Channel {
        let traffic = match self.traffic {
            Traffic::ToLeader => Traffic::ToLearner,
            Traffic::ToLearner => Traffic::ToLeader,
            Traffic::Votes => Traffic::Votes,
        };
        Channel::new(traffic, self.to, self.from)
    }

    fn bit(self) -> u32 {
        1 << (self.traffic as usize * 9 + self.from.index() * 3 + self.to.index())
    }
}

#[derive(Clone, Default, Hash)]
pub(crate) struct Network {
    /// One bit per open channel.
    open: u32,
    /// One bit per channel whose votes are delayed.
    stalled: u32,
    /// The ids of packets and votes, sorted by channel, and the oldest first within each.
    in_flight: Vec<(Channel, Id)>,
}

impl Network {
    pub(crate) fn is_open(&self, channel: Channel) -> bool {
        self.open & channel.bit() != 0
    }

    /// Returns whether neither end has closed the channel's connection.
    pub(crate) fn is_intact(&self, channel: Channel) -> bool {
        self.is_open(channel) && self.is_open(channel.reverse())
    }

    /// Opens both directions of a connection.
    pub(crate) fn connect(&mut self, channel: Channel) {
        self.open |= channel.bit() | channel.reverse().bit();
    }

    /// Closes the receiver's end, and discards what it has not read.
    pub(crate) fn close(&mut self, channel: Channel) {
        self.open &= !channel.bit();
        self.stalled &= !channel.bit();
        self.in_flight.retain(|(it, _)| *it != channel);
    }

    pub(crate) fn send(&mut self, channel: Channel, message: Id) {
        if self.is_open(channel) {
            let end = self.in_flight.partition_point(|(it, _)| *it <= channel);
            self.in_flight.insert(end, (channel, message));
        }
    }

    /// Sends a vote. As in the queue of the election port, it replaces the newest vote in flight if
    /// that is the same, or if the channel holds `capacity` votes.
    pub(crate) fn send_vote(&mut self, channel: Channel, vote: Id, capacity: usize) {
        let start = self.in_flight.partition_point(|(it, _)| *it < channel);
        let end = self.in_flight.partition_point(|(it, _)| *it <= channel);
        match self.in_flight[start..end].last_mut() {
            Some((_, newest)) if *newest == vote || end - start == capacity => *newest = vote,
            _ => self.send(channel, vote),
        }
    }

    /// Returns the oldest message of each channel that has one.
    pub(crate) fn deliverable(&self) -> impl Iterator<Item = (Channel, Id)> {
        let queues = self.in_flight.chunk_by(|a, b| a.0 == b.0);
        queues.map(|queue| queue[0])
    }

    /// Removes the oldest message of a channel.
    pub(crate) fn receive(&mut self, channel: Channel) -> Option<Id> {
        let index = self.in_flight.iter().position(|(it, _)| *it == channel)?;
        self.stalled &= !channel.bit();
        Some(self.in_flight.remove(index).1)
    }

    /// Marks a channel as delayed, until its next message is received.
    pub(crate) fn stall(&mut self, channel: Channel) {
        self.stalled |= channel.bit();
    }

    pub(crate) fn is_stalled(&self, channel: Channel) -> bool {
        self.stalled & channel.bit() != 0
    }
}
