//! Irregular rounds: surplus, late and crashing members, and abandoned rounds.

use std::assert_matches;
use std::collections::HashMap;
use std::sync::Mutex;

use futures::future::join_all;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Acl, Client, Departures, DoubleBarrier, Error, Perms};
use quorate_server::Ensemble;
use quorate_testkit::{scaled, soon, spawn};
use tokio::sync::watch;

use super::{assert_no_znodes, double, enter_all, entering, leave_all, records};
use crate::support::{
    LONG, assert_node_deleted, children, connect, contenders, expire, one_client, server,
};

/// The report of each member's round, by member name.
type Reports = Mutex<HashMap<String, Departures>>;

/// Checks a report against the earlier ones. Returns whether it is the first of its round.
fn record(reports: &Reports, report: &Departures) -> bool {
    let mut reports = reports.lock().unwrap();
    let known = reports.len();
    for name in report.finished.iter().chain(&report.lost) {
        let first = reports
            .entry(name.clone())
            .or_insert_with(|| report.clone());
        assert_eq!(first, report);
    }
    reports.len() > known
}

/// Five members share a barrier of three, and enter again immediately after they leave, drop their
/// guard or lose their session. `QUORATE_BARRIER_ROUNDS` sets the number of rounds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn double_barrier_makes_progress_with_surplus_and_crashing_members() {
    let rounds = std::env::var("QUORATE_BARRIER_ROUNDS");
    let rounds: u32 = rounds.map_or(scaled(50, 200), |rounds| rounds.parse().unwrap());
    let server = server().await;
    let (reports, completed) = (Reports::default(), watch::Sender::new(0));
    let member = async |mut client: Client| {
        loop {
            let inside = double(&client, 3).enter(0).await.unwrap();
            let node = inside.node().to_owned();
            match fastrand::u32(..20) {
                0 => {
                    expire(&server, client.session().unwrap()).await;
                    client = server.client(LONG).await;
                }
                1 | 2 => drop(inside),
                _ => {
                    let report = inside.leave().await.unwrap();
                    assert!(report.finished.iter().any(|name| node.ends_with(name)));
                    assert!(report.finished.len() + report.lost.len() >= 3, "{report:?}");
                    completed.send_modify(|count| *count += u32::from(record(&reports, &report)));
                }
            }
        }
    };
    let clients = join_all((0..5).map(|_| server.client(LONG))).await;
    let progress = async {
        let mut completed = completed.subscribe();
        while *completed.borrow_and_update() < rounds {
            soon("the next round", completed.changed()).await.unwrap();
        }
    };
    tokio::select! {
        _ = join_all(clients.into_iter().map(&member)) => unreachable!("members never stop"),
        () = progress => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_gives_a_restarted_member_the_same_report() {
    let (_server, client) = one_client().await;
    let barrier = double(&client, 3);
    let [a, b, c] = enter_all(&barrier, ["a", "b", "c"]).await;
    drop(c);
    let [c] = enter_all(&barrier, ["c"]).await;
    let report = leave_all([a, b, c]).await;
    assert_eq!(report.finished, ["a", "b", "c"]);
    assert_eq!(report.lost, ["c"]);
    assert_no_znodes(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_admits_no_member_after_its_founders_have_left() {
    let (_server, client) = one_client().await;
    let barrier = double(&client, 1);
    let [founder] = enter_all(&barrier, ["founder"]).await;
    let [late] = enter_all(&barrier, ["late"]).await;
    let founder = spawn(founder.leave());
    // The count includes `ready`.
    contenders(&client, 2).await;
    let next = entering(barrier.data("next"));
    contenders(&client, 3).await;
    assert!(!founder.is_finished() && !next.is_finished());
    let report = leave_all([late]).await;
    assert_eq!(report.finished, ["founder", "late"]);
    assert_eq!(soon("the end", founder).await.unwrap().unwrap(), report);
    let next = soon("entry", next).await.unwrap().unwrap();
    assert_eq!(leave_all([next]).await.finished, ["next"]);
    assert_no_znodes(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_counts_again_after_an_abandoned_round() {
    let (_server, client) = one_client().await;
    let barrier = double(&client, 2);
    drop(enter_all(&barrier, ["a", "b", "surplus"]).await);
    let alone = barrier.enter_timeout(0, std::time::Duration::ZERO).await;
    assert_matches!(alone, Err(Error::TimedOut { .. }));
    let report = leave_all(enter_all(&barrier, ["c", "d"]).await).await;
    assert_eq!(report.finished, ["c", "d"]);
    assert!(report.lost.is_empty(), "{report:?}");
    assert_no_znodes(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_needs_only_the_documented_permissions() {
    let (_server, client) = one_client().await;
    let acl = [Acl::world(Perms::READ | Perms::CREATE | Perms::DELETE)];
    let barrier = double(&client, 2).acl(acl);
    let [a, b] = enter_all(&barrier, ["a", "b"]).await;
    let [late] = enter_all(&barrier, ["late"]).await;
    drop(b);
    assert_eq!(leave_all([a, late]).await.finished, ["a", "late"]);
    assert_no_znodes(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_uses_the_permissions_of_provisioned_paths() {
    let (_server, client) = one_client().await;
    for path in ["/step", "/step-finished"] {
        client.create(path, "", Persistent).await.unwrap();
    }
    let barrier = DoubleBarrier::new(&client, "/step", 2).acl([Acl::world(Perms::READ)]);
    let report = leave_all(enter_all(&barrier, ["a", "b"]).await).await;
    assert_eq!(report.finished, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_recovers_when_its_records_fill_a_quota() {
    let ensemble = Ensemble::builder()
        .voters(1)
        .configure(|config| config.enforce_quota = true);
    let ensemble = ensemble.start().await.unwrap();
    let client = connect(&ensemble.connect_string(), LONG).await;
    for (path, data) in [
        ("/step-finished", ""),
        ("/zookeeper/quota/step-finished", ""),
        (
            "/zookeeper/quota/step-finished/zookeeper_limits",
            "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=10",
        ),
        (
            "/zookeeper/quota/step-finished/zookeeper_stats",
            "count=0,bytes=0",
        ),
    ] {
        client.create(path, data, Persistent).await.unwrap();
    }
    let barrier = DoubleBarrier::new(&client, "/step", 1);
    let founder = enter_all(&barrier, ["founder"]).await;
    soon("a full quota", async {
        while barrier.enter(0).await.is_ok() {}
    })
    .await;
    drop(founder);
    assert_eq!(
        leave_all(enter_all(&barrier, ["next"]).await)
            .await
            .finished,
        ["next"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_recovers_from_the_deletion_of_a_directory() {
    let (_server, client) = one_client().await;
    let barrier = double(&client, 1);
    let [first] = enter_all(&barrier, ["first"]).await;
    let directory = children(&client, &records())
        .await
        .into_iter()
        .max()
        .unwrap();
    for path in [format!("{directory}/open"), directory] {
        client
            .delete(&format!("{}/{path}", records()), None)
            .await
            .unwrap();
    }
    let [second] = enter_all(&barrier, ["second"]).await;
    assert_node_deleted(&soon("the error", first.leave()).await);
    assert_eq!(leave_all([second]).await.finished, ["second"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn double_barrier_closes_a_round_whose_report_is_too_large() {
    let server = server().await;
    let builder = Client::builder().max_frame(1_200);
    let client = builder
        .connect(&server.address().to_string())
        .await
        .unwrap();
    let label = "x".repeat(600);
    // The labels fit neither the roster nor the report.
    let barrier = double(&client, 2);
    let founders = enter_all(&barrier, [label.as_str(); 2]).await;
    let late = enter_all(&barrier, [label.as_str(); 2]).await;
    let report = leave_all(founders.into_iter().chain(late)).await;
    assert_eq!(
        Vec::from_iter(report.finished.iter().map(String::len)),
        [36; 4]
    );
    // Nor do the names of this many members.
    let [a, b] = enter_all(&barrier, ["", ""]).await;
    for _ in 0..40 {
        drop(enter_all(&barrier, [""]).await);
    }
    let both = async { tokio::join!(a.leave(), b.leave_without_report()) };
    let (with_report, without) = soon("the end", both).await;
    assert_matches!(with_report, Err(Error::Payload { .. }));
    without.unwrap();
    assert_no_znodes(&client).await;
}
