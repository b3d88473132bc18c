//! Injects the faults of a plan, and carries out its recovery.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use quorate_proto::OpCode;
use quorate_testkit::interpose::{Action, Control};
use quorate_testkit::{PATIENCE, raw};

use super::clients::Connection;
use super::ensemble::{Ensemble, Link, note};
use super::plan::{Cut, Fault, Group, Kind, Plan, Recovery, Role, Trigger};

/// How long a fault waits for its point. It is injected afterwards in any case.
const POINT_TIMEOUT: Duration = Duration::from_millis(1200);

/// How long one step of an operation may take, which other faults can block indefinitely.
const STEP_TIMEOUT: Duration = Duration::from_millis(1200);

pub(super) struct Injector<'a> {
    plan: &'a Plan,
    ensemble: &'a Ensemble,
    leader: usize,
    followers: Vec<usize>,
    /// The members that the faults have hit, in order.
    victims: Mutex<Vec<usize>>,
    rolled_back: OnceLock<Vec<usize>>,
    /// The voters after the reconfiguration, if it was acknowledged.
    pub(super) new_voters: OnceLock<BTreeSet<usize>>,
}

impl<'a> Injector<'a> {
    pub(super) fn new(plan: &'a Plan, ensemble: &'a Ensemble, leader: usize) -> Self {
        let mut followers: Vec<usize> = (1..=plan.voters).filter(|id| *id != leader).collect();
        Rng::with_seed(plan.seed).shuffle(&mut followers);
        note(format_args!("leader {leader}, followers {followers:?}"));
        Injector {
            plan,
            ensemble,
            leader,
            followers,
            victims: Mutex::default(),
            rolled_back: OnceLock::new(),
            new_voters: OnceLock::new(),
        }
    }

    /// Runs the plan, and returns once everything is healed.
    pub(super) fn run(&self) {
        let faults = &self.plan.faults;
        if faults.iter().any(|fault| fault.kind == Kind::Rollback) {
            self.ensemble.ids().for_each(|id| self.ensemble.back_up(id));
        }
        thread::scope(|scope| {
            for (index, fault) in faults.iter().enumerate() {
                // A fault with a point is run by its predecessor.
                let Trigger::After(delay) = fault.trigger else {
                    continue;
                };
                thread::sleep(delay);
                let next = faults.get(index + 1);
                let next = next.filter(|next| !matches!(next.trigger, Trigger::After(_)));
                let (injected, is_injected) = mpsc::channel::<()>();
                scope.spawn(move || {
                    let on_operation = || {
                        if let Some(next) = next {
                            let armed = self.arm(next);
                            scope.spawn(move || self.run_at_point(next, &armed));
                        }
                    };
                    self.run_fault(fault, || drop(injected), on_operation);
                });
                let _ = is_injected.recv();
            }
        });
        if let Some(members) = self.rolled_back.get() {
            self.readmit(members);
        }
        thread::sleep(self.plan.hold);
        self.recover();
        note("heal everything");
        self.ensemble.edit_cuts(Vec::clear);
        self.revive(&self.all());
    }

    fn all(&self) -> Vec<usize> {
        self.ensemble.ids().collect()
    }

    fn others(&self, members: &[usize]) -> Vec<usize> {
        let ids = self.ensemble.ids();
        ids.filter(|id| !members.contains(id)).collect()
    }

    fn resolve(&self, roles: &[Role]) -> Vec<usize> {
        let id = |role: &Role| match role {
            Role::Leader => self.leader,
            Role::Follower(n) => self.followers[*n],
            Role::Joiner(n) => self.plan.voters + 1 + n,
            Role::CurrentLeader => self.ensemble.leader().unwrap_or(self.leader),
        };
        roles.iter().map(id).collect()
    }

    /// Starts counting calls for the point of `fault`, and returns the members that count.
    fn arm(&self, fault: &Fault) -> Vec<usize> {
        let (members, point, action) = match fault.trigger {
            Trigger::KillAt(point) => (self.resolve(&fault.targets), point, Action::Die),
            Trigger::Reaches(role, point) => (self.resolve(&[role]), point, Action::Block),
            Trigger::After(_) => unreachable!("the fault has no point"),
        };
        for id in &members {
            if action == Action::Die {
                self.ensemble.doom(*id);
            }
            self.ensemble.control(*id).arm(point, action);
        }
        members
    }

