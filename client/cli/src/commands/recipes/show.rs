//! `recipe`: shows the participants of the recipe at a path, or else the recipes below it.

use jiff::Timestamp;
use quorate_client::Error;
use quorate_proto::escape::Escaped;
use quorate_proto::path;
use quorate_proto::recipes::names::ELECTION;
use quorate_proto::recipes::{Kind, List, Participant, Recipe, Znodes, excerpt, recognize};
use serde_json::{Value, json};

use super::cluster;
use super::list::{Survey, unreadable};
use super::snapshot::Snapshot;
use super::table::{cell, table};
use crate::output::format::count;
use crate::output::progress::Progress;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::Args;

/// The number of entries that the text shows of each list by default.
const SHOWN: usize = 100;

/// The kinds of a persistent znode without children, whose recipe cannot be determined.
const VALUE: Kind = Kind::new("Value", "", "");
const EMPTY: Kind = Kind::new("Idle recipe or closed barrier", "", "");

pub(super) async fn recipe(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = shell.path_or_cwd(args);
    let shows_all = args.has("-a") || shell.console.is_json();
    let limit = if shows_all { usize::MAX } else { SHOWN };
    let client = shell.client().await?;
    match client.sync(&path).await {
        Ok(()) | Err(Error::ReadOnly { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let progress = Progress::start();
    progress.begin("Reading znodes", None);
    // The text names only the first holder of each recipe.
    let mut survey = Survey::new(&path, if shell.console.is_json() { SHOWN } else { 1 });
    let mut snapshot = survey
        .advance(&client, &progress)
        .await?
        .unwrap_or_default();
    let found = snapshot.evaluate(&client, &progress, |znodes| find(znodes, &path, limit));
    let mut found = found.await?;
    if snapshot.denied.contains(&path) {
        return Err(Error::NoAuth { path }.into());
    }
    // A plain parent may have some ephemeral children too.
    if found.as_ref().is_none_or(|it| it.kind == Kind::EPHEMERALS) {
        while survey.advance(&client, &progress).await?.is_some() {}
        found = found.filter(|_| survey.search.is_complete() && survey.search.found().len() == 1);
    }
    drop(progress);
    let Some(recipe) = found else {
        // Reports a missing znode as other commands do.
        client.retry(|| client.get_data(&path)).await?;
        return survey.report(&path, limit, shell.console.is_json().then_some(json));
    };
    let denied = snapshot.denied.first().cloned().map(unreadable);
    let mut output = CommandOutput::new(text(&recipe), json(&recipe));
    if recipe.kind == Kind::CLUSTER {
        cluster::describe(shell, &recipe.path, limit, &mut output).await?;
    }
    output.with_failures(Vec::from_iter(denied), || {
        let znodes = count(snapshot.denied.len() as u64, "znode");
        format!("the view is incomplete: {znodes} could not be read")
    })
}

fn find(znodes: &Snapshot, path: &str, limit: usize) -> Option<Recipe> {
    let misses = znodes.misses();
    recognize(znodes, path, limit).or_else(|| match znodes.children(path)[..] {
        _ if znodes.misses() > misses => None,
        [] | [".keep"] => single_znode(znodes, path),
        // A cluster that has only masters so far.
        [ELECTION] => recognize(znodes, &path::join(path, ELECTION), limit),
        _ => None,
    })
}

fn single_znode(znodes: &Snapshot, path: &str) -> Option<Recipe> {
    let znode = znodes.get(path)?;
    let mut recipe = Recipe::new(EMPTY, path);
    if !znode.data.is_empty() {
        recipe.kind = VALUE;
        recipe.value = Some(value(znode.data));
    }
    Some(recipe)
}

/// Labels and formats a stored value. Text does not start like a binary counter.
fn value(data: &[u8]) -> (&'static str, String) {
    let long = data.try_into().map(i64::from_be_bytes);
    let number = long.or_else(|_| data.try_into().map(i32::from_be_bytes).map(i64::from));
    match (data, number) {
        ([0 | 0xff, ..], Ok(number)) => ("Counter", number.to_string()),
        _ => ("Data", excerpt(data)),
    }
}

fn text(recipe: &Recipe) -> String {
    let mut out = format!("{} {}\n", recipe.kind.name, recipe.path);
    if let Some((label, value)) = &recipe.value {
        out += &format!("{label}: {}\n", Escaped(value));
    }
    let consumers =
        (recipe.consumers.total > 0).then_some(("Waiting consumers", &recipe.consumers));
    let lists = [
        (recipe.kind.holders, &recipe.holders),
        (recipe.kind.line, &recipe.line),
    ];
    let lists = lists.into_iter().filter(|(title, _)| !title.is_empty());
    for (title, List { total, shown, .. }) in lists.chain(consumers) {
        let heading = [
            "DATA", "STATE", "SESSION", "CONSUMER", "PRIORITY", "DUE", "SINCE", "ZNODE",
        ];
        out += &table(
            &format!("{title} ({total})"),
            *total,
            heading,
            shown.iter().map(row),
        );
    }
    out
}

fn row(participant: &Participant) -> [String; 8] {
    let time = |millis: i64| Timestamp::from_second(millis / 1000).ok();
    [
        participant.note.clone(),
        cell(participant.does),
        cell(participant.session),
        cell(participant.consumer.as_ref()),
        cell(participant.priority),
        cell(participant.due.and_then(time)),
        cell(participant.since.and_then(time)),
        cell(participant.name.as_ref()),
    ]
}

fn json(recipe: &Recipe) -> Value {
    let entry = |participant: &Participant| {
        json!({
            "name": participant.name,
            "data": participant.note,
            "state": participant.does,
            "session": participant.session.map(|session| session.to_string()),
            "since": participant.since,
            "consumer": participant.consumer,
            "priority": participant.priority,
            "due": participant.due,
        })
    };
    let entries = |list: &List| list.shown.iter().map(entry).collect::<Value>();
    json!({
        "kind": recipe.kind.name,
        "path": recipe.path,
        "value": recipe.value.as_ref().map(|(_, value)| value),
        "holder_count": recipe.holders.total,
        "waiting_count": recipe.line.total,
        "consumer_count": recipe.consumers.total,
        "holders": entries(&recipe.holders),
        "waiting": entries(&recipe.line),
        "consumers": entries(&recipe.consumers),
    })
}
