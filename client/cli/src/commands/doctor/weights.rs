//! Checks of ensembles whose quorums depend on groups and weights.

use std::collections::BTreeMap;

use quorate_client::EnsembleMember;

use super::findings::{Findings, Severity};

/// The voters of each group, with their weights.
pub(super) struct Groups(Vec<Vec<(i64, u64)>>);

impl Groups {
    /// Parses the `group.N` and `weight.N` lines of a configuration; `None` if it has no groups.
    pub(super) fn parse(config: &str) -> Option<Self> {
        let settings = config.lines().filter_map(|line| line.split_once('='));
        let settings: BTreeMap<&str, &str> = settings.collect();
        let members = EnsembleMember::all_in(config);
        let voter = |id: &str| {
            let id: i64 = id.parse().ok()?;
            let weight = settings.get(format!("weight.{id}").as_str());
            let weight = weight.map_or(Some(1), |weight| weight.parse().ok())?;
            let votes = |member: &EnsembleMember| member.id == id && !member.is_observer;
            members.iter().any(votes).then_some((id, weight))
        };
        let groups = settings.iter().filter(|(key, _)| key.starts_with("group."));
        let groups = groups.map(|(_, ids)| ids.split(':').filter_map(voter).collect::<Vec<_>>());
        // A group without weight does not count.
        let groups = groups.filter(|group| group.iter().any(|(_, weight)| *weight > 0));
        Some(Groups(groups.collect())).filter(|groups| !groups.0.is_empty())
    }

    /// Returns whether the voters other than `down` have most of the weight in most of the groups.
    fn has_quorum_without(&self, down: &[i64]) -> bool {
        let has_majority = |group: &&Vec<(i64, u64)>| {
            let signed = |(id, weight): &(i64, u64)| {
                i128::from(*weight) * if down.contains(id) { -1 } else { 1 }
            };
            group.iter().map(signed).sum::<i128>() > 0
        };
        self.0.iter().filter(has_majority).count() > self.0.len() / 2
    }

    /// Reports the voters that the quorum depends on, given that those in `down` are not running.
    pub(super) fn check(&self, down: &[i64], has_leader: bool, findings: &mut Findings) {
        if !self.has_quorum_without(down) {
            if has_leader {
                // Some of them are unreachable only from this host.
                return self.check(&[], has_leader, findings);
            }
            let what = format!("there is no weighted quorum without {}", servers(down));
            let advice = "With group.N lines, a quorum needs more than half of the weight in more \
                          than half of the groups. Start these servers.";
            findings.add(Severity::Error, what, advice);
            return;
        }
        let critical = self.critical(down);
        if critical.is_empty() {
            return;
        }
        let advice = if self.critical(&[]).is_empty() {
            "Start or reconnect the missing voters before you stop any other."
        } else {
            "The weight.N and group.N lines create a single point of failure. Balance them so \
             that the other voters form a quorum."
        };
        let what = format!(
            "one failure can lose the quorum: it depends on {}",
            servers(&critical)
        );
        findings.add(Severity::Warning, what, advice);
    }

    /// Returns the voters whose failure, in addition to `down`, loses the quorum.
    fn critical(&self, down: &[i64]) -> Vec<i64> {
        let ids = self.0.iter().flatten().map(|(id, _)| *id);
        ids.filter(|id| !self.has_quorum_without(&[down, &[*id]].concat()))
            .collect()
    }
}

fn servers(ids: &[i64]) -> String {
    let names: Vec<String> = ids.iter().map(|id| format!("server {id}")).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(lines: &str) -> Option<Groups> {
        let servers = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer\n";
        Groups::parse(&format!("{servers}{lines}"))
    }

    #[test]
    fn weights_and_groups_determine_the_critical_voters() {
        assert!(groups("").is_none());
        for (lines, down, critical) in [
            ("group.1=1:2:3:4", &[][..], &[][..]),
            ("group.1=1:2:3", &[3], &[1, 2]),
            ("group.1=1:2:3\nweight.1=10", &[], &[1]),
            ("group.1=1:2:3\nweight.1=10", &[2, 3], &[1]),
            ("group.1=1\ngroup.2=2\ngroup.3=3", &[], &[]),
            ("group.1=1:2\ngroup.2=3\nweight.3=0", &[], &[1, 2]),
        ] {
            assert_eq!(groups(lines).unwrap().critical(down), critical, "{lines}");
        }
    }
}
