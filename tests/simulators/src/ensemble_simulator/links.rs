//! Delivers packets and votes between members.

use quorate_server::member::{
    Flushed, LinkEnd, Progress, SnapshotProgress, SnapshotSender, Socket as _, TreeReplaced,
};
use quorate_server::zab::election::Notification;
use quorate_server::zab::{Input, Link, ServerId};
use quorate_simulation::{Checked, Violation};

use super::around::WireSocket;
use super::checker::{Name, demand};
use super::member::TREE_BYTES;
use super::network::{BUSY_MICROS, Load, MAX_SHORT_BYTES, WireEnd, WireId};
use super::operator::EditBug;
use super::plan::{MILLI, SECOND, Severity};
use super::process::{Call, NEVER};
use super::world::{Event, World};
use super::{Micros, Mutant};

/// A snapshot transfer to a learner.
#[derive(Debug)]
pub struct SentTree {
    tree: SnapshotSender<WireSocket>,
    /// The time at which the learner times out.
    deadline: Micros,
    /// Whether the first chunk has been serialized.
    begun: bool,
}

impl World {
    /// A member connects to another.
    pub(super) fn dial(&mut self, at: usize, link: Link, to: ServerId) {
        let to = self.net.resolve(at, to).expect("the leader has a host");
        let due = self.arrival();
        let id = self.net.connect(at, self.members[at].life, link, to);
        self.members[at].running().links.insert(link, (id, 0));
        self.net.wire(id).lanes[0].push(due, Load::Open);
        self.arm_wire(id);
    }

    /// Handles the arrival of a new connection at the accepting member.
    fn accept(&mut self, id: WireId) -> Checked {
        let due = self.arrival();
        let wire = self.net.wire(id);
        let (learner, at) = (wire.ends[0].member, wire.ends[1].member);
        let life = self.members[at].life;
        let Some(process) = self.members[at].process.as_deref_mut() else {
            wire.end(1, due);
            return Ok(());
        };
        let number = Link(process.next_link);
        process.next_link += 1;
        process.links.insert(number, (id, 1));
        let socket = WireSocket::new((id, 1), learner, &process.around.handle.deeds);
        let link = LinkEnd::new(number, socket);
        let end = &mut wire.ends[1];
        (end.life, end.open) = (life, true);
        (end.number, end.link) = (Some(number), Some(link.clone()));
        wire.lanes[1].push(due, Load::Opened);
        self.using(at, |member, around| member.accepted(around, link))
    }

    /// Completes a connection at the dialing member.
    fn connected(&mut self, id: WireId) -> Checked {
        let wire = self.net.wire(id);
        let (at, leader) = (wire.ends[0].member, wire.ends[1].member);
        let end = &mut wire.ends[0];
        let (Some(number), true) = (end.number, end.open) else {
            return Ok(());
        };
        let Some(process) = self.members[at].process.as_deref_mut() else {
            return Ok(());
        };
        let socket = WireSocket::new((id, 0), leader, &process.around.handle.deeds);
        let link = LinkEnd::new(number, socket);
        end.link = Some(link.clone());
        link.identify(self.net.id(leader));
        self.using(at, |member, around| member.connected(around, link))
    }

    /// Sends bytes from an end.
    pub(super) fn write(&mut self, (id, end): WireEnd, bytes: Vec<u8>) {
        let due = self.arrival();
        if let Some(wire) = self.net.wires.get_mut(&id) {
            let is_long = bytes.len() > MAX_SHORT_BYTES;
            wire.stuck[end] |= is_long && self.net.narrow.contains(&wire.ends[end].member);
            wire.send(end, due, self.net.transfer, bytes);
        }
        self.arm_wire(id);
    }

