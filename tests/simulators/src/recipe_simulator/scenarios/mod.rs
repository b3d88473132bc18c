//! Scenarios: how the processes of a run use a recipe, and which guarantees they check.

mod barriers;
mod calls;
mod configs;
mod copies;
mod deadlines;
mod double_barriers;
mod elections;
mod followed;
mod grants;
mod handovers;
mod item_model;
mod items;
mod jobs;
mod leases;
mod lives;
pub(crate) mod lock_requests;
mod locks;
mod margins;
mod mild;
mod neighbours;
mod numbers;
mod outages;
mod outcomes;
mod permit_bursts;
mod permit_order;
mod presence;
mod runs;
mod setups;
mod shares;
mod short_timeouts;
mod slow;
mod stale_writes;
mod steps;
mod stops;
#[cfg(test)]
mod tests;
mod unpolled;
mod views;
mod watches;

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorate_proto::{Txn, TxnEntry};
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Client, Error, Layout};
use quorate_simulation::ensemble::Millis;
use quorate_simulation::world::Host;
use quorate_simulation::{Checked, Scenario, Violation};

use self::calls::Period;

/// The name of the safeguard that a scenario bypasses.
pub type Bypass = Option<&'static str>;

/// A recipe that can be simulated.
pub struct Recipe {
    /// Its name on the command line.
    pub name: &'static str,
    /// The safeguards that can be bypassed. The simulator must detect each bypass.
    pub bypasses: &'static [&'static str],
    /// Creates its scenario.
    pub make: fn(Bypass) -> Rc<dyn Scenario>,
}

/// All recipes.
pub const RECIPES: &[Recipe] = &[
    locks::LOCK,
    locks::MULTI_LOCK,
    locks::REENTRANT_LOCK,
    locks::SIMPLE_LOCK,
    locks::RW_LOCK,
    locks::SEMAPHORE,
    locks::ELECTION,
    runs::GUARD_RUN,
    stops::STOP,
    elections::LEADERSHIP,
    handovers::HAND_OVER,
    handovers::RW_HAND_OVER,
    locks::KAZOO_LAYOUT,
    locks::MIXED_LAYOUTS,
    locks::CHROOT,
    locks::READ_ONLY,
    items::QUEUE,
    items::PRIORITY_QUEUE,
    items::DELAY_QUEUE,
    numbers::COUNTER,
    numbers::ID_GENERATOR,
    numbers::SHARED_VALUE,
    barriers::BARRIER,
    double_barriers::DOUBLE_BARRIER,
    steps::STEPS,
    copies::CACHE,
    views::CACHE_ORDER,
    views::CACHE_ACCESS,
    copies::GROUP,
    shares::PARTITIONER,
    shares::ROLLOUT,
    shares::COORDINATION,
    shares::HANDLERS,
    shares::SPLITS,
    shares::SICK_WORKERS,
    shares::PROBATION,
    leases::LEASE,
    jobs::JOB,
    jobs::JOB_AT_LEAST_ONCE,
    configs::CONFIG_TREE,
    followed::CONFIG_FOLLOW,
    presence::PERSISTENT_NODE,
    presence::NAME_SERVICE,
    lives::LIFE,
    outages::OUTAGE,
    unpolled::UNPOLLED,
    neighbours::NEIGHBOURS,
    slow::SLOW_NETWORK,
    mild::MILD,
    mild::LONG_STALLS,
    mild::LASTING_PARTITION,
    margins::MARGIN,
    deadlines::DEADLINE,
    outcomes::OUTCOMES,
    stale_writes::STALE_WRITE,
    watches::WATCHES,
];

/// How long to wait for a change before checking whether the run is over.
const LOOK: Duration = Duration::from_millis(200);

/// Returns the operations of a transaction, or none if it failed.
fn parts<'e, 't>(entry: &'e TxnEntry<'t>) -> &'e [Txn<'t>] {
    match &entry.txn {
        Txn::Multi(parts) if parts.iter().any(|part| matches!(part, Txn::Error(_))) => &[],
        Txn::Multi(parts) => parts,
        txn => std::slice::from_ref(txn),
    }
}

