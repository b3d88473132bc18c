//! In-process ensembles under leader crashes, network partitions and disk stalls, as clients see
//! them. Acknowledged writes must survive on every server.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_client::CreateMode::{Ephemeral, Persistent, PersistentSequential};
use quorate_client::{Client, Error, Membership};
use quorate_server::{Ensemble, EnsembleBuilder, ServerId};
use quorate_system_tests::setup::tolerate_load;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::word;
use quorate_testkit::{PATIENCE, soon, until};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A server disconnects its clients after a tick without a leader, and an election on a busy
/// machine takes longer than the default tick.
const LONG_TICK: Duration = Duration::from_secs(10);

fn tolerant() -> EnsembleBuilder {
    Ensemble::builder().configure(tolerate_load)
}

/// Returns settings for a partition, which only a timeout detects.
fn short_timeouts() -> EnsembleBuilder {
    Ensemble::builder()
}

/// Starts three servers, and returns the settled ensemble, its leader and its followers.
async fn three(settings: EnsembleBuilder) -> (Ensemble, ServerId, [ServerId; 2]) {
    let ensemble = settings.start().await.unwrap();
    let leader = ensemble.settled().await.unwrap();
    let mut followers = ensemble.ids();
    followers.retain(|id| *id != leader);
    (ensemble, leader, [followers[0], followers[1]])
}

async fn client(ensemble: &Ensemble) -> Client {
    Client::connect(&ensemble.connect_string()).await.unwrap()
}

/// Connects a client to one server only.
async fn client_of(ensemble: &Ensemble, id: ServerId) -> Client {
    let address = ensemble.client_addr(id).unwrap().to_string();
    Client::connect(&address).await.unwrap()
}

