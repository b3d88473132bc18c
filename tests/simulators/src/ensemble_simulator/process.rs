//! Starts simulated processes, executes their members' actions, and crashes them.

use std::sync::Arc;

use quorate_proto::jute::Decode as _;
use quorate_proto::{TxnHeader, Zxid};
use quorate_server::member::{self, MemberEnv as _};
use quorate_server::zab::{Entry, Input, Link, Output, Packet, Settings};
use quorate_simulation::Checked;

use super::around::{Around, Deed, WireSocket};
use super::checker::{Change, Name, Z, demand};
use super::member::{Boot, Effects, Found, Process};
use super::member_bug::MemberBug;
use super::network::{WireEnd, WireId};
use super::plan::{Blow, Death, MILLI, SECOND, Severity, USUAL_TICK};
use super::service::{self, ConnId, HostedService, Tell};
use super::show::Show;
use super::world::{Event, World};
use super::{Micros, Mutant};

/// Longer than any run.
pub(super) const NEVER: Micros = 1_000 * SECOND;

/// A run that exceeds this number of steps is considered a livelock.
const MOST_STEPS: u64 = 200_000;

/// A unit of work for a thread of a process.
#[derive(Debug)]
pub enum Call {
    /// Delivers an input.
    Hear(Input),
    /// Delivers a disk completion.
    Done(Input),
    /// Proposes pending client writes.
    Propose,
    /// Flushes this end's pending output, as far as the socket accepts it.
    SendRest(WireEnd),
    /// Reads the data received at this end.
    Read(WireEnd),
    /// Closes this end.
    Lose(WireEnd),
    /// An injected bug: resends abandoned client requests to the leader on this link.
    AskAgain(Link),
}

impl World {
    /// If a process is paused, defers the event until it resumes.
    pub(super) fn postponed(&mut self, member: usize, event: Event) -> bool {
        let until = self.members[member].paused_until;
        let paused = until > self.now;
        if paused {
            self.at(until, event);
        }
        paused
    }

    pub(super) fn start(&mut self, at: usize) -> Checked {
        if self.members[at].is_up() {
            return Ok(());
        }
        let settings = self.settings(at);
        let boot = self.boot(at, settings);
        let member = &mut self.members[at];
        let stumbles =
            self.healed.is_none() && member.interrupted.is_some() && self.rng.u8(..) < 20;
        if stumbles {
            // The power fails again during recovery.
            let sync = member.disk.syncs() + self.rng.u64(1..8);
            member.disk.cut_power_at_sync(sync);
        }
        let booted = member.boot(&member.disk, boot);
        if self.crashes_at_crash_point(at) {
            return Ok(());
        }
        let member = &mut self.members[at];
        let found = match booted {
            Ok(found) => found,
            Err(_) if stumbles => {
                member.disk = member.disk.lose_power(self.rng.u64(..));
                self.note(|| format!("{}: dies while it recovers", at + 1));
                self.after(50 * MILLI, Event::Start(at));
                return Ok(());
            }
            Err(err) => return self.refuses(at, &err),
        };
        if stumbles {
            member.disk = member.disk.kill();
            return self.start(at);
        }
        // A member that has lost all its files may also wait for a leader, without a vote.
        if let Some(intact) = member.intact.take()
            && found.recovered.last_zxid < Zxid(0)
        {
            member.disk = intact;
            return self.start(at);
        }
        self.begin_life(at, found)?;
        self.call(at, 0);
        self.after(0, Event::Sessions(at, self.members[at].life));
        for other in (0..self.members.len()).filter(|other| *other != at) {
            let delay = self.net.delay(&mut self.rng);
            self.after(delay, Event::Meet(at.min(other), at.max(other)));
        }
        Ok(())
    }

