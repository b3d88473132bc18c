//! Readers and writers of a document that is changed in two steps.
//!
//!     cargo run -p quorate-examples --example rwlock
//!
//! Readers share the lock and never see a half-written document. Each writer downgrades to a read
//! lock and reads back its own version before another writer can change it.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use clap::Parser;
use quorate_examples::{ConnectArgs, Failure, Output, Servers};
use quorate_recipes::RwLock;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Readers and writers of a document that is changed in two steps.
#[derive(Parser)]
struct Args {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Number of readers
    #[arg(long, default_value_t = 6)]
    readers: usize,
    /// Number of writers
    #[arg(long, default_value_t = 2)]
    writers: usize,
    /// Number of rounds per reader and writer
    #[arg(long, default_value_t = 8)]
    rounds: usize,
}

const PATH: &str = "/quorate/demo/rwlock";
const WORK: Duration = Duration::from_millis(40);

/// A document in two halves, and statistics of its readers.
#[derive(Default)]
struct Document {
    halves: [AtomicU64; 2],
    readers: AtomicUsize,
    most_readers: AtomicUsize,
    torn: AtomicUsize,
    reads: AtomicUsize,
}

impl Document {
    async fn read(&self) -> u64 {
        let readers = self.readers.fetch_add(1, Ordering::SeqCst) + 1;
        self.most_readers.fetch_max(readers, Ordering::SeqCst);
        let first = self.halves[0].load(Ordering::SeqCst);
        sleep(WORK).await;
        if self.halves[1].load(Ordering::SeqCst) != first {
            self.torn.fetch_add(1, Ordering::SeqCst);
        }
        self.readers.fetch_sub(1, Ordering::SeqCst);
        self.reads.fetch_add(1, Ordering::SeqCst);
        first
    }

    async fn write(&self) -> u64 {
        let version = self.halves[0].fetch_add(1, Ordering::SeqCst) + 1;
        sleep(WORK).await;
        self.halves[1].store(version, Ordering::SeqCst);
        version
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let output = Output::default();
    let outcome = run(Args::parse(), &output).await;
    output.finish(outcome)
}

async fn run(args: Args, output: &Output) -> Result<Result<String, String>, Failure> {
    let servers = Servers::new(args.connect, Duration::from_secs(3), output).await?;
    let document = Arc::new(Document::default());
    let mut tasks: JoinSet<Result<(), Failure>> = JoinSet::new();
    for n in 0..args.readers + args.writers {
        let client = servers.client().await?;
        let output = output.clone();
        let document = Arc::clone(&document);
        tasks.spawn(async move {
            let lock = RwLock::new(&client, PATH);
            for _ in 0..args.rounds {
                if n < args.readers {
                    let reading = lock.read().await?;
                    document.read().await;
                    reading.release().await?;
                    continue;
                }
                let writing = lock.write().await?;
                let written = document.write().await;
                let reading = writing.downgrade().await?;
                let read = document.read().await;
                output.log(format_args!(
                    "writer {n} wrote version {written} and read back {read}"
                ));
                if read != written {
                    return Err(format!(
                        "another writer wrote version {read} during the downgrade"
                    )
                    .into());
                }
                reading.release().await?;
            }
            client.close().await?;
            Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    let count = |number: &AtomicUsize| number.load(Ordering::SeqCst);
    let versions = document.halves[0].load(Ordering::SeqCst);
    let reads = count(&document.reads);
    let most = count(&document.most_readers);
    Ok(match count(&document.torn) {
        0 if versions as usize == args.writers * args.rounds && most > 1 => Ok(format!(
            "{versions} versions, {reads} reads, up to {most} concurrent readers, no torn reads"
        )),
        torn => Err(format!(
            "{torn} of {reads} reads saw a half-written document; {versions} versions, up to {most} concurrent readers"
        )),
    })
}
