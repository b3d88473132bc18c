//! Injects and heals faults.

use std::io;

use quorate_proto::Zxid;
use quorate_server::storage::StorageError;
use quorate_server::storage::epoch::EpochFile;
use quorate_server::storage::mem_disk::{MemDisk, Verb};
use quorate_server::zab::{Output, Packet};
use quorate_simulation::Checked;
use quorate_simulation::world::broken;

use super::Micros;
use super::network::WireId;
use super::plan::{Blow, Death, Fault, MILLI, Point, Ports, Shape, Whom};
use super::process::Call;
use super::world::{Event, World};
use crate::damage::{Archive, Damage};

/// An active fault that must be undone later.
#[derive(Debug)]
pub enum Active {
    /// These directions are cut.
    Cut(Ports, Vec<(usize, usize)>),
    /// The network is slow.
    SlowNetwork,
    /// Data packets are slow.
    SlowLinks,
    /// A member's outgoing traffic is stalled.
    Stuck(usize),
    /// A disk is slow, or hangs.
    Disk(usize),
    /// A clock drifts.
    Drift(usize),
    /// When the member starts an election after losing its leader, it is isolated for this long.
    Search(usize, Micros),
    /// When the leader is established, it is to transfer leadership.
    Reign,
}

impl World {
    /// Injects a fault of the plan.
    pub(super) fn strike(&mut self, at: usize) -> Checked {
        let fault = self.plan.faults[at].1;
        if self.healed.is_some() {
            return Ok(());
        }
        self.note(|| format!("! {fault:?}"));
        match fault {
            Fault::Crash(whom, death, down) => {
                let victim = self.find(whom);
                self.kill(victim, death, down);
            }
            Fault::Blackout(death, down) => {
                for victim in 0..self.members.len() {
                    let down = self.rng.u64(MILLI..=down);
                    self.kill(victim, death, down);
                }
            }
            Fault::Pause(whom, length) => {
                let victim = self.find(whom);
                self.members[victim].paused_until = self.now + length;
            }
            Fault::Cut(shape, ports, length) => {
                let cuts = self.directions(shape);
                self.cut(ports, &cuts, length);
            }
            Fault::Outage(shape, length) => {
                let cuts = self.directions(shape);
                self.block(Ports::All, cuts, length);
            }
            Fault::Desert(whom, length) => {
                let victim = self.find(whom);
                self.isolate(victim, length);
                self.desert(victim);
            }
            Fault::Break(whom) => {
                let victim = self.find(whom);
                self.break_connections(|a, b| a == victim || b == victim);
            }
            Fault::Strand(length) => self.strand(length),
            Fault::SlowNetwork(slowness, length) => {
                self.net.slowness = slowness;
                self.last(length, Active::SlowNetwork);
            }
            Fault::SlowLinks(transfer, length) => {
                self.net.transfer = transfer;
                self.last(length, Active::SlowLinks);
            }
            Fault::Stall(whom, length) => self.stall(whom, length),
            Fault::Narrow(whom, length) => {
                let victim = self.find(whom);
                self.net.narrow.insert(victim);
                self.last(length, Active::Stuck(victim));
            }
            Fault::FullQueue(whom, length) => {
                let victim = self.find(whom);
                self.members[victim].full_until = self.now + length;
            }
            Fault::SlowDisk(whom, slowness, length) => {
                let victim = self.find(whom);
                self.members[victim].slowness = slowness;
                self.last(length, Active::Disk(victim));
            }
            Fault::Hang(whom, length) => {
                let victim = self.find(whom);
                self.members[victim].hangs = true;
                self.last(length, Active::Disk(victim));
            }
            Fault::Drift(whom, speed, length) => {
                let victim = self.find(whom);
                self.members[victim].clock.drift(self.now, speed);
                self.clock_changed(victim);
                self.last(length, Active::Drift(victim));
            }
            Fault::Jump(whom, by) => {
                let victim = self.find(whom);
                self.members[victim].clock.jump(self.now, by);
                self.clock_changed(victim);
            }
            Fault::Damage(whom, down) => {
                let victim = self.find(whom);
                if self.members[victim].is_up() {
                    self.kill(victim, Death::Killed, down);
                    self.damage(victim);
                }
            }
            Fault::Copy(whom, down) => {
                let victim = self.find(whom);
                self.copy(victim, down);
            }
            Fault::Wipe(whom, down) => {
                let victim = self.find(whom);
                self.wipe(victim, down);
            }
            Fault::Ambush(point, passed, blow) => self.ambushes.push((point, passed, blow)),
            Fault::Reconfig(change) => self.changes.push_back(change),
            Fault::HandOver => self.hand_over()?,
        }
        Ok(())
    }