    /// Schedules a member's pending output for when the socket is writable.
    pub(super) fn write_later(&mut self, at: usize, (id, end): WireEnd) {
        let Some(wire) = self.net.wires.get_mut(&id) else {
            return;
        };
        let side = &mut wire.ends[end];
        let Some(link) = side.link.as_ref().filter(|_| side.open) else {
            return;
        };
        let waits = std::mem::replace(&mut side.writes_later, true);
        if !link.socket.has_room() {
            self.await_other(id, end);
        } else if !waits {
            self.later(at, Call::SendRest((id, end)));
        }
    }

    /// Flushes the pending output of an end. If the member is closing the connection, it then shuts
    /// down its side and waits briefly for the other.
    pub(super) fn send_rest(&mut self, at: usize, (id, end): WireEnd) -> Checked {
        let Some(wire) = self.net.wires.get_mut(&id) else {
            return Ok(());
        };
        let side = &mut wire.ends[end];
        let Some(link) = side.link.clone().filter(|_| side.open) else {
            return Ok(());
        };
        side.writes_later = false;
        let process = self.members[at].running();
        let is_awaited = process.marked.contains(&link.id) && process.sent_trees.is_empty();
        let mut flushed = Flushed::Quiet;
        self.using(at, |member, around| {
            flushed = member.send_rest(around, &link);
        })?;
        let is_untold = is_awaited && flushed == Flushed::Quiet && link.socket.has_room();
        demand!(
            "L",
            !is_untold,
            "{} is not told of a drained link",
            Name(at)
        );
        if flushed == Flushed::Closed {
            let due = self.arrival();
            if let Some(wire) = self.net.wires.get_mut(&id) {
                wire.end(end, due);
            }
            self.await_other(id, end);
            self.arm_wire(id);
        }
        Ok(())
    }

    /// Closes the connection at one end, regardless of its data in flight.
    pub(super) fn lose(&mut self, (id, end): WireEnd) -> Checked {
        let due = self.arrival();
        let Some(wire) = self.net.wires.get_mut(&id) else {
            return Ok(());
        };
        let side = &mut wire.ends[end];
        if !std::mem::replace(&mut side.open, false) {
            return Ok(());
        }
        let (at, number) = (side.member, side.number);
        side.link = None;
        wire.lanes[end].truncate(0);
        wire.end(end, due);
        self.arm_wire(id);
        match number {
            Some(link) => self.using(at, |member, around| member.closed(around, link)),
            None => Ok(()),
        }
    }

    /// Resumes reading after a snapshot was installed.
    pub(super) fn installed(&mut self, at: usize, link: Link) {
        let Some(&(id, end)) = self.members[at].running().links.get(&link) else {
            return;
        };
        if let Some(wire) = self.net.wires.get_mut(&id) {
            wire.installing = false;
        }
        self.later(at, Call::Read((id, end)));
        self.arm_wire(id);
    }

    /// Starts a snapshot transfer from a member.
    pub(super) fn send_snapshot(&mut self, at: usize, tree: SnapshotSender<WireSocket>) {
        let sent = SentTree {
            tree,
            deadline: self.now + self.patience(),
            begun: false,
        };
        self.send_more_later(at, sent);
    }

    fn send_more_later(&mut self, at: usize, sent: SentTree) {
        let delay = self.rng.u64(100..5_000);
        if let Some(process) = &mut self.members[at].process {
            process.sent_trees.push_back(sent);
            self.after(delay, Event::Tree(at, self.members[at].life));
        }
    }

    /// Continues a member's oldest snapshot transfer.
    pub(super) fn go_on_with_tree(&mut self, at: usize) -> Checked {
        let Some(mut sent) = self.members[at].running().sent_trees.pop_front() else {
            return Ok(());
        };
        if self.send_part(at, &mut sent)? {
            self.send_more_later(at, sent);
            return Ok(());
        }
        // This releases the packets queued behind the snapshot.
        drop(sent);
        self.settle(at)
    }

