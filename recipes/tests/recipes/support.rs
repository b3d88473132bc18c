//! Shared helpers: servers, clients, fault injection and waiting for a state.

use std::assert_matches;
use std::fmt::{Debug, Display};
use std::future::{Future, pending, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{FutureExt, Stream, StreamExt};
use quorate_proto::OpCode;
use quorate_recipes::{Acl, Client, Error, Items, Lock, LostReason, Payload, Perms, client};
use quorate_testkit::relay::{Fault, Relay};
use quorate_testkit::{PATIENCE, becomes, soon, spawn};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, advance, sleep, timeout};

use crate::servers::apache_has_applied_all_writes;
pub(crate) use crate::servers::{Servers, server};

/// A session timeout that no busy machine exceeds by accident.
pub(crate) const LONG: Duration = Duration::from_secs(30);

/// The default path of the recipe under test.
pub(crate) const PATH: &str = "/locks/test";

pub(crate) async fn connect(address: &str, timeout: Duration) -> Client {
    Client::builder()
        .session_timeout(timeout)
        .connect_timeout(PATIENCE)
        .connect(address)
        .await
        .unwrap()
}

/// Sets an ACL, and waits until it governs writes. Apache's leader checks writes against the old
/// ACL until it has applied the new one itself, which can be after a follower has responded.
pub(crate) async fn set_acl(client: &Client, path: &str, acl: &[Acl<'_>]) {
    client.set_acl(path, acl, None).await.unwrap();
    apache_has_applied_all_writes().await;
}

/// Returns an ACL that grants everything to the identities of the client that sets it.
pub(crate) fn creator_only() -> [Acl<'static>; 1] {
    [Acl::new(Perms::ALL, "auth", "")]
}

/// Connects a client whose only identity is the `digest` credential of `user`.
pub(crate) async fn login(address: impl Display, user: &str) -> Client {
    let client = connect(&address.to_string(), LONG).await;
    client
        .add_auth("digest", format!("{user}:secret"))
        .await
        .unwrap();
    client
}

/// Returns the current ACL of a znode.
pub(crate) async fn acl_of(client: &Client, path: &str) -> Vec<Acl<'static>> {
    client.sync(path).await.unwrap();
    client.get_acl(path).await.unwrap().0
}

/// A server, and a client of it.
pub(crate) async fn one_client() -> (Servers, Client) {
    let server = server().await;
    let client = server.client(LONG).await;
    (server, client)
}

/// A server, and two clients of it.
pub(crate) async fn two_clients() -> (Servers, Client, Client) {
    let (server, client) = one_client().await;
    let other = server.client(LONG).await;
    (server, client, other)
}

/// A server, and a client of it behind a relay.
pub(crate) async fn relayed() -> (Servers, Relay, Client) {
    let server = server().await;
    let relay = Relay::to(server.address());
    let client = connect(relay.address(), LONG).await;
    (server, relay, client)
}

/// A server, a client behind a relay, and a directly connected client.
pub(crate) async fn relayed_and_direct() -> (Servers, Relay, Client, Client) {
    let (server, relay, client) = relayed().await;
    let direct = server.client(LONG).await;
    (server, relay, client, direct)
}

/// Connects a client that cannot recover lost replies, as with Apache ZooKeeper. It loses the reply
/// to its first delete, and cannot retry until the faults of the relay are withdrawn.
pub(crate) async fn losing_a_delete(relay: &Relay) -> Client {
    let builder = Client::builder()
        .session_timeout(LONG)
        .connect_timeout(PATIENCE)
        .recover_lost_replies(false);
    let client = builder.connect(relay.address()).await.unwrap();
    relay.inject(Fault::LoseReply(OpCode::Delete));
    // Each retry begins with an empty transaction.
    for _ in 0..1000 {
        relay.inject(Fault::LoseRequest(OpCode::Multi));
    }
    client
}

/// Ends a session by resuming and closing it, so that tests do not depend on its timeout.
pub(crate) async fn expire(servers: &Servers, session: client::Session) {
    let resumed = Client::builder()
        .session(session)
        .connect_timeout(PATIENCE)
        .connect(&servers.address().to_string())
        .await
        .unwrap();
    resumed.close().await.unwrap();
}

/// Returns the next item of a stream, or panics.
pub(crate) async fn next<T>(items: &mut (impl Stream<Item = T> + Unpin)) -> T {
    soon("an item", items.next()).await.expect("another item")
}

