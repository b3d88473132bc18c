//! Simulated servers: the production request pipeline over simulated replication and storage.

use quorate_proto::TxnEntry;
use quorate_proto::jute::Decode as _;
use quorate_server::pipeline::replay;
use quorate_server::tree::Tree;
use quorate_server::zab::LogRead;

use super::state::Member;
use super::{Ensemble, Event, Millis};

/// The number of transactions per log read.
const ENTRIES_PER_READ: usize = 10;

impl Ensemble {
    /// Runs a member until it is idle, after a change.
    pub(super) fn settle(&mut self, at: usize) {
        self.settle_after(at, false);
    }

    fn settle_after(&mut self, at: usize, applied: bool) {
        if !self.members[at].up {
            return;
        }
        let here = self.conns.iter();
        let here = here.filter(|(_, conn)| conn.server == at && conn.exchange.is_some());
        let here: Vec<_> = here.map(|(id, _)| *id).collect();
        loop {
            let mut progress = self.carry_outgoing(at);
            progress |= self.serve_replays(at);
            for id in &here {
                progress |= self.serve(*id, applied);
            }
            if !progress {
                break;
            }
        }
        let member = &mut self.members[at];
        if !std::mem::replace(&mut member.applies, true) {
            let due = member.apply_due.max(self.now);
            self.at(due, Event::Apply(at));
        }
    }

    /// Serves a member's replay requests. Returns whether there were any.
    fn serve_replays(&self, at: usize) -> bool {
        let questions = self.members[at].outbound.take_questions();
        let is_asked = !questions.is_empty();
        replay::answer(questions, |after, upto| {
            let begin = self.committed.partition_point(|entry| entry.zxid <= after);
            let rest = self.committed[begin..].iter();
            let rest = rest.take_while(|entry| entry.zxid <= upto);
            let mut entries: Vec<_> = rest.take(ENTRIES_PER_READ).cloned().collect();
            self.interceptor.log_read(&mut entries, upto);
            LogRead::Entries(entries)
        });
        is_asked
    }

    /// Delivers committed transactions up to `end` to a member, which applies them within `lag`.
    pub(super) fn give(&mut self, at: usize, end: usize, lag: Millis) {
        let lag = self.rng.u64(0..=lag);
        let member = &mut self.members[at];
        if member.given >= end {
            return;
        }
        let entries = self.committed[member.given..end].to_vec();
        member.given = end;
        member.service.apply(entries);
        member.apply_due = member.apply_due.max(self.now + lag);
        let due = member.apply_due;
        self.at(due, Event::Apply(at));
    }

    /// Runs a member's applier.
    pub(super) fn apply(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.applies = false;
        if member.service.run_applier() {
            self.settle_after(at, true);
        }
    }

    /// Crashes a server.
    pub fn crash(&mut self, server: usize) {
        self.note(|| format!("server {server} crashes"));
        self.members[server].up = false;
        self.close_all(server, "because its server crashed");
        self.leaves(server);
    }

    /// Crashes all servers, and prevents restarts until the outage ends.
    pub fn start_outage(&mut self) {
        self.away = true;
        for server in 0..self.members.len() {
            if self.members[server].up {
                self.crash(server);
            }
        }
    }

    /// Restarts all servers if there is an outage.
    pub fn end_outage(&mut self) {
        if std::mem::take(&mut self.away) {
            for server in 0..self.members.len() {
                self.repair(server);
            }
            self.elect_later();
        }
    }

    /// Restarts a server with the current committed state.
    pub(super) fn restart(&mut self, server: usize) {
        let mut tree = Tree::new();
        for entry in &self.committed {
            if let Ok(entry) = TxnEntry::from_slice(&entry.bytes) {
                tree.apply(&entry.header, &entry.txn, &mut ());
            }
        }
        let mut member = Member::new(server, &self.profile, &self.clock, tree);
        member.given = self.committed.len();
        self.members[server] = member;
    }

    /// Makes members check for expired sessions and for clients that have waited too long.
    pub(super) fn check(&mut self) {
        let next = self.members[0].service.next_session_check();
        self.at(next, Event::Check);
        for server in 0..self.members.len() {
            if self.members[server].up && !self.is_stalled(server) {
                self.members[server].service.check_sessions(self.now);
                self.members[server].service.disconnect_waiting_clients();
                self.settle(server);
            }
        }
    }
}