    /// Sends the next chunk of a snapshot. Returns false after the last one, or if the link has
    /// closed.
    fn send_part(&mut self, at: usize, sent: &mut SentTree) -> Checked<bool> {
        let ((id, end), link) = (sent.tree.link.socket.end, sent.tree.link.id);
        if !sent.begun || sent.tree.chunk.is_empty() {
            let mut progress = Err(TreeReplaced);
            self.using(at, |member, around| {
                progress = member.continue_snapshot(around, &mut sent.tree, TREE_BYTES);
            })?;
            match progress {
                Ok(SnapshotProgress::Send) => sent.begun = true,
                Ok(SnapshotProgress::Await(_)) if self.now <= sent.deadline => return Ok(true),
                Ok(SnapshotProgress::Done) => return Ok(false),
                Ok(SnapshotProgress::Await(_)) | Err(TreeReplaced) => {
                    self.using(at, |member, around| {
                        member.close(around, link, "snapshot transfer failed");
                    })?;
                    return Ok(false);
                }
            }
            if let Some(applied) = self.members[at].applied()
                && let Some(wire) = self.net.wires.get_mut(&id)
            {
                wire.shown = applied;
            }
        }
        match sent.tree.link.socket.write(&sent.tree.chunk) {
            Ok(size) => drop(sent.tree.chunk.drain(..size)),
            Err(_) => self.await_other(id, end),
        }
        self.settle(at)?;
        Ok(self.members[at].is_up())
    }

    /// Schedules what arrives next on both lanes of a connection.
    pub(super) fn arm_wire(&mut self, id: WireId) {
        let Some(wire) = self.net.wires.get_mut(&id) else {
            return;
        };
        if wire.is_over() {
            self.net.wires.remove(&id);
            self.checker.over(id);
            return;
        }
        let members = wire.ends.each_ref().map(|end| end.member);
        for from in 0..2 {
            let is_cut = self.net.is_cut(members[from], members[1 - from]);
            let wire = self.net.wire(id);
            if !is_cut
                && !wire.waits(from)
                && let Some(due) = wire.lanes[from].arm()
            {
                self.at(due, Event::Arrive(id, from));
            }
        }
    }

    pub(super) fn arrive(&mut self, id: WireId, from: usize) -> Checked {
        let Some(wire) = self.net.wires.get(&id) else {
            return Ok(());
        };
        let (sender, receiver) = (&wire.ends[from], &wire.ends[1 - from]);
        let (sender, at) = (sender.member, receiver.member);
        let link = receiver.number.filter(|_| receiver.open);
        if self.postponed(at, Event::Arrive(id, from)) {
            return Ok(());
        }
        let full_until = self.members[at].full_until;
        if full_until > self.now {
            let next = full_until.min(self.now + BUSY_MICROS);
            self.at(next, Event::Arrive(id, from));
            return match link {
                Some(link) => self.using(at, |member, around| {
                    member.handle(around, Input::Busy { link });
                }),
                None => Ok(()),
            };
        }
        let cut = self.net.is_cut(sender, at);
        let wire = self.net.wire(id);
        wire.lanes[from].disarm();
        if !wire.waits(from)
            && !cut
            && let Some(load) = wire.lanes[from].pop(self.now)
        {
            match load {
                Load::Open => self.accept(id)?,
                Load::Opened => self.connected(id)?,
                Load::Bytes(bytes) => self.receive((id, 1 - from), &bytes)?,
                Load::End => self.lose((id, 1 - from))?,
            }
        }
        self.arm_wire(id);
        Ok(())
    }

    /// Delivers bytes to an end. They are silently dropped if it has no receiver.
    fn receive(&mut self, (id, end): WireEnd, bytes: &[u8]) -> Checked {
        let wire = self.net.wire(id);
        let [receiver, sender] = match &mut wire.ends {
            [first, second] if end == 0 => [first, second],
            [first, second] => [second, first],
        };
        if !receiver.open {
            return Ok(());
        }
        if !sender.inbox.awaits_tree() {
            sender.deadline = None;
        }
        if receiver.inbox.awaits_tree() {
            receiver.deadline = None;
        }
        receiver.inbox.input.extend_from_slice(bytes);
        if let Some(link) = &sender.link {
            link.socket.was_read(bytes.len());
        }
        if sender.writes_later {
            let at = sender.member;
            self.later(at, Call::SendRest((id, 1 - end)));
        }
        self.read((id, end))
    }