/// Takes the next item, completes it, and returns its payload.
pub(crate) async fn consume<T: Payload>(items: &Items<T>) -> Result<T, Error> {
    let (payload, claim) = items.take().await?.into_parts();
    claim.done().await?;
    Ok(payload)
}

/// Consumes items until the queue is empty.
pub(crate) async fn drain(items: &Items<String>) -> Vec<String> {
    let mut texts = Vec::new();
    while !items.is_empty().await.unwrap() {
        texts.push(soon("an item", consume(items)).await.unwrap());
    }
    texts
}

/// Reads one frame of the protocol, with its length.
pub(crate) async fn frame(from: &mut (impl AsyncReadExt + Unpin)) -> io::Result<Vec<u8>> {
    let size = from.read_u32().await?;
    let mut frame = size.to_be_bytes().to_vec();
    from.take(size.into()).read_to_end(&mut frame).await?;
    Ok(frame)
}

/// The names of the children of `path`, in no order; none if it does not exist.
pub(crate) async fn children(client: &Client, path: &str) -> Vec<String> {
    match client.retry(|| client.get_children(path)).await {
        Ok(names) => names,
        Err(client::Error::NoNode { .. }) => Vec::new(),
        Err(error) => panic!("{error}"),
    }
}

/// Waits until the lock has `number` contenders.
pub(crate) async fn contenders(client: &Client, number: usize) {
    let mut changes = client.retry(|| client.watch(PATH)).await.unwrap();
    soon(&format!("{number} contenders"), async {
        while children(client, PATH).await.len() != number {
            changes.next().await.unwrap().unwrap();
        }
    })
    .await;
}

/// Waits until `number` contenders are watching a predecessor.
pub(crate) async fn queued(relay: &Relay, number: usize) {
    relay
        .until(|traffic| traffic.answers(OpCode::GetData) == number)
        .await;
}

/// Waits until the lock has no contenders.
pub(crate) async fn no_orphans(client: &Client) {
    contenders(client, 0).await;
}

/// Waits until the session has no ephemeral znodes other than receipts.
pub(crate) async fn nothing_left(client: &Client) {
    let watching = client.retry(|| client.watch_recursive("/")).await;
    let mut changes = watching.unwrap();
    soon("no ephemeral znode", async {
        loop {
            let left = client.retry(|| client.get_ephemerals("/")).await.unwrap();
            let is_receipt = |path: &String| path.contains("/quorate/receipts/");
            if left.iter().all(is_receipt) {
                return;
            }
            changes.next().await.unwrap().unwrap();
        }
    })
    .await;
}

/// Drops `future` after `polls` polls. Returns `false` if it completed first.
pub(crate) async fn dropped_after<T>(polls: usize, future: impl Future<Output = T>) -> bool {
    let mut future = pin!(future);
    let mut polled = 0;
    poll_fn(|cx| {
        if polled == polls {
            return Poll::Ready(true);
        }
        polled += 1;
        future.as_mut().poll(cx).map(|_| false)
    })
    .await
}

/// Suspends `future` after `polls` polls, runs `change`, and then completes `future`. Returns `None`
/// if it completed first. Only a single-threaded runtime suspends it at every request.
pub(crate) async fn overtaken_after<T, U>(
    polls: usize,
    future: impl Future<Output = T>,
    change: impl Future<Output = Result<U, Error>>,
) -> Option<(T, U)> {
    let mut future = pin!(future);
    let is_suspended = soon("an await point", dropped_after(polls, &mut future)).await;
    let changed = soon("the change", change).await.unwrap();
    if !is_suspended {
        return None;
    }
    Some((soon("the result", future).await, changed))
}

/// Drops the future of `attempt` at each await point in turn, and checks that it leaks no znode.
/// Stops once the future completes or blocks on another client.
pub(crate) async fn dropped_at_every_await<T>(
    client: &Client,
    mut attempt: impl AsyncFnMut() -> T,
) {
    for polls in 0.. {
        // A blocked future is never polled again, so time out.
        let dropping = dropped_after(polls, attempt().map(drop));
        let dropped = timeout(Duration::from_secs(1), dropping).await;
        nothing_left(client).await;
        if dropped != Ok(true) {
            assert!(polls > 0);
            return;
        }
    }
}

