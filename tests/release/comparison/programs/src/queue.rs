//! The producer and the consumers of a queue.

use std::process;
use std::time::Duration;

use quorate_recipes::Queue;
use tokio::time::sleep;

use crate::events::{checked, now, report, timed};
use crate::{Result, sessions};

const PATH: &str = "/queue";
const PUT_INTERVAL: Duration = Duration::from_millis(1500);
/// The time that a consumer works on an item.
const WORK: Duration = Duration::from_millis(300);

/// Puts unique items.
pub(crate) async fn produce(servers: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        let queue = Queue::<String>::new(client, PATH);
        loop {
            let item = now().to_string();
            if timed(queue.put(&item)).await.is_some() {
                report("put", item);
            }
            sleep(PUT_INTERVAL).await;
        }
    })
    .await
}

/// Takes and completes items.
pub(crate) async fn consume(servers: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        let queue = Queue::<String>::new(client, PATH);
        loop {
            let Some(item) = checked(queue.take().await) else {
                sleep(sessions::RETRY_DELAY).await;
                continue;
            };
            report("took", item.payload());
            // The process id takes the place of a token, so two consumers of one item overlap.
            let claim = format!("{} {}", item.payload(), process::id());
            report("held", &claim);
            sleep(WORK).await;
            report("held", &claim);
            if timed(item.done()).await.is_some() {
                report("served", PATH);
            }
        }
    })
    .await
}
