//! The connections of sessions to any member.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::SessionId;

use super::connections::operation;
use super::json::{Json, object};
use crate::membership::ServerId;
use crate::pipeline::Service;

/// The connection of a session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) server: ServerId,
    pub(crate) address: String,
    /// In milliseconds since the Unix epoch.
    pub(super) since: i64,
    pub(super) received: u64,
    pub(super) last_operation: String,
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

    pub(super) fn unavailable(&self) -> Json {
        let members = self.unavailable.iter();
        Json::list(members.map(|(server, why)| object! { "id": server.0, "why": why.as_str() }))
    }
}

/// Returns the number of connections with a session in a response to `cons`.
pub(crate) fn count(listing: &str) -> usize {
    let has_session = |line: &&str| line.contains(",sid=");
    listing.lines().filter(has_session).count()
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
