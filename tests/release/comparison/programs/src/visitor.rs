//! Short-lived clients, such as scripts and health checks.

use std::time::Duration;

use quorate_recipes::Client;
use quorate_recipes::client::Error;
use tokio::time::sleep;

use crate::Result;
use crate::events::{report, timed};

const VISIT_INTERVAL: Duration = Duration::from_millis(1500);

/// Starts visits at a fixed rate, whether or not the earlier ones have ended.
pub(crate) async fn visit_regularly(servers: &str) -> Result {
    report("started", "visitor");
    loop {
        tokio::spawn(visit(servers.to_owned()));
        sleep(VISIT_INTERVAL).await;
    }
}

async fn visit(servers: String) {
    if let Some(client) = timed(connect_and_read(&servers)).await {
        report("served", "visitor");
        // The visitor has its result, so a failure to close does not affect it.
        let _ = client.close().await;
    }
}

async fn connect_and_read(servers: &str) -> std::result::Result<Client, Error> {
    let client = Client::connect(servers).await?;
    client.get_data("/").await?;
    Ok(client)
}
