//! `reap`: closes the session of a process that has died, through its session file.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use quorate_client::__private::{Reaped, Reaper, reaper};
use quorate_client::{ClientBuilder, SessionId};
use serde_json::json;
use tokio::time::timeout;

use crate::output::console::{Console, note};
use crate::output::result::CommandOutput;
use crate::platform::terminated;

pub(crate) const HELP: &str = "\
The owner is a program that has set `ClientBuilder::session_file`. Its lock on the file ends when the
process does, which proves that its session can be closed. Run this on the same host, as the same user.
It contacts the servers that the file names, with the TLS and SASL options that you give it.

Without --follow, it tries to reach those servers for --timeout. When it is told to stop, it continues
for up to a second, in case the owner is killed at the same time.

Exit codes: 0 nothing is left to close, or the program was told to stop; 1 the file is missing, is a copy
or is half written, or no server closed the session.
";

/// How long the command continues after a request to terminate. Kubernetes sends that request to a
/// sidecar just as it kills a service that hangs, and kills the sidecar two seconds later.
const STOP_DELAY: Duration = Duration::from_secs(1);

/// The arguments of `reap`.
#[derive(Debug, Args)]
pub(crate) struct ReapArgs {
    /// Does the same for each later owner, and waits for a file that does not exist yet.
    #[arg(long)]
    follow: bool,
    /// The session file.
    file: PathBuf,
}

/// Runs the command until it is done, or shortly after a request to terminate.
pub(crate) async fn run(
    args: &ReapArgs,
    client: ClientBuilder,
    limit: Duration,
    console: &Console,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut reaper = reaper(client, args.file.clone())?;
    // As the first process of a container, it would otherwise ignore SIGTERM.
    let terminated = terminated()?;
    let mut reaping = pin!(async {
        if args.follow {
            follow(args, &mut reaper, console).await
        } else {
            reap_owner(&mut reaper, limit, console).await
        }
    });
    tokio::select! {
        () = terminated => {}
        reaped = &mut reaping => return reaped.map_err(|error| explain(args, &error).into()),
    }
    if let Ok(Err(error)) = timeout(STOP_DELAY, reaping).await {
        note(format_args!("quorate-cli: {}", explain(args, &error)));
    }
    Ok(())
}

async fn follow(args: &ReapArgs, reaper: &mut Reaper, console: &Console) -> io::Result<()> {
    loop {
        reaper.next_owner().await?;
        // After an error, the next owner rewrites the file.
        if let Err(error) = reap_owner(reaper, Duration::MAX, console).await {
            note(format_args!("quorate-cli: {}", explain(args, &error)));
        }
    }
}

/// Closes the sessions of one owner. Prints each of them, or else why there was none.
async fn reap_owner(reaper: &mut Reaper, limit: Duration, console: &Console) -> io::Result<()> {
    let has_closed = Cell::new(false);
    let report = |session: SessionId| {
        has_closed.set(true);
        let json = json!({ "closed": [session.to_string()] });
        console.print(&CommandOutput::new(format!("Closed {session}\n"), json))
    };
    let text = match reaper.reap(limit, report).await? {
        _ if has_closed.get() => return Ok(()),
        Reaped::Ended => "The file lists no open session\n",
        Reaped::TakenOver => "The next owner has taken over the file\n",
        Reaped::Deleted => "The file was deleted\n",
    };
    console.print(&CommandOutput::new(text, json!({ "closed": [] })))
}

fn explain(args: &ReapArgs, error: &io::Error) -> String {
    format!("session file {}: {error}", args.file.display())
}
