//! Random deploys of embedded replicas, with a crash or a partition at any step (spec: replicas).
//!
//! No epoch may have two leaders, each acknowledged write must follow all earlier ones, and the
//! voters must converge on the last list. An unlisted replica must come to serve, without founding
//! an ensemble or taking a vote.

use std::collections::BTreeMap;

use quorate_server::replica::List;
use quorate_server::zab::QuorumPeer;

use super::plans::without;
use super::replicas::{Replicas, list};
use super::{HOSTS, Operator, TIMEOUT};
use crate::ensemble_simulator::plan::Death;

const ALL: [usize; HOSTS] = [1, 2, 3, 4, 5, 6, 7];
const MOST_VOTERS: usize = 5;

pub(super) fn follow_random_deploys(operator: &mut Operator) {
    let size = operator.world.rng.usize(1..=MOST_VOTERS);
    let first = operator.draw(&ALL, size);
    let mut service = Service {
        replicas: Replicas::new(operator),
        voters: first.clone(),
        leaders: BTreeMap::new(),
    };
    let all = [first.clone(), service.draw_unlisted()].concat();
    let order = service.operator().draw(&all, all.len());
    service.restart_among_faults(&order, &first);
    service.converge(&first);
    for _ in 0..3 {
        match service.operator().world.rng.u8(..10) {
            0..2 => service.deploy(),
            2 => service.roll_back(),
            3 => service.overlap_deploys(),
            4..6 => service.replace_host(),
            6 => service.replace_disk(),
            7..9 => service.scale(),
            _ => service.mistake_a_list(),
        }
    }
}

struct Service<'a> {
    replicas: Replicas<'a>,
    /// The list of the last finished deploy.
    voters: Vec<usize>,
    /// The host that has led in each epoch.
    leaders: BTreeMap<u32, usize>,
}

