//! Injected bugs between a member's peer and its environment, which the simulator's checks must
//! detect.
//!
//! A bug alters the inputs or outputs of the peer inside the production code of
//! [`quorate_server::member`]. Each of these has occurred in some implementation of Zab, or is an
//! easy mistake to make.

use clap::ValueEnum;
use quorate_proto::Zxid;
use quorate_server::config::PeerType;
use quorate_server::storage::epoch::EpochFile;
use quorate_server::zab::{
    Entry, Input, Link, Output, Packet, Position, QuorumPeer, Recovered, Role, ServerId,
};

/// A bug in a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MemberBug {
    /// Reports proposals as durable when a follower has only started to log them.
    AckEarly,
    /// Does the same for the history with which a follower joins an epoch, and for that epoch.
    JoinEarly,
    /// Writes the current epoch before the history with which a follower joins it.
    EpochBeforeHistory,
    /// Never writes the current epoch of a follower.
    ForgetCurrentEpoch,
    /// Never writes the accepted epoch of a follower.
    ForgetAcceptedEpoch,
    /// Reports a follower's accepted epoch as durable when it has only started to write it.
    PromiseEarly,
    /// Lets a follower's acknowledgement of the same epoch count twice.
    PromiseTwice,
    /// Forgets the accepted epoch on restart, so that a member follows an older leader.
    FollowOldEpoch,
    /// Sends the acknowledgement of a proposal before that of NEWLEADER.
    AckOvertakes,
    /// Applies proposals before their commit, on a follower.
    ApplyProposed,
    /// Applies transactions in reverse order.
    ApplyReversed,
    /// Reports everything as durable as soon as an election starts.
    VoteEarly,
    /// Keeps the previous history after a snapshot is installed.
    KeepHistory,
    /// Activates a configuration that is only proposed.
    ActivateProposed,
    /// Never writes the accepted epoch of a leader.
    LeadUnpromised,
    /// Conceals from a leader that the history of a follower is of a newer epoch.
    LeadNewer,
    /// Treats NEWLEADER as acknowledged when it is sent.
    LeadEarly,
    /// Counts observers as voters.
    CountObservers,
    /// Reports proposals as durable when a leader has only started to log them.
    CountEarly,
    /// Treats proposals as acknowledged when they are sent.
    CommitByMinority,
    /// Does the same if the receiver has no vote until a reconfig is committed.
    CommitByOldMembers,
    /// Applies proposals before their commit, on a leader.
    CommitAtOnce,
    /// Sends DIFF instead of TRUNC.
    TruncateNothing,
    /// Has learners truncate one transaction too many.
    TruncateTooMuch,
    /// Sends a snapshot before applying the transactions that it must contain.
    DumpTooSoon,
    /// Skips the first transactions that a learner lacks.
    SkipFirst,
    /// Skips the uncommitted proposals when a learner joins.
    SkipOutstanding,
    /// Treats TRUNC as DIFF, so that a learner keeps transactions that may be uncommitted.
    KeepUncommitted,
    /// Sends NEWLEADER before the transactions that the learner lacks.
    OfferEarly,
    /// Responds to a `sync` before all proposals are committed.
    SyncEarly,
    /// Responds to a `sync` before a quorum has confirmed the leader.
    SyncUnconfirmed,
    /// Responds to a `sync` of the leader's own client from its commit point, which a follower may
    /// have passed.
    SyncFromCommitPoint,
    /// Lets a follower commit before the leader's fsync.
    AnnounceEarly,
    /// Lets a follower commit while a reconfig is pending.
    AnnounceDuringReconfig,
}

/// An input that reports all entries as durable.
const ALL_DURABLE: Input = Input::Durable {
    position: Position(u64::MAX),
};

impl MemberBug {
    /// Alters the recovered state of the member `own`.
    pub(super) fn recover(self, own: ServerId, recovered: &mut Recovered) {
        match self {
            MemberBug::FollowOldEpoch => recovered.epochs.accepted = recovered.epochs.current,
            MemberBug::CountObservers => {
                let servers = recovered.committed.members.servers.iter_mut();
                for (_, other) in servers.filter(|(sid, _)| **sid != own) {
                    other.role = PeerType::Participant;
                }
            }
            _ => {}
        }
    }

