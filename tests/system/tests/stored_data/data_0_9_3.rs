//! The recipes and the members of an ensemble continue from the files that release 0.9.3 left when
//! it was killed.

use std::assert_matches;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use quorate_recipes::{
    Acl, Client, DelayQueue, DoubleBarrier, Error, Inside, Job, Lease, Perms, Queue,
};
use quorate_server::Server;
use quorate_system_tests::queues::consume;
use quorate_testkit::{files, soon, until};

use super::fixture::serve;
use super::hosts::{Access, Hosts, Stage, network};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.9.3";

/// Without `reconfigEnabled`, a client sees the lines of its server, which have no version.
pub(super) const PLAIN: Stage = Stage {
    name: "plain",
    members: &[1, 2, 3],
    version: 0,
    znodes: &["before"],
};
/// Each server lists itself as `0.0.0.0`, and the others at the address of the network's bridge.
pub(super) const WILDCARD: Stage = Stage {
    name: "wildcard",
    ..PLAIN
};

#[tokio::test]
async fn members_continue_and_store_their_membership() {
    let Some(_network) = network() else { return };
    for stage in [PLAIN, WILDCARD] {
        let hosts = Hosts::copy(FIXTURE, Access::Writable, stage);
        let mut servers = [1, 2, 3].map(|id| (id, hosts.start(id)));
        for (id, server) in &mut servers {
            hosts.assert_serves_data(*id, server).await;
            hosts.await_stored_membership(*id).await;
        }
        drop(servers);
        for id in [1, 2, 3] {
            hosts.assert_knows_its_peers(id).await;
            assert_eq!(files::count(&hosts.home(id).path("conf"), ""), 1);
        }
        hosts.assert_continue(&[1, 2]).await;
    }
}

#[tokio::test]
async fn leases_and_jobs_continue() {
    let (_server, client) = serve_recipes().await;
    soon("the leases", Box::pin(leases(&client))).await.unwrap();
    soon("the job", Box::pin(job(&client))).await.unwrap();
}

/// Release 0.9.3 had requeued the item with three payloads as a whole, and had claimed it again.
#[tokio::test]
async fn queues_deliver_every_payload() {
    let (_server, client) = serve_recipes().await;
    assert_queue_delivers(&client, &["a", "b", "c", "single"]).await;
    let delay = DelayQueue::<String>::new(&client, "/delay");
    let item = soon("the item", delay.take()).await.unwrap();
    assert_eq!((item.payload().as_str(), item.retries()), ("retried", 0));
}

#[tokio::test]
async fn round_and_members_without_a_step_count_for_any_step() {
    let (_server, client) = serve_recipes().await;
    complete_round(&client, 7).await;
    drop(enter(&client, "/waiting", 8).await);
}

#[tokio::test]
async fn client_with_a_default_acl_shares_the_stored_directory_of_receipts() {
    let (server, client) = serve_recipes().await;
    let _alice = put_as("alice", &server, "/recipes").await;
    assert_eq!(children(&client, "/quorate/receipts").await, 2);
    assert!(
        client
            .exists("/quorate-receipts-0")
            .await
            .unwrap()
            .is_none()
    );
}

async fn serve_recipes() -> (Server, Client) {
    serve(&Path::new(FIXTURE).join("data/version-2")).await
}

/// One lease runs until the next century, and its holder has ended the other.
pub(super) async fn leases(client: &Client) -> Result<(), Error> {
    const TERM: Duration = Duration::from_secs(60);
    let successor = Lease::new(client, "/lease", "new");
    assert_eq!(successor.term().await?.unwrap().holder, "old");
    assert_matches!(successor.obtain(TERM).await, Err(Error::Busy { .. }));
    assert!(Lease::new(client, "/lease", "old").end().await?);
    successor.obtain(TERM).await?;
    Lease::new(client, "/ended-lease", "new").obtain(TERM).await
}

/// One run was complete, and the host was killed during the next.
pub(super) async fn job(client: &Client) -> Result<(), Error> {
    let [complete, interrupted] =
        [1_000_000, 2_000_000].map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds));
    let job = Job::new(client, "/job").at_least_once();
    assert_eq!(job.last_run().await?, Some(complete));
    assert_eq!(job.run_at(complete, |_| async {}).await?, None);
    assert_eq!(job.run_at(interrupted, |_| async {}).await?, Some(()));
    assert_eq!(job.last_run().await?, Some(interrupted));
    Ok(())
}

/// Checks that the queue has exactly these payloads, once the claim of its killed consumer has expired.
pub(super) async fn assert_queue_delivers(client: &Client, payloads: &[&str]) {
    let queue = Queue::<String>::new(client, "/queue");
    let is_unclaimed = async || queue.claimed().await.unwrap().is_empty();
    until("the end of the claim", is_unclaimed).await;
    for expected in payloads {
        assert_eq!(soon(expected, consume(&queue)).await.unwrap(), *expected);
    }
    assert!(queue.is_empty().await.unwrap());
}

/// Joins the stored round and completes it. One founder had finished, and the other is still inside,
/// because its session has a timeout of an hour.
pub(super) async fn complete_round(client: &Client, step: u64) {
    let inside = enter(client, "/round", step).await;
    let members = barrier(client, "/round").members().await.unwrap();
    let founder = members.iter().find(|it| it.data == "working").unwrap();
    client.delete(&founder.node, None).await.unwrap();
    let report = soon("the report", inside.leave()).await.unwrap();
    assert_eq!(report.finished, ["finished", "new"]);
    assert_eq!(report.lost, ["working"]);
}

pub(super) fn barrier(client: &Client, path: &str) -> DoubleBarrier {
    DoubleBarrier::new(client, path, 2).data("new")
}

pub(super) async fn enter(client: &Client, path: &str, step: u64) -> Inside {
    soon(path, barrier(client, path).enter(step)).await.unwrap()
}

/// Puts an item into the queue of a `user` whose default ACL admits no one else. The returned client
/// keeps its receipt.
pub(super) async fn put_as(user: &str, server: &Server, chroot: &str) -> Client {
    let builder = Client::builder()
        .credential("digest", format!("{user}:secret"))
        .default_acl([Acl::new(Perms::ALL, "auth", "")])
        .chroot(chroot);
    let client = builder.connect(&server.connect_string()).await.unwrap();
    let queue = Queue::<String>::new(&client, format!("/{user}"));
    soon("the put", queue.put_str("new")).await.unwrap();
    client
}

pub(super) async fn children(client: &Client, path: &str) -> i32 {
    client.exists(path).await.unwrap().unwrap().num_children
}
