//! An operator's procedures on simulated hosts: `recover`, `restore`, regenerated configurations and
//! new disks.
//!
//! These discard acknowledged writes on purpose, and can leave rival ensembles, so the Zab
//! invariants do not apply. A run is instead judged by what its clients and its operator can see.
//! It is either a scenario that a test scripts with [`play`], or a random plan of [`run`].
//!
//! Hosts are numbered like their servers, from 1. A second site has hosts with the same numbers and
//! names; see [`Operator::at_other_site`]. A violation is a panic.

mod clients;
mod deploys;
mod edits;
mod expectations;
mod membership;
mod offline;
mod plans;
mod replicas;
mod sites;

use std::collections::BTreeSet;

use fastrand::Rng;
use quorate_server::zab::{Membership, QuorumPeer};
use quorate_simulation::{Checked, Trace, catch};

pub use self::edits::{EditBug, Mistake};
pub use self::membership::MembershipBug;
pub use self::offline::Backup;
use self::sites::Site;
use super::checker::sid;
use super::plan::{Death, Deployment, Plan, Ports, SECOND, Severity};
use super::world::World;
use super::zoo_cfg::{self, ZooCfg};
use super::{Micros, Outcome, reconfig};

/// The number of hosts per site.
const HOSTS: usize = 7;
/// How long a state that must come may take. It exceeds the longest interval between two votes.
const TIMEOUT: Micros = 150 * SECOND;
/// Exceeds the file operations of a server that starts, synchronizes and stores a membership.
const MOST_OPERATIONS: u64 = 160;

/// Runs the random plan of a seed.
pub fn run(seed: u64, traced: bool) -> Outcome {
    let deployment = Deployment {
        reconfig: !seed.is_multiple_of(3),
        unanimous_bootstrap: seed.is_multiple_of(4),
        read_only: seed % 5 < 2,
    };
    play(seed, deployment, traced, Operator::follow_random_plan)
}

/// Runs the random deploys of a seed on embedded replicas.
pub fn run_deploys(seed: u64, traced: bool) -> Outcome {
    let deployment = Deployment {
        reconfig: true,
        unanimous_bootstrap: true,
        read_only: false,
    };
    play(seed, deployment, traced, deploys::follow_random_deploys)
}

/// Runs a seed's random changes of the members, on hosts whose `zoo.cfg` comes from a template.
pub fn run_membership(seed: u64, bug: Option<MembershipBug>, traced: bool) -> Outcome {
    let deployment = Deployment {
        reconfig: true,
        unanimous_bootstrap: seed.is_multiple_of(4),
        read_only: false,
    };
    play(seed, deployment, traced, |operator| {
        membership::follow_random_changes(operator, bug);
    })
}

/// Runs a seed's random edits, which give any `server` lines to any server at any restart.
pub fn run_edits(seed: u64, bug: Option<EditBug>, traced: bool) -> Outcome {
    let deployment = Deployment {
        // Each kind of run repeats after 16 seeds.
        reconfig: seed / 16 % 2 == 1,
        unanimous_bootstrap: seed % 3 == 2,
        read_only: false,
    };
    play(seed, deployment, traced, |operator| {
        for member in &mut operator.world.members {
            member.may_reject_lines = true;
            member.edit_bug = bug;
        }
        edits::follow_random_edits(operator, seed);
    })
}

/// Runs a scenario on empty hosts. The seed determines the timing of networks and disks.
pub fn play(
    seed: u64,
    deployment: Deployment,
    traced: bool,
    scenario: impl FnOnce(&mut Operator),
) -> Outcome {
    let mut rng = Rng::with_seed(seed);
    let mut plan = Plan {
        voters: HOSTS,
        observers: 0,
        spares: 0,
        lag: 0,
        foreign: BTreeSet::new(),
        // For the default settings.
        severity: Severity::Steady,
        deployment: Some(deployment),
        ..Plan::draw(&mut rng)
    };
    // Members then have no transaction in memory to compare, as after a start from a snapshot.
    if seed % 4 == 1 {
        plan.commit_log_count = 1;
    }
    let mut operator = Operator {
        world: World::new(plan, rng, None, Trace::new(traced)),
        site: Site::starting_at(0),
        other_site: Site::starting_at(HOSTS),
        cuts: Vec::new(),
    };
    let file = if deployment.read_only {
        ZooCfg::ReadOnly
    } else {
        ZooCfg::Writable
    };
    for member in &mut operator.world.members {
        member.zoo_cfg = Some(file);
        zoo_cfg::write(&member.disk, &member.configured);
    }
    let checked = catch(|| {
        scenario(&mut operator);
        Ok(())
    });
    operator.world.into_outcome(checked)
}

/// Returns the `server` lines of an ensemble in which these hosts vote.
pub fn voters(hosts: &[usize]) -> Membership {
    let line = |host: &usize| (sid(host - 1), reconfig::member(host - 1, true, false));
    let mut config = Membership::default();
    config.members.servers.extend(hosts.iter().map(line));
    config
}