    /// Disconnects a follower that has a writing client from its leader, and isolates it during the
    /// election.
    fn strand(&mut self, length: Micros) {
        let leader = self.leader();
        let writers = self.clients.iter().filter(|client| !client.reads);
        let conns = writers.filter_map(|client| self.conns.get(&client.conn?));
        let mut places = conns.map(|conn| conn.member);
        let place = places.find(|place| Some(*place) != leader);
        let victim = place.unwrap_or_else(|| self.find(Whom::Other));
        self.break_connections(|a, b| a == victim || b == victim);
        let delay = self.rng.u64(2 * MILLI..8 * MILLI);
        self.last(delay, Active::Search(victim, length));
    }

    /// Stalls a member's outgoing traffic on some of its connections.
    fn stall(&mut self, whom: Whom, length: Micros) {
        let victim = self.find(whom);
        for wire in self.net.wires.values_mut() {
            for end in 0..2 {
                let is_hit = wire.ends[end].member == victim && self.rng.bool();
                wire.stuck[end] |= is_hit;
            }
        }
        self.last(length, Active::Stuck(victim));
    }

    /// Keeps a fault active for `length`.
    fn last(&mut self, length: Micros, active: Active) {
        let at = self.active.last_key_value().map_or(0, |(at, _)| at + 1);
        self.active.insert(at, active);
        self.after(length, Event::FaultEnds(at));
    }

    /// Ends a fault.
    pub(super) fn relent(&mut self, at: usize) -> Checked {
        match self.active.remove(&at) {
            Some(Active::Cut(ports, cuts)) => {
                for (from, to) in cuts {
                    self.net.cut(from, to, ports, false);
                }
                self.arm_everything();
            }
            Some(Active::SlowNetwork) => self.net.slowness = 1,
            Some(Active::SlowLinks) => self.net.transfer = 0,
            Some(Active::Stuck(victim)) => {
                self.net.unstick(victim);
                self.arm_everything();
            }
            Some(Active::Disk(victim)) => {
                self.members[victim].slowness = 1;
                self.members[victim].hangs = false;
                self.work(victim);
            }
            Some(Active::Drift(victim)) => {
                self.members[victim].clock.drift(self.now, 1_000_000);
                self.clock_changed(victim);
            }
            Some(Active::Search(victim, length)) if self.healed.is_none() => {
                self.isolate(victim, length);
                self.last(length - length / 8, Active::Reign);
            }
            Some(Active::Reign) if self.healed.is_none() => self.hand_over()?,
            Some(Active::Search(..) | Active::Reign) | None => {}
        }
        Ok(())
    }

    /// Ends all faults. From now on, the ensemble must recover.
    pub(super) fn heal(&mut self) -> Checked {
        self.note(|| "! everything heals");
        self.healed = Some(self.now);
        while let Some(at) = self.active.keys().next().copied() {
            self.relent(at)?;
        }
        self.ambushes.clear();
        self.changes.clear();
        self.arm_everything();
        for at in 0..self.members.len() {
            let member = &mut self.members[at];
            member.paused_until = self.now;
            member.full_until = self.now;
            if let Some(process) = member.process.as_deref_mut() {
                process.deeds_left = None;
                // There is no write number 0 that could fail.
                member.disk.fail(Verb::Write, 0, io::ErrorKind::Other);
            }
            self.after(0, Event::Start(at));
        }
        self.after(0, Event::Look);
        Ok(())
    }

