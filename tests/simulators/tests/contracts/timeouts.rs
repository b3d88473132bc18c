//! Callers can rely on the timeout of an acquisition, whatever happens to its withdrawal.

use std::assert_matches;
use std::time::Duration;

use futures::future::{join, join_all, try_join_all};
use quorate_recipes::{Acl, Client, Error, Lock, Perms};
use quorate_server::tree::Tree;
use quorate_simulation::executor::lock;
use quorate_simulation::faults::Latency;
use quorate_simulation::world::Host;
use quorate_simulators::recipe_simulator::demand_sweep::{Grant, Resource};
use quorate_simulators::recipe_simulator::script::pause_connections;
use tokio::time::Instant;

use super::{Result, Server, advance, assert_rows, configure, connect, simulate};

const RESOURCES: [Resource; 6] = [
    Resource::Lock,
    Resource::ReentrantLock,
    Resource::Writers,
    Resource::Election,
    Resource::Semaphore(1),
    Resource::MultiLock,
];

const LATENCY: Latency = Latency {
    client: 10,
    peer: 5,
    fsync: 10,
};
/// The milliseconds of one write. All other times here are milliseconds too.
const COMMIT: u64 = 2 * LATENCY.client + 2 * LATENCY.peer + LATENCY.fsync;
/// The overtime of a waiter that becomes first, and then finds its permit or next lock taken.
const FEW_COMMITS: u64 = 5 * COMMIT;
const SECOND: u64 = 1_000;
/// The times between the calls of neighbours in the queue.
const GAPS: [u64; 4] = [0, 1, COMMIT / 2, 2 * COMMIT];

#[test]
fn timeouts_behind_a_holder_are_one_commit_late_or_a_few_for_a_permit() {
    for gap in GAPS {
        for_each_case(async move |case| {
            case.assert_neighbours_are_punctual(gap, COMMIT).await;
            Ok(())
        });
    }
}

#[test]
fn timeouts_behind_the_next_holder_are_two_commits_late_or_a_few_for_a_permit() {
    for gap in GAPS {
        for_each_case(async move |case| {
            let grant = case.grant.take();
            let next = case.resource.acquire(&case.holder, Duration::from_secs(1));
            let neighbours = async {
                advance(COMMIT).await;
                case.assert_neighbours_are_punctual(gap, 2 * COMMIT).await;
            };
            let release = async {
                advance(5 * COMMIT).await;
                drop(grant);
            };
            let (next, (), ()) = tokio::join!(biased; next, neighbours, release);
            case.grant = Some(next?);
            Ok(())
        });
    }
}

#[test]
fn multi_lock_timeouts_behind_a_holder_of_the_last_lock_are_a_few_commits_late() {
    let rows = GAPS.map(|gap| {
        let outcome = simulate(async move |host| {
            let mut case = Case::new(host, Resource::MultiLock, 500).await?;
            case.grant = None;
            let last = Lock::new(&case.holder, case.resource.parents()[1]);
            let _guard = last.acquire().await?;
            case.assert_neighbours_are_punctual(gap, FEW_COMMITS).await;
            Ok(())
        });
        (gap, outcome)
    });
    assert_rows(rows.into_iter());
}

#[test]
fn timeout_is_not_late_while_disconnected() {
    for_each_case(async |case| {
        let outage = async { lock(&case.host.world.ensemble).start_outage() };
        assert_eq!(case.lateness(case.timeout - 100, outage).await, 0);
        lock(&case.host.world.ensemble).end_outage();
        Ok(())
    });
}

#[test]
fn withdrawal_ends_when_the_client_is_disconnected() {
    for_each_case(async |case| {
        let outage = async { lock(&case.host.world.ensemble).start_outage() };
        let late = case.lateness(case.timeout + 1, outage).await;
        assert!(late <= 1 + LATENCY.client, "{late} ms late");
        lock(&case.host.world.ensemble).end_outage();
        Ok(())
    });
}

#[test]
fn timeout_is_at_most_a_second_late_if_the_server_hangs() {
    for phase in (0..3 * COMMIT).step_by(20) {
        for_each_case(async move |case| {
            let hang = async { pause_connections(&case.host, 3 * SECOND) };
            let late = case.lateness(case.timeout - COMMIT + phase, hang).await;
            assert!(late <= SECOND, "{late} ms late");
            Ok(())
        });
    }
}

#[test]
fn timeout_is_at_most_a_second_late_if_commits_are_slow() {
    for fsync in [700, 3_000] {
        for_each_case(async move |case| {
            let slow = async { configure(&case.host, |profile| profile.latency.fsync = fsync) };
            let late = case.lateness(case.timeout - 1, slow).await;
            assert!(late <= SECOND, "{late} ms late");
            configure(&case.host, |profile| profile.latency = LATENCY);
            Ok(())
        });
    }
}

#[test]
fn call_times_out_if_its_withdrawal_or_the_reply_is_lost() {
    for (request, reply) in [(1.0, 0.0), (0.0, 1.0)] {
        for_each_case(async move |case| {
            let loss = async {
                configure(&case.host, |profile| profile.loses_request = request);
                configure(&case.host, |profile| profile.loses_reply = reply);
                advance(COMMIT + 2).await;
                configure(&case.host, |profile| profile.loses_request = 0.0);
                configure(&case.host, |profile| profile.loses_reply = 0.0);
            };
            let state = case.waiter.watch_state();
            let late = case.lateness(case.timeout - 1, loss).await;
            assert!(state.has_changed().unwrap(), "nothing was lost");
            assert!(late <= COMMIT, "{late} ms late");
            Ok(())
        });
    }
}

