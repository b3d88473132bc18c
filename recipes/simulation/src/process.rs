//! The handle passed to the code of a simulated process.

use std::fmt;
use std::time::Duration;

use quorate_client::simulation::World as _;
use quorate_client::{Client, ClientBuilder};
use tokio::time::sleep;

use crate::executor::lock;
use crate::world::Host;

/// A handle to a simulated process. Clones refer to the same process.
#[derive(Clone)]
pub struct Process {
    host: Host,
    index: usize,
}

impl Process {
    pub(crate) fn new(host: Host, index: usize) -> Self {
        Process { host, index }
    }

    /// Returns the index of this process among those with the same code, from 0. A restarted
    /// process keeps its index.
    pub fn index(&self) -> usize {
        self.index
    }

    /// Returns a new client, which connects in the background.
    pub fn client(&self) -> Client {
        self.host.lasting_client()
    }

    /// Returns a client builder for custom settings. Connect it to [`servers`](Self::servers).
    pub fn builder(&self) -> ClientBuilder {
        self.host.builder()
    }

    /// Returns the addresses of the servers as a connect string.
    pub fn servers(&self) -> String {
        self.host.servers()
    }

    /// Spawns a task that is paused and killed with this process. Use it instead of `tokio::spawn`.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.host.spawn(Box::pin(task));
    }

    /// Simulates work for a random time of up to `longest` milliseconds of simulated time.
    ///
    /// Work that lasts about one session timeout, a few seconds, is often interrupted by faults.
    /// Shorter work is interrupted so rarely that a bug may survive many seeds.
    pub async fn work(&self, longest: u64) {
        self.host.work(longest).await;
    }

    /// Returns whether the process should finish: the faults have been over for a while, and every
    /// [`Setup::eventually`](crate::Setup::eventually) condition has been met. Code that starts
    /// from now on must succeed.
    pub fn is_over(&self) -> bool {
        self.host.is_over()
    }

    /// Waits until [`is_over`](Self::is_over) is true. Select on it to end code that never returns,
    /// such as a leader's loop.
    pub async fn over(&self) {
        // Simulated time is free, and timers fire in a repeatable order.
        let poll = lock(&self.host.world.ensemble).profile.poll();
        while !self.is_over() {
            sleep(Duration::from_millis(poll)).await;
        }
    }

    /// Adds a line to the trace, which is shown when the test fails.
    pub fn note(&self, text: impl fmt::Display) {
        self.host.note(|| text);
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.host.fmt(f)
    }
}