    pub(super) fn arm_everything(&mut self) {
        let wires: Vec<WireId> = self.net.wires.keys().copied().collect();
        for wire in wires {
            self.arm_wire(wire);
        }
        for (from, to) in pairs(self.members.len()) {
            self.arm_votes(from, to);
        }
    }

    /// Returns the fault that this output triggers, if one is armed for it.
    pub(super) fn ambushed(&mut self, output: &Output) -> Option<Blow> {
        if self.ambushes.is_empty() {
            return None;
        }
        let point = point_of(output)?;
        let at = self.ambushes.iter().position(|(at, ..)| *at == point)?;
        match &mut self.ambushes[at].1 {
            0 => Some(self.ambushes.swap_remove(at).2),
            passed => {
                *passed -= 1;
                None
            }
        }
    }

    /// Applies a triggered fault to a member.
    pub(super) fn fall(&mut self, victim: usize, blow: Blow) {
        self.note(|| format!("! {blow:?} on {}", victim + 1));
        match blow {
            Blow::Die(_, down) => {
                self.crash(victim, Death::Power);
                self.after(down, Event::Start(victim));
            }
            Blow::Break => self.break_connections(|a, b| a == victim || b == victim),
            Blow::Pause(length) => self.members[victim].paused_until = self.now + length,
            Blow::Isolate(length) => self.isolate(victim, length),
        }
    }

    /// Isolates a member for `length`.
    fn isolate(&mut self, victim: usize, length: Micros) {
        let others = (0..self.members.len()).filter(|other| *other != victim);
        let cuts = others.flat_map(|other| [(victim, other), (other, victim)]);
        self.cut(Ports::All, &Vec::from_iter(cuts), length);
    }

    /// Has the other members close their connections to a member. Data already sent may still
    /// arrive.
    fn desert(&mut self, victim: usize) {
        let others = self.net.wires.iter().filter_map(|(id, wire)| {
            let end = wire.ends.iter().position(|end| end.member == victim)?;
            let other = &wire.ends[1 - end];
            other.open.then_some((other.member, (*id, 1 - end)))
        });
        for (member, end) in others.collect::<Vec<_>>() {
            self.later(member, Call::Lose(end));
        }
    }

    /// Chooses the target of a fault.
    fn find(&mut self, whom: Whom) -> usize {
        let any = self.rng.usize(..self.members.len());
        match (whom, self.leader()) {
            (Whom::Member(member), _) => member,
            (Whom::Leader, Some(leader)) => leader,
            (Whom::Other, Some(leader)) if leader == any => (any + 1) % self.members.len(),
            _ => any,
        }
    }

    fn kill(&mut self, victim: usize, death: Death, down: Micros) {
        let member = &mut self.members[victim];
        let Some(process) = member.process.as_deref_mut() else {
            return;
        };
        match death {
            Death::AtOutput(left) => process.deeds_left = Some(left),
            Death::Disk => {
                let (verb, count) = if self.rng.bool() {
                    (Verb::Write, member.disk.writes())
                } else {
                    (Verb::Sync, member.disk.syncs())
                };
                let nth = count + self.rng.u64(1..6);
                member.disk.fail(verb, nth, io::ErrorKind::Other);
                member.failing = true;
            }
            Death::Killed | Death::Power => {
                self.crash(victim, death);
                return self.after(down, Event::Start(victim));
            }
        }
        // It must restart whenever it dies. The event has no effect while it is running.
        self.after(down + 200 * MILLI, Event::Start(victim));
        self.after(down + 2_000 * MILLI, Event::Start(victim));
    }

