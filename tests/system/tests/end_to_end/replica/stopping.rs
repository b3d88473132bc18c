//! What a stopping replica does with its guards, its workers and its session file.

use std::assert_matches;
use std::fs;
use std::future::pending;

use quorate_client::__private::{ClientEnd, close_after_holds};
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::toolkit::Ephemeral;
use quorate_recipes::{Client, Error, Guard, Lock, Replica, ReplicaError, Security};
use quorate_testkit::small_disk::SmallDisk;
use quorate_testkit::{PATIENCE, soon, until};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::Service;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Signal,
    Shutdown,
    Return,
    Error,
    Panic,
    Cancellation,
}

/// A call of `run`, whose work owns a `T` until it ends.
struct Run<T> {
    client: Client,
    signal: oneshot::Sender<()>,
    order: oneshot::Sender<(Ending, T)>,
    task: JoinHandle<Result<(), ReplicaError>>,
}

impl<T: Send + 'static> Run<T> {
    async fn start(service: &Service) -> Self {
        let (signal, stop) = oneshot::channel();
        let (order, ordered) = oneshot::channel::<(Ending, T)>();
        let (on_start, started) = oneshot::channel();
        let stop = async {
            if stop.await.is_err() {
                pending::<()>().await;
            }
        };
        let work = async move |replica: Replica| {
            on_start.send(replica.client().clone()).unwrap();
            let (ending, _owned) = ordered.await.unwrap();
            match ending {
                Ending::Signal | Ending::Cancellation => pending().await,
                Ending::Shutdown => replica.shutdown().await.unwrap(),
                Ending::Return => {}
                Ending::Error => return Err("the work has failed"),
                Ending::Panic => panic!("the work has panicked"),
            }
            Ok(())
        };
        let task = tokio::spawn(service.builder(0).run(stop, work));
        Run {
            client: soon("the start", started).await.unwrap(),
            signal,
            order,
            task,
        }
    }

    fn end(self, ending: Ending, owned: T) -> JoinHandle<Result<(), ReplicaError>> {
        assert!(self.order.send((ending, owned)).is_ok());
        match ending {
            Ending::Signal => self.signal.send(()).unwrap(),
            Ending::Cancellation => self.task.abort(),
            _ => {}
        }
        self.task
    }
}

/// Starts three replicas, and stops the first. Returns the others.
async fn others(service: &Service) -> Vec<Replica> {
    let mut replicas = service.start_all().await;
    replicas.remove(0).shutdown().await.unwrap();
    replicas
}

async fn acquire(client: &Client) -> Guard {
    let lock = Lock::new(client, "/lock");
    soon("the lock", lock.acquire()).await.unwrap()
}

/// Lists a znode's children as of now, even during an election.
async fn children(client: &Client, path: &str) -> Vec<String> {
    let list = async || {
        client.transaction().commit().await?;
        client.get_children(path).await
    };
    client.retry_idempotent(list).await.unwrap()
}

/// Requires that a guard reports its loss, but keeps the lock until it is dropped.
async fn assert_keeps_the_lock(clone: Guard, rival: &Client) {
    soon("the loss", clone.lost()).await;
    let lock = Lock::new(rival, "/lock");
    assert_matches!(lock.try_acquire().await, Err(Error::Busy { .. }));
    drop(clone);
    drop(acquire(rival).await);
}

#[tokio::test]
async fn clone_keeps_its_lock_however_run_ends() {
    let service = Service::new(3, Security::none());
    let others = others(&service).await;
    for ending in [
        Ending::Signal,
        Ending::Shutdown,
        Ending::Return,
        Ending::Error,
        Ending::Panic,
        // This is last, because nothing waits for its member to stop.
        Ending::Cancellation,
    ] {
        eprintln!("{ending:?}");
        let run = Run::start(&service).await;
        let guard = acquire(&run.client).await;
        let clone = guard.clone();
        let lock = Lock::new(&run.client, "/lock");
        let waiter = tokio::spawn(async move { lock.acquire().await });
        until("the waiter", async || {
            children(&run.client, "/lock").await.len() == 2
        })
        .await;

        let task = run.end(ending, guard);
        assert!(soon("the waiter's end", waiter).await.unwrap().is_err());
        assert_keeps_the_lock(clone, others[0].client()).await;
        drop(soon("the end", task).await);
    }
}