    /// Has a member read the data received at an end.
    pub(super) fn read(&mut self, (id, end): WireEnd) -> Checked {
        let Some(wire) = self.net.wires.get_mut(&id) else {
            return Ok(());
        };
        let (waits, side) = (wire.waits(1 - end), &mut wire.ends[end]);
        let Some(link) = side.link.clone().filter(|_| side.open && !waits) else {
            return Ok(());
        };
        let at = side.member;
        let mut inbox = std::mem::take(&mut side.inbox);
        let mut progress = Ok(Progress::Nothing);
        self.using(at, |member, around| {
            progress = member.received(around, &link, &mut inbox);
        })?;
        let progress = progress.map_err(|err| Violation {
            rule: "codec",
            what: format!("member {} cannot read what it was sent: {err}", at + 1),
        })?;
        let owes_tree = inbox.awaits_tree();
        let Some(wire) = self.net.wires.get_mut(&id) else {
            return Ok(());
        };
        wire.ends[end].inbox = inbox;
        if progress == Progress::Installing {
            wire.installing = self.members[at].is_up();
            self.checker.receives(at, wire.shown);
        } else if owes_tree {
            self.await_other(id, end);
        }
        Ok(())
    }

    /// Returns a member's timeout for the other end of a connection.
    fn patience(&self) -> Micros {
        match self.plan.severity {
            Severity::Steady | Severity::Mild | Severity::Lasting => 20 * SECOND,
            Severity::Severe => SECOND,
        }
    }

    /// Starts an end's timeout for the other end.
    fn await_other(&mut self, id: WireId, end: usize) {
        let deadline = self.now + self.patience();
        if self.mutant != Some(Mutant::EndlessPatience)
            && let Some(wire) = self.net.wires.get_mut(&id)
            && wire.ends[end].deadline.is_none()
        {
            wire.ends[end].deadline = Some(deadline);
            self.at(deadline, Event::Overdue(id, end));
        }
    }

    /// Times out an end, unless there has been progress since.
    pub(super) fn give_up(&mut self, (id, end): WireEnd) -> Checked {
        let wire = self.net.wires.get(&id);
        let deadline = wire.and_then(|wire| wire.ends[end].deadline);
        if deadline.is_some_and(|deadline| deadline <= self.now) {
            self.lose((id, end))?;
        }
        Ok(())
    }

    /// Breaks a connection, and loses some or all of its data in flight. One end may never detect
    /// it.
    pub(super) fn break_wire(&mut self, id: WireId) {
        let due = self.arrival();
        let unheard = self.rng.usize(..6);
        let wire = self.net.wire(id);
        for end in 0..2 {
            let under_way = wire.lanes[end].len();
            wire.lanes[end].truncate(self.rng.usize(..=under_way));
            let is_unheard = end == unheard;
            wire.end(end, if is_unheard { NEVER } else { due });
        }
        if wire.installing && self.rng.bool() {
            // The learner notices when it sends something.
            let at = wire.ends[0].member;
            self.later(at, Call::Lose((id, 0)));
        }
        self.arm_wire(id);
    }

    /// Sends a vote to the host that has the name of server `to`, and to one that has connected with
    /// that id. A real server keeps only one of the two connections at a time.
    pub(super) fn send_vote(&mut self, from: usize, to: ServerId, vote: &Notification) {
        let Some(named) = self.net.resolve(from, to) else {
            return;
        };
        let connected = self
            .net
            .twin(named)
            .filter(|it| self.net.has_votes(from, *it));
        for host in [named].into_iter().chain(connected) {
            self.send_vote_to_host(from, host, vote.clone());
        }
    }

