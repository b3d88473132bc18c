//! Searches the tree for recipes, for the console.

mod budget;
mod cluster;
mod holdings;
mod readable;
mod survey;
mod watched;

use quorate_proto::recipes::names::READY;
use quorate_proto::recipes::{Kind, List, Participant, Recipe, Search};
use quorate_proto::{Id, path};

pub(crate) use self::holdings::Holdings;
use self::readable::{MAX_RECIPES, MAX_SHOWN, Readable};
pub(crate) use self::survey::clusters;
use self::watched::{Candidates, waiters};
use super::clients::Clients;
use super::json::{Json, object};
use super::natural;
use crate::pipeline::Service;

/// The recipes at and below a path.
pub(crate) struct Found {
    recipes: Vec<Recipe>,
    is_complete: bool,
    watched: Json,
}

/// Returns the recipes at and below `path` that these identities may read, or `None` if there is
/// neither a recipe nor a znode.
pub(crate) fn find(service: &Service, ids: &[Id<'static>], path: &str) -> Option<Found> {
    let mut candidates = Candidates::default();
    let exists = service.tree().get(path).map(|node| candidates.add(node));
    let mut search = Search::new(path, MAX_SHOWN);
    while search.found().len() <= MAX_RECIPES
        && let Some(batch) = search.next_batch()
    {
        let znodes = Readable::lock(service, ids);
        search.record(batch.inspect(&znodes));
        for node in batch.paths().iter().filter_map(|path| znodes.node(path)) {
            for child in znodes.tree.children(node) {
                candidates.add(child);
            }
        }
    }
    if exists.is_none() && search.found().is_empty() {
        return None;
    }
    let watched = candidates.watched(service, ids, |path| {
        let marked = path::parent(path).filter(|_| path::name(path) == READY);
        search.is_known(marked.unwrap_or(path))
    });
    let is_complete = search.is_complete() && search.found().len() <= MAX_RECIPES;
    let mut recipes = search.into_found();
    recipes.truncate(MAX_RECIPES);
    recipes.sort_by(|a, b| natural::compare(&a.path, &b.path));
    for recipe in &mut recipes {
        if matches!(recipe.kind, Kind::EPHEMERAL | Kind::EPHEMERALS) {
            recipe.line = waiters(service, recipe);
            recipe.kind.line = "Waiting or watching on this server";
        }
    }
    Some(Found {
        recipes,
        is_complete,
        watched,
    })
}

impl Found {
    /// Returns whether any participant has a session, whose client the page would show.
    pub(crate) fn has_sessions(&self) -> bool {
        let recipes = self.recipes.iter();
        let lists = recipes.flat_map(|it| [&it.holders, &it.line, &it.consumers]);
        let mut participants = lists.flat_map(|list| &list.shown);
        participants.any(|participant| participant.session.is_some())
    }

    /// Returns the data of the page. Clusters list only the tasks that match `task_filter`.
    pub(crate) fn describe(
        self,
        service: &Service,
        ids: &[Id<'static>],
        clients: &Clients,
        task_filter: &str,
    ) -> Json {
        let cards = self.recipes.iter().map(|recipe| {
            let is_cluster = recipe.kind == Kind::CLUSTER;
            let cluster =
                is_cluster.then(|| cluster::describe(service, ids, &recipe.path, task_filter));
            card(recipe, clients).and(object! { "cluster": cluster })
        });
        object! {
            "recipes": Json::list(cards),
            "complete": self.is_complete,
            "watched": self.watched,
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
            "due": participant.due,
            "priority": participant.priority.map(i64::from),
            "consumer": participant.consumer.as_deref(),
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
