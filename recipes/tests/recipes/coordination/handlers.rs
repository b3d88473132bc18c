//! Tasks that are served by a handler, and the view of their owners.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt, stream};
use quorate_proto::OpCode;
use quorate_recipes::coordination::{Cluster, ServedTask, Task, TaskState, Worker, WorkerInfo};
use quorate_recipes::{Config, Error};
use quorate_testkit::{soon, until};
use tokio::sync::{mpsc, oneshot};

use super::{cluster, leading};
use crate::support::{expire, next, one_client, relayed_and_direct, two_clients, with_every_fault};

type Ending = fn() -> Result<(), String>;

/// Starts a worker, and returns the calls of its handler, each with a channel that ends it.
pub(super) async fn start(
    cluster: &Cluster,
    id: &str,
    deadline: Duration,
) -> (
    Worker,
    impl Stream<Item = (ServedTask, oneshot::Sender<Ending>)> + Unpin + use<>,
) {
    let (started, mut calls) = mpsc::unbounded_channel();
    let handler = async move |task| {
        let (end, ending) = oneshot::channel::<Ending>();
        let _ = started.send((task, end));
        ending.await.map_or(Ok(()), |ending| ending())
    };
    let worker = Worker::start(cluster, &WorkerInfo::new(id), deadline, handler).await;
    (
        worker.unwrap(),
        stream::poll_fn(move |cx| calls.poll_recv(cx)),
    )
}

