//! The costs of the double barrier.

use futures::FutureExt;
use futures::future::try_join_all;
use quorate_proto::OpCode;
use quorate_recipes::{Client, DoubleBarrier, Inside};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, spawn};
use tokio::task::unconstrained;

use super::Cost;
use crate::support::{LONG, connect, server};

/// Enters one member after another. The last one becomes the closer.
async fn enter(relay: &Relay, clients: &[Client], path: &str, members: usize) -> Vec<Inside> {
    let watches = relay.traffic().answers(OpCode::Exists);
    let mut entering = Vec::new();
    for (n, client) in clients.iter().cycle().take(members).enumerate() {
        let barrier = DoubleBarrier::new(client, path, members);
        let mut entry = Box::pin(unconstrained(async move { barrier.enter().await.unwrap() }));
        if n + 1 < members {
            // Each member watches `ready` and its own znode.
            let expected = watches + 2 * (n + 1);
            let watching = async {
                relay
                    .until(|traffic| traffic.answers(OpCode::Exists) >= expected)
                    .await;
                client.sync("/").await.unwrap();
            };
            tokio::select! {
                _ = &mut entry => panic!("entered early"),
                () = watching => {}
            }
            // Process those replies now. A member that finds the opening event already queued reads
            // `ready` again if the event has no zxid.
            assert!((&mut entry).now_or_never().is_none());
        }
        entering.push(spawn(entry));
    }
    soon("entry", try_join_all(entering)).await.unwrap()
}

/// Leaves with the closer last, so that it does not have to watch the others.
async fn leave(relay: &Relay, mut inside: Vec<Inside>, with_report: bool) {
    let members = inside.len();
    let leave = |member: Inside| {
        spawn(async move {
            if with_report {
                assert_eq!(member.leave().await.unwrap().finished.len(), members);
            } else {
                member.leave_without_report().await.unwrap();
            }
        })
    };
    let closer = inside.pop().unwrap();
    let expected = relay.traffic().answers(OpCode::Multi) + inside.len();
    let mut leaving: Vec<_> = inside.into_iter().map(leave).collect();
    relay
        .until(|traffic| traffic.answers(OpCode::Multi) >= expected)
        .await;
    leaving.push(leave(closer));
    soon("the end", try_join_all(leaving)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_costs_three_requests_per_member_each_way() {
    let server = server().await;
    let relay = Relay::to(server.address());
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(connect(relay.address(), LONG).await);
    }
    for (members, with_report) in [(10, false), (100, false), (100, true)] {
        let path = format!("/step-{members}-{with_report}");
        let start = Cost::so_far(&relay, &clients).await;
        let inside = enter(&relay, &clients, &path, members).await;
        let entered = start.since(&relay, &clients).await;
        assert_eq!(entered.requests, 3 * members + 5);
        assert!(entered.bytes < 700 * members, "{entered:?}");

        let start = Cost::so_far(&relay, &clients).await;
        leave(&relay, inside, with_report).await;
        let left = start.since(&relay, &clients).await;
        assert_eq!(left.requests, 3 * members + 8);
        let report = if with_report { 21 * members } else { 0 };
        assert!(left.bytes < (1_000 + report) * members, "{left:?}");
    }
}
