//! Calls that are abandoned during an outage do not pile up.

use std::assert_matches;
use std::cell::RefCell;
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt as _;
use futures::future::{join, join_all, try_join_all};
use quorate_proto::OpCode;
use quorate_recipes::toolkit::Ephemeral;
use quorate_recipes::{
    Barrier, Client, Config, Counter, DelayQueue, DoubleBarrier, Election, Error, ExactlyOnce,
    IdGenerator, Job, Lock, MultiLock, PriorityQueue, Queue, ReentrantLock, RwLock, Semaphore,
    SimpleLock,
};
use quorate_server::tree::Tree;
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use quorate_simulators::recipe_simulator::demand_sweep::Resource;
use quorate_simulators::recipe_simulator::script::run_script;
use tokio::time::timeout;

use super::meter::Meter;
use super::{Code, PATH, Result, Server, advance, assert_rows, code, connect, simulate};

/// The number of calls during an outage.
const CALLS: usize = 100;
/// A cost that does not grow with the calls, such as that of resuming the session.
const CONSTANT: usize = 10;
const TIMEOUT: Duration = Duration::from_millis(100);

#[test]
fn calls_abandoned_while_disconnected_leave_no_tasks_and_send_nothing() {
    for_each_call(async |host, client, meter, call| {
        start_outage(host).await;
        let before = meter.tasks();
        abandon(client, call).await;
        let tasks = meter.tasks().saturating_sub(before);
        lock(&host.world.ensemble).end_outage();
        client.connected().await?;
        advance(5_000).await;
        let sent = meter.take_requests();
        assert!(
            tasks <= CONSTANT && sent.len() <= CONSTANT,
            "{tasks} tasks and {} requests, such as {:?}",
            sent.len(),
            sent.get(sent.len() / 2)
        );
        Ok(())
    });
}

#[test]
fn cleanups_after_an_unnoticed_pause_share_their_listings() {
    for_each_call(async |host, client, meter, call| {
        abandon_without_replies(host, client, call).await;
        meter.take_requests();
        advance(10_000).await;
        assert_few_listings(meter);
        Ok(())
    });
}

#[test]
fn cleanups_after_an_unnoticed_connection_loss_share_their_listings() {
    for_each_call(async |host, client, meter, call| {
        abandon_without_replies(host, client, call).await;
        reset_connections(host);
        meter.take_requests();
        advance(15_000).await;
        assert_few_listings(meter);
        Ok(())
    });
}

#[test]
fn acquisitions_awaited_through_an_outage_keep_their_order() {
    let resources = [Resource::Lock, Resource::Election, Resource::Semaphore(1)];
    let rows = resources.map(|resource| {
        let outcome = simulate(async move |host| {
            let client = connect(host, Server::Follower).await?;
            for parent in resource.parents() {
                host.prepare(&client, parent).await?;
            }
            let order = RefCell::new(Vec::new());
            let acquire = async |number| {
                let _grant = resource.acquire(&client, Duration::from_secs(60)).await?;
                order.borrow_mut().push(number);
                Ok(())
            };
            call_through_outage(host, acquire).await?;
            assert_eq!(order.into_inner(), Vec::from_iter(0..CALLS));
            Ok(())
        });
        (format!("{resource:?}"), outcome)
    });
    assert_rows(rows.into_iter());
}

#[test]
fn puts_awaited_through_an_outage_keep_their_order() {
    simulate(async |host| {
        let client = connect(host, Server::Follower).await?;
        for parent in [PATH, "/quorate", "/quorate/receipts"] {
            host.prepare(&client, parent).await?;
        }
        let queue = Queue::<usize>::new(&client, PATH);
        call_through_outage(host, async |number| queue.put(&number).await).await?;
        for number in 0..CALLS {
            let item = queue.take().await?;
            assert_eq!(*item.payload(), number);
            item.done().await?;
        }
        Ok(())
    })
    .unwrap();
}

/// Runs `test` for each kind of call, on a client that has made it before. Checks that no znodes
/// and tasks remain, and that the call still works.
fn for_each_call(
    test: impl AsyncFn(&Host, &Client, &Meter, Code<Client>) -> Result + Copy + 'static,
) {
    assert_rows(USES.iter().map(|&(name, call)| {
        let meter = Meter::default();
        let outcome = run_script(0, meter.clone(), async move |host| {
            let client = meter.connect(host).await?;
            for parent in ["/app", PATH, "/quorate", "/quorate/receipts"] {
                host.prepare(&client, parent).await?;
            }
            call(&client).await?;
            advance(100).await;
            let znodes = host.truth(Tree::ephemeral_count);
            let tasks = meter.tasks();
            meter.take_requests();
            test(host, &client, &meter, call).await?;
            assert!(host.truth(Tree::ephemeral_count) <= znodes, "znodes remain");
            assert!(meter.tasks() <= tasks, "tasks remain");
            call(&client).await
        });
        (name, outcome)
    }));
}