pub(super) async fn stored(cluster: &Cluster) -> Task {
    cluster.tasks().await.unwrap().remove("a").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn task_fences_a_value_only_for_its_own_assignment() {
    let (_server, client, other) = two_clients().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let (_worker, mut calls) = start(&cluster, "w1", Duration::MAX).await;
    cluster.add_task("a").await.unwrap();
    let (task, end) = next(&mut calls).await;
    let checkpoint = Config::new(&client, "/checkpoint");
    let former = checkpoint.fenced_by(&task);
    former.set(&1_u32).await.unwrap();
    let foreign = Config::new(&other, "/checkpoint").fenced_by(&task);
    assert_matches!(foreign.set(&1_u32).await, Err(Error::Mismatch { .. }));

    // The failed task returns to the same worker, and so to the same znode.
    drop(task);
    end.send(|| Err("failed".to_owned())).unwrap();
    let (task, _end) = next(&mut calls).await;
    checkpoint.fenced_by(&task).set(&2).await.unwrap();
    assert_matches!(former.set(&3).await, Err(Error::Lost { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn task_opens_when_ready_and_moves_when_its_handler_returns() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let (one, mut first) = start(&cluster, "w1", Duration::MAX).await;
    cluster.add_task("a").await.unwrap();
    let (task, end) = next(&mut first).await;
    let mut owners = cluster.owners().await.unwrap().watch(task.name());
    assert_eq!(next(&mut owners).await.unwrap(), None);
    assert_eq!(stored(&cluster).await.state, TaskState::Opening);
    assert!(one.task("a").is_none());
    task.ready();
    let owner = next(&mut owners).await.unwrap().unwrap();
    let token = one.task("a").unwrap().fencing_token();
    assert_eq!((&*owner.id, owner.fencing_token), ("w1", Some(token)));

    let (_two, mut second) = start(&cluster, "w2", Duration::MAX).await;
    let drained = one.drain();
    soon("the recall", task.revoked()).await;
    assert!(task.ended().now_or_never().is_none());
    drop(task);
    assert_eq!(next(&mut owners).await.unwrap(), None);
    cluster.add_task("b").await.unwrap();
    let other = next(&mut second).await;
    assert_eq!((other.0.name(), one.assigned()), ("b", 1));
    assert_eq!(stored(&cluster).await.state, TaskState::Closing);
    drop(end);
    soon("the drain", drained).await.unwrap();
    let (task, _end) = next(&mut second).await;
    assert!(task.fencing_token() > token);
    assert_eq!(stored(&cluster).await.failure, None);
    client.close().await.unwrap();
    assert!(next(&mut owners).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_task_is_retried_on_another_worker() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let mut workers = [
        start(&cluster, "w1", Duration::MAX).await,
        start(&cluster, "w2", Duration::MAX).await,
    ];
    let _master = leading(cluster.master("m")).await;
    cluster.add_task("a").await.unwrap();
    let endings: [(Ending, &str); 3] = [
        (|| Err("é".repeat(1 << 20)), &"é".repeat(256)),
        (|| panic!("corrupt"), "the handler panicked: corrupt"),
        (
            || Ok(()),
            "the handler returned before the task was recalled",
        ),
    ];
    for (at, (ending, error)) in endings.into_iter().enumerate() {
        let (task, end) = next(&mut workers[at % 2].1).await;
        task.ready();
        end.send(ending).unwrap();
        // The failure is visible even though this clone keeps the task from moving.
        until("the failure", async || {
            stored(&cluster).await.state == TaskState::Closing
        })
        .await;
        let failure = stored(&cluster).await.failure.unwrap();
        assert_eq!(
            (failure.attempts as usize, &*failure.error),
            (at + 1, error)
        );
        assert_eq!(failure.worker, workers[at % 2].0.name());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_is_counted_once_despite_a_connection_loss() {
    let (_server, relay, relayed, client) = relayed_and_direct().await;
    let (_worker, mut calls) = start(&cluster(&relayed), "w", Duration::MAX).await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    cluster.add_task("a").await.unwrap();
    let mut call = Some(next(&mut calls).await);
    let faults = with_every_fault(&relay, &[OpCode::Multi], async |_| {
        drop(call.take());
        call = Some(next(&mut calls).await);
    });
    assert_eq!(faults.await, 2);
    assert_eq!(stored(&cluster).await.failure.unwrap().attempts, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_is_cancelled_when_the_membership_ends() {
    let (server, client, mortal) = two_clients().await;
    let _master = leading(cluster(&client).master("m")).await;
    let (worker, mut calls) = start(&cluster(&mortal), "w", Duration::MAX).await;
    let owners = cluster(&mortal).owners().await.unwrap();
    cluster(&client).add_task("a").await.unwrap();
    let (_, mut end) = next(&mut calls).await;
    expire(&server, mortal.session().unwrap()).await;
    soon("the cancellation", end.closed()).await;
    let (task, mut end) = next(&mut calls).await;
    task.ready();
    until("the owner", async || owners.get("a").is_some()).await;
    drop(task);
    worker.clone().leave();
    soon("the cancellation", end.closed()).await;
    until("no owner", async || owners.get("a").is_none()).await;
}

/// On a single thread, the handler is due before the worker can cancel it, as after a pause.
#[tokio::test]
async fn handler_is_not_polled_after_its_task_is_lost() {
    static HAS_RUN: AtomicBool = AtomicBool::new(false);
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let (worker, mut calls) = start(&cluster, "w", Duration::MAX).await;
    cluster.add_task("a").await.unwrap();
    let (_, end) = next(&mut calls).await;
    let ending: Ending = || {
        HAS_RUN.store(true, Ordering::Relaxed);
        Ok(())
    };
    end.send(ending).unwrap();
    worker.leave();
    assert!(soon("the handler's drop", calls.next()).await.is_none());
    assert!(!HAS_RUN.load(Ordering::Relaxed));
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_cancels_a_handler_that_does_not_open() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let (_worker, mut calls) = start(&cluster, "w", Duration::from_millis(200)).await;
    cluster.add_task("a").await.unwrap();
    let (task, mut end) = next(&mut calls).await;
    soon("the cancellation", end.closed()).await;
    soon("the end", task.ended()).await;
    drop(task);
    let _retry = next(&mut calls).await;
    assert!(
        stored(&cluster)
            .await
            .failure
            .unwrap()
            .error
            .contains("not ready")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_frees_the_move_of_a_handler_that_does_not_close() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m").max_moves(1)).await;
    let hang = async |task: ServedTask| {
        task.ready();
        std::future::pending::<Result<(), String>>().await
    };
    let (info, deadline) = (WorkerInfo::new("hung"), Duration::from_millis(200));
    let hung = Worker::start(&cluster, &info, deadline, hang)
        .await
        .unwrap();
    for name in ["a", "b"] {
        cluster.add_task(name).await.unwrap();
    }
    until("both tasks", async || hung.tasks().len() == 2).await;
    let _other = start(&cluster, "other", Duration::MAX).await;
    soon("the drain", hung.drain()).await.unwrap();
    assert!(
        stored(&cluster)
            .await
            .failure
            .unwrap()
            .error
            .contains("did not close")
    );
}

#[test]
fn handler_runs_on_the_runtime_of_the_caller() {
    let dedicated = tokio::runtime::Runtime::new().unwrap();
    let (_server, client) = dedicated.block_on(one_client());
    let own = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    own.unwrap().block_on(async {
        let (cluster, (ran, mut threads)) = (cluster(&client), mpsc::unbounded_channel());
        let _master = leading(cluster.master("m")).await;
        let handler = async move |_| ran.send(std::thread::current().id());
        let _worker = Worker::start(&cluster, &WorkerInfo::new("w"), Duration::MAX, handler)
            .await
            .unwrap();
        cluster.add_task("a").await.unwrap();
        assert_eq!(
            soon("the handler", threads.recv()).await,
            Some(std::thread::current().id())
        );
    });
}
