//! Barriers, simple and double.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quorate_proto::OpCode;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Barrier, Client, DoubleBarrier, Error, Inside, Layout, Outcome};
use quorate_testkit::relay::Fault;
use quorate_testkit::{assert_matches, beside, soon, spawn, until};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::support::{
    LONG, OPERATIONS, PATH, assert_node_deleted, children, contenders, dropped_at_every_await,
    expire, nothing_left, on_breaking_connections, one_client, queued, relayed, relayed_and_direct,
    server, two_clients, with_every_fault,
};

#[tokio::test(flavor = "multi_thread")]
async fn barrier_blocks_all_waiters_until_opened() {
    const WAITERS: usize = 100;
    let (server, relay, client) = relayed().await;
    let barrier = Barrier::new(&client, PATH);
    soon("an open barrier", barrier.wait()).await.unwrap();
    barrier.close().await.unwrap();
    barrier.close().await.unwrap();
    assert!(barrier.is_closed().await.unwrap());
    let waiting: Vec<_> = (0..WAITERS)
        .map(|_| beside!(barrier, barrier.wait().await))
        .collect();
    queued(&relay, WAITERS).await;
    let late = barrier.wait_timeout(Duration::from_millis(50)).await;
    assert_matches!(late, Err(Error::TimedOut { .. }));
    // Waiters survive a connection loss, even if the barrier opens meanwhile.
    relay.cut();
    let operator = server.client(LONG).await;
    Barrier::new(&operator, PATH).open().await.unwrap();
    Barrier::new(&operator, PATH).open().await.unwrap();
    assert!(waiting.iter().all(|waiting| !waiting.is_finished()));
    relay.heal();
    for waiting in waiting {
        soon("the opening", waiting).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_opens_when_its_holder_crashes() {
    let (server, owner, client) = two_clients().await;
    let held = Barrier::new(&owner, PATH).close_while_held().await.unwrap();
    let held = held.unwrap();
    let barrier = Barrier::new(&client, PATH);
    assert!(barrier.close_while_held().await.unwrap().is_none());
    let waiting = spawn(async move { barrier.wait().await });
    expire(&server, owner.detach().await.unwrap()).await;
    soon("the opening", waiting).await.unwrap().unwrap();
    drop(held);
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let barrier = Barrier::new(&client, PATH);
    with_every_fault(&relay, &OPERATIONS, async |_| {
        barrier.close().await.unwrap();
        assert!(barrier.is_closed().await.unwrap());
        barrier.open().await.unwrap();
        barrier.wait().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_open_is_not_repeated_after_a_lost_reply() {
    let (_server, relay, client, operator) = relayed_and_direct().await;
    let closed = Barrier::new(&operator, PATH);
    closed.close().await.unwrap();
    relay.inject(Fault::LoseReply(OpCode::Delete));
    let opening = spawn(async move { Barrier::new(&client, PATH).open().await });
    soon("the opening", closed.wait()).await.unwrap();
    closed.close().await.unwrap();
    soon("its end", opening).await.unwrap().unwrap();
    assert!(!relay.withdraw_faults());
    assert!(closed.is_closed().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_open_recovers_its_outcome_after_session_expiry() {
    let (server, relay, client, operator) = relayed_and_direct().await;
    let closed = Barrier::new(&operator, PATH);
    closed.close().await.unwrap();
    let session = client.session().unwrap();
    relay.inject(Fault::LoseReply(OpCode::Delete));
    // Keep the client from learning the outcome before its session expires.
    for _ in 0..1000 {
        relay.inject(Fault::LoseRequest(OpCode::Multi));
    }
    let opening = spawn(async move { Barrier::new(&client, PATH).open().await });
    soon("the opening", closed.wait()).await.unwrap();
    expire(&server, session).await;
    let outcome = soon("its end", opening).await.unwrap();
    if server.replays_replies() {
        outcome.unwrap();
    } else {
        assert_eq!(outcome.unwrap_err().outcome(), Outcome::Unknown);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_close_is_not_repeated_after_a_lost_reply() {
    let (_server, relay, client, operator) = relayed_and_direct().await;
    let opened = Barrier::new(&operator, PATH);
    Barrier::new(&client, PATH).close().await.unwrap();
    opened.open().await.unwrap();
    relay.inject(Fault::LoseReply(OpCode::Multi));
    let closing = spawn(async move { Barrier::new(&client, PATH).close().await });
    until("a closed barrier", async || {
        opened.is_closed().await.unwrap()
    })
    .await;
    opened.open().await.unwrap();
    soon("its end", closing).await.unwrap().unwrap();
    assert!(!relay.withdraw_faults());
    assert!(!opened.is_closed().await.unwrap());
}

fn double(client: &Client, members: usize) -> DoubleBarrier {
    DoubleBarrier::new(client, PATH, members)
}

fn entering(barrier: DoubleBarrier) -> JoinHandle<Result<Inside, Error>> {
    spawn(async move { barrier.enter().await })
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
        sleep(Duration::from_millis(100)).await;
        assert!(leaving.iter().all(|leaving| !leaving.is_finished()));
        last.leave().await.unwrap();
        for leaving in leaving {
            soon("the end", leaving).await.unwrap().unwrap();
        }
        assert_eq!(children(&client, PATH).await, Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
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
    let last = barrier.enter().await.unwrap();
    let inside = soon("entry", join_all(waiting)).await;
    // All members share one session, which receives one event.
    assert_eq!(relay.traffic().notifications(), 1);
    let mut leaving: Vec<_> = inside
        .into_iter()
        .map(|one| spawn(one.unwrap().unwrap().leave()))
        .collect();
    leaving.push(spawn(last.leave()));
    for leaving in leaving {
        soon("the end", leaving).await.unwrap().unwrap();
    }
    // One more for each member's own znode, and one from the closer to all that wait.
    assert_eq!(relay.traffic().notifications(), 1 + (MEMBERS + 1) + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_ignores_timed_out_and_crashed_members() {
    let (server, client, dying) = two_clients().await;
    let barrier = double(&client, 2);
    let late = barrier.enter_timeout(Duration::from_millis(50)).await;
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
    let other = barrier.enter().await.unwrap();
    let one = soon("entry", one).await.unwrap().unwrap();
    // A member that drops its guard is not waited for.
    drop(one);
    soon("the end", other.leave()).await.unwrap();
    nothing_left(&client).await;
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
            left.unwrap();
        }
        assert_eq!(children(&client, PATH).await, Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_admits_late_members() {
    let (_server, client) = one_client().await;
    let barrier = double(&client, 2);
    let one = entering(barrier.clone());
    let other = barrier.enter().await.unwrap();
    let one = soon("entry", one).await.unwrap().unwrap();
    let late = soon("late entry", barrier.enter()).await.unwrap();
    let leaving = join_all([one, other, late].map(Inside::leave));
    for left in soon("the end", leaving).await {
        left.unwrap();
    }
}

/// Enters three members in order, so that the last one is the closer.
async fn three_inside(client: &Client) -> [Inside; 3] {
    let mut members = Vec::new();
    for (n, name) in ["early", "slow"].into_iter().enumerate() {
        members.push(entering(double(client, 3).data(name)));
        contenders(client, n + 1).await;
    }
    let closer = double(client, 3).data("closer").enter().await.unwrap();
    let mut others = soon("entry", try_join_all(members)).await.unwrap();
    let slow = others.pop().unwrap().unwrap();
    [others.pop().unwrap().unwrap(), slow, closer]
}

/// The closer keeps its lost guard, while one member is already waiting for it.
#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_outlives_its_closer() {
    let (_server, client) = one_client().await;
    let [early, slow, closer] = three_inside(&client).await;
    let early = spawn(early.leave());
    // `ready` and two members remain.
    contenders(&client, 3).await;
    client.delete(closer.node(), None).await.unwrap();
    soon("the loss", closer.lost()).await;
    let slow = soon("the end", slow.leave()).await.unwrap();
    assert_eq!(slow.finished, ["early", "slow"]);
    assert_eq!(slow.lost, ["closer"]);
    assert_eq!(soon("the end", early).await.unwrap().unwrap(), slow);
    assert_eq!(children(&client, PATH).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_closer_reports_a_member_that_did_not_finish() {
    let (_server, client) = one_client().await;
    let [early, slow, closer] = three_inside(&client).await;
    drop(slow);
    let leaving = try_join_all([early.leave(), closer.leave()]);
    for report in soon("the end", leaving).await.unwrap() {
        assert_eq!(report.finished, ["closer", "early"]);
        assert_eq!(report.lost, ["slow"]);
    }
    nothing_left(&client).await;
}

/// Members of other libraries and earlier releases expect the lowest name to leave last.
#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_has_no_closer_beside_a_foreign_member() {
    let (_server, client) = one_client().await;
    let ours = entering(double(&client, 3));
    contenders(&client, 1).await;
    let foreign = format!("{PATH}/ffffffff-ffff-4fff-bfff-ffffffffffff");
    client
        .create(&foreign, "foreign", Persistent)
        .await
        .unwrap();
    let last = double(&client, 3).enter().await.unwrap();
    let ours = soon("entry", ours).await.unwrap().unwrap();
    let markers = format!("{PATH}-finished");
    assert_eq!(children(&client, &markers).await, Vec::<String>::new());
    let lowest = ours.node().min(last.node()).to_owned();
    let leaving = [ours, last].map(|member| spawn(member.leave()));
    contenders(&client, 3).await;
    assert!(client.exists(&lowest).await.unwrap().is_some());
    client.delete(&foreign, None).await.unwrap();
    for left in soon("the end", join_all(leaving)).await {
        assert_eq!(left.unwrap().unwrap().lost, ["foreign"]);
    }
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
            let third = member(&dying, "third").enter().await.unwrap();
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
                let inside = barrier.enter().await.unwrap();
                assert!(begun.load(Ordering::SeqCst) >= round * MEMBERS, "{round}");
                entered.fetch_add(1, Ordering::SeqCst);
                sleep(Duration::from_millis(fastrand::u64(..10))).await;
                inside.leave().await.unwrap();
                assert!(entered.load(Ordering::SeqCst) >= round * MEMBERS, "{round}");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_survives_lost_requests_and_replies() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |_| {
        let entering = entering(double(&other, 2));
        let one = double(&client, 2).enter().await.unwrap();
        let two = entering.await.unwrap().unwrap();
        try_join_all([one.leave(), two.leave()]).await.unwrap();
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 6, "{happened}");
    // The same faults, in the closer and in the other member.
    with_every_fault(&relay, &OPERATIONS, async |fault| {
        let inside = three_inside(&client).await;
        for report in try_join_all(inside.map(Inside::leave)).await.unwrap() {
            assert_eq!(report.finished, ["closer", "early", "slow"], "{fault:?}");
        }
        nothing_left(&client).await;
    })
    .await;
    dropped_at_every_await(&client, async || double(&client, 2).enter().await).await;
    dropped_at_every_await(&client, async || {
        double(&client, 1).enter().await.unwrap().leave().await
    })
    .await;
}
