//! Randomized use of our recipes together with Curator's and kazoo's on the same paths, with pauses
//! in which the servers delete empty containers.
//!
//! `QUORATE_FOREIGN_SECONDS` sets the duration, and `QUORATE_TEST_SEED` the random seed.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use quorate_recipes::{
    Client, Counter, DoubleBarrier, Election, Encoding, Group, Layout, Queue, RwLock, Semaphore,
};
use quorate_system_tests::foreign::{self, Curator, Participant};
use quorate_testkit::{soon, until};
use tokio::join;
use tokio::time::{Instant, sleep, timeout};

const PATH: &str = "/used";
/// The maximum number of items in the queue.
const MOST_ITEMS: i32 = 10;
/// Shorter than the timeout of `until`, whose failure message has less detail.
const PATIENCE: Duration = Duration::from_secs(50);
/// Permits of the semaphore, and members of the double barrier.
const PERMITS: usize = 2;
const MEMBERS: usize = 2;

#[tokio::test(flavor = "multi_thread")]
async fn kazoo() {
    let program = || {
        let mut program = foreign::python("kazoo_recipes.py");
        program.env("QUORATE_SESSION_SECONDS", "40");
        program
    };
    Box::pin(use_recipes(Layout::Kazoo, program)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn curator() {
    let program = Curator::compile("CuratorRecipes");
    Box::pin(use_recipes(Layout::Curator, || program.command())).await;
}

async fn use_recipes(layout: Layout, program: impl Fn() -> Command) {
    let seconds = quorate_testkit::env_number("QUORATE_FOREIGN_SECONDS").unwrap_or(20);
    let seed = quorate_testkit::seed();
    println!("QUORATE_FOREIGN_SECONDS={seconds}, {layout:?}");
    foreign::on_both_servers(program, PATH, async |client, foreigner| {
        // Each of the two servers gets half of the time.
        let end = Instant::now() + Duration::from_secs(seconds) / 2;
        let usage = Usage {
            client,
            layout,
            end,
        };
        let mut rng = Rng::with_seed(seed);
        let [
            reader,
            holder,
            leader,
            adder,
            member,
            guest,
            producer,
            consumer,
        ] = foreigner.participants();
        join!(
            usage.read_and_write(reader, rng.fork()),
            usage.share_permits(holder, rng.fork()),
            usage.lead(leader, rng.fork()),
            usage.count(adder, rng.fork()),
            usage.gather(member, rng.fork()),
            usage.meet(guest, rng.fork()),
            usage.hand_over([producer, consumer], rng.fork()),
        );
    })
    .await;
}

struct Usage {
    client: Client,
    layout: Layout,
    end: Instant,
}

/// The commands with which a third-party client acquires and releases, and its responses.
struct Verbs {
    begin: [&'static str; 2],
    end: [&'static str; 2],
    alone: bool,
}

const fn verbs(begin: [&'static str; 2], end: [&'static str; 2], alone: bool) -> Verbs {
    Verbs { begin, end, alone }
}

/// The current holders, and whether each is exclusive.
struct Room {
    most: usize,
    inside: Mutex<Vec<(&'static str, bool)>>,
}

impl Room {
    fn of(most: usize) -> Self {
        let inside = Mutex::default();
        Room { most, inside }
    }

    /// Records a holder for a short time. A third-party client counts as a holder from its response
    /// until it is sent the release command.
    async fn stay(&self, who: &'static str, alone: bool, rng: &mut Rng) {
        let change = |change: &dyn Fn(&mut Vec<_>)| {
            let mut inside = self.inside.lock().unwrap_or_else(PoisonError::into_inner);
            change(&mut inside);
            let is_right = inside.len() <= self.most
                && (inside.len() < 2 || !inside.iter().any(|(_, alone)| *alone));
            assert!(is_right, "at once: {inside:?}");
        };
        change(&|inside| inside.push((who, alone)));
        sleep(Duration::from_millis(rng.u64(..100))).await;
        change(&|inside| {
            let at = inside.iter().position(|one| *one == (who, alone));
            inside.swap_remove(at.expect("it was there"));
        });
    }
}

/// For each item, the number of puts minus the number of takes.
#[derive(Default)]
struct Left(Mutex<BTreeMap<String, i32>>);

impl Left {
    fn add(&self, item: &str, number: i32) {
        let mut items = self.0.lock().unwrap();
        *items.entry(item.into()).or_default() += number;
        items.retain(|_, number| *number != 0);
    }

    fn items(&self) -> BTreeMap<String, i32> {
        self.0.lock().unwrap().clone()
    }
}

impl Usage {
    fn goes_on(&self) -> bool {
        Instant::now() < self.end
    }

    /// Sleeps, often long enough for the servers to delete empty containers.
    async fn pause(&self, rng: &mut Rng) {
        let longest = if rng.bool() { 2_500 } else { 50 };
        sleep(Duration::from_millis(rng.u64(..longest))).await;
    }

    /// Has a third-party client acquire and release repeatedly.
    async fn they_hold(&self, mut they: Participant, room: &Room, all: &[Verbs], mut rng: Rng) {
        while self.goes_on() {
            let verbs = &all[rng.usize(..all.len())];
            assert_eq!(they.ask(verbs.begin[0]).await, verbs.begin[1]);
            room.stay("theirs", verbs.alone, &mut rng).await;
            assert_eq!(they.ask(verbs.end[0]).await, verbs.end[1]);
            self.pause(&mut rng).await;
        }
    }

    async fn read_and_write(&self, they: Participant, mut rng: Rng) {
        let room = Room::of(usize::MAX);
        let we = async |mut rng: Rng| {
            let lock = RwLock::new(&self.client, format!("{PATH}/rwlock")).layout(self.layout);
            while self.goes_on() {
                if rng.bool() {
                    let guard = soon("a write lock", lock.write()).await.unwrap();
                    room.stay("ours", true, &mut rng).await;
                    guard.release().await.unwrap();
                } else {
                    let guard = soon("a read lock", lock.read()).await.unwrap();
                    room.stay("ours", false, &mut rng).await;
                    guard.release().await.unwrap();
                }
                self.pause(&mut rng).await;
            }
        };
        let verbs = [
            verbs(["read", "held"], ["unread", "released"], false),
            verbs(["write", "held"], ["unwrite", "released"], true),
        ];
        join!(
            we(rng.fork()),
            we(rng.fork()),
            self.they_hold(they, &room, &verbs, rng.fork())
        );
    }

    async fn share_permits(&self, they: Participant, mut rng: Rng) {
        let room = Room::of(PERMITS);
        let we = async |mut rng: Rng| {
            let path = format!("{PATH}/semaphore");
            let semaphore = Semaphore::new(&self.client, path, PERMITS).layout(self.layout);
            while self.goes_on() {
                let permit = soon("a permit", semaphore.acquire()).await.unwrap();
                room.stay("ours", false, &mut rng).await;
                permit.release().await.unwrap();
                self.pause(&mut rng).await;
            }
        };
        let verbs = [verbs(["permit", "held"], ["unpermit", "released"], false)];
        join!(
            we(rng.fork()),
            we(rng.fork()),
            self.they_hold(they, &room, &verbs, rng.fork())
        );
    }

    async fn lead(&self, they: Participant, mut rng: Rng) {
        let room = Room::of(1);
        let we = async |mut rng: Rng| {
            let election = Election::new(&self.client, format!("{PATH}/election"));
            let election = election.layout(self.layout);
            while self.goes_on() {
                let leadership = soon("leadership", election.campaign()).await.unwrap();
                room.stay("ours", true, &mut rng).await;
                leadership.release().await.unwrap();
                self.pause(&mut rng).await;
            }
        };
        let verbs = [verbs(["lead", "leading"], ["resign", "resigned"], true)];
        join!(
            we(rng.fork()),
            self.they_hold(they, &room, &verbs, rng.fork())
        );
    }

    /// Both libraries increment a counter, and no update is lost.
    async fn count(&self, mut they: Participant, mut rng: Rng) {
        let counter = Counter::new(&self.client, format!("{PATH}/counter"));
        let counter = match self.layout {
            Layout::Kazoo => counter.encoding(Encoding::Text),
            _ => counter,
        };
        let we = async |mut rng: Rng| {
            let mut sum = 0;
            while self.goes_on() {
                let number = rng.i64(-5..5);
                soon("a sum", counter.add(number)).await.unwrap();
                sum += number;
                self.pause(&mut rng).await;
            }
            sum
        };
        let mut theirs = async |mut rng: Rng| {
            let mut sum = 0;
            while self.goes_on() {
                let told = they.ask("add").await;
                assert!(told.starts_with("sum "), "{told}");
                // The third-party client adds a fixed amount.
                sum += 3;
                self.pause(&mut rng).await;
            }
            sum
        };
        let (ours, theirs) = join!(we(rng.fork()), theirs(rng.fork()));
        assert_eq!(counter.get().await.unwrap(), ours + theirs);
    }

    async fn gather(&self, mut they: Participant, mut rng: Rng) {
        let group = Group::<String>::new(&self.client, format!("{PATH}/group"));
        let group = group.layout(self.layout);
        let are = async |number: usize| {
            let are_there = async || group.ids().await.unwrap().len() == number;
            let gathered = timeout(PATIENCE, until("the members", are_there)).await;
            let ids = group.ids().await.unwrap();
            assert!(gathered.is_ok(), "expected {number} members: {ids:?}");
        };
        while self.goes_on() {
            let ours = if rng.bool() {
                Some(group.join("ours", &"here".to_owned()).await.unwrap())
            } else {
                None
            };
            assert_eq!(they.ask("join").await, "joined");
            are(1 + usize::from(ours.is_some())).await;
            assert_eq!(they.ask("part").await, "left");
            are(usize::from(ours.is_some())).await;
            if let Some(ours) = ours {
                let _ = ours.leave().await.unwrap();
            }
            self.pause(&mut rng).await;
        }
    }

    async fn meet(&self, mut they: Participant, mut rng: Rng) {
        let path = format!("{PATH}/double_barrier");
        let barrier = DoubleBarrier::new(&self.client, path, MEMBERS).layout(self.layout);
        for step in (0..).take_while(|_| self.goes_on()) {
            let (mut first, mut second) = (rng.fork(), rng.fork());
            let we = async {
                self.pause(&mut first).await;
                let inside = soon("the entrance", barrier.enter(step)).await.unwrap();
                self.pause(&mut first).await;
                let _ = soon("the exit", inside.leave()).await.unwrap();
            };
            let they = async {
                self.pause(&mut second).await;
                assert_eq!(they.ask("enter").await, "inside");
                self.pause(&mut second).await;
                assert_eq!(they.ask("leave").await, "outside");
            };
            join!(we, they);
        }
    }

    /// Lists the subtree at a path.
    async fn below(&self, path: &str) -> Vec<String> {
        let (mut found, mut left) = (Vec::new(), vec![path.to_owned()]);
        while let Some(path) = left.pop() {
            let names = self.client.get_children(&path).await.unwrap_or_default();
            left.extend(names.iter().map(|name| format!("{path}/{name}")));
            found.push(path);
        }
        found
    }

    /// Both libraries put and take items, and each item is taken exactly once.
    async fn hand_over(&self, [mut producer, mut consumer]: [Participant; 2], mut rng: Rng) {
        let path = format!("{PATH}/queue");
        let queue = Queue::<String>::new(&self.client, &path).layout(self.layout);
        let left = Left::default();
        let we_put = async |mut rng: Rng| {
            while self.goes_on() {
                self.room_for_an_item(&left).await;
                let item = format!("ours-{}", rng.u32(..));
                queue.put(&item).await.unwrap();
                left.add(&item, 1);
                self.pause(&mut rng).await;
            }
        };
        let mut they_put = async |mut rng: Rng| {
            while self.goes_on() {
                self.room_for_an_item(&left).await;
                assert_eq!(producer.ask("put").await, "put");
                left.add("theirs-6", 1);
                self.pause(&mut rng).await;
            }
        };
        let we_take = async |mut rng: Rng| {
            while self.goes_on() {
                let longest = Duration::from_millis(rng.u64(..1_000));
                if let Ok(item) = timeout(longest, queue.take()).await {
                    let item = item.unwrap();
                    let payload = item.payload().clone();
                    self.pause(&mut rng).await;
                    item.done().await.unwrap();
                    left.add(&payload, -1);
                }
                self.pause(&mut rng).await;
            }
        };
        let they_take = async {
            consumer.tell("take").await;
            loop {
                let told = consumer.told().await;
                if let Some(item) = told.strip_prefix("took ") {
                    left.add(item, -1);
                    // A kazoo consumer takes one item at a time.
                    if self.layout == Layout::Kazoo {
                        consumer.tell("take").await;
                    }
                }
            }
        };
        let all = async {
            join!(
                we_put(rng.fork()),
                they_put(rng.fork()),
                we_take(rng.fork())
            );
            // A take that timed out may have claimed an item for a moment. Curator retries such an
            // item only when the items change.
            let is_unclaimed = async || queue.claimed().await.unwrap().is_empty();
            until("no claims", is_unclaimed).await;
            let last = "ours-last".to_owned();
            queue.put(&last).await.unwrap();
            left.add(&last, 1);
            self.all_are_taken(&path, &left).await;
        };
        tokio::select! {
            () = all => {}
            () = they_take => {}
        }
    }

    /// Applies backpressure to producers, because consumers are slower on a busy machine.
    async fn room_for_an_item(&self, left: &Left) {
        while self.goes_on() && left.items().values().sum::<i32>() > MOST_ITEMS {
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until each item was taken as often as it was put.
    async fn all_are_taken(&self, path: &str, left: &Left) {
        let is_empty = async || left.items().is_empty();
        let emptied = timeout(PATIENCE, until("an empty queue", is_empty)).await;
        let left = left.items();
        assert!(
            emptied.is_ok(),
            "put and not taken: {left:?}\n{:#?}",
            self.below(path).await
        );
    }
}
