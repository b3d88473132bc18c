//! The four oracles: no lowered version, one leader, no lost write, and a leader once a quorum runs.

use quorate_proto::Zxid;

use super::Search;
use crate::ensemble_simulator::operator::{TIMEOUT, voters};
use crate::ensemble_simulator::plan::MILLI;

impl Search<'_> {
    /// Requires that a server that has just started has at least this version.
    pub(super) fn expect_version(&mut self, host: usize, least: Zxid) {
        let Some(config) = self.op.peer(host, |it| it.membership().0.clone()) else {
            return;
        };
        let version = config.version;
        if version > least {
            // The server had stored it when a crash interrupted the rest of the job.
            self.host(host).adopt(config);
        } else if version < least {
            let what = format!("lowered version: {host} starts with {version:x} after {least:x}");
            self.op.world.note(|| format!("! {what}"));
            self.lowered.get_or_insert(what);
        }
    }

    /// Writes to every leader. Only one may commit, and it must have all acknowledged writes.
    /// Returns whether one has committed.
    pub(super) fn probe(&mut self) -> bool {
        let leaders = Vec::from_iter(self.op.leaders());
        if let [first, second, ..] = leaders[..] {
            // A deposed leader may not have noticed yet, but it cannot commit after its successor.
            let mut turns = [first, second, first].into_iter();
            let are_rivals = turns.all(|host| self.commits_as_leader(host));
            assert!(!are_rivals, "two leaders: {}", self.op.describe());
        }
        let mut has_committed = false;
        for leader in leaders {
            if let Some(path) = self.op.create(leader) {
                self.op.site.kept.insert(path);
                if let Some(wrong) = self.op.wrong_data_on(leader) {
                    panic!("{wrong}: {}", self.op.describe());
                }
                has_committed = true;
            }
        }
        has_committed
    }

    /// A leader that has become a follower meanwhile would forward the write.
    fn commits_as_leader(&mut self, host: usize) -> bool {
        self.op.create(host).is_some() && self.op.leaders().any(|it| it == host)
    }

    /// Returns whether a quorum of the members runs, and one of those has stored that membership.
    /// Until then, Zab also needs a quorum of the former members.
    pub(super) fn has_quorum(&mut self) -> bool {
        let current = voters(&self.members).members;
        let running = self.running_with_data(&self.members);
        let is_known = running.iter().any(|host| {
            let stored = self.host(*host).stored();
            stored.is_some_and(|it| it.members == current)
        });
        let mut configs = self.pending.iter().chain([&self.members]);
        is_known && configs.all(|hosts| 2 * self.running_with_data(hosts).len() > hosts.len())
    }

    /// A server without data abstains from elections.
    fn running_with_data(&self, hosts: &[usize]) -> Vec<usize> {
        let has_data = |host: &usize| self.op.peer(*host, |it| it.last_zxid() > Zxid(0));
        Vec::from_iter(
            hosts
                .iter()
                .copied()
                .filter(|it| has_data(it) == Some(true)),
        )
    }

    /// Requires that a leader comes to commit a write.
    #[track_caller]
    pub(super) fn expect_leader(&mut self) {
        let deadline = self.op.world.now + TIMEOUT;
        while !self.probe() {
            let is_in_time = self.op.world.now < deadline;
            assert!(is_in_time, "no leader: {}", self.op.describe());
            self.op.pass(100 * MILLI);
        }
    }

    /// Requires that these hosts serve all writes, under a leader with the right members.
    #[track_caller]
    pub(super) fn expect_service(&mut self, hosts: &[usize]) {
        self.op.site.intended = voters(&self.members);
        self.op.expect_service(hosts);
    }
}
