//! In generated mixtures of running recipes, the shell and the console show the same true cards.

use std::any::Any;
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;
use quorate_client::Client;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{
    Barrier, DelayQueue, DoubleBarrier, Election, Group, Instance, Job, Layout, Lock, NameService,
    Partitioner, PriorityQueue, Queue, RwLock, Semaphore, SimpleLock,
};
use quorate_testkit::{PATIENCE, scaled, seed};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Cli;

/// A card: its path and kind, and the numbers of its holders, waiters or items, and idle consumers.
type Card = (String, String, [u64; 3]);

/// Names that look like those of other recipes' znodes.
const NAMES: [&str; 10] = [
    "plain",
    "a b",
    "名",
    "locks",
    "tasks",
    "ready",
    "last_run",
    "lease_holder",
    "entries",
    "0123456789abcdef0123456789abcdef",
];

/// Recipes in some state, and the cards that describe them.
struct Mixture {
    client: Client,
    rng: Rng,
    cards: BTreeSet<Card>,
    held: Vec<Box<dyn Any>>,
    waiting: JoinSet<()>,
}

impl Mixture {
    fn expect(&mut self, path: &str, kind: &str, counts: [u64; 3]) {
        self.cards
            .insert((path.to_owned(), kind.to_owned(), counts));
    }

    fn hold<T: 'static>(&mut self, acquired: quorate_recipes::Result<T>) {
        self.held.push(Box::new(acquired.unwrap()));
    }

    /// Starts up to two calls that never return, and returns their number.
    fn wait<F: Future<Output: Send> + Send + 'static>(&mut self, call: impl Fn() -> F) -> u64 {
        let count = self.rng.u64(..3);
        for _ in 0..count {
            self.waiting.spawn(futures::FutureExt::map(call(), drop));
        }
        count
    }

    async fn add(&mut self, path: &str) {
        let layout = self.rng.choice([Layout::Curator, Layout::Kazoo]).unwrap();
        match self.rng.u8(..12) {
            kind @ 0..4 => self.add_exclusion(kind, path, layout).await,
            4 | 5 => self.add_queue(path, layout).await,
            6 | 7 => self.add_double_barrier(path, layout).await,
            8 | 9 => self.add_ephemerals(path, layout).await,
            _ => self.add_service(path).await,
        }
    }

    async fn add_exclusion(&mut self, kind: u8, path: &str, layout: Layout) {
        let client = self.client.clone();
        let (kind, holders, waiters) = match kind {
            0 => {
                let lock = Lock::new(&client, path).layout(layout);
                self.hold(lock.acquire().await);
                (
                    "Lock",
                    1,
                    self.wait(|| call(&lock, async |it| it.acquire().await)),
                )
            }
            1 => {
                let lock = RwLock::new(&client, path).layout(layout);
                self.hold(lock.read().await);
                self.hold(lock.read().await);
                let writers = self.wait(|| call(&lock, async |it| it.write().await));
                ("Read/write lock", 2, writers)
            }
            2 => {
                let semaphore = Semaphore::new(&client, path, 1).layout(layout);
                self.hold(semaphore.acquire().await);
                let waiters = self.wait(|| call(&semaphore, async |it| it.acquire().await));
                ("Semaphore", 1, waiters)
            }
            _ => {
                let election = Election::new(&client, path).layout(layout);
                self.hold(election.campaign().await);
                let standbys = self.wait(|| call(&election, async |it| it.campaign().await));
                // kazoo's election is its lock.
                let kind = if layout == Layout::Kazoo {
                    "Lock"
                } else {
                    "Election"
                };
                (kind, 1, standbys)
            }
        };
        self.expect(path, kind, [holders, waiters, 0]);
    }

    async fn add_queue(&mut self, path: &str, layout: Layout) {
        let queue = Queue::<u8>::new(&self.client, path).layout(layout);
        let claimed = self.rng.u64(..2);
        if claimed == 1 {
            queue.put(&1).await.unwrap();
            self.hold(queue.take().await);
        }
        let consumers = self.wait(|| call(&queue, async |it| it.take().await));
        if claimed + consumers > 0 {
            self.expect(path, "Queue", [0, claimed, consumers]);
        }
    }

    async fn add_double_barrier(&mut self, path: &str, layout: Layout) {
        let barrier = DoubleBarrier::new(&self.client, path, 2).layout(layout);
        if self.rng.bool() {
            let waiter = call(&barrier, async |it| it.enter(0).await);
            self.waiting.spawn(async move { drop(waiter.await) });
            return self.expect(path, "Double barrier", [0, 1, 0]);
        }
        let (first, second) = tokio::join!(barrier.enter(0), barrier.enter(0));
        self.hold(first);
        if self.rng.bool() {
            self.hold(second);
        } else {
            self.waiting
                .spawn(async move { drop(second.unwrap().leave().await) });
        }
        self.expect(path, "Double barrier", [2, 0, 0]);
    }

    async fn add_ephemerals(&mut self, path: &str, layout: Layout) {
        let (client, mut names) = (self.client.clone(), NAMES);
        self.rng.shuffle(&mut names);
        let (owned, foreign) = (
            &names[..self.rng.usize(1..4)],
            &names[4..self.rng.usize(4..7)],
        );
        for name in owned {
            let child = format!("{path}/{name}");
            match self.rng.u8(..3) {
                0 => self.hold(
                    Group::new(&client, path)
                        .layout(layout)
                        .join(name, &1)
                        .await,
                ),
                1 => self.hold(SimpleLock::new(&client, child).acquire().await),
                _ => self.hold(Barrier::new(&client, child).close_while_held().await),
            }
        }
        for name in foreign {
            let child = format!("{path}/{name}");
            client.create(&child, "foreign", Persistent).await.unwrap();
        }
        self.expect(path, "Ephemeral znodes", [owned.len() as u64, 0, 0]);
    }

    async fn add_service(&mut self, path: &str) {
        let client = self.client.clone();
        match self.rng.u8(..3) {
            0 => {
                let job = Job::new(&client, path);
                job.run_at(UNIX_EPOCH, async |_| ()).await.unwrap();
                self.expect(path, "Job", [0, 0, 0]);
            }
            1 => {
                self.hold(Partitioner::new(&client, path, ["x", "y"]).join("a").await);
                self.expect(path, "Partitioner", [2, 0, 0]);
            }
            _ => {
                let instance = Instance::named("web");
                self.hold(NameService::new(&client, path).register(&instance).await);
                self.expect(&format!("{path}/web"), "Service", [1, 0, 0]);
            }
        }
    }
}

