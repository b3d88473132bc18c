//! Background tasks survive transient errors: a stray znode, a revoked permission, a read-only
//! server and a missing chroot. A waiter that is not polled blocks no other.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::coordination::{Cluster, Worker, WorkerInfo};
use quorate_recipes::{
    Acl, Cache, Candidacy, Client, Config, Election, Error, Group, Lock, NodeState, Partitioner,
    Perms, PersistentNode, Queue, Semaphore, Share, State,
};
use quorate_server::Ensemble;
use quorate_testkit::{soon, spawn_with, until};
use tokio::time::advance;
use tokio::{join, select};

use crate::clock::with_stopped_clock;
use crate::support::{
    LONG, PATH, Servers, children, consume, expire, next, one_client, set_acl, two_clients,
};

/// Expires the session, waits for the next one, and gives the client's tasks time to hit the error.
async fn next_session(servers: &Servers, client: &Client) {
    let last = client.session().unwrap();
    let id = last.id();
    expire(servers, last).await;
    until("the next session", async || {
        client.session().is_some_and(|next| next.id() != id)
    })
    .await;
    time_for_tasks(client).await;
}

async fn time_for_tasks(client: &Client) {
    for _ in 0..50 {
        client.retry(|| client.exists("/")).await.unwrap();
    }
}