impl Service<'_> {
    fn deploy(&mut self) {
        let hosts = self.draw_list();
        let order = self.affected_by(&hosts);
        self.restart_among_faults(&order, &hosts);
        self.converge(&hosts);
    }

    /// Starts or restarts unlisted replicas, some of them with a new disk.
    fn scale(&mut self) {
        let hosts = self.voters.clone();
        for host in self.draw_unlisted() {
            if self.operator().world.rng.u8(..4) == 0 {
                self.replicas.stop(host, Death::Power);
                self.operator().replace_disks(&[host]);
            }
            self.restart_among_faults(&[host], &hosts);
        }
        self.converge(&hosts);
    }

    /// Stops a deploy that adds replicas before its last restart, and ends the new replicas at once.
    fn roll_back(&mut self) {
        let old = self.voters.clone();
        let hosts = self.draw_list();
        let hosts = self.affected_by(&hosts);
        let count = self.operator().world.rng.usize(..hosts.len());
        self.restart_among_faults(&hosts[..count], &hosts);
        for host in without(&hosts, &old) {
            self.replicas.stop(host, Death::Power);
        }
        self.restart_among_faults(&old, &old);
        self.converge(&old);
    }

    /// Starts a deploy at any point of another one. Half of these return to the old list.
    fn overlap_deploys(&mut self) {
        let first = self.draw_list();
        let order = self.affected_by(&first);
        let count = self.operator().world.rng.usize(..=order.len());
        self.restart_among_faults(&order[..count], &first);
        let last = if self.operator().world.rng.bool() {
            self.voters.clone()
        } else {
            self.draw_list()
        };
        let order = self.affected_by(&last);
        self.restart_among_faults(&order, &last);
        self.converge(&last);
    }

    /// Once the new host is ready, the ensemble must commit while any other replica is down.
    fn replace_host(&mut self) {
        let old = self.voters.clone();
        // Fewer voters have no quorum without the lost host, so they cannot admit the new one.
        if old.len() < 3 {
            return self.deploy();
        }
        let lost = self.draw_one(&old);
        let new = self.draw_one(&without(&ALL, &old));
        let others = without(&old, &[lost]);
        let hosts = [&others[..], &[new]].concat();
        self.replicas.stop(lost, Death::Power);
        self.restart_among_faults(&[new], &hosts);
        self.operator().heal();
        for host in others {
            self.wait_for("readiness", |it| it.are_ready(&hosts));
            self.replicas.stop(host, Death::Killed);
            self.wait_for("a write during the deploy", |it| it.write(new));
            self.replicas.start(host, &list(&hosts));
        }
        // The old host was not lost after all.
        self.restart_among_faults(&[lost], &old);
        self.converge(&hosts);
    }

    fn replace_disk(&mut self) {
        let hosts = self.voters.clone();
        // A sole voter that loses its disk needs a restore (spec: replicas).
        if hosts.len() == 1 {
            return self.deploy();
        }
        let host = self.draw_one(&hosts);
        self.replicas.stop(host, Death::Power);
        self.operator().replace_disks(&[host]);
        self.restart_among_faults(&[host], &hosts);
        self.converge(&hosts);
    }

    /// One voter gets any list at all, which must not change the voters.
    fn mistake_a_list(&mut self) {
        let hosts = self.voters.clone();
        let host = self.draw_one(&hosts);
        let size = self.operator().world.rng.usize(1..=MOST_VOTERS);
        let mistake = self.operator().draw(&ALL, size);
        self.restart_among_faults(&[host], &mistake);
        self.converge(&hosts);
        self.restart_among_faults(&[host], &hosts);
        self.converge(&hosts);
    }

    /// Draws a list that names at least one voter. Any other would describe a separate service.
    fn draw_list(&mut self) -> Vec<usize> {
        let kept = self.draw_one(&self.voters.clone());
        let count = self.operator().world.rng.usize(..MOST_VOTERS);
        let mut hosts = self.operator().draw(&without(&ALL, &[kept]), count);
        hosts.push(kept);
        hosts
    }

    fn draw_unlisted(&mut self) -> Vec<usize> {
        let spare = without(&ALL, &self.voters);
        let count = self.operator().world.rng.usize(..=spare.len());
        self.operator().draw(&spare, count)
    }

    /// Returns the running and the listed hosts, in random order.
    fn affected_by(&mut self, hosts: &[usize]) -> Vec<usize> {
        let all = [&without(&self.replicas.hosts(), hosts), hosts].concat();
        self.operator().draw(&all, all.len())
    }

    /// Restarts replicas with the list `hosts`, without waiting for their readiness.
    fn restart_among_faults(&mut self, order: &[usize], hosts: &[usize]) {
        for &host in order {
            self.replicas.stop(host, Death::Killed);
            self.pass_among_faults();
            self.replicas.start(host, &list(hosts));
            self.pass_among_faults();
        }
    }

    fn pass_among_faults(&mut self) {
        let most = 1 << self.operator().world.rng.u32(..6);
        for _ in 0..self.operator().world.rng.u32(..most) {
            self.step();
            let host = self.draw_one(&ALL);
            match self.operator().world.rng.u8(..40) {
                0 => self.crash(host),
                1 => {
                    let leader = self.operator().leaders().next();
                    self.crash(leader.unwrap_or(host));
                }
                2 => {
                    let side = self.operator().draw(&ALL, host);
                    self.operator().partition(&side, &without(&ALL, &side));
                }
                3..6 => self.operator().heal(),
                6..10 => _ = self.write(host),
                _ => {}
            }
        }
    }

    fn crash(&mut self, host: usize) {
        if let Some(list) = self.replicas.stop(host, Death::Power) {
            self.step();
            self.replicas.start(host, &list);
        }
    }

    /// Requires that `hosts` become the voters, and that all replicas with that list serve. It then
    /// retires some of the unlisted ones, and all that have another list.
    fn converge(&mut self, hosts: &[usize]) {
        self.operator().heal();
        self.wait_for("the listed voters", |it| {
            it.are_ready(hosts)
                && it.have_voters(hosts)
                && it.write(hosts[0])
                && it.have_voters(hosts)
        });
        let mut unlisted = without(&ALL, hosts);
        unlisted.retain(|host| self.replicas.has_list(*host, &list(hosts)));
        for host in without(&without(&ALL, hosts), &unlisted) {
            self.replicas.stop(host, Death::Killed);
        }
        for host in unlisted {
            self.wait_for("a write through an unlisted replica", |it| {
                it.are_ready(&[host]) && it.write(host)
            });
            if self.operator().world.rng.bool() {
                self.replicas.stop(host, Death::Killed);
            }
        }
        self.wait_for("the data on all voters", |it| {
            it.are_ready(hosts) && it.have_voters(hosts) && it.operator().wrong_data().is_none()
        });
        self.voters = hosts.to_vec();
        for host in without(&ALL, &self.replicas.hosts()) {
            if self.operator().world.rng.u8(..4) == 0 {
                self.operator().replace_disks(&[host]);
            }
        }
    }

    fn are_ready(&self, hosts: &[usize]) -> bool {
        hosts.iter().all(|host| self.replicas.is_ready(*host))
    }

    fn have_voters(&self, hosts: &[usize]) -> bool {
        let wanted = list(hosts);
        let is_right = |peer: &QuorumPeer| List::of_voters(&peer.membership().0.members) == wanted;
        hosts
            .iter()
            .all(|host| self.replicas.operator.peer(*host, is_right) == Some(true))
    }

    /// Tries a write, and returns whether it was acknowledged.
    fn write(&mut self, host: usize) -> bool {
        let operator = self.operator();
        let Some(path) = operator.create(host) else {
            return false;
        };
        operator.site.kept.insert(path);
        let at = operator.at(host);
        let process = operator.world.members[at].process.as_ref().unwrap();
        let lost = operator.missing_from(&process.service.tree()).cloned();
        assert!(
            lost.is_none(),
            "lost write: {lost:?} on m{host}{}",
            self.replicas.describe()
        );
        true
    }

    fn wait_for(&mut self, what: &str, condition: impl Fn(&mut Self) -> bool) {
        let deadline = self.operator().world.now + TIMEOUT;
        while !condition(self) {
            let is_in_time = self.operator().world.now < deadline;
            assert!(
                is_in_time,
                "no convergence: {what}{}",
                self.replicas.describe()
            );
            self.step();
        }
    }

    fn step(&mut self) {
        self.replicas.step();
        let operator = &*self.replicas.operator;
        for host in operator.leaders() {
            let epoch = operator.peer(host, QuorumPeer::epoch).unwrap();
            let first = *self.leaders.entry(epoch).or_insert(host);
            assert!(
                first == host,
                "two leaders: in epoch {epoch}{}",
                self.replicas.describe()
            );
        }
    }

    fn draw_one(&mut self, hosts: &[usize]) -> usize {
        self.operator().draw(hosts, 1)[0]
    }

    fn operator(&mut self) -> &mut Operator {
        self.replicas.operator
    }
}
