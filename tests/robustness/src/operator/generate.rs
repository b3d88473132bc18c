//! Draws operator plans and their steps from seeds.
//!
//! A round starts as a correct procedure. Mistakes then omit, repeat or move its steps, and faults
//! and other procedures are merged into it at random positions.

use std::time::Duration;

use fastrand::Rng;
use quorate_testkit::interpose::{Call, Point};

use super::plan::{OperatorPlan, Procedure, Round, Settings, Step};
use super::voters::Voters;
use crate::draw::pick;
use crate::plan::Setup;

impl OperatorPlan {
    /// Returns the plan of a seed. Without `voters`, the seed chooses between one and five.
    pub fn generate(seed: u64, voters: Option<usize>) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let settings = Settings {
            reconfig: rng.u32(..4) != 0,
            read_only_config: rng.bool(),
            autocreate: rng.u32(..3) != 0,
            unanimous_bootstrap: seed % 3 == 2,
            weights: rng.u32(..4) == 0,
            local_sessions: rng.u32(..3) == 0,
            read_only_mode: rng.u32(..3) == 0,
        };
        let resizes = u32::from(settings.reconfig);
        let size = voters.unwrap_or(pick(rng, &[(2 * resizes, 1), (6, 3), (1, 4), (2, 5)]));
        let hosts = size.max(5);
        let mut ids: Vec<usize> = (1..=hosts).collect();
        rng.shuffle(&mut ids);
        let round = |number| {
            // An early change of membership leaves files for the later rounds to trip over.
            let procedures = [
                (
                    resizes * if number == 0 { 16 } else { 3 },
                    Procedure::Resize,
                ),
                (2, Procedure::Regenerate),
                (if number == 0 { 1 } else { 4 }, Procedure::ReplaceDisks),
                (2, Procedure::Restore),
                (2, Procedure::Recover),
            ];
            Round {
                seed: rng.u64(..),
                procedure: pick(rng, &procedures),
            }
        };
        OperatorPlan {
            seed,
            hosts,
            settings,
            rounds: (0..3).map(round).collect(),
            voters: weigh(rng, settings, &ids[..size]),
            setup: Setup {
                snap_count: pick(rng, &[(1, 20), (2, 100_000)]),
                force_snapshot_sync: rng.u32(..10) == 0,
                large_tree: false,
                host_names: rng.u32(..5) == 0,
                mixed_load: false,
                sync_latency: Duration::from_millis(pick(rng, &[(2, 0), (1, 2)])),
            },
        }
    }

    /// Returns the steps of a round that begins with these voters.
    pub(super) fn steps(&self, round: Round, voters: &Voters) -> Vec<Step> {
        let generator = Generator {
            rng: Rng::with_seed(round.seed),
            plan: self,
            hosts: voters.ids(),
        };
        generator.round(round.procedure)
    }
}

struct Generator<'a> {
    rng: Rng,
    plan: &'a OperatorPlan,
    /// The voters, and the machines that the round adds.
    hosts: Vec<usize>,
}