    fn send_vote_to_host(&mut self, from: usize, to: usize, vote: Notification) {
        let due = self.arrival();
        if !self.members[to].is_up() && !self.net.votes_are_cut(from, to) && self.rng.u8(..8) > 0 {
            // The port refuses the connection, unless the whole machine is off.
            let (sid, reachable) = (self.net.id(to), false);
            self.later(from, Call::Hear(Input::Reachable { sid, reachable }));
        }
        let (pair, lane) = self.net.vote_lane(from, to);
        if pair.up {
            // One vote may be in flight. Of the queued ones, only the newest is kept.
            let is_full = pair.lanes[lane].len() > 1;
            match pair.lanes[lane].back_mut() {
                Some(waiting) if is_full => *waiting = vote,
                _ => pair.lanes[lane].push(due, vote),
            }
        }
        self.arm_votes(from, to);
    }

    pub(super) fn arm_votes(&mut self, from: usize, to: usize) {
        if self.net.votes_are_cut(from, to) {
            return;
        }
        let (pair, lane) = self.net.vote_lane(from, to);
        if let Some(due) = pair.lanes[lane].arm() {
            self.at(due, Event::Vote(from, to));
        }
    }

    pub(super) fn vote_arrives(&mut self, from: usize, to: usize) -> Checked {
        let (now, cut) = (self.now, self.net.votes_are_cut(from, to));
        let (pair, lane) = self.net.vote_lane(from, to);
        pair.lanes[lane].disarm();
        if !cut
            && let Some(mut notification) = pair.lanes[lane].pop(now)
            && self.members[to].is_up()
        {
            if self.members[to].edit_bug == Some(EditBug::IgnoresStoredVoters) {
                notification.stored_voters.clear();
            }
            let from = self.net.id(from);
            let vote = Input::Notified { from, notification };
            self.using(to, |member, around| member.handle(around, vote))?;
        }
        self.arm_votes(from, to);
        Ok(())
    }

    /// Two election ports connect, if they can.
    pub(super) fn meet(&mut self, a: usize, b: usize) -> Checked {
        let cut = self.net.votes_are_cut(a, b) || self.net.votes_are_cut(b, a);
        let knows = |at: usize, other| {
            let process = self.members[at].process.as_ref();
            let sid = self.net.id(other);
            let has_name = process.is_some_and(|it| it.around.has_address(sid));
            let has_name = has_name || process.is_some_and(|it| it.contacts.contains(&sid));
            has_name && self.net.id(at) != sid && self.net.resolve(at, sid) == Some(other)
        };
        // Whether rival ensembles find each other depends on the addresses that they know.
        let are_unrelated = !self.has_one_history() && !knows(a, b) && !knows(b, a);
        let up = self.members[a].is_up() && self.members[b].is_up();
        let (pair, _) = self.net.vote_lane(a, b);
        if pair.up || !up {
            return Ok(());
        }
        if cut || are_unrelated {
            let delay = self.rng.u64(20 * MILLI..200 * MILLI);
            self.after(delay, Event::Meet(a, b));
            return Ok(());
        }
        pair.up = true;
        for (from, to) in [(a, b), (b, a)] {
            let (sid, reachable) = (self.net.id(to), true);
            self.later(from, Call::Hear(Input::Reachable { sid, reachable }));
        }
        Ok(())
    }

    /// Closes the connection between two election ports, which then try to reconnect.
    pub(super) fn part(&mut self, a: usize, b: usize) {
        let (pair, _) = self.net.vote_lane(a, b);
        if !std::mem::replace(&mut pair.up, false) {
            return;
        }
        pair.lanes.iter_mut().for_each(|lane| lane.truncate(0));
        for (from, to) in [(a, b), (b, a)] {
            let (sid, reachable) = (self.net.id(to), false);
            self.later(from, Call::Hear(Input::Reachable { sid, reachable }));
        }
        let delay = self.rng.u64(MILLI..100 * MILLI);
        self.after(delay, Event::Meet(a, b));
    }
}
