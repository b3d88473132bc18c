//! Runs input lines, prints their results and sets the exit code.

use std::io::{self, ErrorKind};

use tokio::runtime::Runtime;

use super::stop::{Outcome, REMEDY, StopAt};
use crate::commands::dispatch::{execute, find};
use crate::output::console::note;
use crate::output::result::{CommandOutput, Failure, SUCCESS};
use crate::shell::Shell;
use crate::syntax::args::Args;
use crate::syntax::text::{self, Lines};
use crate::syntax::tokenize;

/// Runs the commands from standard input, until they end or a failure stops them.
pub(crate) fn run_stdin(shell: &mut Shell, runtime: &Runtime, stop_at: StopAt) -> io::Result<()> {
    shell.reads_commands = true;
    shell.unwritten = stop_at.unwritten();
    let mut lines = Lines::new(io::stdin(), shell.settings.max_frame);
    let mut is_output_closed = false;
    while !shell.quit {
        let line = lines.read_with_comments(ends_in_comment);
        let place = format!("standard input, line {}", lines.number());
        let Some(line) = line.map_err(|error| io::Error::other(format!("{place}: {error}")))?
        else {
            break;
        };
        // A lone carriage return ends a command too.
        for command in tokenize::commands(&line) {
            // A reader such as `head` may end the last command, but the rest must not seem to have run.
            if is_output_closed && is_command(command) && command.trim() != "quit" {
                let reason = format!("stopped before {place}, because standard output was closed");
                return Err(io::Error::other(reason));
            }
            match runtime.block_on(run_line(shell, command)) {
                Ok(outcome) if stop_at.stops(outcome) => {
                    note(format_args!("quorate-cli: stopped at {place}; {REMEDY}"));
                    shell.quit = true;
                }
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::BrokenPipe => is_output_closed = true,
                Err(error) => return Err(error),
            }
            if shell.quit {
                break;
            }
        }
    }
    Ok(())
}

fn ends_in_comment(line: &str) -> bool {
    tokenize::commands(line).pop().is_some_and(text::is_comment)
}

fn is_command(line: &str) -> bool {
    !line.trim().is_empty() && !text::is_comment(line)
}

/// Runs a line of input.
pub(super) async fn run_line(shell: &mut Shell, line: &str) -> io::Result<Outcome> {
    if !is_command(line) {
        return Ok(Outcome::Success);
    }
    shell.history.push(line.to_owned());
    match tokenize::split(line) {
        Ok(words) => run(shell, words).await,
        Err(unclosed) => report(shell, Err(unclosed.into())).map(|()| Outcome::Failure),
    }
}

/// Runs the single command given on the command line.
pub(crate) async fn run_one_shot(shell: &mut Shell, words: Vec<String>) -> io::Result<()> {
    let name = words.first().cloned().unwrap_or_default();
    let behind = words.iter().skip(1).cloned().collect();
    run(shell, words).await?;
    if let Some(command) = find(&name).filter(|_| shell.exit_code == SUCCESS)
        && let Ok(args) = Args::parse(behind, command.flags, &command.count)
        && let Some(notice) = command.one_shot_note(&args)
    {
        note(format_args!("note: {notice}"));
    }
    Ok(())
}

/// Runs a command and prints the result.
async fn run(shell: &mut Shell, words: Vec<String>) -> io::Result<Outcome> {
    let name = words.first().cloned().unwrap_or_default();
    let result = execute(shell, words).await;
    let outcome = match &result {
        Ok(_) => Outcome::Success,
        Err(failure) => Outcome::of(&name, failure),
    };
    report(shell, result)?;
    Ok(outcome)
}

fn report(shell: &mut Shell, result: Result<CommandOutput, Failure>) -> io::Result<()> {
    match result {
        Ok(output) => {
            // `quit` at the end of a script does not change the exit code.
            if !shell.quit {
                shell.exit_code = SUCCESS;
            }
            shell.console.print(&output)
        }
        Err(Failure::Output(error)) => Err(error),
        Err(failure) => {
            shell.exit_code = failure.exit_code();
            shell.console.failure(&failure)
        }
    }
}
