//! `quorate-cli`: a shell, single commands and a load generator for ZooKeeper servers.

mod bench;
mod command_line;
mod commands;
mod completions;
mod connect;
mod lock;
mod logging;
mod options;
mod output;
mod platform;
mod reap;
mod repl;
mod shell;
mod syntax;
mod transfer;

use std::env;
use std::error::Error;
use std::io::{self, ErrorKind, IsTerminal};
use std::process::ExitCode;
use std::time::Duration;

use quorate_client::Client;
use tokio::runtime::{self, Runtime};

use crate::command_line::parse;
use crate::completions::{print_completions, print_paths};
use crate::connect::wait::Settings;
use crate::lock::Contest;
use crate::logging::log;
use crate::options::{Command, Options, program};
use crate::output::console::{Console, note};
use crate::repl::{interactive, script};
use crate::shell::Shell;

/// The default of `--timeout`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Parses the arguments of the process, runs the command and returns its exit code.
#[doc(hidden)]
pub fn main() -> ExitCode {
    let mut options = match parse(env::args_os()) {
        Ok(options) => options,
        Err(error) => error.exit(),
    };
    // These commands do not connect, so they need no settings.
    if !matches!(
        options.command,
        Some(Command::Supervise(_) | Command::Completions { .. } | Command::Man { .. })
    ) && let Err(error) = options.complete()
    {
        note(format_args!("quorate-cli: {error}"));
        return ExitCode::FAILURE;
    }
    log(options.command.as_ref());
    let result = match &options.command {
        Some(Command::Bench(args)) => bench(args, &options),
        Some(Command::Completions { shell }) => print_completions(*shell),
        Some(Command::Paths { line }) => print_paths(line),
        Some(Command::Man { dir }) => clap_mangen::generate_to(program(), dir)
            .map(|()| ExitCode::SUCCESS)
            .map_err(|error| format!("{}: {error}", dir.display()).into()),
        Some(Command::Lock(args)) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(lock::run(shell, "lock", args, Contest::lock))?)
        }),
        Some(Command::Elect(args)) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(lock::run(shell, "elect", args, Contest::election))?)
        }),
        Some(Command::Reap(args)) => with_shell(&options, |shell, runtime| {
            let limit = shell.settings.connect_timeout;
            runtime.block_on(reap::run(args, shell.builder(), limit, &shell.console))
        }),
        Some(Command::Supervise(args)) => platform::supervise(args)
            .map(|()| ExitCode::SUCCESS)
            .map_err(Into::into),
        Some(Command::Shell(words)) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(script::run_one_shot(shell, words.clone()))?)
        }),
        None if io::stdin().is_terminal() => with_shell(&options, |shell, runtime| {
            Ok(interactive::run(shell, runtime, options.stop_on_error)?)
        }),
        None => with_shell(&options, |shell, runtime| {
            Ok(script::run_stdin(shell, runtime, options.stop_on_error)?)
        }),
    };
    match result {
        Ok(code) => code,
        // The reader of the output has closed it.
        Err(error) if is_broken_pipe(&*error) => ExitCode::SUCCESS,
        Err(error) => {
            note(format_args!("quorate-cli: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn bench(args: &bench::BenchArgs, options: &Options) -> Result<ExitCode, Box<dyn Error>> {
    platform::check_available("bench")?;
    let mut out = io::stdout().lock();
    let tls = options.secure.tls_only()?;
    bench::run(
        args,
        options.servers(),
        tls.as_ref(),
        options.output,
        &mut out,
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a function with a shell, and closes the session afterwards.
fn with_shell(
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

fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}
