//! A mixed client workload that records its history for the consistency checker.

use std::collections::VecDeque;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, TryFutureExt as _};
use quorate_client::{
    Client, CreateMode, Error, ErrorCode, Outcome, Stat, Transaction, TransactionResult,
};
use tokio::runtime::Builder;

use quorate_testkit::{PATIENCE, eventually};

use crate::history::{
    Answer, Asked, Call, Conversation, End, Held, Remains, Summary, WriteId, check,
};

/// The session timeout. A client abandons an unresponsive server after two thirds of it.
const SESSION: Duration = Duration::from_secs(6);

/// The number of registers; small, so that sessions contend for them.
const REGISTERS: usize = 4;

/// The number of requests that a session pipelines.
const DEPTH: usize = 8;

/// Znodes of a kind that a session keeps before it deletes the oldest.
const KEPT: usize = 20;

/// Sessions that read and write continuously, each starting on a different server.
///
/// ```no_run
/// use quorate_testkit::cluster::{Cluster, Seat};
/// use quorate_testkit::ours::Quorate;
/// use quorate_system_tests::workload::Load;
///
/// let seats = Seat::voters(3, Quorate::from_env);
/// let mut cluster = Cluster::start(seats, Cluster::settings());
/// let load = Load::start(&cluster.addresses(), 6);
/// cluster.kill(cluster.leader());
/// load.progress(1000);
/// println!("{:?}", load.finish());
/// ```
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    runner: JoinHandle<Result<Summary, Vec<String>>>,
}

/// The state shared by all sessions.
#[derive(Debug)]
struct Shared {
    /// The parent of all znodes of the workload.
    root: String,
    servers: Vec<SocketAddr>,
    /// The pause of a session between two batches of requests.
    pause: Duration,
    began: Instant,
    last_id: AtomicU64,
    acknowledged: Progress,
}

impl Load {
    /// Starts `sessions` sessions on an ensemble of Quorate servers.
    pub fn start(servers: &[SocketAddr], sessions: usize) -> Self {
        Self::run(servers, sessions, true, Duration::ZERO)
    }

    /// Like [`Load::start`], but each session pauses between batches of requests.
    pub fn start_paced(servers: &[SocketAddr], sessions: usize, pause: Duration) -> Self {
        Self::run(servers, sessions, true, pause)
    }

    /// Like [`Load::start`], for an ensemble that may include Apache ZooKeeper servers.
    pub fn start_on_any(servers: &[SocketAddr], sessions: usize) -> Self {
        Self::run(servers, sessions, false, Duration::ZERO)
    }

    fn run(servers: &[SocketAddr], sessions: usize, strict: bool, pause: Duration) -> Self {
        static LOADS: AtomicUsize = AtomicUsize::new(0);
        let load = LOADS.fetch_add(1, Ordering::Relaxed);
        let shared = Arc::new(Shared {
            root: format!("/load{load}"),
            servers: servers.to_vec(),
            pause,
            began: Instant::now(),
            last_id: AtomicU64::new(0),
            acknowledged: Progress::default(),
        });
        let running = run(Arc::clone(&shared), sessions, strict);
        let runner = thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(running)
        });
        let load = Load { shared, runner };
        load.progress(1);
        load
    }

    /// Waits until `writes` more writes have been acknowledged.
    pub fn progress(&self, writes: usize) {
        let has_failed = || self.runner.is_finished();
        self.shared.acknowledged.wait_for(writes, has_failed);
    }

    /// Stops all sessions, and checks their history.
    pub fn finish(self) -> Summary {
        self.shared.acknowledged.end();
        let checked = self.runner.join().expect("the load fails");
        let summary = checked.unwrap_or_else(|wrong| {
            let (faults, shown) = (wrong.len(), wrong[..wrong.len().min(20)].join("\n"));
            panic!("no ensemble may answer so, {faults} faults:\n{shown}")
        });
        eprintln!("{summary:?}");
        summary
    }
}

/// A progress counter and a stop flag for background clients.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicUsize,
    over: AtomicBool,
}

