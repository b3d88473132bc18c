//! The progress of a long command, as one line on standard error.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::console;
use crate::platform::is_in_background;

/// How long a command runs before it shows its progress.
const DELAY: Duration = Duration::from_secs(1);
/// The time between two updates.
const INTERVAL: Duration = Duration::from_millis(200);

/// The progress of a command. Dropping it erases the line. The default value is never shown.
#[derive(Default)]
pub(crate) struct Progress {
    shared: Arc<Shared>,
    /// Dropping this ends the thread that draws.
    _running: Option<Sender<()>>,
}

/// The locks are separate, so that a stopped terminal blocks only the thread that draws.
#[derive(Default)]
struct Shared {
    /// What the command is doing; `None` if there is nothing to show.
    step: Mutex<Option<Step>>,
    line: Mutex<Line>,
}

#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    done: u64,
    total: Option<u64>,
}

#[derive(Default)]
struct Line {
    /// The number of characters on the terminal.
    width: usize,
}

impl Progress {
    /// Starts the clock. The progress is shown only if standard error is a terminal, and only while
    /// the process is in the foreground.
    pub(crate) fn start() -> Self {
        if !io::stderr().is_terminal() {
            return Progress::default();
        }
        let shared = Arc::<Shared>::default();
        let (running, ended) = channel();
        let (shown, start) = (Arc::clone(&shared), Instant::now());
        // A task would stand still while the command reads or writes a file.
        let draw = move || {
            let mut pause = DELAY;
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let mut line = shown.line.lock();
                let step = *shown.step.lock();
                line.show(&step.map_or_default(|step| step.text(start.elapsed())));
                pause = INTERVAL;
            }
        };
        Progress {
            shared,
            _running: thread::Builder::new().spawn(draw).ok().map(|_| running),
        }
    }

    /// Begins a step, such as "Deleting znodes", with the amount of its work if that is known.
    /// A step without work is not shown.
    pub(crate) fn begin(&self, name: &'static str, total: Option<u64>) {
        if total != Some(0) {
            *self.shared.step.lock() = Some(Step {
                name,
                done: 0,
                total,
            });
        }
    }

    /// Counts finished work of the current step.
    pub(crate) fn add(&self, amount: u64) {
        let mut step = self.shared.step.lock();
        if let Some(step) = &mut *step {
            step.done += amount;
        }
    }

    /// Ends the current step.
    pub(crate) fn end(&self) {
        *self.shared.step.lock() = None;
    }

    /// Prints a line to standard error, above the progress.
    pub(crate) fn note(&self, message: impl Display) {
        let mut line = self.shared.line.lock();
        line.show("");
        console::note(message);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.end();
        self.shared.line.lock().show("");
    }
}

impl Step {
    fn text(self, elapsed: Duration) -> String {
        let amount = match (self.done, self.total) {
            (done, Some(total)) => format!(": {done} of {total}"),
            (0, None) => String::new(),
            (done, None) => format!(": {done}"),
        };
        format!("{}{amount} ({} s)", self.name, elapsed.as_secs())
    }
}

impl Line {
    /// Replaces the line with `text`. Uses no escape sequences, so that it works on every terminal.
    fn show(&mut self, text: &str) {
        let width = self.width.max(text.len());
        // In the background, the line belongs to another program.
        if width == 0 || is_in_background() {
            self.width = 0;
            return;
        }
        // There is nowhere to report an error.
        let _ = io::stderr().write_all(format!("\r{text:width$}\r").as_bytes());
        self.width = text.len();
    }
}