async fn leads(candidacy: &mut Candidacy) {
    drop(soon("leadership", candidacy.leading()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn candidacy_survives_a_stray_znode() {
    let (server, one, other) = two_clients().await;
    let mut first = Election::new(&one, PATH).stand();
    leads(&mut first).await;
    let mut second = Election::new(&other, PATH).stand();
    until("two candidates", async || {
        children(&other, PATH).await.len() == 2
    })
    .await;
    let stray = format!("{PATH}/notes");
    one.create(&stray, "", Persistent).await.unwrap();
    next_session(&server, &one).await;
    next_session(&server, &other).await;
    assert!(!first.is_leader() && !second.is_leader());
    one.delete(&stray, None).await.unwrap();
    soon("a leader", async {
        select! {
            first = first.leading() => drop(first.unwrap()),
            second = second.leading() => drop(second.unwrap()),
        }
    })
    .await;
}

/// Sets the permissions of all clients other than the operator.
async fn permit(operator: &Client, paths: &[&str], others: Perms) {
    let acl = [
        Acl::new(Perms::ALL, "auth", ""),
        Acl::new(others, "world", "anyone"),
    ];
    for path in paths {
        set_acl(operator, path, &acl).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn background_recipes_survive_a_revoked_permission() {
    let (server, client, operator) = two_clients().await;
    operator
        .add_auth("digest", "operator:secret")
        .await
        .unwrap();
    let paths = [
        "/app",
        "/app/node",
        "/app/election",
        "/app/copy",
        "/app/value",
    ];
    for path in paths {
        operator.create(path, "0", Persistent).await.unwrap();
    }
    client.sync("/").await.unwrap();
    let node = PersistentNode::new(&client, "/app/node/me", "");
    soon("the znode", node.present()).await.unwrap();
    let mut candidacy = Election::new(&client, "/app/election").stand();
    leads(&mut candidacy).await;
    let cache = soon("the copy", Cache::new(&client, "/app/copy"))
        .await
        .unwrap();
    let value = Config::<String>::new(&client, "/app/value");
    let value = value.follow(String::new()).await.unwrap();
    let cluster = Cluster::new(&client, "/app/cluster");
    let mut share = share_of(&client, "/app/parts").await;
    let worker = Worker::start(
        &cluster,
        &WorkerInfo::new("me"),
        std::time::Duration::MAX,
        async |_| Ok::<_, String>(()),
    )
    .await
    .unwrap();
    let parts = ["/app/parts", "/app/parts/party", "/app/parts/locks"];
    let workers = ["/app/cluster", "/app/cluster/workers"];
    let all = [&paths[..], &parts, &workers].concat();

    permit(&operator, &all, Perms(0)).await;
    next_session(&server, &client).await;
    assert!(!candidacy.is_leader() && !cache.is_current() && !value.is_current());
    for path in ["/app/copy", "/app/value"] {
        operator.set_data(path, "1", None).await.unwrap();
    }
    permit(&operator, &all, Perms::ALL).await;

    soon("the znode", node.present()).await.unwrap();
    leads(&mut candidacy).await;
    until("the copy", async || {
        cache.is_current() && cache.get("/app/copy").unwrap().data == "1"
    })
    .await;
    until("the value", async || {
        value.is_current() && *value.borrow() == "1"
    })
    .await;
    has_item(&mut share).await;
    until("the worker", async || !worker.guard().state().is_lost()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_node_retries_a_rejected_delete() {
    let (_server, client, operator) = two_clients().await;
    operator
        .add_auth("digest", "operator:secret")
        .await
        .unwrap();
    let paths = ["/up/closed", "/up/dropped", "/up/again"];
    let [closed, dropped, again] = paths.map(|path| PersistentNode::new(&client, path, "old"));
    for node in [&closed, &dropped, &again] {
        soon("the znode", node.present()).await.unwrap();
    }
    permit(&operator, &["/up"], Perms::READ).await;
    assert_matches!(
        closed.close().await,
        Err(Error::Client(ClientError::NoAuth { .. }))
    );
    let ended = dropped.ended();
    drop(dropped);
    drop(soon("the refusal", ended).await);
    assert!(again.close().await.is_err());
    let before = client.exists("/up/again").await.unwrap().unwrap();
    let again = PersistentNode::new(&client, "/up/again", "new");
    soon("the same znode", again.present()).await.unwrap();

    permit(&operator, &["/up"], Perms::ALL).await;
    until("one znode", async || {
        children(&client, "/up").await == ["again"]
    })
    .await;
    let (data, stat) = client.get_data("/up/again").await.unwrap();
    assert_eq!((&data[..], stat.czxid), (&b"new"[..], before.czxid));
}

/// Joins a partitioner as its only member, and waits for its only item.
async fn share_of(client: &Client, path: &str) -> Share {
    let partitioner = Partitioner::new(client, path, ["a"]);
    let mut share = partitioner.join("me").await.unwrap();
    has_item(&mut share).await;
    share
}

async fn has_item(share: &mut Share) {
    soon("the item", async {
        while share.guards().is_empty() {
            share.changed().await.unwrap();
        }
    })
    .await;
}

/// The caller gets the error, which may indicate a bug, and the task keeps retrying.
#[tokio::test(flavor = "multi_thread")]
async fn startup_rejection_is_reported_and_retried() {
    let (server, operator) = one_client().await;
    operator
        .add_auth("digest", "operator:secret")
        .await
        .unwrap();
    operator.create("/app", "", Persistent).await.unwrap();
    permit(&operator, &["/app"], Perms(0)).await;
    with_stopped_clock(async || {
        let client = server.client(LONG).await;
        let node = PersistentNode::new(&client, "/app/me", "");
        let mut candidacy = Election::new(&client, "/app/election").stand();
        let mut members = Group::<String>::new(&client, "/app").events();
        let mut outcomes = async || {
            let (present, leading, listed) =
                join!(node.present(), candidacy.leading(), next(&mut members));
            [present, leading.map(drop), listed.map(drop)]
        };
        for refused in outcomes().await {
            assert_matches!(refused, Err(Error::Client(ClientError::NoAuth { .. })));
        }
        assert_matches!(node.state(), NodeState::Refused(_) | NodeState::Absent);
        permit(&operator, &["/app"], Perms::ALL).await;
        client.sync("/").await.unwrap();
        // These calls begin before the retries, and must not report the old rejections again.
        let (retried, ()) = join!(biased; outcomes(), advance(Duration::from_secs(1)));
        assert_matches!(retried, [Ok(()), Ok(()), Ok(())]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn background_recipes_wait_for_a_missing_chroot() {
    let (_server, client) = one_client().await;
    let nowhere = client.with_chroot("/my/app").unwrap();
    let mut candidacy = Election::new(&nowhere, "/election").stand();
    let node = PersistentNode::new(&nowhere, "/here", "");
    let group = Group::<String>::new(&nowhere, "/group");
    let joining = spawn_with!(group, group.join("me", &String::new()).await);
    time_for_tasks(&client).await;
    for path in ["/my", "/my/app"] {
        client.create(path, "", Persistent).await.unwrap();
    }
    leads(&mut candidacy).await;
    soon("the znode", node.present()).await.unwrap();
    drop(soon("the member", joining).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn candidacy_waits_for_a_writable_server() {
    let ensemble = Ensemble::builder()
        .tick_time(Duration::from_millis(300))
        .configure(|config| config.read_only_mode_enabled = true);
    let ensemble = ensemble.start().await.unwrap();
    let leader = ensemble.settled().await.unwrap();
    let ids = ensemble.ids();
    let cut_off = *ids.iter().find(|id| **id != leader).unwrap();
    let address = ensemble.client_addr(cut_off).unwrap().to_string();
    let others: Vec<_> = ids.into_iter().filter(|id| *id != cut_off).collect();
    ensemble.partition(&[&others]);
    let client = Client::builder().read_only(true);
    let client = client.connect(&address).await.unwrap();
    assert_eq!(client.state(), State::ConnectedReadOnly);
    let mut candidacy = Election::new(&client, PATH).stand();
    let mut states = client.watch_state();
    time_for_tasks(&client).await;
    ensemble.heal();
    let writes = states.wait_for(|state| *state == State::Connected);
    drop(soon("a server that writes", writes).await.unwrap());
    leads(&mut candidacy).await;
}

/// Simulates a `select!` loop in which another branch is running.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unpolled_waiter_does_not_block_its_successors() {
    let (_server, client, other) = two_clients().await;
    let lock = |client| Lock::new(client, "/lock");
    let semaphore = |client| Semaphore::new(client, "/semaphore", 1);
    let queue = |client| Queue::<String>::new(client, "/queue");
    let held = lock(&other).acquire().await.unwrap();
    let permit = semaphore(&other).acquire().await.unwrap();

    let (lock, semaphore, queue) = (lock(&client), semaphore(&client), queue(&client));
    let mut idle_lock = pin!(lock.acquire());
    let mut idle_permit = pin!(semaphore.acquire());
    let mut idle_consumer = pin!(queue.take());
    let wait_for_waiters = async |number| {
        until("places in line", async || {
            children(&other, "/lock").await.len() == number + 1
                && semaphore.waiters().await.unwrap().len() == number
                && queue.waiters().await.unwrap().len() == number
        })
        .await;
        time_for_tasks(&other).await;
    };
    select! {
        _ = &mut idle_lock => panic!("the lock is taken"),
        _ = &mut idle_permit => panic!("the permit is taken"),
        _ = &mut idle_consumer => panic!("there is no item"),
        () = wait_for_waiters(1) => {}
    }
    let next_lock = spawn_with!(lock = Lock::new(&other, "/lock"), lock.acquire().await);
    let next_permit = spawn_with!(
        semaphore = Semaphore::new(&other, "/semaphore", 1),
        semaphore.acquire().await
    );
    let next_consumer = spawn_with!(
        queue = Queue::<String>::new(&other, "/queue"),
        consume(&queue).await
    );
    wait_for_waiters(2).await;
    held.release().await.unwrap();
    permit.release().await.unwrap();
    queue.put(&"a".to_owned()).await.unwrap();
    let held = soon("the lock", next_lock).await.unwrap().unwrap();
    let permit = soon("the permit", next_permit).await.unwrap().unwrap();
    let item = soon("the item", next_consumer).await.unwrap();
    assert_eq!(item.unwrap(), "a");

    // The stalled waiters have lost only their positions.
    held.release().await.unwrap();
    permit.release().await.unwrap();
    queue.put(&"b".to_owned()).await.unwrap();
    drop(soon("the lock", idle_lock).await.unwrap());
    drop(soon("the permit", idle_permit).await.unwrap());
    assert_eq!(
        soon("the item", idle_consumer).await.unwrap().payload(),
        "b"
    );
}

/// The task of the dropped membership may not have deleted its znode yet.
#[tokio::test(flavor = "multi_thread")]
async fn group_member_can_rejoin_immediately() {
    let (_server, client, other) = two_clients().await;
    let group = Group::<String>::new(&client, PATH);
    let mut member = group.join("me", &String::new()).await.unwrap();
    for _ in 0..50 {
        drop(member);
        member = group.join("me", &String::new()).await.unwrap();
        let before = client.exists(member.node().path()).await.unwrap();
        client.sync("/").await.unwrap();
        let after = client.exists(member.node().path()).await.unwrap();
        assert!(before.is_some() && before == after);
    }
    let theirs = Group::<String>::new(&other, PATH).ids().await.unwrap();
    assert_eq!(theirs.len(), 1);
}
