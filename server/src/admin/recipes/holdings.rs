//! What sessions hold or wait for, found by way of their ephemeral znodes.

use std::collections::{BTreeSet, HashMap};

use quorate_proto::recipes::names::{WORKERS, is_internal, worker_id};
use quorate_proto::recipes::{Kind, Participant, Znodes};
use quorate_proto::{Id, SessionId, path};

use super::budget::Budget;
use super::readable::Readable;
use crate::admin::json::{Json, object};
use crate::admin::natural::Natural;
use crate::admin::visibility::first_hidden_name;
use crate::pipeline::Service;

/// The maximum number of ephemeral znodes examined, and of roles listed, per session.
const MAX_PER_SESSION: usize = 100;

/// A session's role in a recipe.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Holding {
    is_waiting: bool,
    path: Natural<String>,
    kind: &'static str,
    /// The id under which the session is a worker of a cluster.
    worker: Option<String>,
    /// Whether the session waits to leave a double barrier.
    is_leaving: bool,
}

/// The roles of the sessions on one page. They share a budget, and each parent is examined once.
pub(crate) struct Holdings<'a> {
    service: &'a Service,
    ids: &'a [Id<'static>],
    budget: Budget,
    /// The parents that were examined, and whether each was examined completely.
    examined: HashMap<String, bool>,
    by_session: HashMap<SessionId, BTreeSet<Holding>>,
}

impl<'a> Holdings<'a> {
    pub(crate) fn new(service: &'a Service, ids: &'a [Id<'static>]) -> Self {
        Holdings {
            service,
            ids,
            budget: Budget::default(),
            examined: HashMap::new(),
            by_session: HashMap::new(),
        }
    }

    /// Returns a session's roles in the readable recipes. The caller must not hold the tree lock.
    pub(crate) fn of(&mut self, session: SessionId) -> Json {
        let tree = self.service.tree();
        let ephemerals = tree.ephemerals(session).take(MAX_PER_SESSION + 1);
        let paths: Vec<_> = ephemerals.map(|node| node.path().to_owned()).collect();
        drop(tree);
        let mut complete = paths.len() <= MAX_PER_SESSION;
        for parent in paths
            .iter()
            .take(MAX_PER_SESSION)
            .filter_map(|it| path::parent(it))
        {
            if !self.examined.contains_key(parent) {
                let is_complete = self.examine(parent);
                self.examined.insert(parent.to_owned(), is_complete);
            }
            complete &= self.examined[parent];
        }
        let holdings = self.by_session.remove(&session).unwrap_or_default();
        let rows = holdings.into_iter().take(MAX_PER_SESSION).map(|holding| {
            object! {
                "kind": holding.kind,
                "path": holding.path.0,
                "waiting": holding.is_waiting,
                "worker": holding.worker,
                "leaving": holding.is_leaving,
            }
        });
        object! { "recipes": Json::list(rows), "recipes_complete": complete }
    }

    /// Records the roles of all sessions in the recipe to which `parent` belongs. Returns false if
    /// the recipe is too large to record them all.
    fn examine(&mut self, parent: &str) -> bool {
        let znodes = Readable::lock(self.service, self.ids);
        let is_hidden = first_hidden_name(self.service, &znodes.tree, self.ids, parent).is_some();
        if is_hidden || is_internal(parent) || znodes.node(parent).is_none() {
            return true;
        }
        let refusals = self.budget.refusals();
        let Some(recipe) = self.budget.recognize(&znodes, parent) else {
            return self.budget.refusals() == refusals;
        };
        let mut record = |entry: &Participant, is_waiting, worker| {
            if let Some(session) = entry.session {
                self.by_session.entry(session).or_default().insert(Holding {
                    is_waiting,
                    path: Natural(recipe.path.clone()),
                    kind: recipe.kind.name,
                    worker,
                    is_leaving: entry.does == Some("leaving"),
                });
            }
        };
        for holder in &recipe.holders.shown {
            record(holder, false, None);
        }
        for entry in recipe.line.shown.iter().chain(&recipe.consumers.shown) {
            // The line of a queue consists of items, which a session holds once it has claimed them.
            let is_waiting = entry.does != Some("claimed");
            record(entry, is_waiting, None);
        }
        if recipe.kind == Kind::CLUSTER && path::name(parent) == WORKERS {
            for name in znodes.children(parent) {
                let znode = znodes.get(&path::join(parent, name)).unwrap_or_default();
                let id = worker_id(name).to_owned();
                record(&Participant::new(name, znode), false, Some(id));
            }
        }
        let lists = [&recipe.holders, &recipe.line, &recipe.consumers];
        lists.iter().all(|list| list.shown.len() == list.total)
    }
}
