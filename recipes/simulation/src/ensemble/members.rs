//! Simulated servers: the production request pipeline over simulated replication and storage.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use quorate_proto::TxnEntry;
use quorate_proto::jute::Decode as _;
use quorate_server::config::{self, Config, Members};
use quorate_server::pipeline::connection_driver::ConnectionDriver;
use quorate_server::pipeline::{Clock, Service, replay};
use quorate_server::tree::Tree;
use quorate_server::zab::{Link, LogRead, Request, ServerId};

use super::{Ensemble, Event, Millis};
use crate::Outbound;
use crate::faults::FaultProfile;

/// The number of transactions per log read.
const ENTRIES_PER_READ: usize = 10;

/// A member's own view of its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Looking,
    Leading,
    Following(Link),
}

/// A server.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) service: Arc<Service>,
    pub(super) outbound: Arc<Outbound>,
    pub(super) role: Role,
    pub(super) up: bool,
    /// Whether it is partitioned from its peers.
    pub(super) cut: bool,
    /// Whether it refuses connections.
    pub(super) refuses: bool,
    /// Whether it rejects credentials.
    pub(super) denies: bool,
    /// Whether it has resumed sessions of the ensemble without a leader.
    pub(super) usurps: bool,
    /// The number of committed transactions delivered to the service.
    pub(super) given: usize,
    /// Writes sent to a leader, kept for the bug that resends them to the next one.
    pub(super) left_behind: Vec<Request>,
    apply_due: Millis,
    /// Whether a run of the applier is scheduled.
    applies: bool,
}

impl Member {
    pub(super) fn new(
        at: usize,
        profile: &FaultProfile,
        clock: &Arc<AtomicU64>,
        tree: Tree,
    ) -> Self {
        let mut config = Config::new("/data");
        config.tick_time = Duration::from_millis(profile.tick());
        config.extended_types_enabled = true;
        config.enforce_quota = profile.enforces_quotas;
        config.digest_enabled = false;
        config.max_client_cnxns = None;
        config.read_only_mode_enabled = profile.read_only;
        config.ensemble = Some(config::Ensemble::new(sid(at), Members::default()));
        let clock = Clock::simulated(Arc::clone(clock));
        let outbound = Arc::<Outbound>::default();
        let past = profile.repeats_replies.then(|| Arc::clone(&outbound) as _);
        let service = Service::new(config, tree, clock, Arc::clone(&outbound) as _, past);
        Member {
            service,
            outbound,
            role: Role::Looking,
            up: true,
            cut: false,
            refuses: false,
            denies: false,
            usurps: false,
            given: 0,
            left_behind: Vec::new(),
            apply_due: 0,
            applies: false,
        }
    }

    /// Returns whether it can lead or follow.
    pub(super) fn is_healthy(&self) -> bool {
        self.up && !self.cut
    }

    /// Accepts a connection.
    pub(super) fn accept(&self) -> ConnectionDriver {
        ConnectionDriver::new(&self.service, SocketAddr::from((Ipv4Addr::LOCALHOST, 1)))
    }
}

impl Drop for Member {
    /// The applier and its service keep each other alive until they have stopped.
    fn drop(&mut self) {
        self.service.stopped(None);
        while self.service.run_applier() {}
    }
}

/// Returns the server id of a member.
pub(super) fn sid(at: usize) -> ServerId {
    ServerId(at as i64 + 1)
}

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
            if let Some(bug) = self.profile.recall_bug {
                bug.read(&mut entries, upto);
            }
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
