//! Data for the web console: the ensemble, sessions and znodes. Numbers too large for JavaScript
//! are sent as strings. [`recipes`](super::recipes) detects which recipes the znodes belong to.

mod health;
mod page;
mod search;
pub(crate) mod sessions;
mod znodes;

use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::{Id, Zxid};

pub(crate) use self::health::health;
pub(crate) use self::search::search;
pub(crate) use self::znodes::{branch, znode};
use super::four_letter_words;
use super::json::{Json, object};
use crate::membership::{PeerType, ServerId};
use crate::pipeline::{Mode, Service};

/// Returns the state of this server, and its view of the other members.
pub(crate) fn ensemble(service: &Service) -> Json {
    let tree = service.tree();
    let zxid = tree.last_zxid();
    let znodes = tree.len();
    let bytes = tree.size();
    let sessions = tree.sessions().len();
    let ephemerals = tree.ephemeral_count();
    drop(tree);
    // A new leader's epoch has no transaction until the first write.
    let position = zxid.max(service.database.base_zxid());
    let has_role = !matches!(service.mode(), Mode::Paused(_));
    let stats = &service.telemetry.stats;
    let server = object! {
        "id": service.config.server_id().0,
        "mode": four_letter_words::mode_name(service),
        "version": env!("CARGO_PKG_VERSION"),
        "epoch": position.epoch(),
        "zxid": format!("{zxid:#x}"),
        "uptime": service.now(),
        "serving": has_role.then(|| service.status.mode_age()),
        "znodes": znodes,
        "bytes": bytes,
        "ephemerals": ephemerals,
        "sessions": sessions,
        "connections": service.connections.client_count(),
        "watches": service.watches.lock().total(),
        "outstanding": stats.outstanding.load(Relaxed),
        "latency": stats.latency.average(),
    };
    object! { "server": server, "members": members(service, position) }
}

/// Returns how current this server's tree is. `is_confirmed` means that a `sync` has just completed.
pub(crate) fn status(service: &Service, ids: &[Id<'static>], is_confirmed: bool) -> Json {
    let is_leaderless = matches!(service.mode(), Mode::Paused(_));
    // The page cannot see which certificate the browser has sent.
    let certificate = ids.iter().find(|id| id.scheme == "x509");
    object! {
        "certificate": certificate.map(|id| &*id.id),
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