    fn run_at_point(&self, fault: &Fault, armed: &[usize]) {
        let controls = || armed.iter().map(|id| self.ensemble.control(*id));
        let reached = || controls().filter(|c| c.has_reached_point()).count();
        for (count, timeout) in [(1, POINT_TIMEOUT), (armed.len(), POINT_TIMEOUT / 8)] {
            self.ensemble
                .wait(timeout, || (reached() >= count).then_some(()));
        }
        note(format_args!("{} of {armed:?} reached the point", reached()));
        let disarm = || controls().for_each(Control::disarm);
        self.run_fault(fault, disarm, || ());
    }

    /// Injects a fault and, if it has a duration, undoes it afterwards.
    ///
    /// Calls `on_injected` once the fault is in effect, and `on_operation` immediately before the
    /// operation that it causes.
    fn run_fault(&self, fault: &Fault, on_injected: impl FnOnce(), on_operation: impl FnOnce()) {
        let targets = self.resolve(&fault.targets);
        note(format_args!("inject {:?} on {targets:?}", fault.kind));
        match fault.kind {
            Kind::Reconfig { .. } => self.reconfigure(&targets, || {
                on_operation();
                on_injected();
            }),
            Kind::RollingRestart => {
                on_operation();
                on_injected();
                targets.iter().for_each(|id| self.restart_gracefully(*id));
            }
            _ => {
                self.victims.lock().unwrap().extend(&targets);
                self.apply(&fault.kind, &targets);
                on_injected();
                if let Some(lasts) = fault.lasts {
                    thread::sleep(lasts);
                    on_operation();
                    self.undo(&fault.kind, &targets);
                }
            }
        }
    }

    fn apply(&self, kind: &Kind, targets: &[usize]) {
        let (ensemble, ids) = (self.ensemble, targets.iter().copied());
        match kind {
            Kind::Kill | Kind::SnapshotTransfer => ensemble.kill(targets),
            Kind::Wipe => ids.for_each(|id| ensemble.wipe(id)),
            Kind::Replace => {
                ids.for_each(|id| ensemble.wipe(id));
                self.reconnect(targets);
            }
            Kind::Rollback => {
                ids.for_each(|id| ensemble.roll_back(id));
                self.rolled_back.set(targets.to_vec()).unwrap();
            }
            Kind::Pause => ids.for_each(|id| ensemble.set_paused(id, true)),
            Kind::SlowDisk(latency) => {
                ids.for_each(|id| ensemble.control(id).set_sync_latency(*latency));
            }
            Kind::Partition(cut) => {
                ensemble.edit_cuts(|cuts| cuts.extend(self.links(*cut, targets)));
            }
            Kind::DnsOutage => ensemble.set_dns(false),
            Kind::Reconfig { .. } | Kind::RollingRestart => unreachable!("not a state"),
        }
    }

    fn undo(&self, kind: &Kind, targets: &[usize]) {
        let (ensemble, ids) = (self.ensemble, targets.iter().copied());
        note(format_args!("undo {kind:?} on {targets:?}"));
        match kind {
            Kind::Kill | Kind::SnapshotTransfer | Kind::Wipe | Kind::Replace => {
                ids.for_each(|id| ensemble.start(id));
            }
            // `readmit` restarts the targets once no other fault can interfere.
            Kind::Rollback => {}
            Kind::Pause => ids.for_each(|id| ensemble.set_paused(id, false)),
            Kind::SlowDisk(_) => ids.for_each(|id| ensemble.heal_disk(id)),
            Kind::Partition(cut) => ensemble.edit_cuts(|cuts| {
                for link in self.links(*cut, targets) {
                    if let Some(position) = cuts.iter().position(|other| *other == link) {
                        cuts.swap_remove(position);
                    }
                }
            }),
            Kind::DnsOutage => ensemble.set_dns(true),
            Kind::Reconfig { .. } | Kind::RollingRestart => unreachable!("not a state"),
        }
    }

    fn links(&self, cut: Cut, targets: &[usize]) -> Vec<Link> {
        let peers = match cut {
            Cut::From(role) => self.resolve(&[role]),
            _ => self.others(targets),
        };
        let mut links = Vec::new();
        for &target in targets {
            for &peer in peers.iter().filter(|peer| **peer != target) {
                links.extend((cut != Cut::Inbound).then_some((target, peer)));
                links.extend((cut != Cut::Outbound).then_some((peer, target)));
            }
        }
        links
    }

