//! Reads the log to replay lost replies and watch events to clients, and measures its files.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::disk_usage;
use super::sampler::Sampler;
use crate::pipeline::monitoring::disk_usage::DiskUsage;
use crate::pipeline::replay::{History, ReplayRequest, answer};
use crate::storage::Storage;

/// The size of one log read.
const READ_BYTES: usize = 1 << 20;
/// How far back in the log a replay may start. Reading more would delay all other replay requests.
const MAX_READ_BYTES: u64 = 64 << 20;
/// How long to wait for a member's log to catch up with its tree. After that, clients are notified
/// that the history is unavailable.
const MAX_LOG_LAG: Duration = Duration::from_secs(2);

/// Serves all pending replay requests with one pass through the log, so that a thousand
/// reconnecting clients cost little more than one.
#[derive(Debug)]
pub(crate) struct HistoryReader {
    storage: Storage,
    questions: Mutex<Vec<ReplayRequest>>,
    /// Held by the reading thread. At most one other thread waits for it.
    reading: Mutex<()>,
    /// The runtime whose blocking pool reads the log.
    runtime: Handle,
    usage: Arc<Sampler<DiskUsage>>,
}

impl HistoryReader {
    /// Creates a reader of this storage's log, which reads on threads of the current runtime.
    pub(crate) fn new(storage: &Storage) -> Arc<Self> {
        Arc::new(HistoryReader {
            storage: storage.clone(),
            questions: Mutex::default(),
            reading: Mutex::default(),
            runtime: Handle::current(),
            usage: Arc::default(),
        })
    }

    fn read(&self) {
        let _turn = self.reading.lock();
        let mut questions = std::mem::take(&mut *self.questions.lock());
        if let Some(last) = questions.iter().map(ReplayRequest::upto).max() {
            // On a timeout, the replay finds the transactions missing.
            self.storage.wait_until_written(last, MAX_LOG_LAG);
        }
        let mut log = self.storage.log_range();
        let oldest = log.before_newest(MAX_READ_BYTES);
        questions.retain(|question| question.after() >= oldest);
        answer(questions, |after, upto| log.read(after, upto, READ_BYTES));
    }
}

impl History for HistoryReader {
    fn disk_usage(&self) -> DiskUsage {
        let storage = self.storage.clone();
        self.usage.get(move || disk_usage::measure(&storage))
    }

    fn ask(self: Arc<Self>, question: ReplayRequest) {
        let mut questions = self.questions.lock();
        questions.push(question);
        // The task spawned for the first request also serves the later ones.
        if questions.len() == 1 {
            let this = Arc::clone(&self);
            self.runtime.spawn_blocking(move || this.read());
        }
    }
}
