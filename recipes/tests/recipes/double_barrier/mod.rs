//! The double barrier in regular rounds, and under faults.

mod abandoned;
mod foreign;
mod irregular;
mod restarts;
mod steps;

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, try_join_all};
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Client, Departures, DoubleBarrier, Error, Inside, Layout, LostReason};
use quorate_testkit::{soon, spawn, until};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::clock::with_stopped_clock;
use crate::support::{
    LONG, OPERATIONS, PATH, assert_node_deleted, children, contenders, dropped_at_every_await,
    expire, nothing_left, on_breaking_connections, one_client, relayed, relayed_and_direct, server,
    two_clients, with_every_fault,
};

fn double(client: &Client, members: usize) -> DoubleBarrier {
    DoubleBarrier::new(client, PATH, members)
}

fn entering(barrier: DoubleBarrier) -> JoinHandle<Result<Inside, Error>> {
    spawn(async move { barrier.enter(0).await })
}

/// Enters one member for each label.
async fn enter_all<const N: usize>(barrier: &DoubleBarrier, labels: [&str; N]) -> [Inside; N] {
    let members = labels.map(|label| barrier.clone().data(label));
    let inside = soon("entry", try_join_all(members.iter().map(|it| it.enter(0))));
    inside.await.unwrap().try_into().unwrap()
}

/// Leaves with all members, and returns the report that each of them must get.
async fn leave_all(members: impl IntoIterator<Item = Inside>) -> Departures {
    let leaving = try_join_all(members.into_iter().map(Inside::leave));
    let mut reports = soon("the end", leaving).await.unwrap();
    reports.dedup();
    assert_eq!(reports.len(), 1, "{reports:?}");
    reports.remove(0)
}

fn records() -> String {
    format!("{PATH}-finished")
}

