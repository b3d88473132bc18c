//! Checks of each server on its own: certificates, load, memory, disks, ports and fatal errors.

use std::collections::HashMap;

use jiff::Timestamp;

use super::findings::{Findings, Severity};
use super::inspect::{Inspection, names};
use crate::connect::sample::Sample;

/// Checks for certificates that expire soon, including quorum certificates.
pub(super) fn certificates(seen: &[Inspection], findings: &mut Findings) {
    const DAY: f64 = 24.0 * 3600.0;
    const SOON: f64 = 30.0 * DAY;
    let now = Timestamp::now().as_second();
    for one in seen {
        let shown = one.certificate.map(|end| (end - now) as f64);
        let reported = one
            .sample()
            .and_then(|sample| sample.number("certificate_seconds_left"));
        let left = shown
            .into_iter()
            .chain(reported)
            .fold(f64::INFINITY, f64::min);
        let name = one.name();
        let days = (left.abs() / DAY).floor();
        let (severity, what) = if left < 0.0 {
            (
                Severity::Error,
                format!("a certificate of {name} expired {days} days ago"),
            )
        } else if left < SOON {
            (
                Severity::Warning,
                format!("a certificate of {name} expires in {days} days"),
            )
        } else {
            continue;
        };
        findings.add(
            severity,
            what,
            "Clients and other servers reject an expired certificate. Replace the file at \
             keyStore.location or client.keyStore.location, below ssl. or ssl.quorum.; the server \
             reloads it without a restart.",
        );
    }
}

/// Checks for servers that are overloaded or close to a limit.
pub(super) fn load(seen: &[Inspection], findings: &mut Findings) {
    /// The fraction of a limit above which usage is reported.
    const NEAR: f64 = 0.8;
    /// Half the default `globalOutstandingLimit`, at which servers apply backpressure.
    const OUTSTANDING: f64 = 500.0;
    const WATCHES: f64 = 1e6;
    for one in seen {
        let Some(sample) = one.sample() else {
            continue;
        };
        let name = one.name();
        let number = |name| sample.number(name).unwrap_or(0.0);
        let open = number("open_file_descriptor_count");
        let max = number("max_file_descriptor_count");
        if max > 0.0 && open > max * NEAR {
            findings.add(
                Severity::Warning,
                format!("{name} uses {open} of {max} file descriptors"),
                "At the limit, it rejects connections and may fail to write. Raise the limit \
                 (ulimit -n).",
            );
        }
        if let Some((host, count, limit)) = crowded_host(one, NEAR) {
            findings.add(
                Severity::Warning,
                format!("{host} has {count} connections to {name}, which allows {limit}"),
                "Connections beyond the limit are rejected. Share sessions in the clients, or \
                 raise maxClientCnxns.",
            );
        }
        let outstanding = number("outstanding_requests");
        if outstanding > OUTSTANDING {
            findings.add(
                Severity::Warning,
                format!("{name} has {outstanding} outstanding requests"),
                "Clients see high latency. Use `top` to find the busiest clients, and check the \
                 server's disk.",
            );
        }
        let watches = number("watch_count");
        if watches > WATCHES {
            findings.add(
                Severity::Warning,
                format!("{name} has {watches} watches"),
                "Watches use memory, and one change can trigger many. A persistent recursive \
                 watch can replace many others.",
            );
        }
    }
}

/// Returns the host with the most connections, their number and the limit, if it is near the limit.
fn crowded_host(one: &Inspection, near: f64) -> Option<(&str, u32, u32)> {
    let limit: u32 = one.settings.as_ref()?.get("maxClientCnxns")?.parse().ok()?;
    let mut hosts: HashMap<&str, u32> = HashMap::new();
    for connection in one.sample()?.connections.iter().flatten() {
        *hosts.entry(connection.host()).or_default() += 1;
    }
    let (host, count) = hosts.into_iter().max_by_key(|(_, count)| *count)?;
    let is_near = limit > 0 && f64::from(count) > f64::from(limit) * near;
    is_near.then_some((host, count, limit))
}

/// Checks for servers whose data has reached `memoryLimit`, or is close to it.
pub(super) fn memory(seen: &[Inspection], findings: &mut Findings) {
    for one in seen {
        let number = |name| one.sample()?.number(name);
        let usage = number("tree_memory_bytes").zip(number("tree_memory_limit_bytes"));
        let percent = usage.map_or(0.0, |(used, limit)| (100.0 * used / limit).floor());
        let severity = match percent {
            100.0.. => Severity::Error,
            90.0.. => Severity::Warning,
            _ => continue,
        };
        findings.add(
            severity,
            format!("{} uses {percent} % of its memoryLimit", one.name()),
            "At the limit, the leader rejects writes that add data. Raise memoryLimit on all servers, or delete obsolete znodes.",
        );
    }
}

