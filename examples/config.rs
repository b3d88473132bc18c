//! A setting that several clients change and watch.
//!
//!     cargo run -p quorate-examples --example config
//!
//! Editors update a setting concurrently without losing an update, while services watch it. With
//! `--connect`, you can also change it from the shell while the demo runs. Pass the same servers:
//!
//!     quorate-cli --server localhost:2181 set /quorate/demo/config '{"limit":1000,"edits":0}'

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures::StreamExt;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use quorate_recipes::{Config, Json};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A setting that several clients change and watch.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Number of editors
    #[arg(long, default_value_t = 3)]
    editors: u32,
    /// Number of changes per editor
    #[arg(long, default_value_t = 10)]
    edits: u32,
    /// Number of services that watch the setting
    #[arg(long, default_value_t = 3)]
    services: u32,
}

const PATH: &str = "/quorate/demo/config";
const TIMEOUT: Duration = Duration::from_secs(30);

/// The setting.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Limits {
    limit: u32,
    edits: u32,
}

#[tokio::main]
async fn main() -> ExitCode {
    let output = Output::default();
    let outcome = run(Args::parse(), &output).await;
    output.finish(outcome)
}

async fn run(args: Args, output: &Output) -> Result<Result<String, String>, Failure> {
    let servers = Servers::new(args.connect, Duration::from_secs(3), output).await?;
    let client = servers.client().await?;
    let config = Config::<Json<Limits>>::new(&client, PATH);
    config
        .set(&Json(Limits {
            limit: 100,
            edits: 0,
        }))
        .await?;
    let total = args.editors * args.edits;
    let mut services: JoinSet<Result<u32, Failure>> = JoinSet::new();
    for n in 0..args.services {
        let client = servers.client().await?;
        let output = output.clone();
        services.spawn(async move { follow(&Config::new(&client, PATH), n, total, &output).await });
    }
    let mut editors: JoinSet<Result<(), Failure>> = JoinSet::new();
    for _ in 0..args.editors {
        let client = servers.client().await?;
        editors.spawn(async move {
            let config = Config::<Json<Limits>>::new(&client, PATH);
            for _ in 0..args.edits {
                config.update(edit).await?;
                sleep(Duration::from_millis(100)).await;
            }
            client.close().await?;
            Ok(())
        });
    }
    while let Some(ended) = editors.join_next().await {
        ended??;
    }
    let last = config.get().await?.map(|last| last.value.0);
    if last.as_ref().is_none_or(|last| last.edits != total) {
        // The services would wait for the last edit forever.
        return Ok(Err(format!("the setting is {last:?} after {total} edits")));
    }
    let mut seen = Vec::new();
    while let Some(ended) = timeout(TIMEOUT, services.join_next()).await? {
        seen.push(ended??);
    }
    config.delete().await?;
    Ok(Ok(format!(
        "{total} edits, none lost; the services saw {seen:?} versions, including the final one"
    )))
}

/// Derives a new setting from the current one.
fn edit(now: Option<Json<Limits>>) -> Option<Json<Limits>> {
    now.map(|Json(now)| {
        Json(Limits {
            limit: now.limit + 10,
            edits: now.edits + 1,
        })
    })
}

/// Watches the setting until the last edit, and returns the number of versions observed.
async fn follow(
    config: &Config<Json<Limits>>,
    service: u32,
    edits: u32,
    output: &Output,
) -> Result<u32, Failure> {
    let mut versions = config.watch();
    let mut seen = 0;
    let mut newest = 0;
    while let Some(version) = versions.next().await {
        let Some(version) = version? else { continue };
        if version.zxid < newest {
            return Err("received a stale version after a newer one".into());
        }
        newest = version.zxid;
        seen += 1;
        let Limits { limit, edits: now } = version.value.0;
        if service == 0 {
            output.log(format_args!("service 0 uses a limit of {limit}"));
        }
        if now == edits {
            break;
        }
    }
    Ok(seen)
}
