//! A parallel computation whose workers start and finish each step together.
//!
//!     cargo run -p quorate-examples --example double_barrier
//!
//! The workers simulate heat diffusion along a rod. Each computes one segment and needs its
//! neighbours' results from the previous step, so no worker may run ahead. One worker crashes
//! during a step. The others wait at that step until the worker has restarted and repeated its part.
//!
//! The code to copy is in `member.rs`. This file supplies the work and the crash.

mod member;

use std::future::pending;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::Parser;
use futures::future::try_join_all;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::member::Job;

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
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a session, so that the round ends without the crashed worker and must be repeated.
const RESTART_DELAY: Duration = Duration::from_secs(3);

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
    let servers = Servers::new(args.connect, SESSION_TIMEOUT, output).await?;
    let mut rod: Rod = vec![vec![f64::NAN; CELLS]; steps + 1];
    rod[0] = (0..CELLS)
        .map(|cell| f64::from(u8::from(cell == CELLS / 2)))
        .collect();
    let demo = Demo {
        job: Job {
            path: PATH.to_owned(),
            members: workers,
            steps,
        },
        rod: Mutex::new(rod),
        servers,
        output: output.clone(),
    };

    let client = demo.servers.client().await?;
    // The rod starts afresh, so the job must not resume an interrupted run.
    client.delete_recursive(PATH).await?;
    try_join_all((0..workers).map(|worker| demo.run_worker(worker))).await?;
    client.delete_recursive(PATH).await?;
    client.close().await?;

    let rod = demo.rod.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(verdict(&rod).map(|()| {
        format!("{steps} steps of {workers} workers match the sequential result, despite a restart")
    }))
}

struct Demo {
    job: Job,
    /// Stands for storage that outlives a worker, such as a database.
    rod: Mutex<Rod>,
    servers: Servers,
    output: Output,
}

impl Demo {
    /// Runs a worker to the end of the job. Worker 0 crashes once on the way.
    async fn run_worker(&self, worker: usize) -> Result<(), Failure> {
        if worker == 0 {
            Box::pin(self.run_until_crash(worker)).await?;
            sleep(RESTART_DELAY).await;
            self.output.log("worker 0 restarts from its saved progress");
        }
        let client = self.servers.client().await?;
        let work = async |step| self.compute(step, worker).await;
        Box::pin(self.job.run(&client, worker, work)).await?;
        Ok(client.close().await?)
    }

    /// Runs a worker, and crashes it halfway through the job.
    async fn run_until_crash(&self, worker: usize) -> Result<(), Failure> {
        let (client, life) = self.servers.mortal_client().await?;
        let fatal_step = self.job.steps / 2;
        let reached = Notify::new();
        let work = async |step| {
            if step == fatal_step {
                reached.notify_one();
                pending::<()>().await;
            }
            self.compute(step, worker).await
        };
        let crash = async {
            reached.notified().await;
            life.crash().await;
            self.output.log(format_args!(
                "worker {worker} crashes during step {fatal_step}"
            ));
        };
        tokio::select! {
            result = self.job.run(&client, worker, work) => result,
            () = crash => Ok(()),
        }
    }

    /// Computes a worker's part of a step. Some workers take a little longer than others.
    async fn compute(&self, step: usize, worker: usize) -> Result<(), Failure> {
        let before = self.rod.lock().unwrap_or_else(PoisonError::into_inner)[step].clone();
        if !is_complete(&before) {
            return Err(format!("step {step} started before the previous step finished").into());
        }
        sleep(Duration::from_millis(10 * worker as u64)).await;
        let workers = self.job.members;
        let mut rod = self.rod.lock().unwrap_or_else(PoisonError::into_inner);
        let part = worker * CELLS / workers..(worker + 1) * CELLS / workers;
        for (place, cell) in rod[step + 1][part.clone()].iter_mut().zip(part) {
            *place = next(&before, cell);
        }
        if is_complete(&rod[step + 1]) {
            self.output.log(format_args!("step {step} is done"));
        }
        Ok(())
    }
}

fn is_complete(cells: &[f64]) -> bool {
    cells.iter().all(|cell| !cell.is_nan())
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