    /// Adds the joiners and removes `leaving`. Other faults may make the request fail.
    fn reconfigure(&self, leaving: &[usize], before_request: impl FnOnce()) {
        let ensemble = self.ensemble;
        let connect = || Connection::open(ensemble.address(ensemble.leader()?), STEP_TIMEOUT).ok();
        let connection = ensemble.wait(2 * STEP_TIMEOUT, connect);
        let list = |items: Vec<String>| Some(items.join(",")).filter(|list| !list.is_empty());
        let joiners = ensemble.ids().skip(self.plan.voters);
        let joining = list(joiners.map(|id| ensemble.server_line(id)).collect());
        let removed = list(leaving.iter().map(ToString::to_string).collect());
        let request = raw::reconfig(joining.as_deref(), removed.as_deref());
        before_request();
        match connection.map(|mut connection| connection.call(OpCode::Reconfig, &request)) {
            Some(Ok(_)) => {
                note("reconfig acknowledged");
                let voters = self.others(leaving).into_iter().collect();
                self.new_voters.set(voters).unwrap();
            }
            Some(Err(error)) => note(format_args!("reconfig not acknowledged: {error}")),
            None => note("reconfig not sent: no leader"),
        }
    }

    fn restart_gracefully(&self, id: usize) {
        let ensemble = self.ensemble;
        if !ensemble.is_running(id) {
            return;
        }
        ensemble.terminate(id);
        // Escalate to SIGKILL as a service manager does: the member may be paused.
        ensemble.wait(STEP_TIMEOUT, || (!ensemble.is_running(id)).then_some(()));
        ensemble.kill(&[id]);
        ensemble.start(id);
        ensemble.wait(STEP_TIMEOUT, || ensemble.mode(id));
    }

    /// Restarts rolled-back members under the conditions of [`Plan::exclusion`].
    fn readmit(&self, members: &[usize]) {
        self.reconnect(members);
        let others = self.others(members);
        self.revive(&others);
        self.await_startup(&others, PATIENCE);
        members.iter().for_each(|id| self.ensemble.release(*id));
        self.revive(members);
        self.await_startup(members, STEP_TIMEOUT);
    }

    /// Heals all links of these members.
    fn reconnect(&self, members: &[usize]) {
        let is_theirs = |(from, to): &Link| members.contains(from) || members.contains(to);
        self.ensemble
            .edit_cuts(|cuts| cuts.retain(|link| !is_theirs(link)));
    }

    /// Ends a DNS outage, and every fault of these members except partitions.
    fn revive(&self, members: &[usize]) {
        self.ensemble.set_dns(true);
        for &id in members {
            self.ensemble.heal_disk(id);
            self.ensemble.set_paused(id, false);
            self.ensemble.start(id);
        }
    }

    fn await_startup(&self, members: &[usize], timeout: Duration) {
        let deadline = Instant::now() + timeout;
        for &id in members {
            let left = deadline.saturating_duration_since(Instant::now());
            self.ensemble.wait(left, || self.ensemble.status(id));
        }
    }

    fn recover(&self) {
        let ensemble = self.ensemble;
        let power_failure = || {
            ensemble.kill(&self.all());
            ensemble.edit_cuts(Vec::clear);
        };
        let run_alone = |members: &[usize], lasts: &Duration| {
            self.revive(members);
            self.await_startup(members, STEP_TIMEOUT);
            thread::sleep(*lasts);
        };
        match &self.plan.recovery {
            Recovery::AtOnce => {}
            Recovery::Apart(group, lasts) => {
                let members = self.members_of(group);
                ensemble.edit_cuts(|cuts| *cuts = self.links(Cut::Both, &members));
                run_alone(&members, lasts);
            }
            Recovery::BootsFirst(group, lasts) => {
                power_failure();
                run_alone(&self.members_of(group), lasts);
            }
            Recovery::OneByOne(interval) => {
                power_failure();
                let mut order = self.all();
                Rng::with_seed(self.plan.seed).shuffle(&mut order);
                order.iter().for_each(|id| run_alone(&[*id], interval));
            }
        }
    }

    /// Resolves a group. The victims are padded or trimmed to the smallest majority of the initial
    /// voters: a smaller group can do nothing, and a larger one hides less from the others.
    fn members_of(&self, group: &Group) -> Vec<usize> {
        let mut members = match group {
            Group::These(roles) => self.resolve(roles),
            Group::Victims => self.victims.lock().unwrap().clone(),
        };
        members.extend(&self.followers);
        let mut seen = BTreeSet::new();
        members.retain(|id| seen.insert(*id));
        members.truncate(self.plan.voters / 2 + 1);
        note(format_args!("members {members:?} recover first"));
        members
    }
}