/// Returns the path and data that an operation writes.
fn written<'t>(part: &Txn<'t>) -> Option<(&'t str, &'t [u8])> {
    let (path, data) = match part {
        Txn::Create(create) | Txn::Create2(create) => (create.path, create.data),
        Txn::SetData(set) => (set.path, set.data),
        _ => return None,
    };
    Some((path, data.unwrap_or_default()))
}

/// The reason that a round failed.
enum Fail {
    /// A recipe returned an error, which may be legitimate.
    Error(Error),
    /// A guarantee was violated.
    Violation(Violation),
}

impl Fail {
    /// Converts the failure to a violation, for phases in which nothing may fail.
    fn violation(self, host: &Host) -> Violation {
        match self {
            Fail::Violation(violation) => violation,
            Fail::Error(error) => Violation {
                rule: "error",
                what: format!("{host:?}: {error}"),
            },
        }
    }
}

impl From<Error> for Fail {
    fn from(error: Error) -> Self {
        Fail::Error(error)
    }
}

impl From<ClientError> for Fail {
    fn from(error: ClientError) -> Self {
        Fail::Error(error.into())
    }
}

impl From<Violation> for Fail {
    fn from(violation: Violation) -> Self {
        Fail::Violation(violation)
    }
}

type Round<T = ()> = Result<T, Fail>;

/// The main future of a process.
type Main = LocalBoxFuture<'static, Checked>;

/// Runs rounds repeatedly, with a new client whenever a session ends. A round may fail only with
/// an error that a fault [explains](Period::explains). The last round starts after all faults have
/// healed, and must succeed.
fn rounds<S: 'static>(
    scenario: &Rc<S>,
    host: Host,
    pause: Millis,
    round: impl AsyncFn(&S, &Host, &Client) -> Round + 'static,
) -> Main {
    let scenario = Rc::clone(scenario);
    Box::pin(async move {
        let round = async |client: &Client| round(&scenario, &host, client).await;
        rounds_of(&host, Host::client, pause, round).await
    })
}

/// Like [`rounds`], with clients created by `connect`.
async fn rounds_of(
    host: &Host,
    connect: impl Fn(&Host) -> Client,
    pause: Millis,
    round: impl AsyncFn(&Client) -> Round,
) -> Checked {
    loop {
        let client = connect(host);
        loop {
            let last = host.is_over();
            let period = Period::begin(host, &client);
            match round(&client).await {
                Ok(()) if last => return host.leave(client).await,
                // The next round races with the cleanup of what this one has cancelled or dropped.
                Ok(()) if fastrand::u32(..3) == 0 => {}
                Ok(()) => host.work(pause).await,
                Err(Fail::Error(error)) if period.explains(&error) => {
                    host.note(|| format!("round failed: {error}"));
                    if error.is_session_over() || client.state().is_over() {
                        break;
                    }
                    host.work(pause).await;
                }
                Err(fail) => return Err(fail.violation(host)),
            }
        }
    }
}

/// The number of finished processes of one kind.
#[derive(Default)]
struct Through(Rc<Cell<usize>>);

impl Through {
    /// Counts a process when `main` completes.
    fn count(&self, main: Main) -> Main {
        let through = Rc::clone(&self.0);
        Box::pin(async move { main.await.map(|()| through.set(through.get() + 1)) })
    }

    fn get(&self) -> usize {
        self.0.get()
    }
}

/// Ignores the result of a write, unless the session has ended.
fn attempted<T>(written: Result<T, ClientError>) -> Round {
    match written {
        Err(error) if error.is_session_over() => Err(error.into()),
        _ => Ok(()),
    }
}

/// Ends the round if the client has ended.
fn check_open(client: &Client) -> Round {
    if client.state().is_over() {
        return Err(ClientError::Closed.into());
    }
    Ok(())
}

/// Returns whether a watching process should stop now. It does so at random until all faults have
/// healed.
fn is_tired(host: &Host) -> bool {
    !host.is_over() && fastrand::u32(..10) == 0
}

/// Chooses a number of participants, based on the seed. Half of the seeds take one of the bounds.
fn participants(range: RangeInclusive<usize>) -> usize {
    match fastrand::u32(..4) {
        0 => *range.start(),
        1 => *range.end(),
        _ => fastrand::usize(range),
    }
}

/// Chooses Curator's or kazoo's layout, based on the seed.
fn any_layout() -> Layout {
    [Layout::Curator, Layout::Kazoo][fastrand::usize(..2)]
}
