//! Quotas: limits on the number of znodes and the bytes of a subtree, stored in znodes (spec:
//! client protocol, section 12.2).

use std::fmt;

use hashbrown::HashSet;

/// The subtree that holds the limits and usage of every quota.
pub(crate) const ROOT: &str = "/zookeeper/quota";
const LIMITS: &str = "/zookeeper_limits";
const USAGE: &str = "/zookeeper_stats";

/// The role of a znode below [`ROOT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuotaNode<'a> {
    /// The limits of the quota on this path.
    Limits(&'a str),
    /// The usage of the quota on this path.
    Usage(&'a str),
}

impl<'a> QuotaNode<'a> {
    /// Returns the role of the znode at `path`, if it belongs to a quota.
    pub(crate) fn of(path: &'a str) -> Option<Self> {
        let below = path.strip_prefix(ROOT)?;
        if let Some(target) = below.strip_suffix(LIMITS) {
            Some(QuotaNode::Limits(target))
        } else {
            below.strip_suffix(USAGE).map(QuotaNode::Usage)
        }
    }
}

/// Returns the first component of a path, by which ZooKeeper groups its quota metrics.
pub(crate) fn namespace(path: &str) -> &str {
    path.split('/').nth(1).unwrap_or_default()
}

pub(crate) fn limits_path(target: &str) -> String {
    format!("{ROOT}{target}{LIMITS}")
}

pub(crate) fn usage_path(target: &str) -> String {
    format!("{ROOT}{target}{USAGE}")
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

/// The limits or the usage of a quota. -1 means unset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaNumbers {
    /// Znodes: the soft limit, or the usage.
    pub count: i64,
    /// Bytes: the soft limit, or the usage.
    pub bytes: i64,
    /// Hard limits by name, in output order.
    others: Vec<(String, i64)>,
}

impl QuotaNumbers {
    /// Returns the usage in the form that the server writes.
    pub fn usage(count: i64, bytes: i64) -> Self {
        QuotaNumbers {
            count,
            bytes,
            others: Vec::new(),
        }
    }

    /// Parses the data of a quota znode. Invalid values count as unset. So does all of an oversized
    /// text, because clients can write anything there and it is parsed on every write under the
    /// quota.
    pub fn parse(text: &[u8]) -> Self {
        const MAX_BYTES: usize = 4 << 10;
        let text = if text.len() > MAX_BYTES { &[] } else { text };
        let text = String::from_utf8_lossy(text);
        let mut numbers = QuotaNumbers::usage(-1, -1);
        for pair in text.split([',', ';']) {
            let mut parts = pair.split('=');
            let key = parts.next().unwrap_or_default();
            let value = parts.next().and_then(|value| value.trim().parse().ok());
            let value = value.unwrap_or(-1);
            match key.trim() {
                "" => {}
                "count" => numbers.count = value,
                "bytes" => numbers.bytes = value,
                other => numbers.others.push((other.to_owned(), value)),
            }
        }
        numbers.others.sort();
        numbers
    }

    fn other(&self, name: &str) -> Option<i64> {
        let (_, value) = self.others.iter().find(|(key, _)| key == name)?;
        (*value > -1).then_some(*value)
    }

    /// Returns the limit on the number of znodes, if there is one.
    pub fn count_limit(&self) -> Option<Limit> {
        Limit::of(self.other("countHardLimit"), self.count)
    }

    /// Returns the limit on the number of bytes, if there is one.
    pub fn bytes_limit(&self) -> Option<Limit> {
        Limit::of(self.other("byteHardLimit"), self.bytes)
    }
}

/// A limit of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// Writes that exceed the limit are logged.
    Soft(i64),
    /// Writes that exceed the limit are rejected.
    Hard(i64),
}

impl Limit {
    /// Returns the hard limit if it is set, and the soft one otherwise.
    fn of(hard: Option<i64>, soft: i64) -> Option<Self> {
        hard.map(Limit::Hard)
            .or((soft > -1).then_some(Limit::Soft(soft)))
    }
}

/// Formats the numbers as stored in the znode.
impl fmt::Display for QuotaNumbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={},bytes={}", self.count, self.bytes)?;
        if !self.others.is_empty() {
            f.write_str("=")?;
        }
        self.others
            .iter()
            .try_for_each(|(key, value)| write!(f, ";{key}={value}"))
    }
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
    fn quota_format_matches_zookeeper() {
        let text = "count=5,bytes=-1=;byteHardLimit=9;countHardLimit=7";
        let numbers = QuotaNumbers::parse(text.as_bytes());
        assert_eq!(numbers.to_string(), text);
        assert_eq!(numbers.count_limit(), Some(Limit::Hard(7)));
        assert_eq!(numbers.bytes_limit(), Some(Limit::Hard(9)));
        assert_eq!(
            QuotaNumbers::parse(b"count=3,bytes=4").count_limit(),
            Some(Limit::Soft(3))
        );
        assert_eq!(QuotaNumbers::parse(b"\xff;;=,count=x").count_limit(), None);
        let long = format!("count=3{}", ",a".repeat(10_000));
        assert_eq!(
            QuotaNumbers::parse(long.as_bytes()).to_string().len(),
            "count=-1,bytes=-1".len()
        );
    }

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