#[tokio::test]
async fn clone_keeps_its_lock_after_the_member_has_failed() {
    let service = Service::new(3, Security::none());
    fs::create_dir(service.home.path("0")).unwrap();
    let Some(disk) = SmallDisk::mount(service.home.path("0"), "80m") else {
        return;
    };
    let others = others(&service).await;
    let rival = others[0].client();
    let run = Run::<()>::start(&service).await;
    let guard = acquire(&run.client).await;
    disk.fill();
    until("the failure", async || {
        let _ = rival.set_data("/", &[0_u8; 500_000][..], None).await;
        guard.state().is_lost()
    })
    .await;
    assert_keeps_the_lock(guard, rival).await;
    let ended = soon("the end", run.task).await.unwrap();
    assert_matches!(ended, Err(ReplicaError::Member(_)));
}

#[tokio::test]
async fn run_closes_the_session_although_a_guard_is_never_dropped() {
    let service = Service::new(1, Security::none());
    let run = Run::start(&service).await;
    let _leaked = acquire(&run.client).await;
    let task = run.end(Ending::Signal, ());
    soon("the end", task).await.unwrap().unwrap();
    assert!(!service.home.read("0/session").contains("\nsession "));
}

#[tokio::test]
async fn ephemeral_znode_that_is_no_guard_does_not_delay_the_close() {
    let service = Service::new(1, Security::none());
    let replica = service.start(0).await;
    let builder = Ephemeral::builder(replica.client());
    let _remaining = builder.create_in("/members").await.unwrap();
    let closed = close_after_holds(replica.client(), ClientEnd::Close);
    soon("the close", closed).await.unwrap();
}

async fn join(client: &Client, tasks: mpsc::UnboundedSender<ServedTask>) -> Worker {
    let serve = async move |task: ServedTask| {
        drop(tasks.send(task.clone()));
        task.revoked().await;
        Ok::<_, Error>(())
    };
    let cluster = Cluster::new(client, "/store");
    let info = WorkerInfo::new("worker");
    Worker::start(&cluster, &info, PATIENCE, serve)
        .await
        .unwrap()
}

/// A master would record a crash for each marker that outlives its worker.
#[tokio::test]
async fn worker_leaves_its_marker_only_after_an_error_or_a_panic() {
    let service = Service::new(1, Security::none());
    let mut crashed = Vec::new();
    for ending in [
        Ending::Signal,
        Ending::Shutdown,
        Ending::Error,
        Ending::Panic,
    ] {
        let run = Run::start(&service).await;
        let dropped = join(&run.client, mpsc::unbounded_channel().0).await;
        let remaining = join(&run.client, mpsc::unbounded_channel().0).await;
        if matches!(ending, Ending::Error | Ending::Panic) {
            crashed.extend([dropped.name(), remaining.name()]);
        }
        drop(soon("the end", run.end(ending, dropped)).await);
    }
    let replica = service.start(0).await;
    let mut markers = children(replica.client(), "/store/running").await;
    markers.sort();
    crashed.sort();
    assert_eq!(markers, crashed);
}

#[tokio::test]
async fn clone_of_a_task_keeps_its_worker_in_the_cluster_however_run_ends() {
    for ending in [
        Ending::Signal,
        Ending::Shutdown,
        Ending::Return,
        Ending::Error,
        Ending::Panic,
    ] {
        eprintln!("{ending:?}");
        assert_clone_keeps_its_worker(ending).await;
    }
}

