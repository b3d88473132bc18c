//! The recipes and the members of an ensemble continue from the files that release 0.10.0 left when
//! it was killed.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use quorate_recipes::{Client, DelayQueue, Error, Queue};
use quorate_server::Server;
use quorate_system_tests::queues::consume;
use quorate_testkit::{files, soon, until};

use super::data_0_9_3::{
    PLAIN, WILDCARD, assert_queue_delivers, barrier, children, complete_round, enter, job, leases,
    put_as,
};
use super::fixture::serve;
use super::hosts::{Access, Hosts, Stage, network};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.10.0";
/// The step of all stored members. It exceeds 28 bits, so the tests also cover its reduction.
const STEP: u64 = 5_000_000_007;
/// The time in which a barrier would admit a member.
const ADMISSION_TIME: Duration = Duration::from_secs(1);

/// The servers have stored the proposal of their first membership, but not its commit.
const PROPOSED: Stage = Stage {
    name: "proposed",
    ..WILDCARD
};

#[tokio::test]
async fn members_continue_with_their_data_and_membership() {
    let Some(_network) = network() else { return };
    for stage in [PLAIN, WILDCARD, PROPOSED] {
        let hosts = Hosts::copy(FIXTURE, Access::Writable, stage);
        for id in [1, 2, 3] {
            hosts.assert_knows_its_peers(id).await;
        }
        // In the second start, one server reads the files that the first has written.
        hosts.assert_continue(&[1, 2]).await;
        hosts.assert_continue(&[2, 3]).await;
    }
}

#[tokio::test]
async fn proposed_membership_is_committed() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::Writable, PROPOSED);
    let _servers = [1, 2].map(|id| hosts.start(id));
    for id in [1, 2] {
        // New lines would get the version of a later epoch.
        let committed = hosts
            .home(id)
            .path("data/members.dynamic.200000000.quorums");
        until("the commit", async || committed.exists()).await;
    }
}

/// Server 3 could write only to `version-2`, but its copy can write to `dataDir` too.
#[tokio::test]
async fn membership_stays_in_the_directory_that_has_it() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::Writable, PLAIN);
    hosts.assert_continue(&[1, 3]).await;
    assert_eq!(files::count(&hosts.home(3).data_dir(), "members."), 0);
}

#[tokio::test]
async fn members_start_if_only_version_2_is_a_writable_mount() {
    let Some(_network) = network() else { return };
    let hosts = Hosts::copy(FIXTURE, Access::ReadOnlyDataDir, PLAIN);
    hosts.assert_continue(&[1, 3]).await;
}

#[tokio::test]
async fn leases_and_jobs_continue() {
    let (_server, client) = serve_recipes().await;
    soon("the leases", Box::pin(leases(&client))).await.unwrap();
    soon("the job", Box::pin(job(&client))).await.unwrap();
}

/// A consumer had completed the first of an item's three payloads, and had claimed the second.
#[tokio::test]
async fn half_consumed_item_delivers_its_remaining_payloads() {
    let (_server, client) = serve_recipes().await;
    assert_queue_delivers(&client, &["b", "c", "single"]).await;
}

#[tokio::test]
async fn postponed_item_keeps_its_retries() {
    let (_server, client) = serve_recipes().await;
    let delay = DelayQueue::<String>::new(&client, "/delay");
    for retries in [2, 3] {
        let item = soon("the item", delay.take()).await.unwrap();
        assert_eq!(item.payload(), "retried");
        assert_eq!(item.retries(), retries);
        item.requeue_after(Duration::ZERO).await.unwrap();
    }
}

#[tokio::test]
async fn round_admits_only_its_step() {
    let (_server, client) = serve_recipes().await;
    assert_other_step_waits(&client, "/round").await;
    complete_round(&client, STEP).await;
}

/// The member had returned from a roll call.
#[tokio::test]
async fn waiting_member_counts_only_for_its_step() {
    let (_server, client) = serve_recipes().await;
    assert_other_step_waits(&client, "/waiting").await;
    drop(enter(&client, "/waiting", STEP).await);
}

/// The members could not create the records of a round, so only `ready` has their step.
#[tokio::test]
async fn barrier_that_opened_without_a_round_admits_only_its_step() {
    let (_server, client) = serve_recipes().await;
    assert_other_step_waits(&client, "/restricted/double").await;
    drop(enter(&client, "/restricted/double", STEP).await);
}

/// The container has the receipt of a session with a timeout of an hour.
#[tokio::test]
async fn container_of_receipts_stays_with_its_application() {
    let (server, _client) = serve_recipes().await;
    let alice = put_as("alice", &server, "/recipes/shared").await;
    let bob = put_as("bob", &server, "/recipes/shared").await;
    assert_eq!(children(&alice, "/quorate-receipts-0").await, 2);
    assert_eq!(children(&bob, "/quorate-receipts-1").await, 1);
    let queue = Queue::<String>::new(&alice, "/alice");
    for expected in ["old", "new"] {
        assert_eq!(soon(expected, consume(&queue)).await.unwrap(), expected);
    }
}

async fn serve_recipes() -> (Server, Client) {
    serve(&Path::new(FIXTURE).join("data/version-2")).await
}

async fn assert_other_step_waits(client: &Client, path: &str) {
    let barrier = barrier(client, path);
    let entered = barrier.enter_timeout(STEP + 1, ADMISSION_TIME).await;
    assert_matches!(entered, Err(Error::TimedOut { .. }));
}
