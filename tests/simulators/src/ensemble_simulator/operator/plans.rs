//! Random sequences of the manual's procedures, among lagging members, crashes and partitions.
//!
//! Each procedure may run twice in a row, and so may its command. Every running server may restart
//! between any two steps. The ensemble owes full service after each procedure. In the end, a second
//! ensemble swaps addresses with it.

use super::{Backup, Operator, voters};
use crate::ensemble_simulator::checker::index;
use crate::ensemble_simulator::plan::{Death, MILLI, SECOND};

const ALL: [usize; 5] = [1, 2, 3, 4, 5];

impl Operator {
    pub(super) fn follow_random_plan(&mut self) {
        let size = self.world.rng.usize(3..=ALL.len());
        let hosts = self.draw(&ALL, size);
        self.deploy(&hosts);
        let mut backups = Vec::new();
        for _ in 0..3 {
            let (members, procedure) = (self.members(), self.world.rng.u8(..8));
            backups.push(self.back_up(members[0]));
            if self.has_reconfig() && self.world.rng.bool() {
                self.resize();
            }
            let members = self.members();
            for _ in self.once_or_twice() {
                self.between_steps();
                self.expect_service(&self.members());
                match procedure {
                    0..3 => self.lose_quorum(),
                    3..5 => self.restore_any(&backups),
                    5..7 => self.regenerate_some(),
                    _ => self.lose_disk(),
                }
                self.between_steps();
                self.expect_service(&self.members());
            }
            self.readmit(&members);
        }
        self.start_second_ensemble(&backups);
        // A sole voter is a quorum, so its non-members would follow any leader at its address.
        self.at_both_sites(|it| it.stop(&without(&ALL, &it.members())));
        for _ in 0..3 {
            self.swap_an_address();
        }
    }

    /// Founds an ensemble at the other site, or restores one of this site's backups there.
    fn start_second_ensemble(&mut self, backups: &[Backup]) {
        let (original, size) = (self.members(), self.world.rng.usize(1..=ALL.len()));
        let hosts = if self.world.rng.bool() {
            original
        } else {
            self.draw(&ALL, size)
        };
        self.at_other_site(|it| {
            if it.world.rng.bool() {
                let backup = &backups[it.world.rng.usize(..backups.len())];
                it.restore(&hosts, backup);
            }
            it.deploy(&hosts);
            if it.has_reconfig() && hosts.len() > 1 && it.world.rng.bool() {
                it.resize();
            }
            if hosts.len() > 1 && it.world.rng.u8(..4) == 0 {
                it.lose_quorum();
                it.expect_service(&it.members());
            }
        });
    }

    /// Lets the name of one server lead to the other site, from one site or from both, while servers
    /// of both restart. Neither ensemble may be affected by the other.
    fn swap_an_address(&mut self) {
        let (host, sites) = (self.draw(&ALL, 1)[0], self.world.rng.u8(1..4));
        let mut terms = [None; 2];
        for (site, term) in [1, 2].into_iter().zip(&mut terms) {
            if sites & site != 0 {
                self.misroute(host);
            }
            *term = self.term_without(host);
            self.switch_sites();
        }
        self.at_both_sites(|it| it.start(&it.members()));
        self.pass(3 * SECOND);
        for term in terms {
            assert!(
                term.is_none() || self.term() == term,
                "outage: {}",
                self.describe()
            );
            self.switch_sites();
        }
        self.at_both_sites(Self::restart_some);
        self.correct_routes();
        self.at_both_sites(|it| it.expect_service(&it.members()));
    }

    /// Stops `host`. Returns the leader and epoch of the other members, if they can keep them.
    fn term_without(&mut self, host: usize) -> Option<(usize, u32)> {
        self.stop(&[host]);
        let others = without(&self.members(), &[host]);
        if 2 * others.len() <= self.members().len() {
            return None;
        }
        self.expect_service(&others);
        self.term()
    }

    fn restart_some(&mut self) {
        let members = self.members();
        let count = self.world.rng.usize(1..=members.len());
        let hosts = self.draw(&members, count);
        self.crash(&hosts, Death::Power);
        self.start_among_faults(&members);
    }

    /// In half of the calls, restarts every running server, whether or not it is a member. They
    /// restart together, or one at a time in random order.
    fn between_steps(&mut self) {
        let is_running = |host: &usize| self.peer(*host, |_| ()).is_some();
        let running: Vec<usize> = ALL.into_iter().filter(is_running).collect();
        let batch = match self.world.rng.u8(..4) {
            0 => ALL.len(),
            1 => 1,
            _ => return,
        };
        self.world.note(|| format!("! restart {running:?}"));
        for hosts in self.draw(&running, running.len()).chunks(batch) {
            let death = self.world.draw_death();
            self.crash(hosts, death);
            self.start(hosts);
            self.pass_random_time();
        }
    }

    /// Advances the time by up to four seconds, and often by only a few milliseconds.
    pub(super) fn pass_random_time(&mut self) {
        let longest = MILLI << self.world.rng.u32(2..13);
        let time = self.world.rng.u64(..longest);
        self.pass(time);
    }

