//! The search for all recipes below a path, which the console and the shell share.

use std::collections::{HashSet, VecDeque};
use std::iter::successors;

use super::model::{Kind, Recipe, Znodes};
use super::names::{Numbered, is_internal};
use super::recognize::{MAX_ZNODES, recognize};
use crate::path;

/// The number of znodes after which a batch ends.
const BATCH_ZNODES: usize = 2000;

/// A breadth-first search. The caller lets each [`Batch`] inspect the tree, and [records](Self::record)
/// the result.
#[derive(Debug)]
pub struct Search {
    /// The znodes to inspect, each with its number of children.
    pending: VecDeque<(String, usize)>,
    limit: usize,
    found: Vec<Recipe>,
    /// The paths of the recipes that were found, and of their parts.
    roots: HashSet<String>,
    parts: HashSet<String>,
    /// The number of znodes that count toward [`MAX_ZNODES`].
    scanned: usize,
}

/// The znodes that a search inspects together.
#[derive(Debug)]
pub struct Batch {
    paths: Vec<String>,
    limit: usize,
}

/// What the inspection of one znode has found.
#[derive(Debug)]
pub struct Visit {
    recipe: Option<Recipe>,
    /// The children that have children, with their number.
    directories: Vec<(String, usize)>,
    scanned: usize,
}

impl Search {
    /// Starts a search at `path`, for recipes with up to `limit` entries of each list.
    pub fn new(path: &str, limit: usize) -> Self {
        Search {
            pending: VecDeque::from([(path.to_owned(), 0)]),
            limit,
            found: Vec::new(),
            roots: HashSet::new(),
            parts: HashSet::new(),
            scanned: 0,
        }
    }

    /// Returns the next batch, unless the search is complete or has reached its limit. The first
    /// one has only the path of the search.
    pub fn next_batch(&mut self) -> Option<Batch> {
        let (mut paths, mut size) = (Vec::new(), 0);
        while size < BATCH_ZNODES
            && self.scanned <= MAX_ZNODES
            && let Some((path, children)) = self.pending.pop_front()
        {
            if !is_internal(&path) && !self.is_in_part(&path) {
                size += 1 + children;
                paths.push(path);
            }
        }
        let limit = self.limit;
        (!paths.is_empty()).then_some(Batch { paths, limit })
    }

    /// Records what a batch has found.
    pub fn record(&mut self, visits: Vec<Visit>) {
        for visit in visits {
            self.scanned += visit.scanned;
            self.pending.extend(visit.directories);
            if let Some(recipe) = visit.recipe.filter(|it| !self.is_known(&it.path)) {
                self.roots.insert(recipe.path.clone());
                self.parts.extend(recipe.parts.iter().cloned());
                self.found.push(recipe);
            }
        }
    }

    /// Returns whether the search has seen every znode that it may read.
    pub fn is_complete(&self) -> bool {
        self.pending.is_empty() && self.scanned <= MAX_ZNODES
    }

    /// Returns whether a znode belongs to a recipe that was found.
    pub fn is_known(&self, path: &str) -> bool {
        self.roots.contains(path) || self.is_in_part(path)
    }

    /// Returns the recipes that were found so far.
    pub fn found(&self) -> &[Recipe] {
        &self.found
    }

    /// Ends the search, and returns its recipes.
    pub fn into_found(self) -> Vec<Recipe> {
        self.found
    }

    fn is_in_part(&self, path: &str) -> bool {
        successors(Some(path), |path| path::parent(path)).any(|path| self.parts.contains(path))
    }
}

impl Batch {
    /// Returns the paths of the znodes.
    pub fn paths(&self) -> &[String] {
        &self.paths
    }

    /// Inspects the znodes. This changes nothing, so the caller may repeat it once it has read more of them.
    pub fn inspect(&self, znodes: &dyn Znodes) -> Vec<Visit> {
        let visits = self.paths.iter().map(|path| self.visit(znodes, path));
        visits.collect()
    }

    fn visit(&self, znodes: &dyn Znodes, path: &str) -> Visit {
        let misses = znodes.misses();
        let recipe = recognize(znodes, path, self.limit);
        let mut names = znodes.children(path);
        // Contenders and items have no children, and a long line must not use up the limit.
        if recipe
            .as_ref()
            .is_some_and(|it| it.kind != Kind::EPHEMERALS)
            || znodes.misses() > misses
        {
            names.retain(|name| Numbered::parse(name).is_none());
        }
        let scanned = names.len();
        if scanned > MAX_ZNODES {
            names.clear();
        }
        names.sort_unstable();
        let directories = names.into_iter().filter_map(|name| {
            let child = path::join(path, name);
            let children = znodes.stat(&child)?.children;
            (children > 0).then_some((child, children))
        });
        Visit {
            recipe,
            directories: directories.collect(),
            scanned,
        }
    }
}
