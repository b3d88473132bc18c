//! One run of a plan: start the ensemble, write, inject the faults, and check the result.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use quorate_proto::OpCode;
use quorate_testkit::{PATIENCE, SetOnDrop, raw};

use super::check::{self, Ack, Tree, Violation};
use super::clients::{CONFIG, Connection, Writers};
use super::ensemble::{Ensemble, note};
use super::inject::Injector;
use super::plan::Plan;
use quorate_system_tests::workload::Load;

/// The time after healing within which a write must be acknowledged.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// The further time within which every voter must serve the same tree.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between two writes to the whole ensemble.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// The pause of a session of the mixed load between two batches of requests.
const LOAD_PAUSE: Duration = Duration::from_millis(200);

/// Runs a plan, and returns a summary or the violations.
pub(super) fn run(plan: &Plan, server: &Path) -> Result<String, Vec<Violation>> {
    let ensemble = Ensemble::new(plan.voters + plan.joiners(), &plan.setup, server);
    for id in ensemble.ids() {
        let listed = ensemble
            .ids()
            .filter(|other| *other <= plan.voters || *other == id);
        let servers = listed.map(|other| ensemble.server_line(other));
        ensemble.configure(id, servers.chain(["reconfigEnabled=true".to_owned()]));
    }
    ensemble.conclude(exercise(plan, &ensemble))
}

fn exercise(plan: &Plan, ensemble: &Ensemble) -> Result<String, Violation> {
    boot(plan, ensemble)?;
    let load = plan.setup.mixed_load.then(|| {
        let addresses: Vec<_> = ensemble.ids().map(|id| ensemble.address(id)).collect();
        Load::start_paced(&addresses, 3, LOAD_PAUSE)
    });
    let leader = ensemble.wait(PATIENCE, || ensemble.leader());
    let leader = leader.ok_or_else(|| no_service(ensemble, "no leader before the first fault"))?;
    let injector = Injector::new(plan, ensemble, leader);
    let members = u32::try_from(ensemble.ids().count()).unwrap();
    // The paths are top-level, so that writes continue even if a member has lost the whole tree.
    let writers = Writers::new("", WRITE_INTERVAL * members);
    let resumed = thread::scope(|scope| {
        let _stop = SetOnDrop(&writers.stopped);
        for id in ensemble.ids() {
            let writers = &writers;
            scope.spawn(move || writers.write(id, ensemble.address(id)));
        }
        injector.run();
        await_service(ensemble, &writers)
    });
    let acks = writers.acks();
    check::single_leader(&acks)?;
    let (member, delay) = resumed?;
    let tree = ensemble.wait(CONVERGE_TIMEOUT, || read_tree(ensemble, member));
    let tree = tree.ok_or_else(|| no_service(ensemble, "service stopped again"))?;
    check::writes_survive(&acks, member, &tree)?;
    let voters = voters(&tree);
    if let Some(expected) = injector.new_voters.get().filter(|new| **new != voters) {
        return Err(Violation::LostWrite(format!(
            "a reconfiguration to {expected:?} was acknowledged, but member {member} has {voters:?}"
        )));
    }
    load.map_or(Ok(()), finish)?;
    await_convergence(ensemble, &voters, &acks)?;
    let (writes, size) = (acks.len(), plan.voters);
    Ok(format!(
        "{size} voters, {writes} writes, resumed after {delay:.1?}"
    ))
}

/// Starts all members. A random majority starts first, so that the leader's id varies.
fn boot(plan: &Plan, ensemble: &Ensemble) -> Result<(), Violation> {
    let mut order: Vec<usize> = ensemble.ids().collect();
    Rng::with_seed(!plan.seed).shuffle(&mut order[..plan.voters]);
    let (majority, rest) = order.split_at(plan.voters / 2 + 1);
    for members in [majority, rest] {
        members.iter().for_each(|id| ensemble.start(*id));
        for &id in members {
            let mode = ensemble.wait(PATIENCE, || ensemble.mode(id));
            mode.ok_or_else(|| no_service(ensemble, "the new ensemble did not start"))?;
        }
    }
    if plan.setup.large_tree {
        let data = vec![1; 256 << 10];
        let create = || {
            let mut connection = Connection::open(ensemble.address(1), REQUEST_TIMEOUT).ok()?;
            // Sequential, so that a retry succeeds.
            let request = raw::znode("/large-", &data, 2);
            connection.call(OpCode::Create, &request).ok()
        };
        for _ in 0..4 {
            let created = ensemble.wait(PATIENCE, create);
            created.ok_or_else(|| no_service(ensemble, "the new ensemble rejects writes"))?;
        }
    }
    Ok(())
}

/// Waits for the first write after healing, and returns its member and its delay.
fn await_service(ensemble: &Ensemble, writers: &Writers) -> Result<(usize, Duration), Violation> {
    let healed = Instant::now();
    let first = || check::resumption(&writers.acks(), healed).cloned();
    let ack = ensemble.wait(RESUME_TIMEOUT, first).ok_or_else(|| {
        let what = format!("no write in the {:.1?} since healing", healed.elapsed());
        no_service(ensemble, &what)
    })?;
    note(format_args!("service resumed with {ack}"));
    Ok((ack.member, ack.acknowledged - healed))
}

/// Waits until all voters serve equal trees. A write that timed out or a session that expires can
/// still change the trees between two reads, so only a lasting difference is a violation.
fn await_convergence(
    ensemble: &Ensemble,
    voters: &BTreeSet<usize>,
    acks: &[Ack],
) -> Result<(), Violation> {
    let mut pending = Ok(());
    let verdict = ensemble.wait(CONVERGE_TIMEOUT, || {
        if let Some(id) = voters.iter().find(|id| ensemble.mode(**id).is_none()) {
            pending = Err(no_service(ensemble, &format!("voter {id} did not rejoin")));
            return None;
        }
        pending = Err(Violation::NoService("failed to read the trees".to_owned()));
        let mut trees = BTreeMap::new();
        for &id in voters {
            let tree = read_tree(ensemble, id)?;
            if let Err(violation) = check::writes_survive(acks, id, &tree) {
                return Some(Err(violation));
            }
            trees.insert(id, tree);
        }
        pending = check::trees_equal(&trees);
        pending.is_ok().then_some(Ok(()))
    });
    verdict.unwrap_or(pending)
}

fn finish(load: Load) -> Result<(), Violation> {
    let checked = panic::catch_unwind(AssertUnwindSafe(|| load.finish()));
    checked.map(drop).map_err(|panic| {
        let message = panic.downcast::<String>().unwrap_or_default();
        Violation::InvalidHistory(*message)
    })
}

pub(super) fn read_tree(ensemble: &Ensemble, id: usize) -> Option<Tree> {
    let connection = Connection::open(ensemble.address(id), REQUEST_TIMEOUT);
    connection.ok()?.read_tree().ok()
}

/// Returns the members in the configuration znode.
fn voters(tree: &Tree) -> BTreeSet<usize> {
    let id = |line: &str| {
        line.strip_prefix("server.")?
            .split_once('=')?
            .0
            .parse()
            .ok()
    };
    let config = String::from_utf8_lossy(&tree[CONFIG].0);
    let voters: BTreeSet<usize> = config.lines().filter_map(id).collect();
    assert!(!voters.is_empty(), "no voters in {CONFIG}: {config:?}");
    voters
}

pub(super) fn no_service(ensemble: &Ensemble, what: &str) -> Violation {
    let modes: BTreeMap<_, _> = ensemble.ids().map(|id| (id, ensemble.mode(id))).collect();
    Violation::NoService(format!("{what}; modes: {modes:?}"))
}
