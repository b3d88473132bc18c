//! Leader election, with failover when the leader resigns or crashes.
//!
//!     cargo run -p quorate-examples --example election
//!
//! One leader resigns, one is killed, and one has its znode deleted by an operator. An observer
//! watches the leader changes without taking part in the election. The demo then kills a leader's
//! process, with and without a session file, and prints both failover times.

mod kill;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::Parser;
use futures::StreamExt;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use quorate_recipes::{Client, Election};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Leader election, with failover when the leader resigns or crashes.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Number of candidates
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(4..))]
    candidates: u16,
    /// Runs as the process that the demo kills
    #[arg(long, hide = true)]
    lead: bool,
    /// The session file of that process
    #[arg(long, hide = true)]
    session_file: Option<PathBuf>,
}

const PATH: &str = "/quorate/demo/election";
const SESSION: Duration = Duration::from_secs(2);
const TERM: Duration = Duration::from_millis(600);

/// The start, end and fencing token of each term, as recorded by its leader.
type Terms = Arc<Mutex<Vec<(Instant, Instant, i64)>>>;

#[tokio::main]
async fn main() -> ExitCode {
    let output = Output::default();
    let args = Args::parse();
    let servers = match Servers::new(args.connect, SESSION, &output).await {
        Ok(servers) => servers,
        Err(failure) => return output.finish(Err(failure)),
    };
    if args.lead {
        let led = kill::lead(&servers, args.session_file).await;
        return output.finish(led.map(|()| Ok("led until the end".to_owned())));
    }
    output.finish(run(&servers, args.candidates, &output).await)
}

async fn run(
    servers: &Servers,
    candidates: u16,
    output: &Output,
) -> Result<Result<String, String>, Failure> {
    let verdict = elect(servers, candidates, output).await?;
    let (without, with) = kill::compare(servers).await?;
    output.log(format_args!(
        "failover after kill -9 and a restart: {} ms without a session file, {} ms with one",
        without.as_millis(),
        with.as_millis()
    ));
    Ok(verdict)
}

/// Lets each of `count` candidates lead once, and checks their terms.
async fn elect(
    servers: &Servers,
    count: u16,
    output: &Output,
) -> Result<Result<String, String>, Failure> {
    let observer = servers.client().await?;
    let terms = Terms::default();
    let turn = Arc::new(AtomicUsize::new(0));
    let mut candidates: JoinSet<Result<(), Failure>> = JoinSet::new();
    for n in 1..=count {
        let (client, life) = servers.mortal_client().await?;
        let operator = observer.clone();
        let output = output.clone();
        let terms = Arc::clone(&terms);
        let turn = Arc::clone(&turn);
        let name = format!("candidate {n}");
        candidates.spawn(async move {
            let election = Election::new(&client, PATH).data(&name);
            let leadership = election.campaign().await?;
            let from = Instant::now();
            let token = leadership.fencing_token().get();
            let next = election.candidates().await?;
            let next = next
                .get(1)
                .map(|next| String::from_utf8_lossy(&next.data).into_owned());
            let next = next.unwrap_or_else(|| "none".to_owned());
            output.log(format_args!(
                "{name} elected, token {token}; successor: {next}"
            ));
            sleep(TERM).await;
            let end = match turn.fetch_add(1, Ordering::SeqCst) {
                1 => {
                    output.log(format_args!("{name} killed"));
                    life.crash().await;
                    Instant::now()
                }
                2 => {
                    output.log(format_args!("operator deletes the znode of {name}"));
                    operator.delete(leadership.node(), None).await?;
                    let reason = leadership.lost().await;
                    output.log(format_args!("{name} lost leadership: {reason}"));
                    // The next leader may start before this one is notified, which is why fencing
                    // tokens are needed.
                    from + TERM
                }
                _ => {
                    let end = Instant::now();
                    leadership.release().await?;
                    output.log(format_args!("{name} resigned"));
                    end
                }
            };
            let mut terms = terms.lock().unwrap_or_else(PoisonError::into_inner);
            terms.push((from, end, token));
            Ok(())
        });
    }
    let observing = tokio::spawn(observe(observer.clone()));
    while let Some(ended) = candidates.join_next().await {
        ended??;
    }
    let seen = observing.await??;
    output.log(format_args!("the observer saw {}", seen.join(", ")));
    let terms = terms.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(verdict(&terms, &seen, usize::from(count)))
}

/// Returns the sequence of leaders observed until no candidate is left.
async fn observe(client: Client) -> Result<Vec<String>, Failure> {
    let mut leaders = Election::new(&client, PATH).observe();
    let mut seen: Vec<String> = Vec::new();
    while let Some(leader) = leaders.next().await {
        match leader? {
            Some(leader) => seen.push(String::from_utf8_lossy(&leader.data).into_owned()),
            None if seen.is_empty() => {}
            None => break,
        }
    }
    Ok(seen)
}

/// Checks that each candidate led once, tokens increased, and no terms overlapped.
fn verdict(
    terms: &[(Instant, Instant, i64)],
    seen: &[String],
    candidates: usize,
) -> Result<String, String> {
    let mut terms = terms.to_vec();
    terms.sort_unstable();
    for pair in terms.windows(2) {
        let [(_, until, token), (from, _, next)] = pair else {
            continue;
        };
        if from < until {
            return Err("two candidates led at the same time".to_owned());
        }
        if next <= token {
            return Err(format!("token {next} came after {token}"));
        }
    }
    let different: std::collections::BTreeSet<_> = seen.iter().collect();
    if terms.len() != candidates || different.len() != candidates {
        return Err(format!(
            "{} candidates led, {} were observed",
            terms.len(),
            different.len()
        ));
    }
    Ok(format!(
        "{candidates} candidates led, with no overlap and increasing tokens; the observer saw every leader"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_detects_overlap_stale_token_and_missing_leader() {
        let start = Instant::now();
        let term = |from, until, token| {
            let at = |ms| start + Duration::from_millis(ms);
            (at(from), at(until), token)
        };
        let seen = ["a".to_owned(), "b".to_owned()];
        assert!(verdict(&[term(0, 1, 3), term(1, 2, 5)], &seen, 2).is_ok());
        assert!(verdict(&[term(0, 2, 3), term(1, 2, 5)], &seen, 2).is_err());
        assert!(verdict(&[term(0, 1, 5), term(1, 2, 3)], &seen, 2).is_err());
        assert!(verdict(&[term(0, 1, 3)], &seen, 2).is_err());
        assert!(verdict(&[term(0, 1, 3), term(1, 2, 5)], &seen[..1], 2).is_err());
    }
}
