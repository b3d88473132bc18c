//! The znodes that store quotas and their usage (spec: client protocol, section 12.2). Not a stable
//! API.

use std::fmt;

/// The subtree that holds the limits and usage of every quota.
pub const ROOT: &str = "/zookeeper/quota";
/// The end of the path of a znode with limits.
pub const LIMITS: &str = "/zookeeper_limits";
const USAGE: &str = "/zookeeper_stats";

/// The value of a limit that is not set.
pub const UNLIMITED: i64 = -1;
/// The name of the hard limit on znodes.
pub const HARD_COUNT: &str = "countHardLimit";
/// The name of the hard limit on bytes.
pub const HARD_BYTES: &str = "byteHardLimit";

/// The role of a znode below [`ROOT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaNode<'a> {
    /// The limits of the quota on this path.
    Limits(&'a str),
    /// The usage of the quota on this path.
    Usage(&'a str),
}

impl<'a> QuotaNode<'a> {
    /// Returns the role of the znode at `path`, if it belongs to a quota.
    pub fn of(path: &'a str) -> Option<Self> {
        let below = path.strip_prefix(ROOT)?;
        if let Some(target) = below.strip_suffix(LIMITS) {
            Some(QuotaNode::Limits(target))
        } else {
            below.strip_suffix(USAGE).map(QuotaNode::Usage)
        }
    }
}

/// Returns the path of the znode with the limits of `target`.
pub fn limits_path(target: &str) -> String {
    format!("{ROOT}{target}{LIMITS}")
}

/// Returns the path of the znode with the usage of `target`.
pub fn usage_path(target: &str) -> String {
    format!("{ROOT}{target}{USAGE}")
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

    /// Returns limits of which none is set.
    pub fn unlimited() -> Self {
        let mut limits = QuotaNumbers::usage(UNLIMITED, UNLIMITED);
        limits.set_hard(HARD_COUNT, UNLIMITED);
        limits.set_hard(HARD_BYTES, UNLIMITED);
        limits
    }

    /// Parses the data of a quota znode. Invalid values count as unset. So does all of an oversized
    /// text, because clients can write anything there and it is parsed on every write under the
    /// quota.
    pub fn parse(text: &[u8]) -> Self {
        const MAX_BYTES: usize = 4 << 10;
        let text = if text.len() > MAX_BYTES { &[] } else { text };
        let text = String::from_utf8_lossy(text);
        let mut numbers = QuotaNumbers::usage(UNLIMITED, UNLIMITED);
        for pair in text.split([',', ';']) {
            let mut parts = pair.split('=');
            let key = parts.next().unwrap_or_default();
            let value = parts.next().and_then(|value| value.trim().parse().ok());
            let value = value.unwrap_or(UNLIMITED);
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

    /// Sets the hard limit with this name.
    pub fn set_hard(&mut self, name: &str, limit: i64) {
        self.others.retain(|(key, _)| key != name);
        self.others.push((name.to_owned(), limit));
        self.others.sort();
    }

    /// Returns the hard limit with this name, if it is set.
    pub fn hard(&self, name: &str) -> Option<i64> {
        let (_, value) = self.others.iter().find(|(key, _)| key == name)?;
        (*value > -1).then_some(*value)
    }

    /// Returns the limit on the number of znodes, if there is one.
    pub fn count_limit(&self) -> Option<Limit> {
        Limit::of(self.hard(HARD_COUNT), self.count)
    }

    /// Returns the limit on the number of bytes, if there is one.
    pub fn bytes_limit(&self) -> Option<Limit> {
        Limit::of(self.hard(HARD_BYTES), self.bytes)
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

/// Formats the numbers as stored in the znode. The `=` before the hard limits makes servers that do
/// not support them stop parsing there.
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
    fn new_limits_are_written_as_zkcli_writes_them() {
        let mut limits = QuotaNumbers::unlimited();
        limits.set_hard(HARD_BYTES, 9);
        let text = "count=-1,bytes=-1=;byteHardLimit=9;countHardLimit=-1";
        assert_eq!(limits.to_string(), text);
        assert_eq!(QuotaNumbers::parse(b"count = 3, bytes=4\n").count, 3);
    }
}
