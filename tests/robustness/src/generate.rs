//! Draws plans from seeds.
//!
//! Uniformly random faults rarely interact, so the distribution is biased in four general ways:
//! faults are aimed by role, successive faults prefer different members, the last fault is often
//! triggered by the progress of an operation, and the victims often recover before the others.

use std::ops::RangeInclusive;
use std::time::Duration;

use fastrand::Rng;
use quorate_testkit::interpose::{Call, Point};

use super::draw;
use super::plan::{Cut, Fault, Group, Kind, Plan, Recovery, Role, Setup, Trigger};

impl Plan {
    /// Returns the plan of a seed. Without `voters`, the seed chooses three or five.
    pub fn generate(seed: u64, voters: Option<usize>) -> Plan {
        let mut rng = Rng::with_seed(seed);
        let drawn = if rng.u32(..3) == 0 { 5 } else { 3 };
        let voters = voters.unwrap_or(drawn);
        loop {
            let generator = Generator {
                rng: rng.fork(),
                voters,
                faults: Vec::new(),
            };
            let plan = generator.plan(seed);
            if plan.exclusion().is_none() {
                return plan;
            }
        }
    }
}

struct Generator {
    rng: Rng,
    voters: usize,
    faults: Vec<Fault>,
}

impl Generator {
    fn plan(mut self, seed: u64) -> Plan {
        let has_three = self.percent(50);
        if self.percent(50) {
            if has_three {
                self.push_timed(Self::disruption);
            }
            self.push_timed(Self::operation);
            self.push_triggered();
        } else {
            self.push_timed(Self::disruption);
            if has_three {
                self.push_timed(Self::any_kind);
            }
            self.push_timed(Self::any_kind);
        }
        Plan {
            seed,
            voters: self.voters,
            setup: self.setup(),
            hold: self.millis(200..=1500),
            recovery: self.recovery(),
            faults: self.faults,
        }
    }

    fn setup(&mut self) -> Setup {
        let transfers = self.has(&Kind::SnapshotTransfer);
        Setup {
            snap_count: self.pick(&[(1, 20), (1, 100), (2, 100_000)]),
            force_snapshot_sync: transfers || self.percent(10),
            large_tree: (transfers || self.has(&Kind::Wipe)) && self.percent(30),
            host_names: self.has(&Kind::DnsOutage) || self.percent(20),
            mixed_load: self.percent(20),
            sync_latency: Duration::from_millis(self.pick(&[(2, 0), (2, 2), (1, 10)])),
        }
    }

    /// Draws a fault that leaves the data intact and can last indefinitely.
    fn disruption(&mut self) -> Kind {
        let slow = Kind::SlowDisk(self.millis(100..=1500));
        self.pick(&[
            (22, Kind::Kill),
            (10, Kind::Pause),
            (8, slow),
            (8, Kind::DnsOutage),
            (18, Kind::Partition(Cut::Both)),
            (5, Kind::Partition(Cut::Inbound)),
            (5, Kind::Partition(Cut::Outbound)),
            (24, Kind::Partition(Cut::From(Role::Leader))),
        ])
    }

    /// Draws a fault that makes members run a multi-step procedure on their files.
    fn operation(&mut self) -> Kind {
        let joiners = self.pick(&[(1, 0), (2, 1), (3, 2)]);
        let is_first = self.faults.iter().all(|fault| !is_reconfig(&fault.kind));
        self.pick(&[
            (if is_first { 55 } else { 0 }, Kind::Reconfig { joiners }),
            (10, Kind::Wipe),
            (5, Kind::Replace),
            (10, Kind::SnapshotTransfer),
            (10, Kind::Kill),
            (10, Kind::RollingRestart),
        ])
    }

    fn any_kind(&mut self) -> Kind {
        let (disruption, operation) = (self.disruption(), self.operation());
        self.pick(&[
            (25, disruption),
            (15, operation),
            (20, Kind::Wipe),
            (20, Kind::Replace),
            (20, Kind::Rollback),
        ])
    }

    fn push_timed(&mut self, draw: fn(&mut Self) -> Kind) {
        let kind = draw(self);
        let trigger = Trigger::After(self.delay());
        let targets = self.targets(&kind);
        self.push(trigger, kind, targets);
    }

