//! Sessions for the console, with their connections to any member.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::{Id, SessionId};

use super::natural::Natural;
use super::page::{PAGE_ROWS, first};
use crate::admin::connections::operation;
use crate::admin::json::{Json, object};
use crate::admin::recipes::Holdings;
use crate::admin::session_watches;
use crate::membership::ServerId;
use crate::pipeline::Service;
use crate::tree::{Node, Tree};

/// The connection of a session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) server: ServerId,
    pub(crate) address: String,
    /// In milliseconds since the Unix epoch.
    since: i64,
    received: u64,
    last_operation: String,
}

impl Client {
    /// Parses a line of the word `cons`. Returns `None` for a connection without a session.
    fn parse(server: ServerId, line: &str) -> Option<(SessionId, Client)> {
        let (head, fields) = line.split_once('(')?;
        let field = |name: &str| {
            let mut fields = fields.split([',', ')']);
            fields.find_map(|field| field.strip_prefix(name))
        };
        let (address, _) = head.trim_start_matches([' ', '/']).rsplit_once('[')?;
        let client = Client {
            server,
            address: address.to_owned(),
            since: field("est=")?.parse().ok()?,
            received: field("recved=")?.parse().ok()?,
            last_operation: field("lop=")?.to_owned(),
        };
        Some((SessionId::parse(field("sid=")?)?, client))
    }
}

/// The connections of all members that could be queried.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    by_session: HashMap<SessionId, Client>,
    /// The members that could not be queried, with the reasons.
    unavailable: Vec<(ServerId, String)>,
}

impl Clients {
    /// Combines this server's connections with the other members' responses to `cons`.
    pub(crate) fn new(service: &Service, others: Vec<(ServerId, Result<String, String>)>) -> Self {
        let mut clients = Clients::default();
        for connection in service.connections.all() {
            let Some(session) = connection.session_id() else {
                continue;
            };
            let last = operation(connection.stats.last_op.load(Relaxed));
            let client = Client {
                server: service.config.server_id(),
                address: connection.address().to_string(),
                since: connection.established,
                received: connection.stats.received.load(Relaxed),
                last_operation: last.to_owned(),
            };
            clients.add(session, client);
        }
        for (server, response) in others {
            match response {
                Ok(text) => {
                    let parsed = text.lines().filter_map(|line| Client::parse(server, line));
                    parsed.for_each(|(session, client)| clients.add(session, client));
                }
                Err(why) => clients.unavailable.push((server, why)),
            }
        }
        clients
    }

    /// Keeps the newest connection, because a server may not have noticed that a client has left.
    fn add(&mut self, session: SessionId, client: Client) {
        let known = self.get(session);
        if known.is_none_or(|known| known.since < client.since) {
            self.by_session.insert(session, client);
        }
    }

    pub(crate) fn get(&self, session: SessionId) -> Option<&Client> {
        self.by_session.get(&session)
    }

    fn unavailable(&self) -> Json {
        let members = self.unavailable.iter();
        Json::list(members.map(|(server, why)| object! { "id": server.0, "why": why.as_str() }))
    }
}

/// Returns a page of sessions with ids greater than `after`, sorted by id.
pub(crate) fn page(
    service: &Service,
    ids: &[Id<'static>],
    clients: &Clients,
    after: Option<SessionId>,
) -> Json {
    let tree = service.tree();
    let all = tree.sessions().map(|(id, _)| id);
    let later = all.filter(|id| after.is_none_or(|after| *id > after));
    let page = first(later, PAGE_ROWS + 1);
    let total = tree.sessions().len();
    let shown = page.iter().take(PAGE_ROWS);
    let rows: Vec<_> = shown
        .map(|&id| (id, describe(&tree, clients, id)))
        .collect();
    drop(tree);
    let mut holdings = Holdings::new(service, ids);
    let rows = rows.into_iter().map(|(id, row)| row.and(holdings.of(id)));
    object! {
        "total": total,
        "sessions": Json::list(rows),
        "more": page.len() > PAGE_ROWS,
        "unavailable": clients.unavailable(),
    }
}

/// Returns a session with a page of its ephemeral znodes after `after`, sorted by path. Returns
/// `None` if the session does not exist.
pub(crate) fn details(
    service: &Service,
    ids: &[Id<'static>],
    clients: &Clients,
    id: SessionId,
    after: Option<&str>,
) -> Option<Json> {
    let tree = service.tree();
    // A local session is known only by its connection.
    if tree.session_timeout(id).is_none() && clients.get(id).is_none() {
        return None;
    }
    let paths = tree.ephemerals(id).map(Node::path).map(Natural);
    let later = paths.filter(|path| after.is_none_or(|after| *path > Natural(after)));
    let page = first(later, PAGE_ROWS + 1);
    let has_more = page.len() > PAGE_ROWS;
    let details = describe(&tree, clients, id).and(object! {
        "paths": Json::list(page.into_iter().take(PAGE_ROWS).map(|path| path.0)),
        "more": has_more,
        "unavailable": clients.unavailable(),
    });
    drop(tree);
    Some(details.and(Holdings::new(service, ids).of(id)))
}

fn describe(tree: &Tree, clients: &Clients, id: SessionId) -> Json {
    let client = clients.get(id);
    object! {
        "id": format!("{id:#x}"),
        "timeout": tree.session_timeout(id),
        "ephemerals": tree.ephemerals(id).count(),
        "server": client.map(|client| client.server.0),
        "client": client.map(|client| client.address.as_str()),
        "since": client.map(|client| client.since),
        "received": client.map(|client| client.received),
        "last": client.map(|client| client.last_operation.as_str()),
    }
}

/// Converts a response to the word `wchl`, or the reason why there is none.
pub(crate) fn watches(response: Result<String, String>) -> Json {
    let parsed = response.and_then(|text| {
        let mut lines = text.lines();
        let total = lines.next().unwrap_or_default();
        let total = total.strip_prefix(session_watches::TOTAL);
        let total = total.and_then(|total| total.parse::<u64>().ok());
        let total = total.ok_or("its response is invalid")?;
        let rows = lines.filter_map(|line| line.split_once('\t'));
        let rows = rows.map(|(kind, path)| object! { "kind": kind, "path": path });
        Ok(object! { "total": total, "watches": Json::list(rows) })
    });
    parsed.unwrap_or_else(|why| object! { "why": why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cons_line_is_parsed_only_if_it_has_a_session() {
        let line = " /[::1]:40112[1](queued=0,recved=9,sent=9,sid=0xff00000000000003,lop=GETD,\
                    est=1893456000123,to=30000)";
        let client = Client {
            server: ServerId(2),
            address: "[::1]:40112".to_owned(),
            since: 1_893_456_000_123,
            received: 9,
            last_operation: "GETD".to_owned(),
        };
        let session = SessionId(0xff00_0000_0000_0003_u64.cast_signed());
        assert_eq!(Client::parse(ServerId(2), line), Some((session, client)));
        for line in [" /10.0.0.7:1[0](queued=0,recved=1,sent=0)", "", "[("] {
            assert_eq!(Client::parse(ServerId(2), line), None, "{line}");
        }
    }
}
