//! Clones of a task that outlive their worker.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures::FutureExt;
use quorate_recipes::Client;
use quorate_recipes::coordination::{ServedTask, Worker};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, until};
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::handlers::stored;
use super::{cluster, join, leading, serves};
use crate::support::{LONG, PATH, Servers, children, connect, one_client};

const TICK: Duration = Duration::from_millis(100);
const SHORT: Duration = Duration::from_secs(2);

/// Starts a worker with one task, and returns a clone of that task.
async fn serving(client: &Client) -> (Worker, ServedTask) {
    cluster(client).add_task("a").await.unwrap();
    let worker = join(&cluster(client), "w").await;
    serves(&worker, 1).await;
    let clone = worker.task("a").unwrap();
    (worker, clone)
}

/// Returns a clone whose worker and runtime have ended, in the given order.
async fn after_main(server: &Servers, timeout: Duration, is_worker_first: bool) -> ServedTask {
    let address = server.address().to_string();
    let main = move || {
        let mut runtime = Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        let (worker, clone) =
            runtime.block_on(async { serving(&connect(&address, timeout).await).await });
        if is_worker_first {
            drop(worker);
        }
        drop(runtime);
        clone
    };
    spawn_blocking(main).await.unwrap()
}

async fn workers(client: &Client) -> usize {
    client.transaction().commit().await.unwrap();
    children(client, &format!("{PATH}/workers")).await.len()
}

async fn departure(client: &Client) {
    until("the departure", async || workers(client).await == 0).await;
}

#[tokio::test]
async fn clone_keeps_the_task_of_a_dropped_worker_from_its_successor() {
    for cancels_shutdown in [false, true] {
        let (_server, client) = one_client().await;
        let cluster = cluster(&client);
        let _master = leading(cluster.master("m")).await;
        let (worker, clone) = serving(&client).await;
        let name = worker.name();
        if cancels_shutdown {
            assert!(worker.shutdown(LONG).now_or_never().is_none());
        }
        drop(worker);
        assert!(clone.state().is_lost());
        let successor = join(&cluster, "w").await;
        assert_eq!(cluster.workers().await.unwrap().len(), 2);
        assert_eq!(stored(&cluster).await.worker, Some(name));
        drop(clone);
        assert_eq!(workers(&client).await, 1);
        serves(&successor, 1).await;
    }
}

#[tokio::test]
async fn dropped_worker_without_clones_leaves_before_the_next_call() {
    let (_server, client) = one_client().await;
    let _master = leading(cluster(&client).master("m")).await;
    let (worker, clone) = serving(&client).await;
    let _lost = worker.lost();
    let _ended = clone.ended();
    drop(clone);
    drop(worker);
    assert!(cluster(&client).workers().await.unwrap().is_empty());
}

#[tokio::test]
async fn dropped_worker_receives_no_task_while_a_clone_keeps_its_znode() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let (worker, _clone) = serving(&client).await;
    let name = worker.name();
    drop(worker);
    let other = join(&cluster, "other").await;
    for task in ["b", "c", "d", "e"] {
        cluster.add_task(task).await.unwrap();
    }
    serves(&other, 4).await;
    assert_eq!(stored(&cluster).await.worker, Some(name));
}

