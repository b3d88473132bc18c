//! Turns an event into a peer's inputs, and executes its outputs, as the server's driver does.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::{OpCode, SessionId, Zxid};
use zab::election::Notification;
use zab::{Entry, Input, Link, LogRead, Membership, Output, Packet, PacketSource, Request, Role};

use crate::catalog::{Parcel, Values};
use crate::disk::{self, Disk, DiskWrite, History};
use crate::network::{Channel, Sid, Traffic};
use crate::properties::{Milestone, Observation};
use crate::scenario::Elections;
use crate::server::{Effect, Event, Process};
use crate::table::Id;

/// A learner's link to its leader. The leader's link to a learner is that server's index.
const UPSTREAM: Link = Link(u64::MAX);

/// Runs one step of a server.
pub(crate) struct Driver<'a> {
    sid: Sid,
    process: &'a mut Process,
    disk: &'a mut Disk,
    elections: Elections,
    values: &'a mut Values,
    inputs: VecDeque<Input>,
    outputs: Vec<Output>,
    effects: Vec<Effect>,
    has_exceeded_rounds: bool,
}

impl<'a> Driver<'a> {
    pub(crate) fn new(
        process: &'a mut Process,
        disk: &'a mut Disk,
        elections: Elections,
        values: &'a mut Values,
    ) -> Self {
        Driver {
            sid: process.peer.id().into(),
            process,
            disk,
            elections,
            values,
            inputs: VecDeque::new(),
            outputs: Vec::new(),
            effects: Vec::new(),
            has_exceeded_rounds: false,
        }
    }

    pub(crate) fn run(mut self, event: Event) -> Vec<Effect> {
        self.begin(event);
        loop {
            for output in std::mem::take(&mut self.outputs) {
                self.execute(output);
            }
            let peer = &mut self.process.peer;
            peer.forget_start_of_role();
            peer.reuse_link_ids();
            peer.skip_backoff();
            let is_due = peer.role() == Role::Looking && peer.deadline() == Some(0);
            let Some(input) = self.inputs.pop_front().or(is_due.then_some(Input::Wake)) else {
                break;
            };
            peer.step(0, input, &mut self.outputs);
        }
        if let Elections::Appointed { .. } = self.elections {
            self.process.peer.forget_election();
        }
        if self.has_exceeded_rounds {
            self.effects.push(Effect::Exit);
        }
        self.effects
    }

