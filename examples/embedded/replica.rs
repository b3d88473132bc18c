//! One replica of the service. It reports to the demo on standard output, and stops gracefully when
//! its standard input closes, as a real service would on SIGTERM.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use quorate_examples::Failure;
use quorate_recipes::{Client, CreateMode, Election, Leadership, Replica, Security};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing_subscriber::filter::LevelFilter;

const WRITE_INTERVAL: Duration = Duration::from_millis(2);

#[tokio::main]
pub(crate) async fn run(id: u8, members: &[String], home: &Path) -> Result<(), Failure> {
    let terminated = end_of_input();
    // The demo's kills cause warnings, which would bury its own output.
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::ERROR)
        .with_writer(io::stderr)
        .init();
    let data_dir = home.join(format!("replica-{id}"));
    // The demo listens only on loopback addresses. All its replicas share a host.
    let builder = Replica::builder(members, data_dir, Security::none())
        .address(&members[usize::from(id) - 1]);
    let work = async |replica: Replica| {
        writeln!(io::stdout(), "serving")?;
        tokio::select! {
            failed = lead(replica.client(), home) => failed,
            failed = write(replica.client(), id) => failed,
        }
    };
    Ok(builder.run(terminated, work).await?)
}

/// Works whenever this replica is the service's leader.
async fn lead(client: &Client, home: &Path) -> Result<(), Failure> {
    let election = Election::new(client, "/leader");
    election
        .keep_leading(async |it| work(&it, home).await)
        .await?
}

/// Holds a file lock until the work is cancelled. The operating system thus detects a second leader.
async fn work(leadership: &Leadership, home: &Path) -> Result<(), Failure> {
    let resource = File::create(home.join("resource"))?;
    let locked = resource.try_lock();
    locked.map_err(|error| format!("another replica still leads: {error}"))?;
    writeln!(io::stdout(), "leading {}", leadership.fencing_token().get())?;
    std::future::pending().await
}

/// Keeps writing to a new znode, and fails unless each write takes effect exactly once.
async fn write(client: &Client, id: u8) -> Result<(), Failure> {
    let prefix = format!("/load-{id}-");
    let created = client.create(&prefix, "", CreateMode::EphemeralSequential);
    let path = created.await?.path;
    for version in 0.. {
        client.set_data(&path, "load", Some(version)).await?;
        writeln!(io::stdout(), "wrote")?;
        sleep(WRITE_INTERVAL).await;
    }
    Ok(())
}

/// Returns a future that completes when standard input closes.
fn end_of_input() -> oneshot::Receiver<io::Result<u64>> {
    let (sender, closed) = oneshot::channel();
    std::thread::spawn(move || sender.send(io::copy(&mut io::stdin(), &mut io::sink())));
    closed
}