#[test]
fn call_times_out_if_it_may_not_check_its_predecessor() {
    for_each_case(async |case| {
        let held = case.held();
        let revoke = case.permit(&held, Perms::ADMIN);
        let late = case.lateness(case.timeout - 100, revoke).await;
        assert!(late <= COMMIT, "{late} ms late");
        Ok(())
    });
}

#[test]
fn call_times_out_if_it_may_not_delete_its_znode() {
    for_each_case(async |case| {
        let parents = case.resource.parents();
        let revoke = case.permit(parents, Perms::READ | Perms::ADMIN);
        let late = case.lateness(case.timeout - 100, revoke).await;
        assert!(late <= COMMIT, "{late} ms late");
        advance(SECOND).await;
        case.permit(parents, Perms::ALL).await;
        Ok(())
    });
}

#[test]
fn waiter_that_is_first_when_its_time_is_up_takes_the_grant() {
    for_each_case(async |case| {
        let grant = case.grant.take();
        // The release is still in flight when the time is up.
        let release = async {
            advance(case.timeout - 2).await;
            drop(grant);
        };
        let (acquired, ()) = join(case.acquire(), release).await;
        // A semaphore's first waiter is waiting for a permit, and gets no extra time for that.
        if case.resource == Resource::Semaphore(1) {
            assert_matches!(acquired.map(drop), Err(Error::TimedOut { .. }));
            case.grant = Some(case.acquire().await?);
        } else {
            case.grant = Some(acquired?);
        }
        Ok(())
    });
}

/// Runs `test` for each resource with a short and a long timeout, and checks that only the znodes
/// of one holder remain.
fn for_each_case(test: impl AsyncFn(&mut Case) -> Result + Copy + 'static) {
    let run = |resource, timeout| {
        let outcome = simulate(async move |host| {
            let mut case = Case::new(host, resource, timeout).await?;
            let held = case.held().len();
            test(&mut case).await?;
            advance(10 * SECOND).await;
            assert!(case.waiter.state().is_connected());
            assert_eq!(host.truth(Tree::ephemeral_count), held, "znodes");
            Ok(())
        });
        (format!("{resource:?}, {timeout} ms"), outcome)
    };
    assert_rows(
        RESOURCES
            .into_iter()
            .flat_map(|it| [run(it, 500), run(it, 2_000)]),
    );
}

/// A resource that one session holds, and another wants.
struct Case {
    host: Host,
    resource: Resource,
    timeout: u64,
    holder: Client,
    waiter: Client,
    grant: Option<Grant>,
}

impl Case {
    async fn new(host: &Host, resource: Resource, timeout: u64) -> Result<Self> {
        let holder = connect(host, Server::Follower).await?;
        let waiter = connect(host, Server::Follower).await?;
        for parent in resource.parents() {
            host.prepare(&holder, parent).await?;
        }
        let grant = Some(resource.acquire(&holder, Duration::from_secs(1)).await?);
        advance(100).await;
        configure(host, |profile| profile.latency = LATENCY);
        Ok(Case {
            host: host.clone(),
            resource,
            timeout,
            holder,
            waiter,
            grant,
        })
    }

    async fn acquire(&self) -> Result<Grant> {
        let timeout = Duration::from_millis(self.timeout);
        self.resource.acquire(&self.waiter, timeout).await
    }

    /// Makes a call that must time out, and returns how late it is.
    async fn time_out(&self) -> u64 {
        let start = Instant::now();
        let outcome = self.acquire().await.map(drop);
        assert_matches!(outcome, Err(Error::TimedOut { .. }));
        let took = u64::try_from(start.elapsed().as_millis()).unwrap();
        assert!(took >= self.timeout, "timed out after only {took} ms");
        took - self.timeout
    }

    /// Makes five calls that are `gap` apart, each of which must time out at most `limit` late.
    /// A semaphore always has [`FEW_COMMITS`].
    async fn assert_neighbours_are_punctual(&self, gap: u64, limit: u64) {
        let limit = match self.resource {
            Resource::Semaphore(_) => FEW_COMMITS,
            _ => limit,
        };
        let neighbours = (0..5).map(async |number| {
            advance(number * gap).await;
            self.time_out().await
        });
        let lateness = join_all(neighbours).await;
        let is_punctual = lateness.iter().all(|late| *late <= limit);
        assert!(is_punctual, "calls {gap} ms apart are late by {lateness:?}");
    }

    /// Makes two calls that must time out, starts `fault` after `delay`, and returns the higher
    /// lateness. One call waits for the holder, and the other for a waiter.
    async fn lateness(&self, delay: u64, fault: impl Future<Output = ()>) -> u64 {
        let fault = async {
            advance(delay).await;
            fault.await;
        };
        let (first, second, ()) = tokio::join!(self.time_out(), self.time_out(), fault);
        first.max(second)
    }

    /// Returns the paths of the holder's znodes.
    fn held(&self) -> Vec<String> {
        let session = self.holder.session().unwrap().id();
        self.host.truth(|tree| {
            let nodes = tree.ephemerals(session);
            nodes.map(|node| node.path().to_owned()).collect()
        })
    }

    async fn permit(&self, paths: &[impl AsRef<str>], perms: Perms) {
        let acl = [Acl::world(perms)];
        let changes = paths
            .iter()
            .map(|path| self.holder.set_acl(path.as_ref(), &acl, None));
        try_join_all(changes).await.unwrap();
    }
}
