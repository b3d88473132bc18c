//! Mutual exclusion under random faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use fastrand::Rng;
use futures::future::{join_all, poll_fn};
use quorate_recipes::{Client, Error, FencingToken, Guard};
use quorate_testkit::relay::Relay;
use quorate_testkit::{PATIENCE, scaled, seed, soon, spawn, until};
use tokio::sync::Barrier;
use tokio::time::{Instant, sleep, timeout};

use crate::history::History;
use crate::support::{LONG, Servers, connect, lock, no_orphans, unless_busy};

const CONTENDERS: usize = 8;
const TICK: Duration = Duration::from_millis(50);
const SESSION: Duration = Duration::from_millis(500);

/// Contenders acquire, time out, are killed and are partitioned, while the server restarts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lock_is_exclusive_under_random_faults() {
    let mut rng = Rng::with_seed(seed());
    let mut server = Servers::start_restartable(TICK).await;
    let (history, progress) = (History::default(), Arc::<Progress>::default());
    let contenders = [(); CONTENDERS].map(|()| {
        let contender = Contender {
            rng: rng.fork(),
            relay: Relay::to(server.address()),
            history: history.clone(),
            progress: Arc::clone(&progress),
        };
        spawn(contender.run())
    });
    until("a grant", async || history.len() > 0).await;
    let end = Instant::now() + Duration::from_secs(scaled(3, 8));
    while Instant::now() < end {
        sleep(Duration::from_millis(rng.u64(500..2500))).await;
        Box::pin(server.restart()).await;
    }
    let grants = (history.len() + CONTENDERS).max(5 * CONTENDERS);
    until("grants after the restarts", async || {
        history.len() >= grants
    })
    .await;
    until("a partition", async || {
        progress.partitions.load(Relaxed) > 0
    })
    .await;
    until("a crash", async || progress.crashes.load(Relaxed) > 0).await;
    progress.is_over.store(true, Relaxed);
    for contender in contenders {
        soon("the end of a contender", contender).await.unwrap();
    }
    eprintln!("{} grants, {progress:?}", history.len());
    history.check().unwrap();
    // The znodes of killed or partitioned contenders expire with their sessions.
    no_orphans(&server.client(LONG).await).await;
}

/// The faults that holders have suffered, and whether the contenders must stop.
#[derive(Debug, Default)]
struct Progress {
    /// The number of holders that have lost the lock while partitioned.
    partitions: AtomicUsize,
    crashes: AtomicUsize,
    is_over: AtomicBool,
}

struct Contender {
    rng: Rng,
    relay: Relay,
    history: History,
    progress: Arc<Progress>,
}

impl Contender {
    /// Runs one client after another.
    async fn run(mut self) {
        while !self.progress.is_over.load(Relaxed) {
            self.relay.heal();
            let client = connect(self.relay.address(), SESSION).await;
            self.live(&client).await;
        }
        self.relay.heal();
    }

