//! Sequence numbers that wrap around or repeat at the end of their range.

use std::assert_matches;
use std::future::Future;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Ephemeral, EphemeralSequential, Persistent};
use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Client, Election, PriorityQueue, Queue, RwLock, Semaphore};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, spawn};

use crate::support::{LONG, PATH, connect, consume, one_client};

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_writer_order_survives_sequence_wraparound() {
    let write = |client: Client| async move { RwLock::new(&client, PATH).write().await.unwrap() };
    in_the_order_of_creation(&format!("{PATH}/_c_x-__READ__"), write).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rwlock_reader_order_survives_sequence_wraparound() {
    let read = |client: Client| async move { RwLock::new(&client, PATH).read().await.unwrap() };
    in_the_order_of_creation(&format!("{PATH}/_c_x-__WRIT__"), read).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_order_survives_sequence_wraparound() {
    let campaign = |client: Client| async move {
        let election = Election::new(&client, PATH);
        election.campaign().await.unwrap()
    };
    in_the_order_of_creation(&format!("{PATH}/_c_x-latch-"), campaign).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn semaphore_order_survives_sequence_wraparound() {
    let acquire = |client: Client| async move {
        // Only a call that finds a waiter joins the queue, which would create this znode.
        let queue = format!("{PATH}/locks");
        let created = client.create_with_parents(&queue, "", Persistent).await;
        assert_matches!(created, Ok(_) | Err(ClientError::NodeExists { .. }));
        let semaphore = Semaphore::new(&client, PATH, 1);
        semaphore.acquire().await.unwrap()
    };
    in_the_order_of_creation(&format!("{PATH}/locks/_c_x-lock-"), acquire).await;
}

/// Creates two raw contenders. One has a wrapped number, so it is behind although its number is
/// smaller. The other has the next number, and is ahead because it was created first.
async fn in_the_order_of_creation<T, F>(rival: &str, acquire: impl Fn(Client) -> F)
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (server, client) = one_client().await;
    drop(soon("the first grant", acquire(client.clone())).await);
    let raw = async |name: &str, mode| client.create(name, "", mode).await.unwrap().path;

    let behind = raw(&format!("{rival}-2147483648"), Ephemeral).await;
    drop(soon("a grant past a wrapped number", acquire(client.clone())).await);
    client.delete(&behind, None).await.unwrap();

    let probe = raw(rival, EphemeralSequential).await;
    client.delete(&probe, None).await.unwrap();
    let number: i32 = probe[probe.len() - 10..].parse().unwrap();
    // The raw znode also consumes a sequence number.
    let twin = format!("{rival}{:010}", number + 2);
    let twin = raw(&twin, Ephemeral).await;
    let relay = Relay::to(server.address());
    let waiting = spawn(acquire(connect(relay.address(), LONG).await));
    // The waiter watches the contender with the same number.
    relay
        .until(|traffic| traffic.requests(OpCode::GetData) > 0)
        .await;
    assert!(!waiting.is_finished());
    client.delete(&twin, None).await.unwrap();
    drop(soon("a grant after its twin", waiting).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_order_survives_sequence_wraparound() {
    let (_server, client) = one_client().await;
    let numbers = ["2147483646", "2147483647", "-2147483648", "-2147483647"];
    let frame = |text: &str| {
        let length = u32::try_from(text.len()).unwrap();
        let head = [
            &0x0001_0001_u32.to_be_bytes()[..],
            &[1],
            &length.to_be_bytes(),
        ];
        [&head.concat()[..], text.as_bytes(), &[2]].concat()
    };
    let queue = Queue::<String>::new(&client, "/queues/arrival");
    let priority = PriorityQueue::<String>::new(&client, "/queues/priority");
    queue.put(&"first".to_owned()).await.unwrap();
    priority.put(&"first".to_owned(), 1).await.unwrap();
    assert_eq!(consume(&queue).await.unwrap(), "first");
    assert_eq!(consume(&priority).await.unwrap(), "first");
    for number in numbers.iter().rev() {
        for path in ["arrival/queue-", "priority/queue-100000007"] {
            let path = format!("/queues/{path}{number}");
            client
                .create(&path, &frame(number), Persistent)
                .await
                .unwrap();
        }
    }
    for number in numbers {
        assert_eq!(soon("an item", consume(&queue)).await.unwrap(), number);
        assert_eq!(soon("an item", consume(&priority)).await.unwrap(), number);
    }
}
