//! Predecessors whose servers are unreachable, different, or unwilling.

use std::fs;

use quorate_client::Client;
use quorate_system_tests::setup::users;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::relay::Relay;
use quorate_testkit::until;

use super::harness::{Bed, exit_of, patient};

#[tokio::test]
async fn session_is_remembered_through_restarts_during_an_outage() {
    let bed = Bed::new().await;
    let (relay, servers) = bed.relay();
    let command = || bed.command_for(&servers, &bed.file());
    let (first, session) = bed.holder_with(command()).await;
    relay.freeze();
    first.kill().await;
    let mut impatient = command();
    impatient.env("CONNECT_TIMEOUT", "300");
    bed.start(impatient).expect("failed").await;
    let reaped = exit_of(bed.reap(&["--timeout=300"])).await;
    reaped
        .ends_with(1)
        .has(&format!("cannot close session {session}"));
    assert!(bed.has_lock_node(session).await);
    relay.cut();
    let mut next = bed.start(command());
    relay.heal();
    next.expect("connected").await;
    next.holding().await;
}

#[tokio::test]
async fn session_on_other_servers_is_closed_when_they_return() {
    let bed = Bed::new().await;
    let (relay, servers) = bed.relay();
    let (first, session) = bed
        .holder_with(bed.command_for(&servers, &bed.file()))
        .await;
    relay.freeze();
    first.kill().await;
    // This ensemble would report that the session has expired.
    let other = ServerProcess::start(Quorate::from_env(), Settings::default());
    let builder = Client::builder().session_file(bed.file());
    let moved = builder.connect(&other.address().to_string()).await.unwrap();
    moved.detach().await.unwrap();
    // Neither does a reaper that waits for the old servers keep the next owner out.
    let reaper = bed.reap(&[]);
    let mut next = bed.start(bed.command());
    next.expect("connected").await;
    assert!(bed.has_lock_node(session).await);
    relay.heal();
    next.holding().await;
    drop(reaper);
}

#[tokio::test]
async fn reap_exits_when_the_next_owner_takes_over() {
    let bed = Bed::new().await;
    let (relay, servers) = bed.relay();
    let (first, _) = bed
        .holder_with(bed.command_for(&servers, &bed.file()))
        .await;
    relay.freeze();
    first.kill().await;
    let connections = relay.traffic().connections();
    let reaper = bed.reap(&[]);
    relay.until(|it| it.connections() > connections).await;
    let _next = bed.start(bed.command());
    exit_of(reaper).await.ends_with(0).has("taken over");
}

/// The reaper's `closeSession` could still arrive, and would end the session of a live process.
#[tokio::test]
async fn session_that_a_reaper_has_tried_to_close_cannot_be_resumed() {
    let bed = Bed::new().await;
    let (relay, servers) = bed.relay();
    let (first, session) = bed
        .holder_with(bed.command_for(&servers, &bed.file()))
        .await;
    relay.freeze();
    first.kill().await;
    exit_of(bed.reap(&["--timeout=300"])).await.ends_with(1);
    let mut resuming = bed.command();
    resuming.arg(session.to_string());
    let error = bed.start(resuming).expect("failed").await;
    assert!(error.contains("expired"), "{error}");
}

/// Every attempt restarts the session's timeout, so even a restart loop must stop trying.
#[tokio::test]
async fn session_that_cannot_be_closed_is_left_to_expire() {
    let directory = tempfile::tempdir().unwrap();
    let server = ServerProcess::start(Quorate::from_env(), patient(users(directory.path())));
    let bed = Bed::on(server.address().to_string()).await;
    let relay = Relay::to(server.address());
    let (holder, session) = bed
        .holder_with(bed.command_for(relay.address(), &bed.file()))
        .await;
    holder.kill().await;
    let wrong = Client::builder().sasl_digest_md5("alice", "wrong");
    let wrong = wrong.session_file(bed.file()).fail_fast(true);
    until("the last attempt", async || {
        wrong.clone().connect(relay.address()).await.unwrap_err();
        let text = fs::read_to_string(bed.file()).unwrap();
        !text.contains(&session.to_string())
    })
    .await;
}
