//! Queries of the other ensemble members, for the console. Their admin ports are usually private,
//! so each is sent four-letter words on its client port. Every server allows `srvr`; other words
//! depend on its whitelist. For a member without a client port, only liveness is known.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::admin::json::{Json, object};
use crate::admin::{clients, srvr};
use crate::membership::{Member, ServerId};
use crate::pipeline::Service;
use crate::runtime::quorum::resolver;
use crate::runtime::word_client::WordQuery;

/// The timeout for `srvr`, and for words whose response grows with the load.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Among more connections a probe does not matter, and listing them would be expensive.
const MAX_LISTED_CONNECTIONS: usize = 1000;
/// The size limit for a response.
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// Another member of the ensemble.
struct Peer {
    sid: ServerId,
    member: Member,
    /// The address of this server's client port.
    own: Option<SocketAddr>,
}

fn peers(service: &Service) -> Vec<Peer> {
    let Some(roster) = service.roster() else {
        return Vec::new();
    };
    let me = roster.me();
    let own = service.ports.plain_address();
    let members = roster.committed().members.servers.into_iter();
    let others = members.filter(|(sid, _)| *sid != me);
    others
        .map(|(sid, member)| Peer { sid, member, own })
        .collect()
}

/// Returns the status of all other members.
pub(super) async fn ask(service: &Service) -> Json {
    let asked = peers(service).into_iter();
    let asked = asked.map(|peer| async move { (peer.sid, describe(&peer).await) });
    let mut answers = asked.collect::<JoinSet<_>>().join_all().await;
    answers.sort_by_key(|(sid, _)| *sid);
    Json::list(answers.into_iter().map(|(_, answer)| answer))
}

/// Sends a word to all other members concurrently. Returns each response, or why there is none.
pub(super) async fn query_all(
    service: &Service,
    word: &'static str,
) -> Vec<(ServerId, Result<String, String>)> {
    let asked = peers(service).into_iter();
    let asked = asked.map(|peer| async move { (peer.sid, query(&peer, word).await) });
    let mut answers = asked.collect::<JoinSet<_>>().join_all().await;
    answers.sort_by_key(|(sid, _)| *sid);
    answers
}

/// Sends a word and its argument to one member. Returns the response, or why there is none.
pub(super) async fn query_one(
    service: &Service,
    sid: ServerId,
    request: &str,
) -> Result<String, String> {
    let peer = peers(service).into_iter().find(|peer| peer.sid == sid);
    query(&peer.ok_or("it is no longer a member")?, request).await
}

async fn query(peer: &Peer, request: &str) -> Result<String, String> {
    let word = request.split(' ').next().unwrap_or_default();
    let response = timeout(QUERY_TIMEOUT, exchange(peer, request)).await;
    let response = response.map_err(|_| "it does not respond")?;
    let response = response.map_err(|error| format!("it is unreachable: {error}"))?;
    let response = response.ok_or("it has no plaintext client port that this server can reach")?;
    let first_line = response.lines().next().unwrap_or_default();
    if response.is_empty() {
        Err(format!("it does not support the word {word}"))
    } else if first_line.ends_with("not in the whitelist.") {
        Err(format!("add {word} to its 4lw.commands.whitelist"))
    } else if srvr::is_refusal(first_line) {
        Err("it is not serving requests".to_owned())
    } else {
        Ok(response)
    }
}

/// Returns a member's status, or the reason why it is unavailable.
async fn describe(peer: &Peer) -> Json {
    let sid = peer.sid;
    let response = match timeout(STATUS_TIMEOUT, query_srvr(peer)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => return object! { "id": sid.0, "runs": false, "why": error.to_string() },
        Err(_) => return object! { "id": sid.0, "runs": false, "why": "no response" },
    };
    let field = |name| srvr::field(&response, name);
    let version = srvr::version(&response).map(|version| match version.split_once("-quorate-") {
        Some((_, own)) => own.to_owned(),
        None => format!(
            "ZooKeeper {}",
            version.split('-').next().unwrap_or_default()
        ),
    });
    let connections = client_count(peer, &response).await;
    object! {
        "id": sid.0,
        "runs": true,
        "mode": srvr::mode(&response).or_else(|| srvr::is_refusal(&response).then_some("looking")),
        "version": version,
        "zxid": field("Zxid:"),
        "connections": connections,
        "latency": field("Latency min/avg/max:"),
    }
}

/// Returns the number of a member's clients. Its response to `srvr` also counts that query, and any
/// other four-letter word in progress. Only `cons` tells those from clients.
async fn client_count(peer: &Peer, response: &str) -> Option<usize> {
    let all: usize = srvr::field(response, "Connections:")?.parse().ok()?;
    let others = all.saturating_sub(1);
    if (1..=MAX_LISTED_CONNECTIONS).contains(&others)
        && let Ok(listing) = query(peer, "cons").await
    {
        return Some(clients::count(&listing));
    }
    Some(others)
}

/// Returns a member's `srvr` response; empty if it is running but has no plaintext client port.
async fn query_srvr(peer: &Peer) -> io::Result<String> {
    if let Some(response) = exchange(peer, "srvr").await? {
        return Ok(response);
    }
    let address = peer.member.addresses.first();
    let address = address.ok_or(io::ErrorKind::NotFound)?;
    resolver::connect(&address.host, address.election_port, QUERY_TIMEOUT).await?;
    Ok(String::new())
}

/// Returns a member's response, or `None` if it has no plaintext client port for this server.
async fn exchange(peer: &Peer, request: &str) -> io::Result<Option<String>> {
    let Peer { member, own, .. } = peer;
    let address = member.addresses.first().ok_or(io::ErrorKind::NotFound)?;
    let Some(client) = member.client.as_ref().filter(|client| client.port != 0) else {
        return Ok(None);
    };
    // A server entry may specify only the client port.
    let host = match client.host.as_str() {
        "" | "0.0.0.0" | "::" => &address.host,
        host => host,
    };
    let stream = resolver::connect(host, client.port, QUERY_TIMEOUT).await?;
    // Another member's `127.0.0.1:2181` reaches this server's own client port, whose response
    // would be shown as that member's.
    if Some(stream.peer_addr()?) == *own {
        return Ok(None);
    }
    let query = WordQuery {
        max_response_bytes: MAX_RESPONSE_BYTES,
        ..WordQuery::new(request)
    };
    query.send(stream.into()).await.map(Some)
}