/// Runs `attempt` twice per operation: once losing its reply, and once its request. Returns how
/// many of these faults were triggered, and asserts that some were.
pub(crate) async fn with_every_fault(
    relay: &Relay,
    operations: &[OpCode],
    mut attempt: impl AsyncFnMut(Fault),
) -> usize {
    let mut happened = 0;
    for &operation in operations {
        for fault in [Fault::LoseReply(operation), Fault::LoseRequest(operation)] {
            relay.inject(fault);
            soon(&format!("{fault:?}"), attempt(fault)).await;
            happened += usize::from(!relay.withdraw_faults());
        }
    }
    assert!(happened > 0, "none of {operations:?} was sent");
    happened
}

/// The operations that recipes send.
pub(crate) const OPERATIONS: [OpCode; 8] = [
    OpCode::Create2,
    OpCode::Delete,
    OpCode::SetData,
    OpCode::Multi,
    OpCode::Exists,
    OpCode::GetData,
    OpCode::GetChildren,
    OpCode::GetChildren2,
];

/// Runs `workers` numbered tasks and returns their results. Their connections break and lose
/// replies for five seconds, or until all are done.
pub(crate) async fn on_breaking_connections<T: Send + 'static, F>(
    server: &Servers,
    workers: usize,
    work: impl Fn(usize, Client) -> F,
) -> Vec<T>
where
    F: Future<Output = T> + Send + 'static,
{
    let relays = [(); 4].map(|()| Relay::to(server.address()));
    // These hit even a workload that ends before the first random fault.
    for relay in &relays {
        relay.inject(Fault::LoseReply(OpCode::Create2));
        relay.inject(Fault::LoseReply(OpCode::Multi));
    }
    let mut tasks = Vec::new();
    for (number, relay) in relays.iter().cycle().take(workers).enumerate() {
        let client = connect(relay.address(), LONG).await;
        tasks.push(spawn(work(number, client)));
    }
    // On a busy machine, the whole workload needs more time than a single step.
    let results = tokio::select! {
        ended = timeout(PATIENCE * 5, try_join_all(tasks)) => ended.expect("an end").unwrap(),
        never = break_at_random(&relays) => match never {},
    };
    let connections = relays.iter().map(|relay| relay.traffic().connections());
    assert!(
        connections.sum::<usize>() > workers,
        "no worker reconnected"
    );
    results
}

/// Injects random faults for five seconds, and then none.
async fn break_at_random(relays: &[Relay]) -> ! {
    let calm = Instant::now() + Duration::from_secs(5);
    while Instant::now() < calm {
        sleep(Duration::from_millis(fastrand::u64(20..200))).await;
        let relay = fastrand::choice(relays).unwrap();
        match fastrand::u8(..4) {
            0 => relay.inject(Fault::LoseReply(OpCode::Multi)),
            1 => relay.inject(Fault::LoseReply(OpCode::Create2)),
            _ => relay.interrupt(),
        }
    }
    pending().await
}

/// Closes the connection of the relay's only client, and waits until it has reconnected.
pub(crate) async fn reconnect(relay: &Relay, client: &Client) {
    let before = relay.traffic().connections();
    relay.interrupt();
    relay.until(|traffic| traffic.connections() > before).await;
    soon("a reconnect", client.connected()).await.unwrap();
}

/// Cuts the relay, and waits until its client has noticed.
pub(crate) async fn disconnect(relay: &Relay, client: &Client) {
    relay.cut();
    becomes(client.watch_state(), client::State::Disconnected).await;
}

/// Moves a [stopped clock](crate::clock) past the session timeout without running any task, as if
/// the thread of the runtime had been blocked.
pub(crate) fn stall() {
    // The first poll moves the clock, and the rest of the future only yields.
    advance(LONG).now_or_never();
}

/// Asserts that `outcome` reports a guard lost because its znode was deleted.
#[track_caller]
pub(crate) fn assert_node_deleted<T: Debug>(outcome: &Result<T, Error>) {
    let deleted = LostReason::NodeDeleted;
    assert_matches!(&outcome, Err(Error::Lost { reason, .. }) if *reason == deleted);
}

pub(crate) fn lock(client: &Client) -> Lock {
    Lock::new(client, PATH)
}

/// Prints what `RUST_LOG` asks for, with the output of the test.
pub(crate) fn tracing() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_test_writer()
        .try_init();
}

/// Turns [`Error::Busy`] into `None`.
pub(crate) fn unless_busy<T>(acquired: Result<T, Error>) -> Result<Option<T>, Error> {
    match acquired {
        Err(Error::Busy { .. }) => Ok(None),
        acquired => acquired.map(Some),
    }
}
