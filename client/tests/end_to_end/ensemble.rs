//! The client against an ensemble whose servers join, leave and are partitioned.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use futures::{Stream, StreamExt};
use quorate_client::CreateMode::{Ephemeral, EphemeralSequential, Persistent};
use quorate_client::{Client, Error, EventKind, Membership, State, WatchedEvent};
use quorate_server::{Ensemble, ServerId};
use quorate_testkit::{becomes, soon};

use crate::tolerate_stalls;

/// The number of clients that are spread over the servers.
const CLIENTS: usize = 40;

async fn three_servers() -> Ensemble {
    let builder = Ensemble::builder().configure(tolerate_stalls);
    builder.start().await.unwrap()
}

/// Starts an ensemble that any client may reconfigure.
async fn open_ensemble(servers: usize) -> Ensemble {
    Ensemble::builder()
        .voters(servers)
        .configure(|config| {
            tolerate_stalls(config);
            config.reconfig_enabled = true;
            config.skip_acl = true;
        })
        .start()
        .await
        .unwrap()
}

/// Clients that follow the membership, each with an ephemeral znode.
async fn crowd(ensemble: &Ensemble) -> Vec<Client> {
    let servers = ensemble.connect_string();
    let clients = (0..CLIENTS).map(|number| {
        let builder = Client::builder().follow_membership(true);
        let connecting = builder.connect(&servers);
        async move {
            let client = connecting.await.unwrap();
            client
                .create(&format!("/c-{number}"), "", Ephemeral)
                .await
                .unwrap();
            client
        }
    });
    soon("the clients", join_all(clients)).await
}

/// Returns the number of clients on each server. All clients must be connected.
fn load(ensemble: &Ensemble, clients: &[Client]) -> BTreeMap<ServerId, usize> {
    let mut load: BTreeMap<ServerId, usize> =
        ensemble.ids().into_iter().map(|id| (id, 0)).collect();
    for client in clients {
        let server = client.server_addr();
        let at = load
            .iter_mut()
            .find(|(id, _)| ensemble.client_addr(**id) == server);
        *at.unwrap().1 += 1;
    }
    load
}

