//! Leader election.

use std::assert_matches;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join3;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quorate_recipes::CreateMode::{Ephemeral, Persistent};
use quorate_recipes::{Client, Election, Error, Layout, LostReason};
use quorate_testkit::relay::Relay;
use quorate_testkit::{scaled, soon, spawn, spawn_with};
use tokio::time::sleep;

use crate::clock::with_stopped_clock;
use crate::support::{
    LONG, OPERATIONS, PATH, Servers, assert_node_deleted, connect, contenders, disconnect,
    dropped_at_every_await, expire, next, nothing_left, one_client, overtaken_after, queued,
    relayed, relayed_and_direct, server, stall, two_clients, with_every_fault,
};

fn election(client: &Client, who: &str) -> Election {
    Election::new(client, PATH).data(who)
}

#[tokio::test(flavor = "multi_thread")]
async fn election_is_fifo() {
    let (_server, client) = one_client().await;
    for layout in [Layout::Curator, Layout::Kazoo] {
        let election = |who| election(&client, who).layout(layout);
        let mut leading = election("0").campaign().await.unwrap();
        let mut waiting = Vec::new();
        for (n, who) in ["1", "2", "3"].into_iter().enumerate() {
            waiting.push(spawn_with!(
                election = election(who),
                election.campaign().await.unwrap()
            ));
            contenders(&client, n + 2).await;
        }
        let listed = election("").candidates().await.unwrap();
        let names: Vec<_> = listed.iter().map(|one| one.data.to_vec()).collect();
        assert_eq!(names, [b"0", b"1", b"2", b"3"]);
        for waiting in waiting {
            let token = leading.fencing_token();
            leading.release().await.unwrap();
            leading = soon("the next leader", waiting).await.unwrap();
            assert!(leading.fencing_token() > token);
            let leader = election("").leader().await.unwrap().unwrap();
            assert_eq!(leader.node, leading.node());
        }
        leading.release().await.unwrap();
        assert!(election("").leader().await.unwrap().is_none());
    }
    let latch = election(&client, "").campaign().await.unwrap();
    assert!(latch.node().contains("-latch-"));
    drop(latch);
    contenders(&client, 0).await;
    let selector = election(&client, "")
        .like_selector()
        .campaign()
        .await
        .unwrap();
    assert!(selector.node().contains("-lock-"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn election_observer_sees_only_leaders() {
    let (_server, relay, watching, client) = relayed_and_direct().await;
    let mut leaders = election(&watching, "").observe();
    let mut data = async || {
        let leader = next(&mut leaders).await.unwrap();
        leader.map(|leader| String::from_utf8(leader.data.to_vec()).unwrap())
    };
    assert_eq!(data().await, None);
    let one = election(&client, "one").campaign().await.unwrap();
    assert_eq!(data().await.unwrap(), "one");
    let events = relay.traffic().notifications();
    let mut candidates: FuturesUnordered<_> = (0..100)
        .map(|_| {
            spawn_with!(
                election = election(&client, "other"),
                election.campaign().await
            )
        })
        .collect();
    contenders(&client, 101).await;
    assert_eq!(relay.traffic().notifications(), events);
    one.proclaim(&"uno".to_owned()).await.unwrap();
    assert_eq!(data().await.unwrap(), "uno");
    one.release().await.unwrap();
    assert_eq!(data().await.unwrap(), "other");
    // The observer may be disconnected meanwhile.
    relay.cut();
    while let Some(candidate) = soon("leadership", candidates.next()).await {
        drop(candidate.unwrap().unwrap());
    }
    contenders(&client, 0).await;
    relay.heal();
    assert_eq!(data().await, None);
}

#[tokio::test]
async fn election_observer_sees_a_leader_that_joins_between_its_reads() {
    let (_server, client) = one_client().await;
    for polls in 0.. {
        let election = Election::new(&client, format!("{PATH}-{polls}"));
        let mut leaders = election.observe();
        let raced = overtaken_after(polls, leaders.next(), election.campaign());
        let Some((first, leadership)) = raced.await else {
            break;
        };
        let leader = match first.unwrap().unwrap() {
            Some(leader) => leader,
            None => next(&mut leaders).await.unwrap().unwrap(),
        };
        assert_eq!(leader.node, leadership.node());
    }
}

#[tokio::test]
async fn election_reads_skip_a_leader_that_resigns_during_the_call() {
    let (_server, client) = one_client().await;
    for polls in 0.. {
        let election = Election::new(&client, format!("{PATH}-{polls}"));
        let leadership = election.campaign().await.unwrap();
        let node = leadership.node().to_owned();
        let mut leaders = election.observe();
        let reads = join3(election.candidates(), election.leader(), leaders.next());
        let raced = overtaken_after(polls, reads, leadership.release());
        let Some(((candidates, leader, observed), ())) = raced.await else {
            break;
        };
        let mut found = candidates.unwrap();
        found.extend(leader.unwrap());
        found.extend(observed.unwrap().unwrap());
        assert!(found.iter().all(|one| one.node == node), "{found:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn election_observer_survives_session_expiry() {
    let (server, relay, client, other) = relayed_and_direct().await;
    let leadership = election(&other, "").campaign().await.unwrap();
    let mut leaders = election(&client, "").observe();
    // The first expiry interrupts the observer's read, and the second one ends its watch.
    for data in ["reading", "watching"] {
        disconnect(&relay, &client).await;
        assert!(leaders.next().now_or_never().is_none());
        expire(&server, client.session().unwrap()).await;
        leadership.proclaim(data).await.unwrap();
        relay.heal();
        let leader = next(&mut leaders).await.unwrap();
        assert_eq!(leader.unwrap().data, data);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_cannot_proclaim_after_a_loss() {
    let (server, client) = one_client().await;
    let expired = election(&client, "").campaign().await.unwrap();
    expire(&server, client.session().unwrap()).await;
    soon("the loss", expired.lost()).await;
    assert_matches!(expired.proclaim("late").await, Err(Error::Lost { .. }));
    // This leadership is lost although its session and its znode still exist.
    with_stopped_clock(async || {
        let client = server.client(LONG).await;
        let unconfirmed = election(&client, "").campaign().await.unwrap();
        stall();
        assert_matches!(unconfirmed.proclaim("late").await, Err(Error::Lost { .. }));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn election_resignation_wakes_one_candidate() {
    const CANDIDATES: usize = 100;
    let (_server, relay, client) = relayed().await;
    let mut leading = election(&client, "").campaign().await.unwrap();
    let mut waiting: Vec<_> = (0..CANDIDATES)
        .map(|_| {
            spawn_with!(
                election = election(&client, ""),
                election.campaign().await.unwrap()
            )
        })
        .collect();
    queued(&relay, CANDIDATES).await;
    for resigned in 1..=CANDIDATES {
        leading.release().await.unwrap();
        let (next, _, others) = soon("a leader", futures::future::select_all(waiting)).await;
        (leading, waiting) = (next.unwrap(), others);
        // A marker and a deletion. The first leader never waited, and so creates no marker.
        assert_eq!(relay.traffic().notifications(), 2 * resigned - 1);
    }
}

/// The leader promptly detects the deletion of its znode, and campaigns again.
#[tokio::test(flavor = "multi_thread")]
async fn candidacy_campaigns_again_after_its_znode_is_deleted() {
    let (_server, client, operator) = two_clients().await;
    let mut candidacy = election(&client, "me").stand();
    let first = soon("leadership", candidacy.leading()).await.unwrap();
    operator.delete(first.node(), None).await.unwrap();
    assert_eq!(soon("loss", first.lost()).await, LostReason::NodeDeleted);
    assert!(first.proclaim(&"still me".to_owned()).await.is_err());
    let again = soon("leadership again", async {
        loop {
            let next = candidacy.leading().await.unwrap();
            if next.fencing_token() > first.fencing_token() {
                return next;
            }
        }
    })
    .await;
    assert!(candidacy.is_leader());
    // Closing the client ends the candidacy with an error.
    let closed = client.close();
    soon("loss", again.lost()).await;
    assert!(!candidacy.is_leader());
    drop(again);
    closed.await.unwrap();
    let ended = soon("the end", async {
        loop {
            if let Err(error) = candidacy.leading().await {
                return error;
            }
        }
    })
    .await;
    assert!(ended.is_session_over(), "{ended}");
}

/// Another candidate may lead by then, and no task of this one has run since the stall.
#[tokio::test(flavor = "multi_thread")]
async fn candidacy_is_not_leader_after_a_stall_of_its_runtime() {
    let server = server().await;
    with_stopped_clock(async || {
        let client = server.client(LONG).await;
        // The first call that notices the loss records it, so each method gets its own candidacy.
        let mut candidacies = ["/a", "/b", "/c"].map(|path| Election::new(&client, path).stand());
        for candidacy in &mut candidacies {
            drop(candidacy.leading().await.unwrap());
        }
        stall();
        assert!(!candidacies[0].is_leader());
        assert!(candidacies[1].leadership().is_none());
        assert!(candidacies[2].leading().now_or_never().is_none());
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn candidacy_ends_on_drop() {
    let (_server, client) = one_client().await;
    for leading in [true, false] {
        let first = if leading {
            None
        } else {
            Some(election(&client, "first").campaign().await.unwrap())
        };
        let mut candidacy = election(&client, "me").stand();
        contenders(&client, 2 - usize::from(leading)).await;
        if leading {
            drop(soon("leadership", candidacy.leading()).await.unwrap());
        }
        drop(candidacy);
        drop(first);
        nothing_left(&client).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn candidacy_resigns_to_its_successor() {
    let (server, client, other) = two_clients().await;
    let mut first = election(&client, "first").stand();
    let leadership = soon("leadership", first.leading()).await.unwrap();
    let second = election(&other, "second").stand();
    contenders(&client, 2).await;
    // A waiting candidate simply withdraws.
    second.resign().await.unwrap();
    contenders(&client, 1).await;
    let mut third = election(&other, "third").stand();
    contenders(&client, 2).await;
    first.resign().await.unwrap();
    assert_eq!(
        soon("its end", leadership.lost()).await,
        LostReason::Released
    );
    drop(leadership);
    drop(soon("the next one", third.leading()).await.unwrap());
    let leader = election(&other, "").leader().await.unwrap().unwrap();
    assert_eq!(leader.payload::<String>().unwrap(), "third");
    // Resigning succeeds after session expiry, and after the client is closed.
    expire(&server, other.session().unwrap()).await;
    third.resign().await.unwrap();
    let last = election(&client, "last").stand();
    client.close().await.unwrap();
    soon("the end", last.resign()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn candidacy_resignation_is_awaited_by_every_clone() {
    let (_server, relay, client, other) = relayed_and_direct().await;
    let mut candidacy = election(&client, "me").stand();
    let lost = soon("leadership", candidacy.leading())
        .await
        .unwrap()
        .lost();
    relay.freeze();
    let first = spawn(candidacy.clone().resign());
    soon("the resignation", lost).await;
    let mut second = pin!(candidacy.resign());
    assert!((&mut second).now_or_never().is_none());
    relay.heal();
    soon("the second call", second).await.unwrap();
    assert_eq!(election(&other, "").leader().await.unwrap(), None);
    soon("the first call", first).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn election_lead_cancels_work_on_loss() {
    let (_server, client, operator) = two_clients().await;
    let done = election(&client, "me")
        .lead(async |leadership| leadership.fencing_token())
        .await;
    assert!(done.unwrap().get() > 0);
    let candidate = election(&client, "me");
    let cut = candidate.lead(async |leadership| {
        operator.delete(leadership.node(), None).await.unwrap();
        std::future::pending::<()>().await;
    });
    let cut = soon("the end", cut).await;
    assert_node_deleted(&cut);
    nothing_left(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_rejects_a_foreign_child() {
    let (_server, client) = one_client().await;
    drop(election(&client, "me").campaign().await.unwrap());
    let path = format!("{PATH}/_c_x-lock-0000000000");
    client.create(&path, "", Ephemeral).await.unwrap();
    let refused = election(&client, "me").campaign().await;
    assert_matches!(&refused, Err(Error::ForeignChild { path: found }) if *found == path);
    assert!(client.exists(&path).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn election_survives_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
        let leadership = election(&client, "me").campaign().await.unwrap();
        leadership.proclaim(&"me, really".to_owned()).await.unwrap();
        let observed = election(&client, "")
            .observe()
            .next()
            .await
            .unwrap()
            .unwrap();
        assert_eq!(observed.unwrap().data, "me, really", "{fault:?}");
        leadership.release().await.unwrap();
        nothing_left(&client).await;
    })
    .await;
    assert!(happened >= 6, "{happened}");
    dropped_at_every_await(&client, async || election(&client, "me").campaign().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_observer_ignores_unrelated_znodes() {
    let (_server, client) = one_client().await;
    for path in ["/locks", PATH, &format!("{PATH}/config")] {
        client.create(path, "", Persistent).await.unwrap();
    }
    let election = election(&client, "me").layout(Layout::Kazoo);
    let mut leaders = election.observe();
    let none = next(&mut leaders).await;
    assert_eq!(none.unwrap(), None);
    let leadership = election.campaign().await.unwrap();
    let leader = next(&mut leaders).await;
    assert_eq!(leader.unwrap().unwrap().node, leadership.node());
}

/// Leaders are partitioned and killed; no two ever consider themselves leader at the same time.
#[tokio::test(flavor = "multi_thread")]
async fn election_never_has_two_leaders() {
    const SESSION: Duration = Duration::from_millis(500);
    let server = Servers::start(Duration::from_millis(50)).await;
    let (newest, terms) = (Arc::new(Mutex::new(None)), Arc::new(AtomicUsize::new(0)));
    let candidates: Vec<_> = (0..4)
        .map(|n| {
            let (address, newest, terms) = (server.address(), newest.clone(), terms.clone());
            spawn(async move {
                let relay = Relay::to(address);
                while terms.load(Ordering::SeqCst) < scaled(6, 16) {
                    relay.heal();
                    let client = connect(relay.address(), SESSION).await;
                    let candidate = election(&client, &n.to_string());
                    let _ = candidate
                        .lead(async |leadership| {
                            let token = Some(leadership.fencing_token());
                            // Every other leader is partitioned, and leads until it sees the loss.
                            let is_cut = terms.fetch_add(1, Ordering::SeqCst) % 2 == 0;
                            if is_cut {
                                relay.cut();
                            }
                            for _ in 0..if is_cut { u64::MAX } else { 20 } {
                                {
                                    let mut newest = newest.lock().unwrap();
                                    if leadership.state().is_lost() {
                                        return;
                                    }
                                    assert!(*newest <= token, "a later leader has begun");
                                    *newest = token;
                                }
                                sleep(Duration::from_millis(2)).await;
                            }
                        })
                        .await;
                    relay.heal();
                    if fastrand::bool() {
                        let _ = client.detach().await;
                    }
                }
            })
        })
        .collect();
    for candidate in candidates {
        soon("the end of a candidate", candidate).await.unwrap();
    }
}