    fn begin(&mut self, event: Event) {
        let peer = &mut self.process.peer;
        let epoch = peer.epoch();
        match event {
            Event::Start | Event::PowerFailure | Event::DiskLoss => {}
            Event::Fsync => self.complete_writes(1),
            Event::Timeout => peer.time_out(&mut self.outputs),
            Event::EndOfWait => peer.skip_election_waits(&mut self.outputs),
            Event::Appointment {
                leader,
                has_abstained,
            } => peer.assume_elected(leader.into(), has_abstained, &mut self.outputs),
            Event::Reachable(sid, reachable) => {
                let sid = sid.into();
                self.input(Input::Reachable { sid, reachable });
            }
            Event::Accepted(learner) => {
                let link = link_of(Channel::new(Traffic::ToLeader, learner, self.sid));
                self.input(Input::Accepted { link });
            }
            Event::Connected => self.input(Input::Connected { link: UPSTREAM }),
            Event::Message(channel, id) if channel.traffic == Traffic::Votes => {
                self.receive_vote(channel.from, id);
            }
            Event::Message(channel, id) => self.receive_packet(link_of(channel), id),
            Event::Closed(channel) => {
                let link = link_of(channel);
                self.close(link);
                self.input(Input::Closed { link });
            }
            Event::Write => self.propose(disk::write(&self.history(), epoch, "new")),
            Event::Session => self.propose(disk::session(&self.history(), epoch)),
            Event::Reconfig { observer } => {
                self.propose(disk::reconfig(&self.history(), epoch, observer));
            }
            Event::Sync if peer.is_active_leader() => self.input(Input::Sync { epoch, link: None }),
            Event::Sync => self.send(UPSTREAM, sync_request()),
            Event::Transfer => self.resign(),
        }
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::Notify { to, notification } => self.send_vote(to.into(), notification),
            Output::Connect { link, to } => {
                assert_eq!(link, UPSTREAM);
                self.process.upstream = Some(to.into());
                self.effects.push(Effect::Connect(to.into()));
            }
            Output::Send { link, packet } => self.send(link, packet),
            Output::Broadcast { links, entries } => {
                for link in links {
                    for entry in &entries {
                        self.send(link, Packet::Proposal(entry.clone()));
                    }
                }
            }
            Output::Mark { link } => self.input(Input::Drained { link }),
            Output::Close { link, .. } => self.close(link),
            Output::SendSnapshot { link, .. } => self.send_snapshot(link),
            // The peer keeps in memory everything since its last snapshot.
            Output::ReadLog { link, .. } => {
                let read = LogRead::Gap;
                self.input(Input::LogRead { link, read });
            }
            Output::Append { entries, position } => {
                self.write(DiskWrite::Append(entries, position));
            }
            Output::WriteEpoch { file, epoch } => self.write(DiskWrite::Epoch(file, epoch)),
            Output::WriteIdentity(identity) => self.write(DiskWrite::Identity(identity)),
            Output::Truncate { zxid } => {
                self.reach(Milestone::Truncation);
                self.process.applied = self.process.applied.min(zxid);
                self.write(DiskWrite::Truncate(zxid));
            }
            Output::Activate { config } => {
                if config.is_change() {
                    self.reach(Milestone::Reconfiguration);
                }
                self.disk.store(Some(config));
            }
            Output::StoreConfig { config } => {
                let is_edit = |it: &Membership| it.members.servers.len() < Sid::ALL.len();
                if config.as_ref().is_some_and(is_edit) {
                    self.reach(Milestone::Edit);
                }
                self.disk.store(config);
            }
            Output::ProposeConfig { config } => self.disk.propose(config),
            Output::SetAside { .. } => self.reach(Milestone::ChangeOfEnsemble),
            other => self.execute_for_clients(other),
        }
    }

    /// Executes an output that concerns the service.
    fn execute_for_clients(&mut self, output: Output) {
        match output {
            Output::Apply { entries } => {
                self.process.applied = disk::last_zxid(&entries);
                self.show_tree();
            }
            Output::Lead { epoch } => {
                let tree = self.tree();
                self.observe(Observation::Leads { epoch, tree });
                self.process.is_serving = true;
                self.show_tree();
            }
            Output::Follow { .. } => {
                self.process.is_serving = true;
                self.show_tree();
            }
            Output::Looking { handed_over, .. } => {
                if handed_over {
                    self.reach(Milestone::Transfer);
                }
                self.process.is_serving = false;
                self.process.has_resigned = false;
                self.observe(Observation::StopsServing);
            }
            Output::Resign { .. } => self.resign(),
            Output::Synced => self.complete_sync(),
            Output::Deliver { from, packet } => self.deliver(from, packet),
            _ => {}
        }
    }

    fn deliver(&mut self, from: PacketSource, packet: Packet) {
        match (from, packet) {
            (PacketSource::Leader(_), Packet::Sync) => self.complete_sync(),
            (PacketSource::Leader(link), Packet::Ping { zxid, .. }) => {
                let sessions = Bytes::new();
                self.send(link, Packet::Ping { zxid, sessions });
            }
            (PacketSource::Learner(link), Packet::Request(_)) => {
                let epoch = self.process.peer.epoch();
                let link = Some(link);
                self.input(Input::Sync { epoch, link });
            }
            _ => {}
        }
    }

    fn input(&mut self, input: Input) {
        self.inputs.push_back(input);
    }

    fn propose(&mut self, entry: Entry) {
        let epoch = entry.zxid.epoch();
        let entries = vec![entry];
        self.input(Input::Propose { epoch, entries });
    }

    fn resign(&mut self) {
        self.process.has_resigned = true;
        self.input(Input::HandOver { to: None });
    }
}

