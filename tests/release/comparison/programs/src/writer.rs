//! A client that writes all the time.

use std::time::Duration;

use quorate_recipes::CreateMode;
use tokio::time::sleep;

use crate::events::{checked, now, report};
use crate::{Result, sessions};

const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Creates znodes, and reports each one that the servers have acknowledged.
pub(crate) async fn write(servers: &str, name: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        loop {
            let path = format!("/{name}-{}", now());
            if checked(client.create(&path, "", CreateMode::Persistent).await).is_some() {
                report("created", path);
            }
            sleep(WRITE_INTERVAL).await;
        }
    })
    .await
}
