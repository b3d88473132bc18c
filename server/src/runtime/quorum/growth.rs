//! Finds a voter that still runs standalone, as while one server is scaled to three. That server has
//! the data but no election port, so only its client port shows that the ensemble is not new
//! (spec: election, section 5.1).

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Zxid;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::admin::srvr;
use crate::config::Config;
use crate::error::ServerError;
use crate::membership::{HostPort, Member, is_wildcard};
use crate::runtime::quorum::resolver;
use crate::runtime::startup::run_blocking;
use crate::runtime::word_client::{TlsQuery, WordQuery};
use crate::storage::Storage;

/// A voter that has not responded by then counts as absent.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// Returns whether this server is a member without data, and another voter runs standalone.
pub(crate) async fn has_standalone_voter(config: &Config) -> Result<bool, ServerError> {
    // With `unanimousBootstrap`, the server waits for that voter anyway.
    let Some(ensemble) = config
        .ensemble
        .as_ref()
        .filter(|_| !config.unanimous_bootstrap)
    else {
        return Ok(false);
    };
    let storage = Storage::new(config.storage_options());
    let epochs = run_blocking(move || Ok(storage.inspect_epochs(Zxid(0)))).await?;
    if !epochs.is_ok_and(|it| it.current == 0) {
        return Ok(false);
    }
    let mut queries = JoinSet::new();
    let voters = ensemble.members.voters();
    for (sid, voter) in voters.filter(|(sid, _)| *sid != ensemble.my_id) {
        for port in ClientPort::all_of(voter, config) {
            queries.spawn(async move {
                let response = timeout(TIME_LIMIT, port.ask_srvr()).await.ok()??;
                (srvr::mode(&response)? == "standalone").then_some(sid)
            });
        }
    }
    let found = queries.join_all().await.into_iter().flatten().next();
    if let Some(sid) = found {
        tracing::warn!(
            "server {sid} runs standalone and may have data, so the first election waits for all \
             voters; restart it with the same server lines"
        );
    }
    Ok(found.is_some())
}

/// An address at which a voter may serve clients.
struct ClientPort {
    address: HostPort,
    /// The settings with this server's certificates, if the port needs TLS.
    tls: Option<Arc<Config>>,
}

impl ClientPort {
    /// Returns the ports in a voter's line, or else those of this server: servers on different hosts
    /// usually have the same ones.
    fn all_of(voter: &Member, config: &Config) -> impl Iterator<Item = ClientPort> {
        let plain = client_address(voter, voter.client.as_ref(), config.client_port);
        let secure = client_address(
            voter,
            voter.secure_client.as_ref(),
            config.secure_client_port,
        );
        let plain = plain.map(|address| ClientPort { address, tls: None });
        let secure = secure.map(|address| ClientPort {
            address,
            tls: Some(Arc::new(config.clone())),
        });
        plain.into_iter().chain(secure)
    }

    /// Returns the response to `srvr`, if there is one.
    async fn ask_srvr(self) -> Option<String> {
        let HostPort { host, port, .. } = &self.address;
        let stream = resolver::connect(host, *port, TIME_LIMIT).await.ok()?;
        let Some(config) = self.tls else {
            return WordQuery::new("srvr").send(stream.into()).await.ok();
        };
        let query = run_blocking(move || Ok(TlsQuery::new(&config))).await;
        query.ok()?.ok()?.send(stream, "srvr").await.ok()
    }
}

/// Returns the address of a voter's client port, from its `listed` entry or this server's `own` port.
fn client_address(voter: &Member, listed: Option<&HostPort>, own: Option<u16>) -> Option<HostPort> {
    match listed {
        Some(listed) if !is_wildcard(&listed.host) => Some(listed.clone()),
        _ => {
            let port = listed.map(|it| it.port).or(own)?;
            Some(HostPort::new(&voter.addresses.first()?.host, port))
        }
    }
}
