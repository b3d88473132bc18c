//! Members that join a group, report their load, leave and crash.
//!
//!     cargo run -p quorate-examples --example group
//!
//! An observer prints every membership change. At the end, the group must be empty and the observer
//! must have seen every member.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures::StreamExt;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use quorate_recipes::{Group, GroupEvent, Json};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Members that join a group, report their load, leave and crash.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Number of members
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..))]
    members: u16,
}

const PATH: &str = "/quorate/demo/group";

/// The payload of a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Member {
    address: String,
    load: u32,
}

#[tokio::main]
async fn main() -> ExitCode {
    let output = Output::default();
    let outcome = run(Args::parse(), &output).await;
    output.finish(outcome)
}

async fn run(args: Args, output: &Output) -> Result<Result<String, String>, Failure> {
    let servers = Servers::new(args.connect, Duration::from_secs(2), output).await?;
    let watcher = servers.client().await?;
    let mut events = Group::<Json<Member>>::new(&watcher, PATH).events();
    let mut members: JoinSet<Result<(), Failure>> = JoinSet::new();
    for n in 0..args.members {
        let (client, life) = servers.mortal_client().await?;
        let output = output.clone();
        members.spawn(async move {
            sleep(Duration::from_millis(200) * n.into()).await;
            let group = Group::<Json<Member>>::new(&client, PATH);
            let mut me = Json(Member {
                address: format!("10.0.0.{n}:8080"),
                load: 10,
            });
            let membership = group.join(&format!("member {n}"), &me).await?;
            sleep(Duration::from_millis(500)).await;
            me.load = 10 * u32::from(n + 2);
            membership.set(&me)?;
            sleep(Duration::from_millis(1500)).await;
            if n == 0 {
                output.log("member 0 killed");
                life.crash().await;
            } else {
                membership.leave().await?;
            }
            Ok(())
        });
    }
    let mut seen = BTreeSet::new();
    let mut updated = BTreeSet::new();
    let mut here = BTreeSet::new();
    while seen.len() < args.members.into() || !here.is_empty() {
        match events
            .next()
            .await
            .ok_or("the event stream ended unexpectedly")??
        {
            GroupEvent::Joined { id, payload } => {
                output.log(format_args!("{id} joined at {}", payload.address));
                seen.insert(id.clone());
                here.insert(id);
            }
            GroupEvent::Updated { id, payload } => {
                output.log(format_args!("{id} has a load of {}", payload.load));
                updated.insert(id);
            }
            GroupEvent::Left { id } => {
                here.remove(&id);
                output.log(format_args!("{id} left; members remaining: {}", here.len()));
            }
            _ => output.log("watching the group"),
        }
    }
    while let Some(ended) = members.join_next().await {
        ended??;
    }
    let left = Group::<Json<Member>>::new(&watcher, PATH).ids().await?;
    Ok(match (updated == seen, left.is_empty()) {
        (true, true) => Ok(format!(
            "{} members joined, reported their load, and left",
            seen.len()
        )),
        _ => Err(format!(
            "saw {seen:?} join and {updated:?} change; {left:?} remain"
        )),
    })
}
