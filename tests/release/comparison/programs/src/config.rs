//! A config that changes all the time, and its watchers.

use std::time::Duration;

use futures::StreamExt;
use quorate_recipes::{Client, Config, Followed};
use tokio::time::sleep;

use crate::events::{checked, now, report, timed};
use crate::{Result, sessions};

const PATH: &str = "/config";
/// With the interval below, all values together take 200 kbit/s.
const VALUE_BYTES: usize = 10_000;
const CHANGE_INTERVAL: Duration = Duration::from_millis(400);
/// How often the fast watcher uses the value. This is no multiple of the interval of the changes.
const USE_INTERVAL: Duration = Duration::from_millis(470);
const READ_INTERVAL: Duration = Duration::from_millis(1500);
/// The time that the slow watcher needs to apply a value.
const APPLY: Duration = Duration::from_secs(3);

/// Sets values that start with the time at which they were set.
pub(crate) async fn publish(servers: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        let config = Config::new(client, PATH);
        let padding = "x".repeat(VALUE_BYTES);
        loop {
            timed(config.set(&format!("{} {padding}", now()))).await;
            sleep(CHANGE_INTERVAL).await;
        }
    })
    .await
}

/// Keeps the latest value in memory, and makes unrelated reads in the same session.
pub(crate) async fn follow(servers: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        use_session(client).await?;
        let value = Config::new(client, PATH).follow(String::new()).await?;
        tokio::join!(use_regularly(&value), read_regularly(client));
        Ok(())
    })
    .await
}

/// Takes values from a stream, more slowly than they change.
pub(crate) async fn watch_slowly(servers: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        use_session(client).await?;
        let mut versions = Config::<String>::new(client, PATH).watch();
        while let Some(version) = versions.next().await {
            if let Some(version) = checked(version).flatten() {
                report_age(&version.value);
            }
            sleep(APPLY).await;
        }
        Err("the stream of values has ended".into())
    })
    .await
}

/// Completes a request, as a running service has. The client then knows the server's extensions.
async fn use_session(client: &Client) -> Result {
    client.exists("/").await?;
    Ok(())
}

async fn use_regularly(value: &Followed<String>) {
    loop {
        report_age(&value.borrow());
        sleep(USE_INTERVAL).await;
    }
}

async fn read_regularly(client: &Client) {
    loop {
        timed(client.exists("/")).await;
        sleep(READ_INTERVAL).await;
    }
}

/// Reports the age of a value in seconds, unless it is the default.
fn report_age(value: &str) {
    let time = value.split_once(' ').map(|(time, _)| time.parse());
    if let Some(Ok(time)) = time {
        report("age", now().saturating_sub(time) as f64 / 1e6);
    }
}