    /// Changes an input, or swallows it and adds to the outputs itself.
    pub(super) fn hear(
        self,
        peer: &QuorumPeer,
        mut input: Input,
        outputs: &mut Vec<Output>,
    ) -> Option<Input> {
        match (self, &mut input) {
            (MemberBug::KeepHistory, Input::Installed { zxid, .. }) => {
                *zxid = peer.last_zxid().max(Zxid(0));
            }
            (_, Input::Received { packet, .. }) => match (self, &mut *packet) {
                (MemberBug::KeepUncommitted, &mut Packet::Truncate { zxid }) => {
                    *packet = Packet::Diff { zxid }
                }
                (MemberBug::LeadNewer, Packet::AckEpoch { current, .. }) => {
                    *current = current.map(|_| 0);
                }
                _ => {}
            },
            (MemberBug::SyncEarly | MemberBug::SyncUnconfirmed, Input::Sync { epoch, link })
                if peer.is_active_leader()
                    && *epoch == peer.epoch()
                    && (peer.applied() < peer.last_zxid()) == (self == MemberBug::SyncEarly) =>
            {
                outputs.push(link.map_or(Output::Synced, |link| send(link, Packet::Sync)));
                return None;
            }
            (MemberBug::SyncFromCommitPoint, Input::Sync { epoch, link: None })
                if peer.is_active_leader()
                    && *epoch == peer.epoch()
                    && peer.pending_syncs() == 0
                    && peer.applied() < peer.durable() =>
            {
                outputs.push(Output::Synced);
                return None;
            }
            _ => {}
        }
        Some(input)
    }

    /// Alters a peer's outputs, and returns the inputs that it receives prematurely. `applied` is
    /// the last zxid in the tree, and `votes` returns whether the learner on a link is a voter.
    pub(super) fn execute(
        self,
        peer: &QuorumPeer,
        applied: Zxid,
        votes: impl Fn(Link) -> bool,
        outputs: &mut Vec<Output>,
    ) -> Vec<Input> {
        let mut told = Vec::new();
        for output in std::mem::take(outputs) {
            match peer.role() {
                Role::Leading => told.extend(self.tell_leader(&output, &votes)),
                Role::Following => told.extend(self.tell_follower(peer, &output)),
                Role::Looking | Role::Observing => {}
            }
            if self == MemberBug::VoteEarly && matches!(output, Output::Looking { .. }) {
                told.push(ALL_DURABLE);
            }
            self.add(peer, applied, output, outputs);
        }
        self.announce(peer, outputs);
        told
    }

    /// Adds a DURABLE that is premature, although the receiver is a quorum with the leader in the
    /// active configuration.
    fn announce(self, peer: &QuorumPeer, outputs: &mut Vec<Output>) {
        let (active, proposed) = peer.membership();
        let zxid = match (self, proposed) {
            (MemberBug::AnnounceEarly, None) => peer.last_zxid(),
            (MemberBug::AnnounceDuringReconfig, Some(_)) => peer.durable(),
            _ => return,
        };
        if peer.is_active_leader() && zxid > peer.applied() {
            let mut learners = peer.learners();
            learners.retain(|(_, sid, _)| active.is_quorum(|it| it == peer.id() || it == *sid));
            outputs.extend(
                learners
                    .iter()
                    .map(|it| send(it.0, Packet::Durable { zxid })),
            );
        }
    }

