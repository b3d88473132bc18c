//! Runners that wait at a barrier for the start.
//!
//!     cargo run -p quorate-examples --example barrier
//!
//! A referee closes a barrier, runners wait at it, and all of them start when it opens. The second
//! time, the referee crashes, and the barrier opens automatically when its session expires.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use quorate_recipes::Barrier;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Runners that wait at a barrier for the start.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Number of runners
    #[arg(long, default_value_t = 8)]
    runners: usize,
}

const PATH: &str = "/quorate/demo/barrier";
/// The session timeout: how long the barrier stays closed after the referee has crashed.
const SESSION: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> ExitCode {
    let output = Output::default();
    let outcome = run(Args::parse(), &output).await;
    output.finish(outcome)
}

async fn run(args: Args, output: &Output) -> Result<Result<String, String>, Failure> {
    let servers = Servers::new(args.connect, SESSION, output).await?;
    let (referee, life) = servers.mortal_client().await?;
    let barrier = Barrier::new(&referee, PATH);

    barrier.close().await?;
    output.log("referee closed the barrier");
    let mut runners = runners(&servers, args.runners, output).await?;
    sleep(Duration::from_millis(500)).await;
    let opened = Instant::now();
    output.log("referee is opening the barrier");
    barrier.open().await?;
    let first = spread(&mut runners, opened).await?;

    let closed = barrier.close_while_held().await?;
    output.log("referee closed the barrier again, for the lifetime of its session");
    let mut runners = self::runners(&servers, args.runners, output).await?;
    sleep(Duration::from_millis(500)).await;
    let crash = Instant::now();
    life.crash().await;
    output.log("referee crashed");
    drop(closed);
    let second = spread(&mut runners, crash).await?;

    Ok(match (first, second) {
        (Some((_, last)), Some((soonest, _))) if soonest > SESSION / 2 => Ok(format!(
            "no runner started early; the last one started {last:.0?} after the barrier was opened, the first one {soonest:.1?} after the crash"
        )),
        _ => Err("a runner started before the barrier was open".into()),
    })
}

/// Spawns runners. Each returns the time at which it passed the barrier.
async fn runners(
    servers: &Servers,
    number: usize,
    output: &Output,
) -> Result<JoinSet<Result<Instant, Failure>>, Failure> {
    let mut runners: JoinSet<Result<Instant, Failure>> = JoinSet::new();
    for _ in 0..number {
        let client = servers.client().await?;
        runners.spawn(async move {
            Barrier::new(&client, PATH).wait().await?;
            let started = Instant::now();
            client.close().await?;
            Ok(started)
        });
    }
    output.log(format_args!("{number} runners waiting"));
    Ok(runners)
}

/// Returns how long after `signal` the first and the last runner started; `None` if one was early.
async fn spread(
    runners: &mut JoinSet<Result<Instant, Failure>>,
    signal: Instant,
) -> Result<Option<(Duration, Duration)>, Failure> {
    let mut spread = (Duration::MAX, Duration::ZERO);
    while let Some(started) = runners.join_next().await {
        let Some(after) = started??.checked_duration_since(signal) else {
            return Ok(None);
        };
        spread = (spread.0.min(after), spread.1.max(after));
    }
    Ok(Some(spread))
}
