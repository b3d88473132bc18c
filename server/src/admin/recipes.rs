//! Searches the tree for recipes, for the console.

mod budget;
mod cluster;
mod holdings;
mod readable;
mod survey;

use std::collections::{HashSet, VecDeque};

use quorate_proto::recipes::names::READY;
use quorate_proto::recipes::{Kind, List, Participant, Recipe, recognize};
use quorate_proto::{Id, path};

pub(crate) use self::holdings::Holdings;
use self::readable::{
    MAX_RECIPES, MAX_SHOWN, MAX_ZNODES, Readable, ZNODES_PER_TREE_LOCK, is_internal,
};
pub(crate) use self::survey::clusters;
use super::clients::Clients;
use super::four_letter_words;
use super::json::{Json, object};
use super::natural;
use crate::pipeline::Service;
use crate::tree::Tree;

/// Only a server can recognize a barrier, by its watches.
const BARRIER: Kind = Kind::new("Barrier", "", "Closed; waiting");

/// Returns the recipes at and below `path` that these identities may read, or `None` if the znode
/// does not exist. Clusters list only the tasks that match `task_filter`.
pub(crate) fn recipes(
    service: &Service,
    ids: &[Id<'static>],
    clients: &Clients,
    path: &str,
    task_filter: &str,
) -> Option<Json> {
    service.tree().get(path)?;
    let mut search = Search {
        service,
        ids,
        found: Vec::new(),
        roots: HashSet::new(),
        parts: HashSet::new(),
    };
    let complete = search.walk(path);
    search.find_barriers(path);
    search
        .found
        .sort_by(|a, b| natural::compare(&a.path, &b.path));
    let cards = search.found.iter().map(|recipe| {
        let is_cluster = recipe.kind == Kind::CLUSTER;
        let cluster =
            is_cluster.then(|| cluster::describe(service, ids, &recipe.path, task_filter));
        card(recipe, clients).and(object! { "cluster": cluster })
    });
    Some(object! { "recipes": Json::list(cards), "complete": complete })
}

/// The state of a search for recipes.
struct Search<'a> {
    service: &'a Service,
    ids: &'a [Id<'static>],
    found: Vec<Recipe>,
    /// The paths of the recipes that were found, and of their parts.
    roots: HashSet<String>,
    parts: HashSet<String>,
}

impl Search<'_> {
    /// Scans the subtree at `path` breadth-first. Returns false if a limit ended the scan early.
    fn walk(&mut self, path: &str) -> bool {
        let mut left = VecDeque::from([path.to_owned()]);
        let mut looked_at = 0;
        while !left.is_empty() && looked_at < MAX_ZNODES && self.found.len() < MAX_RECIPES {
            let znodes = Readable::lock(self.service, self.ids);
            let until = looked_at + ZNODES_PER_TREE_LOCK;
            while looked_at < until
                && let Some(path) = left.pop_front()
            {
                let Some(node) = znodes.node(&path).filter(|_| !is_internal(&path)) else {
                    continue;
                };
                looked_at += 1 + node.child_count();
                if !self.is_known(&path)
                    && let Some(recipe) = recognize(&znodes, &path, MAX_SHOWN)
                {
                    self.roots.insert(recipe.path.clone());
                    self.parts.extend(recipe.parts.iter().cloned());
                    self.found.push(recipe);
                }
                if !self.parts.contains(&path) {
                    let parents = znodes.tree.children(node).filter(|it| it.child_count() > 0);
                    left.extend(parents.map(|child| child.path().to_owned()));
                }
            }
        }
        left.is_empty()
    }

    /// Returns whether a znode belongs to a recipe that was found.
    fn is_known(&self, path: &str) -> bool {
        let mut ancestry = std::iter::successors(Some(path), |path| path::parent(path));
        self.roots.contains(path) || ancestry.any(|path| self.parts.contains(path))
    }

    /// Adds closed barriers: empty znodes whose deletion this server's clients are watching for.
    fn find_barriers(&mut self, path: &str) {
        let watched = four_letter_words::grouped(four_letter_words::watches(self.service));
        let below = path::join(path, "");
        let znodes = Readable::lock(self.service, self.ids);
        for (watched, sessions) in watched {
            let is_barrier = znodes.node(&watched).is_some_and(|node| {
                let is_empty =
                    node.child_count() == 0 && node.data().unwrap_or_default().is_empty();
                let recipe = watched
                    .strip_suffix(READY)
                    .and_then(|it| it.strip_suffix('/'))
                    .unwrap_or(&watched);
                is_empty && !Tree::is_ephemeral(node) && !self.is_known(recipe)
            });
            let is_wanted = watched == path || watched.starts_with(&below);
            if !is_barrier || !is_wanted || self.found.len() >= MAX_RECIPES {
                continue;
            }
            let waiters = sessions.iter().take(MAX_SHOWN).map(|&session| Participant {
                session: Some(session),
                ..Participant::default()
            });
            let total = sessions.len();
            let shown = waiters.collect();
            self.found.push(Recipe {
                line: List { total, shown },
                ..Recipe::new(BARRIER, &watched)
            });
        }
    }
}

fn card(recipe: &Recipe, clients: &Clients) -> Json {
    let row = |participant: &Participant| {
        let client = participant.session.and_then(|session| clients.get(session));
        object! {
            "name": participant.name.as_deref(),
            "does": participant.does,
            "session": participant.session.map(|session| format!("{session:#x}")),
            "client": client.map(|client| client.address.as_str()),
            "since": participant.since,
            "note": participant.note.as_str(),
        }
    };
    let rows = |list: &List| Json::list(list.shown.iter().map(row));
    object! {
        "kind": recipe.kind.name,
        "path": recipe.path.as_str(),
        "titles": Json::list([recipe.kind.holders, recipe.kind.line]),
        "value": recipe.value.as_ref().map(|(label, value)| format!("{label}: {value}")),
        "holding": recipe.holders.total,
        "holders": rows(&recipe.holders),
        "waiting": recipe.line.total,
        "line": rows(&recipe.line),
        "idle": recipe.consumers.total,
        "consumers": rows(&recipe.consumers),
    }
}
