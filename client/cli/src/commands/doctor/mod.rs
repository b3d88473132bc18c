//! `doctor`: probes an ensemble from a client's position, and reports problems with their remedies.

mod config_acl;
mod consistency;
mod directories;
mod findings;
mod health;
mod inspect;
mod kerberos;
mod quorum;
mod weights;

use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Client, EnsembleMember};
use tokio::time::{sleep, timeout};

use crate::commands::members::{self, Known};
use crate::connect::probe::Prober;
use crate::connect::sample::Sample;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use findings::{Findings, report};
use inspect::{Inspection, PAUSE, inspect, leader_metric};
use weights::Groups;

pub(super) async fn doctor(shell: &mut Shell) -> Result<CommandOutput, Failure> {
    let prober = Prober::with_tls(shell.settings.tls.as_ref())?;
    let Known {
        mut servers,
        without_address,
        voters,
        config,
        unknown,
    } = members::servers(shell, &prober).await?;
    let mut findings = Findings::default();
    let is_outside = quorum::skip_private_names(&mut servers, &mut findings).await;
    let hidden = async |member: EnsembleMember| (members::check_running(&member).await, member);
    let hidden = join_all(without_address.into_iter().map(hidden)).await;
    let first = join_all(
        servers
            .iter()
            .map(|server| Sample::take(&prober, &server.address)),
    )
    .await;
    sleep(PAUSE).await;
    let looks = servers.into_iter().zip(first);
    let looks = looks.map(|(server, first)| inspect(shell, &prober, server, first));
    let seen = join_all(looks).await;

    let groups = Groups::parse(&config);
    quorum::outage(unknown, groups.is_some(), &hidden, &seen, &mut findings);
    quorum::unprobed(&hidden, shell.settings.tls.is_some(), &mut findings);
    let voters = leader_metric(&seen, "quorum_size").or(voters);
    quorum::fault_tolerance(voters, groups.is_some(), &hidden, &seen, &mut findings);
    if let Some(groups) = groups.filter(|_| !is_outside) {
        let down = quorum::unreachable_ids(&EnsembleMember::all_in(&config), &hidden, &seen);
        let has_leader = seen
            .iter()
            .any(|one| one.is("leader") || one.is("follower"));
        groups.check(&down, has_leader, &mut findings);
    }
    consistency::data(voters, &seen, &mut findings);
    for check in [
        quorum::availability,
        quorum::roles,
        quorum::lag,
        consistency::replaced_data,
        consistency::foreign_servers,
        consistency::server_lines,
        consistency::clocks,
        consistency::versions,
        consistency::settings,
        health::certificates,
        health::load,
        health::memory,
        health::disks,
        health::failures,
        health::metrics_ports,
        health::skipped_checks,
    ] {
        check(&seen, &mut findings);
    }
    check_znodes(shell, &seen, &mut findings).await;
    kerberos::logins(shell, &seen, &mut findings).await;
    report(&seen, findings)
}

/// Runs the checks that read znodes.
async fn check_znodes(shell: &Shell, seen: &[Inspection], findings: &mut Findings) {
    let serving = Vec::from_iter(seen.iter().filter(|one| one.sample().is_some()));
    // Servers can differ in this ACL: each has added the znode to data from ZooKeeper 3.4 on its own.
    let acls = serving
        .iter()
        .map(|server| in_session(shell, server, config_acl::read));
    let acls = join_all(acls).await.into_iter().map(Option::flatten);
    let acls = serving
        .iter()
        .zip(acls)
        .filter_map(|(server, acl)| Some((*server, acl?)));
    config_acl::check(&Vec::from_iter(acls), findings);
    if let Some(server) = serving.first() {
        let search = async |client: &Client| directories::oversized(client, findings).await;
        in_session(shell, server, search).await;
    }
}

/// Runs `read` in a session on one server, without a chroot. Returns `None` after a timeout.
async fn in_session<T>(
    shell: &Shell,
    server: &Inspection,
    read: impl AsyncFnOnce(&Client) -> T,
) -> Option<T> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    // Other checks report why a server rejects sessions.
    let client = shell.probe_builder().connect(server.name()).await.ok()?;
    let result = timeout(TIMEOUT, read(&client)).await;
    let _ = timeout(TIMEOUT, client.close()).await;
    result.ok()
}
