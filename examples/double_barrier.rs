//! A parallel computation whose workers start and finish each step together.
//!
//!     cargo run -p quorate-examples --example double_barrier
//!
//! The workers simulate heat diffusion along a rod. Each computes one segment and needs its
//! neighbours' results from the previous step, so no worker may run ahead. One worker crashes
//! during a step. A replacement takes over, and the others wait until the crashed worker's session
//! expires.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::Parser;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use quorate_recipes::DoubleBarrier;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// A parallel computation whose workers start and finish each step together.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Number of workers
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..))]
    workers: u16,
    /// Number of steps
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(4..))]
    steps: u16,
}

const PATH: &str = "/quorate/demo/double_barrier";
const CELLS: usize = 60;

/// The temperatures of the rod after each step.
type Rod = Vec<Vec<f64>>;

/// Returns the temperature of a cell after a step.
fn next(before: &[f64], cell: usize) -> f64 {
    let left = before[cell.saturating_sub(1)];
    let right = before[(cell + 1).min(before.len() - 1)];
    (left + before[cell] + right) / 3.0
}

#[tokio::main]
async fn main() -> ExitCode {
    let output = Output::default();
    let outcome = run(Args::parse(), &output).await;
    output.finish(outcome)
}

async fn run(args: Args, output: &Output) -> Result<Result<String, String>, Failure> {
    let workers = usize::from(args.workers);
    let steps = usize::from(args.steps);
    let servers = Servers::new(args.connect, Duration::from_secs(2), output).await?;
    let mut rod: Rod = vec![vec![f64::NAN; CELLS]; steps + 1];
    rod[0] = (0..CELLS)
        .map(|cell| f64::from(u8::from(cell == CELLS / 2)))
        .collect();
    let shared = Arc::new(Mutex::new(rod));
    let waited = Arc::new(AtomicU64::new(0));
    let mut tasks: JoinSet<Result<(), Failure>> = JoinSet::new();
    for worker in 0..workers {
        let (first, life) = servers.mortal_client().await?;
        let successor = match worker {
            0 => Some(servers.client().await?),
            _ => None,
        };
        let shared = Arc::clone(&shared);
        let output = output.clone();
        let waited = Arc::clone(&waited);
        tasks.spawn(async move {
            let mut client = first;
            let mut successor = successor;
            let mut life = Some(life);
            for step in 0..steps {
                let barrier = DoubleBarrier::new(&client, PATH, workers);
                let mut inside = barrier.enter().await?;
                if step == steps / 2
                    && let Some(next) = successor.take()
                    && let Some(life) = life.take()
                {
                    output.log(format_args!("worker 0 crashes during step {step}"));
                    life.crash().await;
                    client = next;
                    // A member that arrives after the others have entered passes immediately.
                    inside = DoubleBarrier::new(&client, PATH, workers).enter().await?;
                    output.log("replacement for worker 0 entered the barrier");
                }
                compute(&shared, step, worker, workers).await?;
                let begun = std::time::Instant::now();
                inside.leave().await?;
                let waiting = u64::try_from(begun.elapsed().as_millis())?;
                waited.fetch_max(waiting, Ordering::Relaxed);
                if worker == 1 {
                    output.log(format_args!("step {step} is done"));
                }
            }
            client.close().await?;
            Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    let waited = waited.load(Ordering::Relaxed);
    let rod = shared.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(verdict(&rod).map(|()| {
        format!("{steps} steps of {workers} workers match the sequential result; waited {waited} ms for the crashed worker")
    }))
}

/// Computes a worker's part of a step. Some workers take a little longer than others.
async fn compute(
    shared: &Mutex<Rod>,
    step: usize,
    worker: usize,
    workers: usize,
) -> Result<(), Failure> {
    let before = shared.lock().unwrap_or_else(PoisonError::into_inner)[step].clone();
    if before.iter().any(|cell| cell.is_nan()) {
        return Err(format!("step {step} started before the previous step finished").into());
    }
    sleep(Duration::from_millis(10 * worker as u64)).await;
    let mut rod = shared.lock().unwrap_or_else(PoisonError::into_inner);
    for cell in worker * CELLS / workers..(worker + 1) * CELLS / workers {
        rod[step + 1][cell] = next(&before, cell);
    }
    Ok(())
}

/// Compares the result with a sequential computation.
fn verdict(rod: &Rod) -> Result<(), String> {
    let mut alone = rod[0].clone();
    for (step, together) in rod.iter().enumerate().skip(1) {
        alone = (0..CELLS).map(|cell| next(&alone, cell)).collect();
        if *together != alone {
            return Err(format!("step {step} differs from the sequential result"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_detects_wrong_result() {
        let start: Vec<f64> = (0..CELLS).map(|cell| cell as f64).collect();
        let step: Vec<f64> = (0..CELLS).map(|cell| next(&start, cell)).collect();
        assert!(verdict(&vec![start.clone(), step]).is_ok());
        assert!(verdict(&vec![start.clone(), start]).is_err());
    }
}
