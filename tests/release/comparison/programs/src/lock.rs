//! Lock holders that also read and write.

use std::time::Duration;

use quorate_recipes::{Client, CreateMode, Guard, Lock};
use tokio::time::sleep;

use crate::events::{checked, now, report, timed, while_held};
use crate::{Result, sessions};

const LOCKS: u32 = 4;
const CALL_INTERVAL: Duration = Duration::from_millis(1500);

/// Contends for each of the locks in a session of its own, and keeps it for as long as possible.
pub(crate) async fn hold(servers: &str) -> Result {
    sessions::run(servers, LOCKS, async |client, number| {
        let path = format!("/lock-{number}");
        let lock = Lock::new(client, &path);
        loop {
            let Some(guard) = checked(lock.acquire().await) else {
                sleep(sessions::RETRY_DELAY).await;
                continue;
            };
            // A lost guard cancels no call, because that would hide the call's failure.
            tokio::join!(
                while_held(&path, guard.fencing_token(), || guard.state()),
                read(client, &guard),
                write(client, &guard),
            );
        }
    })
    .await
}

async fn read(client: &Client, guard: &Guard) {
    while !guard.state().is_lost() {
        timed(client.get_data("/")).await;
        pause(guard).await;
    }
}

async fn write(client: &Client, guard: &Guard) {
    while !guard.state().is_lost() {
        let record = format!("{}-record-{}", guard.path(), now());
        let create = client.create(&record, "", CreateMode::Persistent);
        if timed(create).await.is_some() {
            report("created", record);
            report("served", guard.path());
        }
        pause(guard).await;
    }
}

/// Waits until the next call is due, or the guard is lost.
async fn pause(guard: &Guard) {
    tokio::select! {
        () = sleep(CALL_INTERVAL) => {}
        _ = guard.lost() => {}
    }
}
