//! Describes an execution: each move, and below it the servers that it has changed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use zab::{Entry, Packet};

use crate::disk::first_client_write;
use crate::moves::{self, Move};
use crate::network::{Channel, Sid, Traffic};
use crate::server::Event;
use crate::world::{Context, World};

/// Replays `path`, which has the index of each move among the enabled ones.
pub(crate) fn describe(mut world: World, path: &[usize], cx: &mut Context) -> String {
    let servers = |world: &World, cx: &Context| Sid::ALL.map(|sid| server(world, sid, cx));
    let mut lines = servers(&world, cx).to_vec();
    for (number, choice) in (1..).zip(path) {
        let chosen = moves::enabled(&world, cx)[*choice];
        lines.push(format!("{number:3}. {}", action(&world, chosen, cx)));
        let before = servers(&world, cx);
        // The last move fails, and the caller reports how.
        let _ = catch_unwind(AssertUnwindSafe(|| world.apply(chosen, cx)));
        let after = servers(&world, cx);
        lines.extend(after.into_iter().filter(|line| !before.contains(line)));
    }
    lines.join("\n")
}

fn action(world: &World, chosen: Move, cx: &Context) -> String {
    match chosen {
        Move::Deliver(channel) => {
            let message = oldest_message(world, channel, cx);
            format!("{} -> {}: {message}", channel.from, channel.to)
        }
        Move::Stall(channel) => format!("DELAY of votes {} -> {}", channel.from, channel.to),
        Move::Start(sid) => format!("server {sid} starts"),
        Move::Elect { leader, follower } => format!("server {follower} elects server {leader}"),
        Move::Step(sid, it) => format!("server {sid}: {}", event(it)),
        Move::Request(sid, it) => format!("REQUEST to server {sid}: {}", event(it)),
        Move::Fault(sid, it) => format!("FAULT of server {sid}: {}", event(it)),
    }
}

fn event(event: Event) -> String {
    match event {
        Event::Closed(channel) => format!("the connection to server {} closes", channel.from),
        Event::Appointment { leader, .. } => format!("joins server {leader}"),
        Event::Reconfig { observer } => format!("server {observer} is to be an observer"),
        other => format!("{other:?}"),
    }
}

fn oldest_message(world: &World, channel: Channel, cx: &Context) -> String {
    let mut deliverable = world.network.deliverable();
    let (_, id) = deliverable.find(|(it, _)| *it == channel).unwrap();
    let values = &cx.catalog.values;
    if channel.traffic == Traffic::Votes {
        let vote = &values.votes[id];
        return format!(
            "{:?} vote in round {} for server {} (epoch {}, zxid {}), id {}",
            vote.state, vote.round, vote.leader, vote.epoch, vote.zxid, vote.ensemble_id
        );
    }
    match &values.parcels[id].packet {
        Packet::Proposal(entry) => format!("Proposal {}", transaction(entry)),
        Packet::Inform(entry) => format!("Inform {}", transaction(entry)),
        Packet::NewLeader { epoch, .. } => format!("NewLeader {epoch}"),
        Packet::Request(_) => "Request for a sync".to_owned(),
        other => format!("{other:?}"),
    }
}

fn server(world: &World, sid: Sid, cx: &Context) -> String {
    let status = world.status(sid, cx);
    let role = match (status.role, status.leader) {
        (None, _) => "down".to_owned(),
        (Some(role), Some(leader)) if leader != sid => format!("{role:?} {leader}"),
        (Some(role), _) => format!("{role:?}"),
    };
    let serving = if status.is_serving { ", serving" } else { "" };
    let log = &cx.catalog.values.histories[status.log];
    let log: Vec<String> = log.iter().map(transaction).collect();
    format!(
        "       [{sid}] {role}{serving}; accepted epoch {}, current epoch {}, id {}, log [{}]",
        status.accepted_epoch,
        status.current_epoch,
        status.ensemble_id,
        log.join(", ")
    )
}

fn transaction(entry: &Entry) -> String {
    let kind = match first_client_write(std::slice::from_ref(entry)) {
        Some(_) if entry.is_reconfig() => "reconfig",
        Some(_) => "write",
        None => "session",
    };
    format!("{}.{} {kind}", entry.zxid.epoch(), entry.zxid.counter())
}