    /// Adds or removes a voter.
    fn resize(&mut self) {
        let old = self.members();
        let mut new = old.clone();
        if old.len() == ALL.len() || old.len() > 3 && self.world.rng.bool() {
            new = self.draw(&old, old.len() - 1);
        } else {
            let joining = self.draw(&without(&ALL, &old), 1);
            new.extend(&joining);
            self.reset_members(&joining, &voters(&new));
            self.start(&joining);
            self.between_steps();
            self.expect_service(&new);
        }
        self.between_steps();
        self.reconfigure(new[0], &voters(&new));
        self.between_steps();
        self.stop(&without(&old, &new));
        self.expect_service(&new);
    }

    fn lose_quorum(&mut self) {
        let members = self.let_some_lag();
        let count = self.world.rng.usize(1..=members.len().div_ceil(2));
        let survivors = self.draw(&members, count);
        let lost = without(&members, &survivors);
        self.stop(&without(&ALL, &members));
        // Hosts that seem lost may only be unreachable.
        self.partition(&lost, &survivors);
        if self.world.rng.bool() {
            self.crash(&lost, Death::Power);
        }
        self.between_steps();
        for _ in self.once_or_twice() {
            self.recover(&survivors);
            self.between_steps();
        }
        self.maybe_regenerate();
        if lost.len() > survivors.len() && self.world.rng.bool() {
            self.start(&lost);
            self.write_to_rival(lost[0]);
        }
        self.start_among_faults(&members);
    }

    fn readmit(&mut self, members: &[usize]) {
        let mut running = self.members();
        let lost = without(members, &running);
        if !self.has_reconfig() && !lost.is_empty() {
            self.edit_lines(members, &voters(members));
            self.start(&running);
            self.between_steps();
        }
        for host in lost {
            running.push(host);
            self.boot(&[host]);
            self.between_steps();
            if self.has_reconfig() {
                self.reconfigure(running[0], &voters(&running));
                self.between_steps();
            }
        }
        self.expect_service(members);
    }

    fn restore_any(&mut self, backups: &[Backup]) {
        let members = self.let_some_lag();
        self.between_steps();
        for _ in self.once_or_twice() {
            let backup = &backups[self.world.rng.usize(..backups.len())];
            self.restore(&members, backup);
        }
        self.maybe_regenerate();
        self.start_among_faults(&members);
    }

    fn regenerate_some(&mut self) {
        let members = self.let_some_lag();
        let count = self.world.rng.usize(1..=members.len());
        let hosts = self.draw(&members, count);
        self.regenerate_or_reset(&hosts, &members);
        self.between_steps();
        self.start_among_faults(&members);
    }

    /// Has configuration management rewrite some files before the servers start.
    fn maybe_regenerate(&mut self) {
        let members = self.members();
        if self.world.rng.u8(..3) == 0 {
            let count = self.world.rng.usize(1..=members.len());
            let hosts = self.draw(&members, count);
            self.regenerate_or_reset(&hosts, &members);
        }
    }

    fn regenerate_or_reset(&mut self, hosts: &[usize], members: &[usize]) {
        if self.world.rng.bool() {
            self.regenerate(hosts, &voters(members));
        } else {
            self.reset_members(hosts, &voters(members));
        }
    }

    fn lose_disk(&mut self) {
        let members = self.let_some_lag();
        let host = self.draw(&members, 1);
        if self.world.rng.bool() {
            self.regenerate_or_reset(&host, &members);
        }
        self.remove_data(host[0]);
        self.between_steps();
        self.start_among_faults(&members);
    }

    /// Stops a minority, which then misses writes, and up to two epochs. Returns all members.
    fn let_some_lag(&mut self) -> Vec<usize> {
        let members = self.members();
        let count = self.world.rng.usize(..members.len().div_ceil(2));
        let lagging = self.draw(&members, count);
        self.stop(&lagging);
        let running = without(&members, &lagging);
        self.write(running[0]);
        for _ in 0..self.world.rng.u8(..3) {
            self.stop(&running);
            self.start(&running);
            self.write(running[0]);
        }
        members
    }

    /// Starts hosts in random order while clients write. In the end, all run and are connected.
    fn start_among_faults(&mut self, hosts: &[usize]) {
        for host in self.draw(hosts, hosts.len()) {
            self.start(&[host]);
            self.pass_random_time();
            let victim = self.draw(hosts, 1);
            match self.world.rng.u8(..6) {
                0 => self.crash(&victim, Death::Power),
                1 => self.partition(&victim, &without(hosts, &victim)),
                2 => self.heal(),
                _ => {}
            }
            let member = self.draw(&self.members(), 1)[0];
            let acknowledged = self.create(member);
            self.site.kept.extend(acknowledged);
            self.between_steps();
        }
        self.heal();
        self.start(hosts);
    }

    fn members(&self) -> Vec<usize> {
        self.site
            .intended
            .members
            .voters()
            .map(|(sid, _)| index(sid) + 1)
            .collect()
    }

    pub(super) fn draw(&mut self, hosts: &[usize], count: usize) -> Vec<usize> {
        let mut hosts = hosts.to_vec();
        self.world.rng.shuffle(&mut hosts);
        hosts.truncate(count);
        hosts
    }

    fn once_or_twice(&mut self) -> std::ops::Range<u8> {
        0..self.world.rng.u8(1..=2)
    }
}

pub(super) fn without(hosts: &[usize], others: &[usize]) -> Vec<usize> {
    hosts
        .iter()
        .copied()
        .filter(|host| !others.contains(host))
        .collect()
}
