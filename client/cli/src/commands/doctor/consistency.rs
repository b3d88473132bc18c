//! Checks that the servers agree on time, version, settings and data.

use std::collections::BTreeMap;

use super::findings::{Findings, Severity};
use super::inspect::{Inspection, difference, distinct};

/// Checks for clock skew.
pub(super) fn clocks(seen: &[Inspection], findings: &mut Findings) {
    /// Milliseconds; well above the network latency to a server.
    const TOLERANCE: i64 = 1000;
    let clocks = seen.iter().filter_map(|one| Some((one.clock?, one.name())));
    let (Some(slow), Some(fast)) = (clocks.clone().min(), clocks.max()) else {
        return;
    };
    let advice = "Timestamps in znodes, logs and metrics are misleading, and certificates may appear \
         invalid. Synchronize the clocks with NTP.";
    if fast.0 - slow.0 > TOLERANCE {
        let (slow, behind) = slow;
        let (fast, ahead) = fast;
        let what = format!(
            "clock skew: {ahead} is {} ms ahead of {behind}",
            fast - slow
        );
        findings.add(Severity::Warning, what, advice);
    } else if slow.0.abs() > TOLERANCE {
        let what = format!(
            "clock skew: the servers differ from this host by {} ms",
            slow.0
        );
        findings.add(Severity::Warning, what, advice);
    }
}

/// Checks that all servers run the same version.
pub(super) fn versions(seen: &[Inspection], findings: &mut Findings) {
    let version = |one: &Inspection| {
        one.sample()?
            .text("version")?
            .split(',')
            .next()
            .map(str::to_owned)
    };
    if let Some(differ) = difference(seen, version) {
        findings.add(
            Severity::Warning,
            format!("the versions differ: {differ}"),
            "Mixed versions are expected only during a rolling upgrade. Finish the upgrade.",
        );
    }
}

/// Checks that ensemble-wide settings are the same on all servers.
pub(super) fn settings(seen: &[Inspection], findings: &mut Findings) {
    const SHARED: [&str; 6] = [
        "tickTime",
        "initLimit",
        "syncLimit",
        "minSessionTimeout",
        "maxSessionTimeout",
        "version",
    ];
    for key in SHARED {
        let Some(differ) = difference(seen, |one| one.settings.as_ref()?.get(key).cloned()) else {
            continue;
        };
        if key == "version" {
            findings.add(
                Severity::Warning,
                format!("the configuration versions differ: {differ}"),
                "This is normal shortly after a reconfiguration. If it persists, some servers are \
                 not connected to the leader.",
            );
        } else {
            findings.add(
                Severity::Warning,
                format!("{key} differs: {differ}"),
                "Timeouts then depend on which server is the leader. Set the same value \
                 everywhere, and do a rolling restart.",
            );
        }
    }
}

/// Checks that all servers have the same data. If they do not, the leader may be the one that has
/// diverged.
pub(super) fn data(voters: Option<usize>, seen: &[Inspection], findings: &mut Findings) {
    let mut add = |what: String, then: &str| {
        let advice = format!(
            "Clients may read incorrect data. First back up each server with `quorate-server \
             backup`, and compare the backups with `quorate-server snapshot diff`. {then}"
        );
        findings.add(Severity::Error, what, advice);
    };
    let at = common_transaction(seen);
    let digest = |one: &Inspection| one.digests().remove(&at?);
    let is_of_most = |data: &String| {
        let voting = seen.iter().filter(|one| !one.is("observer"));
        let agreeing = distinct(voting.filter(|one| digest(one).as_ref() == Some(data)));
        voters.is_some_and(|voters| agreeing > voters / 2)
    };
    let most = seen.iter().filter_map(digest).find(is_of_most);
    if most.is_none()
        && let Some(differ) = difference(seen, digest)
    {
        add(
            format!("the servers have different data, and no majority agrees: {differ}"),
            "Then restore the correct one on all servers: see \"Restoring host by host\" in the \
             manual.",
        );
    }
    for one in seen {
        let name = one.name();
        let data = digest(one);
        let mismatches = one
            .sample()
            .and_then(|sample| sample.number("digest_mismatches_count"));
        if most.is_some() && data.is_some() && data != most {
            add(
                format!("the data of {name} differs from that of the majority"),
                "The majority is not necessarily right: this server may have the only copy of \
                 recent writes. If it does, restore its backup on all servers: see \"Restoring \
                 host by host\" in the manual. Only if it has nothing that you need, stop it, and \
                 move `version-2` in its dataDir and dataLogDir away, as \"Corrupt or missing \
                 files\" describes.",
            );
        } else if data.is_none() && mismatches > Some(0.0) {
            add(
                format!("the data of {name} differs from that of the leader"),
                "The diff shows which of the two is correct.",
            );
        }
    }
}

/// Reports servers whose committed data was replaced by a leader's snapshot.
pub(super) fn replaced_data(seen: &[Inspection], findings: &mut Findings) {
    for one in seen {
        let copies = one
            .sample()
            .and_then(|sample| sample.number("diverged_copies"));
        if copies > Some(0.0) {
            findings.add(
                Severity::Warning,
                format!("{} has set aside committed data that the ensemble has lost", one.name()),
                "The copy is in `replaced` below its dataDir; `quorate-server check` prints the name. Compare it with \
                 a backup using `quorate-server snapshot diff`. Restore it on all servers if you need its data, and \
                 move it elsewhere to clear this warning.",
            );
        }
    }
}

/// Reports servers that a server of another ensemble contacts.
pub(super) fn foreign_servers(seen: &[Inspection], findings: &mut Findings) {
    for one in seen {
        let count = one.sample().and_then(|it| it.number("foreign_servers"));
        if count > Some(0.0) {
            findings.add(
                Severity::Warning,
                format!(
                    "a server of another ensemble contacts {}, which ignores it",
                    one.name()
                ),
                "The log of the contacted server shows the other's IP address, and the id, last \
                 zxid and number of znodes of both sides. The side that serves may be the wrong \
                 one, so remove no data before you have followed \"Server of another ensemble\" in \
                 the manual.",
            );
        }
    }
}

/// Reports the servers whose `server` lines differ from their stored voters.
pub(super) fn server_lines(seen: &[Inspection], findings: &mut Findings) {
    for one in seen {
        if let Some(warning) = one.sample().and_then(|it| it.text("warning")) {
            findings.add(
                Severity::Warning,
                format!("{}: {warning}", one.name()),
                "This is expected only during a rolling edit. See \"Changing the members\" in the \
                 manual.",
            );
        }
    }
}

/// Returns the zxid for which the most servers reported a digest, preferring the newest.
fn common_transaction(seen: &[Inspection]) -> Option<i64> {
    let mut reported: BTreeMap<i64, usize> = BTreeMap::new();
    for zxid in seen.iter().flat_map(|one| one.digests().into_keys()) {
        *reported.entry(zxid).or_default() += 1;
    }
    let common = reported.into_iter().filter(|(_, servers)| *servers > 1);
    let newest = common.max_by_key(|(zxid, servers)| (*servers, *zxid));
    newest.map(|(zxid, _)| zxid)
}
