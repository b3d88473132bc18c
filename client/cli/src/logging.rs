//! Sets up the log of the program.

use std::io::{self, IsTerminal};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::options::Command;
use crate::output::console::BackgroundLog;
use crate::platform;

/// Logs to standard error, filtered by `RUST_LOG`, such as `quorate_client=debug`. The default is
/// to log the client's warnings.
pub(crate) fn log(command: Option<&Command>) {
    let is_interactive = command.is_none() && io::stdin().is_terminal();
    let writer = match command {
        // A blocked log must not stall the session that holds a lock.
        Some(Command::Lock { .. } | Command::Elect(_)) => BoxMakeWriter::new(|| BackgroundLog),
        _ => BoxMakeWriter::new(io::stderr),
    };
    let filter = match EnvFilter::try_from_default_env() {
        Ok(filter) => filter,
        // The prompt shows the state of the connection, and log lines would disturb it.
        Err(_) if is_interactive => return,
        // The shell reports connection failures itself.
        Err(_) => EnvFilter::new(
            "quorate_client=warn,quorate_client::session::driver=error,\
             quorate_client::session::connector=error",
        ),
    };
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .log_internal_errors(false)
        .with_writer(writer)
        .with_ansi(io::stderr().is_terminal() && platform::enable_escape_sequences())
        .init();
}
