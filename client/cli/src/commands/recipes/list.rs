//! The recipes below a path.

use jiff::{SignedDuration, Timestamp};
use quorate_client::{Client, Error};
use quorate_proto::recipes::{Kind, MAX_ZNODES, Recipe, Search};
use serde_json::{Value, json};

use super::snapshot::Snapshot;
use super::table::{cell, table};
use crate::output::format::count;
use crate::output::progress::Progress;
use crate::output::result::{CommandOutput, Failure};

/// A search that reads the znodes from a server.
pub(super) struct Survey {
    pub(super) search: Search,
    /// The paths that the session may not read.
    denied: Vec<String>,
}

impl Survey {
    pub(super) fn new(path: &str, limit: usize) -> Self {
        Survey {
            search: Search::new(path, limit),
            denied: Vec::new(),
        }
    }

    /// Inspects the next batch, and returns its znodes; `None` at the end of the search.
    pub(super) async fn advance(
        &mut self,
        client: &Client,
        progress: &Progress,
    ) -> Result<Option<Snapshot>, Error> {
        let Some(batch) = self.search.next_batch() else {
            return Ok(None);
        };
        let mut snapshot = Snapshot::default();
        let visits = snapshot.evaluate(client, progress, |znodes| batch.inspect(znodes));
        self.search.record(visits.await?);
        self.denied.extend(snapshot.denied.iter().cloned());
        Ok(Some(snapshot))
    }

    /// Lists the recipes, of which the text has the first `rows`. The JSON has all, if it is
    /// wanted. Fails if some may be missing.
    pub(super) fn report(
        mut self,
        path: &str,
        rows: usize,
        describe: Option<fn(&Recipe) -> Value>,
    ) -> Result<CommandOutput, Failure> {
        let is_complete = self.search.is_complete();
        let mut recipes = self.search.into_found();
        recipes.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        let heading = ["PATH", "KIND", "HOLDERS", "WAITERS", "OLDEST", "DETAILS"];
        let title = format!("Recipes below {path} ({})", recipes.len());
        let shown = recipes.iter().take(rows).map(row);
        let text = table(&title, recipes.len(), heading, shown);
        let json = json!({
            "path": path,
            "recipes": describe.map(|describe| recipes.iter().map(describe).collect::<Value>()),
            "complete": is_complete && self.denied.is_empty(),
        });
        let output = CommandOutput::new(text.trim_start(), json);
        if !is_complete {
            return Err(output.failing(format!(
                "the list is incomplete: a search ends after {MAX_ZNODES} znodes; use a more \
                 specific path"
            )));
        }
        self.denied.sort_unstable();
        self.denied.dedup();
        let first = self.denied.first().cloned();
        let failures = Vec::from_iter(first.map(unreadable));
        output.with_failures(failures, || {
            let znodes = count(self.denied.len() as u64, "znode");
            format!("the list is incomplete: {znodes} could not be read")
        })
    }
}

pub(super) fn unreadable(path: String) -> Failure {
    Failure::Operation {
        command: "recipe",
        source: Error::NoAuth { path },
    }
}

fn row(recipe: &Recipe) -> [String; 6] {
    let now = Timestamp::now().as_millisecond();
    let age = |since: i64| SignedDuration::from_secs(now.saturating_sub(since).max(0) / 1000);
    let (holders, waiters, details) = if recipe.kind == Kind::QUEUE {
        let items = count(recipe.line.total as u64, "item");
        (None, recipe.consumers.total, items)
    } else {
        let first = recipe.holders.shown.first();
        let name = first.map(|it| match it.note.as_str() {
            "" => cell(it.name.as_ref()),
            note => note.to_owned(),
        });
        let value = recipe.value.as_ref();
        let value = value.map(|(label, value)| format!("{label}: {value}"));
        (
            Some(recipe.holders.total),
            recipe.line.total,
            cell(name.or(value)),
        )
    };
    [
        recipe.path.clone(),
        recipe.kind.name.to_owned(),
        cell(holders),
        // No znode shows who waits for the other kinds.
        cell((!recipe.kind.line.is_empty()).then_some(waiters)),
        cell(recipe.holders.oldest.map(|it| format!("{:#}", age(it)))),
        details,
    ]
}