/// Waits until every client is connected and satisfies `wanted`.
async fn settled(clients: &[Client], wanted: impl Fn(&Client) -> bool) {
    let settle = async {
        loop {
            for client in clients {
                client.connected().await.unwrap();
            }
            if clients.iter().all(&wanted) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon("the clients to settle", settle).await;
}

async fn no_session_was_lost(clients: &[Client], watch: &Client) {
    for (number, client) in clients.iter().enumerate() {
        let found = watch.exists(&format!("/c-{number}")).await.unwrap();
        let session = client.session().unwrap().id();
        assert_eq!(found.unwrap().ephemeral_owner, session.0);
        assert_eq!(client.state(), State::Connected);
    }
}

#[tokio::test]
async fn follow_membership_tracks_an_ensemble_that_grows_and_shrinks() {
    let mut ensemble = open_ensemble(3).await;
    let operator = Client::connect(&ensemble.connect_string()).await.unwrap();
    let before = operator.get_config().await.unwrap();
    assert_eq!(before.members.len(), 3);
    assert_eq!(before.connect_string(), Some(ensemble.connect_string()));
    let clients = crowd(&ensemble).await;

    let added = [ensemble.add().await.unwrap(), ensemble.add().await.unwrap()];
    // A client that moves to a server that is still joining falls back to another, and stays there.
    ensemble.settled().await.unwrap();
    let lines = added.map(|id| ensemble.member_line(id).unwrap()).join(",");
    let joining = Membership::Change {
        joining: Some(&lines),
        leaving: None,
    };
    let grown = operator
        .retry_idempotent(|| operator.reconfig(joining, before.version))
        .await
        .unwrap();
    assert_eq!(grown.members.len(), 5);
    assert_matches!(
        operator.reconfig(joining, before.version).await,
        Err(Error::BadVersion { .. })
    );
    // About 40% of the 40 clients move, at random. A unit test with more clients checks the
    // balance.
    settled(&clients, |_| {
        let load = load(&ensemble, &clients);
        added.iter().all(|id| load[id] > 0)
    })
    .await;
    no_session_was_lost(&clients, &operator).await;

    // Keep the leader, so that no election interferes.
    let leader = ensemble.settled().await.unwrap();
    let gone: Vec<ServerId> = ensemble
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .take(2)
        .collect();
    let list = gone
        .iter()
        .map(ServerId::to_string)
        .collect::<Vec<_>>()
        .join(",");
    operator
        .update_servers(&ensemble.client_addr(leader).unwrap().to_string())
        .await
        .unwrap();
    settled(std::slice::from_ref(&operator), |client| {
        client.server_addr() == ensemble.client_addr(leader)
    })
    .await;
    let leaving = Membership::Change {
        joining: None,
        leaving: Some(&list),
    };
    let shrunk = operator.reconfig(leaving, grown.version).await.unwrap();
    assert_eq!(shrunk.members.len(), 3);
    let is_gone = |client: &Client| {
        let mut gone = gone.iter().map(|id| ensemble.client_addr(*id));
        gone.any(|server| server == client.server_addr())
    };
    settled(&clients, |client| {
        client.state() == State::Connected && !is_gone(client)
    })
    .await;
    no_session_was_lost(&clients, &operator).await;
    let spread = load(&ensemble, &clients);
    let staying = spread.iter().filter(|(id, _)| !gone.contains(id));
    for (_, clients) in staying {
        assert!(*clients > 0, "{spread:?}");
    }
}

#[tokio::test]
async fn update_servers_with_an_invalid_list_changes_nothing() {
    let ensemble = Ensemble::start(1).await.unwrap();
    let servers = ensemble.connect_string();
    let client = Client::connect(&format!("{servers}/app")).await.unwrap();
    for (list, reason) in [("", "no server"), ("h:x", "no port"), ("h/other", "chroot")] {
        let error = client.update_servers(list).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    let before = client.server_addr();
    // The same server under another name, with the handle's own chroot.
    let port = before.unwrap().port();
    client
        .update_servers(&format!("localhost:{port}/app"))
        .await
        .unwrap();
    client.sync("/").await.unwrap();
    assert_eq!(client.server_addr(), before);
    client.close().await.unwrap();
    assert_eq!(client.server_addr(), None);
    client.update_servers(&servers).await.unwrap();
}

#[tokio::test]
async fn update_servers_fails_no_request_and_keeps_the_order() {
    let ensemble = three_servers().await;
    let ids = ensemble.ids();
    let address = |id: ServerId| ensemble.client_addr(id).unwrap().to_string();
    let client = Client::connect(&address(ids[0])).await.unwrap();
    let session = client.session().unwrap().id();
    client.create("/n", "", Ephemeral).await.unwrap();
    let mut watch = client.watch("/n").await.unwrap();
    for round in 0..9 {
        let first = client.set_data("/n", "x", 3 * round);
        let second = client.set_data("/n", "y", 3 * round + 1);
        let next = address(ids[usize::try_from(round + 1).unwrap() % ids.len()]);
        client.update_servers(&next).await.unwrap();
        let third = client.set_data("/n", "z", 3 * round + 2);
        for reply in [first, second, third] {
            soon("the write", reply).await.unwrap();
        }
        assert_eq!(client.server_addr().unwrap().to_string(), next);
        assert_eq!(client.session().unwrap().id(), session);
        let event = soon("the event", watch.next()).await.unwrap().unwrap();
        assert_ne!(event.kind, EventKind::Deleted);
    }
}

/// Returns the path of the next event.
async fn next_path(
    watch: &mut (impl Stream<Item = Result<WatchedEvent, Error>> + Unpin),
) -> String {
    let event = soon("the event", watch.next()).await;
    event.unwrap().unwrap().path
}

/// A handle behaves the same for recipes and applications, regardless of its chroot.
#[tokio::test]
async fn chroot_handles_share_a_session_but_not_their_paths() {
    let ensemble = Ensemble::start(1).await.unwrap();
    let root = Client::connect(&ensemble.connect_string()).await.unwrap();
    let mode = Persistent;
    for path in ["/a", "/b", "/b/c"] {
        root.create(path, "", mode).await.unwrap();
    }
    let a = root.with_chroot("/a").unwrap();
    let c = root.with_chroot("/b").unwrap().with_chroot("/c").unwrap();
    assert_eq!(c.chroot(), "/b/c");
    let mut of_root = root.watch_recursive("/").await.unwrap();
    let mut of_a = a.watch_recursive("/").await.unwrap();
    let mut of_c = c.watch_recursive("/").await.unwrap();
    let (_, created) = c.exists_watched("/x").await.unwrap();
    assert_eq!(created.path(), "/x");

    let made = c.create("/x", "", mode).await.unwrap();
    assert_eq!(made.path, "/x");
    assert_eq!(soon("the event", created).await.unwrap().path, "/x");
    assert_eq!(next_path(&mut of_c).await, "/x");
    assert_eq!(next_path(&mut of_root).await, "/b/c/x");
    a.create("/y", "", mode).await.unwrap();
    // No event from the other subtree arrived first.
    assert_eq!(next_path(&mut of_a).await, "/y");
    assert_eq!(next_path(&mut of_root).await, "/a/y");

    let missing = c.get_data("/y").await.unwrap_err();
    assert_matches!(&missing, Error::NoNode { path, .. } if path == "/y");
    let failed = a
        .transaction()
        .check("/x", None)
        .commit()
        .await
        .unwrap_err();
    assert!(failed.to_string().contains("\"/x\""), "{failed}");
    let done = c
        .transaction()
        .create("/z", "", mode)
        .commit()
        .await
        .unwrap();
    assert!(format!("{done:?}").contains("\"/z\""), "{done:?}");
    let session = root.session().unwrap().id();
    assert_eq!(c.session().unwrap().id(), session);

    // Dropping the other handles keeps the session open; closing one closes it for all.
    drop((root, of_root));
    c.sync("/").await.unwrap();
    a.close().await.unwrap();
    assert_matches!(c.sync("/").await, Err(Error::Closed));
    assert_matches!(soon("the event", of_c.next()).await, Some(Ok(_)));
    let end = soon("the watch's end", of_c.next()).await;
    assert_matches!(end, Some(Err(Error::Closed)));
}

#[tokio::test]
async fn chroot_root_gets_a_sequential_child() {
    let ensemble = Ensemble::start(1).await.unwrap();
    let root = Client::connect(&ensemble.connect_string()).await.unwrap();
    let app = root.with_chroot("/app").unwrap();
    let missing = app.create("/", "", EphemeralSequential).await.unwrap_err();
    assert!(
        missing
            .to_string()
            .contains("chroot \"/app\" does not exist"),
        "{missing}"
    );
    root.create("/app", "", Persistent).await.unwrap();
    let created = app.create("/", "", EphemeralSequential).await.unwrap();
    assert_eq!(created.path, "/0000000000");
    let transaction = app.transaction().create("/", "", EphemeralSequential);
    transaction.commit().await.unwrap();
    let mut names = app.get_children("/").await.unwrap();
    names.sort_unstable();
    assert_eq!(names, ["0000000000", "0000000001"]);
    let mut names = root.get_children("/").await.unwrap();
    names.sort_unstable();
    assert_eq!(names, ["app", "zookeeper"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn linearizable_read_sees_writes_acknowledged_to_other_clients() {
    let ensemble = three_servers().await;
    let ids = ensemble.ids();
    let address = |id: ServerId| ensemble.client_addr(id).unwrap().to_string();
    let writer = Client::connect(&address(ids[0])).await.unwrap();
    let readers = join_all(ids.iter().map(async |id| {
        let client = Client::connect(&address(*id)).await.unwrap();
        client.linearizable()
    }))
    .await;
    writer.create("/v", "", Persistent).await.unwrap();
    // Delay the proposals to one server.
    let leader = ensemble.leader().await.unwrap();
    let follower = *ids.iter().find(|id| **id != leader).unwrap();
    ensemble.slow_link(leader, follower, Duration::from_millis(5));
    for version in 1..=100 {
        writer.set_data("/v", "", None).await.unwrap();
        for reader in &readers {
            let (_, stat) = reader.get_data("/v").await.unwrap();
            assert_eq!(stat.version, version);
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn read_only_session_is_replaced_on_a_read_write_server() {
    let ensemble = Ensemble::builder()
        .tick_time(Duration::from_millis(300))
        .configure(|config| config.read_only_mode_enabled = true)
        .start()
        .await
        .unwrap();
    let leader = ensemble.settled().await.unwrap();
    let ids = ensemble.ids();
    let cut_off = *ids.iter().find(|id| **id != leader).unwrap();
    let others: Vec<ServerId> = ids.iter().copied().filter(|id| *id != cut_off).collect();
    ensemble.partition(&[&others]);
    let address = |id: &ServerId| ensemble.client_addr(*id).unwrap().to_string();
    let client = Client::builder()
        .read_only(true)
        .connect(&address(&cut_off))
        .await
        .unwrap();
    assert_eq!(client.state(), State::ConnectedReadOnly);
    let given = client.session().unwrap().id();
    let refused = client.create("/a", "", Ephemeral).await;
    assert_matches!(refused, Err(Error::ReadOnly { .. }));
    let refused = client.linearizable().exists("/").await;
    assert_matches!(&refused, Err(Error::ReadOnly { path }) if path == "/");
    assert!(client.exists("/").await.unwrap().is_some());
    let all: Vec<String> = ids.iter().map(address).collect();
    client.update_servers(&all.join(",")).await.unwrap();
    // The client finds the read-write server in the background, and moves to it.
    becomes(client.watch_state(), State::Connected).await;
    let real = client.session().unwrap().id();
    assert_ne!(real, given);
    client.create("/a", "", Ephemeral).await.unwrap();
    let owner = client.exists("/a").await.unwrap().unwrap().ephemeral_owner;
    assert_eq!(owner, real.0);
}