impl Generator<'_> {
    fn round(mut self, procedure: Procedure) -> Vec<Step> {
        let mut steps = self.procedure(procedure);
        for _ in 0..pick(&mut self.rng, &[(4, 0), (3, 1), (2, 2), (1, 4)]) {
            self.make_mistake(&mut steps);
        }
        for _ in 0..self.rng.u32(1..=3) {
            let other = match self.rng.u32(..10) {
                0 => self.procedure(Procedure::Regenerate),
                1 | 2 => self.procedure(Procedure::ReplaceDisks),
                _ => self.fault(),
            };
            self.merge(&mut steps, other);
        }
        steps.insert(0, Step::Work);
        steps
    }

    fn procedure(&mut self, procedure: Procedure) -> Vec<Step> {
        match procedure {
            Procedure::Resize => self.resize(),
            Procedure::Regenerate => self.regenerate(),
            Procedure::ReplaceDisks => self.replace_disks(),
            Procedure::Restore => self.restore(),
            Procedure::Recover => self.recover(),
        }
    }

    fn make_mistake(&mut self, steps: &mut Vec<Step>) {
        let from = self.rng.usize(..steps.len());
        let to = self.rng.usize(..steps.len());
        match self.rng.u32(..4) {
            0 if steps.len() > 1 => drop(steps.remove(from)),
            1 => steps.insert(to.max(from), steps[from].clone()),
            _ => {
                let step = steps.remove(from);
                steps.insert(to, step);
            }
        }
    }

    /// Inserts `other` into `steps`, and preserves the order of both.
    fn merge(&mut self, steps: &mut Vec<Step>, other: Vec<Step>) {
        let mut position = self.rng.usize(..=steps.len());
        for step in other {
            steps.insert(position, step);
            position += 1;
            if self.rng.u32(..4) == 0 {
                position = self.rng.usize(position..=steps.len());
            }
        }
    }

    fn fault(&mut self) -> Vec<Step> {
        let (host, group) = (self.shuffled()[0], self.minority());
        let latency = Duration::from_millis(self.rng.u64(100..=1000));
        let restart = group.iter().copied().map(Step::Start).collect();
        let (fault, end) = match self.rng.u32(..10) {
            0 => (Step::Pause(host), vec![Step::Heal]),
            1 => (Step::SlowDisk(host, latency), vec![Step::Heal]),
            2 | 3 => (Step::Partition(group), vec![Step::Heal]),
            4 | 5 => (Step::Kill(group), restart),
            6 | 7 => (Step::KillAt(group, self.point()), restart),
            _ => {
                return [
                    vec![Step::Kill(self.hosts.clone())],
                    self.boot(self.hosts.clone()),
                ]
                .concat();
            }
        };
        let end = if self.rng.bool() { end } else { Vec::new() };
        [vec![fault, Step::Work], end].concat()
    }

    fn point(&mut self) -> Point {
        Point {
            call: pick(&mut self.rng, &[(1, Call::Fsync), (2, Call::Rename)]),
            nth: self.rng.u32(1..=3),
            completed: self.rng.bool(),
        }
    }

    /// Grows or shrinks the ensemble, or replaces members.
    fn resize(&mut self) -> Vec<Step> {
        let spare = (1..=self.plan.hosts).filter(|id| !self.hosts.contains(id));
        let count = pick(&mut self.rng, &[(1, 0), (2, 1), (5, 2)]);
        let joining: Vec<usize> = spare.take(count).collect();
        let shrinks = self.hosts.len() > 1 && (joining.is_empty() || self.rng.u32(..5) == 0);
        let leaving = if shrinks { self.minority() } else { Vec::new() };
        self.hosts.extend(&joining);
        let mut ids = self.shuffled();
        ids.retain(|id| !leaving.contains(id));
        let mut steps: Vec<Step> = joining.into_iter().map(Step::Provision).collect();
        if self.rng.u32(..3) == 0 {
            steps.push(Step::KillAt(self.minority(), self.point()));
        }
        let voters = weigh(&mut self.rng, self.plan.settings, &ids);
        steps.extend([Step::Reconfig(voters), Step::Work]);
        steps.extend(leaving.into_iter().map(Step::Stop));
        steps
    }

    fn regenerate(&mut self) -> Vec<Step> {
        let (hosts, keeps_files) = (self.shuffled(), self.rng.bool());
        self.offline(&hosts, |_, host| Step::Regenerate { host, keeps_files })
    }

    fn replace_disks(&mut self) -> Vec<Step> {
        let hosts = self.minority();
        let steps = hosts.iter().copied().map(Step::NewDisk).collect();
        [steps, self.boot(hosts)].concat()
    }

    fn restore(&mut self) -> Vec<Step> {
        let sources = self.shuffled().into_iter().take(self.rng.usize(1..=3));
        let backups = sources.flat_map(|host| [Step::Backup(host), Step::Work]);
        let (hosts, age, mixes) = (self.shuffled(), self.rng.usize(..4), self.rng.bool());
        let restores = self.offline(&hosts, |rng, host| Step::Restore {
            host,
            age: if mixes { rng.usize(..4) } else { age },
            passes_epoch: rng.u32(..8) != 0,
        });
        backups.chain(restores).collect()
    }

    fn recover(&mut self) -> Vec<Step> {
        let mut survivors = self.shuffled();
        let lost = survivors.split_off(self.rng.usize(1..=self.hosts.len().div_ceil(2)));
        let mut steps = Vec::new();
        if self.rng.bool() {
            steps.extend([Step::Kill(self.minority()), Step::Work]);
        }
        // A machine that the operator believes lost may only be unreachable.
        let losses = [
            (4, Step::Kill(lost.clone())),
            (1, Step::Partition(lost.clone())),
        ];
        steps.push(pick(&mut self.rng, &losses));
        steps.extend(self.offline(&survivors, |_, host| Step::Recover {
            host,
            survivors: survivors.clone(),
        }));
        if self.rng.u32(..4) == 0 {
            steps.extend(lost.iter().copied().map(Step::NewDisk));
        }
        [steps, self.boot(lost)].concat()
    }

    /// Runs an action on stopped servers: all together, or as a rolling restart.
    fn offline(&mut self, hosts: &[usize], action: impl Fn(&mut Rng, usize) -> Step) -> Vec<Step> {
        let batch = pick(&mut self.rng, &[(1, 1), (4, hosts.len())]);
        let mut steps = Vec::new();
        for hosts in hosts.chunks(batch) {
            steps.extend(hosts.iter().copied().map(Step::Stop));
            steps.extend(hosts.iter().map(|host| action(&mut self.rng, *host)));
            steps.extend(self.boot(hosts.to_vec()));
        }
        steps
    }

    /// Starts hosts in random order. Some may get a head start, or boot into a partition.
    fn boot(&mut self, mut hosts: Vec<usize>) -> Vec<Step> {
        self.rng.shuffle(&mut hosts);
        let late = hosts.split_off(self.rng.usize(hosts.len().div_ceil(2)..=hosts.len()));
        let mut steps: Vec<Step> = hosts.iter().copied().map(Step::Start).collect();
        steps.push(Step::Work);
        steps.extend(late.into_iter().map(Step::Start));
        if self.rng.u32(..3) == 0 {
            steps.insert(0, Step::Partition(hosts));
            steps.push(Step::Heal);
        }
        steps
    }

    /// Draws at least one host, and usually as many as the ensemble can spare.
    fn minority(&mut self) -> Vec<usize> {
        let mut hosts = self.shuffled();
        // The first voters have the oldest files, and may be a quorum of a former membership.
        if self.rng.u32(..3) != 0 {
            hosts.sort_by_key(|id| !self.plan.voters.contains(*id));
        }
        let most = ((hosts.len() - 1) / 2).max(1);
        hosts.truncate(pick(&mut self.rng, &[(1, 1), (3, most)]));
        hosts
    }

    fn shuffled(&mut self) -> Vec<usize> {
        let mut hosts = self.hosts.clone();
        self.rng.shuffle(&mut hosts);
        hosts
    }
}

/// Draws weights if the plan uses them. The first voter keeps weight 1, so a quorum exists.
fn weigh(rng: &mut Rng, settings: Settings, ids: &[usize]) -> Voters {
    let mut voters = Voters::unweighted(ids);
    if settings.weights {
        let weight = |id: &usize| (*id, pick(rng, &[(1, 0), (2, 1), (1, 2)]));
        voters.0.extend(ids[1..].iter().map(weight));
    }
    voters
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn rounds_are_reproducible_and_put_outages_directly_before_every_kind_of_step() {
        let draw = |seed| {
            let plan = OperatorPlan::generate(seed, None);
            plan.steps(plan.rounds[1], &plan.voters)
        };
        let mut pairs = HashSet::new();
        for seed in 0..20_000 {
            let steps = draw(seed);
            assert_eq!(steps, draw(seed));
            for pair in steps.windows(2) {
                if matches!(
                    pair[0],
                    Step::Kill(_) | Step::Partition(_) | Step::NewDisk(_)
                ) {
                    pairs.insert((discriminant(&pair[0]), discriminant(&pair[1])));
                }
            }
        }
        assert_eq!(pairs.len(), 3 * 16);
    }
}
