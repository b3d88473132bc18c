//! `release`: frees one holder of a lock, a permit or a leadership.
//!
//! Only a command that names the holder's znode deletes it. No successor has that name, so repeating
//! the command is harmless.

use std::time::Duration;

use quorate_client::{Client, Error, path};
use quorate_proto::recipes::{Kind, Participant, Recipe, names, recognize};
use serde_json::json;
use tokio::time::timeout;

use super::snapshot::Snapshot;
use super::table::cell;
use crate::output::progress::Progress;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::{Args, ArgsError};
use crate::syntax::quote::suggest;

/// How long a holder gets to respond to a request.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) async fn release(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let (root, is_forced) = (args.word(0), args.has("-f"));
    let name = args.words.get(1).map(|it| contender_name(it)).transpose()?;
    let client = shell.client().await?;
    client.sync(root).await?;
    let (mut snapshot, progress) = (Snapshot::default(), Progress::default());
    let found = snapshot.evaluate(&client, &progress, |it| recognize(it, root, usize::MAX));
    let Some(recipe) = found.await? else {
        // Reports a missing or unreadable znode as other commands do.
        if client.retry(|| client.get_children(root)).await?.is_empty() {
            return already_gone(root, name);
        }
        return Err(not_releasable(root, "`recipe` lists those below it"));
    };
    require_releasable(&recipe)?;
    if let Some(word) = args.words.get(1)
        && word.contains('/')
        && path::parent(word) != Some(&recipe.holders_directory())
    {
        return Err(Failure::Refused(format!(
            "{word} does not belong to {root}"
        )));
    }
    let Some(holder) = choose(&recipe, name)? else {
        return already_gone(root, name);
    };
    let znode = path::join(&recipe.holders_directory(), &cell(holder.name.as_ref()));
    if is_forced && name.is_none() {
        return Err(refusal("-f needs the name of the znode", &recipe, holder));
    }
    if !is_forced && let Some(reason) = why_not_to_ask(&recipe, holder) {
        return Err(refusal(reason, &recipe, holder));
    }
    let json = json!({ "path": recipe.path, "znode": holder.name, "released": true });
    if is_forced {
        gone_is_fine(client.retry(|| client.delete(&znode, None)).await)?;
        let output = CommandOutput::new(format!("Deleted {znode}\n"), json);
        return Ok(output.with_note("the former holder may still be working"));
    }
    match ask(&client, &znode).await {
        Ok(true) | Err(Error::NoNode { .. }) => {}
        Ok(false) => {
            let reason = format!("the holder has not let go within {PATIENCE:?}");
            return Err(refusal(&reason, &recipe, holder));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(CommandOutput::new(format!("Released {znode}\n"), json))
}

/// Returns why a request, which replaces the holder's data, could do harm.
fn why_not_to_ask(recipe: &Recipe, holder: &Participant) -> Option<&'static str> {
    let is_kazoo = holder.name.as_deref().is_some_and(names::is_kazoo);
    match recipe.kind {
        Kind::ELECTION | Kind::JOB => Some("a leader or a job cannot be asked to let go"),
        Kind::LOCK if is_kazoo => Some("in kazoo's layout, a holder may be a leader or a job"),
        _ if holder.session.is_none() => Some("the holder's znode belongs to no session"),
        _ => None,
    }
}

