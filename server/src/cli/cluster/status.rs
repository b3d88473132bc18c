//! `cluster status`: prints the state of each member. Membership comes from the ensemble's
//! configuration, not from the directories.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use quorate_proto::programs::table::columns;

use crate::cli::quote::quote;
use crate::{ServerId, config::Member};

use super::{
    concurrent::concurrently,
    member::{ManagedServer, OUTDATED, ServerState, Serving, query_unmanaged},
};

const HEADING: [&str; 6] = [
    "id",
    "mode",
    "clients connect to",
    "zxid",
    "connections",
    "process",
];

/// Prints a table of the servers. Returns true if all members are serving.
pub(super) fn print(servers: &[ManagedServer], out: &mut dyn Write) -> io::Result<bool> {
    let mut listed = listed(servers);
    let is_standalone = listed.is_empty();
    let count = if is_standalone {
        servers.len()
    } else {
        listed.len()
    };
    let mut rows = vec![HEADING.map(str::to_owned)];
    let mut remarks = Vec::new();
    let mut serving = 0;
    let found = concurrently(servers, |server| {
        let is_member = is_standalone || listed.contains_key(&server.id);
        (server.pid(), is_member.then(|| server.query()))
    });
    for (server, (pid, state)) in servers.iter().zip(found) {
        let id = server.id;
        let pid = pid.map(|pid| pid.to_string());
        listed.remove(&id);
        let Some(state) = state else {
            let mode = if pid.is_some() {
                "removed, runs"
            } else {
                "removed"
            };
            rows.push(row(id, mode, None, None, pid));
            remarks.push(removed(server));
            continue;
        };
        serving += usize::from(state.serves());
        if state.is_outdated() {
            remarks.push(format!("server {id} is serving, but {OUTDATED}"));
        }
        let mode = match &state {
            ServerState::Unreachable(_) if server.has_ended() => "not running",
            state => mode(state),
        };
        let address = server.client_address().filter(|_| !state.is_outdated());
        rows.push(row(id, mode, address, state.serving(), pid));
        remarks.extend(unknown(id, &state));
        if let Some(why) = &server.unreachable {
            remarks.push(format!("server {id}: {why}"));
        }
    }
    let elsewhere = concurrently(listed.values(), query_unmanaged);
    for (id, (address, state)) in listed.keys().zip(elsewhere) {
        serving += usize::from(state.serves());
        rows.push(row(*id, mode(&state), address, state.serving(), None));
        remarks.extend(unknown(*id, &state));
    }
    write!(out, "{}", columns(&rows))?;
    remarks
        .iter()
        .try_for_each(|remark| writeln!(out, "{remark}"))?;
    print_consoles(servers, out)?;
    writeln!(out, "{serving} of {count} servers serving")?;
    Ok(serving == count)
}

/// Prints where the web consoles of the local servers are.
pub(super) fn print_consoles(servers: &[ManagedServer], out: &mut dyn Write) -> io::Result<()> {
    for server in servers {
        if let Some(url) = server.console_url() {
            writeln!(out, "server {} has its web console at {url}", server.id)?;
        }
    }
    Ok(())
}

/// Returns the members in the newest configuration of these servers. Empty if all are standalone.
fn listed(servers: &[ManagedServer]) -> BTreeMap<ServerId, Member> {
    let ensembles = servers
        .iter()
        .filter_map(|server| server.config.ensemble.as_ref());
    let newest = ensembles.clone().map(|ensemble| ensemble.version).max();
    ensembles
        .filter(|ensemble| Some(ensemble.version) == newest)
        .flat_map(|ensemble| ensemble.members.servers.clone())
        .collect()
}

/// Returns the servers that are still members, and prints how to clean up the others.
pub(super) fn without_former(
    servers: Vec<ManagedServer>,
    out: &mut dyn Write,
) -> io::Result<Vec<ManagedServer>> {
    let listed = listed(&servers);
    let is_member = |server: &ManagedServer| listed.is_empty() || listed.contains_key(&server.id);
    let (members, former): (Vec<_>, Vec<_>) = servers.into_iter().partition(is_member);
    for server in former {
        writeln!(out, "{}", removed(&server))?;
    }
    Ok(members)
}

/// Describes how to clean up a server that has no `server.N` line.
fn removed(server: &ManagedServer) -> String {
    let ManagedServer { id, file, .. } = server;
    let dir = file.parent().unwrap_or(file).display();
    let end = match &server.remote {
        Some(remote) => format!(
            "`quorate-server stop {}` on {}",
            quote(remote.zoo_cfg()),
            remote.host
        ),
        None => format!("`quorate-server stop {}`", quote(file)),
    };
    format!(
        "server {id} is no longer a member and was skipped: stop it with {end}, and move {dir} \
         away"
    )
}

fn row(
    id: ServerId,
    mode: &str,
    address: Option<String>,
    serving: Option<&Serving>,
    pid: Option<String>,
) -> [String; 6] {
    let zxid = serving.map(|found| found.zxid.clone());
    let connections = serving.map(|found| found.connections.clone());
    let or_nothing = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
    [
        id.to_string(),
        mode.to_owned(),
        or_nothing(address),
        or_nothing(zxid),
        or_nothing(connections),
        or_nothing(pid),
    ]
}

fn mode(state: &ServerState) -> &str {
    match state {
        ServerState::Serves(found) => &found.mode,
        ServerState::NotServing(_) => "not serving",
        ServerState::Unreachable(_) => "not reached",
        ServerState::Unknown(_) => "unknown",
    }
}

fn unknown(id: ServerId, state: &ServerState) -> Option<String> {
    match state {
        ServerState::Unknown(why) => Some(format!("cannot query server {id}: {why}")),
        _ => None,
    }
}
