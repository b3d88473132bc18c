//! Any `server` lines for any server at any restart (spec: server semantics, section 7.3).
//!
//! Between crashes and partitions, the operator makes [mistakes](Mistake), edits the lines correctly,
//! runs `reconfig`, and turns `reconfigEnabled` off and on. The servers may wait for as long as the
//! lines are wrong, but only one leader may commit, and it must have every acknowledged write. In the
//! end, all servers get the newest stored members, and must serve again.
//!
//! The search leaves out only what the specification exempts: it has no standalone server, removes no
//! files, starts with a stored membership, and never lets empty servers be a quorum of their lines.

use quorate_proto::Zxid;
use quorate_server::zab::Membership;

use super::plans::without;
use super::{HOSTS, Operator, voters};
use crate::ensemble_simulator::checker::{index, sid};
use crate::ensemble_simulator::plan::MILLI;
use crate::ensemble_simulator::reconfig;
use crate::ensemble_simulator::zoo_cfg::{self, ZooCfg};

/// A mistake with the `server` lines that real operators make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// All hosts get new lines, and only some have restarted with them when the power fails.
    HalfDoneRollingEdit,
    /// One template lists only its own server.
    OwnLineOnly,
    /// The ensemble is stopped, and only some of its hosts get the new lines.
    SomeHostsOnly,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: [Mistake; 3] = [
        Mistake::HalfDoneRollingEdit,
        Mistake::OwnLineOnly,
        Mistake::SomeHostsOnly,
    ];

    /// Returns the only change of the lines in a seed's run, or `None` if the run mixes all kinds.
    pub fn of_seed(seed: u64) -> Option<Mistake> {
        Mistake::ALL.get((seed % 16) as usize).copied()
    }
}

/// The state of one run.
struct Search<'a> {
    op: &'a mut Operator,
    /// The lines of each host that is set up, if a template writes them before every start.
    templates: [Option<Membership>; HOSTS + 1],
    /// The hosts that are set up.
    hosts: Vec<usize>,
}

pub(super) fn follow_random_edits(op: &mut Operator, only: Option<Mistake>) {
    let mut search = Search {
        op,
        templates: Default::default(),
        hosts: Vec::new(),
    };
    search.found();
    if let Some(mistake) = only {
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
                let mistake = Mistake::ALL[self.op.world.rng.usize(..Mistake::ALL.len())];
                self.make(mistake);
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
        }
        self.restart_all();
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
        self.crash_all();
        let newest = self.newest_stored();
        for host in 1..=HOSTS {
            let mut lines = newest.clone();
            add_own_line(&mut lines, host);
            self.configure(host, &lines);
        }
        self.op.set_reconfig_enabled(&self.hosts, true);
        self.op.start(&self.hosts);
        self.op.expect_leader();
        self.op.expect_no_loss();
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
        self.op.regenerate(&[host], lines);
        self.templates[host] = self.one_in(2).then(|| lines.clone());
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
        Membership {
            version: Zxid(0),
            ..newest.expect("the ensemble has a stored membership")
        }
    }

    fn has_data(&self, host: usize) -> bool {
        self.op.epochs(host).current > 0
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.op.world.rng.u8(..count) == 0
    }
}

fn listed_in(lines: &Membership) -> Vec<usize> {
    Vec::from_iter(lines.members.servers.keys().map(|sid| index(*sid) + 1))
}

/// A server does not start without its own line.
fn add_own_line(lines: &mut Membership, host: usize) {
    let own = lines.members.servers.entry(sid(host - 1));
    own.or_insert_with(|| reconfig::member(host - 1, true, false));
}
