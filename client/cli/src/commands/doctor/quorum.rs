//! Checks of availability: the quorum, the role of each member, and replication lag.

use std::collections::HashMap;
use std::io;

use futures::future::join_all;
use quorate_client::{EnsembleMember, rustls};

use super::findings::{Findings, Severity};
use super::inspect::{Inspection, UnprobedMember, distinct, leader_metric, names};
use crate::commands::members::{Server, resolve};
use crate::connect::sample::{self, Sample, SampleError};
use crate::output::result::Failure;

/// Returns whether a server is not serving. One that fails the TLS handshake is running, and may be
/// serving other clients.
fn is_down(one: &Inspection) -> bool {
    matches!(&one.last, Err(absent) if absent.tls_error().is_none())
}

/// Removes the discovered members if none of their names resolves, as outside a container network.
/// Returns true in that case.
pub(super) async fn skip_private_names(servers: &mut Vec<Server>, findings: &mut Findings) -> bool {
    let members = servers.iter().filter(|server| server.id.is_some());
    let names: Vec<&str> = members.map(|server| &*server.address).collect();
    let resolved = join_all(names.iter().map(|name| resolve(name))).await;
    if names.is_empty() || resolved.iter().any(|found| !found.is_empty()) {
        return false;
    }
    let names = names.join(", ");
    findings.add(
        Severity::Warning,
        format!("not every member was checked: this host cannot resolve {names}"),
        "Run doctor in the network of the servers, or list the addresses that they have here, as \
         in --server localhost:2181,localhost:2182,localhost:2183.",
    );
    servers.retain(|server| server.id.is_none());
    true
}

/// Checks whether any known member is serving. `unknown` is why the membership could not be read.
pub(super) fn outage(
    unknown: Option<Failure>,
    is_weighted: bool,
    hidden: &[UnprobedMember],
    seen: &[Inspection],
    findings: &mut Findings,
) {
    let all_down = seen.iter().all(is_down) && hidden.iter().all(|(runs, _)| runs.is_err());
    match unknown {
        None if all_down => findings.add(
            Severity::Error,
            "no server is serving: there is no quorum",
            format!(
                "No client can read or write. {} must be running and able to reach each other.",
                if is_weighted {
                    "Voters with a weighted majority"
                } else {
                    "A majority of the voters"
                }
            ),
        ),
        Some(_) if all_down => {
            let asked: Vec<&Inspection> = seen.iter().collect();
            findings.add(
                Severity::Error,
                format!("none of the probed servers is serving: {}", names(&asked)),
                "Other servers may be: list them all, as in --server zk1:2181,zk2:2181,zk3:2181. \
                 If these are all, no client can read or write: a majority of the voters must be \
                 running and able to reach each other.",
            );
        }
        Some(failure) if seen.iter().any(|one| one.last.is_ok()) => findings.add(
            Severity::Warning,
            format!("cannot discover the other members of the ensemble: {failure}"),
            "Authenticate as the servers require: --kerberos, --sasl-user USER, or --tls-ca, \
             --tls-cert and --tls-key.",
        ),
        _ => {}
    }
}

/// Reports the members whose client address, plain or TLS, is unknown.
pub(super) fn unprobed(members: &[UnprobedMember], with_tls: bool, findings: &mut Findings) {
    let mut running = Vec::new();
    for (runs, EnsembleMember { id, address, .. }) in members {
        let Err(error) = runs else {
            running.push(id.to_string());
            continue;
        };
        // Any other error may be caused by a firewall between this host and the servers.
        let severity = if error.kind() == io::ErrorKind::ConnectionRefused {
            Severity::Error
        } else {
            Severity::Warning
        };
        findings.add(
            severity,
            format!("server {id} is unreachable on its election port at {address}: {error}"),
            DOWN,
        );
    }
    let (port, advice) = if with_tls {
        (
            "TLS port",
            "List the TLS ports of all servers in your profile. If you list them with --server, as in \
             zk1:2281,zk2:2281,zk3:2281, also give --profile or the TLS options.",
        )
    } else {
        (
            "client port",
            "If the servers accept only TLS from other hosts, run doctor with a profile for TLS. \
             Otherwise list all servers, as in --server zk1:2181,zk2:2181,zk3:2181.",
        )
    };
    if !running.is_empty() {
        let running = running.join(", ");
        let what = format!(
            "not every member was checked: fewer servers are listed than there are members, and \
             the configuration lacks the {port} of {running}"
        );
        findings.add(Severity::Warning, what, advice);
    }
}