    /// Backs up a member's data directory, or restores an older backup.
    fn copy(&mut self, victim: usize, down: Micros) {
        let member = &self.members[victim];
        if !member.is_up() || member.blank || member.failing {
            return;
        }
        let Some((disk, known)) = &member.copy else {
            let copy = (member.disk.kill(), self.checker.copied(victim));
            self.members[victim].copy = Some(copy);
            return;
        };
        let (disk, known) = (disk.kill(), known.clone());
        if !self.checker.can_go_back(victim, &known) {
            return;
        }
        self.note(|| format!("! {} goes back to an older copy", victim + 1));
        self.kill(victim, Death::Killed, down);
        self.members[victim].disk = disk;
        self.members[victim].interrupted = None;
        self.checker.goes_back(victim, &known);
    }

    /// Replaces a member's disk with an empty one, on which it creates a new database.
    fn wipe(&mut self, victim: usize, down: Micros) {
        let member = &self.members[victim];
        let is_dispensable = |members| self.checker.has_quorum_with_data(members, Some(victim));
        let is_tolerated = self.checker.can_abstain(victim)
            && self.requested.values().all(is_dispensable)
            && (self.plan.spares == 0
                || self.checker.can_forget_members(victim, &member.configured));
        if !member.is_up() || !is_tolerated {
            return;
        }
        self.note(|| format!("! {} loses its disk", victim + 1));
        self.kill(victim, Death::Killed, down);
        let member = &mut self.members[victim];
        (member.disk, member.blank) = (MemDisk::new(), false);
        (member.interrupted, member.copy) = (None, None);
        member.archive = Archive::default();
        self.checker.wiped(victim, Zxid(0));
    }

    fn clock_changed(&mut self, victim: usize) {
        if let Some(process) = self.members[victim].process.as_deref_mut() {
            process.wake = None;
        }
        self.rearm(victim);
    }

    fn cut(&mut self, ports: Ports, cuts: &[(usize, usize)], length: Micros) {
        self.block(ports, cuts.to_vec(), length);
        // Some connections break immediately, and others stall until the partition heals.
        if self.rng.bool() {
            self.break_connections(|a, b| cuts.contains(&(a, b)));
        }
    }

    /// Holds back the traffic in some directions for `length`.
    fn block(&mut self, ports: Ports, cuts: Vec<(usize, usize)>, length: Micros) {
        for (from, to) in &cuts {
            self.net.cut(*from, *to, ports, true);
        }
        self.last(length, Active::Cut(ports, cuts));
    }

    /// The directions that a shape cuts.
    fn directions(&mut self, shape: Shape) -> Vec<(usize, usize)> {
        let count = self.members.len();
        let mut order: Vec<usize> = (0..count).collect();
        self.rng.shuffle(&mut order);
        let place = |member: usize| order.iter().position(|at| *at == member).unwrap_or(0);
        let hit = match shape {
            Shape::Alone(whom) | Shape::OneWay(whom, _) => self.find(whom),
            _ => order[0],
        };
        let half = count / 2;
        let is_cut = |from: usize, to: usize| match shape {
            Shape::Alone(_) => from == hit || to == hit,
            Shape::OneWay(_, true) => from == hit,
            Shape::OneWay(_, false) => to == hit,
            Shape::Halves => (place(from) <= half) != (place(to) <= half),
            Shape::Bridge => {
                place(from) != half
                    && place(to) != half
                    && (place(from) < half) != (place(to) < half)
            }
            Shape::Ring => {
                let distance = (place(from) + count - place(to)) % count;
                count > 3 && distance != 1 && distance != count - 1 || count <= 3 && distance == 1
            }
            Shape::Pair => place(from) < 2 && place(to) < 2,
        };
        let cuts = pairs(count).filter(|(from, to)| is_cut(*from, *to));
        cuts.collect()
    }

