//! Quotas: limits on the number of znodes and the bytes of a subtree, stored in znodes (spec:
//! client protocol, section 12.2).

use hashbrown::HashSet;
use quorate_proto::quota::LIMITS;
pub use quorate_proto::quota::{Limit, QuotaNumbers};
pub(crate) use quorate_proto::quota::{QuotaNode, ROOT, limits_path, usage_path};

/// Returns the first component of a path, by which ZooKeeper groups its quota metrics.
pub(crate) fn namespace(path: &str) -> &str {
    path.split('/').nth(1).unwrap_or_default()
}

/// Returns whether `path` names a limits node that belongs to no quota. Every Apache ZooKeeper
/// server crashes when such a znode is created or deleted, and again when it replays that
/// transaction.
pub(crate) fn is_orphan_limits_node(path: &str) -> bool {
    let parent = path.strip_suffix(LIMITS);
    parent.is_some_and(|parent| {
        parent.starts_with("/zookeeper") && !parent.starts_with("/zookeeper/quota/")
    })
}

/// Returns the data length as quotas count it.
pub(crate) fn data_length(data: Option<&[u8]>) -> i64 {
    data.map_or(0, |data| data.len() as i64)
}

/// The paths that have a quota.
#[derive(Debug, Default)]
pub(crate) struct QuotaIndex {
    targets: HashSet<Box<str>>,
}

impl QuotaIndex {
    pub(crate) fn add(&mut self, target: &str) {
        if !target.is_empty() {
            self.targets.insert(target.into());
        }
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = &str> {
        self.targets.iter().map(|target| &**target)
    }

    pub(crate) fn remove(&mut self, target: &str) {
        self.targets.remove(target);
    }

    /// Returns the deepest path with a quota at or above `path`.
    pub(crate) fn covering<'a>(&self, path: &'a str) -> Option<&'a str> {
        if self.targets.is_empty() {
            return None;
        }
        let ends = path.rmatch_indices('/').map(|(at, _)| at);
        std::iter::once(path.len())
            .chain(ends)
            .map(|end| &path[..end])
            .find(|prefix| self.targets.contains(*prefix))
            .filter(|prefix| *prefix != "/zookeeper")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deepest_quota_applies() {
        let mut index = QuotaIndex::default();
        index.add("/a");
        index.add("/a/b");
        assert_eq!(index.covering("/a/b/c"), Some("/a/b"));
        assert_eq!(index.covering("/a/bc"), Some("/a"));
        assert_eq!(index.covering("/a"), Some("/a"));
        assert_eq!(index.covering("/x/a"), None);
        index.remove("/a/b");
        assert_eq!(index.covering("/a/b/c"), Some("/a"));
    }

    #[test]
    fn quota_nodes_are_recognized_by_name() {
        for (path, node) in [
            (&*limits_path("/a/b"), Some(QuotaNode::Limits("/a/b"))),
            (&*usage_path("/a"), Some(QuotaNode::Usage("/a"))),
            ("/zookeeper/quota/a", None),
            ("/a/zookeeper_limits", None),
        ] {
            assert_eq!(QuotaNode::of(path), node, "{path}");
        }
        for parent in [ROOT, "/zookeeper", "/zookeeper/quotas", "/zookeeper-x"] {
            assert!(
                is_orphan_limits_node(&format!("{parent}{LIMITS}")),
                "{parent}"
            );
        }
        for path in [
            &limits_path("/a"),
            ROOT,
            "/a/zookeeper_limits",
            "/zookeeper_limits",
        ] {
            assert!(!is_orphan_limits_node(path), "{path}");
        }
    }
}