    /// Starts a member's process from its recovered state.
    fn begin_life(&mut self, at: usize, found: Found) -> Checked {
        let change = self.members[at].interrupted.take();
        self.check(|it| it.started(at, &found, change.as_ref()))?;
        self.members[at].life += 1;
        let (own, state) = (at + 1, &found.recovered);
        let (last, epochs, version) = (Z(state.last_zxid), state.epochs, state.committed.version);
        self.note(|| {
            format!("{own}: starts with {last} and {epochs:?}, configuration {version:x}")
        });
        let mut service = found.service;
        match self.mutant {
            Some(Mutant::Pipeline(bug)) => service.bug = Some(bug),
            Some(Mutant::Forwarding(bug)) => found.handle.plant(bug),
            _ => {}
        }
        let (served, foreign) = (Arc::clone(&service.service), self.plan.foreign.clone());
        let around = Around::new(found.handle, served, self.member_bug(), foreign);
        around.reach(&found.driver.configs());
        let process = Process::new(found.driver, around, found.host, service);
        self.members[at].process = Some(Box::new(process));
        Ok(())
    }

    /// Returns the parameters for a start of a member at this moment.
    pub(super) fn boot(&mut self, at: usize, settings: Settings) -> Boot {
        Boot {
            settings,
            service_tick: self.plan.service_tick(),
            now: self.members[at].clock.millis(self.now),
            seed: self.rng.u64(..),
            flaw: self.flaw(),
            bug: self.member_bug(),
        }
    }

    fn member_bug(&self) -> Option<MemberBug> {
        match self.mutant {
            Some(Mutant::Member(bug)) => Some(bug),
            _ => None,
        }
    }

    /// Returns new random settings for each start, because nothing may depend on their staying the
    /// same.
    pub(super) fn settings(&mut self, member: usize) -> Settings {
        if self.plan.severity != Severity::Severe {
            return self.default_settings(member);
        }
        let tick = self.rng.u64(60..140);
        Settings {
            tick,
            init_limit: tick * 10,
            sync_limit: tick * 5,
            silence_limit: tick * self.rng.u64(1..8),
            connect_limit: tick * 10,
            disk_limit: tick * self.rng.u64(5..20),
            notification_interval: (self.rng.u64(20..200), self.rng.u64(500..3_000)),
            finalize_wait: self.rng.u64(10..200),
            // So small that learners fall behind by the few bytes of a run.
            chunk_bytes: 32 << self.rng.u32(..8),
            force_snapshot: self.plan.force_snapshot && self.rng.bool(),
            ..self.default_settings(member)
        }
    }

    /// Returns the settings of a `zoo.cfg` with the usual limits.
    pub(super) fn default_settings(&self, member: usize) -> Settings {
        let config = service::config(
            self.members[member].id,
            &self.members[member].configured,
            USUAL_TICK,
        );
        let deployment = self.plan.deployment;
        Settings {
            commit_log_count: self.plan.commit_log_count,
            force_snapshot: self.plan.force_snapshot,
            observer: self.plan.observes(member),
            reconfig: self.members[member]
                .reconfig_enabled
                .unwrap_or_else(|| deployment.map_or(self.plan.spares > 0, |it| it.reconfig)),
            unanimous_bootstrap: deployment.is_some_and(|it| it.unanimous_bootstrap),
            ..member::settings(&config)
        }
    }

    /// Queues a call for a process.
    pub(super) fn later(&mut self, at: usize, call: Call) {
        if let Some(process) = self.members[at].process.as_deref_mut() {
            process.calls.push_back(call);
        }
        let delay = self.rng.u64(..200);
        self.call(at, delay);
    }

    /// Schedules the next call of a process.
    fn call(&mut self, at: usize, delay: Micros) {
        if let Some(process) = &mut self.members[at].process
            && !process.calls.is_empty()
            && !std::mem::replace(&mut process.called, true)
        {
            self.after(delay, Event::Call(at, self.members[at].life));
        }
    }

    pub(super) fn next_call(&mut self, at: usize) -> Checked {
        let process = self.members[at].running();
        process.called = false;
        if let Some(call) = process.calls.pop_front() {
            self.make(at, call)?;
        }
        let delay = self.rng.u64(..100);
        self.call(at, delay);
        Ok(())
    }

