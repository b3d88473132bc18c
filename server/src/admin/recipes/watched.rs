//! The waiters that have no znode, and show only in this server's watches. They wait for an ephemeral
//! znode, or for a closed barrier, which nothing distinguishes from other empty znodes.

use quorate_proto::recipes::{Kind, List, Participant, Recipe};
use quorate_proto::{Id, path};

use super::readable::{MAX_SHOWN, Readable};
use crate::admin::json::{Json, object};
use crate::admin::natural;
use crate::pipeline::Service;
use crate::tree::{Node, Tree};

/// The maximum number of znodes whose watches are looked up per request.
const MAX_CANDIDATES: usize = 20_000;
/// The maximum number of sessions shown for a znode.
const MAX_SESSIONS: usize = 3;

/// The empty znodes that a search has seen. Each is looked up in the table of watches, so that the
/// cost does not depend on the watches elsewhere.
#[derive(Default)]
pub(super) struct Candidates {
    paths: Vec<String>,
    is_truncated: bool,
}

impl Candidates {
    /// Remembers a znode if it looks like a closed barrier.
    pub(super) fn add(&mut self, node: &Node) {
        let is_empty = node.child_count() == 0 && node.data().unwrap_or_default().is_empty();
        if !is_empty || Tree::is_ephemeral(node) {
            return;
        }
        if self.paths.len() < MAX_CANDIDATES {
            self.paths.push(node.path().to_owned());
        } else {
            self.is_truncated = true;
        }
    }

    /// Returns the watched candidates that these identities may read, except for parts of recipes.
    pub(super) fn watched(
        &self,
        service: &Service,
        ids: &[Id<'static>],
        is_in_recipe: impl Fn(&str) -> bool,
    ) -> Json {
        let rows = self.paths.iter().filter_map(|path| {
            let row = watchers(service, path)?;
            let is_shown = !is_in_recipe(path) && Readable::lock(service, ids).node(path).is_some();
            is_shown.then_some((path, row))
        });
        let mut rows: Vec<_> = rows.take(MAX_SHOWN + 1).collect();
        let complete = !self.is_truncated && rows.len() <= MAX_SHOWN;
        rows.truncate(MAX_SHOWN);
        rows.sort_by(|(a, _), (b, _)| natural::compare(a, b));
        let rows = rows.into_iter().map(|(_, row)| row);
        object! { "znodes": Json::list(rows), "complete": complete }
    }
}

/// Describes the watchers of a znode, if it has any. The waiters of a barrier use one-shot watches.
fn watchers(service: &Service, path: &str) -> Option<Json> {
    let watches = service.watches.lock();
    let mut all = watches.one_shot_watchers(path);
    let first: Vec<_> = all.by_ref().take(MAX_SESSIONS).cloned().collect();
    let total = first.len() + all.count();
    drop(watches);
    let sessions = first.iter().filter_map(|one| one.session_id());
    let sessions = sessions.map(|session| format!("{session:#x}"));
    (total > 0).then(|| object! { "path": path, "total": total, "sessions": Json::list(sessions) })
}

/// Returns the other sessions that watch the listed ephemeral znodes, each with the znode's name.
pub(super) fn waiters(service: &Service, recipe: &Recipe) -> List {
    let mut waiters = List::default();
    for owner in &recipe.holders.shown {
        let path = match (recipe.kind, &owner.name) {
            (Kind::EPHEMERALS, Some(name)) => path::join(&recipe.path, name),
            _ => recipe.path.clone(),
        };
        let watchers = Vec::from_iter(service.watches.lock().one_shot_watchers(&path).cloned());
        let sessions = watchers.iter().filter_map(|one| one.session_id());
        for session in sessions.filter(|session| Some(*session) != owner.session) {
            waiters.total += 1;
            if waiters.shown.len() < MAX_SHOWN {
                waiters.shown.push(Participant {
                    name: owner.name.clone(),
                    session: Some(session),
                    ..Participant::default()
                });
            }
        }
    }
    waiters
}
