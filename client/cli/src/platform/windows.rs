//! Files and the console on Windows, and the errors for the commands that it lacks.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::windows::io::AsHandle;
use std::path::Path;
use std::time::Duration;

use crossterm::event::{self, KeyCode, KeyEvent, KeyModifiers};
use quorate_recipes::{Client, Guard};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::types::{Outcome, ProcessUsage, Received, SupervisorArgs};

/// The environment variable that names the home directory.
pub(crate) const HOME: &str = "USERPROFILE";

/// Fails if this system lacks `lock`, `elect` and `bench`.
pub(crate) fn check_available(command: &str) -> io::Result<()> {
    Err(unavailable(command))
}

fn unavailable(command: &str) -> io::Error {
    let reason = format!("`{command}` is not available on Windows; run it on Linux, macOS or WSL");
    io::Error::new(io::ErrorKind::Unsupported, reason)
}

/// Returns false, because Windows has no job control.
pub(crate) fn is_in_background() -> bool {
    false
}

/// Creates a new file. It inherits the ACL of its directory, as documented for `CreateFileW`.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

/// Returns standard input, without its lock and buffer.
pub(crate) fn clone_stdin() -> io::Result<File> {
    io::stdin().as_handle().try_clone_to_owned().map(File::from)
}

/// Returns false: the standard library cannot tell without reading standard input.
pub(crate) fn has_unread_input() -> bool {
    false
}

/// Windows has no SIGTERM, so the future never completes.
pub(crate) fn terminated() -> io::Result<impl Future<Output = ()>> {
    Ok(std::future::pending())
}

pub(crate) fn own_cpu() -> io::Result<Duration> {
    Err(unavailable("bench"))
}

pub(crate) fn process_usage(_pid: u32) -> Option<ProcessUsage> {
    None
}

/// Has the console interpret escape sequences, and returns whether it does.
pub(crate) fn enable_escape_sequences() -> bool {
    crossterm::ansi_support::supports_ansi()
}

/// Reads a password without echo. Returns `None` if there is no console.
pub(crate) fn read_password(prompt: &str) -> Option<io::Result<String>> {
    // Standard input may be a script. Crossterm reads key events from `CONIN$`, which the console
    // does not echo, so there is no mode to restore after Ctrl-C.
    event::poll(Duration::ZERO).ok()?;
    Some(read_hidden(prompt))
}

fn read_hidden(prompt: &str) -> io::Result<String> {
    write!(io::stderr(), "{prompt}")?;
    let mut password = String::new();
    loop {
        let Some(key) = event::read()?.as_key_press_event() else {
            continue;
        };
        match key.code {
            KeyCode::Enter => return writeln!(io::stderr()).map(|()| password),
            KeyCode::Backspace => drop(password.pop()),
            _ => password.extend(typed(key)),
        }
    }
}

/// Returns the character that a key types. AltGr is reported as Ctrl with Alt.
fn typed(key: KeyEvent) -> Option<char> {
    let is_control = key.modifiers - KeyModifiers::SHIFT == KeyModifiers::CONTROL;
    key.code.as_char().filter(|_| !is_control)
}

/// Reads single key presses while a live view is on the console.
pub(crate) struct Keys;

impl Keys {
    /// Fails if standard input is not a console.
    pub(crate) fn open() -> io::Result<Self> {
        if !io::stdin().is_terminal() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        event::poll(Duration::ZERO).map(|_| Keys)
    }

    /// Waits for `time`, or until the user presses `q`. Returns whether `q` was pressed.
    pub(crate) async fn quit_within(&self, time: Duration) -> bool {
        /// Short, so that no blocking read outlives this value for long.
        const TIMEOUT: Duration = Duration::from_millis(100);
        let until = Instant::now() + time;
        let read = || {
            event::poll(TIMEOUT).ok().filter(|is_ready| *is_ready)?;
            typed(event::read().ok()?.as_key_press_event()?)
        };
        while Instant::now() < until {
            if let Ok(Some('q')) = spawn_blocking(read).await {
                return true;
            }
        }
        false
    }
}

/// A supervised command, which cannot exist.
pub(crate) enum Supervised {}

impl Supervised {
    pub(crate) fn prepare(_command: &[OsString], _leave_running: bool) -> io::Result<Self> {
        Err(unavailable("lock"))
    }

    pub(crate) fn cancel(self) -> bool {
        match self {}
    }

    pub(crate) async fn run(
        self,
        _guard: &Guard,
        _client: &Client,
        _environment: Vec<(String, String)>,
        _signals: &mut Signals,
        _on_lingering: impl Fn(&[i32]),
    ) -> Outcome {
        match self {}
    }
}

/// A stream of signals, which cannot exist.
pub(crate) enum Signals {}

impl Signals {
    pub(crate) fn new() -> io::Result<Self> {
        Err(unavailable("lock"))
    }

    pub(crate) async fn next(&mut self) -> Received {
        match *self {}
    }

    pub(crate) fn was_interrupted(&mut self) -> bool {
        match *self {}
    }
}

pub(crate) fn die_of_interrupt() {}

pub(crate) fn supervise(_args: &SupervisorArgs) -> io::Result<()> {
    Err(unavailable("supervise"))
}
