//! A limit on the work of a page that recognizes recipes as a side task.

use std::cell::Cell;

use quorate_proto::recipes::{Recipe, Znode, Znodes, recognize};

use super::readable::{Readable, ZNODES_PER_TREE_LOCK};

/// The maximum number of znodes listed per request.
const MAX_LISTED: usize = 50_000;

/// Counts the znodes that a request lists, and the listings that it had to skip.
#[derive(Default)]
pub(super) struct Budget {
    listed: Cell<usize>,
    refusals: Cell<usize>,
}

impl Budget {
    /// Returns whether `count` more znodes may be listed, and if so, counts them.
    pub(super) fn spend(&self, count: usize) -> bool {
        let listed = self.listed.get() + count;
        if listed > MAX_LISTED {
            self.refusals.set(self.refusals.get() + 1);
            return false;
        }
        self.listed.set(listed);
        true
    }

    /// Returns the number of listings that had to be skipped.
    pub(super) fn refusals(&self) -> usize {
        self.refusals.get()
    }

    /// Returns the recipe at `path`, unless it exceeds the budget.
    pub(super) fn recognize(&self, znodes: &Readable<'_>, path: &str) -> Option<Recipe> {
        let refusals = self.refusals.get();
        let budgeted = Budgeted {
            budget: self,
            znodes,
        };
        let recipe = recognize(&budgeted, path, ZNODES_PER_TREE_LOCK);
        // A recipe that was read in part could name the wrong holder.
        recipe.filter(|_| self.refusals.get() == refusals)
    }
}

/// A tree in which a znode has no children if they exceed the budget.
struct Budgeted<'a> {
    budget: &'a Budget,
    znodes: &'a Readable<'a>,
}

impl Znodes for Budgeted<'_> {
    fn children(&self, path: &str) -> Vec<&str> {
        if self.budget.spend(self.znodes.child_count(path)) {
            self.znodes.children(path)
        } else {
            Vec::new()
        }
    }

    fn get(&self, path: &str) -> Option<Znode<'_>> {
        self.znodes.get(path)
    }
}
