//! The output of results, failures and events.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use parking_lot::Mutex;
use quorate_proto::escape::is_special;
use rustyline::ExternalPrinter;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::output::result::{CommandOutput, Failure};
use crate::platform;

/// The format of results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// The format of zkCli.
    Text,
    /// JSON, one object per line.
    Json,
}

/// Standard output and error, shared by the commands and the watches.
#[derive(Clone)]
pub(crate) struct Console {
    format: OutputFormat,
    shared: Arc<Shared>,
}

struct Shared {
    /// Whether events are printed.
    events: AtomicBool,
    /// Prints events above the line being edited, if there is one.
    printer: Mutex<Option<Box<dyn ExternalPrinter + Send>>>,
}

impl Console {
    pub(crate) fn new(format: OutputFormat) -> Self {
        Console {
            format,
            shared: Arc::new(Shared {
                events: AtomicBool::new(true),
                printer: Mutex::new(None),
            }),
        }
    }

    /// Prints events through the line editor from now on.
    pub(crate) fn print_events_through(&self, printer: impl ExternalPrinter + Send + 'static) {
        *self.shared.printer.lock() = Some(Box::new(printer));
    }

    /// Returns whether the shell is interactive.
    pub(crate) fn is_interactive(&self) -> bool {
        self.shared.printer.lock().is_some()
    }

    /// Sets whether events are printed.
    pub(crate) fn show_events(&self, show: bool) {
        self.shared.events.store(show, Ordering::Relaxed);
    }

    /// Returns whether events are printed.
    pub(crate) fn shows_events(&self) -> bool {
        self.shared.events.load(Ordering::Relaxed)
    }

    /// Returns whether results are printed as JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Returns whether output goes to a terminal as text, so that the screen can be redrawn.
    pub(crate) fn is_redrawable(&self) -> bool {
        self.format == OutputFormat::Text
            && io::stdout().is_terminal()
            && platform::enable_escape_sequences()
    }

    /// Prints the result of a command. Like zkCli, prints notes to standard error.
    pub(crate) fn print(&self, output: &CommandOutput) -> io::Result<()> {
        match self.format {
            OutputFormat::Text => {
                write_stderr(&for_stderr(&output.note));
                Output.write_all(&output.out)?;
                Output.flush()
            }
            // The command has already printed its own output.
            OutputFormat::Json if output.json.is_null() => Ok(()),
            OutputFormat::Json => self.object(&output.json),
        }
    }

    /// Prints a failure, after the successful part of the command.
    pub(crate) fn failure(&self, failure: &Failure) -> io::Result<()> {
        let output = match failure {
            Failure::Partial(partial) => Some(&partial.output),
            _ => None,
        };
        match self.format {
            OutputFormat::Text => {
                if let Some(output) = output {
                    self.print(output)?;
                }
                note(failure);
                Ok(())
            }
            OutputFormat::Json => {
                let mut object = output.map_or_else(|| json!({}), |output| output.json.clone());
                object["error"] = failure.json();
                self.object(&object)
            }
        }
    }

    /// Prints an event, unless events are off.
    pub(crate) fn event(&self, event: &Event) {
        if !self.shows_events() {
            return;
        }
        let text = match self.format {
            OutputFormat::Text => format!("\nWATCHER::\n\n{}\n", event.text()),
            OutputFormat::Json => format!("{}\n", json!({ "event": event.json() })),
        };
        // If the event cannot be printed, there is nowhere to report that.
        let _ = match &mut *self.shared.printer.lock() {
            Some(printer) => printer
                .print(escape_controls(text.as_bytes()))
                .map_err(io::Error::other),
            None => Output
                .write_all(text.as_bytes())
                .and_then(|()| Output.flush()),
        };
    }

    fn object(&self, value: &Value) -> io::Result<()> {
        Output.write_all(format!("{value}\n").as_bytes())?;
        Output.flush()
    }
}

/// Standard output for results. Control characters are escaped if it is a terminal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output;

