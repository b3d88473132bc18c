//! Session files, with holders, reapers and servers as real processes.
//!
//! `QUORATE_SESSION_FILE_SERVER` selects the server: `quorate`, the default, or `apache`. With the
//! suffix `-secure`, it requires TLS and SASL.

mod harness;
mod proof;
mod storm;
mod unreachable;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use quorate_client::Session;
use quorate_recipes::blocking;
use quorate_testkit::{soon, until};

use self::harness::{Bed, exit_of};

#[tokio::test]
async fn restart_closes_the_session() {
    let bed = Bed::new().await;
    let (first, session) = bed.holder().await;
    let mode = fs::metadata(bed.file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    first.kill().await;
    let mut second = bed.start(bed.command());
    second.expect("connected").await;
    second.expect("holding").await;
    assert!(!bed.has_lock_node(session).await);
}

#[tokio::test]
async fn reap_closes_the_session_once_the_owner_is_killed() {
    let bed = Bed::new().await;
    let (holder, session) = bed.holder().await;
    let reaper = bed.reap(&[]);
    holder.kill().await;
    exit_of(reaper)
        .await
        .ends_with(0)
        .has(&format!("Closed {session}"));
    assert!(!bed.has_lock_node(session).await);
    exit_of(bed.reap(&[]))
        .await
        .ends_with(0)
        .has("no open session");
}

#[tokio::test]
async fn reap_follows_every_owner_and_ends_on_sigterm() {
    let bed = Bed::new().await;
    let reaper = bed.reap(&["--follow"]);
    for _ in 0..3 {
        let (holder, session) = bed.holder().await;
        holder.kill().await;
        bed.until_closed(session).await;
    }
    harness::terminate(&reaper);
    exit_of(reaper).await.ends_with(0);
}

#[tokio::test]
async fn reap_closes_the_session_of_an_owner_that_dies_just_after_its_sigterm() {
    // On a busy machine, an attempt can miss the reaper's last second.
    until("a close after SIGTERM", async || {
        let bed = Bed::new().await;
        let reaper = bed.reap(&["--follow"]);
        // A reaper that has closed a session also handles signals.
        let (first, session) = bed.holder().await;
        first.kill().await;
        bed.until_closed(session).await;

        let (second, session) = bed.holder().await;
        harness::terminate(&reaper);
        second.kill().await;
        exit_of(reaper).await.ends_with(0);
        !bed.has_lock_node(session).await
    })
    .await;
}

#[tokio::test]
async fn reap_reports_a_missing_file() {
    let bed = Bed::new().await;
    let name = bed.file().display().to_string();
    exit_of(bed.reap(&[])).await.ends_with(1).has(&name);
    assert!(!bed.file().exists());
}

#[tokio::test]
async fn session_that_follows_an_expiry_is_recorded() {
    let bed = Bed::new().await;
    let (mut holder, first) = bed.holder().await;
    // The holder takes its session back after each attempt that is too slow.
    let steal = bed.builder().session(Session::new(first, first.password()));
    while let Ok(thief) = steal.clone().connect(bed.servers()).await {
        let _ = thief.close().await;
    }
    holder.expect("lost").await;
    let second = holder.holding().await;
    holder.kill().await;
    exit_of(bed.reap(&[]))
        .await
        .has(&format!("Closed {second}\n"));
}

#[tokio::test]
async fn blocking_client_closes_the_session() {
    let bed = Bed::new().await;
    let (holder, session) = bed.holder().await;
    holder.kill().await;
    let builder = bed.builder().session_file(bed.file());
    let servers = bed.servers().to_owned();
    let (done, finished) = std::sync::mpsc::channel::<()>();
    let restart = tokio::task::spawn_blocking(move || {
        let _client = blocking::Client::connect_with(builder, &servers).unwrap();
        finished.recv().unwrap_err();
    });
    bed.until_closed(session).await;
    drop(done);
    restart.await.unwrap();
}

#[tokio::test]
async fn file_passes_to_the_next_client_of_the_same_process() {
    let bed = Bed::new().await;
    let builder = bed.builder().session_file(bed.file());
    let closed = builder.clone().connect(bed.servers()).await.unwrap();
    let waiting = builder.clone().connect_lazy(bed.servers()).unwrap();
    closed.close().await.unwrap();
    soon("the second client", waiting.connected())
        .await
        .unwrap();
    drop(waiting);
    soon("the third", builder.connect(bed.servers()))
        .await
        .unwrap();
}
