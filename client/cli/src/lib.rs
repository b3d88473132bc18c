//! `quorate-cli`: a shell, single commands and a load generator for ZooKeeper servers.

mod bench;
mod command_line;
mod commands;
mod completions;
mod connect;
mod launch;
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

use crate::command_line::parse;
use crate::completions::{print_completions, print_paths};
use crate::launch::with_shell;
use crate::lock::Resource;
use crate::logging::log;
use crate::options::{Command, Options, program};
use crate::output::console::note;
use crate::repl::{interactive, script};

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
        Some(Command::Lock { recipe, args }) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(lock::run(shell, args, recipe.resource()))?)
        }),
        Some(Command::Elect(args)) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(lock::run(shell, args, Resource::Leadership))?)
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
            Ok(interactive::run(shell, runtime, options.stop.at())?)
        }),
        None => with_shell(&options, |shell, runtime| {
            Ok(script::run_stdin(shell, runtime, options.stop.at())?)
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

fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}
