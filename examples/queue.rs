//! A job queue that loses no job when a consumer crashes.
//!
//!     cargo run -p quorate-examples --example queue
//!
//! Producers enqueue jobs, and consumers process them. One consumer is killed while it processes a
//! job. The job is redelivered to another consumer when the killed consumer's session expires.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::Parser;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use quorate_recipes::Queue;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A job queue that loses no job when a consumer crashes.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Number of producers
    #[arg(long, default_value_t = 2)]
    producers: usize,
    /// Number of consumers
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(2..))]
    consumers: u16,
    /// Number of jobs per producer
    #[arg(long, default_value_t = 20)]
    jobs: usize,
}

const PATH: &str = "/quorate/demo/queue";
const WORK: Duration = Duration::from_millis(60);

/// The number of times each job was completed.
type Done = Arc<Mutex<BTreeMap<String, usize>>>;

#[tokio::main]
async fn main() -> ExitCode {
    let output = Output::default();
    let outcome = run(Args::parse(), &output).await;
    output.finish(outcome)
}

async fn run(args: Args, output: &Output) -> Result<Result<String, String>, Failure> {
    let servers = Servers::new(args.connect, Duration::from_secs(2), output).await?;
    let total = args.producers * args.jobs;
    let mut tasks: JoinSet<Result<(), Failure>> = JoinSet::new();
    for producer in 1..=args.producers {
        let client = servers.client().await?;
        let output = output.clone();
        tasks.spawn(async move {
            let queue: Queue<String> = Queue::new(&client, PATH);
            for job in 1..=args.jobs {
                queue.put(&format!("job {producer}.{job}")).await?;
            }
            output.log(format_args!(
                "producer {producer} enqueued {} jobs",
                args.jobs
            ));
            drop(queue);
            client.close().await?;
            Ok(())
        });
    }
    let done = Done::default();
    let killed = Arc::new(AtomicBool::new(false));
    for consumer in 1..=args.consumers {
        let (client, life) = servers.mortal_client().await?;
        let output = output.clone();
        let done = Arc::clone(&done);
        let killed = Arc::clone(&killed);
        tasks.spawn(async move {
            let queue: Queue<String> = Queue::new(&client, PATH);
            while count(&done) < total {
                // Another consumer may have the last job.
                let Ok(item) = timeout(Duration::from_millis(500), queue.take()).await else {
                    continue;
                };
                let item = item?;
                let job = item.payload().clone();
                sleep(WORK).await;
                if count(&done) > total / 3 && !killed.swap(true, Ordering::SeqCst) {
                    output.log(format_args!(
                        "consumer {consumer} killed while processing {job}"
                    ));
                    life.crash().await;
                    return Ok(());
                }
                item.done().await?;
                let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
                *done.entry(job.clone()).or_default() += 1;
                output.log(format_args!("consumer {consumer} completed {job}"));
            }
            Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    let queue: Queue<String> = Queue::new(&servers.client().await?, PATH);
    let left = queue.len().await?;
    let done = done.lock().unwrap_or_else(PoisonError::into_inner);
    let once = done.values().filter(|times| **times == 1).count();
    Ok(match (once, left) {
        (once, 0) if once == total && killed.load(Ordering::SeqCst) => Ok(format!(
            "all {total} jobs completed exactly once, including the killed consumer's"
        )),
        _ => Err(format!(
            "{once} of {total} jobs completed exactly once, {left} still queued"
        )),
    })
}

fn count(done: &Done) -> usize {
    done.lock().unwrap_or_else(PoisonError::into_inner).len()
}
