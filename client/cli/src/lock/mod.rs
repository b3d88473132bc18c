//! `lock` and `elect`: run a command while this process holds a lock, a permit or leadership.

mod args;
mod contest;
mod enclosing;
mod occupant;

use std::io::{self, Write};
use std::time::Duration;

use quorate_client::Client;
use quorate_recipes::Error;
use tokio::time::{Instant, timeout};

use self::args::RESPONSE_TIME;
pub(crate) use self::args::{HELP, LockArgs, RecipeArgs, Resource};
use self::contest::{Attempt, Contest, Held};
use crate::output::console::note_in_background;
use crate::output::result::{Failure, SUCCESS};
use crate::platform::{self, Outcome, SIGNALLED, Signals, Supervised};
use crate::shell::Shell;

/// The exit codes other than the command's own. They match `timeout(1)` where it has an equivalent.
const LOST: u8 = 123;
const NOT_IN_TIME: u8 = 124;
const FAILED: u8 = 125;
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
/// Death by SIGINT.
const INTERRUPTED: u8 = SIGNALLED + 2;

/// How long an attempt that has failed waits for its session to close.
const CLOSE_TIME: Duration = Duration::from_secs(1);

/// Runs the command in `args` while holding `resource`. Sets the shell's exit code.
pub(crate) async fn run(
    shell: &mut Shell,
    args: &LockArgs,
    resource: Resource,
) -> Result<(), io::Error> {
    let name = match resource {
        Resource::Leadership => "elect",
        _ => "lock",
    };
    if let Err(error) = platform::check_available(name) {
        shell.exit_code = fail(FAILED, error.to_string()).await;
        return Ok(());
    }
    let command =
        (!args.has_no_command()).then(|| Supervised::prepare(&args.command, args.leave_running));
    let command = match command.transpose() {
        Ok(command) => command,
        Err(error) => {
            shell.exit_code = fail(FAILED, format!("cannot supervise a command: {error}")).await;
            return Ok(());
        }
    };
    let mut signals = Signals::new()?;
    let attempt = tokio::select! {
        biased;
        received = signals.next() => Err(received),
        attempt = acquire(shell, args, resource) => Ok(attempt),
    };
    let has_won = matches!(attempt, Ok(Ok((Attempt::Won(_), _))));
    let (code, is_ctrl_c) = match attempt {
        Ok(Ok((Attempt::Won(held), client))) => {
            let code = match command {
                Some(command) => {
                    let on_lingering = |pids: &[i32]| note_lingering(held.path(), pids);
                    let environment = environment(&held, args);
                    let outcome = command
                        .run(&held, &client, environment, &mut signals, on_lingering)
                        .await;
                    finish(held, outcome, args).await
                }
                None => hold(held, &mut signals).await,
            };
            (code, signals.was_interrupted())
        }
        Ok(Ok((Attempt::HeldBy(holder), _))) => {
            let message = format!("{} is held by {holder}", args.path);
            (fail(NOT_IN_TIME, message).await, false)
        }
        Ok(Err(failure)) => (fail(FAILED, failure.to_string()).await, false),
        Err(received) => {
            let is_for_group = command.is_some_and(Supervised::cancel) || received.from_terminal;
            (SIGNALLED + received.signal as u8, is_for_group)
        }
    };
    shell.exit_code = code;
    if !has_won {
        // A server that has frozen would delay the exit by a session timeout.
        let _ = timeout(CLOSE_TIME, shell.close()).await;
    }
    if code == INTERRUPTED && is_ctrl_c {
        shell.close().await;
        platform::die_of_interrupt();
    }
    Ok(())
}

/// Connects and competes within the time limit of `args`. Also returns the client.
async fn acquire(
    shell: &mut Shell,
    args: &LockArgs,
    resource: Resource,
) -> Result<(Attempt, Client), Failure> {
    if shell.settings.connects_first {
        shell.client().await?;
    }
    let started = Instant::now();
    let limit = args.time_limit();
    if let Some(limit) = limit {
        shell.settings.limit_connect_time(limit.max(RESPONSE_TIME));
    }
    let client = shell.client().await?;
    let left = limit.map(|limit| limit.saturating_sub(started.elapsed()));
    let contest = Contest {
        client: &client,
        args,
        resource,
    };
    let attempt = contest.enter(left).await?;
    Ok((attempt, client))
}

/// Returns the variables that the command gets.
fn environment(held: &Held, args: &LockArgs) -> Vec<(String, String)> {
    // With `--leave-running`, a descendant may wait for the lock, because that can end before it.
    let holder = (!args.leave_running).then(|| held.node());
    let variables = [
        ("QUORATE_FENCING_TOKEN", held.fencing_token().to_string()),
        ("QUORATE_PATH", held.path().to_owned()),
        (enclosing::VARIABLE, enclosing::with(holder)),
    ];
    variables
        .map(|(name, value)| (name.to_owned(), value))
        .into()
}

fn note_lingering(path: &str, pids: &[i32]) {
    drop(note_in_background(format!(
        "quorate-cli: the command has exited; holding {path} until the processes that it started \
         have too: {pids:?}"
    )));
}

/// Prints an error, and returns its exit code.
async fn fail(code: u8, message: String) -> u8 {
    note_in_background(format!("quorate-cli: {message}")).await;
    code
}

/// Prints the fencing token, and holds until a signal arrives.
async fn hold(held: Held, signals: &mut Signals) -> u8 {
    if let Err(error) = writeln!(io::stdout(), "{}", held.fencing_token()) {
        let code = fail(FAILED, format!("cannot print the fencing token: {error}")).await;
        return release(held, code).await;
    }
    let lost = held.lost();
    tokio::select! {
        reason = lost => fail(LOST, format!("{} was lost: {reason}", held.path())).await,
        _ = signals.next() => release(held, SUCCESS).await,
    }
}

/// Releases the lock or leadership after the command has ended. Returns the exit code.
async fn finish(held: Held, outcome: Outcome, args: &LockArgs) -> u8 {
    let code = match outcome {
        Outcome::Exited(code) => code.unwrap_or(FAILED),
        Outcome::NotStarted(error) => {
            let code = match error.kind() {
                io::ErrorKind::NotFound => NOT_FOUND,
                io::ErrorKind::PermissionDenied => NOT_EXECUTABLE,
                _ => FAILED,
            };
            let program = args.command[0].display();
            fail(code, format!("cannot run {program}: {error}")).await
        }
        Outcome::Unsupervised => {
            let message = "the supervisor process died, so the command was killed";
            fail(FAILED, message.to_owned()).await
        }
        Outcome::Lost(reason) => {
            let path = held.path();
            let message = format!("{path} was lost: {reason}; the command was terminated");
            return fail(LOST, message).await;
        }
    };
    release(held, code).await
}

/// Releases the lock or leadership. Returns `code`, unless it was lost before.
async fn release(held: Held, code: u8) -> u8 {
    let path = held.path().to_owned();
    match held.release().await {
        Err(Error::Lost { reason, .. }) => fail(LOST, format!("{path} was lost: {reason}")).await,
        // After any other error, closing the session deletes its znodes.
        _ => code,
    }
}