    /// Contends until the session is over.
    async fn live(&mut self, client: &Client) {
        while !self.progress.is_over.load(Relaxed) {
            let limit = Duration::from_millis(self.rng.u64(1..400));
            let acquired = match self.rng.u32(..4) {
                0 => lock(client).acquire_timeout(limit).await.map(Some),
                1 => unless_busy(lock(client).try_acquire().await),
                2 => polled(self.rng.usize(1..20), lock(client).acquire()).await,
                _ => lock(client).acquire().await.map(Some),
            };
            match acquired {
                Ok(Some(guard)) => {
                    if !self.hold(client, guard).await {
                        return;
                    }
                }
                Ok(None) | Err(Error::TimedOut { .. }) => {}
                Err(error) if error.is_session_over() => return,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Works for a random time, possibly partitioned, and records how long the guard was valid.
    async fn work(&mut self, guard: &Guard) {
        let (token, from) = (guard.fencing_token(), Instant::now());
        let mut work = Duration::from_millis(self.rng.u64(..20));
        let is_partitioned = self.rng.u32(..12) == 0 || self.progress.partitions.load(Relaxed) == 0;
        if is_partitioned {
            // The connection breaks, and the work may outlast the session.
            if self.rng.bool() {
                self.relay.cut();
            } else {
                self.relay.freeze();
            }
            work = SESSION.mul_f64(self.rng.f64() * 2.5);
        }
        let mut until = from;
        while until < from + work {
            let now = Instant::now();
            if guard.state().is_lost() {
                let partitions = &self.progress.partitions;
                partitions.fetch_add(usize::from(is_partitioned), Relaxed);
                break;
            }
            // The guard was valid at `now`.
            until = now;
            let _ = timeout(Duration::from_millis(1), guard.lost()).await;
        }
        self.history.record(token, from, until);
    }

    /// Holds the lock for a while, then releases it in a random way. Returns `false` if the client
    /// has ended.
    async fn hold(&mut self, client: &Client, guard: Guard) -> bool {
        self.work(&guard).await;
        let must_crash = self.progress.crashes.load(Relaxed) == 0 && !guard.state().is_lost();
        match if must_crash { 0 } else { self.rng.u32(..24) } {
            // Simulate a crash: the session is left to expire.
            0 => {
                let _ = client.detach().await;
                self.progress.crashes.fetch_add(1, Relaxed);
                return false;
            }
            1..8 => drop(guard),
            _ => {
                let released = spawn(guard.release());
                self.relay.heal();
                match soon("release", released).await.unwrap() {
                    Ok(()) | Err(Error::Lost { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        }
        self.relay.heal();
        true
    }
}

/// Polls a future `polls` times, then drops it.
async fn polled<T>(
    polls: usize,
    future: impl Future<Output = Result<T, Error>>,
) -> Result<Option<T>, Error> {
    let mut future = std::pin::pin!(future);
    let mut left = polls;
    let polled = poll_fn(|cx| match left.checked_sub(1) {
        None => std::task::Poll::Ready(Ok(None)),
        Some(rest) => {
            left = rest;
            future.as_mut().poll(cx).map_ok(Some)
        }
    });
    timeout(SESSION, polled).await.unwrap_or(Ok(None))
}

/// The history check detects overlapping grants.
#[tokio::test(flavor = "multi_thread")]
async fn history_check_detects_overlapping_grants() {
    let server = Servers::start(Duration::from_secs(2)).await;
    let clients = join_all((0..4).map(|_| server.client(LONG))).await;
    // Without the lock, all are inside together.
    let together = Barrier::new(clients.len());
    for bypassed in [false, true] {
        let history = History::default();
        join_all(clients.iter().map(|client| {
            let (history, together) = (history.clone(), &together);
            async move {
                for _ in 0..5 {
                    let guard = lock(client).acquire().await.unwrap();
                    let token = guard.fencing_token();
                    let guard = (!bypassed).then_some(guard);
                    let from = Instant::now();
                    if bypassed {
                        together.wait().await;
                    }
                    sleep(Duration::from_millis(5)).await;
                    history.record(token, from, Instant::now());
                    drop(guard);
                }
            }
        }))
        .await;
        assert_eq!(history.check().is_err(), bypassed, "{:?}", history.check());
    }
}

/// The history check detects tokens that do not increase.
#[tokio::test]
async fn history_check_detects_non_increasing_tokens() {
    let server = Servers::start(Duration::from_secs(2)).await;
    let client = server.client(LONG).await;
    let mut tokens: Vec<FencingToken> = Vec::new();
    for _ in 0..2 {
        let guard = lock(&client).acquire().await.unwrap();
        tokens.push(guard.fencing_token());
        guard.release().await.unwrap();
    }
    let now = Instant::now();
    let record = |order: [usize; 2]| {
        let history = History::default();
        history.record(tokens[order[0]], now, now);
        history.record(tokens[order[1]], now + PATIENCE, now + PATIENCE);
        history.check()
    };
    assert_eq!(record([0, 1]), Ok(()));
    assert!(record([1, 0]).is_err());
    assert!(record([1, 1]).is_err());
}
