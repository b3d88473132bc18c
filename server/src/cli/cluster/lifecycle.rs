//! `cluster start`, `cluster stop` and `cluster restart`.

use std::{
    io::{self, Write},
    process::Child,
    thread,
    time::{Duration, Instant},
};

use super::{
    concurrent::concurrently,
    member::{ManagedServer, OUTDATED, ServerState},
    status,
};
use crate::{
    ServerId,
    cli::args::{Options, TimeoutArgs},
};

/// Starts every server that is not running.
pub(super) fn start(
    members: &[ManagedServer],
    options: &Options,
    timeout: &TimeoutArgs,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let began = Instant::now();
    let deadline = timeout.deadline();
    let mut missing = Vec::new();
    let found = concurrently(members, |member| {
        member.runs().then(|| member.query().is_outdated())
    });
    for (member, is_outdated) in members.iter().zip(found) {
        let Some(is_outdated) = is_outdated else {
            missing.push((member, "start"));
            continue;
        };
        writeln!(out, "server {} is already running", member.id)?;
        if is_outdated {
            writeln!(out, "    {OUTDATED}")?;
        }
    }
    if !launch(&missing, options, timeout, out)? {
        return Ok(false);
    }
    let Some(leader) = wait_until_serving(members, deadline, out)? else {
        return Ok(false);
    };
    let took = began.elapsed().as_secs_f64();
    match &members {
        [_] => writeln!(out, "serving after {took:.2} s")?,
        _ => writeln!(
            out,
            "all servers are serving after {took:.2} s; server {leader} is the leader"
        )?,
    }
    let all = |address: fn(&ManagedServer) -> Option<String>| {
        let addresses: Vec<String> = members.iter().filter_map(address).collect();
        addresses.join(",")
    };
    writeln!(out, "connect to {}", all(ManagedServer::client_address))?;
    let secure = all(ManagedServer::secure_address);
    if !secure.is_empty() {
        writeln!(out, "with TLS, connect to {secure}")?;
    }
    status::print_consoles(members, out)?;
    Ok(true)
}

/// Runs `start` or `restart` on each server, and prints the results. Returns true if all succeeded.
fn launch(
    servers: &[(&ManagedServer, &str)],
    options: &Options,
    timeout: &TimeoutArgs,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let wait = timeout.option();
    let log = options.log.as_ref().map(|log| format!("--log={log}"));
    // Spawn all before waiting for any: a server may need its peers in order to serve.
    let launched = servers.iter().map(|(member, command)| {
        member.prepare()?;
        let mut arguments = vec![*command, &wait];
        arguments.extend(log.as_deref());
        member.run(&arguments)
    });
    let launched: Vec<io::Result<Child>> = launched.collect();
    let mut ok = true;
    for ((member, command), child) in servers.iter().zip(launched) {
        ok &= finish(member, &format!("{command}ed"), child, out)?;
    }
    Ok(ok)
}

/// Waits for a command to exit, and prints the result. Returns true if it succeeded.
pub(super) fn finish(
    member: &ManagedServer,
    done: &str,
    child: io::Result<Child>,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let Some(stderr) = succeeded(member, done, child, out)? else {
        return Ok(false);
    };
    writeln!(out, "server {} {done}", member.id)?;
    let is_problem = |line: &&str| line.starts_with("warning: ") || line.starts_with("ERROR ");
    let mut warnings = stderr.lines().filter(is_problem);
    warnings.try_for_each(|line| writeln!(out, "    {line}"))?;
    Ok(true)
}

/// Waits for a command to exit. Returns its standard error on success, and prints its output on
/// failure.
pub(super) fn succeeded(
    member: &ManagedServer,
    done: &str,
    child: io::Result<Child>,
    out: &mut dyn Write,
) -> io::Result<Option<String>> {
    let id = member.id;
    let output = match child.and_then(Child::wait_with_output) {
        Ok(output) => output,
        Err(error) => {
            writeln!(out, "server {id}: {error}")?;
            return Ok(None);
        }
    };
    if output.status.success() {
        return Ok(Some(String::from_utf8_lossy(&output.stderr).into()));
    }
    writeln!(out, "server {id} was not {done}: {}", output.status)?;
    let said = [output.stdout, output.stderr].concat();
    indent(&String::from_utf8_lossy(&said), out)?;
    Ok(None)
}

fn indent(text: &str, out: &mut dyn Write) -> io::Result<()> {
    text.lines()
        .try_for_each(|line| writeln!(out, "    {line}"))
}

