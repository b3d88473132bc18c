//! Runs the rounds of an operator plan, and checks the ensemble after each.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use quorate_proto::{MultiHeader, OpCode};
use quorate_testkit::process::Role;
use quorate_testkit::{PATIENCE, SetOnDrop, raw};

use super::execute::{Operator, PARENT};
use super::holder;
use super::ledger::Ledger;
use super::plan::{OperatorPlan, Step};
use super::voters::Voters;
use crate::check::{self, Ack, Violation};
use crate::clients::{CONFIG, Connection, WRITE_TIMEOUT, Writers};
use crate::ensemble::{Ensemble, note};
use crate::run::{no_service, read_tree};

/// The interval between two writes through one member.
const WRITE_INTERVAL: Duration = Duration::from_millis(400);

/// How long the clients continue after healing, if a second ensemble might form.
const RIVAL_TIME: Duration = Duration::from_secs(6);

/// How long a wrong state must last after healing to be a violation.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);
const INSPECTION_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a plan, and returns a summary or the violations.
pub(crate) fn run(plan: &OperatorPlan, server: &Path) -> Result<String, Vec<Violation>> {
    let mut ensemble = Ensemble::new(plan.hosts, &plan.setup, server);
    ensemble.has_read_only_config = plan.settings.read_only_config;
    ensemble.tolerates_rejected_config = true;
    ensemble.conclude(exercise(plan, &ensemble))
}

fn exercise(plan: &OperatorPlan, ensemble: &Ensemble) -> Result<String, Violation> {
    let writers = Writers::new(PARENT, WRITE_INTERVAL);
    let mut operator = Operator::deploy(plan, ensemble, &writers);
    create_parent(ensemble)?;
    await_agreement(ensemble, &operator.ledger, &[])?;
    let mut settled = 0;
    for round in &plan.rounds {
        let voters = &operator.ledger.voters;
        note(format_args!("round {:?} on {voters:?}", round.procedure));
        let steps = plan.steps(*round, voters);
        let mut voters = run_round(ensemble, &writers, &mut operator, &steps)?;
        if voters.is_none() {
            // A voter that stays out must not bring a wrong history into the next election.
            let outage = [Step::Kill(operator.ledger.hosts()), Step::Work];
            voters = run_round(ensemble, &writers, &mut operator, &outage)?;
        }
        let Some(voters) = voters else { break };
        let spare: Vec<usize> = ensemble.ids().filter(|id| !voters.contains(*id)).collect();
        ensemble.kill(&spare);
        operator.ledger.settle(voters);
        settled += 1;
    }
    let (writes, rounds) = (writers.acks().len(), plan.rounds.len());
    Ok(format!(
        "{writes} writes, full service after {settled} of {rounds} operator rounds"
    ))
}

fn create_parent(ensemble: &Ensemble) -> Result<(), Violation> {
    let created = ensemble.wait(PATIENCE, || {
        let leader = ensemble.address(ensemble.leader()?);
        let mut connection = Connection::open(leader, WRITE_TIMEOUT).ok()?;
        let exists = connection.call(OpCode::Exists, &raw::read(PARENT));
        let create = |_| connection.call(OpCode::Create, &raw::znode(PARENT, b"", 0));
        exists.or_else(create).ok().map(drop)
    });
    created.ok_or_else(|| no_service(ensemble, "the new ensemble did not start"))
}

/// Runs the steps while clients write, heals, and checks. Returns the voters if all of them serve.
fn run_round(
    ensemble: &Ensemble,
    writers: &Writers,
    operator: &mut Operator<'_>,
    steps: &[Step],
) -> Result<Option<Voters>, Violation> {
    let addresses: Vec<_> = ensemble.ids().map(|id| ensemble.address(id)).collect();
    writers.stopped.store(false, Ordering::Relaxed);
    thread::scope(|scope| {
        let stop = SetOnDrop(&writers.stopped);
        for id in ensemble.ids() {
            scope.spawn(move || writers.write(id, ensemble.address(id)));
        }
        let holder = scope.spawn(|| holder::hold(&addresses, PARENT, &writers.stopped));
        steps.iter().for_each(|step| operator.run(step));
        operator.heal_and_boot();
        if operator.ledger.has_rivals() || !operator.ledger.is_service_owed() {
            thread::sleep(RIVAL_TIME);
        }
        operator.run(&Step::Work);
        drop(stop);
        if let Err(violation) = holder.join().unwrap() {
            ensemble.report(violation);
        }
    });
    let mut acks = writers.acks();
    acks.retain(|ack| !operator.ledger.is_discarded(ack.zxid));
    check::single_leader(&acks)?;
    await_agreement(ensemble, &operator.ledger, &acks)
}

