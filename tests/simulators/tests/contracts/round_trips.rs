//! The critical path of each step of the recipes, for clients of a follower.

use std::cell::Cell;

use futures::TryStreamExt;
use futures::future::try_join_all;
use quorate_recipes::{
    Barrier, Cache, Client, Config, Counter, DoubleBarrier, Election, Group, Inside, Lock, Queue,
    RwLock, Semaphore, SimpleLock,
};
use quorate_simulation::Checked;
use quorate_simulation::faults::Latency;
use quorate_simulation::world::{Host, broken};
use tokio::time::Instant;
use tokio::try_join;

use super::{
    Code, PATH, Result, Server, advance, assert_rows, code, configure, connect, create_children,
    simulate,
};

/// The milliseconds of one round trip or fsync.
const UNIT: u64 = 40;

/// The numbers of client round trips, quorum round trips and fsyncs.
type Counts = [u64; 3];

#[test]
fn steps_take_their_pinned_round_trips() {
    assert_rows(
        STEPS
            .iter()
            .map(|(name, pinned, step)| (*name, check(*step, *pinned))),
    );
}

/// Times a step three times, with latency on one kind of link or on the disks.
fn check(step: Code<Stopwatch>, pinned: Counts) -> Checked {
    let count = |client, peer, fsync| {
        simulate(async move |host| {
            let stopwatch = Stopwatch {
                host: host.clone(),
                latency: Latency {
                    client,
                    peer,
                    fsync,
                },
                millis: Cell::default(),
            };
            step(&stopwatch).await?;
            Ok((stopwatch.millis.get() + UNIT / 2) / UNIT)
        })
    };
    let counts = [
        count(UNIT / 2, 0, 0)?,
        count(0, UNIT / 2, 0)?,
        count(0, 0, UNIT)?,
    ];
    if counts != pinned {
        return broken("round trips", format!("{counts:?} instead of {pinned:?}"));
    }
    Ok(())
}

/// Times one step. Its preparation runs without latency.
struct Stopwatch {
    host: Host,
    latency: Latency,
    millis: Cell<u64>,
}

impl Stopwatch {
    async fn time<T>(&self, step: impl Future<Output = Result<T>>) -> Result {
        self.time_until(step, async { Ok(()) }).await
    }

    /// Lets `waiter` block, and measures from the start of `step` until both have completed.
    async fn time_until<T, U>(
        &self,
        step: impl Future<Output = Result<T>>,
        waiter: impl Future<Output = Result<U>>,
    ) -> Result {
        let step = Box::pin(async {
            advance(100).await;
            configure(&self.host, |profile| profile.latency = self.latency);
            Ok((Instant::now(), step.await?))
        });
        let ((started, _), _) = try_join!(step, Box::pin(waiter))?;
        self.millis
            .set(started.elapsed().as_millis().try_into().unwrap());
        Ok(())
    }

    /// Returns handles with a session each.
    async fn handles<T, const N: usize>(&self, new: impl Fn(&Client) -> T) -> Result<[T; N]> {
        let clients = try_join_all((0..N).map(|_| connect(&self.host, Server::Follower))).await?;
        Ok(std::array::from_fn(|at| new(&clients[at])))
    }

    /// Returns a client with an identity, whose znodes inherit their parent's ACL.
    async fn logged_in(&self) -> Result<Client> {
        let client = connect(&self.host, Server::Follower).await?;
        client.add_auth("digest", "app:secret").await?;
        Ok(client)
    }

    /// Returns the members of a barrier that has been used before.
    async fn double_barrier(&self) -> Result<[DoubleBarrier; 5]> {
        let members = self
            .handles(|client| DoubleBarrier::new(client, PATH, 5))
            .await?;
        round(&members).await?;
        Ok(members)
    }

    /// Returns a queue that has items, and has been used before.
    async fn backlog(&self) -> Result<Queue<u32>> {
        let [queue] = self.handles(|client| Queue::new(client, PATH)).await?;
        try_join_all((0..5).map(|_| queue.put(&0))).await?;
        queue.take().await?.done().await?;
        Ok(queue)
    }
}

/// Returns the lock of one of many keys.
fn key(client: &Client, number: usize) -> Lock {
    Lock::new(client, format!("/app/{number}"))
}

async fn round(members: &[DoubleBarrier]) -> Result {
    try_join_all(
        members
            .iter()
            .map(async |member| member.enter(0).await?.leave().await),
    )
    .await?;
    Ok(())
}

