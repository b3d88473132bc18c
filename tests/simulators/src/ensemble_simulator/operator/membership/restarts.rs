//! Crashes and starts, before each of which a template may replace `zoo.cfg`.

use quorate_proto::Zxid;
use quorate_server::zab::Membership;

use super::Search;
use crate::ensemble_simulator::operator::plans::without;
use crate::ensemble_simulator::zoo_cfg;

impl Search<'_> {
    /// Restarts all servers together, or some one at a time, or none. Afterwards, all run.
    pub(super) fn maybe_restart(&mut self) {
        match self.rng().u8(..4) {
            0 | 1 => self.crash_all(),
            2 => {
                let hosts = self.shuffled_hosts();
                let count = self.rng().usize(1..=hosts.len());
                for &host in &hosts[..count] {
                    self.op.crash_anyhow(host);
                    self.start_among_faults(host);
                }
            }
            _ => {}
        }
        self.start_in_any_order();
    }

    /// Starts all stopped servers, including removed ones. The first start among faults. After
    /// that, each quorum must elect a leader before the next server starts.
    pub(super) fn start_in_any_order(&mut self) {
        let hosts = self.shuffled_hosts();
        if self.one_in(4) {
            let count = self.rng().usize(..hosts.len());
            let side = self.op.draw(&hosts, count);
            self.op.partition(&side, &without(&hosts, &side));
        }
        let count = self.rng().usize(..=hosts.len());
        for &host in &hosts[..count] {
            if !self.is_running(host) {
                self.start_among_faults(host);
            }
            if self.one_in(4) {
                let victim = self.op.draw(&hosts, 1)[0];
                self.op.crash_anyhow(victim);
            }
        }
        self.op.end_faults();
        for host in self.shuffled_hosts() {
            if self.is_running(host) {
                continue;
            }
            if self.has_quorum() {
                self.op.expect_leader();
            } else {
                self.op.pass_random_time();
                self.op.probe();
            }
            self.start(host);
        }
        self.op.expect_leader();
    }

    pub(super) fn start_among_faults(&mut self, host: usize) {
        self.op.maybe_set_crash_point(host);
        self.start(host);
        self.op.pass_random_time();
        self.op.probe();
    }

    /// Starts a server, unless it is running.
    pub(super) fn start(&mut self, host: usize) {
        if self.is_running(host) {
            return;
        }
        let least = self.prepare_files(host);
        self.op.start(&[host]);
        self.expect_version(host, least);
    }

    /// Applies the template and any planted bug. Returns the lowest version that the files may yield.
    pub(super) fn prepare_files(&mut self, host: usize) -> Zxid {
        let mut rng = self.rng().fork();
        if let Some(members) = self.host(host).render(&mut rng) {
            let lines = Membership {
                members,
                ..Membership::default()
            };
            self.op.regenerate(&[host], &lines);
        }
        let disk = self.op.disk(host);
        if let Some(bug) = self.bug {
            bug.plant(&disk);
        }
        self.host(host).start_with(zoo_cfg::read(&disk))
    }

    pub(super) fn crash_all(&mut self) {
        for host in self.shuffled_hosts() {
            self.op.crash_anyhow(host);
        }
    }
}