impl Progress {
    /// Increments the counter.
    pub fn advance(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until the counter has advanced by `more`. Fails immediately if the clients have
    /// failed.
    pub fn wait_for(&self, more: usize, has_failed: impl Fn() -> bool) {
        let goal = self.done.load(Ordering::Relaxed) + more;
        eventually("writes are acknowledged", || {
            assert!(!has_failed(), "the load has failed");
            (self.done.load(Ordering::Relaxed) >= goal).then_some(())
        });
    }

    /// Signals the clients to stop.
    pub fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    /// Returns whether the clients should stop.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

/// Formats the addresses as a connect string.
pub fn connect_string(servers: &[SocketAddr]) -> String {
    let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
    servers.join(",")
}

impl Shared {
    /// Returns the path of a register or another znode of the workload.
    fn path(&self, what: impl Display) -> String {
        format!("{}/{what}", self.root)
    }

    fn mark(&self, id: WriteId) -> String {
        self.path(format_args!("marks/{id}"))
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn next_id(&self) -> WriteId {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Opens a session, preferring the server with this index.
    async fn connect(&self, number: usize) -> Result<Client, Error> {
        let mut servers = self.servers.clone();
        servers.rotate_left(number % self.servers.len());
        Client::builder()
            .session_timeout(SESSION)
            .connect_timeout(PATIENCE)
            .shuffle(false)
            .renew_session(false)
            .connect(&connect_string(&servers))
            .await
    }
}

async fn run(shared: Arc<Shared>, sessions: usize, strict: bool) -> Result<Summary, Vec<String>> {
    let founder = shared.connect(0).await.unwrap();
    prepare(&shared, &founder).await;
    founder.close().await.unwrap();
    let tasks = (0..sessions).map(|number| tokio::spawn(work(Arc::clone(&shared), number)));
    let mut conversations = Vec::new();
    let mut clients = Vec::new();
    for (number, end) in join_all(tasks).await.into_iter().enumerate() {
        let (client, mut said) = end.unwrap();
        if number % 2 == 0 {
            let end = close(client).await;
            said.last_mut().expect("the last one").end = Some(end);
        } else {
            clients.push(client);
        }
        conversations.append(&mut said);
    }
    let judge = shared.connect(0).await.unwrap();
    let remains = judge
        .retry_idempotent(|| look(&shared, &judge))
        .await
        .expect("what remains can be read");
    for client in clients.into_iter().chain([judge]) {
        close(client).await;
    }
    check(&conversations, &remains, strict)
}

/// Closes a session, unless it has already expired.
async fn close(client: Client) -> End {
    let closed = match client.connected().await {
        Ok(()) => client.close().await,
        Err(error) => Err(error),
    };
    match closed {
        Ok(()) => End::Closed,
        Err(Error::SessionExpired { .. } | Error::ConnectionLoss { .. }) => End::Lost,
        Err(error) => panic!("{error}"),
    }
}

async fn prepare(shared: &Shared, client: &Client) {
    let parents = [
        shared.root.clone(),
        shared.path("queue"),
        shared.path("marks"),
    ];
    let registers = (0..REGISTERS).map(|number| shared.path(number));
    for path in parents.into_iter().chain(registers) {
        let created = client.create(&path, "0", CreateMode::Persistent).await;
        created.unwrap_or_else(|error| panic!("{error}"));
    }
}

fn held((data, stat): (impl AsRef<[u8]>, Stat)) -> Held {
    Held {
        id: str::from_utf8(data.as_ref()).unwrap().parse().unwrap(),
        version: stat.version,
        zxid: stat.mzxid,
    }
}

/// Reads the final state, including all acknowledged writes.
async fn look(shared: &Shared, client: &Client) -> Result<Remains, Error> {
    client.sync("/").await?;
    let mut remains = Remains::default();
    for number in 0..REGISTERS {
        let register = client.get_data(&shared.path(number)).await?;
        remains.registers.push(held(register));
    }
    let names = client.get_children(&shared.path("queue")).await?;
    let reads = names
        .iter()
        .map(|name| client.get_data(&shared.path(format_args!("queue/{name}"))));
    let reads: Vec<_> = reads.collect();
    for (name, read) in names.into_iter().zip(join_all(reads).await) {
        let (data, stat) = read?;
        let id = held((data, stat)).id;
        remains.queue.insert(name, (id, stat.czxid));
    }
    for name in client.get_children(&shared.path("marks")).await? {
        let id = name.parse().unwrap();
        if let Some(stat) = client.exists(&shared.mark(id)).await? {
            remains.marks.insert(id, stat.ephemeral_owner);
        }
    }
    Ok(remains)
}

/// Runs until the load stops, opening a new session after each expiry.
async fn work(shared: Arc<Shared>, number: usize) -> (Client, Vec<Conversation>) {
    let mut rng = Rng::new();
    let mut said = Vec::new();
    loop {
        let client = shared.connect(number).await.expect("a server is there");
        let mut session = Session::new(Arc::clone(&shared), client);
        while !shared.acknowledged.is_over() && session.conversation.end.is_none() {
            session.ask_some(&mut rng).await;
            if !shared.pause.is_zero() {
                tokio::time::sleep(shared.pause).await;
            }
        }
        let end = session.conversation.end;
        said.push(session.conversation);
        if end.is_none() {
            return (session.client, said);
        }
    }
}

struct Session {
    shared: Arc<Shared>,
    client: Client,
    conversation: Conversation,
    /// The last observed version of each register.
    versions: [i32; REGISTERS],
    /// The names of this session's sequential znodes.
    pushed: VecDeque<String>,
    /// This session's ephemeral znodes.
    marks: VecDeque<WriteId>,
}

type Answering = BoxFuture<'static, Result<Answer, Error>>;

impl Session {
    fn new(shared: Arc<Shared>, client: Client) -> Self {
        let session = client.session().expect("connected").id().0;
        Session {
            shared,
            client,
            conversation: Conversation {
                session,
                ..Conversation::default()
            },
            versions: [0; REGISTERS],
            pushed: VecDeque::new(),
            marks: VecDeque::new(),
        }
    }

    /// Pipelines a few requests and waits for all responses.
    async fn ask_some(&mut self, rng: &mut Rng) {
        let mut waiting = Vec::new();
        for _ in 0..rng.usize(1..=DEPTH) {
            let asked = self.think(rng);
            let invoked = self.shared.now();
            let answer = ask(&self.shared, &self.client, &asked);
            let shared = Arc::clone(&self.shared);
            waiting.push(async move {
                let answer = answer.await;
                (asked, answer, invoked, shared.now())
            });
        }
        for (asked, answer, invoked, answered) in join_all(waiting).await {
            let answer = answer.unwrap_or_else(|error| self.failed(&asked, &error));
            self.learn(&asked, &answer);
            self.conversation.calls.push(Call {
                asked,
                answer,
                invoked,
                answered,
            });
        }
    }

    /// Chooses the next operation.
    fn think(&mut self, rng: &mut Rng) -> Asked {
        let register = rng.usize(..REGISTERS);
        let id = self.shared.next_id();
        match rng.u32(..12) {
            0 | 1 => Asked::Set(id, register, None),
            2 => Asked::Set(id, register, Some(self.versions[register])),
            3 => Asked::SetBoth(id, [register, (register + 1) % REGISTERS]),
            4 | 5 => match oldest(&mut self.pushed) {
                Some(name) => Asked::Take(id, name, register),
                None => Asked::Push(id),
            },
            6 => match oldest(&mut self.marks) {
                Some(mark) => Asked::Unmark(mark),
                None => Asked::Mark(id),
            },
            7 => match self.marks.back() {
                Some(mark) => Asked::Find(*mark),
                None => Asked::Get(register),
            },
            8 => Asked::SyncGet(register),
            _ => Asked::Get(register),
        }
    }

    /// Records the state that later operations depend on.
    fn learn(&mut self, asked: &Asked, answer: &Answer) {
        match (asked, answer) {
            (Asked::Set(_, register, _), Answer::Set(versions, _)) => {
                self.versions[*register] = versions[0];
            }
            (Asked::Get(register) | Asked::SyncGet(register), Answer::Held(held)) => {
                self.versions[*register] = held.version;
            }
            (Asked::Push(_), Answer::Created(name, _)) => self.pushed.push_back(name.clone()),
            (Asked::Mark(id), Answer::Created(..)) => self.marks.push_back(*id),
            _ => {}
        }
        if asked.is_write() && !matches!(answer, Answer::Refused | Answer::Unknown) {
            self.shared.acknowledged.advance();
        }
    }

    /// Converts an error to a result. A correct ensemble can return only certain errors.
    fn failed(&mut self, asked: &Asked, error: &Error) -> Answer {
        if error.is_session_over() {
            self.conversation.end = Some(End::Lost);
        }
        let expected = match asked {
            Asked::Set(_, _, Some(_)) => error.code() == Some(ErrorCode::BAD_VERSION),
            // An earlier transaction with an unknown outcome may have deleted it.
            Asked::Take(..) | Asked::Unmark(_) => error.code() == Some(ErrorCode::NO_NODE),
            _ => false,
        };
        let lost = error.is_transient() || error.is_session_over();
        assert!(expected || lost, "{asked:?} is answered with {error}");
        match error.outcome() {
            Outcome::DidNotHappen => Answer::Refused,
            Outcome::Unknown => Answer::Unknown,
            Outcome::Happened => panic!("{asked:?}: {error}"),
        }
    }
}

/// Removes and returns the oldest entry once the limit is reached.
fn oldest<T>(kept: &mut VecDeque<T>) -> Option<T> {
    if kept.len() < KEPT {
        return None;
    }
    kept.pop_front()
}

/// Sends a request immediately, and returns a future for its result.
fn ask(shared: &Shared, client: &Client, asked: &Asked) -> Answering {
    let get = |number: &usize| {
        let get = client.get_data(&shared.path(number));
        get.map_ok(|read| Answer::Held(held(read)))
    };
    match asked {
        Asked::Set(id, number, version) => {
            let set = client.set_data(&shared.path(number), &id.to_string(), *version);
            set.map_ok(|stat| set_answer(&[stat])).boxed()
        }
        Asked::SetBoth(id, both) => {
            let data = id.to_string();
            committed(both.iter().fold(client.transaction(), |set, number| {
                set.set_data(&shared.path(number), &data, None)
            }))
        }
        Asked::Push(id) => {
            let mode = CreateMode::PersistentSequential;
            created(client, &shared.path("queue/q-"), &id.to_string(), mode)
        }
        Asked::Take(id, name, number) => {
            let item = shared.path(format_args!("queue/{name}"));
            let take = client.transaction().delete(&item, None);
            committed(take.set_data(&shared.path(number), &id.to_string(), None))
        }
        Asked::Mark(id) => created(client, &shared.mark(*id), "", CreateMode::Ephemeral),
        Asked::Unmark(id) => {
            let delete = client.delete(&shared.mark(*id), None);
            delete.map_ok(|()| Answer::Deleted).boxed()
        }
        Asked::Get(number) => get(number).boxed(),
        Asked::SyncGet(number) => {
            let (sync, get) = (client.sync(&shared.path(number)), get(number));
            sync.and_then(|_| get).boxed()
        }
        Asked::Find(id) => {
            let find = client.exists(&shared.mark(*id));
            find.map_ok(|stat| Answer::Found(stat.is_some())).boxed()
        }
    }
}

fn created(client: &Client, path: &str, data: &str, mode: CreateMode) -> Answering {
    let create = client.create(path, data, mode);
    Box::pin(async move {
        let created = create.await?;
        let (_, name) = created.path.rsplit_once('/').expect("an absolute path");
        Ok(Answer::Created(name.to_owned(), created.stat.czxid))
    })
}

fn committed(transaction: Transaction) -> Answering {
    let commit = transaction.commit();
    Box::pin(async move {
        let stats = commit.await?.into_iter().filter_map(|result| match result {
            TransactionResult::DataSet(stat) => Some(stat),
            _ => None,
        });
        Ok(set_answer(&stats.collect::<Vec<_>>()))
    })
}

fn set_answer(stats: &[Stat]) -> Answer {
    let zxids: Vec<i64> = stats.iter().map(|stat| stat.mzxid).collect();
    assert!(zxids.windows(2).all(|pair| pair[0] == pair[1]), "{stats:?}");
    Answer::Set(stats.iter().map(|stat| stat.version).collect(), zxids[0])
}
