//! Our recipes, with their default settings.

use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::LocalBoxStream;
use quorate_recipes::{Client, Config, Counter, Election, Group, Lock, Queue, Semaphore};

use super::workload::{
    CONFIG, ELECTION, LOCK, Load, MANY_PERMITS, Operation, Recipes, VALUE_BYTES, new_lock,
};

/// The same as in `CuratorBenchmark.java`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Session {
    client: Client,
    pub(super) lock: Lock,
    config: Config<Vec<u8>>,
}

impl Recipes for Session {
    fn supports(_: Load) -> bool {
        true
    }

    async fn connect(server: SocketAddr) -> Self {
        let builder = Client::builder().session_timeout(SESSION_TIMEOUT);
        let client = builder.connect(&server.to_string()).await.unwrap();
        Session {
            lock: Lock::new(&client, LOCK),
            config: Config::new(&client, CONFIG),
            client,
        }
    }

    fn prepare(&self, operation: Operation, task: usize) -> impl AsyncFn() {
        let (client, value) = (&self.client, vec![0; VALUE_BYTES]);
        let own_lock = Lock::new(client, format!("{LOCK}s/{task}"));
        let semaphore = Semaphore::new(client, "/recipes/semaphore", 10);
        let counter = Counter::new(client, "/recipes/counter");
        let queue = Queue::<Vec<u8>>::new(client, "/recipes/queue");
        let roomy = Semaphore::new(client, "/recipes/roomy", MANY_PERMITS);
        let group = Group::<Vec<u8>>::new(client, "/recipes/group");
        async move || match operation {
            Operation::Write => drop(client.set_data("/", &value, None).await.unwrap()),
            Operation::Lock => self.with_lock(|| {}).await,
            Operation::OwnLock => own_lock.acquire().await.unwrap().release().await.unwrap(),
            Operation::Semaphore => semaphore.acquire().await.unwrap().release().await.unwrap(),
            Operation::Counter => drop(counter.add(1).await.unwrap()),
            Operation::SparePermit => roomy.acquire().await.unwrap().release().await.unwrap(),
            Operation::Join => {
                let member = group.join(&task.to_string(), &value).await.unwrap();
                member.leave().await.unwrap();
            }
            Operation::NewLock => {
                let guard = Lock::new(client, new_lock()).acquire().await.unwrap();
                guard.release().await.unwrap();
            }
            Operation::Queue | Operation::ReliableQueue => {
                queue.put(&value).await.unwrap();
                queue.take().await.unwrap().done().await.unwrap();
            }
        }
    }

    async fn with_lock(&self, held: impl FnOnce()) {
        let guard = self.lock.acquire().await.unwrap();
        held();
        guard.release().await.unwrap();
    }

    async fn campaign(&self) {
        let election = Election::new(&self.client, ELECTION);
        let leadership = election.campaign().await.unwrap();
        // As in an application, the guard is dropped once it is lost. A close waits for that.
        tokio::spawn(async move { leadership.lost().await });
    }

    async fn set_config(&self, value: Vec<u8>) {
        self.config.set(&value).await.unwrap();
    }

    async fn watch_config(&self) -> LocalBoxStream<'static, ()> {
        // A follower that lags would otherwise report an earlier value first.
        self.client.sync("/").await.unwrap();
        let values = self.config.watch();
        let values = values.map(|value| assert!(value.unwrap().is_some()));
        values.boxed_local()
    }

    async fn close(&self) {
        self.client.close().await.unwrap();
    }
}