    fn make(&mut self, at: usize, call: Call) -> Checked {
        match call {
            Call::Hear(input) => self.using(at, |member, around| member.handle(around, input)),
            Call::Done(input) => self.using(at, |member, around| member.done(around, input)),
            Call::Propose => {
                let mut has_more = false;
                self.using(at, |member, around| has_more = member.propose(around))?;
                if has_more {
                    self.later(at, Call::Propose);
                }
                Ok(())
            }
            Call::SendRest(end) => self.send_rest(at, end),
            Call::Read(end) => self.read(end),
            Call::Lose(end) => self.lose(end),
            Call::AskAgain(link) => self.resend_abandoned(at, link),
        }
    }

    /// Resends the requests of the clients that have moved to other members.
    fn resend_abandoned(&mut self, at: usize, link: Link) -> Checked {
        let mut requests = std::mem::take(&mut self.members[at].running().left_behind);
        let has_moved = |session| {
            self.clients.iter().any(|client| {
                let conn = client.conn.and_then(|conn| self.conns.get(&conn));
                client.session == Some(session)
                    && client.connected
                    && conn.is_some_and(|conn| conn.member != at)
            })
        };
        requests.retain(|packet| matches!(packet, Packet::Request(it) if has_moved(it.session)));
        let process = self.members[at].running();
        process.around.handle.links.send(link, &requests);
        self.settle(at)
    }

    pub(super) fn wake(&mut self, at: usize) -> Checked {
        let now = self.members[at].clock.millis(self.now);
        let process = self.members[at].running();
        process.wake = None;
        let deadline = process.around.deadline.get();
        if deadline.is_some_and(|deadline| deadline <= now) {
            self.using(at, |member, around| member.handle(around, Input::Wake))
        } else {
            self.rearm(at);
            Ok(())
        }
    }

    /// Schedules the timer of a process.
    pub(super) fn rearm(&mut self, at: usize) {
        let member = &mut self.members[at];
        if let Some(process) = &mut member.process
            && let Some(deadline) = process.around.deadline.get()
            && process.wake.is_none_or(|wake| deadline < wake)
        {
            process.wake = Some(deadline);
            let when = member.clock.when(deadline, self.now);
            let life = member.life;
            self.at(when, Event::Wake(at, life));
        }
    }

    /// Runs a step of a member, and executes its actions.
    pub(super) fn using(
        &mut self,
        at: usize,
        happen: impl FnOnce(&member::MemberDriver<WireSocket>, &Around),
    ) -> Checked {
        if let Some(process) = self.told_the_time(at) {
            happen(&process.member, &process.around);
            let peer = process.member.peer();
            let (committed, proposed) = peer.membership();
            let configs = proposed.into_iter().chain([committed]);
            for other in configs.flat_map(|config| config.members.servers.keys()) {
                let is_peer = *other != peer.id() && committed.members.servers.contains_key(other);
                let is_known = if is_peer {
                    process.around.has_address(*other)
                } else {
                    process.around.lists(*other)
                };
                demand!("P16", is_known, "{} cannot find {other}", Name(at));
            }
        }
        self.settle(at)?;
        self.rearm(at);
        Ok(())
    }

    /// Runs a step of a member's service, and executes the resulting actions.
    pub(super) fn serve(&mut self, at: usize, happen: impl FnOnce(&mut HostedService)) -> Checked {
        if let Some(process) = self.told_the_time(at) {
            happen(&mut process.service);
        }
        self.settle(at)
    }

    /// Returns a member's process, with its clock updated.
    fn told_the_time(&mut self, at: usize) -> Option<&mut Process> {
        let now = self.members[at].clock.millis(self.now);
        let process = self.members[at].process.as_deref_mut()?;
        process.service.set_clock(now);
        process.around.now = now;
        // In a server, the applier thread may be busy, in which case it gets the job.
        process.around.may_apply = process.lags_until <= self.now && self.rng.bool();
        Some(process)
    }