/// Calls a recipe through a handle of its own.
fn call<R: Clone, F: Future>(recipe: &R, call: impl FnOnce(R) -> F) -> F {
    call(recipe.clone())
}

fn cards(json: &Value, counts: [&str; 3]) -> BTreeSet<Card> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let card = |it: &Value| {
        let counts = counts.map(|name| it[name].as_u64().unwrap());
        (text(&it["path"]), text(&it["kind"]), counts)
    };
    json["recipes"]
        .as_array()
        .unwrap()
        .iter()
        .map(card)
        .collect()
}

async fn start_with_console() -> Cli {
    Cli::start_with(|config| {
        config.admin_enabled = true;
        config.admin_port = Some(0);
        config.admin_console_enabled = true;
        // The digest of `super:test`.
        config.super_digest = Some(quorate_server::config::Secret::new(
            "super:D/InIHSb7yEEbrWz8b9l71RjZJU=",
        ));
    })
    .await
}

async fn console(cli: &Cli, path: &str) -> Value {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let address = cli.server.admin_addr().unwrap();
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = format!(
        "GET /console/data/recipes?path={path} HTTP/1.0\r\nHost: localhost\r\n\
         Authorization: digest super:test\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    serde_json::from_str(body).unwrap_or_else(|_| panic!("{response}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn shell_and_console_show_the_same_true_cards() {
    let cli = start_with_console().await;
    let mut mixture = Mixture {
        client: cli.client().await,
        rng: Rng::with_seed(seed()),
        cards: BTreeSet::new(),
        held: Vec::new(),
        waiting: JoinSet::new(),
    };
    for round in 0..scaled(2, 10) {
        let root = format!("/{round}");
        for number in 0..120 {
            let name = mixture.rng.choice(NAMES).unwrap();
            Box::pin(mixture.add(&format!("{root}/{number}/{name}"))).await;
        }
        let (expected, deadline) = (
            std::mem::take(&mut mixture.cards),
            Instant::now() + PATIENCE,
        );
        // The waiters arrive in the background.
        loop {
            let shell = cli.json(&["recipe", &root]).await;
            let shell = cards(&shell, ["holder_count", "waiting_count", "consumer_count"]);
            let page = cards(&console(&cli, &root).await, ["holding", "waiting", "idle"]);
            if shell == expected && page == expected {
                break;
            }
            let wrong = [shell, page].map(|shown| &shown ^ &expected);
            assert!(Instant::now() < deadline, "{wrong:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn item_shows_its_due_time_priority_and_consumer() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let due = UNIX_EPOCH + Duration::from_secs(4_000_000_000);
    DelayQueue::new(&client, "/late")
        .put_at(&1_u8, due)
        .await
        .unwrap();
    assert!(
        cli.ok(&["recipe", "/late"])
            .await
            .contains(" 2096-10-02T07:06:40Z ")
    );
    for (layout, priority) in [(Layout::Curator, -7), (Layout::Kazoo, 7)] {
        let path = format!("/{layout:?}");
        let queue = PriorityQueue::new(&client, &path)
            .layout(layout)
            .data("mailer");
        queue.put(&1_u8, priority).await.unwrap();
        let _item = queue.take().await.unwrap();
        let item = &cli.json(&["recipe", &path]).await["waiting"][0];
        assert!(
            item["priority"] == priority && item["consumer"] == "mailer",
            "{item}"
        );
    }
}
