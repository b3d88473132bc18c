//! Data for the web console: the ensemble, sessions and znodes. Numbers too large for JavaScript
//! are sent as strings. [`recipes`](super::recipes) detects which recipes the znodes belong to.

mod health;
mod page;
mod search;
pub(crate) mod sessions;

use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::{Id, SessionId, Zxid, path};

pub(crate) use self::health::health;
use self::page::{PAGE_ROWS, first};
pub(crate) use self::search::search;
use super::four_letter_words;
use super::json::{Json, object};
use super::natural::Natural;
use super::visibility::may_read;
use crate::membership::{PeerType, ServerId};
use crate::pipeline::{Mode, Service};
use crate::tree::{Node, Tree, masked};

/// The maximum number of children listed in a branch of the tree.
const MAX_BRANCH_ROWS: usize = 1000;
/// The maximum number of data bytes shown for a znode.
const MAX_SHOWN_BYTES: usize = 64 << 10;

/// Returns the state of this server, and its view of the other members.
pub(crate) fn ensemble(service: &Service) -> Json {
    let tree = service.tree();
    let zxid = tree.last_zxid();
    let znodes = tree.len();
    let bytes = tree.size();
    let sessions = tree.sessions().len();
    let ephemerals = tree.ephemeral_count();
    drop(tree);
    let stats = &service.telemetry.stats;
    let server = object! {
        "id": service.config.server_id().0,
        "mode": four_letter_words::mode_name(service),
        "version": env!("CARGO_PKG_VERSION"),
        "epoch": zxid.epoch(),
        "zxid": format!("{zxid:#x}"),
        "uptime": service.now(),
        "znodes": znodes,
        "bytes": bytes,
        "ephemerals": ephemerals,
        "sessions": sessions,
        "connections": service.connections.len(),
        "watches": service.watches.lock().total(),
        "outstanding": stats.outstanding.load(Relaxed),
        "latency": stats.latency.average(),
    };
    object! { "server": server, "members": members(service, zxid) }
}

/// Returns how current this server's tree is. `is_confirmed` means that a `sync` has just completed.
pub(crate) fn status(service: &Service, is_confirmed: bool) -> Json {
    let is_leaderless = matches!(service.mode(), Mode::Paused(_));
    object! {
        "id": service.config.server_id().0,
        "confirmed": is_confirmed,
        "leaderless": is_leaderless.then(|| service.status.mode_age()),
    }
}

fn members(service: &Service, zxid: Zxid) -> Json {
    let Some(roster) = service.roster() else {
        return Json::list::<Json>([]);
    };
    let leader = service.quorum.leader();
    let learners = service.quorum.learners();
    let leads = service.mode() == Mode::Leading;
    let own_state = service.mode().to_string();
    let state = |sid: ServerId| {
        if Some(sid) == leader {
            return ("leader", Some(0));
        }
        let learner = learners.iter().find(|learner| learner.sid == sid);
        match learner {
            Some(learner) => {
                let behind = if learner.zxid.epoch() == zxid.epoch() {
                    (zxid.0 - learner.zxid.0).max(0)
                } else {
                    i64::from(zxid.counter())
                };
                let state = if learner.observer {
                    "observer"
                } else {
                    "follower"
                };
                (state, Some(behind))
            }
            None if sid == roster.me() => (own_state.as_str(), None),
            None if leads => ("not connected", None),
            // Only the leader knows the state of the other members.
            None => ("unknown", None),
        }
    };
    let members = roster.committed().members.servers;
    Json::list(members.into_iter().map(|(sid, member)| {
        let (state, behind) = state(sid);
        object! {
            "id": sid.0,
            "me": sid == roster.me(),
            "address": member.addresses.first().map(|at| format!("{}:{}", at.host, at.quorum_port)),
            "votes": member.role == PeerType::Participant,
            "state": state,
            "behind": behind,
        }
    }))
}

/// Returns the parts of a znode that these identities may read, with a page of its children after
/// `after`, sorted by name. Returns `None` if the znode does not exist.
pub(crate) fn znode(
    service: &Service,
    ids: &[Id<'static>],
    path: &str,
    after: Option<&str>,
) -> Option<Json> {
    let tree = service.tree();
    let node = tree.get(path)?;
    let stat = node.stat();
    let acl = tree.acl(node);
    let readable = may_read(service, &tree, node, ids);
    let data = node.data().unwrap_or_default();
    let shown = &data[..data.len().min(MAX_SHOWN_BYTES)];
    let text = match str::from_utf8(shown) {
        // Truncation may have split the last character, which does not make the data binary.
        Err(error) if error.error_len().is_none() && shown.len() < data.len() => {
            str::from_utf8(&shown[..error.valid_up_to()])
        }
        text => text,
    };
    // A browser does not show control characters, so an edit could damage such data unnoticed.
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    let text = text.ok().filter(|text| !text.contains(is_binary));
    let in_hex = || shown.iter().map(|byte| format!("{byte:02x} ")).collect();
    // Never expose password hashes.
    let acl = masked(acl.entries());
    let stat_shown = object! {
        "version": stat.version,
        "created": stat.ctime,
        "modified": stat.mtime,
        "czxid": format!("{:#x}", Zxid(stat.czxid)),
        "mzxid": format!("{:#x}", Zxid(stat.mzxid)),
        "owner": (stat.ephemeral_owner != 0)
            .then(|| format!("{:#x}", SessionId(stat.ephemeral_owner))),
    };
    let own = object! {
        "path": node.path(),
        "data": readable.then(|| text.map_or_else(in_hex, str::to_owned)),
        "binary": text.is_none(),
        "bytes": data.len(),
        "cut": shown.len() < data.len(),
        "acl": Json::list(acl.iter().map(ToString::to_string)),
        "stat": stat_shown,
    };
    Some(own.and(children(&tree, node, readable, after, PAGE_ROWS)))
}

/// Returns the first `count` children of a znode, or `None` if it does not exist.
pub(crate) fn branch(
    service: &Service,
    ids: &[Id<'static>],
    path: &str,
    count: Option<usize>,
) -> Option<Json> {
    let tree = service.tree();
    let node = tree.get(path)?;
    let readable = may_read(service, &tree, node, ids);
    let count = count.unwrap_or(PAGE_ROWS).min(MAX_BRANCH_ROWS);
    Some(children(&tree, node, readable, None, count))
}

/// Returns up to `count` children after `after`, sorted by name; none unless `readable`.
fn children(tree: &Tree, node: &Node, readable: bool, after: Option<&str>, count: usize) -> Json {
    let all = tree.children(node).take_while(|_| readable);
    let names = all.map(|child| (Natural(path::name(child.path())), child.path()));
    let later = names.filter(|(name, _)| after.is_none_or(|after| *name > Natural(after)));
    let page = first(later, count + 1);
    let rows = page.iter().take(count).filter_map(|(name, path)| {
        let child = tree.get(path)?;
        Some(object! {
            "name": name.0,
            "children": child.child_count(),
            "bytes": child.data().map_or(0, <[u8]>::len),
            "ephemeral": Tree::is_ephemeral(child),
        })
    });
    object! {
        "readable": readable,
        "total": node.child_count(),
        "children": Json::list(rows),
        "more": page.len() > count,
    }
}
