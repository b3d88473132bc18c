//! Returns from `main`, which must close the session. Only real sockets show the failure: a socket that
//! is closed with unread replies resets its connection, and the server then stops reading.

use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;
use std::time::Duration;

use quorate_recipes::{Client, CreateMode, blocking};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, until};
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;

use crate::support::{PATH, children, connect, lock, one_client};

/// No session expires during a test, unless the servers shorten this.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Creates an ephemeral znode, and leaves tasks that keep requests in flight.
async fn start_work(client: &Client) {
    let own = format!("{PATH}/own-");
    let created = client.create(&own, "", CreateMode::EphemeralSequential);
    created.await.unwrap();
    for _ in 0..20 {
        let client = client.clone();
        tokio::spawn(async move { while client.get_data(PATH).await.is_ok() {} });
    }
    for _ in 0..20 {
        client.get_data(PATH).await.unwrap();
    }
}

/// Runs `main` several times, and checks that each run has closed its session when it returns.
async fn assert_closes(main: fn(&str)) {
    let (server, admin) = one_client().await;
    let parent = admin.create_with_parents(PATH, &[0; 1000], CreateMode::Persistent);
    parent.await.unwrap();
    for _ in 0..8 {
        let address = server.address().to_string();
        // Like the main thread, this one belongs to no runtime.
        let process = thread::spawn(move || main(&address));
        spawn_blocking(|| process.join().unwrap()).await.unwrap();
        // A write is ordered after the close, on whichever server.
        admin.set_data(PATH, &[0; 1000], None).await.unwrap();
        assert_eq!(children(&admin, PATH).await, [""; 0]);
    }
}

fn run(mut runtime: Builder, address: &str, end: fn()) {
    runtime.enable_all().build().unwrap().block_on(async {
        start_work(&connect(address, TIMEOUT).await).await;
        end();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_runtime_closes_its_session() {
    assert_closes(|address| run(Builder::new_multi_thread(), address, || {})).await;
    assert_closes(|address| run(Builder::new_current_thread(), address, || {})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_runtime_closes_its_session_after_a_panic() {
    assert_closes(|address| {
        let panic = || resume_unwind(Box::new(()));
        let main = AssertUnwindSafe(|| run(Builder::new_multi_thread(), address, panic));
        assert!(catch_unwind(main).is_err());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guard_in_a_spawned_task_does_not_keep_a_blocking_session() {
    assert_closes(|address| {
        let client = blocking::Client::connect(address).unwrap();
        client.block_on(start_work(&client));
        let lock = quorate_recipes::Lock::new(&client, "/lock");
        let guard = client.block_on(lock.acquire()).unwrap();
        client.spawn(async move {
            let _guard = guard;
            pending::<()>().await;
        });
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_ends_although_the_server_does_not_respond() {
    let (server, admin) = one_client().await;
    let relay = Relay::to(server.address());
    let main = move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(connect(relay.address(), TIMEOUT));
        let guard = runtime.block_on(lock(&client).acquire()).unwrap();
        relay.freeze();
        drop((guard, runtime));
        relay
    };
    let relay = soon("the exit", spawn_blocking(main)).await.unwrap();
    assert_eq!(children(&admin, PATH).await.len(), 1);
    relay.heal();
    until("the close", async || {
        children(&admin, PATH).await.is_empty()
    })
    .await;
}