    /// Runs a member until it is idle.
    pub(super) fn settle(&mut self, at: usize) -> Checked {
        loop {
            let has_done = self.execute(at)?;
            self.apply(at)?;
            let Some(process) = self.members[at].process.as_deref_mut() else {
                return Ok(());
            };
            let tells = process.service.settle();
            if tells.is_empty() && !has_done {
                return Ok(());
            }
            for (conn, tell) in tells {
                self.tell(conn, tell);
            }
        }
    }

    /// Executes a member's recorded actions. Returns false if there were none.
    fn execute(&mut self, at: usize) -> Checked<bool> {
        let Some(process) = self.members[at].process.as_deref() else {
            return Ok(false);
        };
        let deeds = process.around.handle.deeds.take();
        let has_done = !deeds.is_empty();
        let mut blows = Vec::new();
        for deed in deeds {
            let blow = match &deed {
                Deed::Begins(output) => self.ambushed(output),
                _ => None,
            };
            if self.dies_before(at, &deed) || matches!(blow, Some(Blow::Die(false, _))) {
                self.note(|| format!("{} dies before {deed:?}", at + 1));
                self.crash(at, Death::Power);
            } else {
                self.happens(at, deed)?;
            }
            blows.extend(blow);
            if !self.members[at].is_up() {
                break;
            }
        }
        for blow in blows {
            self.fall(at, blow);
        }
        Ok(has_done)
    }

