//! The rolling edits of the manual, which owe more than safety.
//!
//! The omitted servers are stopped, and the former voters that remain are a quorum of both lists. So a
//! leader must serve after each restart. Once all members run with the new lines, they must store
//! those voters without another restart.

use super::{HOSTS, Search, voters, without};

/// Returns whether the run of a seed is a rolling edit.
pub(super) fn is_run_of(seed: u64) -> bool {
    seed % 16 == 8
}

impl Search<'_> {
    /// Founds an ensemble, and adds, removes or replaces voters with a rolling restart.
    pub(super) fn edit_while_serving(&mut self) {
        let all = Vec::from_iter(1..=HOSTS);
        // With that setting, a restarted server returns to its stored membership.
        self.op.set_reconfig_enabled(&all, false);
        let size = [3, 3, 4, 5][self.op.world.rng.usize(..4)];
        self.found_with(size);
        let staying = self.op.world.rng.usize(size / 2 + 1..=size);
        let staying = self.op.draw(&self.hosts, staying);
        let joining = self.op.world.rng.usize(..staying.len());
        let joining = self.op.draw(&without(&all, &self.hosts), joining);
        let members = [&staying[..], &joining].concat();
        let lines = voters(&members);

        self.op.stop(&without(&self.hosts, &staying));
        self.op.expect_leader();
        for &host in joining.iter().chain(&staying) {
            self.configure(host, &lines);
            self.probe_later();
            self.op.start(&[host]);
            self.probe_later();
            self.op.expect_leader();
        }

        self.op.site.intended = lines.clone();
        self.op.expect_service(&members);
        for host in members {
            let stored = self.op.stored_config(host).unwrap_or_default();
            assert!(
                stored.has_same_quorums(&lines),
                "wrong members: {host} has stored the voters {}",
                stored.voter_list()
            );
        }
    }
}
