//! Commands for persistent watches. One-shot watches are set by `get`, `ls`, `stat` and `config`.

use std::pin::pin;

use futures::StreamExt;
use jiff::ZonedDateTime;
use quorate_client::{Client, Error, EventKind, WatchedEvent};
use quorate_proto::WatcherType;
use serde_json::json;
use tokio::signal::ctrl_c;

use super::command::Command;
use crate::output::console::note;
use crate::output::format;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::shell::watches::znode_event;
use crate::syntax::args::{Args, ArgsError, option, switch};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "watch",
        usage: "[-d] path",
        about: "Streams the changes in a subtree until Ctrl-C",
        flags: &[switch(
            "-d",
            "also prints the data; after rapid changes, this is the latest data",
        )],
        count: 1..=1,
        run: |shell, args| Box::pin(watch(shell, args)),
    },
    Command {
        name: "addWatch",
        usage: "[-m mode] path",
        about: "Sets a persistent watch and prints its events",
        flags: &[option(
            "-m",
            "mode",
            "PERSISTENT for the znode and its list of children; PERSISTENT_RECURSIVE (default) \
             for the whole subtree",
        )],
        count: 1..=1,
        run: |shell, args| Box::pin(add_watch(shell, args)),
    },
    Command {
        name: "removewatches",
        usage: "path [-c|-d|-p|-r|-a] [-l]",
        about: "Removes this shell's watches from a znode",
        flags: &[
            switch("-c", "child watches"),
            switch("-d", "data watches"),
            switch("-p", "persistent watches"),
            switch("-r", "persistent recursive watches"),
            switch("-a", "all watches (default)"),
            switch("-l", "removes them locally if disconnected (always on)"),
        ],
        count: 1..=1,
        run: |shell, args| Box::pin(async { remove_watches(shell, args) }),
    },
];

async fn watch(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    /// The number of concurrent reads.
    const READING: usize = 64;
    let path = args.word(0);
    let with_data = args.has("-d");
    // The shell's own session would end the watch when it expires.
    let builder = shell.builder().renew_session(true);
    let settings = &shell.settings;
    let client = settings.connect(builder, &settings.servers).await?;
    let changes = client.watch_recursive(path).await?;
    note(format_args!("Watching {path}; press Ctrl-C to stop"));
    let reader = client.retrying();
    let changes = changes
        .map(|event| change(&reader, event, with_data))
        .buffered(READING)
        .take_until(ctrl_c());
    let mut changes = pin!(changes);
    while let Some(change) = changes.next().await {
        shell.console.print(&change?)?;
    }
    client.close().await?;
    Ok(CommandOutput::quiet(json!({ "path": path })))
}

/// Formats the output line for an event.
async fn change(
    client: &Client,
    event: Result<WatchedEvent, Error>,
    with_data: bool,
) -> Result<CommandOutput, Failure> {
    let event = event?;
    let now = ZonedDateTime::now();
    let kind = event.kind;
    let path = event.path.clone();
    let mut json =
        json!({ "event": znode_event(event).json(), "time": now.timestamp().to_string() });
    let what = match kind {
        EventKind::Created => "created",
        EventKind::Deleted => "deleted",
        EventKind::DataChanged => "changed",
        _ => "CHANGES MAY BE MISSING; re-read",
    };
    let mut text = format!("{} {what} {path}", now.strftime("%F %T"));
    if with_data && matches!(kind, EventKind::Created | EventKind::DataChanged) {
        match client.get_data_or_null(&path).await {
            Ok((data, _)) => {
                let (name, value) = format::data_json(data.as_deref(), false);
                text += &format!(" {value}");
                json[name] = value;
            }
            // The next event reports the deletion.
            Err(Error::NoNode { .. }) => {}
            Err(error) => text += &format!(" ({error})"),
        }
    }
    Ok(CommandOutput::new(text + "\n", json))
}

async fn add_watch(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let mode = args.value("-m").unwrap_or("PERSISTENT_RECURSIVE");
    let mode = mode.to_uppercase();
    let client = shell.client().await?;
    let (kind, watch) = match mode.as_str() {
        "PERSISTENT" => (WatcherType::Persistent, client.watch(path).await?),
        "PERSISTENT_RECURSIVE" => (
            WatcherType::PersistentRecursive,
            client.watch_recursive(path).await?,
        ),
        _ => {
            return Err(ArgsError::InvalidValue {
                flag: "-m",
                value: mode,
                expected: "PERSISTENT or PERSISTENT_RECURSIVE",
            }
            .into());
        }
    };
    shell.watches.add_stream(kind, watch);
    Ok(CommandOutput::quiet(json!({ "path": path, "mode": mode })))
}

fn remove_watches(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let kinds = [
        ("-c", WatcherType::Children),
        ("-d", WatcherType::Data),
        ("-p", WatcherType::Persistent),
        ("-r", WatcherType::PersistentRecursive),
    ];
    let chosen = kinds.iter().find(|(flag, _)| args.has(flag));
    let kind = chosen.map_or(WatcherType::Any, |(_, kind)| *kind);
    if shell.watches.remove(path, kind) {
        Ok(CommandOutput::quiet(json!({ "path": path })))
    } else {
        Err(Failure::Refused(format!(
            "this shell has no such watch on {path}"
        )))
    }
}