    /// Returns whether the process crashes before this action.
    fn dies_before(&mut self, at: usize, deed: &Deed) -> bool {
        if !matches!(deed, Deed::Begins(_) | Deed::Writes(..)) {
            return false;
        }
        match &mut self.members[at].running().deeds_left {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    fn happens(&mut self, at: usize, deed: Deed) -> Checked {
        self.write_down(at, &deed);
        match deed {
            Deed::Tells(input) => self.hears(at, &input)?,
            Deed::Becomes(role) => self.check(|it| it.becomes(at, role))?,
            Deed::Begins(output) => {
                self.note(|| format!("{} > {}", at + 1, Show(&output)));
                self.decides(at, output)?;
            }
            Deed::Votes(to, vote) => self.send_vote(at, to, &vote),
            Deed::Dials(link, to) => self.dial(at, link, to),
            Deed::Works(work) => self.queue_work(at, work)?,
            Deed::ReadsLog(link, after, upto) => self.read_log(at, link, after, upto),
            Deed::SendsTree(tree) => self.send_snapshot(at, tree),
            Deed::Says((wire, end), packet) => {
                self.check(|it| it.sends(wire, at, end == 0, &packet))?;
                if self.mutant == Some(Mutant::LeftBehind) && matches!(packet, Packet::Request(_)) {
                    // It will also be sent to the next leader.
                    self.members[at].running().left_behind.push(packet);
                }
            }
            Deed::Writes(end, bytes) => self.write(end, bytes),
            Deed::WritesLater(end) => self.write_later(at, end),
            Deed::Installed(link) => self.installed(at, link),
            Deed::HasProposals => self.later(at, Call::Propose),
            Deed::Anticipates(inputs) => {
                let calls = &mut self.members[at].running().calls;
                for input in inputs.into_iter().rev() {
                    calls.push_front(Call::Hear(input));
                }
                self.call(at, 0);
            }
        }
        Ok(())
    }

    /// Handles an input that was passed to a member's peer.
    fn hears(&mut self, at: usize, input: &Input) -> Checked {
        self.counts.steps += 1;
        let goes_on = self.counts.steps < MOST_STEPS;
        demand!("livelock", goes_on, "it goes round in circles");
        self.note(|| format!("{} < {}", at + 1, Show(input)));
        let process = self.members[at].running();
        let wire_of = |link| process.links.get(link).copied();
        match input {
            Input::Notified { from, notification } => self.checker.hears(at, *from, notification),
            Input::Received {
                packet:
                    Packet::HandOver { .. }
                    | Packet::CommitAndActivate { .. }
                    | Packet::InformAndActivate { .. },
                ..
            } => self.checker.is_told(at),
            Input::Sync {
                link: Some(link), ..
            } => {
                if let Some((wire, _)) = wire_of(link) {
                    self.checker.syncs(wire, at);
                }
            }
            Input::SnapshotBegun { link, zxid } => {
                let before = process.committed_before.get(link).copied();
                if let (Some((wire, _)), Some(committed)) = (wire_of(link), before) {
                    self.check(|it| it.dumps(wire, at, *zxid, committed))?;
                }
            }
            Input::Drained { link } => drop(self.members[at].running().marked.remove(link)),
            Input::Truncated {
                last_zxid: Some(zxid),
            }
            | Input::Installed { zxid, .. } => self.checker.resumes(at, *zxid),
            _ => {}
        }
        Ok(())
    }

    /// Checks an output of a member's peer against the invariants.
    fn decides(&mut self, at: usize, output: Output) -> Checked {
        let process = self.members[at].running();
        match output {
            Output::Notify { notification, .. } => self.check(|it| it.votes(at, &notification))?,
            Output::Connect { to, .. } => self.check(|it| it.elects(at, to))?,
            Output::Broadcast { entries, .. } => self.check(|it| it.proposes(at, &entries))?,
            Output::SendSnapshot { link, .. } => {
                let wire = process.links.get(&link);
                if let Some(wire) = wire.and_then(|(wire, _)| self.net.wires.get(wire)) {
                    let committed = self.checker.committed_with(at, wire.ends[0].member);
                    process.committed_before.insert(link, committed);
                }
            }
            Output::Close { link, .. } => {
                process.given_up.insert(link);
            }
            Output::Mark { link } => drop(self.members[at].running().marked.insert(link)),
            Output::Append { entries, .. } => self.check(|it| it.appends(at, &entries))?,
            Output::WriteEpoch { file, epoch } => {
                self.check(|it| it.wants_epoch(at, file, epoch))?;
            }
            Output::Apply { entries } => {
                for entry in entries {
                    self.check(|it| it.applies(at, &entry))?;
                    self.members[at]
                        .running()
                        .service
                        .committed
                        .push_back(entry);
                }
                self.lag(at);
            }
            Output::Looking { handed_over, .. } => self.checker.looks(at, handed_over),
            Output::Lead { epoch } => self.check(|it| it.leads(at, epoch))?,
            Output::Follow { epoch, link, .. } => {
                self.check(|it| it.follows(at, epoch))?;
                if self.mutant == Some(Mutant::LeftBehind) {
                    self.later(at, Call::AskAgain(link));
                }
            }
            Output::Activate { config } => self.check(|it| it.activates(at, &config))?,
            _ => {}
        }
        Ok(())
    }

    /// Occasionally stalls a member's applier.
    fn lag(&mut self, at: usize) {
        if self.plan.lag > 0 && self.rng.u8(..) < 16 {
            let until = self.now + self.rng.u64(..self.plan.lag);
            let process = self.members[at].running();
            process.lags_until = process.lags_until.max(until);
            self.at(until, Event::Apply(at, self.members[at].life));
        }
    }

    /// Applies the committed transactions.
    fn apply(&mut self, at: usize) -> Checked {
        let (now, is_checked) = (self.now, self.has_one_history());
        while let Some(process) = self.members[at].process.as_deref_mut()
            && process.lags_until <= now
        {
            let is_woken = !process.service.service.is_applier_forgotten();
            demand!("L", is_woken, "nobody wakes the applier of {}", Name(at));
            let applied = process.service.apply_next();
            let Some(last) = applied.last() else {
                return Ok(());
            };
            process.since_snapshot += u32::try_from(applied.len()).unwrap_or(u32::MAX);
            let is_left = |packet: &Packet| !applied.iter().any(|entry| is_done(packet, entry));
            process.left_behind.retain(is_left);
            if is_checked {
                self.checker.shows(at, last.zxid, &process.service.tree())?;
            }
        }
        Ok(())
    }

    /// Has a server check for expired sessions, and for clients that have waited too long for a
    /// leader.
    pub(super) fn check_sessions(&mut self, at: usize, event: Event) -> Checked {
        let mut next = 0;
        self.serve(at, |hosted| {
            hosted.check_sessions();
            next = hosted.next_check;
        })?;
        self.keep_records(at);
        self.work(at);
        let when = self.members[at].clock.when(next, self.now);
        self.at(when, event);
        Ok(())
    }

    /// Crashes the server or the command on a host if it has reached its crash point.
    pub(super) fn crashes_at_crash_point(&mut self, at: usize) -> bool {
        if !self.members[at].crash_point.is_reached() {
            return false;
        }
        self.note(|| format!("! {} reaches its crash point", at + 1));
        let death = self.draw_death();
        let member = &mut self.members[at];
        member.crash_point.clear();
        if member.is_up() {
            self.crash(at, death);
        } else if matches!(death, Death::Power) {
            member.disk = member.disk.lose_power(self.rng.u64(..));
        }
        true
    }

    pub(super) fn draw_death(&mut self) -> Death {
        if self.rng.bool() {
            Death::Power
        } else {
            Death::Killed
        }
    }

    /// Crashes a member.
    pub(super) fn crash(&mut self, at: usize, death: Death) {
        let Some(mut process) = self.members[at].process.take() else {
            return;
        };
        self.counts.crashes += 1;
        self.members[at].failing = false;
        self.note(|| format!("{} dies: {death:?}", at + 1));
        // Discard its pending actions.
        drop(process.around.handle.deeds.take());
        let member = &mut self.members[at];
        let disk = &mut member.disk;
        if process.host.busy && self.rng.bool() {
            // It crashes in the middle of the current disk job.
            disk.cut_power_at_sync(disk.syncs() + self.rng.u64(1..6));
            if let Some(job) = process.host.next_job() {
                member.interrupted = Some(Change::by(&job));
                // The job may or may not complete.
                let _ = process.host.execute(job, &mut Effects::default());
            }
        }
        *disk = match death {
            Death::Killed | Death::Disk => disk.kill(),
            Death::Power | Death::AtOutput(_) => disk.lose_power(self.rng.u64(..)),
        };
        member.archive.add(&member.files());
        member.paused_until = 0;
        member.crash_point.clear();
        self.lose_connections(at, matches!(death, Death::Killed | Death::Disk));
    }

    pub(super) fn lose_connections(&mut self, at: usize, orderly: bool) {
        let life = self.members[at].life;
        let wires: Vec<WireId> = self.net.wires.keys().copied().collect();
        for id in wires {
            let delay = if orderly {
                self.net.delay(&mut self.rng)
            } else if self.rng.bool() {
                // A host that is down sends no reset, so detection may take forever.
                NEVER
            } else {
                self.rng.u64(MILLI..2 * SECOND)
            };
            let wire = self.net.wire(id);
            for end in 0..2 {
                let side = &mut wire.ends[end];
                if side.member == at && side.life == life {
                    (side.open, side.link) = (false, None);
                    wire.installing &= end == 1;
                    let under_way = wire.lanes[end].len();
                    wire.lanes[end].truncate(self.rng.usize(..=under_way));
                    wire.end(end, self.now + delay);
                }
            }
            self.arm_wire(id);
        }
        for other in (0..self.members.len()).filter(|other| *other != at) {
            self.part(at.min(other), at.max(other));
        }
        let conns: Vec<ConnId> = self.conns.keys().copied().collect();
        for conn in conns {
            if self.conns[&conn].member == at && self.conns[&conn].life == life {
                self.tell(conn, Tell::Closed);
            }
        }
    }
}

/// Returns whether the request was committed as this transaction.
fn is_done(packet: &Packet, entry: &Entry) -> bool {
    let (Packet::Request(request), Ok(header)) = (packet, TxnHeader::from_slice(&entry.bytes))
    else {
        return false;
    };
    (request.session, request.cxid) == (header.session_id, header.cxid)
}
