//! The terminal on Linux and macOS, through POSIX termios.

use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

use rustix::process::getpgrp;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// Returns whether terminals interpret escape sequences, which needs no setup here.
pub(crate) fn enable_escape_sequences() -> bool {
    true
}

/// Returns whether standard error is the controlling terminal, and another job is in the foreground.
pub(crate) fn is_in_background() -> bool {
    tcgetpgrp(io::stderr()).is_ok_and(|foreground| foreground != getpgrp())
}

/// Reads a password without echo. Returns `None` if there is no terminal.
pub(crate) fn read_password(prompt: &str) -> Option<io::Result<String>> {
    // Standard input may be a script.
    let terminal = File::options().read(true).write(true).open("/dev/tty");
    Some(read_hidden(&terminal.ok()?, prompt))
}

fn read_hidden(mut terminal: &File, prompt: &str) -> io::Result<String> {
    let before = tcgetattr(terminal)?;
    let mut hidden = before.clone();
    // Ctrl-C ends the line instead of the process, so that the echo is always restored.
    hidden.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
    hidden.special_codes[SpecialCodeIndex::VEOL] = before.special_codes[SpecialCodeIndex::VINTR];
    tcsetattr(terminal, OptionalActions::Now, &hidden)?;
    // A terminal returns one whole line per read.
    let mut line = [0; 4096];
    let length = write!(terminal, "{prompt}").and_then(|()| terminal.read(&mut line));
    tcsetattr(terminal, OptionalActions::Now, &before)?;
    writeln!(terminal)?;
    let password = line[..length?].strip_suffix(b"\n");
    let password = password.ok_or_else(|| io::Error::other("interrupted"))?;
    String::from_utf8(password.to_vec()).map_err(io::Error::other)
}

/// Reads single key presses while a live view is on the terminal. The terminal is unbuffered and
/// without echo until this value is dropped.
pub(crate) struct Keys {
    before: Termios,
}

impl Keys {
    /// Fails if standard input is not a terminal.
    pub(crate) fn open() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut now = before.clone();
        now.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        // Reads time out after 100 ms, so that no blocking read outlives this value.
        now.special_codes[SpecialCodeIndex::VMIN] = 0;
        now.special_codes[SpecialCodeIndex::VTIME] = 1;
        tcsetattr(io::stdin(), OptionalActions::Now, &now)?;
        Ok(Keys { before })
    }

    /// Waits for `time`, or until the user presses `q`. Returns whether `q` was pressed.
    pub(crate) async fn quit_within(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        let read = || {
            let mut typed = [0; 16];
            let length = io::stdin().read(&mut typed).unwrap_or(0);
            typed[..length].contains(&b'q')
        };
        while Instant::now() < until {
            if spawn_blocking(read).await.unwrap_or(false) {
                return true;
            }
        }
        false
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}
