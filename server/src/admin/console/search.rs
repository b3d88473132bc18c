//! The filter of the console's tree.

use std::collections::{BTreeSet, VecDeque};

use quorate_proto::{Id, path};

use super::page::PAGE_ROWS;
use crate::admin::json::{Json, object};
use crate::admin::natural::{self, Natural};
use crate::admin::visibility::may_read;
use crate::pipeline::Service;

/// The maximum number of znodes scanned per request, and per acquisition of the tree lock. The
/// children of one znode are always scanned together.
const MAX_ZNODES: usize = 2_000_000;
const ZNODES_PER_TREE_LOCK: usize = 2000;

/// Returns the first znodes that match `filter` and that these identities may list, sorted by path.
pub(crate) fn search(service: &Service, ids: &[Id<'static>], filter: &str) -> Json {
    let mut filter = Filter::new(filter);
    let mut found = BTreeSet::new();
    let mut total = 0_usize;
    let mut left = VecDeque::from(["/".to_owned()]);
    let mut scanned = 0;
    while !left.is_empty() && scanned < MAX_ZNODES {
        let tree = service.tree();
        let until = scanned + ZNODES_PER_TREE_LOCK;
        while scanned < until
            && let Some(parent) = left.pop_front()
        {
            let parent = tree.get(&parent);
            let parent = parent.filter(|parent| may_read(service, &tree, parent, ids));
            for child in parent.into_iter().flat_map(|parent| tree.children(parent)) {
                let path = child.path();
                scanned += 1;
                if child.child_count() > 0 {
                    left.push_back(path.to_owned());
                }
                if filter.matches(path) {
                    total += 1;
                    keep_first(&mut found, path);
                }
            }
        }
    }
    let paths = found.into_iter().map(|path| path.0);
    object! { "paths": Json::list(paths), "total": total, "complete": left.is_empty() }
}

/// Adds a path if it belongs on the first page.
fn keep_first(page: &mut BTreeSet<Natural<String>>, path: &str) {
    let is_earlier = |last: &Natural<String>| natural::compare(path, &last.0).is_lt();
    if page.len() < PAGE_ROWS || page.last().is_some_and(is_earlier) {
        page.insert(Natural(path.to_owned()));
    }
    if page.len() > PAGE_ROWS {
        page.pop_last();
    }
}

/// Text that a znode's name must contain, or its path if the text has a slash. ASCII case is
/// ignored.
struct Filter {
    text: String,
    is_for_paths: bool,
    /// Reused for each lowercased candidate.
    buffer: String,
}

impl Filter {
    fn new(text: &str) -> Self {
        Filter {
            text: text.to_ascii_lowercase(),
            is_for_paths: text.contains('/'),
            buffer: String::new(),
        }
    }

    fn matches(&mut self, path: &str) -> bool {
        let candidate = if self.is_for_paths {
            path
        } else {
            path::name(path)
        };
        candidate.clone_into(&mut self.buffer);
        self.buffer.make_ascii_lowercase();
        self.buffer.contains(&self.text)
    }
}