#[rustfmt::skip]
const STEPS: &[(&str, Counts, Code<Stopwatch>)] = &[
    ("write", [1, 1, 1], code!(|it| {
        let [a] = it.handles(Client::clone).await?;
        it.time(async { Ok(a.set_data("/app", "", None).await?) })
            .await?;
    })),
    ("lock, new path", [2, 2, 2], code!(|it| {
        let [a] = it.handles(|client| Lock::new(client, PATH)).await?;
        it.time(a.acquire()).await?;
    })),
    ("lock", [1, 1, 1], code!(|it| {
        let [a] = it.handles(|client| Lock::new(client, PATH)).await?;
        a.acquire().await?.release().await?;
        it.time(a.acquire()).await?;
    })),
    ("lock, idle session", [1, 1, 1], code!(|it| {
        let [a, b] = it.handles(|client| Lock::new(client, PATH)).await?;
        advance(30_000).await;
        a.acquire().await?.release().await?;
        it.time(b.acquire()).await?;
    })),
    ("lock, try", [2, 2, 1], code!(|it| {
        let [a] = it.handles(|client| Lock::new(client, PATH)).await?;
        a.acquire().await?.release().await?;
        it.time(a.try_acquire()).await?;
    })),
    ("lock, release", [1, 1, 1], code!(|it| {
        let [a] = it.handles(|client| Lock::new(client, PATH)).await?;
        it.time(a.acquire().await?.release()).await?;
    })),
    ("lock, handover", [1, 1, 1], code!(|it| {
        let [a, b] = it.handles(|client| Lock::new(client, PATH)).await?;
        it.time_until(a.acquire().await?.release(), b.acquire())
            .await?;
    })),
    ("read lock", [1, 1, 1], code!(|it| {
        let [a, b] = it.handles(|client| RwLock::new(client, PATH)).await?;
        let _other = b.read().await?;
        it.time(a.read()).await?;
    })),
    ("semaphore, new path", [3, 2, 2], code!(|it| {
        let [a] = it.handles(|client| Semaphore::new(client, PATH, 1)).await?;
        it.time(a.acquire()).await?;
    })),
    ("semaphore", [2, 1, 1], code!(|it| {
        let [a] = it.handles(|client| Semaphore::new(client, PATH, 1)).await?;
        a.acquire().await?.release().await?;
        it.time(a.acquire()).await?;
    })),
    ("semaphore, handover", [3, 2, 2], code!(|it| {
        let [a, b] = it.handles(|client| Semaphore::new(client, PATH, 1)).await?;
        it.time_until(a.acquire().await?.release(), b.acquire())
            .await?;
    })),
    ("semaphore, release of 50 permits", [1, 1, 1], code!(|it| {
        let [a] = it.handles(|client| Semaphore::new(client, PATH, 50)).await?;
        it.time(a.acquire_many(50).await?.release()).await?;
    })),
    ("election, handover", [1, 1, 1], code!(|it| {
        let [a, b] = it.handles(|client| Election::new(client, PATH)).await?;
        it.time_until(a.campaign().await?.release(), b.campaign())
            .await?;
    })),
    ("barrier, open", [1, 1, 1], code!(|it| {
        let [a, b] = it.handles(|client| Barrier::new(client, PATH)).await?;
        a.close().await?;
        it.time_until(a.open(), b.wait()).await?;
    })),
    ("double barrier, enter", [4, 2, 2], code!(|it| {
        let members = it.double_barrier().await?;
        let others = try_join_all(members[1..].iter().map(|it| it.enter(0)));
        it.time_until(members[0].enter(0), others).await?;
    })),
    ("double barrier, leave", [5, 2, 2], code!(|it| {
        let members = it.double_barrier().await?;
        let mut inside = try_join_all(members.iter().map(|it| it.enter(0))).await?;
        let last = inside.pop().unwrap();
        let others = try_join_all(inside.into_iter().map(Inside::leave));
        it.time_until(last.leave(), others).await?;
    })),
    ("double barrier, round", [10, 5, 5], code!(|it| {
        let members = it.double_barrier().await?;
        it.time(round(&members)).await?;
    })),
    ("group, join", [2, 1, 1], code!(|it| {
        let [a, b] = it.handles(|client| Group::<u32>::new(client, PATH)).await?;
        let (_first, mut members) = (b.join("b", &0).await?, b.watch());
        members.try_next().await?;
        it.time_until(a.join("a", &0), members.try_next()).await?;
    })),
    ("config, first set", [2, 2, 2], code!(|it| {
        let [a, b] = it
            .handles(|client| Config::<u32>::new(client, PATH))
            .await?;
        a.set(&0).await?;
        it.time(b.set(&1)).await?;
    })),
    ("config, change", [1, 1, 1], code!(|it| {
        let [a, b] = it
            .handles(|client| Config::<u32>::new(client, PATH))
            .await?;
        a.set(&0).await?;
        let mut values = b.watch();
        values.try_next().await?;
        it.time_until(a.set(&1), values.try_next()).await?;
    })),
    ("queue, put", [1, 1, 1], code!(|it| {
        it.time(it.backlog().await?.put(&0)).await?;
    })),
    ("queue, take", [2, 1, 1], code!(|it| {
        it.time(it.backlog().await?.take()).await?;
    })),
    ("queue, done", [1, 1, 1], code!(|it| {
        it.time(it.backlog().await?.take().await?.done()).await?;
    })),
    ("queue, item", [3, 2, 2], code!(|it| {
        let queue = it.backlog().await?;
        it.time(async { queue.take().await?.done().await }).await?;
    })),
    ("queue, wake", [3, 2, 2], code!(|it| {
        let [a, b] = it.handles(|client| Queue::<u32>::new(client, PATH)).await?;
        a.put(&0).await?;
        b.take().await?.done().await?;
        it.time_until(a.put(&0), b.take()).await?;
    })),
    ("counter, alone", [1, 1, 1], code!(|it| {
        let [a] = it.handles(|client| Counter::new(client, PATH)).await?;
        for _ in 0..3 {
            a.add(1).await?;
        }
        it.time(a.add(1)).await?;
    })),
    ("counter, taking turns", [2, 2, 1], code!(|it| {
        let [a, b] = it.handles(|client| Counter::new(client, PATH)).await?;
        for counter in [&a, &b, &a, &b] {
            counter.add(1).await?;
        }
        it.time(a.add(1)).await?;
    })),
    ("simple lock, release", [1, 1, 1], code!(|it| {
        let [a] = it.handles(|client| SimpleLock::new(client, PATH)).await?;
        it.time(a.acquire().await?.release()).await?;
    })),
    ("lock, further key", [1, 1, 1], code!(|it| {
        let [a] = it.handles(Client::clone).await?;
        let _first = key(&a, 0).acquire().await?;
        it.time(key(&a, 1).acquire()).await?;
    })),
    ("100 locks, further keys", [1, 1, 1], code!(|it| {
        let [a] = it.handles(Client::clone).await?;
        let _first = key(&a, 0).acquire().await?;
        it.time(try_join_all((1..=100).map(async |n| key(&a, n).acquire().await))).await?;
    })),
    ("100 permits", [2, 1, 1], code!(|it| {
        let [a] = it.handles(|client| Semaphore::new(client, PATH, 1_000)).await?;
        let _first = a.acquire().await?;
        it.time(try_join_all((0..100).map(|_| a.try_acquire()))).await?;
    })),
    ("100 joins", [1, 1, 1], code!(|it| {
        let [a] = it.handles(|client| Group::<u32>::new(client, PATH)).await?;
        let _first = a.join("first", &0).await?;
        it.time(try_join_all((0..100).map(async |n| a.join(&n.to_string(), &0).await))).await?;
    })),
    ("100 items", [3, 2, 2], code!(|it| {
        let [queue] = it.handles(|client| Queue::<u32>::new(client, PATH)).await?;
        try_join_all((0..=100).map(|_| queue.put(&0))).await?;
        queue.take().await?.done().await?;
        it.time(try_join_all((0..100).map(async |_| queue.take().await?.done().await))).await?;
    })),
    ("login: lock, new path", [3, 3, 2], code!(|it| {
        it.time(Lock::new(&it.logged_in().await?, PATH).acquire()).await?;
    })),
    ("login: lock, further key", [2, 2, 1], code!(|it| {
        let a = it.logged_in().await?;
        let _first = key(&a, 0).acquire().await?;
        advance(2_000).await;
        it.time(key(&a, 1).acquire()).await?;
    })),
    ("login: semaphore, new path", [4, 3, 2], code!(|it| {
        it.time(Semaphore::new(&it.logged_in().await?, PATH, 1).acquire()).await?;
    })),
    ("login: queue, put", [2, 2, 1], code!(|it| {
        let queue = Queue::<u32>::new(&it.logged_in().await?, PATH);
        queue.put(&0).await?;
        advance(2_000).await;
        it.time(queue.put(&0)).await?;
    })),
    ("cache of 2,000 znodes", [8, 0, 0], code!(|it| {
        let [a] = it.handles(Client::clone).await?;
        create_children(&a, 2_000).await?;
        it.time(async { Cache::new(&a, PATH).await.map(drop) })
            .await?;
    })),
];
