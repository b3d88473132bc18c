//! The procedures that change the members. Each starts and ends with all members in service.

use quorate_server::zab::QuorumPeer;

use super::Search;
use super::host::{Host, Template};
use crate::ensemble_simulator::operator::offline::User;
use crate::ensemble_simulator::operator::plans::without;
use crate::ensemble_simulator::operator::voters;
use crate::ensemble_simulator::plan::SECOND;
use crate::ensemble_simulator::zoo_cfg::ZooCfg;

impl Search<'_> {
    /// Starts a new ensemble of one or three servers.
    pub(super) fn found(&mut self) {
        let size = if self.one_in(3) { 1 } else { 3 };
        let members = self.take_spares(size);
        for &host in &members {
            self.set_up(host, &members);
        }
        self.members.clone_from(&members);
        self.start_in_any_order();
        self.expect_service(&members);
    }

    pub(super) fn follow_any_procedure(&mut self) {
        let size = self.members.len();
        let spares = self.spares.len();
        match self.rng().u8(..10) {
            _ if size == 1 && spares >= 2 => self.grow(),
            0..3 if size <= 3 && spares >= 2 => self.grow(),
            0..5 if size >= 3 && spares >= 1 => self.replace_hosts(),
            0..6 if size >= 3 => self.replace_machine(),
            6..8 if size >= 3 => self.edit_stopped_ensemble(),
            _ => self.recover(),
        }
        self.maybe_restart();
        self.expect_service(&self.members.clone());
    }

    /// Adds two voters.
    fn grow(&mut self) {
        let old = self.members.clone();
        let joining = self.take_spares(2);
        let new = [&old[..], &joining].concat();
        let is_shared = self.one_in(2);
        for host in joining {
            let own = [&old[..], &[host]].concat();
            self.join(host, if is_shared { &new } else { &own });
        }
        if is_shared && self.one_in(3) {
            // The template reaches the members before the `reconfig`, so it is an edit for them.
            self.pending = Some(new.clone());
            self.update_templates(&new);
        }
        self.maybe_restart();
        self.reconfigure(&new);
    }

    /// Replaces one or two members by servers with new ids.
    fn replace_hosts(&mut self) {
        let old = self.members.clone();
        let count = self.rng().usize(1..=2).min(self.spares.len());
        let leaving = self.op.draw(&old, count);
        let joining = self.take_spares(count);
        let lines = [&old[..], &joining].concat();
        for host in joining {
            self.join(host, &lines);
        }
        if self.one_in(3) {
            // The host is dead.
            self.op.crash_anyhow(leaving[0]);
            self.hosts.remove(&leaving[0]);
        }
        self.maybe_restart();
        self.reconfigure(&without(&lines, &leaving));
    }

    /// Replaces a member by an empty server with the same id and address.
    fn replace_machine(&mut self) {
        let members = self.members.clone();
        let host = self.op.draw(&members, 1)[0];
        self.op.replace_disks(&[host]);
        self.expect_service(&without(&members, &[host]));
        self.join(host, &members);
    }

    /// Stops all servers, and gives other members the same new lines.
    fn edit_stopped_ensemble(&mut self) {
        let old = self.members.clone();
        self.op.world.note(|| "! edit the stopped ensemble");
        self.crash_all();
        let count = self.rng().usize(..=2).min(self.spares.len());
        let joining = self.take_spares(count);
        let staying = self.op.draw(&old, old.len() - usize::from(count == 0));
        let new = [&staying[..], &joining].concat();
        let lines = voters(&new);
        self.hosts.retain(|host, _| staying.contains(host));
        self.op.regenerate(&staying, &lines);
        let mut reverting = Vec::new();
        for host in staying {
            self.host(host).lines = lines.members.clone();
            // An old template would undo an edit that has not taken effect yet.
            if self.host(host).template == Template::Reverting {
                self.host(host).template = Template::Current;
                reverting.push(host);
            }
            if !self.host(host).is_edit(&lines.members) {
                self.host(host).forget();
                self.op.reset_members(&[host], &lines);
            }
        }
        for host in joining {
            self.set_up(host, &new);
        }
        self.members.clone_from(&new);
        self.start_in_any_order();
        self.expect_service(&new);
        for host in reverting {
            self.host(host).template = Template::Reverting;
        }
    }

    /// Recovers from the loss of a quorum, and sometimes readmits a lost server.
    fn recover(&mut self) {
        let old = self.members.clone();
        let count = self.rng().usize(1..=old.len().div_ceil(2));
        let survivors = self.op.draw(&old, count);
        self.crash_all();
        let lost = without(&old, &survivors).pop();
        let returning = lost.and_then(|host| self.hosts.remove_entry(&host));
        self.hosts.retain(|host, _| survivors.contains(host));
        for &host in &survivors {
            let user = if self.one_in(2) {
                User::Root
            } else {
                User::Server
            };
            self.prepare_files(host);
            self.op.maybe_set_crash_point(host);
            self.op.recover_host(host, &survivors, user);
            if user == User::Root {
                self.host(host).record_export_by_root();
            }
        }
        self.commit(&survivors);
        self.start_in_any_order();
        self.expect_service(&survivors);
        if let Some((host, record)) = returning.filter(|_| self.one_in(2)) {
            self.hosts.insert(host, record);
            self.start(host);
            self.expect_service(&[host]);
            self.reconfigure(&[&survivors[..], &[host]].concat());
        }
    }

    /// Runs `reconfig`. Some servers miss it, and crashes may interrupt it.
    fn reconfigure(&mut self, new: &[usize]) {
        self.op.world.note(|| format!("! reconfig to {new:?}"));
        self.let_some_lag(new);
        self.pending = Some(new.to_vec());
        if self.one_in(2) {
            self.interrupt_reconfig(new);
        }
        if self.pending.is_some() {
            let leader = self.settled_leader();
            self.op.reconfigure(leader, &voters(new));
            self.commit(new);
            self.op.expect_leader();
        }
    }

    fn interrupt_reconfig(&mut self, new: &[usize]) {
        let config = voters(new);
        let leader = self.settled_leader();
        let before = self.op.peer(leader, QuorumPeer::last_zxid).unwrap();
        self.op.propose(leader, &config);
        let hosts = self.shuffled_hosts();
        for &host in &hosts {
            self.op.maybe_set_crash_point(host);
        }
        let plan = &self.op.world.plan;
        let longest = 8 * (plan.disk.1 + plan.latency.1);
        let time = self.rng().u64(..longest);
        self.op.pass(time);
        self.crash_all();
        let mut stored = hosts
            .iter()
            .filter_map(|it| self.host(*it).stored().cloned());
        if stored.any(|it| it.members == config.members && it.version > before) {
            self.commit(new);
        }
        self.start_in_any_order();
    }

    /// Stops some servers that neither the current nor the new members need for a quorum.
    fn let_some_lag(&mut self, new: &[usize]) {
        let hosts = self.shuffled_hosts();
        for host in hosts {
            let can_spare = |members: &[usize]| {
                let mut others = without(members, &[host]);
                others.retain(|it| self.op.is_serving(*it));
                2 * others.len() > members.len()
            };
            if can_spare(&self.members) && can_spare(new) && self.one_in(2) {
                self.op.crash_anyhow(host);
            }
        }
    }

    /// Waits until only one server considers itself the leader.
    fn settled_leader(&mut self) -> usize {
        self.op.pass(SECOND);
        self.op.expect_leader();
        self.op.wait_until(|op| op.leaders().count() == 1);
        self.op.leaders().next().unwrap()
    }

    fn commit(&mut self, members: &[usize]) {
        self.members = members.to_vec();
        self.pending = None;
        self.update_templates(members);
    }

    /// A server needs its own line, so the templates of other hosts stay as they are.
    fn update_templates(&mut self, members: &[usize]) {
        let lines = voters(members).members;
        for &host in members {
            self.host(host).update_template(&lines);
        }
    }

    /// Starts an empty server, and waits until it follows the leader.
    fn join(&mut self, host: usize, lines: &[usize]) {
        self.set_up(host, lines);
        self.start_among_faults(host);
        self.op.end_faults();
        self.start(host);
        self.expect_service(&[host]);
    }

    fn set_up(&mut self, host: usize, lines: &[usize]) {
        let zoo_cfg = self.zoo_cfg.unwrap_or_else(|| ZooCfg::draw(self.rng()));
        let template = self.template.unwrap_or_else(|| Template::draw(self.rng()));
        self.op
            .world
            .note(|| format!("! set up {host}: {zoo_cfg:?}, {template:?}"));
        let lines = voters(lines);
        self.op.member(host).zoo_cfg = Some(zoo_cfg);
        self.op.member(host).adopted.clear();
        self.op.regenerate(&[host], &lines);
        self.hosts
            .insert(host, Host::new(zoo_cfg, template, lines.members));
    }

    fn take_spares(&mut self, count: usize) -> Vec<usize> {
        self.spares.drain(..count).collect()
    }
}
