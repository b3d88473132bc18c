//! Any `server` lines for any server at any restart (spec: server semantics, section 7.3).
//!
//! Between crashes and partitions, the operator makes [mistakes](Mistake), edits the lines correctly,
//! runs `reconfig`, and turns `reconfigEnabled` off and on. The servers may wait for as long as the
//! lines are wrong, but only one leader may commit, and it must have every acknowledged write. In the
//! end, all servers get the newest stored members, and must serve again.
//!
//! Some runs instead make one [rolling] edit, during which the servers must not wait.
//!
//! Half of the runs start with the default settings. In half of the runs, servers list themselves as
//! `0.0.0.0`. The search leaves out only what the specification exempts: it removes no stored
//! membership, and never lets servers with new disks be a quorum of their lines.

mod rolling;

use clap::ValueEnum;
use quorate_server::zab::Membership;

use super::plans::without;
use super::{HOSTS, Operator, voters, with_wildcard};
use crate::ensemble_simulator::checker::{index, sid};
use crate::ensemble_simulator::plan::MILLI;
use crate::ensemble_simulator::reconfig;
use crate::ensemble_simulator::zoo_cfg::{self, ZooCfg};

/// A mistake that real operators make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// All hosts get new lines, and only some have restarted with them when the power fails.
    HalfDoneRollingEdit,
    /// One template lists only its own server.
    OwnLineOnly,
    /// The ensemble is stopped, and only some of its hosts get the new lines.
    SomeHostsOnly,
    /// One template has lost its lines, so that its settings are those of a standalone server.
    NoLines,
    /// `version-2` is removed on most servers, which then start before the others.
    RemovedData,
    /// One server loses `version-2` while some hosts get new lines.
    EmptiedDuringEdit,
    /// The ensemble shrinks to one standalone server, and grows again with its former volumes.
    KeptVolumes,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: [Mistake; 7] = [
        Mistake::HalfDoneRollingEdit,
        Mistake::OwnLineOnly,
        Mistake::SomeHostsOnly,
        Mistake::NoLines,
        Mistake::RemovedData,
        Mistake::EmptiedDuringEdit,
        Mistake::KeptVolumes,
    ];
    /// The mistakes that leave every copy of the data in its ensemble, so that they may be repeated.
    const REPEATABLE: &[Mistake] = Mistake::ALL.split_at(4).0;

    /// Returns the only mistake in a seed's run, or `None` if the run mixes all kinds of steps.
    pub fn of_seed(seed: u64) -> Option<Mistake> {
        Mistake::ALL.get((seed % 16) as usize).copied()
    }

    /// Returns the bug with which this mistake loses a write.
    pub fn exposes(self) -> EditBug {
        match self {
            Mistake::NoLines => EditBug::StartsStandalone,
            Mistake::RemovedData => EditBug::ForgetsThatItWasAMember,
            Mistake::EmptiedDuringEdit => EditBug::IgnoresStoredVoters,
            Mistake::KeptVolumes => EditBug::KeepsItsIdStandalone,
            _ => EditBug::SkipsStoredQuorum,
        }
    }
}

/// A planted bug that disables one protection against these mistakes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EditBug {
    /// Edited lines need only a quorum of their own.
    SkipsStoredQuorum,
    /// The data of a member starts as a standalone server.
    StartsStandalone,
    /// A member without its data helps to found a new ensemble.
    ForgetsThatItWasAMember,
    /// A member ignores the stored voters in the votes that it receives.
    IgnoresStoredVoters,
    /// The data of a member keeps its ensemble id when it starts standalone.
    KeepsItsIdStandalone,
}

/// The state of one run.
struct Search<'a> {
    op: &'a mut Operator,
    /// The lines of each host that is set up, if a template writes them before every start.
    templates: [Option<Membership>; HOSTS + 1],
    /// The hosts that are set up.
    hosts: Vec<usize>,
    /// The hosts that list themselves as `0.0.0.0`.
    wildcard_hosts: Vec<usize>,
}

