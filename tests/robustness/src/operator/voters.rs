//! Memberships and their quorums, computed independently of the server.

use std::collections::BTreeMap;

/// The weight of each voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Voters(pub(super) BTreeMap<usize, u32>);

impl Voters {
    pub(super) fn unweighted(ids: &[usize]) -> Self {
        Voters(ids.iter().map(|id| (*id, 1)).collect())
    }

    /// Parses the content of the configuration znode.
    pub(super) fn parse(config: &str) -> Self {
        let entries = |prefix: &'static str| {
            config.lines().filter_map(move |line| {
                let (id, value) = line.strip_prefix(prefix)?.split_once('=')?;
                Some((id.parse::<usize>().unwrap(), value))
            })
        };
        let mut voters: BTreeMap<_, _> = entries("server.").map(|(id, _)| (id, 1)).collect();
        voters.extend(entries("weight.").map(|(id, weight)| (id, weight.parse::<u32>().unwrap())));
        Voters(voters)
    }

    pub(super) fn ids(&self) -> Vec<usize> {
        self.0.keys().copied().collect()
    }

    pub(super) fn contains(&self, id: usize) -> bool {
        self.0.contains_key(&id)
    }

    /// Returns the members that the `zoo.cfg` of a host lists: a joining server adds itself.
    pub(super) fn including(&self, id: usize) -> Self {
        let mut voters = self.clone();
        voters.0.entry(id).or_insert(1);
        voters
    }

    pub(super) fn is_quorum(&self, is_counted: impl Fn(usize) -> bool) -> bool {
        let counted = self.0.iter().filter(|(id, _)| is_counted(**id));
        2 * counted.map(|(_, weight)| weight).sum::<u32>() > self.0.values().sum::<u32>()
    }

    /// Returns the `server` lines, and any `group` and `weight` lines.
    pub(super) fn lines(&self, server_line: impl Fn(usize) -> String) -> Vec<String> {
        let mut lines: Vec<String> = self.0.keys().copied().map(server_line).collect();
        if self.0.values().any(|weight| *weight != 1) {
            let ids: Vec<String> = self.0.keys().map(ToString::to_string).collect();
            lines.push(format!("group.1={}", ids.join(":")));
            lines.extend(self.0.iter().map(|(id, it)| format!("weight.{id}={it}")));
        }
        lines
    }
}