/// Asks a holder to let go, and returns whether it has. Otherwise it gets its data back.
async fn ask(client: &Client, znode: &str) -> Result<bool, Error> {
    let (data, stat) = client.retry(|| client.get_data(znode)).await?;
    // A request of another command must stay as it is, so that its sender can withdraw it.
    if data == names::REVOKE {
        let deleted = timeout(PATIENCE, deletion(client, znode)).await;
        return deleted.map_or(Ok(false), |deleted| deleted.map(|()| true));
    }
    let request = client.set_data(znode, names::REVOKE, Some(stat.version));
    let version = request.await?.version;
    if let Ok(deleted) = timeout(PATIENCE, deletion(client, znode)).await {
        return deleted.map(|()| true);
    }
    let withdraw = || client.set_data(znode, &data, Some(version));
    match client.retry(withdraw).await {
        Ok(_) | Err(Error::BadVersion { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the name in an argument. A misspelt one must not count as a holder that is gone.
fn contender_name(word: &str) -> Result<&str, ArgsError> {
    let name = word.rsplit('/').next().unwrap_or_default();
    if names::sequence(name).is_some() || names::is_kazoo(name) {
        return Ok(name);
    }
    Err(ArgsError::Invalid(format!(
        "{word:?} is not the name of a holder's znode; `recipe` shows it in the column ZNODE"
    )))
}

fn require_releasable(recipe: &Recipe) -> Result<(), Failure> {
    let advice = match recipe.kind {
        Kind::LOCK | Kind::RW_LOCK | Kind::SEMAPHORE | Kind::ELECTION | Kind::JOB => return Ok(()),
        Kind::CLUSTER => "use `restarttask`, `movetask` or `drain`",
        _ => "`closesession` frees everything that a session holds",
    };
    Err(not_releasable(&recipe.path, advice))
}

fn not_releasable(path: &str, advice: &str) -> Failure {
    Failure::Refused(format!(
        "{path} is no lock, semaphore, election or job; {advice}"
    ))
}

/// Returns the holder with this name, or else the only one. Returns `None` if there is no such participant.
fn choose<'a>(recipe: &'a Recipe, name: Option<&str>) -> Result<Option<&'a Participant>, Failure> {
    let holders = &recipe.holders.shown;
    let Some(name) = name else {
        if holders.len() > 1 {
            let hint = suggest(&recipe.path, |it| format!(", as `recipe {it}` lists them"));
            let (path, count) = (&recipe.path, holders.len());
            let text = format!("{path} has {count} holders; add the znode of one{hint}");
            return Err(Failure::Refused(text));
        }
        return Ok(holders.first());
    };
    let has_name = |it: &&Participant| it.name.as_deref() == Some(name);
    if recipe.line.shown.iter().any(|it| has_name(&it)) {
        let text = format!("{name} waits for {}, and does not hold it", recipe.path);
        return Err(Failure::Refused(text));
    }
    let named = holders.iter().find(has_name);
    let mut others = holders.iter().filter_map(|it| it.name.as_deref());
    let has_number =
        |other: &&str| names::sequence(other).is_some_and(|it| Some(it) == names::sequence(name));
    if named.is_none()
        && let Some(other) = others.find(has_number)
    {
        let text = format!("{} has no holder {name}, but it has {other}", recipe.path);
        return Err(Failure::Refused(text));
    }
    Ok(named)
}

fn already_gone(path: &str, name: Option<&str>) -> Result<CommandOutput, Failure> {
    let name = name.ok_or_else(|| Failure::Refused(format!("{path} has no holder")))?;
    let json = json!({ "path": path, "znode": name, "released": false });
    let text = format!("{path} has no holder {name}, so nothing was changed\n");
    Ok(CommandOutput::new(text, json))
}

/// Returns an error that names the holder, and the command that deletes its znode.
fn refusal(reason: &str, recipe: &Recipe, holder: &Participant) -> Failure {
    let name = cell(holder.name.as_ref());
    let command = suggest(&recipe.path, |path| {
        suggest(&name, |name| {
            format!(
                "; `release -f {path} {name}` deletes its znode, although it may still be working"
            )
        })
    });
    let session = cell(holder.session.map(|it| format!(" in session {it}")));
    let (path, note) = (&recipe.path, &holder.note);
    Failure::Refused(format!(
        "{reason}: {path} is held by {note:?}{session}{command}"
    ))
}

fn gone_is_fine(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::NoNode { .. }) => Ok(()),
        result => result,
    }
}

/// Waits until a znode does not exist.
async fn deletion(client: &Client, path: &str) -> Result<(), Error> {
    while let (Some(_), changed) = client.retry(|| client.exists_watched(path)).await? {
        changed.await?;
    }
    Ok(())
}