#[tokio::test]
async fn task_keeps_the_znode_of_a_worker_that_has_left() {
    let (_server, client) = one_client().await;
    let _master = leading(cluster(&client).master("m")).await;
    let (worker, clone) = serving(&client).await;
    worker.leave();
    assert!(clone.state().is_lost());
    assert_eq!(workers(&client).await, 1);
    drop(clone);
    departure(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_keeps_its_task_after_a_return_from_main() {
    for is_worker_first in [true, false] {
        let (server, client) = one_client().await;
        let _master = leading(cluster(&client).master("m")).await;
        let clone = after_main(&server, LONG, is_worker_first).await;
        assert!(clone.state().is_lost());
        assert_eq!(workers(&client).await, 1);
        drop(clone);
        departure(&client).await;
    }
}

/// Runs a worker in a `main` of its own, and gives a clone of its task to a thread that stops shortly
/// after the task has ended. Returns whether the thread had stopped when `main` was over.
fn main_outlasts_its_thread(address: String, mut runtime: Builder, is_spawned: bool) -> bool {
    let has_stopped = Arc::new(AtomicBool::new(false));
    let stop = Arc::clone(&has_stopped);
    let main = async move || {
        let (worker, clone) = serving(&connect(&address, LONG).await).await;
        thread::spawn(move || {
            while !clone.state().is_lost() {
                thread::sleep(Duration::from_millis(1));
            }
            // The last step of its work.
            thread::sleep(TICK);
            stop.store(true, Ordering::SeqCst);
        });
        if is_spawned {
            tokio::spawn(async move {
                let _worker = worker;
                pending::<()>().await;
            });
        }
    };
    let process = thread::spawn(move || runtime.enable_all().build().unwrap().block_on(main()));
    process.join().unwrap();
    has_stopped.load(Ordering::SeqCst)
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_waits_for_a_thread_to_drop_its_clone() {
    for runtime in [Builder::new_multi_thread, Builder::new_current_thread] {
        for is_spawned in [false, true] {
            let (server, client) = one_client().await;
            let _master = leading(cluster(&client).master("m")).await;
            let address = server.address().to_string();
            let main = move || main_outlasts_its_thread(address, runtime(), is_spawned);
            let has_waited = spawn_blocking(main).await.unwrap();
            assert!(has_waited, "spawned: {is_spawned}");
            departure(&client).await;
        }
    }
}

/// Closes a worker's client while a clone of its task remains. Returns how long the end of `main`
/// then takes.
fn exit_time_after_a_close(address: &str, mut runtime: Builder) -> Duration {
    let main = async || {
        let client = connect(address, LONG).await;
        let (_worker, clone) = serving(&client).await;
        client.close().await.unwrap();
        (clone, Instant::now())
    };
    let process = move || runtime.enable_all().build().unwrap().block_on(main());
    let (_clone, closed) = thread::scope(|scope| scope.spawn(process).join().unwrap());
    closed.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_does_not_wait_for_a_clone_after_a_close() {
    for runtime in [Builder::new_multi_thread, Builder::new_current_thread] {
        // The wait would take a second every time, whereas a busy machine delays only some exits.
        let exits_promptly = async || {
            let (server, client) = one_client().await;
            let _master = leading(cluster(&client).master("m")).await;
            let address = server.address().to_string();
            let exit = spawn_blocking(move || exit_time_after_a_close(&address, runtime()));
            exit.await.unwrap() < Duration::from_millis(900)
        };
        Box::pin(until("an exit without the wait", exits_promptly)).await;
    }
}

/// The tasks cannot have moved, so a thread still gets the time to finish its work.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn exit_waits_for_a_clone_after_a_failed_close() {
    let (server, client) = one_client().await;
    let _master = leading(cluster(&client).master("m")).await;
    let relay = Relay::to(server.address());
    let main = async move || {
        // The close fails after a third of this timeout.
        let client = connect(relay.address(), Duration::from_secs(15)).await;
        let (_worker, clone) = serving(&client).await;
        relay.cut();
        client.close().await.unwrap_err();
        (clone, Instant::now())
    };
    let mut runtime = Builder::new_multi_thread();
    let process = thread::spawn(move || runtime.enable_all().build().unwrap().block_on(main()));
    let (_clone, closed) = spawn_blocking(|| process.join().unwrap()).await.unwrap();
    assert!(closed.elapsed() >= Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stored_clone_does_not_keep_its_task_forever() {
    let server = Servers::start(TICK).await;
    let client = server.client(SHORT).await;
    let _master = leading(cluster(&client).master("m")).await;
    let (worker, _stored) = serving(&client).await;
    drop(worker);
    departure(&client).await;
    for is_worker_first in [true, false] {
        let _stored = after_main(&server, SHORT, is_worker_first).await;
        departure(&client).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn exit_is_blamed_on_a_new_task_although_its_clone_delays_the_departure() {
    let (_server, client) = one_client().await;
    let cluster = cluster(&client);
    let _master = leading(cluster.master("m")).await;
    let (worker, clone) = serving(&client).await;
    drop(worker);
    soon("the handler's end", clone.ended()).await;
    // A task that has been open for this long before an exit is not blamed.
    sleep(Duration::from_secs(3)).await;
    drop(clone);
    until("the blame", async || {
        stored(&cluster).await.failure.is_some()
    })
    .await;
}