/// Stops all servers, and lets the clients notice.
async fn start_outage(host: &Host) {
    lock(&host.world.ensemble).start_outage();
    advance(100).await;
}

/// Ends all connections at the clients, which then read no further replies.
fn reset_connections(host: &Host) {
    let mut ensemble = lock(&host.world.ensemble);
    for connection in ensemble.conns.values_mut() {
        connection.ended = true;
        if let Some(reader) = connection.reader.take() {
            reader.wake();
        }
    }
}

/// Makes overlapping calls, and drops each one unless it times out by itself.
async fn abandon(client: &Client, call: Code<Client>) {
    let calls = (0..CALLS).map(async |number| {
        advance(10 * number as u64).await;
        let outcome = timeout(2 * TIMEOUT, call(client)).await;
        assert_matches!(outcome, Err(_) | Ok(Err(Error::TimedOut { .. })));
    });
    join_all(calls).await;
    advance(100).await;
}

/// Abandons calls while the replies are held back. The servers receive the calls' own requests
/// meanwhile, so later requests are those of the cleanups.
async fn abandon_without_replies(host: &Host, client: &Client, call: Code<Client>) {
    for server in 0..3 {
        lock(&host.world.ensemble).block(host.process, server, 0, 3_000);
    }
    abandon(client, call).await;
    assert!(client.state().is_connected());
}

/// Makes numbered calls during an outage, and awaits them all. An abandoned call precedes each.
async fn call_through_outage(host: &Host, call: impl AsyncFn(usize) -> Result) -> Result {
    start_outage(host).await;
    let calls = (0..CALLS).map(async |number| {
        advance(number as u64).await;
        assert!(call(usize::MAX).now_or_never().is_none());
        call(number).await
    });
    let restart = async {
        advance(1_000).await;
        lock(&host.world.ensemble).end_outage();
    };
    let (outcome, ()) = join(try_join_all(calls), restart).await;
    outcome.map(drop)
}

fn assert_few_listings(meter: &Meter) {
    let mut listings = meter.take_requests();
    listings.retain(|op| matches!(op, OpCode::GetChildren | OpCode::GetChildren2));
    assert!(listings.len() <= CALLS / 4, "{} listings", listings.len());
}

#[rustfmt::skip]
const USES: &[(&str, Code<Client>)] = &[
    ("Lock::acquire", code!(|it| drop(Lock::new(it, PATH).acquire().await?))),
    ("Lock::acquire_timeout", code!(|it| drop(Lock::new(it, PATH).acquire_timeout(TIMEOUT).await?))),
    ("Lock::try_acquire", code!(|it| drop(Lock::new(it, PATH).try_acquire().await?))),
    ("ReentrantLock", code!(|it| drop(ReentrantLock::new(Lock::new(it, PATH)).acquire("me").await?))),
    ("MultiLock", code!(|it| drop(MultiLock::new([Lock::new(it, PATH)]).acquire().await?))),
    ("RwLock::read", code!(|it| drop(RwLock::new(it, PATH).read().await?))),
    ("RwLock::write", code!(|it| drop(RwLock::new(it, PATH).write().await?))),
    ("SimpleLock", code!(|it| drop(SimpleLock::new(it, "/app/simple").acquire().await?))),
    ("Election", code!(|it| drop(Election::new(it, PATH).campaign().await?))),
    ("Semaphore::acquire", code!(|it| drop(Semaphore::new(it, PATH, 2).acquire().await?))),
    ("Semaphore::try_acquire", code!(|it| drop(Semaphore::new(it, PATH, 2).try_acquire().await?))),
    ("Job", code!(|it| Job::new(it, PATH).run_at(UNIX_EPOCH, async |_| ()).await?)),
    ("Barrier", code!(|it| Barrier::new(it, "/app/barrier").close().await?)),
    ("DoubleBarrier", code!(|it| drop(DoubleBarrier::new(it, PATH, 1).enter(0).await?))),
    ("Queue", code!(|it| Queue::new(it, PATH).put(&1).await?)),
    ("PriorityQueue", code!(|it| PriorityQueue::new(it, PATH).put(&1, 0).await?)),
    ("DelayQueue", code!(|it| DelayQueue::new(it, PATH).put_at(&1, UNIX_EPOCH).await?)),
    ("Config", code!(|it| Config::<u32>::new(it, "/app/config").set(&1).await?)),
    ("Counter", code!(|it| Counter::new(it, "/app/counter").add(1).await?)),
    ("IdGenerator", code!(|it| IdGenerator::new(Counter::new(it, "/app/ids"), 1).next().await?)),
    ("ExactlyOnce", code!(|it| ExactlyOnce::new(it).commit(it.transaction().check(PATH, None)).await?)),
    ("Ephemeral::create_in", code!(|it| drop(Ephemeral::builder(it).create_in(PATH).await?))),
    ("Ephemeral::try_create", code!(|it| Ephemeral::builder(it).try_create("/app/own").await?)),
];
