//! A lock that survives the crash of its holder and of the ensemble's leader.
//!
//!     cargo run -p quorate-examples --example lock
//!
//! Several contenders, each with its own session, take turns using a resource that requires mutual
//! exclusion. One is killed while it holds the lock, and the next waiter acquires the lock when
//! that session expires. The killed contender later returns and tries to use the resource, which
//! rejects its stale fencing token. Then the leader of the three-server ensemble is killed, and the
//! holder keeps the lock.

use std::error::Error;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use clap::Parser;
use quorate_examples::{Life, Screen};
use quorate_recipes::{Client, FencingToken, Lock};
use quorate_server::Ensemble;
use tokio::sync::{mpsc, watch};
use tokio::time::{interval, sleep};

/// A lock that survives the crash of its holder and of the ensemble's leader.
#[derive(Parser)]
struct Args {
    /// Connect to this ensemble instead of starting three servers
    #[arg(long, value_name = "HOST:PORT[,…]")]
    connect: Option<String>,
    /// Number of contenders
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..))]
    contenders: u16,
    /// Number of acquisitions per contender
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Session timeout: how long a killed contender keeps the lock
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    session_timeout: u64,
}

type Failure = Box<dyn Error + Send + Sync>;

const PATH: &str = "/quorate/demo/lock";
/// How long a contender uses the resource.
const WORK: Duration = Duration::from_millis(300);

#[tokio::main]
async fn main() -> ExitCode {
    match run(Args::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo; returns whether all checks passed.
async fn run(args: Args) -> Result<bool, Failure> {
    let mut screen = Screen::default();
    let session = Duration::from_secs(args.session_timeout);
    let (mut ensemble, servers) = match args.connect {
        Some(servers) => (None, servers),
        None => {
            // Servers grant session timeouts of at least two ticks.
            let ensemble = Ensemble::builder().tick_time(session / 12).start().await?;
            let servers = ensemble.connect_string();
            let leader = ensemble.leader().await?;
            screen.log(format_args!(
                "started three servers at {servers}; server {leader} is the leader"
            ));
            (Some(ensemble), servers)
        }
    };
    let total = usize::from(args.contenders) * usize::from(args.rounds);
    let (events, mut happened) = mpsc::unbounded_channel();
    let shared = Arc::new(Shared {
        servers,
        session,
        resource: Resource::default(),
        grants_before_kill: AtomicUsize::new(total / 3),
        events,
    });
    let observer = Lock::new(&shared.connect().await?, PATH);
    for who in 1..=args.contenders {
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let outcome = contend(who, args.rounds, &shared).await;
            shared.send(Event::Done(outcome));
        });
    }
    let mut looks = interval(Duration::from_millis(100));
    let mut contending = args.contenders;
    let mut leader_killed = false;
    while contending > 0 {
        tokio::select! {
            Some(event) = happened.recv() => match event {
                Event::Line(line) => screen.log(line),
                Event::Done(outcome) => {
                    outcome?;
                    contending -= 1;
                }
            },
            _ = looks.tick() => {
                let usages = shared.resource.usages().clone();
                if usages.len() > 2 * total / 3 && let Some(ensemble) = &mut ensemble && !leader_killed {
                    leader_killed = true;
                    kill_leader(ensemble, &mut screen).await?;
                }
                // This can fail during leader election; the next tick retries.
                if let Ok(picture) = picture(&observer, &usages, total).await {
                    screen.show(picture);
                }
            }
        }
    }
    screen.show(Vec::new());
    let verdict = verdict(&shared.resource.usages(), total);
    if ensemble.is_some() && !leader_killed {
        return Err("the leader was not killed in time".into());
    }
    let (Ok(text) | Err(text)) = &verdict;
    screen.log(text);
    Ok(verdict.is_ok())
}

/// Kills the leader, waits for a new one, and restarts the killed server.
async fn kill_leader(ensemble: &mut Ensemble, screen: &mut Screen) -> Result<(), Failure> {
    let old = ensemble.leader().await?;
    screen.log(format_args!("killing the leader, server {old}"));
    let begin = Instant::now();
    ensemble.kill(old).await;
    let new = ensemble.leader().await?;
    let millis = begin.elapsed().as_millis();
    screen.log(format_args!(
        "server {new} elected leader after {millis} ms"
    ));
    ensemble.restart(old).await?;
    Ok(())
}

/// Acquires the lock, uses the resource and releases the lock, `rounds` times.
async fn contend(who: u16, rounds: u16, shared: &Shared) -> Result<(), Failure> {
    let name = format!("#{who}");
    let (mut client, mut life) = shared.connect_mortal().await?;
    for _ in 0..rounds {
        let lock = Lock::new(&client, PATH).data(&name);
        let guard = lock.acquire().await?;
        let token = guard.fencing_token();
        let usage = shared.resource.begin(&name, token)?;
        // This request can outlast the lock, and the resource is already in use.
        let queue = tokio::select! {
            queue = queue(&lock) => queue.ok(),
            _ = guard.lost() => None,
        };
        let queue = queue.unwrap_or_else(|| "unknown".to_owned());
        shared.log(format!(
            "{name} holds the lock, token {token}; queue: {queue}"
        ));

        if shared.is_victim() {
            sleep(WORK / 2).await;
            shared.resource.end(usage);
            life.crash().await;
            shared.log(format!(
                "{name} killed; the lock stays held until its session expires"
            ));
            shared.resource.wait_for_newer(token).await;
            sleep(WORK / 2).await;
            let Err(refusal) = shared.resource.begin(&name, token) else {
                return Err("the resource accepted a stale fencing token".into());
            };
            shared.log(format!(
                "{name} returns and tries to use the resource: {refusal}"
            ));
            (client, life) = shared.connect_mortal().await?;
            continue;
        }

        tokio::select! {
            () = sleep(WORK) => {}
            reason = guard.lost() => shared.log(format!("{name} lost the lock: {reason}")),
        }
        shared.resource.end(usage);
        if let Err(error) = guard.release().await {
            shared.log(format!("{name}: {error}"));
        }
    }
    client.close().await?;
    Ok(())
}

