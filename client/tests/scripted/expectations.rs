//! A write that relies on the leader's check of its expected znode reaches no other leader.

use quorate_client::__private::{checks_znodes, expecting, is_unchecked, only_if_checked};
use quorate_client::Outcome;
use quorate_proto::{Extensions, MultiHeader, OpCode};
use quorate_testkit::{soon, until};

use super::server::{LONG, connected};

#[tokio::test(start_paused = true)]
async fn write_is_not_sent_on_a_later_connection_without_the_check() {
    let (server, client, mut peer) = connected().await;
    let delete = client.transaction().delete("/a", None);
    let delete = only_if_checked(expecting(delete, 5));
    // This makes the client query the features.
    let _read = client.linearizable().exists("/");
    let query = peer.query().await;
    peer.offer(&query, Extensions::EXPECTED, 7).await;
    until("the feature", async || checks_znodes(&client)).await;
    peer.answer(OpCode::Multi, &MultiHeader::END).await;
    peer.expect(OpCode::Exists).await;
    let _sent = delete.clone().commit();
    peer.expect(OpCode::Multi).await;

    drop(peer);
    until("the loss", async || !checks_znodes(&client)).await;
    let queued = delete.clone().commit();
    let _peer = server.serve(LONG).await;
    let error = soon("the refusal", queued).await.unwrap_err();
    assert!(is_unchecked(&delete, &error), "{error}");
    assert_eq!(error.outcome(), Outcome::DidNotHappen);
}
