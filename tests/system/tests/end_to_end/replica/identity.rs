//! The id, name and ports of a replica, and the advice when one of them is wrong.

use std::assert_matches;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use quorate_recipes::{Client, Replica, ReplicaError, Security};
use quorate_server::ServerError;
use quorate_testkit::ports::free_port;
use quorate_testkit::{PATIENCE, eventually, soon};

use super::{Service, count};

/// Returns the quorum, election and client port of an entry.
fn ports(entry: &str) -> Vec<u16> {
    let numbers = entry.split([':', ';']).skip(1);
    numbers.map(|it| it.parse().unwrap()).collect()
}

/// Asks a member for the id of `asker`, as a new replica does (spec: replicas, section 2).
fn request_id(member: &str, asker: &str) -> Option<u32> {
    let mut stream = TcpStream::connect(("127.0.0.1", ports(member)[1])).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut message = Vec::new();
    message.extend((-65536_i64).to_be_bytes());
    message.extend((i64::MAX - 2).to_be_bytes());
    message.extend(b"\0\0\0\x090.0.0.0:0");
    message.extend(u16::try_from(asker.len()).unwrap().to_be_bytes());
    message.extend(asker.as_bytes());
    stream.write_all(&message).ok()?;
    let mut status = Vec::new();
    stream.read_to_end(&mut status).ok()?;
    let status = String::from_utf8_lossy(&status);
    let id = status.lines().find_map(|it| it.strip_prefix("asker="))?;
    id.parse().ok()
}

/// Starts a replica whose list has only the first host, and opens a session on its member.
async fn start_with_one_voter(service: &Service, at: usize) -> (Replica, Client) {
    let directory = service.home.path(&at.to_string());
    let builder = Replica::builder(&service.hosts[..1], directory, Security::none());
    let started = builder.address(&service.hosts[at]).start();
    let replica = soon("the start", started).await.unwrap();
    let client = Client::connect(&service.client_address(at)).await.unwrap();
    count(&client).await;
    (replica, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_ids_stay_apart_after_hundreds_of_unlisted_replicas() {
    let service = Service::new(4, Security::none());
    let _voter = start_with_one_voter(&service, 0).await;
    let _running = start_with_one_voter(&service, 1).await;
    for expected in 103..357 {
        let asker = match expected {
            103 => service.hosts[2].clone(),
            _ => format!("gone-{expected}"),
        };
        let id = eventually("an id", || request_id(&service.hosts[0], &asker));
        assert_eq!(id, expected);
    }
    let (_late, late_client) = start_with_one_voter(&service, 3).await;
    let (_early, early_client) = start_with_one_voter(&service, 2).await;
    // The ids 357 and 358 have the lowest bytes of running replicas.
    assert_eq!(service.home.read("3/myid"), "359\n");
    for (client, server) in [(early_client, 103), (late_client, 359)] {
        let [low, .., high] = client.session().unwrap().id().0.to_be_bytes();
        assert_eq!(u16::from_be_bytes([high, low]), server);
    }
}

#[tokio::test]
async fn taken_port_leaves_the_directory_free_for_another_entry() {
    let mut service = Service::new(1, Security::none());
    for port in ports(&service.hosts[0]) {
        let _holder = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let started = service.builder(0).start().await;
        let Err(ReplicaError::Member(error)) = started else {
            panic!("{started:?}");
        };
        assert_matches!(
            &*error,
            ServerError::Listen { source, .. } | ServerError::QuorumPort { source, .. }
                if source.kind() == ErrorKind::AddrInUse
        );
        let error = error.to_string();
        assert!(error.contains("its entry in the list"), "{error}");
        assert!(!service.home.path("0").exists());
    }
    service.hosts = Service::new(1, Security::none()).hosts;
    count(service.start(0).await.client()).await;
}

#[tokio::test]
async fn respelled_entry_is_rejected_with_the_spelling_that_keeps_the_data() {
    let mut service = Service::new(1, Security::none());
    let entry = service.hosts[0].clone();
    let replica = service.start(0).await;
    count(replica.client()).await;
    replica.shutdown().await.unwrap();
    let (peer_part, _) = entry.split_once(';').unwrap();
    let other_port = format!("{peer_part};{}", free_port());
    for respelled in [entry.replace("127.0.0.1", "localhost"), other_port] {
        service.hosts[0] = respelled;
        let error = service.builder(0).start().await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("write it as {entry} in the list")),
            "{error}"
        );
        assert!(error.contains("Keep the directory"), "{error}");
    }
    service.hosts[0] = entry;
    assert_eq!(count(service.start(0).await.client()).await, 2);
}
