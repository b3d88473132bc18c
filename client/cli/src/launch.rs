//! Starts a shell with the settings that the options give.

use std::error::Error;
use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::Duration;

use quorate_client::Client;
use tokio::runtime::{self, Runtime};

use crate::connect::wait::Settings;
use crate::options::Options;
use crate::output::console::Console;
use crate::shell::Shell;

/// The default of `--timeout`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a function with a shell, and closes the session afterwards.
pub(crate) fn with_shell(
    options: &Options,
    body: impl FnOnce(&mut Shell, &Runtime) -> Result<(), Box<dyn Error>>,
) -> Result<ExitCode, Box<dyn Error>> {
    // The second thread keeps the session alive while the main thread waits for a line.
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let session_timeout = options.timeout.map_or(SESSION_TIMEOUT, |timeout| {
        Duration::from_millis(timeout.into())
    });
    let client = Client::builder()
        .renew_session(false)
        .fail_fast(true)
        // Operators must be able to list and delete a directory of any size.
        .max_reply(usize::MAX)
        .max_frame(options.secure.max_frame())
        .session_timeout(session_timeout)
        .read_only(options.read_only);
    let mut secure = options.secure.clone();
    runtime.block_on(secure.drop_unusable_login(options.servers(), session_timeout / 2));
    let (client, login_hint) = secure.apply(client)?;
    let settings = Settings {
        servers: options.servers().to_owned(),
        session_timeout,
        connect_timeout: session_timeout,
        tls: secure.tls(),
        uses_kerberos: secure.uses_kerberos(),
        // An interactive user can start the missing server, so fail early.
        waits: options.waitforconnection || !io::stderr().is_terminal(),
        connects_first: options.waitforconnection,
        login_hint,
        max_frame: secure.max_frame(),
        client,
    };
    let _context = runtime.enter();
    let mut shell = Shell::new(settings, Console::new(options.output));
    let result = body(&mut shell, &runtime);
    runtime.block_on(shell.close());
    result?;
    Ok(ExitCode::from(shell.exit_code))
}