async fn assert_clone_keeps_its_worker(ending: Ending) {
    let service = Service::new(1, Security::none());
    let run = Run::start(&service).await;
    let observer = Client::connect(&service.client_address(0)).await.unwrap();
    let cluster = Cluster::new(&run.client, "/store");
    cluster.add_task("task").await.unwrap();
    tokio::spawn(cluster.master("master").run());
    let (tasks, mut served) = mpsc::unbounded_channel();
    let worker = join(&run.client, tasks).await;
    let name = worker.name();
    let clone = soon("the task", served.recv()).await.unwrap();

    let task = run.end(ending, worker);
    soon("the handler's end", clone.ended()).await;
    assert_eq!(children(&observer, "/store/workers").await, [name]);
    drop(clone);
    let has_failed = !matches!(soon("the end", task).await, Ok(Ok(())));
    assert_eq!(has_failed, matches!(ending, Ending::Error | Ending::Panic));
}

#[tokio::test]
async fn replica_uses_the_session_file_of_its_caller() {
    let service = Service::new(1, Security::none());
    let chosen = service.home.path("chosen");
    let builder = service.builder(0).client(|it| it.session_file(chosen));
    let replica = soon("the start", builder.start()).await.unwrap();
    let session = replica.client().session().unwrap().id();
    assert!(service.home.read("chosen").contains(&session.to_string()));
    assert!(!service.home.path("0/session").exists());
}

#[tokio::test]
async fn stop_signal_lets_a_worker_flush() {
    let service = Service::new(1, Security::none());
    let run = Run::start(&service).await;
    let cluster = Cluster::new(&run.client, "/cluster");
    cluster.add_task("a").await.unwrap();
    tokio::spawn(cluster.master("m").run());
    let (on_flush, mut flushes) = mpsc::unbounded_channel();
    let handler = move |task: ServedTask| {
        let on_flush = on_flush.clone();
        async move {
            task.ready();
            task.revoked().await;
            task.transaction().commit().await?;
            on_flush.send(()).unwrap();
            Ok::<_, Error>(())
        }
    };
    let info = WorkerInfo::new("w");
    let worker = Worker::start(&cluster, &info, PATIENCE, handler)
        .await
        .unwrap();
    until("the task", async || worker.task("a").is_some()).await;
    let stopped = soon("the stop", run.end(Ending::Signal, worker)).await;
    stopped.unwrap().unwrap();
    assert_eq!(flushes.try_recv(), Ok(()));
}

/// Stops a replica whose only task runs `flush` after its recall.
async fn stop_with_flush<F>(
    flush: impl FnOnce() -> F + Clone + Send + Sync + 'static,
) -> Result<(), ReplicaError>
where
    F: Future<Output = Result<(), &'static str>> + Send + 'static,
{
    let service = Service::new(1, Security::none());
    let run = Run::start(&service).await;
    let cluster = Cluster::new(&run.client, "/cluster");
    cluster.add_task("a").await.unwrap();
    tokio::spawn(cluster.master("m").run());
    let handler = async move |task: ServedTask| {
        task.ready();
        task.revoked().await;
        flush().await
    };
    let info = WorkerInfo::new("w");
    let worker = Worker::start(&cluster, &info, PATIENCE, handler)
        .await
        .unwrap();
    until("the task", async || worker.task("a").is_some()).await;
    let stopped = soon("the stop", run.end(Ending::Signal, worker)).await;
    assert!(!service.home.read("0/session").contains("\nsession "));
    stopped.unwrap()
}

#[tokio::test]
async fn stop_reports_a_flush_that_fails() {
    let stopped = stop_with_flush(async || Err("the disk is full")).await;
    assert_matches!(&stopped, Err(ReplicaError::Flush(Error::Flush { reason, .. })) if reason == "the disk is full");
}

#[tokio::test]
async fn stop_succeeds_beside_a_handler_that_never_returns() {
    stop_with_flush(pending).await.unwrap();
}
