//! A lock that is shared with Curator or kazoo stays exclusive while our waiters time out.
//!
//! A waiter whose time is up takes the lock if it proves to be first. The third-party contenders
//! also give up at times, so a waiter's predecessor can vanish while another contender holds the lock.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use quorate_recipes::{Client, CreateMode, Error, Layout, Lock};
use quorate_system_tests::foreign::{self, Curator, Foreigner, on_both_servers};
use quorate_testkit::{soon, until};
use tokio::join;
use tokio::time::sleep;

const PATH: &str = "/overloaded";
/// Serving all of them once takes several times the longest timeout.
const WAITERS: usize = 12;
const MAX_TIMEOUT_MILLIS: u64 = 80;
/// The time for which a holder works.
const WORK: Duration = Duration::from_millis(20);
/// A test ends after this many grants to each library, and ten times as many timeouts.
const GRANTS: u32 = 20;

#[tokio::test]
async fn lock_shared_with_curator_stays_exclusive_while_waiters_time_out() {
    let curator = Curator::compile("CuratorLock");
    let test = async |client, other| overload(client, Layout::Curator, other).await;
    Box::pin(on_both_servers(|| curator.command(), PATH, test)).await;
}

#[tokio::test]
async fn lock_shared_with_kazoo_stays_exclusive_while_waiters_time_out() {
    let test = async |client, other| overload(client, Layout::Kazoo, other).await;
    Box::pin(on_both_servers(
        || foreign::python("kazoo_lock.py"),
        PATH,
        test,
    ))
    .await;
}

#[tokio::test]
#[should_panic(expected = "two holders")]
async fn detector_reports_a_contender_on_another_path() {
    let test = async |client, other| overload(client, Layout::Kazoo, other).await;
    Box::pin(on_both_servers(
        || foreign::python("kazoo_lock.py"),
        "/other",
        test,
    ))
    .await;
}

async fn overload(client: Client, layout: Layout, mut other: Foreigner) {
    // kazoo expects a parent that is never deleted.
    let created = client.create(PATH, "", CreateMode::Persistent).await;
    created.unwrap();
    let lock = Lock::new(&client, PATH).layout(layout);
    let arena = Arena::default();
    let ours = join_all((0..WAITERS).map(|_| arena.contend(&lock)));
    let theirs = arena.contend_through(&mut other);
    soon("enough grants and timeouts", async { join!(ours, theirs) }).await;

    let is_empty = async || client.get_children(PATH).await.unwrap().is_empty();
    until("an empty queue", is_empty).await;
}

/// The state that all contenders share.
#[derive(Default)]
struct Arena {
    holder: Cell<Option<&'static str>>,
    our_grants: Cell<u32>,
    their_grants: Cell<u32>,
    timeouts: Cell<u32>,
}

impl Arena {
    fn is_over(&self) -> bool {
        self.our_grants.get() >= GRANTS
            && self.their_grants.get() >= GRANTS
            && self.timeouts.get() >= 10 * GRANTS
    }

    async fn contend(&self, lock: &Lock) {
        while !self.is_over() {
            let timeout = Duration::from_millis(fastrand::u64(1..=MAX_TIMEOUT_MILLIS));
            match lock.acquire_timeout(timeout).await {
                Ok(guard) => {
                    self.hold("our library").await;
                    increment(&self.our_grants);
                    guard.release().await.unwrap();
                }
                Err(Error::TimedOut { .. }) => increment(&self.timeouts),
                Err(error) => panic!("failed to acquire the lock: {error}"),
            }
        }
    }

    async fn contend_through(&self, other: &mut Foreigner) {
        while !self.is_over() {
            let attempt = fastrand::choice(["acquire 0", "try 0"]).unwrap();
            let outcome = other.ask(attempt).await;
            if outcome == "busy 0" {
                continue;
            }
            assert_eq!(outcome, "held 0");
            self.hold("the other library").await;
            increment(&self.their_grants);
            assert_eq!(other.ask("release 0").await, "released 0");
        }
    }

    async fn hold(&self, name: &'static str) {
        if let Some(other) = self.holder.replace(Some(name)) {
            panic!("two holders: {other} and {name}");
        }
        sleep(WORK).await;
        self.holder.set(None);
    }
}

fn increment(count: &Cell<u32>) {
    count.set(count.get() + 1);
}
