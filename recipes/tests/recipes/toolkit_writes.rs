//! The toolkit's writes to persistent znodes.

use quorate_proto::OpCode;
use quorate_recipes::client::OPEN_ACL;
use quorate_recipes::toolkit::Requests;
use quorate_recipes::{Acl, Outcome, Perms};
use quorate_testkit::relay::{Fault, Traffic};
use quorate_testkit::soon;

use crate::support::{OPERATIONS, one_client, relayed, relayed_and_direct, with_every_fault};

#[tokio::test(flavor = "multi_thread")]
async fn create_and_delete_report_their_effect_after_a_lost_reply() {
    let (_server, relay, client) = relayed().await;
    let requests = Requests::new(&client);
    with_every_fault(&relay, &OPERATIONS, async |_| {
        for is_first in [true, false] {
            let created = requests.create("/votes/a", "yes", OPEN_ACL).await;
            assert_eq!(created.unwrap(), is_first);
        }
        for is_first in [true, false] {
            assert_eq!(requests.delete("/votes/a").await.unwrap(), is_first);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn create_leaves_no_ancestor_that_forbids_children() {
    let (_server, client) = one_client().await;
    let acl = [Acl::world(Perms::READ)];
    let created = Requests::new(&client).create("/apps/a/b", "", &acl).await;
    assert_eq!(created.unwrap_err().outcome(), Outcome::DidNotHappen);
    assert!(client.exists("/apps").await.unwrap().is_none());
}

#[tokio::test]
#[ignore = "slow"]
async fn set_is_not_denied_if_the_client_closes_after_its_request() {
    let (_server, relay, client, operator) = relayed_and_direct().await;
    let direct = Requests::new(&operator);
    direct.create("/value", "", OPEN_ACL).await.unwrap();
    relay.inject(Fault::LoseReply(OpCode::SetData));
    let end = async {
        relay.until(Traffic::is_through_with_faults).await;
        relay.cut();
        drop(client.close().await);
    };
    let both = async { tokio::join!(Requests::new(&client).set("/value", "new"), end) };
    let (written, ()) = soon("the end", both).await;
    assert_eq!(direct.get("/value").await.unwrap().unwrap().0, "new");
    // A server may have replayed the reply before the cut.
    if let Err(error) = written {
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    }
}