/// Creates sequential znodes below `/log` until stopped, and returns the acknowledged ones.
async fn write_until(client: Client, stop: tokio::sync::watch::Receiver<bool>) -> Vec<String> {
    let mut created = Vec::new();
    while !*stop.borrow() {
        match client
            .create("/log/e-", "entry", PersistentSequential)
            .await
        {
            Ok(node) => created.push(node.path),
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    }
    created
}

async fn children(ensemble: &Ensemble, id: ServerId, path: &str) -> BTreeSet<String> {
    let client = client_of(ensemble, id).await;
    client.sync(path).await.unwrap();
    let children = client.get_children(path).await.unwrap();
    client.close().await.unwrap();
    children.into_iter().collect()
}

/// Waits until a server other than `old` is the leader.
async fn another_leads(ensemble: &Ensemble, old: ServerId) {
    until("another leader", async || {
        ensemble.leader().await.unwrap() != old
    })
    .await;
}

/// Waits until a server serves clients at this address.
async fn moved_to(ensemble: &Ensemble, id: ServerId, address: SocketAddr) {
    until("its new address", async || {
        ensemble.client_addr(id) == Some(address)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconfig_moves_a_running_member_to_other_ports() {
    let settings = Ensemble::builder().voters(3).configure(|config| {
        tolerate_load(config);
        config.reconfig_enabled = true;
        config.skip_acl = true;
    });
    let mut ensemble = settings.start().await.unwrap();
    ensemble.settled().await.unwrap();
    let [first, second, third] = [1, 2, 3].map(ServerId);
    let old = ensemble.client_addr(first).unwrap();
    let stays = client_of(&ensemble, first).await;

    let host = Ipv4Addr::new(127, 0, 0, 9);
    let [quorum, election, clients] = [(); 3].map(|()| free_port());
    let occupant = TcpListener::bind((host, clients)).unwrap();
    let line = format!("server.1={host}:{quorum}:{election}:participant;{host}:{clients}");
    let operator = client_of(&ensemble, second).await;
    let joining = Membership::Change {
        joining: Some(&line),
        leaving: None,
    };
    // The port is in use, and the next configuration specifies it again.
    for _ in 0..2 {
        let moved = operator.reconfig(joining, None).await.unwrap();
        assert_eq!(moved.members.len(), 3);
    }
    drop(occupant);

    let new = (host, clients).into();
    moved_to(&ensemble, first, new).await;
    let moved = client_of(&ensemble, first).await;
    assert_eq!(moved.server_addr(), Some(new));
    assert!(tokio::net::TcpStream::connect(old).await.is_err());
    // Existing connections are unaffected.
    stays.create("/stays", "", Persistent).await.unwrap();
    assert_eq!(stays.server_addr(), Some(old));

    // The members reconnect on the new ports in both directions, for elections and as followers.
    ensemble.hand_over(Some(first)).await.unwrap();
    for id in [third, second] {
        ensemble.stop(id).await.unwrap();
        ensemble.restart(id).await.unwrap();
        assert_eq!(ensemble.settled().await.unwrap(), first);
    }
    ensemble.stop(first).await.unwrap();
    ensemble.restart(first).await.unwrap();
    ensemble.settled().await.unwrap();
    moved_to(&ensemble, first, new).await;
    assert!(children(&ensemble, first, "/").await.contains("stays"));
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_leader_crashes() {
    let mut ensemble = tolerant().start().await.unwrap();
    let setup = client(&ensemble).await;
    setup.create("/log", "", Persistent).await.unwrap();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut writers = Vec::new();
    for _ in 0..4 {
        let client = client(&ensemble).await;
        writers.push(tokio::spawn(write_until(client, stopped.clone())));
    }
    for _ in 0..3 {
        let leader = ensemble.leader().await.unwrap();
        ensemble.kill(leader).await;
        ensemble.leader().await.unwrap();
        ensemble.restart(leader).await.unwrap();
        ensemble.settled().await.unwrap();
    }
    stop.send_replace(true);
    let mut acknowledged = BTreeSet::new();
    for writer in writers {
        for path in soon("writer", writer).await.unwrap() {
            assert!(
                acknowledged.insert(path["/log/".len()..].to_owned()),
                "{path} twice"
            );
        }
    }
    assert!(!acknowledged.is_empty());
    let mut all = Vec::new();
    for id in ensemble.ids() {
        all.push(children(&ensemble, id, "/log").await);
    }
    assert!(
        all.windows(2).all(|pair| pair[0] == pair[1]),
        "the servers differ"
    );
    assert!(
        acknowledged.is_subset(&all[0]),
        "an acknowledged write is lost"
    );
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_commits_nothing() {
    let (ensemble, old, rest) = three(short_timeouts()).await;
    let client = client_of(&ensemble, old).await;
    client.create("/before", "", Persistent).await.unwrap();
    ensemble.partition(&[&rest]);
    let lost = client.create("/lost", "", Persistent);
    another_leads(&ensemble, old).await;
    let other = client_of(&ensemble, rest[0]).await;
    other.create("/after", "", Persistent).await.unwrap();
    ensemble.heal();
    let is_acknowledged = soon("lost", lost).await.is_ok();
    ensemble.settled().await.unwrap();
    let names = children(&ensemble, old, "/").await;
    assert!(names.contains("before") && names.contains("after"));
    assert_eq!(names.contains("lost"), is_acknowledged);
    // If the connection has survived, the old leader has submitted the write to the new one.
    if is_acknowledged {
        let reader = client_of(&ensemble, old).await;
        let czxid = async |path| reader.get_data(path).await.unwrap().1.czxid;
        let is_later = czxid("/lost").await > czxid("/after").await;
        assert!(is_later, "a minority has committed");
    }
    ensemble.shutdown().await.unwrap();
}

/// Whether or not the followers receive its packets, the leader cannot confirm its quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_acks_does_not_complete_sync() {
    for both_ways in [true, false] {
        let (ensemble, old, rest) = three(short_timeouts()).await;
        let client = client_of(&ensemble, old).await;
        let fresh = client.linearizable();
        client.create("/n", "before", Persistent).await.unwrap();
        assert_eq!(&*fresh.get_data("/n").await.unwrap().0, b"before");
        if both_ways {
            ensemble.partition(&[&rest]);
        } else {
            rest.iter().for_each(|id| ensemble.cut(*id, old));
        }
        let asked = fresh.get_data("/n");
        let answered = tokio::spawn(async { asked.await.is_ok() });
        let other = client_of(&ensemble, rest[0]).await;
        let changed = other.retry_idempotent(|| other.set_data("/n", "after", None));
        soon("changed", changed).await.unwrap();
        let refused = !answered.is_finished() || !answered.await.unwrap();
        assert!(refused, "answered by a leader whom nobody follows");
        let asked = fresh.get_data("/n");
        ensemble.heal();
        if let Ok((data, _)) = soon("asked", asked).await {
            assert_eq!(&*data, b"after");
        }
        let asked = fresh.retry(|| fresh.get_data("/n"));
        let (data, _) = soon("asked", asked).await.unwrap();
        assert_eq!(&*data, b"after");
        ensemble.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_keep_their_clients_when_the_leader_dies() {
    let (mut ensemble, leader, [follower, _]) = three(tolerant().tick_time(LONG_TICK)).await;
    let client = client_of(&ensemble, follower).await;
    client.create("/mine", "", Ephemeral).await.unwrap();
    let mut states = client.watch_state();
    states.mark_unchanged();
    ensemble.kill(leader).await;
    ensemble.leader().await.unwrap();
    let begin = Instant::now();
    while let Err(error) = client.set_data("/mine", "again", None).await {
        assert!(
            error.is_transient() && begin.elapsed() < PATIENCE,
            "{error}"
        );
    }
    assert!(
        !states.has_changed().unwrap(),
        "the client was disconnected"
    );
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_steps_down_when_its_disk_stalls() {
    let (ensemble, old, [follower, _]) = three(tolerant()).await;
    let client = client_of(&ensemble, follower).await;
    ensemble.hang_disk(old, true);
    // The leader detects the stall only when it writes.
    let write = client.create("/while-it-hangs", "", Persistent);
    another_leads(&ensemble, old).await;
    if let Err(error) = soon("write", write).await {
        let is_lost = matches!(error, Error::ConnectionLoss { .. });
        assert!(is_lost || error.is_transient(), "{error}");
    }
    ensemble.hang_disk(old, false);
    ensemble.settled().await.unwrap();
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_server_catches_up() {
    let (mut ensemble, leader, [away, _]) = three(tolerant()).await;
    let client = client_of(&ensemble, leader).await;
    client.create("/log", "", Persistent).await.unwrap();
    ensemble.kill(away).await;
    for _ in 0..50 {
        let writes = (0..100).map(|_| client.create("/log/e-", "entry", PersistentSequential));
        for write in writes.collect::<Vec<_>>() {
            write.await.unwrap();
        }
    }
    ensemble.restart(away).await.unwrap();
    ensemble.settled().await.unwrap();
    assert_eq!(children(&ensemble, away, "/log").await.len(), 5000);
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_causes_no_client_errors() {
    let mut ensemble = tolerant().tick_time(LONG_TICK).start().await.unwrap();
    let setup = client(&ensemble).await;
    setup.create("/register", "", Persistent).await.unwrap();
    let leader = ensemble.settled().await.unwrap();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut writers = JoinSet::new();
    for id in ensemble.ids().repeat(2) {
        let (client, stopped) = (client_of(&ensemble, id).await, stopped.clone());
        writers.spawn(async move {
            let mut written = 0;
            while !*stopped.borrow() {
                client.set_data("/register", "x", None).await.unwrap();
                written += 1;
            }
            written
        });
    }
    let next = ensemble.hand_over(None).await.unwrap();
    assert_ne!(next, leader);
    let next = ensemble.hand_over(Some(leader)).await.unwrap();
    assert_eq!(next, leader);
    stop.send_replace(true);
    while let Some(written) = soon("writers.join_next()", writers.join_next()).await {
        assert!(written.unwrap() > 0);
    }
    ensemble.stop(leader).await.unwrap();
    ensemble.leader().await.unwrap();
    ensemble.restart(leader).await.unwrap();
    ensemble.settled().await.unwrap();
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graceful_shutdown_responds_to_in_flight_requests() {
    let (mut ensemble, _, [id, _]) = three(tolerant()).await;
    let address = ensemble.client_addr(id).unwrap();
    let client = client_of(&ensemble, id).await;
    for each in ensemble.ids() {
        ensemble.slow_disk(each, Duration::from_millis(200));
    }
    let write = tokio::spawn(client.create("/slow", "", Persistent));
    // A request that the server has not read yet is not in flight, and fails with the connection.
    until("the server has read the write", async || {
        let stats = tokio::task::block_in_place(|| word(address, "srvr")).unwrap();
        stats.contains("Outstanding: 1") || write.is_finished()
    })
    .await;
    let asks = async {
        let closed = async {
            while tokio::net::TcpStream::connect(address).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        soon("closed", closed).await;
        // Its connections are notified right afterwards, and there is no event to wait for.
        tokio::time::sleep(Duration::from_millis(50)).await;
        client.get_children("/").await
    };
    let (stopped, written, read) = tokio::join!(ensemble.stop(id), write, asks);
    stopped.unwrap();
    written.unwrap().unwrap();
    assert!(read.unwrap().contains(&"slow".to_owned()));
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_server_ensemble_stops_immediately() {
    let mut ensemble = Ensemble::start(1).await.unwrap();
    let id = ensemble.leader().await.unwrap();
    // Shorter than the timeout of a leadership transfer.
    timeout(Duration::from_secs(5), ensemble.stop(id))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_with_many_ephemerals_closes() {
    // Together, their paths exceed the maximum packet size between servers.
    const MANY: usize = 700;
    let (ensemble, leader, _) = three(tolerant()).await;
    let owner = client(&ensemble).await;
    let name = "e".repeat(3500);
    let creating = (0..MANY).map(|n| {
        let path = format!("/{name}-{n}");
        owner.create(&path, "", Ephemeral)
    });
    for created in join_all(creating).await {
        created.unwrap();
    }
    let watcher = client(&ensemble).await;
    soon("owner.close()", owner.close()).await.unwrap();
    for id in ensemble.ids() {
        let left = children(&ensemble, id, "/").await;
        assert_eq!(left.len(), 1, "server {id} has {}", left.len());
    }
    let written = watcher.create("/after", "", Persistent);
    soon("written", written).await.unwrap();
    assert_eq!(ensemble.settled().await.unwrap(), leader);
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_accept_oversized_transactions_from_the_leader() {
    const LAST: ServerId = ServerId(3);
    // The log may predate a lower limit, or come from another server.
    let settings = Ensemble::builder().configure(|config| {
        tolerate_load(config);
        if config.server_id() == LAST {
            config.jute_max_buffer = 4 << 20;
        }
    });
    let ensemble = settings.start().await.unwrap();
    if ensemble.settled().await.unwrap() != LAST {
        ensemble.hand_over(Some(LAST)).await.unwrap();
        ensemble.settled().await.unwrap();
    }
    let address = ensemble.client_addr(LAST).unwrap().to_string();
    let writer = Client::builder().max_frame(4 << 20).connect(&address);
    let writer = writer.await.unwrap();
    let written = writer.create("/long", &vec![0; 3 << 20], Persistent);
    soon("written", written).await.unwrap();
    for id in ensemble.ids() {
        assert!(children(&ensemble, id, "/").await.contains("long"));
    }
    ensemble.shutdown().await.unwrap();
}