    /// Adds a fault that interrupts the operation of the previous one.
    fn push_triggered(&mut self) {
        let previous = self.faults.len() - 1;
        if self.faults[previous].kind == Kind::Kill {
            self.faults[previous].lasts = Some(self.restart_delay());
        }
        let point = self.point();
        let Fault { kind, targets, .. } = self.faults[previous].clone();
        let restarted = (!is_reconfig(&kind) && self.percent(60)).then(|| targets[0]);
        if self.percent(70) {
            let targets = match restarted {
                Some(role) => vec![role],
                None => self.crash_targets(),
            };
            self.push(Trigger::KillAt(point), Kind::Kill, targets);
        } else {
            let observed = restarted.unwrap_or_else(|| self.any_role());
            let kind = self.disruption();
            let targets = self.targets(&kind);
            self.push(Trigger::Reaches(observed, point), kind, targets);
        }
    }

    fn push(&mut self, trigger: Trigger, mut kind: Kind, targets: Vec<Role>) {
        if kind == Kind::Partition(Cut::From(Role::Leader)) && targets.contains(&Role::Leader) {
            kind = Kind::Partition(Cut::From(self.follower()));
        }
        let lasts = match kind {
            Kind::Wipe | Kind::Replace | Kind::Rollback | Kind::SnapshotTransfer => {
                Some(self.restart_delay())
            }
            Kind::Reconfig { .. } | Kind::RollingRestart => None,
            Kind::Kill => self.percent(30).then(|| self.restart_delay()),
            _ => self.percent(20).then(|| self.millis(300..=3000)),
        };
        self.faults.push(Fault {
            trigger,
            kind,
            targets,
            lasts,
        });
    }

    /// Draws a delay that ends while the previous fault is in effect.
    fn delay(&mut self) -> Duration {
        let (limit, is_brief) = match self.faults.last() {
            Some(previous) => (previous.lasts, is_reconfig(&previous.kind)),
            None => return self.millis(100..=300),
        };
        // The failure detector needs 700 ms: the ranges lie before, around and after its reaction.
        let range = self.pick(&[(2, 0..=100), (2, 100..=900), (5, 900..=1600)]);
        let delay = self.millis(if is_brief { 0..=30 } else { range });
        limit.map_or(delay, |limit| delay.min(limit))
    }

    fn restart_delay(&mut self) -> Duration {
        let range = self.pick(&[(8, 0..=0), (7, 0..=500), (4, 500..=2000), (1, 2000..=5000)]);
        self.millis(range)
    }

    fn point(&mut self) -> Point {
        // An operation makes only a few calls of each kind.
        let (call, calls) = self.pick(&[
            (4, (Call::Write, 8)),
            (6, (Call::Fsync, 8)),
            (8, (Call::Rename, 3)),
            (1, (Call::Unlink, 2)),
        ]);
        Point {
            call,
            nth: self.rng.u32(1..=calls),
            completed: self.rng.bool(),
        }
    }

    fn targets(&mut self, kind: &Kind) -> Vec<Role> {
        let tolerated = (self.voters - 1) / 2;
        match kind {
            Kind::DnsOutage => Vec::new(),
            Kind::RollingRestart => self.followers().chain([Role::Leader]).collect(),
            Kind::Reconfig { joiners } => {
                let removes = *joiners == 0 || self.percent(35);
                let count = if removes { tolerated } else { 0 };
                let count = self.rng.usize(count.min(1)..=count);
                let mut roles = self.shuffled_voters();
                roles.truncate(count);
                roles
            }
            _ if !self.faults.is_empty() && self.percent(12) => vec![Role::CurrentLeader],
            // Taking out as many members as the ensemble tolerates leaves no margin for the next
            // fault.
            _ if !kind.loses_data() && self.percent(70) => self.victims(tolerated),
            _ => {
                let count = self.rng.usize(1..=tolerated);
                self.victims(count)
            }
        }
    }

    /// Members run the same code at the same time, so a crash point often hits several of them.
    fn crash_targets(&mut self) -> Vec<Role> {
        let (one, followers) = (self.victims(1), self.followers().collect());
        let majority = self.victims(self.voters / 2 + 1);
        let (any, all) = (vec![self.any_role()], self.shuffled_voters());
        self.pick(&[(4, one), (4, followers), (1, majority), (1, any), (1, all)])
    }

