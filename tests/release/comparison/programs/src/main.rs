//! Ordinary applications that print what happens to them: `programs ROLE SERVERS NAME ENDING`.
//!
//! The same source is compiled against both builds. Where the API has changed, a feature of this
//! package selects the call. On SIGUSR1, a process ends in the way that `ENDING` names.

mod barrier;
mod config;
mod election;
mod events;
mod lock;
mod overload;
mod partitioner;
mod queue;
mod sessions;
mod store;
mod visitor;
mod worker;
mod writer;

use std::error::Error;
use std::pin::pin;
use std::{env, process};

use tokio::signal::unix::{SignalKind, signal};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [role, servers, name, ending] = &arguments[..] else {
        return Err("usage: programs ROLE SERVERS NAME ENDING".into());
    };
    let mut must_end = signal(SignalKind::user_defined1())?;
    // The work outlives the `select!`, so only the ending decides whether its destructors run.
    let mut work = pin!(run(role, servers, name));
    tokio::select! {
        result = &mut work => result,
        _ = must_end.recv() => end(ending),
    }
}

async fn run(role: &str, servers: &str, name: &str) -> Result {
    match role {
        "holder" => Box::pin(lock::hold(servers)).await,
        "candidate" => Box::pin(election::stand(servers)).await,
        "producer" => Box::pin(queue::produce(servers)).await,
        "consumer" => Box::pin(queue::consume(servers)).await,
        "barrier" => Box::pin(barrier::take_steps(servers, name)).await,
        "partitioner" => Box::pin(partitioner::hold_share(servers, name)).await,
        "writer" => Box::pin(writer::write(servers, name)).await,
        "publisher" => Box::pin(config::publish(servers)).await,
        "fast-watcher" => Box::pin(config::follow(servers)).await,
        "slow-watcher" => Box::pin(config::watch_slowly(servers)).await,
        "worker" => Box::pin(worker::work(servers, name, worker::serve)).await,
        "stuck-worker" => Box::pin(worker::work(servers, name, worker::load_forever)).await,
        #[cfg(feature = "splits")]
        "splitter" => Box::pin(worker::split(servers)).await,
        "store" => Box::pin(store::work(servers, name)).await,
        "visitor" => Box::pin(visitor::visit_regularly(servers)).await,
        "hot-lock" => Box::pin(overload::request_lock(servers)).await,
        "hot-semaphore" => Box::pin(overload::request_permit(servers)).await,
        "held-lock" => Box::pin(overload::request_held_lock(servers)).await,
        "held-semaphore" => Box::pin(overload::request_held_permit(servers)).await,
        _ => Err(format!("unknown role {role:?}").into()),
    }
}

fn end(ending: &str) -> Result {
    match ending {
        "return" => Ok(()),
        "error" => Err("the program was asked to fail".into()),
        "panic" => panic!("the program was asked to panic"),
        "exit" => process::exit(1),
        _ => Err(format!("unknown ending {ending:?}").into()),
    }
}