/// The state shared by all contenders.
struct Shared {
    servers: String,
    session: Duration,
    resource: Resource,
    /// The number of grants before a holder is killed.
    grants_before_kill: AtomicUsize,
    events: mpsc::UnboundedSender<Event>,
}

enum Event {
    Line(String),
    Done(Result<(), Failure>),
}

impl Shared {
    async fn connect(&self) -> Result<Client, Failure> {
        let client = Client::builder().session_timeout(self.session);
        Ok(client.connect(&self.servers).await?)
    }

    async fn connect_mortal(&self) -> Result<(Client, Life), Failure> {
        Life::connect(
            Client::builder().session_timeout(self.session),
            &self.servers,
        )
        .await
    }

    /// Returns whether the current holder is the one to be killed.
    fn is_victim(&self) -> bool {
        self.grants_before_kill.fetch_sub(1, Ordering::Relaxed) == 0
    }

    fn log(&self, line: String) {
        self.send(Event::Line(line));
    }

    fn send(&self, event: Event) {
        // The receiver is gone once another contender has failed.
        let _ = self.events.send(event);
    }
}

/// A resource that requires mutual exclusion. It rejects stale fencing tokens and records every
/// use.
#[derive(Default)]
struct Resource {
    usages: Mutex<Vec<Usage>>,
    newest: watch::Sender<Option<FencingToken>>,
}

#[derive(Clone)]
struct Usage {
    who: String,
    token: i64,
    from: Instant,
    /// `None` while in use.
    until: Option<Instant>,
}

impl Resource {
    /// Starts using the resource, and returns the index of the usage.
    fn begin(&self, who: &str, token: FencingToken) -> Result<usize, String> {
        let is_newest = self.newest.send_if_modified(|newest| {
            let rises = *newest < Some(token);
            *newest = (*newest).max(Some(token));
            rises
        });
        if !is_newest {
            return Err(format!("stale fencing token {token} rejected"));
        }
        let mut usages = self.usages();
        usages.push(Usage {
            who: who.to_owned(),
            token: token.get(),
            from: Instant::now(),
            until: None,
        });
        Ok(usages.len() - 1)
    }

    fn end(&self, usage: usize) {
        self.usages()[usage].until = Some(Instant::now());
    }

    /// Waits until a larger token is seen.
    async fn wait_for_newer(&self, token: FencingToken) {
        let mut newest = self.newest.subscribe();
        // The resource owns the sender.
        let _ = newest.wait_for(|newest| *newest > Some(token)).await;
    }

    fn usages(&self) -> MutexGuard<'_, Vec<Usage>> {
        self.usages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks that all grants happened, tokens increased, and no two uses overlapped.
fn verdict(usages: &[Usage], expected: usize) -> Result<String, String> {
    for pair in usages.windows(2) {
        let [before, after] = pair else { continue };
        if before.until.is_none_or(|until| until > after.from) {
            let one = &before.who;
            let other = &after.who;
            return Err(format!(
                "FAILED: {one} and {other} held the lock at the same time"
            ));
        }
        if before.token >= after.token {
            let old = before.token;
            let new = after.token;
            return Err(format!("FAILED: token {new} was granted after {old}"));
        }
    }
    if usages.len() != expected {
        let found = usages.len();
        return Err(format!("FAILED: {found} grants instead of {expected}"));
    }
    Ok(format!(
        "PASSED: {expected} grants, no overlap, fencing tokens increased from {} to {}",
        usages.first().map_or(0, |usage| usage.token),
        usages.last().map_or(0, |usage| usage.token),
    ))
}

/// Returns the names of the waiting contenders, in order.
async fn queue(lock: &Lock) -> Result<String, Failure> {
    let contenders = lock.contenders().await?;
    let waiting = contenders.iter().skip(1);
    let names = waiting.map(|contender| String::from_utf8_lossy(&contender.data));
    let names = names.collect::<Vec<_>>().join(" ");
    Ok(if names.is_empty() {
        "empty".to_owned()
    } else {
        names
    })
}

/// Renders the current holder, the wait queue and the progress.
async fn picture(lock: &Lock, usages: &[Usage], total: usize) -> Result<Vec<String>, Failure> {
    let holder = usages.last().map(|usage| match usage.until {
        None => format!("{}, token {}", usage.who, usage.token),
        Some(until) => format!("none for {:.1} s", until.elapsed().as_secs_f64()),
    });
    Ok(vec![
        String::new(),
        format!("   holder     {}", holder.unwrap_or_default()),
        format!("   waiters    {}", queue(lock).await?),
        format!("   grants     {} of {total}", "■".repeat(usages.len())),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_detects_overlap_stale_token_and_missing_grant() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let usage = |token, from, until: Option<u64>| Usage {
            who: format!("contender {token}"),
            token,
            from: at(from),
            until: until.map(at),
        };
        let right = [usage(3, 0, Some(10)), usage(5, 10, Some(20))];
        assert!(verdict(&right, 2).is_ok());
        assert!(verdict(&right, 3).is_err());
        assert!(verdict(&[usage(3, 0, Some(11)), usage(5, 10, Some(20))], 2).is_err());
        assert!(verdict(&[usage(3, 0, None), usage(5, 10, Some(20))], 2).is_err());
        assert!(verdict(&[usage(5, 0, Some(10)), usage(3, 10, Some(20))], 2).is_err());
    }
}