    /// Draws voters, usually preferring those that no earlier fault has hit.
    fn victims(&mut self, count: usize) -> Vec<Role> {
        let mut roles = self.shuffled_voters();
        if self.percent(80) {
            let hit = |role: &Role| self.faults.iter().any(|fault| fault.targets.contains(role));
            roles.sort_by_key(hit);
        }
        roles.truncate(count);
        roles.sort();
        roles
    }

    fn recovery(&mut self) -> Recovery {
        if self.has(&Kind::Rollback) {
            return Recovery::AtOnce;
        }
        let mut roles = self.shuffled_voters();
        roles.truncate(self.voters / 2 + 1);
        let group = self.pick(&[(3, Group::Victims), (1, Group::These(roles))]);
        let (lasts, interval) = (self.millis(1000..=2000), self.millis(0..=700));
        self.pick(&[
            (20, Recovery::AtOnce),
            (35, Recovery::Apart(group.clone(), lasts)),
            (35, Recovery::BootsFirst(group, lasts)),
            (10, Recovery::OneByOne(interval)),
        ])
    }

    fn any_role(&mut self) -> Role {
        let joiners: usize = self.faults.iter().map(|fault| fault.kind.joiners()).sum();
        let mut roles = self.shuffled_voters();
        roles.extend((0..joiners).map(Role::Joiner));
        roles[self.rng.usize(..roles.len())]
    }

    fn shuffled_voters(&mut self) -> Vec<Role> {
        let mut roles: Vec<Role> = self.followers().chain([Role::Leader]).collect();
        self.rng.shuffle(&mut roles);
        roles
    }

    fn followers(&self) -> impl Iterator<Item = Role> + use<> {
        (0..self.voters - 1).map(Role::Follower)
    }

    fn follower(&mut self) -> Role {
        Role::Follower(self.rng.usize(..self.voters - 1))
    }

    fn has(&self, kind: &Kind) -> bool {
        self.faults.iter().any(|fault| fault.kind == *kind)
    }

    fn percent(&mut self, chance: u32) -> bool {
        self.rng.u32(..100) < chance
    }

    fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.rng.u64(range))
    }

    fn pick<T: Clone>(&mut self, choices: &[(u32, T)]) -> T {
        draw::pick(&mut self.rng, choices)
    }
}

fn is_reconfig(kind: &Kind) -> bool {
    matches!(kind, Kind::Reconfig { .. })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use super::*;

    fn plans() -> impl Iterator<Item = Plan> {
        (0..3000).map(|seed| Plan::generate(seed, None))
    }

    #[test]
    fn plan_is_reproduced_by_its_seed_and_size() {
        for plan in plans() {
            assert_eq!(Plan::generate(plan.seed, Some(plan.voters)), plan);
        }
    }

    #[test]
    fn plans_have_two_or_three_overlapping_faults() {
        for plan in plans() {
            assert!((2..=3).contains(&plan.faults.len()), "{plan}");
            for pair in plan.faults.windows(2) {
                if let (Some(lasts), Trigger::After(delay)) = (pair[0].lasts, &pair[1].trigger) {
                    assert!(*delay <= lasts, "{plan}");
                }
            }
        }
    }

    #[test]
    fn plans_cover_every_pair_of_fault_kinds_on_both_sizes() {
        for voters in [3, 5] {
            let mut pairs = HashSet::new();
            for plan in (0..20_000).map(|seed| Plan::generate(seed, Some(voters))) {
                let kinds = || plan.faults.iter().map(|fault| discriminant(&fault.kind));
                pairs.extend(kinds().flat_map(|a| kinds().map(move |b| (a, b))));
            }
            // The exclusion rule removes a rollback with a reconfiguration, and on three voters
            // also any two of the three kinds of data loss. Each pair is counted in both orders.
            let excluded = if voters == 3 { 8 } else { 2 };
            assert_eq!(pairs.len(), 11 * 11 - excluded, "{voters} voters");
        }
    }

    #[test]
    fn plans_kill_at_every_kind_of_call() {
        let faults = plans().flat_map(|plan| plan.faults);
        let calls = faults.filter_map(|fault| match fault.trigger {
            Trigger::KillAt(point) => Some((point.call as u32, point.completed)),
            _ => None,
        });
        assert_eq!(calls.collect::<HashSet<_>>().len(), 4 * 2);
    }
}