impl Write for Output {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let mut out = io::stdout().lock();
        if out.is_terminal() {
            out.write_all(escape_controls(data).as_bytes())?;
        } else {
            out.write_all(data)?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// Prints a line to standard error. Control characters are escaped if it is a terminal.
pub(crate) fn note(message: impl Display) {
    write_stderr(&for_stderr(&format!("{message}\n")));
}

/// Like [`note`], but never blocks. The future waits briefly until the line is written, and may be
/// dropped.
pub(crate) fn note_in_background(message: String) -> impl Future<Output = ()> {
    const PATIENCE: Duration = Duration::from_secs(2);
    let written = enqueue(for_stderr(&(message + "\n")));
    async move {
        let _ = timeout(PATIENCE, written).await;
    }
}

/// Standard error for the log of a process that must not block. Lines are dropped while it is
/// blocked.
pub(crate) struct BackgroundLog;

impl Write for BackgroundLog {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        drop(enqueue(String::from_utf8_lossy(data).into_owned()));
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Passes text to the thread that writes standard error. The result resolves once it is written or
/// dropped.
fn enqueue(text: String) -> oneshot::Receiver<()> {
    type Entry = (String, oneshot::Sender<()>);
    const CAPACITY: usize = 1024;
    static QUEUE: LazyLock<SyncSender<Entry>> = LazyLock::new(|| {
        let (queue, entries) = sync_channel::<Entry>(CAPACITY);
        let _ = thread::Builder::new().spawn(move || {
            for (text, _done) in entries {
                write_stderr(&text);
            }
        });
        queue
    });
    let (done, written) = oneshot::channel();
    let _ = QUEUE.try_send((text, done));
    written
}

fn for_stderr(text: &str) -> String {
    if io::stderr().is_terminal() {
        escape_controls(text.as_bytes())
    } else {
        text.to_owned()
    }
}

/// Ignores errors, since there is nowhere to report them and they must not change the exit code.
fn write_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// A znode event or a session state change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    /// zkCli's name for the state of the session.
    pub(crate) state: &'static str,
    /// zkCli's name for the event type; `None` for a session state change.
    pub(crate) kind: &'static str,
    /// The znode.
    pub(crate) path: Option<String>,
    /// The zxid of the change.
    pub(crate) zxid: Option<i64>,
}

impl Event {
    fn text(&self) -> String {
        const NO_ZXID: i64 = -1;
        let path = self.path.as_deref().unwrap_or("null");
        let zxid = self.zxid.unwrap_or(NO_ZXID);
        let Event { state, kind, .. } = self;
        format!("WatchedEvent state:{state} type:{kind} path:{path} zxid: {zxid}")
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "state": self.state,
            "type": self.kind,
            "path": self.path,
            "zxid": self.zxid,
        })
    }
}

/// Escapes control characters, so that znode data cannot inject terminal escape sequences, or
/// reverse the text around it.
pub(crate) fn escape_controls(data: &[u8]) -> String {
    let text = String::from_utf8_lossy(data);
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_special(c) && !matches!(c, '\n' | '\t') {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_formatted_like_zkcli() {
        let mut event = Event {
            state: "SyncConnected",
            kind: "NodeDataChanged",
            path: Some("/a".into()),
            zxid: Some(7),
        };
        assert_eq!(
            event.text(),
            "WatchedEvent state:SyncConnected type:NodeDataChanged path:/a zxid: 7"
        );
        event = Event {
            state: "Expired",
            kind: "None",
            path: None,
            zxid: None,
        };
        assert_eq!(
            event.text(),
            "WatchedEvent state:Expired type:None path:null zxid: -1"
        );
    }

    #[test]
    fn control_characters_are_escaped_for_terminals() {
        assert_eq!(escape_controls(b"a\n\tb\x1b[2Jc\r"), "a\n\tb\\u{1b}[2Jc\\r");
        assert_eq!(escape_controls("ä\u{202e}".as_bytes()), r"ä\u{202e}");
        assert_eq!(escape_controls(&[b'a', 255]), "a\u{fffd}");
    }
}