    /// Returns the premature inputs that a leader's output triggers.
    fn tell_leader(self, output: &Output, votes: impl Fn(Link) -> bool) -> Vec<Input> {
        match (self, output) {
            (MemberBug::CountEarly, Output::Append { .. }) => vec![ALL_DURABLE],
            (_, Output::WriteEpoch { file, epoch }) if self.skips(Role::Leading, *file) => {
                vec![epoch_written(*file, *epoch)]
            }
            (
                MemberBug::LeadEarly,
                Output::Send {
                    link,
                    packet: Packet::NewLeader { epoch, .. },
                },
            ) => vec![acknowledged(*link, Zxid::new(*epoch, 0))],
            (
                MemberBug::CommitByMinority | MemberBug::CommitByOldMembers,
                Output::Broadcast { links, entries },
            ) => {
                let zxid = entries.last().map_or(0, |entry| entry.zxid.0);
                let links = links.iter().copied();
                links
                    .filter(|link| self == MemberBug::CommitByMinority || !votes(*link))
                    .map(|link| acknowledged(link, Zxid(zxid)))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the premature input that a follower's output triggers.
    fn tell_follower(self, peer: &QuorumPeer, output: &Output) -> Option<Input> {
        match (self, output) {
            (MemberBug::AckEarly, Output::Append { .. }) if peer.is_serving() => Some(ALL_DURABLE),
            (MemberBug::JoinEarly, Output::Append { .. }) if !peer.is_serving() => {
                Some(ALL_DURABLE)
            }
            (_, Output::WriteEpoch { file, epoch }) => {
                let hurries = match file {
                    EpochFile::Current => self == MemberBug::JoinEarly,
                    EpochFile::Accepted => self == MemberBug::PromiseEarly,
                };
                let is_told = hurries || self.skips(Role::Following, *file);
                is_told.then(|| epoch_written(*file, *epoch))
            }
            _ => None,
        }
    }

    /// Returns whether it never writes this epoch in this role.
    fn skips(self, role: Role, file: EpochFile) -> bool {
        let forgotten = match self {
            MemberBug::ForgetCurrentEpoch => (Role::Following, EpochFile::Current),
            MemberBug::ForgetAcceptedEpoch => (Role::Following, EpochFile::Accepted),
            MemberBug::LeadUnpromised => (Role::Leading, EpochFile::Accepted),
            _ => return false,
        };
        forgotten == (role, file)
    }

    /// Appends an output, reordered or altered.
    fn add(self, peer: &QuorumPeer, applied: Zxid, output: Output, outputs: &mut Vec<Output>) {
        match output {
            Output::WriteEpoch { file, .. } if self.skips(peer.role(), file) => {}
            Output::Send { link, packet } => self.add_packet(link, packet, outputs),
            Output::Append { entries, position } => {
                let joins = peer.role() == Role::Following && !peer.is_serving();
                if self == MemberBug::EpochBeforeHistory && joins {
                    let (file, epoch) = (EpochFile::Current, peer.epoch());
                    outputs.push(Output::WriteEpoch { file, epoch });
                }
                let applies = match peer.role() {
                    Role::Leading => self == MemberBug::CommitAtOnce,
                    Role::Following => self == MemberBug::ApplyProposed && peer.is_serving(),
                    Role::Looking | Role::Observing => false,
                };
                let proposed = applies.then(|| entries.clone());
                outputs.push(Output::Append { entries, position });
                outputs.extend(proposed.map(|entries| Output::Apply { entries }));
            }
            Output::Apply { mut entries } => {
                match self {
                    MemberBug::ApplyReversed => entries.reverse(),
                    MemberBug::ApplyProposed | MemberBug::CommitAtOnce => {
                        entries.retain(|entry: &Entry| entry.zxid > applied);
                    }
                    _ => {}
                }
                outputs.push(Output::Apply { entries });
            }
            Output::SendSnapshot { link, .. } if self == MemberBug::DumpTooSoon => {
                let apply = outputs.pop_if(|last| matches!(last, Output::Apply { .. }));
                let zxid = Zxid(0);
                outputs.push(Output::SendSnapshot { link, zxid });
                outputs.extend(apply);
            }
            Output::ProposeConfig { config }
                if self == MemberBug::ActivateProposed && config.is_change() =>
            {
                outputs.push(Output::Activate { config });
            }
            output => outputs.push(output),
        }
    }

    /// Adds a packet to the earlier outputs.
    fn add_packet(self, link: Link, packet: Packet, outputs: &mut Vec<Output>) {
        let before = match outputs.last() {
            Some(Output::Send { link: last, packet }) if *last == link => Some(packet.clone()),
            _ => None,
        };
        match (self, before, packet) {
            (
                MemberBug::SkipFirst,
                Some(Packet::Diff { .. } | Packet::Truncate { .. }),
                Packet::Proposal(_),
            )
            | (MemberBug::SkipOutstanding, Some(Packet::NewLeader { .. }), Packet::Proposal(_)) => {
            }
            (MemberBug::AckOvertakes, Some(Packet::Ack { zxid }), ack @ Packet::Ack { .. })
                if zxid.counter() == 0 =>
            {
                outputs.insert(outputs.len() - 1, send(link, ack));
            }
            (MemberBug::OfferEarly, _, offer @ Packet::NewLeader { .. }) => {
                let is_missing = |output: &Output| match output {
                    Output::Send { link: to, packet } => {
                        *to == link && matches!(packet, Packet::Proposal(_))
                    }
                    _ => false,
                };
                let place = outputs.iter().position(is_missing);
                outputs.insert(place.unwrap_or(outputs.len()), send(link, offer));
            }
            (MemberBug::TruncateNothing, _, Packet::Truncate { zxid }) => {
                outputs.push(send(link, Packet::Diff { zxid }));
            }
            (MemberBug::TruncateTooMuch, _, Packet::Truncate { zxid }) if zxid.counter() > 1 => {
                let zxid = Zxid(zxid.0 - 1);
                outputs.push(send(link, Packet::Truncate { zxid }));
            }
            (MemberBug::PromiseTwice, _, mut packet) => {
                if let Packet::AckEpoch { current, .. } = &mut packet {
                    current.get_or_insert(0);
                }
                outputs.push(send(link, packet));
            }
            (_, _, packet) => outputs.push(send(link, packet)),
        }
    }
}

fn send(link: Link, packet: Packet) -> Output {
    Output::Send { link, packet }
}

fn epoch_written(file: EpochFile, epoch: u32) -> Input {
    Input::EpochWritten { file, epoch }
}

fn acknowledged(link: Link, zxid: Zxid) -> Input {
    let packet = Packet::Ack { zxid };
    Input::Received { link, packet }
}