/// The network.
impl Driver<'_> {
    fn send_vote(&mut self, to: Sid, vote: Notification) {
        let Elections::Real(voting) = self.elections else {
            return;
        };
        self.has_exceeded_rounds |= vote.round > voting.last_round;
        if self.has_exceeded_rounds {
            return;
        }
        if vote.zxid == Zxid(-1) {
            self.reach(Milestone::Abstention);
        }
        let channel = Channel::new(Traffic::Votes, self.sid, to);
        let id = self.values.votes.intern(vote);
        self.effects.push(Effect::Send(channel, id));
    }

    fn receive_vote(&mut self, from: Sid, id: Id) {
        let notification = self.values.votes[id].clone();
        if self.disk.ensemble_id().is_foreign(notification.ensemble_id) {
            self.reach(Milestone::ForeignVote);
        }
        let from = from.into();
        self.input(Input::Notified { from, notification });
    }

    fn send(&mut self, link: Link, packet: Packet) {
        let tree = None;
        self.send_parcel(link, Parcel { packet, tree });
    }

    fn send_snapshot(&mut self, link: Link) {
        let zxid = self.process.applied;
        let packet = Packet::Snapshot { zxid };
        let tree = Some(self.tree());
        self.send_parcel(link, Parcel { packet, tree });
        self.input(Input::SnapshotBegun { link, zxid });
    }

    fn send_parcel(&mut self, link: Link, parcel: Parcel) {
        if let Some(incoming) = self.incoming_channel(link) {
            let id = self.values.parcels.intern(parcel);
            self.effects.push(Effect::Send(incoming.reverse(), id));
        }
    }

    fn receive_packet(&mut self, link: Link, id: Id) {
        let Parcel { packet, tree } = self.values.parcels[id].clone();
        let input = Input::Received { link, packet };
        self.process.peer.step(0, input, &mut self.outputs);
        let has_rejected = self.process.peer.role() == Role::Looking;
        if let Some(tree) = tree.filter(|_| !has_rejected) {
            self.install(link, self.values.histories[tree].clone());
        }
    }

    fn close(&mut self, link: Link) {
        let incoming = self.incoming_channel(link);
        self.effects.extend(incoming.map(Effect::Close));
        if link == UPSTREAM {
            self.process.upstream = None;
        }
    }

    fn incoming_channel(&self, link: Link) -> Option<Channel> {
        let (traffic, from) = match link {
            UPSTREAM => (Traffic::ToLearner, self.process.upstream?),
            Link(index) => (Traffic::ToLeader, Sid::ALL[index as usize]),
        };
        Some(Channel::new(traffic, from, self.sid))
    }
}

/// The disk and the tree.
impl Driver<'_> {
    /// Starts a write. Under appointed leaders, only an append takes a step of its own.
    fn write(&mut self, write: DiskWrite) {
        let is_append = matches!(write, DiskWrite::Append(..));
        self.process.pending_writes.push_back(write);
        if !is_append && matches!(self.elections, Elections::Appointed { .. }) {
            self.complete_writes(self.process.pending_writes.len());
        }
    }

    fn complete_writes(&mut self, count: usize) {
        for write in self.process.pending_writes.drain(..count) {
            self.inputs.push_back(self.disk.complete(write));
        }
    }

    fn install(&mut self, link: Link, snapshot: History) {
        self.reach(Milestone::Snapshot);
        self.complete_writes(self.process.pending_writes.len());
        self.process.applied = disk::last_zxid(&snapshot);
        self.input(Input::Installed {
            link,
            zxid: self.process.applied,
            shown: disk::last_config(&snapshot),
            has_client_data: snapshot.iter().any(Entry::is_client_write),
        });
        self.disk.log = snapshot;
    }

    /// Returns the history that the disk will have once the pending writes are complete.
    fn history(&self) -> History {
        let mut disk = self.disk.clone();
        for write in &self.process.pending_writes {
            disk.complete(write.clone());
        }
        disk.log
    }

    fn tree(&mut self) -> Id {
        let mut history = self.history();
        history.retain(|entry| entry.zxid <= self.process.applied);
        self.values.histories.intern(history)
    }

    fn show_tree(&mut self) {
        if self.process.is_serving {
            let tree = self.tree();
            self.observe(Observation::Shows { tree });
        }
    }

    fn complete_sync(&mut self) {
        let epoch = self.disk.epochs.current;
        let tree = self.tree();
        self.observe(Observation::CompletesSync { epoch, tree });
    }

    fn reach(&mut self, milestone: Milestone) {
        self.observe(Observation::Reaches(milestone));
    }

    fn observe(&mut self, observation: Observation) {
        self.effects.push(Effect::Observe(observation));
    }
}

/// Returns the receiver's link for a channel of packets.
fn link_of(incoming: Channel) -> Link {
    match incoming.traffic {
        Traffic::ToLearner => UPSTREAM,
        _ => Link(incoming.from.index() as u64),
    }
}

fn sync_request() -> Packet {
    Packet::Request(Request {
        session: SessionId(1),
        cxid: 0,
        op: OpCode::Sync.number(),
        body: Bytes::new(),
        ids: [].into(),
    })
}