/// Waits until [`inspect`] passes. A member needs time to learn that it is superseded.
fn await_agreement(
    ensemble: &Ensemble,
    ledger: &Ledger,
    acks: &[Ack],
) -> Result<Option<Voters>, Violation> {
    let passed = ensemble.wait(SETTLE_TIMEOUT, || {
        let verdict = inspect(ensemble, ledger, acks);
        verdict
            .inspect_err(|_| thread::sleep(INSPECTION_INTERVAL))
            .ok()
    });
    passed.map_or_else(|| inspect(ensemble, ledger, acks), Ok)
}

/// Checks that the serving members have one history with all of `acks`, and the right membership.
fn inspect(
    ensemble: &Ensemble,
    ledger: &Ledger,
    acks: &[Ack],
) -> Result<Option<Voters>, Violation> {
    let modes = ensemble
        .ids()
        .filter_map(|id| Some((id, ensemble.mode(id)?)));
    let mut modes: BTreeMap<usize, Role> = modes.collect();
    // Neither ensemble may change the other (spec: election, section 10.4).
    modes.retain(|id, _| !(ledger.may_have_founders() && lacks_parent(ensemble, *id)));
    if modes.values().filter(|mode| **mode == Role::Leader).count() > 1 {
        return Err(Violation::TwoLeaders(format!("after healing: {modes:?}")));
    }
    let (mut trees, mut shown) = (BTreeMap::new(), BTreeMap::new());
    for &id in modes.keys() {
        let unusable = || no_service(ensemble, &format!("member {id} fails requests"));
        let tree = commit(ensemble, id).and_then(|()| read_tree(ensemble, id));
        let mut tree = tree.ok_or_else(unusable)?;
        check::writes_survive(acks, id, &tree)?;
        shown.insert(id, Voters::parse(&String::from_utf8_lossy(&tree[CONFIG].0)));
        // Without reconfiguration, each member shows its own zoo.cfg.
        if !ledger.settings.reconfig {
            tree.remove(CONFIG);
        }
        trees.insert(id, tree);
    }
    check::trees_equal(&trees)?;
    let leader = modes.iter().find(|(_, mode)| **mode == Role::Leader);
    let voters = leader.map(|(id, _)| &shown[id]);
    if let Some(voters) = voters.filter(|it| !ledger.is_expected(it)) {
        let evidence = format!("{voters:?} instead of {:?}", ledger.voters);
        return Err(Violation::WrongMembership(evidence));
    }
    let voters = voters.filter(|it| it.0.keys().all(|id| shown.get(id) == Some(*it)));
    if voters.is_none() && ledger.is_service_owed() {
        return Err(no_service(ensemble, "not all voters serve"));
    }
    note(format_args!("checked {} writes on {modes:?}", acks.len()));
    Ok(voters.cloned())
}

/// Returns whether a member serves an ensemble that empty hosts have founded.
fn lacks_parent(ensemble: &Ensemble, id: usize) -> bool {
    read_tree(ensemble, id).is_some_and(|tree| !tree.contains_key(PARENT))
}

/// Commits a transaction that changes no znode, which shows that the member can write.
fn commit(ensemble: &Ensemble, id: usize) -> Option<()> {
    let mut connection = Connection::open(ensemble.address(id), WRITE_TIMEOUT).ok()?;
    connection
        .call(OpCode::Multi, &MultiHeader::END)
        .ok()
        .map(drop)
}
