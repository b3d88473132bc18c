//! Finds the clusters for the console's first page, at a cost that does not grow with the tree.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_proto::recipes::names::{BACKOFF, DRAINED, ELECTION, TASKS, WORKERS, is_internal};
use quorate_proto::recipes::{Kind, Recipe};
use quorate_proto::{Id, path};

use super::budget::Budget;
use super::cluster;
use super::readable::{MAX_RECIPES, Readable};
use crate::admin::json::{Json, object};
use crate::admin::natural;
use crate::pipeline::Service;

/// The children of a cluster from which its state is read.
const DIRECTORIES: [&str; 5] = [BACKOFF, DRAINED, ELECTION, TASKS, WORKERS];

/// Returns the clusters that these identities may read, with their workers and unserved tasks.
pub(crate) fn clusters(service: &Service, ids: &[Id<'static>]) -> Json {
    let budget = Budget::default();
    let mut found = find(service, ids, &budget);
    let complete = budget.refusals() == 0 && found.len() < MAX_RECIPES;
    found.sort_by(|a, b| natural::compare(&a.path, &b.path));
    let rows = found.iter().map(|recipe| {
        let row = object! { "path": recipe.path.as_str(), "has_master": recipe.holders.total > 0 };
        row.and(cluster::describe(
            service,
            ids,
            &recipe.path,
            cluster::UNSERVED,
        ))
    });
    object! { "clusters": Json::list(rows), "complete": complete }
}

/// Visits the znodes with the fewest children first, so that bulk data is the last to use the budget.
fn find(service: &Service, ids: &[Id<'static>], budget: &Budget) -> Vec<Recipe> {
    let mut found = Vec::new();
    let mut left = BinaryHeap::from([Reverse((0, "/".to_owned()))]);
    while found.len() < MAX_RECIPES
        && let Some(Reverse((_, path))) = left.pop()
    {
        let znodes = Readable::lock(service, ids);
        let Some(node) = znodes.node(&path).filter(|_| !is_internal(&path)) else {
            continue;
        };
        if !budget.spend(node.child_count()) {
            break;
        }
        let cluster = cluster_at(&znodes, &path, budget);
        let parts = cluster.as_ref().map_or(&[][..], |it| &it.parts);
        for child in znodes.tree.children(node) {
            if child.child_count() > 0 && !parts.iter().any(|part| part == child.path()) {
                left.push(Reverse((child.child_count(), child.path().to_owned())));
            }
        }
        found.extend(cluster);
    }
    found
}

/// Returns the cluster at `path`, and reserves the budget for describing it.
fn cluster_at(znodes: &Readable<'_>, path: &str, budget: &Budget) -> Option<Recipe> {
    znodes.node(&path::join(path, TASKS))?;
    let directories = DIRECTORIES.map(|name| path::join(path, name));
    // Masters or workers that an ACL hides would be reported as missing.
    let is_hidden = |path: &String| znodes.tree.get(path).is_some() && znodes.node(path).is_none();
    if directories.iter().any(is_hidden) {
        return None;
    }
    let recipe = budget.recognize(znodes, path)?;
    if recipe.kind != Kind::CLUSTER || recipe.path != path {
        return None;
    }
    let size = directories.iter().map(|it| znodes.child_count(it)).sum();
    budget.spend(size).then_some(recipe)
}
