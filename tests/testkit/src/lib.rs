//! Test support shared by all packages: waits with a deadline, a raw protocol client, a
//! fault-injecting relay, and server processes.
//!
//! This crate depends on neither the server nor the client library, so the tests of each build
//! without the other.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "test support: a failed step should panic and report its location"
)]

use std::fmt::Debug;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;

pub mod apache;
pub mod cluster;
pub mod damage;
pub mod environment;
pub mod file_limit;
pub mod files;
pub mod interpose;
pub mod manual;
pub mod network;
pub mod ours;
pub mod ports;
pub mod process;
pub mod program;
pub mod raw;
pub mod relay;
mod skip;
pub mod small_disk;
#[cfg(feature = "tls")]
pub mod tls;

pub use skip::{or_skip, skip};

/// The timeout for anything that a test expects to happen.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The polling interval for conditions that have no notification.
const POLL: Duration = Duration::from_millis(5);

/// The polling interval for the most expensive conditions, such as those that start processes.
const SLOW_POLL: Duration = Duration::from_millis(100);

/// Awaits `future` with a timeout. `what` describes it in the panic message.
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(PATIENCE, future).await;
    outcome.unwrap_or_else(|_| panic!("not within {PATIENCE:?}: {what}"))
}

/// Waits until a watch channel, such as a client's state, has the value `wanted`.
pub async fn becomes<T: Debug + PartialEq>(mut state: watch::Receiver<T>, wanted: T) {
    let what = format!("the state {wanted:?}");
    let reached = soon(&what, state.wait_for(|state| *state == wanted)).await;
    reached.expect("the sender is still alive");
}

/// Polls `holds` until it returns true. Use it for conditions that have no notification.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    soon(what, async {
        while !holds().await {
            tokio::time::sleep(POLL).await;
        }
    })
    .await;
}

/// Like [`tokio::spawn`], but erases the type of the future. Tokio's task code is then compiled once
/// per output type instead of once per call site.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let erased: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(erased)
}

/// Spawns a task that runs an operation on a clone of a value. The first form below clones `sender`
/// under the same name; the second binds the clone to a new name.
///
/// ```
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// let (sender, mut numbers) = tokio::sync::mpsc::channel(2);
/// let first = quorate_testkit::spawn_with!(sender, sender.send(1).await);
/// first.await.unwrap().unwrap();
/// quorate_testkit::spawn_with!(last = sender, last.send(2).await);
/// assert_eq!((numbers.recv().await, numbers.recv().await), (Some(1), Some(2)));
/// # });
/// ```
#[macro_export]
macro_rules! spawn_with {
    ($name:ident = $value:expr, $run:expr) => {{
        let $name = $value;
        $crate::spawn(async move { $run })
    }};
    ($name:ident, $run:expr) => {
        $crate::spawn_with!($name = $name.clone(), $run)
    };
}

/// Polls until `seen` returns a value. This is the blocking counterpart of [`until`], for example
/// for a file that appears or a counter in another process.
pub fn eventually<T>(what: &str, seen: impl FnMut() -> Option<T>) -> T {
    eventually_within(PATIENCE, what, seen)
}

/// Like [`eventually`], for a boolean condition.
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    eventually(what, || holds().then_some(()));
}

/// Like [`eventually`], with a custom timeout.
pub fn eventually_within<T>(
    patience: Duration,
    what: &str,
    mut seen: impl FnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + patience;
    loop {
        let started = Instant::now();
        if let Some(value) = seen() {
            return value;
        }
        assert!(Instant::now() < deadline, "not within {patience:?}: {what}");
        // Leave most of the CPU time to the servers that the caller waits for.
        thread::sleep((started.elapsed() * 9).clamp(POLL, SLOW_POLL));
    }
}

/// Parses an environment variable as a number, if it is set.
pub fn env_number<T: FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

/// Returns the random seed: `QUORATE_TEST_SEED`, or else 0. A failing test prints it.
pub fn seed() -> u64 {
    let seed = env_number("QUORATE_TEST_SEED").unwrap_or(0);
    eprintln!("to reproduce: QUORATE_TEST_SEED={seed}");
    seed
}

/// Returns the size of a randomized test or a stress test: `full` if `QUORATE_THOROUGH` is set, as in
/// `.ci/run`, and otherwise `quick`. The step `thorough` of that script selects such tests by name.
pub fn scaled<T>(quick: T, full: T) -> T {
    let is_thorough = std::env::var_os("QUORATE_THOROUGH").is_some_and(|value| !value.is_empty());
    if is_thorough { full } else { quick }
}

/// Sets a flag on drop, so that threads that poll it stop even if the test panics.
#[derive(Debug)]
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