/// Checks fsync latency and free disk space.
pub(super) fn disks(seen: &[Inspection], findings: &mut Findings) {
    /// Milliseconds. A suitable disk takes one or two.
    const SLOW: f64 = 50.0;
    const MIB: f64 = (1 << 20) as f64;
    /// Two preallocations of the transaction log with the default `preAllocSize`.
    const LITTLE: f64 = 128.0 * MIB;
    for one in seen {
        let (Some(sample), Some(first)) = (one.sample(), &one.first) else {
            continue;
        };
        if sample.number("corrupt_log_files") > Some(0.0) {
            findings.add(
                Severity::Error,
                format!("{} has a corrupt record in its transaction log", one.name()),
                "It may fail to restart. Its log names the corrupt file; check that disk. In an \
                 ensemble, confirm that a quorum serves without this server, and then follow \
                 \"Corrupt or missing files\" in the manual. If it is the only server, save its \
                 data with `quorate-cli export` before you stop it, and take a snapshot \
                 if its admin server allows that.",
            );
        }
        let free = sample.number("disk_free_bytes").unwrap_or(f64::INFINITY);
        if free < LITTLE {
            findings.add(
                Severity::Warning,
                format!("the disk of {} has {:.0} MiB left", one.name(), free / MIB),
                "The server stops when the disk is full. Free some space, or run `quorate-server \
                 purge` on that host to remove old files.",
            );
        }
        let recent = sample.growth("sum_fsynctime", first);
        let syncs = sample
            .growth("cnt_fsynctime", first)
            .filter(|syncs| *syncs > 0.0);
        let recent = recent.zip(syncs).map(|(sum, syncs)| sum / syncs);
        let average = recent
            .or_else(|| sample.number("avg_fsynctime"))
            .unwrap_or(0.0);
        if average > SLOW {
            findings.add(
                Severity::Warning,
                format!(
                    "slow fsync: the disk of {} takes {average:.0} ms",
                    one.name()
                ),
                "Every write waits for an fsync. Put the transaction log (dataLogDir) on a \
                 dedicated disk.",
            );
        }
    }
}

/// Checks for servers that have had an unrecoverable error.
pub(super) fn failures(seen: &[Inspection], findings: &mut Findings) {
    for one in seen {
        let errors = one
            .sample()
            .and_then(|sample| sample.number("unrecoverable_error_count"));
        if errors > Some(0.0) {
            findings.add(
                Severity::Error,
                format!("{} has had an unrecoverable error", one.name()),
                "Check its log, and restart it.",
            );
        }
    }
}

/// Checks for servers that Prometheus cannot scrape because their metrics port was unavailable.
pub(super) fn metrics_ports(seen: &[Inspection], findings: &mut Findings) {
    for one in seen {
        let unbound = one
            .sample()
            .and_then(|sample| sample.number("unbound_metrics_ports"));
        if unbound > Some(0.0) {
            findings.add(
                Severity::Warning,
                format!("{} failed to bind its metrics port", one.name()),
                "Prometheus cannot scrape it, or scrapes another process instead. Set \
                 metricsProvider.httpPort or httpsPort to a free port, and restart it.",
            );
        }
    }
}

/// Reports the checks that were skipped because a server did not execute a four-letter word.
pub(super) fn skipped_checks(seen: &[Inspection], findings: &mut Findings) {
    const OF_CONS: &str = "clock skew, connections per host";
    let mut unseen = Vec::new();
    let mut ask = |word: &str, subjects: &str, is_reported: fn(&Inspection, &Sample) -> bool| {
        let silent =
            |one: &&Inspection| one.sample().is_some_and(|sample| !is_reported(one, sample));
        let silent: Vec<&Inspection> = seen.iter().filter(silent).collect();
        if !silent.is_empty() {
            unseen.push(format!("{subjects} (`{word}` of {})", names(&silent)));
        }
    };
    let of_mntr = "disks, file descriptors, watches, data digests, quorum certificates";
    ask("mntr", of_mntr, |_, sample| sample.is_complete);
    ask("cons", OF_CONS, |_, sample| {
        sample.connections.is_some() || sample.needs_certificate
    });
    ask("conf", "mismatched settings", |one, _| {
        one.settings.is_some()
    });
    if !unseen.is_empty() {
        findings.add(
            Severity::Note,
            format!("not checked: {}", unseen.join("; ")),
            "Add these words to 4lw.commands.whitelist in the servers' configuration.",
        );
    }
    let is_secured = |one: &&Inspection| one.sample().is_some_and(|it| it.needs_certificate);
    let secured = Vec::from_iter(seen.iter().filter(is_secured));
    if !secured.is_empty() {
        findings.add(
            Severity::Note,
            format!("not checked: {OF_CONS} (`cons` of {})", names(&secured)),
            "A secured replica lists its connections only to a client with a certificate.",
        );
    }
}
