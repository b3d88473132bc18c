//! Transactions that are executed exactly once.

use std::assert_matches;

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Persistent, PersistentSequential};
use quorate_recipes::client::TransactionResult;
use quorate_recipes::{Error, ExactlyOnce, Lock, client};
use quorate_testkit::relay::Fault;

use crate::support::{OPERATIONS, PATH, children, relayed_and_direct, with_every_fault};

const ORDERS: &str = "/orders";

#[tokio::test(flavor = "multi_thread")]
async fn commit_applies_once_despite_a_lost_reply() {
    let (server, relay, client, direct) = relayed_and_direct().await;
    direct.create(ORDERS, "0", Persistent).await.unwrap();
    let writes = ExactlyOnce::new(&client);
    let mut made = 0;
    let lost = with_every_fault(&relay, &OPERATIONS, async |_| {
        let order = client
            .transaction()
            .set_data(ORDERS, &(made + 1).to_string(), made)
            .create("/orders/n-", "", PersistentSequential);
        let results = writes.commit(order).await.unwrap();
        assert!(results.is_some() || !server.replays_replies());
        if let Some(results) = results {
            let path = format!("/orders/n-{made:010}");
            assert_matches!(&results[..], [
                TransactionResult::DataSet(_),
                TransactionResult::Created { path: created, .. },
            ] if *created == path);
        }
        made += 1;
        direct.sync(ORDERS).await.unwrap();
        let orders = children(&direct, ORDERS).await;
        assert_eq!(orders.len(), usize::try_from(made).unwrap());
    })
    .await;
    assert!(lost >= 2, "{lost}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_is_rejected_after_the_guard_is_lost() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let guard = Lock::new(&client, PATH).acquire().await.unwrap();
    let writes = ExactlyOnce::new(&client);
    let create = |path| guard.transaction().create(path, "", Persistent);
    relay.inject(Fault::LoseReply(OpCode::Multi));
    writes.commit(create("/a")).await.unwrap();
    assert!(!relay.withdraw_faults());
    // The index counts only the caller's operations.
    let twice = create("/b").create("/a", "", Persistent);
    let error = writes.commit(twice).await.unwrap_err();
    let Error::Client(client::Error::Transaction { index, source }) = error else {
        panic!("{error}");
    };
    assert_eq!(index, 1);
    assert_matches!(&*source, client::Error::NodeExists { path } if path == "/a");
    other.delete(guard.node(), None).await.unwrap();
    assert_matches!(writes.commit(create("/c")).await, Err(Error::Lost { .. }));
    for (path, is_there) in [("/a", true), ("/b", false), ("/c", false)] {
        let found = client.exists(path).await.unwrap();
        assert_eq!(found.is_some(), is_there, "{path}");
    }
}