/// The remedy for a server that is down.
const DOWN: &str = "Clients cannot use it, and the ensemble tolerates one failure fewer. Start it, or check its \
     log and the network.";

/// Checks that all voters are in sync with the leader, and that the ensemble can tolerate another
/// failure unless that depends on weights.
pub(super) fn fault_tolerance(
    voters: Option<usize>,
    is_weighted: bool,
    hidden: &[UnprobedMember],
    seen: &[Inspection],
    findings: &mut Findings,
) {
    let silent = seen.iter().filter(|one| one.last.is_err());
    let silent = silent.map(|one| one.server.is_observer);
    let down = hidden.iter().filter(|(runs, _)| runs.is_err());
    let down = down.map(|(_, member)| member.is_observer);
    let absent = silent
        .chain(down)
        .filter(|is_observer| !is_observer)
        .count();
    let Some(voters) = voters else {
        return;
    };
    let serving = seen.iter();
    let serving = distinct(serving.filter(|one| one.is("leader") || one.is("follower")));
    let running = hidden.iter().filter(|(runs, _)| runs.is_ok());
    let running = running.filter(|(_, member)| !member.is_observer).count();
    // An unreachable address need not belong to a voter, and the serving and running sets may
    // overlap.
    let absent = absent.min(voters.saturating_sub(serving.max(running)));
    let followers = leader_metric(seen, "synced_followers");
    let in_step = followers.map_or(voters, |followers| followers.saturating_add(1));
    let missing = voters.saturating_sub(in_step);
    if missing > absent {
        findings.add(
            Severity::Error,
            format!("only {in_step} of {voters} voters are in sync, according to the leader"),
            "The others are down, partitioned, or still synchronizing. Check their logs.",
        );
    }
    let left = voters.saturating_sub(missing.max(absent));
    if !is_weighted && left < voters && left == voters / 2 + 1 {
        findings.add(
            Severity::Warning,
            format!("{left} of {voters} voters are left: one more failure loses the quorum"),
            "Start or reconnect the missing voters before you stop any other.",
        );
    }
}

/// Returns the ids of the `members` that cannot be reached, or none if that is ambiguous.
pub(super) fn unreachable_ids(
    members: &[EnsembleMember],
    hidden: &[UnprobedMember],
    seen: &[Inspection],
) -> Vec<i64> {
    let id = |one: &Inspection| {
        let reported = || one.settings.as_ref()?.get("serverId")?.parse().ok();
        one.server.id.or_else(reported)
    };
    let responds =
        |one: &&Inspection| !is_down(one) || matches!(one.last, Err(SampleError::NotServing(_)));
    let Some(mut running) = seen
        .iter()
        .filter(responds)
        .map(id)
        .collect::<Option<Vec<i64>>>()
    else {
        return Vec::new();
    };
    let hidden = hidden.iter().filter(|(runs, _)| runs.is_ok());
    running.extend(hidden.map(|(_, member)| member.id));
    let ids = members.iter().map(|member| member.id);
    ids.filter(|id| !running.contains(id)).collect()
}

