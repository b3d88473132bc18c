//! The servers that `top` shows: each once, whatever its addresses.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::EnsembleMember;
use tokio::time::timeout;

use crate::commands::members::{self, Server, resolve};
use crate::connect::probe::{Prober, WordResponse};
use crate::output::result::Failure;
use crate::shell::Shell;

/// How long a server may take to describe itself. An unresponsive one must not delay the first screen.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the known servers. Of several addresses of one server, it keeps the first.
pub(super) async fn distinct(shell: &Shell, prober: &Prober) -> Result<Vec<Server>, Failure> {
    let known = members::servers(shell, prober).await?;
    let members = EnsembleMember::all_in(&known.config);
    let has_unidentified = known.servers.iter().any(|server| server.id.is_none());
    let may_repeat = known.servers.len() > 1 && !members.is_empty() && has_unidentified;
    let identify = async |mut server: Server| {
        let mut settings = None;
        if may_repeat
            && let asked = describe(shell, prober, &server.address, &members)
            && let Ok(Some((id, text))) = timeout(DESCRIPTION_TIMEOUT, asked).await
        {
            server.id = server.id.or(Some(id));
            settings = Some(text);
        }
        Identified {
            addresses: resolve(&server.address).await,
            settings,
            server,
        }
    };
    let mut kept: Vec<Identified> = Vec::new();
    for one in join_all(known.servers.into_iter().map(identify)).await {
        if !kept.iter().any(|other| one.is_same(other)) {
            kept.push(one);
        }
    }
    Ok(kept.into_iter().map(|it| it.server).collect())
}

struct Identified {
    server: Server,
    addresses: Vec<SocketAddr>,
    /// What the server reports of its settings, which tells it from another ensemble's with its id.
    settings: Option<String>,
}

impl Identified {
    fn is_same(&self, other: &Identified) -> bool {
        let settings = self.settings.as_ref().zip(other.settings.as_ref());
        match (self.server.id, other.server.id) {
            (Some(id), Some(other)) => {
                id == other && settings.is_none_or(|(one, other)| one == other)
            }
            _ => self.addresses.iter().any(|it| other.addresses.contains(it)),
        }
    }
}

/// Returns the id and some settings of the member at `address`.
async fn describe(
    shell: &Shell,
    prober: &Prober,
    address: &str,
    members: &[EnsembleMember],
) -> Option<(i64, String)> {
    let mut ids = members.iter().map(|member| member.id);
    match prober.query(address, "conf").await.ok()? {
        WordResponse::Text(conf) => {
            let id = conf.lines().find_map(|it| it.strip_prefix("serverId="))?;
            let reported: i64 = id.parse().ok()?;
            // The other lines include sizes of directories, which change between two requests.
            let lines = conf.lines().filter(|it| it.starts_with("server."));
            Some((ids.find(|id| *id == reported)?, lines.collect()))
        }
        WordResponse::NotAllowed => {
            let client = shell.probe_builder().connect(address).await.ok()?;
            let session = client.session();
            let config = client.get_config().await;
            let _ = client.close().await;
            // The top byte of a session id is the lowest byte of its server's id.
            let [byte, ..] = session?.id().0.to_be_bytes();
            let mut matching = ids.filter(|id| id & 0xff == i64::from(byte));
            let id = matching.next().filter(|_| matching.next().is_none())?;
            Some((id, format!("{:?}", config.ok())))
        }
        WordResponse::NotServing(_) | WordResponse::NeedsCertificate => None,
    }
}