async fn assert_no_znodes(client: &Client) {
    client.sync("/").await.unwrap();
    for parent in [PATH, &records()] {
        until("the cleanup", async || {
            children(client, parent).await.is_empty()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_members_enter_and_leave_together() {
    let (_server, client) = one_client().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        let barrier = double(&client, 3).layout(layout);
        let mut members = vec![entering(barrier.clone()), entering(barrier.clone())];
        contenders(&client, 2).await;
        assert!(members.iter().all(|member| !member.is_finished()));
        members.push(entering(barrier.clone()));
        let mut inside = Vec::new();
        for member in members {
            inside.push(soon("entry", member).await.unwrap().unwrap());
        }
        assert_eq!(barrier.members().await.unwrap().len(), 3);
        let last = inside.pop().unwrap();
        let leaving: Vec<_> = inside.into_iter().map(|one| spawn(one.leave())).collect();
        // `ready` and one member remain.
        contenders(&client, 2).await;
        assert!(leaving.iter().all(|leaving| !leaving.is_finished()));
        let _ = last.leave().await.unwrap();
        for leaving in leaving {
            let _ = soon("the end", leaving).await.unwrap().unwrap();
        }
        assert_no_znodes(&client).await;
    }
}

/// Lets the client's other tasks send every request that waits for no other member. On a
/// single-threaded runtime, they advance by one request for each of these round trips.
async fn settle(client: &Client) {
    for _ in 0..20 {
        client.sync("/").await.unwrap();
    }
}

/// Leaves with one member at a time, and checks that all of them wait for the last.
async fn leave_in_turn(client: &Client, members: impl IntoIterator<Item = Inside>) {
    let mut leaving = Vec::new();
    for member in members {
        assert!(!leaving.iter().any(JoinHandle::is_finished), "left early");
        leaving.push(spawn(member.leave()));
        settle(client).await;
    }
    for report in soon("the end", try_join_all(leaving)).await.unwrap() {
        assert_eq!(report.unwrap().lost, Vec::<String>::new());
    }
}

/// The closer watches one member at a time, so the order of their names must not matter.
#[tokio::test]
async fn double_barrier_releases_no_member_before_the_slowest_has_left() {
    const MEMBERS: usize = 6;
    let (_server, client) = one_client().await;
    for are_late in [false, true] {
        for is_descending in [false, true] {
            let barrier = double(&client, if are_late { 1 } else { MEMBERS });
            let mut founder = None;
            if are_late {
                founder = Some(soon("entry", barrier.enter(0)).await.unwrap());
            }
            let mut members = enter_all(&barrier, [""; MEMBERS]).await;
            members.sort_by_key(|member| member.node().to_owned());
            if is_descending {
                members.reverse();
            }
            leave_in_turn(&client, founder.into_iter().chain(members)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn double_barrier_opens_with_one_event() {
    const MEMBERS: usize = 100;
    let (server, relay, client) = relayed().await;
    let barrier = double(&client, MEMBERS + 1);
    let waiting: Vec<_> = (0..MEMBERS).map(|_| entering(barrier.clone())).collect();
    contenders(&server.client(LONG).await, MEMBERS).await;
    relay
        .until(|traffic| traffic.answers(OpCode::Exists) >= 2 * MEMBERS)
        .await;
    // Arrivals trigger no events.
    assert_eq!(relay.traffic().notifications(), 0);
    let last = barrier.enter(0).await.unwrap();
    let inside = soon("entry", join_all(waiting)).await;
    // All members share one session, which receives one event.
    assert_eq!(relay.traffic().notifications(), 1);
    let mut leaving: Vec<_> = inside
        .into_iter()
        .map(|one| spawn(one.unwrap().unwrap().leave()))
        .collect();
    leaving.push(spawn(last.leave()));
    for leaving in leaving {
        let _ = soon("the end", leaving).await.unwrap().unwrap();
    }
    // One more for each member's own znode, and one from each closer to all that wait. A member
    // that starts to leave as the round closes may become another closer.
    assert!(relay.traffic().notifications() <= 1 + (MEMBERS + 1) + MEMBERS / 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_ignores_timed_out_and_crashed_members() {
    let (server, client, dying) = two_clients().await;
    let barrier = double(&client, 2);
    let late = barrier.enter_timeout(0, Duration::from_millis(50)).await;
    assert_matches!(late, Err(Error::TimedOut { .. }));
    contenders(&client, 0).await;
    let dead = entering(double(&dying, 2));
    contenders(&client, 1).await;
    let session = dying.session().unwrap().id();
    expire(&server, dying.detach().await.unwrap()).await;
    let refused = soon("the end", dead).await.unwrap().unwrap_err();
    assert!(refused.is_session_over(), "{refused}");
    until("expiry", async || {
        !barrier
            .members()
            .await
            .unwrap()
            .iter()
            .any(|one| one.session == session)
    })
    .await;
    let one = entering(barrier.clone());
    contenders(&client, 1).await;
    assert!(!one.is_finished());
    let other = barrier.enter(0).await.unwrap();
    let one = soon("entry", one).await.unwrap().unwrap();
    // A member that drops its guard is not waited for.
    drop(one);
    let _ = soon("the end", other.leave()).await.unwrap();
    nothing_left(&client).await;
}

/// Polls a new member only until its znode exists, so that it cannot act on what it has counted.
async fn arrived(client: &Client, members: usize) -> BoxFuture<'static, Result<Inside, Error>> {
    let earlier = children(client, PATH).await.len();
    let barrier = double(client, members);
    let mut member = async move { barrier.enter(0).await }.boxed();
    soon("an arrival", async {
        while children(client, PATH).await.len() == earlier {
            assert!((&mut member).now_or_never().is_none(), "entered early");
            settle(client).await;
        }
    })
    .await;
    member
}

/// The last arrival lists a small barrier together with the count, and a large one after it.
#[tokio::test]
async fn double_barrier_stays_closed_if_a_counted_member_withdraws() {
    for members in [2, 17] {
        let (_server, client) = one_client().await;
        let mut waiting = Vec::new();
        for _ in 0..members {
            waiting.push(arrived(&client, members).await);
        }
        drop(waiting.remove(0));
        contenders(&client, members - 1).await;
        let mut waiting: Vec<_> = waiting.into_iter().map(spawn).collect();
        settle(&client).await;
        let ready = client.exists(&format!("{PATH}/ready")).await.unwrap();
        assert_eq!(ready, None, "opened early");
        assert!(!waiting.iter().any(JoinHandle::is_finished));
        waiting.push(entering(double(&client, members)));
        let inside = soon("entry", try_join_all(waiting)).await.unwrap();
        let report = leave_all(inside.into_iter().map(Result::unwrap)).await;
        assert_eq!(report.lost, Vec::<String>::new());
    }
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').unwrap().0
}

/// A `ready` znode left by crashed members does not open the barrier for the next round.
#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_ignores_a_stale_ready_znode() {
    let (_server, client) = one_client().await;
    for members in [2, 3] {
        let barrier = double(&client, members);
        for parent in [parent_of(PATH), PATH] {
            if client.exists(parent).await.unwrap().is_none() {
                let created = client.create(parent, "", Persistent);
                created.await.unwrap();
            }
        }
        let ready = format!("{PATH}/ready");
        client.create(&ready, "", Persistent).await.unwrap();
        let mut waiting = Vec::new();
        for n in 1..members {
            waiting.push(entering(barrier.clone()));
            contenders(&client, n).await;
        }
        assert!(waiting.iter().all(|waiting| !waiting.is_finished()));
        waiting.push(entering(barrier.clone()));
        let inside = soon("entry", join_all(waiting)).await;
        let leaving = inside.into_iter().map(|one| one.unwrap().unwrap().leave());
        for left in soon("the end", join_all(leaving)).await {
            let _ = left.unwrap();
        }
        assert_eq!(children(&client, PATH).await, Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_admits_late_members() {
    let (_server, client) = one_client().await;
    let barrier = double(&client, 2);
    let one = entering(barrier.clone());
    let other = barrier.enter(0).await.unwrap();
    let one = soon("entry", one).await.unwrap().unwrap();
    let late = soon("late entry", barrier.enter(0)).await.unwrap();
    let leaving = join_all([one, other, late].map(Inside::leave));
    for left in soon("the end", leaving).await {
        let _ = left.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_outlives_its_closer() {
    let (server, client, dying) = two_clients().await;
    let closer = entering(double(&dying, 3).data("closer"));
    let [early, slow] = enter_all(&double(&client, 3), ["early", "slow"]).await;
    let closer = spawn(soon("entry", closer).await.unwrap().unwrap().leave());
    until("a closer", async || {
        let owned = dying.get_ephemerals("/").await.unwrap();
        owned.iter().any(|path| path.ends_with("/closer"))
    })
    .await;
    let early = spawn(early.leave());
    contenders(&client, 2).await;
    expire(&server, dying.session().unwrap()).await;
    let expired = soon("the expiry", closer).await.unwrap();
    assert_matches!(&expired, Err(Error::Lost { reason, .. }) if *reason == LostReason::SessionExpired);
    let report = soon("the end", slow.leave()).await.unwrap();
    assert_eq!(report.finished, ["closer", "early", "slow"]);
    assert_eq!(soon("the end", early).await.unwrap().unwrap(), report);
    assert_no_znodes(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_reports_a_member_that_did_not_finish() {
    let (_server, client) = one_client().await;
    let [a, b, c] = enter_all(&double(&client, 3), ["a", "b", "c"]).await;
    drop(b);
    let report = leave_all([a, c]).await;
    assert_eq!(report.finished, ["a", "c"]);
    assert_eq!(report.lost, ["b"]);
    assert_no_znodes(&client).await;
}

/// On a stopped clock, the timeout cannot expire because the servers are slow.
#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_member_finishes_if_its_client_closes_after_a_timeout() {
    let (server, client) = one_client().await;
    let [steady] = enter_all(&double(&client, 1), ["steady"]).await;
    with_stopped_clock(async || {
        let exiting = server.client(LONG).await;
        let [hasty] = enter_all(&double(&exiting, 1), ["hasty"]).await;
        let left = hasty.leave_timeout(Duration::ZERO).await;
        assert_matches!(left, Err(Error::TimedOut { .. }));
        exiting.close().await.unwrap();
    });
    assert_eq!(leave_all([steady]).await.finished, ["hasty", "steady"]);
}

/// One member finishes, one finishes and times out while leaving, and one crashes.
#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_reports_the_same_departures_to_all() {
    let (server, client, dying) = two_clients().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        for dies in [true, false] {
            let member = |client, name: &str| double(client, 3).layout(layout).data(name);
            let hasty = entering(member(&client, "hasty"));
            let steady = entering(member(&client, "steady"));
            let third = member(&dying, "third").enter(0).await.unwrap();
            let hasty = soon("entry", hasty).await.unwrap().unwrap();
            let steady = soon("entry", steady).await.unwrap().unwrap();
            let late = hasty.leave_timeout(Duration::from_millis(50)).await;
            assert_matches!(late, Err(Error::TimedOut { .. }));
            let steady = spawn(steady.leave());
            let mut reported = Vec::new();
            if dies {
                let node = third.node().to_owned();
                client.delete(&node, None).await.unwrap();
                assert_node_deleted(&third.leave().await);
            } else {
                reported.push(third.leave().await.unwrap());
            }
            reported.push(soon("the end", steady).await.unwrap().unwrap());
            let (finished, lost): (&[_], &[_]) = if dies {
                (&["hasty", "steady"], &["third"])
            } else {
                (&["hasty", "steady", "third"], &[])
            };
            for step in reported {
                assert_eq!(step.finished, finished);
                assert_eq!(step.lost, lost);
            }
            nothing_left(&client).await;
        }
    }
    drop(server);
}

/// No member starts a round before all have left the previous one, despite delays and lost replies.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn double_barrier_is_reusable() {
    const MEMBERS: usize = 4;
    const ROUNDS: usize = 15;
    let server = server().await;
    // The number of calls to `enter`, and the number that have returned.
    let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    on_breaking_connections(&server, MEMBERS, |_, client| {
        let counts = Arc::clone(&counts);
        async move {
            let [begun, entered] = &*counts;
            let barrier = double(&client, MEMBERS);
            for round in 1..=ROUNDS {
                sleep(Duration::from_millis(fastrand::u64(..10))).await;
                begun.fetch_add(1, Ordering::SeqCst);
                let inside = barrier.enter(round as u64).await.unwrap();
                assert!(begun.load(Ordering::SeqCst) >= round * MEMBERS, "{round}");
                entered.fetch_add(1, Ordering::SeqCst);
                sleep(Duration::from_millis(fastrand::u64(..10))).await;
                let _ = inside.leave().await.unwrap();
                assert!(entered.load(Ordering::SeqCst) >= round * MEMBERS, "{round}");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn double_barrier_survives_lost_requests_and_replies() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |_| {
        let entering = entering(double(&other, 2));
        let one = double(&client, 2).enter(0).await.unwrap();
        let two = entering.await.unwrap().unwrap();
        try_join_all([one.leave(), two.leave()]).await.unwrap();
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 6, "{happened}");
    // The same faults, in the closer and in a late arrival.
    with_every_fault(&relay, &OPERATIONS, async |fault| {
        let [a, b] = enter_all(&double(&client, 2), ["a", "b"]).await;
        let [late] = enter_all(&double(&client, 2), ["late"]).await;
        let report = leave_all([a, b, late]).await;
        assert_eq!(report.finished, ["a", "b", "late"], "{fault:?}");
        nothing_left(&client).await;
    })
    .await;
    dropped_at_every_await(&client, async || double(&client, 2).enter(0).await).await;
    dropped_at_every_await(&client, async || {
        double(&client, 1).enter(0).await.unwrap().leave().await
    })
    .await;
}
