//! Queues whose paths are siblings that another queue uses.

use std::assert_matches;

use quorate_recipes::{Error, Queue};
use quorate_testkit::soon;

use crate::support::{consume, one_client};

#[tokio::test(flavor = "multi_thread")]
async fn queue_reports_an_item_that_another_queue_withholds() {
    let (_server, client) = one_client().await;
    let door = Queue::<u32>::new(&client, "/door");
    let door_locks = Queue::<u32>::new(&client, "/door-locks");
    door.put(&0).await.unwrap();
    door_locks.put(&0).await.unwrap();
    let foreign = "/door-locks/queue-0000000000";
    assert_matches!(&door.try_take().await, Err(Error::ForeignChild { path }) if path == foreign);
    let taken = soon("the error", door.take()).await;
    assert_matches!(taken, Err(Error::ForeignChild { .. }));

    // A queue that never runs empty reports it too.
    let mut errors = 0;
    for number in 1..=8 {
        door.put(&number).await.unwrap();
        errors += usize::from(consume(&door).await.is_err());
    }
    assert!(errors > 0);

    assert_eq!(consume(&door_locks).await.unwrap(), 0);
    let item = door.take().await.unwrap();
    assert_eq!(*item.payload(), 0);
    let claim = door_locks.try_take_unreadable().await;
    assert_matches!(claim, Err(Error::ForeignChild { .. }));
    item.done().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_with_a_reserved_suffix_works_without_its_sibling() {
    let (_server, client) = one_client().await;
    for path in ["/door-locks", "/door-consumers"] {
        let queue = Queue::<u32>::new(&client, path);
        queue.put(&7).await.unwrap();
        assert_eq!(consume(&queue).await.unwrap(), 7);
    }
}
