//! Rounds with a scripted member of another library.

use quorate_proto::OpCode;
use quorate_recipes::CreateMode::{Ephemeral, Persistent};
use quorate_recipes::{Client, Inside};
use quorate_testkit::{soon, spawn};

use super::{assert_no_znodes, double, enter_all, entering};
use crate::support::{PATH, contenders, one_client, relayed_and_direct};

const NAME: &str = "fffffffe-ffff-4fff-bfff-ffffffffffff";

/// Enters our member, and then a foreign one that opens the barrier. Returns ours.
async fn enter_beside(client: &Client, foreign: &str) -> Inside {
    let ours = entering(double(client, 2).data("ours"));
    contenders(client, 1).await;
    let open = client.transaction().create(foreign, "foreign", Ephemeral);
    let open = open.create(&format!("{PATH}/ready"), "127.0.0.1", Persistent);
    open.commit().await.unwrap();
    soon("entry", ours).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_does_not_wait_for_a_foreign_member_of_the_next_round() {
    let (_server, client) = one_client().await;
    let (foreign, ready) = (format!("{PATH}/{NAME}"), format!("{PATH}/ready"));
    let ours = enter_beside(&client, &foreign).await;
    assert!(
        ours.node() > foreign.as_str(),
        "the lowest name leaves last"
    );
    let leaving = spawn(ours.leave());
    contenders(&client, 2).await;
    assert!(!leaving.is_finished());
    // Curator enters again under the same name.
    let left = client
        .transaction()
        .delete(&foreign, None)
        .delete(&ready, None);
    left.create(&foreign, "", Ephemeral).commit().await.unwrap();
    let report = soon("the end", leaving).await.unwrap().unwrap();
    assert_eq!(report.lost, ["foreign"]);
    drop(enter_all(&double(&client, 2), ["next"]).await);
}

/// kazoo deletes `ready` as soon as its first member starts to leave.
#[tokio::test(flavor = "multi_thread")]
async fn double_barrier_is_opened_by_a_transient_ready_znode() {
    let (_server, relay, client, kazoo) = relayed_and_direct().await;
    let ours = entering(double(&client, 3));
    // The member watches `ready`, and then its own znode.
    relay
        .until(|traffic| traffic.answers(OpCode::Exists) >= 2)
        .await;
    let ready = format!("{PATH}/ready");
    let open = kazoo.transaction().create(&ready, "", Persistent);
    open.delete(&ready, None).commit().await.unwrap();
    let ours = soon("entry", ours).await.unwrap().unwrap();
    let _ = soon("the end", ours.leave()).await.unwrap();
    assert_no_znodes(&client).await;
}
