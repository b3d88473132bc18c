//! Sessions for the console, with their connections to any member.

use quorate_proto::{Id, SessionId};

use super::page::{PAGE_ROWS, first};
use crate::admin::clients::Clients;
use crate::admin::json::{Json, object};
use crate::admin::natural::Natural;
use crate::admin::recipes::Holdings;
use crate::admin::session_watches;
use crate::admin::visibility::{first_hidden_name, may_inspect};
use crate::pipeline::Service;
use crate::tree::{Node, Tree};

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

/// Returns a session with a page of its visible ephemeral znodes after `after`, sorted by path.
/// Returns `None` if the session does not exist.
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
    // The owner of a znode is part of its stat.
    let owned = tree.ephemerals(id);
    let owned = owned.filter(|node| may_inspect(service, &tree, node, ids));
    let paths = owned.map(Node::path).map(Natural);
    let later = paths.filter(|path| after.is_none_or(|after| *path > Natural(after)));
    let visible = later.filter(|path| first_hidden_name(service, &tree, ids, path.0).is_none());
    let page = first(visible, PAGE_ROWS + 1);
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