/// Waits until all servers are serving under one leader, and returns the leader's id. On failure or
/// timeout, prints each server's state and returns `None`.
fn wait_until_serving(
    members: &[ManagedServer],
    deadline: Instant,
    out: &mut dyn Write,
) -> io::Result<Option<ServerId>> {
    // A query of a server that is still starting scans all TCP sockets of the host.
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    loop {
        let states = concurrently(members, ManagedServer::query);
        let leaders = members.iter().zip(&states);
        let leaders: Vec<ServerId> = leaders
            .filter(|(_, state)| state.leads())
            .map(|(member, _)| member.id)
            .collect();
        // With two leaders, either one is stale or the servers are not configured as one ensemble.
        if let ([leader], true) = (&leaders[..], states.iter().all(ServerState::serves)) {
            return Ok(Some(*leader));
        }
        let ended = members.iter().zip(&states).any(|(member, state)| {
            matches!(state, ServerState::Unreachable(_)) && member.has_ended()
        });
        let unknown = |state: &ServerState| matches!(state, ServerState::Unknown(_));
        if ended || states.iter().any(unknown) || Instant::now() >= deadline {
            return explain_all(members, &states, out).map(|()| None);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Prints why the servers are not serving, without repeating a reason.
fn explain_all(
    members: &[ManagedServer],
    states: &[ServerState],
    out: &mut dyn Write,
) -> io::Result<()> {
    for (index, (member, state)) in members.iter().zip(states).enumerate() {
        let has_reason = matches!(state, ServerState::NotServing(why) if !why.is_empty());
        match states[..index].iter().position(|earlier| earlier == state) {
            Some(first) if has_reason => writeln!(
                out,
                "server {} is running but not serving, for the same reason as server {}",
                member.id, members[first].id
            )?,
            _ => explain(member, state, out)?,
        }
    }
    Ok(())
}

/// Prints why a server is not serving.
fn explain(member: &ManagedServer, state: &ServerState, out: &mut dyn Write) -> io::Result<()> {
    let id = member.id;
    match state {
        ServerState::Serves(serving) => return writeln!(out, "server {id}: {}", serving.mode),
        ServerState::Unknown(why) => return writeln!(out, "cannot query server {id}: {why}"),
        ServerState::NotServing(why) if !why.is_empty() => {
            return writeln!(out, "server {id} is running but not serving: {why}");
        }
        ServerState::NotServing(_) => write!(out, "server {id} is running but not serving")?,
        ServerState::Unreachable(why) if member.has_ended() => {
            write!(out, "server {id} is not running ({why})")?;
        }
        ServerState::Unreachable(why) => write!(out, "server {id} is unreachable ({why})")?,
    }
    let said = member.log_tail();
    if said.is_empty() {
        return writeln!(out, "; no new log lines");
    }
    writeln!(out, "; last log lines:")?;
    indent(&said, out)
}

/// Orders the servers for shutdown, with the leader last so that leadership changes only once.
fn leader_last<'a>(members: impl IntoIterator<Item = &'a ManagedServer>) -> Vec<&'a ManagedServer> {
    let mut ordered = concurrently(members, |member| (member.query().leads(), member));
    ordered.sort_by_key(|(leads, _)| *leads);
    ordered.into_iter().map(|(_, member)| member).collect()
}

/// Stops every server.
pub(super) fn stop(
    members: &[ManagedServer],
    timeout: &TimeoutArgs,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let mut ok = true;
    for member in leader_last(members) {
        let id = member.id;
        if let Some(why) = &member.unreachable {
            ok = false;
            writeln!(out, "server {id} was not stopped: {why}")?;
        } else if member.pid().is_some() {
            let child = member.run(&["stop", &timeout.option()]);
            ok &= finish(member, "stopped", child, out)?;
        } else if member.runs() {
            ok = false;
            writeln!(out, "server {id} was not stopped: {}", member.without_pid())?;
        } else {
            writeln!(out, "server {id} is not running")?;
        }
    }
    Ok(ok)
}

/// Returns true if all servers could start again with their current files. Otherwise prints the
/// reasons.
fn may_restart(members: &[ManagedServer], out: &mut dyn Write) -> io::Result<bool> {
    let mut ok = true;
    for member in members {
        if let Some(why) = &member.unreachable {
            ok = false;
            writeln!(out, "server {} was not restarted: {why}", member.id)?;
        }
    }
    if !ok {
        return Ok(false);
    }
    // Each check loads all data, so concurrent checks could exhaust the host's memory.
    for member in members {
        let check = member
            .prepare()
            .and_then(|()| member.run(&["restart", "--dry-run"]));
        ok &= succeeded(member, "restarted", check, out)?.is_some();
    }
    Ok(ok)
}

/// Performs a rolling restart, beginning with the servers that are not serving.
pub(super) fn restart(
    members: &[ManagedServer],
    options: &Options,
    timeout: &TimeoutArgs,
    out: &mut dyn Write,
) -> io::Result<bool> {
    if !may_restart(members, out)? {
        return Ok(false);
    }
    let mut serving = Vec::new();
    let mut idle = Vec::new();
    for member in members {
        match member.query() {
            ServerState::Serves(_) => serving.push(member),
            // It may be serving.
            ServerState::Unknown(_) => {}
            _ if member.runs() => idle.push((member, "restart")),
            _ => idle.push((member, "start")),
        }
    }
    // While one server is down, stopping another could lose the quorum.
    if serving.len() < members.len()
        && (!launch(&idle, options, timeout, out)?
            || wait_until_serving(members, timeout.deadline(), out)?.is_none())
    {
        return Ok(false);
    }
    for member in leader_last(serving) {
        let began = Instant::now();
        if !launch(&[(member, "restart")], options, timeout, out)? {
            return Ok(false);
        }
        let Some(leader) = wait_until_serving(members, timeout.deadline(), out)? else {
            return Ok(false);
        };
        let took = began.elapsed().as_secs_f64();
        writeln!(
            out,
            "    synced after {took:.2} s; server {leader} is the leader"
        )?;
    }
    Ok(true)
}

impl TimeoutArgs {
    fn deadline(&self) -> Instant {
        Instant::now() + self.wait
    }

    /// Returns the option for a server's own command.
    fn option(&self) -> String {
        format!("--wait={}", self.wait.as_secs_f64())
    }
}
