//! What the recipes document, checked on the simulator's virtual time.
#![allow(clippy::unwrap_used, reason = "a failed step should fail the test")]

mod abandoned_calls;
mod barrier_timeouts;
mod batches;
mod cache_lag;
mod current_state;
mod leases;
mod load_shedding;
mod long_waits;
mod overtime;
mod parking;
mod permissions;
mod replaced_names;
mod round_trips;
mod slow_servers;
mod suspension;
mod timeouts;
mod updates;

use std::fmt::Display;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{Client, CreateMode, Error};
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use quorate_simulators::recipe_simulator::meter;
use quorate_simulators::recipe_simulator::script::{configure, run_script};
use tokio::time::sleep;

/// The path of the recipe under test.
const PATH: &str = "/app/p";

type Result<T = ()> = std::result::Result<T, Error>;

/// The code of a table's row.
type Code<T> = for<'a> fn(&'a T) -> LocalBoxFuture<'a, Result>;

/// Turns an async block into [`Code`].
macro_rules! code {
    (|$context:pat_param| $body:expr) => {
        |$context| {
            Box::pin(async move {
                $body;
                Ok(())
            })
        }
    };
}
use code;

/// Runs `test` on three Quorate servers whose links and disks have no latency. `/app` exists.
fn simulate<T: 'static>(test: impl AsyncFn(&Host) -> Result<T> + 'static) -> Checked<T> {
    run_script(0, (), async move |host| {
        host.prepare(&host.client(), "/app").await?;
        configure(host, |profile| (profile.delay, profile.lag) = ((0, 0), 0));
        test(host).await
    })
}

#[derive(Clone, Copy, PartialEq)]
enum Server {
    Leader,
    Follower,
}

async fn connect(host: &Host, server: Server) -> Result<Client> {
    let is_leader = |at| lock(&host.world.ensemble).is_leader(at);
    let at = (0..3).find(|at| is_leader(*at) == (server == Server::Leader));
    let client = host
        .builder()
        .connect_lazy(&format!("s{}:2181", at.unwrap()))?;
    client.connected().await?;
    Ok(client)
}

/// Creates [`PATH`] with numbered children.
async fn create_children(client: &Client, count: usize) -> Result {
    let mode = CreateMode::Persistent;
    let parent = client.transaction().create(PATH, "", mode);
    let all = (0..count).fold(parent, |all, n| {
        all.create(&format!("{PATH}/{n}"), "", mode)
    });
    all.commit().await?;
    Ok(())
}

/// Starts the worker `w`, which serves each task until it is revoked.
async fn start_worker(cluster: &Cluster) -> Result<Worker> {
    let handler = async |task: ServedTask| {
        task.ready();
        task.revoked().await;
        Result::Ok(())
    };
    Worker::start(
        cluster,
        &WorkerInfo::new("w"),
        Duration::from_secs(10),
        handler,
    )
    .await
}

/// Lets virtual time pass.
async fn advance(millis: u64) {
    sleep(Duration::from_millis(millis)).await;
}

/// Fails with all rows of a table that have failed.
#[track_caller]
fn assert_rows(rows: impl Iterator<Item = (impl Display, Checked)>) {
    let failures = rows.filter_map(|(name, row)| Some(format!("{name}: {}", row.err()?)));
    let failures = Vec::from_iter(failures);
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