/// Returns `lines` as a container image writes them for this host, which lists itself as `0.0.0.0`.
pub fn with_wildcard(host: usize, lines: &Membership) -> Membership {
    let mut lines = lines.clone();
    if let Some(own) = lines.members.servers.get_mut(&sid(host - 1)) {
        "0.0.0.0".clone_into(&mut own.addresses[0].host);
    }
    lines
}

/// Controls the hosts and their network, and records what the ensemble owes.
#[derive(Debug)]
pub struct Operator {
    world: World,
    /// The site that the operator works at.
    site: Site,
    other_site: Site,
    /// The blocked directions, by the members' indexes.
    cuts: Vec<(usize, usize)>,
}

impl Operator {
    /// Starts a new ensemble of these voters, which the last of them leads.
    pub fn deploy(&mut self, hosts: &[usize]) {
        self.edit_members(hosts, &voters(hosts));
        self.start(hosts);
        self.expect_service(hosts);
    }

    /// Starts the servers that are not running.
    pub fn start(&mut self, hosts: &[usize]) {
        for host in hosts {
            require(self.world.start(self.at(*host)));
        }
    }

    /// Starts servers, and leaves them time for an election.
    pub fn boot(&mut self, hosts: &[usize]) {
        self.start(hosts);
        self.pass(3 * SECOND);
    }

    /// Kills servers.
    pub fn stop(&mut self, hosts: &[usize]) {
        self.crash(hosts, Death::Killed);
    }

    fn crash(&mut self, hosts: &[usize], death: Death) {
        for host in hosts {
            let at = self.at(*host);
            self.world.crash(at, death);
            // Otherwise the next start may fail, and be repeated at a time that nobody chose.
            self.world.members[at].interrupted = None;
        }
    }

    /// Kills a server, or cuts its power.
    fn crash_anyhow(&mut self, host: usize) {
        let death = self.world.draw_death();
        self.crash(&[host], death);
    }

    /// Sometimes makes a host crash after one of its next file operations.
    fn maybe_set_crash_point(&mut self, host: usize) {
        let rng = &mut self.world.rng;
        if rng.u8(..2) == 0 {
            let most = MOST_OPERATIONS >> rng.u32(..3);
            let operations = rng.u64(1..=most);
            self.member(host).crash_point.set(operations);
        }
    }

    /// Ends all partitions, and clears all crash points.
    fn end_faults(&mut self) {
        self.heal();
        for host in 1..=HOSTS {
            self.member(host).crash_point.clear();
        }
    }

    /// Blocks all traffic between two groups of hosts.
    pub fn partition(&mut self, hosts: &[usize], others: &[usize]) {
        self.world
            .note(|| format!("! partition {hosts:?} from {others:?}"));
        for (a, b) in hosts
            .iter()
            .flat_map(|a| others.iter().map(move |b| (*a, *b)))
        {
            let (a, b) = (self.at(a), self.at(b));
            for (from, to) in [(a, b), (b, a)] {
                self.world.net.cut(from, to, Ports::All, true);
                self.cuts.push((from, to));
            }
            self.world.part(a, b);
        }
    }

    /// Ends all partitions.
    pub fn heal(&mut self) {
        self.world.note(|| "! heal");
        for (from, to) in self.cuts.drain(..) {
            self.world.net.cut(from, to, Ports::All, false);
        }
        self.world.arm_everything();
    }

    /// Keeps a server from reading its quorum connections for a while. It still receives votes.
    pub fn stall(&mut self, host: usize, time: Micros) {
        let at = self.at(host);
        self.world.members[at].full_until = self.world.now + time;
    }

    /// Advances the time.
    pub fn pass(&mut self, time: Micros) {
        self.reaches(time, |_| false);
    }

    /// Advances the time to the first event after which `condition` holds.
    #[track_caller]
    pub fn wait_until(&mut self, condition: impl FnMut(&Self) -> bool) {
        assert!(
            self.reaches(TIMEOUT, condition),
            "the scenario is stuck: {}",
            self.describe()
        );
    }

    fn reaches(&mut self, time: Micros, mut condition: impl FnMut(&Self) -> bool) -> bool {
        let deadline = self.world.now + time;
        while !condition(self) {
            if !require(self.world.step(deadline)) {
                return false;
            }
        }
        true
    }

    /// Returns the index of a host in the world.
    fn at(&self, host: usize) -> usize {
        self.site.first + host - 1
    }

    /// Reads the state of a server; `None` if it is stopped.
    pub fn peer<T>(&self, host: usize, read: impl FnOnce(&QuorumPeer) -> T) -> Option<T> {
        let process = self.world.members[self.at(host)].process.as_ref()?;
        Some(read(&process.member.peer()))
    }

    /// Returns whether a server leads or follows, and accepts clients.
    pub fn is_serving(&self, host: usize) -> bool {
        self.peer(host, QuorumPeer::is_serving) == Some(true)
    }

    /// Returns whether a server has received only a part of a snapshot.
    pub fn is_receiving_snapshot(&self, host: usize) -> bool {
        let mut ends = self.world.net.wires.values().map(|wire| &wire.ends[0]);
        ends.any(|end| end.member == self.at(host) && end.inbox.awaits_tree())
    }
}

fn require<T>(checked: Checked<T>) -> T {
    checked.unwrap_or_else(|violation| panic!("{violation}"))
}
