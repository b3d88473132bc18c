//! The servers that `top` shows: each once, whatever its addresses.

use std::net::SocketAddr;

use futures::future::join_all;
use quorate_client::EnsembleMember;
use tokio::time::timeout;

use crate::commands::members::{self, Server, resolve};
use crate::connect::probe::{Prober, TIMEOUT, WordResponse};
use crate::output::result::Failure;
use crate::shell::Shell;

/// Returns the known servers. Of several addresses of one server, it keeps the first.
pub(super) async fn distinct(shell: &Shell, prober: &Prober) -> Result<Vec<Server>, Failure> {
    let known = members::servers(shell, prober).await?;
    let members = EnsembleMember::all_in(&known.config);
    let may_repeat = known.servers.len() > 1 && !members.is_empty();
    let identify = async |mut server: Server| {
        if may_repeat && server.id.is_none() {
            server.id = reported_id(shell, prober, &server.address, &members).await;
        }
        (resolve(&server.address).await, server)
    };
    let mut kept: Vec<(Vec<SocketAddr>, Server)> = Vec::new();
    for (addresses, server) in join_all(known.servers.into_iter().map(identify)).await {
        let is_repeated = kept
            .iter()
            .any(|(known, other)| match (server.id, other.id) {
                (Some(id), Some(other)) => id == other,
                _ => known.iter().any(|known| addresses.contains(known)),
            });
        if !is_repeated {
            kept.push((addresses, server));
        }
    }
    Ok(kept.into_iter().map(|(_, server)| server).collect())
}

/// Returns the id of the member at `address`, if it responds.
async fn reported_id(
    shell: &Shell,
    prober: &Prober,
    address: &str,
    members: &[EnsembleMember],
) -> Option<i64> {
    let mut ids = members.iter().map(|member| member.id);
    match prober.query(address, "conf").await.ok()? {
        WordResponse::Text(conf) => {
            let id = conf.lines().find_map(|it| it.strip_prefix("serverId="))?;
            let reported: i64 = id.parse().ok()?;
            ids.find(|id| *id == reported)
        }
        WordResponse::NotAllowed => {
            // The top byte of a session id is the lowest byte of its server's id.
            let client = shell.probe_builder().connect(address).await.ok()?;
            let session = client.session();
            let _ = timeout(TIMEOUT, client.close()).await;
            let [byte, ..] = session?.id().0.to_be_bytes();
            let mut matching = ids.filter(|id| id & 0xff == i64::from(byte));
            matching.next().filter(|_| matching.next().is_none())
        }
        WordResponse::NotServing(_) | WordResponse::NeedsCertificate => None,
    }
}