    fn break_connections(&mut self, hit: impl Fn(usize, usize) -> bool) {
        let wires = self.net.wires.iter();
        let wires = wires.filter(|(_, wire)| hit(wire.ends[0].member, wire.ends[1].member));
        let wires: Vec<WireId> = wires.map(|(id, _)| *id).collect();
        for wire in wires {
            if self.rng.u8(..4) > 0 {
                self.break_wire(wire);
            }
        }
        let voting: Vec<(usize, usize)> = self.net.votes.keys().copied().collect();
        for (a, b) in voting.into_iter().filter(|(a, b)| hit(*a, *b)) {
            if self.rng.bool() {
                self.part(a, b);
            }
        }
    }

    /// Damages a stopped member's snapshots and logs. If it starts with them, the damage stays, and
    /// must not reach the members that it synchronizes.
    fn damage(&mut self, victim: usize) {
        let member = &mut self.members[victim];
        member.intact = Some(member.disk.kill());
        let kind = Damage::ALL[self.rng.usize(..Damage::ALL.len())];
        let done = kind.inflict(&member.files(), &member.archive, &mut self.rng);
        self.note(|| format!("! {kind:?} on {}: {done}", victim + 1));
    }

    /// Handles a member that fails to start from its disk, which is correct only if the disk was
    /// damaged. The member then gets its original disk back, or an empty one if the others can
    /// spare its data.
    pub(super) fn refuses(&mut self, at: usize, err: &StorageError) -> Checked {
        self.note(|| format!("{}: refuses: {err}", at + 1));
        let is_about_lines = err
            .to_string()
            .contains("other addresses than the server lines");
        if is_about_lines && self.members[at].may_reject_lines {
            return Ok(());
        }
        let Some(intact) = self.members[at].intact.take() else {
            return broken("P8", format!("member {} does not start: {err}", at + 1));
        };
        self.members[at].disk = intact;
        // If its acknowledgements are still in flight, it must keep its data.
        let is_heard = self.net.wires.values().any(|wire| wire.brings_word_of(at));
        if self.healed.is_none() && !is_heard && self.checker.can_spare(at) {
            self.note(|| format!("{}: begins again without data", at + 1));
            self.members[at].disk = MemDisk::new();
            self.members[at].archive = Archive::default();
            self.members[at].blank = true;
            self.members[at].interrupted = None;
            self.checker.wiped(at, Zxid(-1));
        }
        self.after(50 * MILLI, Event::Start(at));
        Ok(())
    }
}

/// Returns all ordered pairs of `count` members.
fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    let pairs = (0..count).flat_map(move |from| (0..count).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

/// Returns the protocol step that an output represents.
fn point_of(output: &Output) -> Option<Point> {
    Some(match output {
        Output::WriteEpoch { file, .. } => match file {
            EpochFile::Accepted => Point::WriteAcceptedEpoch,
            EpochFile::Current => Point::WriteCurrentEpoch,
        },
        Output::Send { packet, .. } => match packet {
            Packet::LeaderInfo { .. } => Point::LeaderInfo,
            Packet::AckEpoch { .. } => Point::AckEpoch,
            Packet::Diff { .. } | Packet::Truncate { .. } => Point::StartSync,
            Packet::NewLeader { .. } => Point::NewLeader,
            Packet::Ack { .. } => Point::Ack,
            Packet::UpToDate => Point::UpToDate,
            Packet::Commit { .. } => Point::Commit,
            _ => return None,
        },
        Output::SendSnapshot { .. } => Point::StartSync,
        Output::Lead { .. } => Point::Lead,
        Output::Broadcast { .. } => Point::Propose,
        Output::Append { .. } => Point::Append,
        Output::Truncate { .. } => Point::Truncate,
        Output::ProposeConfig { .. } => Point::ProposeConfig,
        Output::Activate { .. } => Point::ActivateConfig,
        _ => return None,
    })
}