/// Reports the servers that are unreachable or not serving.
pub(super) fn availability(seen: &[Inspection], findings: &mut Findings) {
    let mut first_with = HashMap::new();
    for one in seen {
        let name = one.name();
        match &one.last {
            Ok(sample) if sample.text("server_state") == Some("read-only") => findings.add(
                Severity::Error,
                format!("{name} is read-only: it has no leader"),
                "It is partitioned from the quorum. Check the network between the servers.",
            ),
            Ok(_) => {}
            Err(SampleError::NotServing(reason)) if reason.is_empty() => findings.add(
                Severity::Error,
                format!("{name} has no leader"),
                "It is running, but not serving clients. If this persists, it cannot reach a \
                 quorum: check its log and the network between the servers.",
            ),
            Err(SampleError::NotServing(reason)) => findings.add(
                Severity::Error,
                match *first_with.entry(reason).or_insert(name) {
                    first if first == name => format!("{name} has no leader: {reason}"),
                    first => format!("{name} has no leader, for the same reason as {first}"),
                },
                "It is running, but not serving clients. See its log, and run `quorate-server \
                 check` on its host.",
            ),
            Err(absent @ SampleError::Unreachable(error)) => {
                let advice = match absent.tls_error() {
                    Some(rustls::Error::InvalidCertificate(_)) => {
                        "Clients that verify certificates reject it too. Install a certificate \
                         that is valid for its host name and signed by a CA in the --tls-ca file."
                    }
                    Some(rustls::Error::AlertReceived(_)) => {
                        "It is running, but rejects this client. Check that the --tls-cert \
                         certificate is valid and signed by a CA that the server trusts."
                    }
                    _ if absent.is_timeout() => {
                        "It is unresponsive, a firewall drops the connection, or this is not its \
                         client port (clientPort). Check its log and the network."
                    }
                    _ => DOWN,
                };
                findings.add(
                    Severity::Error,
                    format!("{name} is unreachable: {error}"),
                    advice,
                );
            }
        }
    }
}

/// Checks that there is one leader and no standalone server.
pub(super) fn roles(seen: &[Inspection], findings: &mut Findings) {
    let mut leaders: Vec<&Inspection> = seen.iter().filter(|one| one.is("leader")).collect();
    // On the leader's host, `localhost` is a second address of the same server.
    leaders.dedup_by(|a, b| a.own_line().is_some() && a.own_line() == b.own_line());
    if let [_, _, ..] = leaders[..] {
        // The samples are not simultaneous, so one round may span a leader change.
        let earlier = leaders.iter().filter_map(|one| one.first.as_ref());
        let lasting = earlier.filter(|sample| sample.text("server_state") == Some("leader"));
        let severity = if lasting.count() > 1 {
            Severity::Error
        } else {
            Severity::Warning
        };
        findings.add(
            severity,
            format!("multiple leaders: {}", names(&leaders)),
            "Unless one steps down within syncLimit, they lead separate ensembles whose data \
             diverges. Back up each, and stop the servers that have the wrong data.",
        );
    }
    if seen.len() > 1 {
        for one in seen.iter().filter(|one| one.is("standalone")) {
            findings.add(
                Severity::Error,
                format!("{} is standalone, not a member of an ensemble", one.name()),
                "Its data is unrelated to that of the others, so remove it from the connect \
                 string. If it should be a member, back it up before you add the server.N=… lines \
                 to its configuration, because joining replaces its data.",
            );
        }
    }
}

/// Checks for replication lag.
pub(super) fn lag(seen: &[Inspection], findings: &mut Findings) {
    let leader = seen.iter().find(|one| one.is("leader"));
    let Some(then) = leader.and_then(|leader| leader.first.as_ref()?.zxid()) else {
        return;
    };
    for one in seen {
        let now = one.sample().and_then(Sample::zxid);
        if let Some(behind) = now.and_then(|now| sample::behind(now, then))
            && behind > 0
        {
            findings.add(
                Severity::Warning,
                format!("{} is {behind} transactions behind the leader", one.name()),
                "Its clients read stale data. Its disk, CPU or network is too slow.",
            );
        }
    }
}