pub(super) fn follow_random_edits(op: &mut Operator, seed: u64) {
    let all = Vec::from_iter(1..=HOSTS);
    let count = [0, 0, 0, HOSTS / 2, HOSTS, HOSTS][op.world.rng.usize(..6)];
    let mut search = Search {
        wildcard_hosts: op.draw(&all, count),
        op,
        templates: Default::default(),
        hosts: Vec::new(),
    };
    if rolling::is_run_of(seed) {
        return search.edit_while_serving();
    }
    search.found();
    if let Some(mistake) = Mistake::of_seed(seed) {
        search.make(mistake);
    } else {
        for _ in 0..search.op.world.rng.u8(2..=10) {
            search.take_any_step();
        }
    }
    search.repair();
}

impl Search<'_> {
    /// Starts a new ensemble, whose members have all stored their membership.
    fn found(&mut self) {
        let size = [1, 3, 3, 3, 4, 5, 5, 6][self.op.world.rng.usize(..8)];
        self.found_with(size);
    }

    fn found_with(&mut self, size: usize) {
        let members = self.op.draw(&Vec::from_iter(1..=HOSTS), size);
        for &host in &members {
            self.configure(host, &voters(&members));
        }
        self.op.start(&members);
        self.op.site.intended = voters(&members);
        self.op.expect_service(&members);
    }

    fn take_any_step(&mut self) {
        match self.op.world.rng.u8(..16) {
            0..3 => {
                let choice = self.op.world.rng.usize(..Mistake::REPEATABLE.len());
                self.make(Mistake::REPEATABLE[choice]);
            }
            3..6 => self.edit_stopped_ensemble(),
            6..8 => self.restart_with_any_lines(),
            8 => self.edit_dynamic_file(),
            9..11 => self.set_reconfig_enabled(),
            11..13 => self.reconfigure(),
            13 => self.partition(),
            14 => self.restart_all(),
            _ => self.op.end_faults(),
        }
        self.probe_later();
    }

    fn make(&mut self, mistake: Mistake) {
        self.op.world.note(|| format!("! {mistake:?}"));
        match mistake {
            Mistake::HalfDoneRollingEdit => {
                let lines = self.draw_lines();
                let hosts = self.draw_some(&listed_in(&lines));
                for &host in &hosts {
                    self.configure(host, &lines);
                    self.start(host);
                }
                self.let_some_lag();
                self.crash_all();
                self.configure_all(&listed_in(&lines), &lines);
            }
            Mistake::OwnLineOnly => {
                let host = self.op.draw(&self.hosts, 1)[0];
                self.configure(host, &voters(&[host]));
                self.start(host);
            }
            Mistake::SomeHostsOnly => {
                self.let_some_lag();
                self.crash_all();
                let lines = self.draw_lines();
                let mut hosts = self.draw_some(&self.hosts.clone());
                hosts.extend(without(&listed_in(&lines), &self.hosts));
                self.configure_all(&hosts, &lines);
            }
            Mistake::NoLines => self.start_one_standalone(),
            Mistake::RemovedData => self.remove_most_data(),
            // An ensemble of one has no other copy, and no other volumes.
            Mistake::EmptiedDuringEdit | Mistake::KeptVolumes if self.hosts.len() == 1 => {}
            Mistake::EmptiedDuringEdit => self.empty_one_and_edit(),
            Mistake::KeptVolumes => self.shrink_to_one_and_grow(),
        }
        self.restart_all();
    }

    /// Starts a member with standalone settings, if the server permits that.
    fn start_one_standalone(&mut self) {
        let host = self.op.draw(&self.hosts, 1)[0];
        let stored = self.op.stored_config(host).unwrap_or_default();
        // The data of a sole member, or of a removed one, may become a standalone server's.
        let servers = &stored.members.servers;
        if servers.contains_key(&sid(host - 1)) && servers.len() > 1 {
            self.op.try_standalone(host);
            self.probe_later();
        }
    }

    /// Leaves a minority with data, and starts the other servers twice.
    fn remove_most_data(&mut self) {
        let count = (self.hosts.len() / 2 + 1).min(self.hosts.len() - 1);
        let emptied = self.op.draw(&self.hosts, count);
        self.crash_all();
        for &host in &emptied {
            self.op.remove_data(host);
        }
        for _ in 0..2 {
            self.crash_all();
            self.start_in_any_order(&emptied);
            self.probe_later();
        }
    }

    /// Empties one server, and gives new lines to any subset of the hosts.
    fn empty_one_and_edit(&mut self) {
        self.let_some_lag();
        self.crash_all();
        let emptied = self.op.draw(&self.hosts, 1)[0];
        self.op.remove_data(emptied);
        let lines = self.draw_lines();
        let mut hosts = listed_in(&lines);
        if self.one_in(2) {
            hosts = self.draw_some(&hosts);
        }
        self.configure_all(&hosts, &lines);
    }

    /// Writes to one server alone, and restarts it beside its former members, which have a leader.
    fn shrink_to_one_and_grow(&mut self) {
        let host = self.op.draw(&self.hosts, 1)[0];
        let lines = self.newest_stored();
        self.crash_all();
        self.op.override_as_standalone(host);
        self.op.write_to_rival(host);
        self.op.reset_members(&[host], &lines);
        self.configure(host, &lines);
        // A standalone server starts no epoch, unlike the ensemble of one that stands for it.
        let others = without(&self.hosts, &[host]);
        for _ in 0..2 {
            self.op.stop(&others);
            self.op.start(&others);
            self.op.expect_leader();
        }
        self.start(host);
        self.op.expect_rival_writes_on(host);
        self.op.replace_disks(&[host]);
    }

    /// Gives all servers the same new lines, and usually leaves the omitted ones stopped.
    fn edit_stopped_ensemble(&mut self) {
        self.op.world.note(|| "! edit the stopped ensemble");
        self.let_some_lag();
        self.crash_all();
        let lines = self.draw_lines();
        self.configure_all(&listed_in(&lines), &lines);
        let mut hosts = self.hosts.clone();
        if !self.one_in(4) {
            hosts.retain(|host| lines.members.servers.contains_key(&sid(host - 1)));
        }
        self.start_in_any_order(&hosts);
    }

    fn restart_with_any_lines(&mut self) {
        for host in self.draw_some(&Vec::from_iter(1..=HOSTS)) {
            let mut lines = self.draw_lines();
            add_own_line(&mut lines, host);
            self.configure(host, &lines);
            self.start(host);
        }
    }

    /// Edits the `dynamicConfigFile` of some servers, which keeps its version.
    fn edit_dynamic_file(&mut self) {
        let lines = self.draw_lines();
        for host in self.draw_some(&listed_in(&lines)) {
            if self.hosts.contains(&host) && self.has_data(host) {
                self.op.crash_anyhow(host);
                let version = zoo_cfg::read(&self.op.disk(host)).version;
                let members = lines.members.clone();
                self.op
                    .regenerate(&[host], &Membership { version, members });
                self.templates[host] = None;
                self.start(host);
            }
        }
    }

    fn set_reconfig_enabled(&mut self) {
        let is_enabled = self.one_in(3);
        let all = self.hosts.clone();
        let hosts = if self.one_in(2) {
            self.draw_some(&all)
        } else {
            all
        };
        self.op.set_reconfig_enabled(&hosts, is_enabled);
        if self.one_in(2) {
            return self.restart_all();
        }
        for host in hosts {
            self.op.crash_anyhow(host);
            self.start(host);
        }
    }

    /// Starts the joining servers, and requests a `reconfig` that may fail or be interrupted.
    fn reconfigure(&mut self) {
        let new = self.draw_lines();
        for host in without(&listed_in(&new), &self.hosts) {
            let mut lines = self.newest_stored();
            add_own_line(&mut lines, host);
            self.configure(host, &lines);
            self.start(host);
        }
        self.let_some_lag();
        self.op
            .world
            .note(|| format!("! reconfig to {:?}", listed_in(&new)));
        for leader in Vec::from_iter(self.op.leaders()) {
            self.op.try_reconfigure(leader, &new);
        }
        if self.one_in(2) {
            let time = self.op.world.rng.u64(..20 * MILLI);
            self.op.pass(time);
            self.restart_all();
        }
    }

    fn partition(&mut self) {
        let all = Vec::from_iter(1..=HOSTS);
        let side = self.draw_some(&all);
        self.op.heal();
        self.op.partition(&side, &without(&all, &side));
    }

    /// Stops some servers, which then miss a write.
    fn let_some_lag(&mut self) {
        let count = self.op.world.rng.usize(..=self.hosts.len() / 2);
        for host in self.op.draw(&self.hosts, count) {
            self.op.crash_anyhow(host);
        }
        self.probe_later();
    }

    fn restart_all(&mut self) {
        self.crash_all();
        if self.one_in(4) {
            self.partition();
        }
        self.start_in_any_order(&self.hosts.clone());
    }

    fn crash_all(&mut self) {
        for host in self.hosts.clone() {
            self.op.crash_anyhow(host);
        }
    }

    fn start_in_any_order(&mut self, hosts: &[usize]) {
        for host in self.op.draw(hosts, hosts.len()) {
            self.start(host);
        }
    }

    /// Starts a server that is set up. It may crash during one of its first file operations.
    fn start(&mut self, host: usize) {
        if !self.hosts.contains(&host) || self.op.peer(host, |_| ()).is_some() {
            return;
        }
        if let Some(lines) = &self.templates[host] {
            self.op.regenerate(&[host], lines);
        }
        if self.one_in(3) {
            self.op.maybe_set_crash_point(host);
        }
        self.op.start(&[host]);
        self.probe_later();
    }

    fn probe_later(&mut self) {
        self.op.pass_random_time();
        self.op.probe();
    }

    /// Gives all hosts the newest stored members, and requires a leader with every write.
    fn repair(&mut self) {
        self.op.world.note(|| "! repair");
        self.op.end_faults();
        let has_reconfig = self.op.has_reconfig();
        self.restart_all_with(&self.newest_stored(), has_reconfig);
        // The manual says that an edit which a leader has proposed may have to complete first. With
        // `reconfigEnabled`, a server may ignore its lines.
        for is_enabled in [has_reconfig, false] {
            if !self.op.finds_leader()
                && let Some(edit) = self.proposed_edit()
            {
                self.restart_all_with(&edit, is_enabled);
            }
        }
        if !self.op.finds_leader()
            && let Some(edit) = self.proposed_edit()
        {
            self.give_empty_voters(&edit);
        }
        self.op.expect_leader();
        self.op.expect_no_loss();
    }

    /// Restarts the empty voters of an edit with its lines, as the manual says for an abstaining
    /// member. They found no ensemble, because a server with data is running.
    fn give_empty_voters(&mut self, edit: &Membership) {
        for host in listed_in(edit) {
            if !self.has_data(host) {
                let lines = self.as_seen_by(host, edit);
                self.op.regenerate(&[host], &lines);
                self.op.start(&[host]);
            }
        }
    }

    fn restart_all_with(&mut self, members: &Membership, is_enabled: bool) {
        self.crash_all();
        for host in 1..=HOSTS {
            let mut lines = members.clone();
            add_own_line(&mut lines, host);
            self.configure(host, &lines);
        }
        self.op.set_reconfig_enabled(&self.hosts, is_enabled);
        self.op.start(&self.hosts);
    }

    /// Returns the newest `server` lines that a running server has as a proposal.
    fn proposed_edit(&self) -> Option<Membership> {
        let proposal_of = |host| self.op.peer(host, |it| it.membership().1.cloned())?;
        let edits = (1..=HOSTS)
            .filter_map(proposal_of)
            .filter(|it| !it.is_change());
        edits.max_by_key(|it| it.version).as_ref().map(lines_of)
    }

    fn configure_all(&mut self, hosts: &[usize], lines: &Membership) {
        for &host in hosts {
            if lines.members.servers.contains_key(&sid(host - 1)) {
                self.configure(host, lines);
            }
        }
    }

    /// Stops a server and gives it these lines, unless empty servers could found an ensemble with them.
    fn configure(&mut self, host: usize, lines: &Membership) {
        let is_empty = |it| !self.has_data(it);
        let is_founded = !self.op.site.kept.is_empty();
        if is_founded && is_empty(host) && lines.is_quorum(|sid| is_empty(index(sid) + 1)) {
            let is_unanimous = self
                .op
                .world
                .plan
                .deployment
                .is_some_and(|it| it.unanimous_bootstrap);
            let mut voters = lines.members.voters();
            if !is_unanimous || voters.all(|(sid, _)| is_empty(index(sid) + 1)) {
                return;
            }
        }
        if !self.hosts.contains(&host) {
            self.set_up(host, lines);
        }
        let lines = self.as_seen_by(host, lines);
        self.op.regenerate(&[host], &lines);
        self.templates[host] = self.one_in(2).then_some(lines);
    }

    fn as_seen_by(&self, host: usize, lines: &Membership) -> Membership {
        // A sole wildcard line means that all servers are on this machine.
        if self.wildcard_hosts.contains(&host) && lines.members.servers.len() > 1 {
            with_wildcard(host, lines)
        } else {
            lines.clone()
        }
    }

    fn set_up(&mut self, host: usize, lines: &Membership) {
        self.hosts.push(host);
        let zoo_cfg = ZooCfg::draw(&mut self.op.world.rng);
        self.op.member(host).zoo_cfg = Some(zoo_cfg);
        // The file overrides `unanimousBootstrap`, so it must not make empty servers a quorum.
        let is_unanimous = self
            .op
            .world
            .plan
            .deployment
            .is_some_and(|it| it.unanimous_bootstrap);
        if !is_unanimous && self.one_in(2) || lines.members.servers.len() == 1 {
            self.op.initialize(host);
        }
        self.op
            .world
            .note(|| format!("! set up {host}: {zoo_cfg:?}"));
    }

    /// Draws lines that are either close to the stored members, or unrelated to them.
    fn draw_lines(&mut self) -> Membership {
        let all = Vec::from_iter(1..=HOSTS);
        let mut hosts = listed_in(&self.newest_stored());
        if self.one_in(4) {
            hosts = self.draw_some(&all);
        } else {
            let others = without(&all, &hosts);
            let joining = self.op.world.rng.usize(..=3);
            let leaving = self.op.world.rng.usize(..hosts.len().min(4));
            hosts = self.op.draw(&hosts, hosts.len() - leaving);
            hosts.extend(self.op.draw(&others, joining));
        }
        let mut lines = voters(&hosts);
        if hosts.len() > 2 && self.one_in(6) {
            let observer = hosts[0] - 1;
            let line = reconfig::member(observer, false, false);
            lines.members.servers.insert(sid(observer), line);
        }
        lines
    }

    /// Draws at least one of these hosts.
    fn draw_some(&mut self, hosts: &[usize]) -> Vec<usize> {
        let count = self.op.world.rng.usize(1..=hosts.len());
        self.op.draw(hosts, count)
    }

    /// Returns the newest membership that any host has stored, as `server` lines.
    fn newest_stored(&self) -> Membership {
        let stored = (1..=HOSTS).filter_map(|host| self.op.stored_config(host));
        let newest = stored.max_by_key(|it| it.version);
        lines_of(newest.as_ref().unwrap_or(&self.op.site.intended))
    }

    fn has_data(&self, host: usize) -> bool {
        self.op.epochs(host).current > 0
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.op.world.rng.u8(..count) == 0
    }
}

/// Returns the `server` lines of a membership, which may itself lack the address of its leader.
fn lines_of(config: &Membership) -> Membership {
    let line = |id: &_| {
        (
            *id,
            reconfig::member(index(*id), config.is_voter(*id), false),
        )
    };
    let mut lines = Membership::default();
    lines.members.servers = config.members.servers.keys().map(line).collect();
    lines
}

fn listed_in(lines: &Membership) -> Vec<usize> {
    Vec::from_iter(lines.members.servers.keys().map(|sid| index(*sid) + 1))
}

/// A server does not start without its own line.
fn add_own_line(lines: &mut Membership, host: usize) {
    let own = lines.members.servers.entry(sid(host - 1));
    own.or_insert_with(|| reconfig::member(host - 1, true, false));
}
