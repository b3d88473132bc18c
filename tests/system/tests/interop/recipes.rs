//! Our recipes share a path with Curator's and kazoo's, on Apache ZooKeeper and on our server.
//! Their locks and ours are mutually exclusive and share one wait queue.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::assert_matches;
use std::process::Command;
use std::time::Duration;

use quorate_recipes::{
    Barrier, Client, Counter, DelayQueue, DoubleBarrier, Election, Encoding, Error, Group, Guard,
    Instance, Layout, Lease, Lock, NameService, PriorityQueue, Queue, RwLock, Semaphore,
};
use quorate_system_tests::foreign::{self, Curator, Foreigner};
use quorate_system_tests::queues::consume;
use quorate_testkit::{soon, spawn_with, until};
use tokio::task::JoinHandle;

const PATH: &str = "/shared";
const LOCK: &str = "/locks/shared";

#[tokio::test(flavor = "multi_thread")]
async fn lock_interoperates_with_kazoo() {
    let program = || foreign::python("kazoo_lock.py");
    on_both_servers(Layout::Kazoo, program, LOCK, Test::the_lock).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_interoperates_with_curator() {
    let curator = Curator::compile("CuratorLock");
    on_both_servers(Layout::Curator, || curator.command(), LOCK, Test::the_lock).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recipes_share_their_znodes_with_kazoo() {
    let program = || foreign::python("kazoo_recipes.py");
    on_both_servers(Layout::Kazoo, program, PATH, Test::recipes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recipes_share_their_znodes_with_curator() {
    let curator = Curator::compile("CuratorRecipes");
    on_both_servers(Layout::Curator, || curator.command(), PATH, Test::recipes).await;
}

async fn on_both_servers(
    layout: Layout,
    program: impl Fn() -> Command,
    path: &str,
    steps: impl AsyncFn(Test),
) {
    foreign::on_both_servers(program, path, async |client, foreigner| {
        let test = Test {
            client,
            foreigner,
            layout,
        };
        Box::pin(steps(test)).await;
    })
    .await;
}

struct Test {
    client: Client,
    foreigner: Foreigner,
    layout: Layout,
}

fn at(recipe: &str) -> String {
    format!("{PATH}/{recipe}")
}

impl Test {
    async fn the_lock(mut self) {
        self.each_waits_for_the_other().await;
        self.one_queue_in_the_order_of_arrival().await;
        self.each_lists_the_other().await;
        self.the_other_layout_is_refused().await;
        self.a_killed_foreigner_lets_go().await;
    }

    async fn recipes(mut self) {
        self.readers_and_writers().await;
        self.permits().await;
        self.leaders().await;
        self.barrier().await;
        self.double_barrier().await;
        self.members().await;
        self.counters().await;
        self.queues().await;
        self.again_without_containers().await;
        match self.layout {
            Layout::Kazoo => self.leases().await,
            _ => {
                self.revocation().await;
                self.services().await;
            }
        }
    }

    async fn ask(&mut self, line: &str) -> String {
        self.foreigner.ask(line).await
    }

    async fn children(&self, path: &str, number: usize) {
        foreign::children(&self.client, path, number).await;
    }

    fn lock(&self) -> Lock {
        Lock::new(&self.client, LOCK).layout(self.layout)
    }

    fn acquiring(&self) -> JoinHandle<Result<Guard, Error>> {
        spawn_with!(lock = self.lock(), lock.acquire().await)
    }

    async fn each_waits_for_the_other(&mut self) {
        // Ours first.
        let guard = self.lock().acquire().await.unwrap();
        assert_eq!(self.ask("try 1").await, "busy 1");
        self.foreigner.tell("acquire 1").await;
        self.children(LOCK, 2).await;
        guard.release().await.unwrap();
        assert_eq!(self.foreigner.told().await, "held 1");
        // Theirs first.
        assert_matches!(self.lock().try_acquire().await, Err(Error::Busy { .. }));
        let waiting = self.acquiring();
        self.children(LOCK, 2).await;
        assert!(!waiting.is_finished());
        assert_eq!(self.ask("release 1").await, "released 1");
        let guard = soon("a grant", waiting).await.unwrap().unwrap();
        guard.release().await.unwrap();
    }

    async fn one_queue_in_the_order_of_arrival(&mut self) {
        let mut guard = self.lock().acquire().await.unwrap();
        let mut ours = Vec::new();
        for n in 0..3 {
            self.foreigner.tell(&format!("acquire {n}")).await;
            self.children(LOCK, 2 * n + 2).await;
            ours.push(self.acquiring());
            self.children(LOCK, 2 * n + 3).await;
        }
        for (n, waiting) in ours.into_iter().enumerate() {
            let token = guard.fencing_token();
            guard.release().await.unwrap();
            assert_eq!(self.foreigner.told().await, format!("held {n}"));
            assert!(!waiting.is_finished());
            let released = self.ask(&format!("release {n}")).await;
            assert_eq!(released, format!("released {n}"));
            guard = soon("a grant", waiting).await.unwrap().unwrap();
            assert!(guard.fencing_token() > token);
        }
        guard.release().await.unwrap();
    }

    async fn each_lists_the_other(&mut self) {
        let guard = self.lock().data("ours").acquire().await.unwrap();
        self.foreigner.tell("acquire 1").await;
        self.children(LOCK, 2).await;
        let listed = self.lock().contenders().await.unwrap();
        assert_eq!(listed[0].node, guard.node());
        assert_eq!(listed[0].data, "ours");
        let theirs = self.ask("contenders 0").await;
        match self.layout {
            Layout::Kazoo => {
                assert_eq!(listed[1].data, "kazoo-1");
                assert_eq!(theirs, "contenders ours kazoo-1");
            }
            _ => assert_eq!(
                theirs,
                format!("contenders {} {}", listed[0].node, listed[1].node)
            ),
        }
        guard.release().await.unwrap();
        assert_eq!(self.foreigner.told().await, "held 1");
        assert_eq!(self.ask("release 1").await, "released 1");
    }

    /// Each library ignores znodes with the other's names, so both could hold the lock at once.
    async fn the_other_layout_is_refused(&mut self) {
        assert_eq!(self.ask("try 1").await, "held 1");
        let other = match self.layout {
            Layout::Kazoo => Layout::Curator,
            _ => Layout::Kazoo,
        };
        let refused = self.lock().layout(other).acquire().await.unwrap_err();
        assert_matches!(refused, Error::ForeignChild { .. });
        assert_eq!(self.ask("release 1").await, "released 1");
    }

    async fn a_killed_foreigner_lets_go(&mut self) {
        assert_eq!(self.ask("try 1").await, "held 1");
        let waiting = self.acquiring();
        self.children(LOCK, 2).await;
        self.foreigner.kill().await;
        let guard = soon("a grant", waiting).await.unwrap().unwrap();
        guard.release().await.unwrap();
    }

    async fn readers_and_writers(&mut self) {
        let path = at("rwlock");
        let lock = RwLock::new(&self.client, &path).layout(self.layout);
        // Ours first, in every combination.
        let reading = lock.read().await.unwrap();
        assert_eq!(self.ask("tryread 1").await, "held 1");
        assert_eq!(self.ask("trywrite 2").await, "busy 2");
        assert_eq!(self.ask("unread 1").await, "released 1");
        reading.release().await.unwrap();
        let writing = lock.write().await.unwrap();
        assert_eq!(self.ask("tryread 1").await, "busy 1");
        assert_eq!(self.ask("trywrite 2").await, "busy 2");
        writing.release().await.unwrap();
        // Theirs first.
        assert_eq!(self.ask("read 1").await, "held 1");
        let reading = lock.try_read().await.unwrap();
        reading.release().await.unwrap();
        assert_matches!(lock.try_write().await, Err(Error::Busy { .. }));
        assert_eq!(self.ask("unread 1").await, "released 1");
        assert_eq!(self.ask("write 1").await, "held 1");
        assert_matches!(lock.try_read().await, Err(Error::Busy { .. }));
        assert_matches!(lock.try_write().await, Err(Error::Busy { .. }));
        assert_eq!(self.ask("unwrite 1").await, "released 1");

        // Their writer waits behind our writer, which then downgrades.
        let writing = lock.write().await.unwrap();
        self.foreigner.tell("write 2").await;
        self.children(&path, 2).await;
        let reading = writing.downgrade().await.unwrap();
        assert_matches!(lock.try_read().await, Err(Error::Busy { .. }));
        assert_eq!(self.ask("tryread 1").await, "busy 1");
        reading.release().await.unwrap();
        assert_eq!(self.foreigner.told().await, "held 2");
        // Our reader queues behind their writer.
        let waiting = spawn_with!(lock, lock.read().await.unwrap());
        self.children(&path, 2).await;
        assert!(!waiting.is_finished());
        assert_eq!(self.ask("unwrite 2").await, "released 2");
        let reading = soon("a grant", waiting).await.unwrap();
        reading.release().await.unwrap();
    }

    async fn permits(&mut self) {
        let semaphore = Semaphore::new(&self.client, at("semaphore"), 2).layout(self.layout);
        let ours = semaphore.acquire().await.unwrap();
        assert_eq!(self.ask("permit 1").await, "held 1");
        assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));
        assert_eq!(self.ask("trypermit 2").await, "busy 2");
        assert_eq!(semaphore.holders().await.unwrap().len(), 2);
        // We wait for one of their permits, and vice versa.
        let waiting = spawn_with!(semaphore, semaphore.acquire().await.unwrap());
        assert_eq!(self.ask("unpermit 1").await, "released 1");
        let second = soon("a grant", waiting).await.unwrap();
        self.foreigner.tell("permit 1").await;
        ours.release().await.unwrap();
        assert_eq!(self.foreigner.told().await, "held 1");
        assert_eq!(self.ask("unpermit 1").await, "released 1");
        second.release().await.unwrap();
        let both = semaphore.acquire_many(2).await.unwrap();
        assert_eq!(self.ask("trypermit 2").await, "busy 2");
        both.release().await.unwrap();
    }

    async fn leaders(&mut self) {
        let path = at("election");
        let election = Election::new(&self.client, &path).layout(self.layout);
        let election = election.data("ours");
        let ours = election.campaign().await.unwrap();
        self.foreigner.tell("lead 1").await;
        self.children(&path, 2).await;
        assert_eq!(self.ask("leader 2").await, "leader ours 2");
        let candidates = election.candidates().await.unwrap();
        assert_eq!(candidates[0].data, "ours");
        assert_eq!(candidates[1].data, "foreigner-1");
        ours.release().await.unwrap();
        assert_eq!(self.foreigner.told().await, "leading 1");
        let mut candidacy = election.stand();
        self.children(&path, 2).await;
        assert!(!candidacy.is_leader());
        assert_eq!(
            election.leader().await.unwrap().unwrap().data,
            "foreigner-1"
        );
        assert_eq!(self.ask("resign 1").await, "resigned 1");
        drop(soon("our turn", candidacy.leading()).await.unwrap());
    }

    async fn barrier(&mut self) {
        let barrier = Barrier::new(&self.client, at("barrier"));
        barrier.close().await.unwrap();
        self.foreigner.tell("wait 1").await;
        barrier.open().await.unwrap();
        assert_eq!(self.foreigner.told().await, "passed 1");
        assert_eq!(self.ask("close 1").await, "closed 1");
        let waiting = spawn_with!(barrier, barrier.wait().await);
        assert!(barrier.is_closed().await.unwrap());
        assert_eq!(self.ask("open 1").await, "opened 1");
        soon("a grant", waiting).await.unwrap().unwrap();
    }

    /// Varies which library enters and leaves first, over several rounds.
    async fn double_barrier(&mut self) {
        let path = at("double_barrier");
        let barrier = DoubleBarrier::new(&self.client, &path, 2).layout(self.layout);
        for round in 0..4 {
            let inside = if round % 2 == 0 {
                self.foreigner.tell("enter 1").await;
                self.children(&path, 1).await;
                soon("our turn", barrier.enter(round)).await.unwrap()
            } else {
                let entering = spawn_with!(barrier, barrier.enter(round).await.unwrap());
                self.children(&path, 1).await;
                self.foreigner.tell("enter 1").await;
                soon("our turn", entering).await.unwrap()
            };
            assert_eq!(self.foreigner.told().await, "inside 1");
            let leaving = match round / 2 {
                0 => {
                    self.foreigner.tell("leave 1").await;
                    tokio::spawn(inside.leave())
                }
                _ => {
                    let leaving = tokio::spawn(inside.leave());
                    self.foreigner.tell("leave 1").await;
                    leaving
                }
            };
            assert_eq!(self.foreigner.told().await, "outside 1");
            let _ = soon("our turn", leaving).await.unwrap().unwrap();
            self.children(&path, 0).await;
        }
    }

    async fn members(&mut self) {
        let group = Group::<String>::new(&self.client, at("group")).layout(self.layout);
        let ours = group.join("ours", &"here".to_owned()).await.unwrap();
        assert_eq!(self.ask("join 1").await, "joined 1");
        let mut members = group.watch();
        soon("our turn", async {
            use futures::StreamExt;
            while members.next().await.unwrap().unwrap().len() != 2 {}
        })
        .await;
        let payloads: Vec<_> = group.members().await.unwrap().into_values().collect();
        assert!(payloads.contains(&"theirs".to_owned()), "{payloads:?}");
        let expected = match self.layout {
            Layout::Kazoo => "members here,theirs 1",
            _ => "members foreigner-1=theirs,ours=here 1",
        };
        until("our turn", async || {
            self.foreigner.ask("members 1").await == expected
        })
        .await;
        assert_eq!(self.ask("part 1").await, "left 1");
        let _ = ours.leave().await.unwrap();
        if self.layout == Layout::Kazoo {
            let shallow = Group::<String>::new(&self.client, at("shallow"));
            let shallow = shallow.layout(self.layout).shallow();
            let ours = shallow.join("ours", &String::new()).await.unwrap();
            assert_eq!(self.ask("shallowjoin 1").await, "joined 1");
            assert_eq!(
                self.ask("shallowmembers 1").await,
                "members foreigner-1,ours 1"
            );
            assert_eq!(shallow.ids().await.unwrap().len(), 2);
            let _ = ours.leave().await.unwrap();
        }
    }

    async fn counters(&mut self) {
        let counter = Counter::new(&self.client, at("counter"));
        let counter = match self.layout {
            Layout::Kazoo => counter.encoding(Encoding::Text),
            _ => counter,
        };
        assert_eq!(counter.add(-3).await.unwrap(), -3);
        assert_eq!(self.ask("add 5").await, "sum 2 5");
        assert_eq!(counter.add(1).await.unwrap(), 3);
        // Both libraries store this counter in four bytes.
        let count = Counter::new(&self.client, at("count")).encoding(Encoding::Int);
        count.set(7).await.unwrap();
        assert_eq!(self.ask("count 1").await, "count 7 1");
        assert_eq!(count.get().await.unwrap(), 8);
    }

    async fn queues(&mut self) {
        let queue = Queue::<String>::new(&self.client, at("queue")).layout(self.layout);
        // Our client arrives first, and the queue is empty for a while.
        queue.put(&"first".to_owned()).await.unwrap();
        assert_eq!(consume(&queue).await.unwrap(), "first");
        assert_eq!(self.ask("put 1").await, "put 1");
        queue.put(&"ours".to_owned()).await.unwrap();
        let first = soon("our turn", queue.take()).await.unwrap();
        assert_eq!(first.payload(), "theirs-1");
        // They respect our claim, and take what we have put.
        let mut told = self.ask("take 1").await;
        if told == "taking 1" {
            told = self.foreigner.told().await;
        }
        assert_eq!(told, "took ours");
        first.done().await.unwrap();
        // They delete an item after reporting it, so stopping them too early would leave it behind.
        until("the queue is empty", async || {
            queue.is_empty().await.unwrap()
        })
        .await;
        if self.layout == Layout::Curator {
            assert_eq!(self.ask("untake 1").await, "stopped 1");
        }

        let priority = PriorityQueue::<String>::new(&self.client, at("priority"));
        let priority = priority.layout(self.layout);
        priority.put(&"ours-5".to_owned(), 5).await.unwrap();
        assert_eq!(self.ask("putpriority 3").await, "put 3");
        assert_eq!(self.ask("putpriority 7").await, "put 7");
        for expected in ["theirs-3", "ours-5", "theirs-7"] {
            assert_eq!(
                soon("our turn", consume(&priority)).await.unwrap(),
                expected
            );
        }
        if self.layout == Layout::Curator {
            self.postponed_item().await;
        }
    }

    /// Curator ignores the number of retries that follows the payload.
    async fn postponed_item(&mut self) {
        let queue = DelayQueue::<String>::new(&self.client, at("delay"));
        queue
            .put_after(&"again".to_owned(), Duration::ZERO)
            .await
            .unwrap();
        let item = soon("our turn", queue.take()).await.unwrap();
        item.requeue_after(Duration::from_millis(10)).await.unwrap();
        let mut told = [self.ask("takedelayed 1").await, self.foreigner.told().await];
        told.sort();
        assert_eq!(told, ["taking 1", "took again"]);
        until("the queue is empty", async || {
            queue.is_empty().await.unwrap()
        })
        .await;
        assert_eq!(self.ask("untakedelayed 1").await, "stopped 1");
    }

    /// Their recipe objects keep working on paths that ours created and that were temporarily
    /// empty.
    async fn again_without_containers(&mut self) {
        let queue = Queue::<String>::new(&self.client, at("queue")).layout(self.layout);
        self.foreigner.tell("take 3").await;
        if self.layout == Layout::Curator {
            assert_eq!(self.foreigner.told().await, "taking 3");
        }
        foreign::containers_are_removed(&self.client).await;
        for (begin, begun, end, ended) in [
            ("read 1", "held 1", "unread 1", "released 1"),
            ("write 1", "held 1", "unwrite 1", "released 1"),
            ("permit 1", "held 1", "unpermit 1", "released 1"),
            ("lead 1", "leading 1", "resign 1", "resigned 1"),
            ("join 1", "joined 1", "part 1", "left 1"),
        ] {
            assert_eq!(self.ask(begin).await, begun);
            assert_eq!(self.ask(end).await, ended);
        }
        queue.put(&"late".to_owned()).await.unwrap();
        assert_eq!(self.foreigner.told().await, "took late");
        if self.layout == Layout::Curator {
            assert_eq!(self.ask("untake 3").await, "stopped 3");
        }
        assert_eq!(self.ask("put 1").await, "put 1");
        assert_eq!(
            soon("their item", consume(&queue)).await.unwrap(),
            "theirs-1"
        );
    }

    async fn leases(&mut self) {
        let hour = Duration::from_secs(3600);
        let lease = Lease::new(&self.client, at("lease"), "ours");
        lease.obtain(hour).await.unwrap();
        assert_eq!(self.ask("lease 1").await, "busy 1");
        assert!(lease.end().await.unwrap());
        assert_eq!(self.ask("lease 1").await, "held 1");
        let obtained = lease.obtain(hour).await;
        assert_matches!(obtained, Err(quorate_recipes::Error::Busy { .. }));
        assert_eq!(lease.term().await.unwrap().unwrap().holder, "theirs");
    }

    async fn revocation(&mut self) {
        let lock = Lock::new(&self.client, at("lock"));
        let guard = lock.acquire().await.unwrap();
        assert_eq!(self.ask("revoke 1").await, "asked 1");
        soon("our turn", guard.revoked()).await;
        guard.release().await.unwrap();
        assert_eq!(self.ask("revocable 2").await, "held 2");
        assert!(lock.revoke().await.unwrap());
        assert_eq!(self.foreigner.told().await, "revoked 2");
        assert_eq!(self.ask("unlock 2").await, "released 2");
    }

    async fn services(&mut self) {
        let names = NameService::new(&self.client, at("services"));
        let ours = Instance::new("mail")
            .id("ours")
            .address("10.0.0.7")
            .port(2525);
        let ours = names
            .register(&ours.payload("here".to_owned()))
            .await
            .unwrap();
        assert_eq!(
            self.ask("resolve 1").await,
            "found ours@10.0.0.7:2525=here 1"
        );
        assert_eq!(self.ask("register 1").await, "registered 1");
        let found = names.resolve::<String>("mail").await.unwrap();
        let theirs = found.iter().find(|one| one.id == "foreigner-1").unwrap();
        assert_eq!(theirs.address.as_deref(), Some("10.0.0.9"));
        assert_eq!(theirs.port, Some(25));
        assert_eq!(theirs.payload.as_deref(), Some("theirs"));
        ours.close().await.unwrap();
        assert_eq!(
            self.ask("resolve 1").await,
            "found foreigner-1@10.0.0.9:25=theirs 1"
        );
        assert_eq!(self.ask("unregister 1").await, "unregistered 1");
        assert!(names.resolve::<String>("mail").await.unwrap().is_empty());
    }
}
