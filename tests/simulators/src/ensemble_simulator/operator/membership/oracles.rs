//! The oracles that only this search has: no lowered version, and a leader once a quorum runs.

use quorate_proto::Zxid;

use super::Search;
use crate::ensemble_simulator::operator::voters;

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

    /// Requires that these hosts serve all writes, under a leader with the right members.
    #[track_caller]
    pub(super) fn expect_service(&mut self, hosts: &[usize]) {
        self.op.site.intended = voters(&self.members);
        self.op.expect_service(hosts);
    }
}
