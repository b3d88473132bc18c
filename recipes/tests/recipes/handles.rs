//! Sharing handles between tasks, and passing plain values through them.

use std::assert_matches;
use std::time::Duration;

use quorate_recipes::client::{Acl, Perms};
use quorate_recipes::{
    Config, ConfigTree, Election, Error, FencingToken, Group, Instance, Job, Json, Lock,
    NameService, Pick, Queue,
};
use quorate_testkit::{soon, spawn, until};
use tokio::sync::mpsc;

use crate::clock::with_stopped_clock;
use crate::support::{LONG, PATH, next, nothing_left, one_client};

#[tokio::test(flavor = "multi_thread")]
async fn candidacy_lasts_until_a_clone_resigns_or_all_are_dropped() {
    let (_server, client) = one_client().await;
    let election = Election::new(&client, PATH);
    let mut clone = election.stand().clone();
    let leadership = soon("a term", clone.leading()).await.unwrap();
    clone.clone().resign().await.unwrap();
    assert!(leadership.state().is_lost() && clone.leading().await.is_err());
    drop(leadership);
    soon("a repetition", clone.resign()).await.unwrap();

    let mut clone = election.stand().clone();
    drop(soon("a term", clone.leading()).await.unwrap());
    drop(clone);
    let successor = soon("a successor", election.campaign()).await.unwrap();
    successor.release().await.unwrap();
    assert!(election.leader().await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn debug_of_handles_omits_data_and_acls() {
    let (_server, client) = one_client().await;
    let secret = "tulip".to_owned();
    Config::new(&client, "/app/a").set(&secret).await.unwrap();
    let tree = ConfigTree::<String>::new(&client, "/app").await.unwrap();
    let acl = [Acl::new(Perms::ALL, "auth", "ann:tulip")];
    let election = Election::new(&client, PATH).data("tulip").acl(&acl);
    let text = format!("{tree:?} {election:?}");
    assert!(text.contains("/app") && text.contains(PATH), "{text}");
    assert!(!text.contains("tulip") && !text.contains("116, 117, 108"));
}

#[tokio::test(flavor = "multi_thread")]
async fn config_tree_changes_outlive_the_tree() {
    let (_server, client) = one_client().await;
    let tree = ConfigTree::<u32>::new(&client, "/app").await;
    let mut changes = tree.unwrap().clone().changes();
    let change = spawn(async move { next(&mut changes).await.unwrap() });
    Config::new(&client, "/app/a").set(&7).await.unwrap();
    assert_eq!(change.await.unwrap(), ("a".to_owned(), Some(7)));
}

#[tokio::test(flavor = "multi_thread")]
async fn resolver_clones_share_failures() {
    let (_server, client) = one_client().await;
    let names = NameService::new(&client, "/services");
    for id in ["a", "b"] {
        let instance = Instance::named("web").id(id);
        names.publish(&instance).await.unwrap();
    }
    let web = names.resolver::<()>("web", Pick::RoundRobin).await.unwrap();
    web.clone().failed("a");
    web.clone().failed("a");
    assert!((0..2).all(|_| web.pick().unwrap().id == "b"));
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_are_stored_as_text_and_unit_as_nothing() {
    let (_server, client) = one_client().await;
    let limit = Config::<u8>::new(&client, "/limit");
    limit.set(&42).await.unwrap();
    assert_eq!(client.get_data("/limit").await.unwrap().0, "42");
    for (text, value) in [(" 7\n", Some(7)), ("256", None), ("7x", None)] {
        client.set_data("/limit", text, None).await.unwrap();
        assert_eq!(limit.get().await.ok().map(|it| it.unwrap().value), value);
    }
    let group = Group::<()>::new(&client, "/group");
    let _member = group.join("a", &()).await.unwrap();
    assert!(group.members().await.unwrap().contains_key("a"));
}

#[test]
fn fencing_token_round_trips_as_a_number() {
    let token = FencingToken::from(i64::MAX);
    let text = serde_json::to_string(&token).unwrap();
    assert_eq!(text, i64::MAX.to_string());
    assert_eq!(text.parse(), Ok(token));
    assert_eq!(serde_json::from_str(&text).ok(), Some(token));
    assert!("0x1".parse::<FencingToken>().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_payload_need_not_be_clone() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Mail(u8);

    let (_server, client) = one_client().await;
    let queue = Queue::<Json<Mail>>::new(&client, PATH);
    queue.clone().put(&Json(Mail(1))).await.unwrap();
    let take = async || soon("the item", queue.take()).await.unwrap();
    take().await.release().await.unwrap();
    take().await.into_parts().1.requeue().await.unwrap();
    let (payload, claim) = take().await.into_parts();
    assert_eq!(payload, Json(Mail(1)));
    claim.done().await.unwrap();
    assert!(queue.is_empty().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_timeout_limits_only_the_wait_for_an_item() {
    let (server, client) = one_client().await;
    let queue = Queue::new(&client, PATH).data("host-7");
    for time in [Duration::ZERO, Duration::from_millis(50)] {
        assert_matches!(queue.take_timeout(time).await, Err(Error::TimedOut { .. }));
        nothing_left(&client).await;
    }
    let consumer = queue.clone();
    let taken = spawn(async move { consumer.take_timeout(LONG).await });
    until("a waiter", async || {
        queue.waiters().await.unwrap().len() == 1
    })
    .await;
    assert_eq!(queue.waiters().await.unwrap()[0].data, "host-7");
    queue.put_str("hello").await.unwrap();
    taken.await.unwrap().unwrap().release().await.unwrap();
    // On real time, the attempt would also give up on a server that stalls for a second.
    with_stopped_clock(async || {
        let queue = Queue::<String>::new(&server.client(LONG).await, PATH).data("host-7");
        let item = queue.take_timeout(Duration::ZERO).await.unwrap();
        assert_eq!(item.payload(), "hello");
        let claimed = queue.claimed().await.unwrap();
        assert!(claimed[0].data.starts_with(b"host-7 "));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn spawned_job_keeps_state_between_runs() {
    let (_server, client) = one_client().await;
    let (sender, mut counts) = mpsc::channel(1);
    let _job = spawn(async move {
        let (job, mut runs) = (Job::new(&client, PATH), 0);
        job.every_mut(Duration::from_millis(10), async move |_| {
            runs += 1;
            let _ = sender.send(runs).await;
        })
        .await
    });
    for expected in 1..=2 {
        assert_eq!(soon("a run", counts.recv()).await, Some(expected));
    }
}

#[test]
fn json_may_start_with_a_byte_order_mark() {
    use quorate_recipes::{Json, Payload};
    assert_eq!(Json::decode(&"\u{feff}7".into()).unwrap(), Json(7));
}

/// Boxing must not take away an auto trait, and the alias must accept the prelude's arguments.
#[allow(dead_code, reason = "it only has to compile")]
fn futures_keep_their_traits(
    lock: &quorate_recipes::Lock,
    cluster: &quorate_recipes::coordination::Cluster,
) -> quorate_recipes::Result<(), String> {
    fn shareable(_: impl Send + Sync) {}
    shareable((lock.acquire(), cluster.master("m").run()));
    tokio::spawn(cluster.master("m").run());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_name_their_process_but_candidates_do_not() {
    let (_server, client) = one_client().await;
    let held = Lock::new(&client, "/lock").acquire().await.unwrap();
    let (data, _) = client.get_data(held.node()).await.unwrap();
    let name = String::from_utf8(data.to_vec()).unwrap();
    let (host, process) = name.rsplit_once(':').unwrap();
    assert!(!host.is_empty());
    assert_eq!(process, std::process::id().to_string());

    let election = Election::new(&client, "/election");
    let leadership = election.campaign().await.unwrap();
    assert_eq!(client.get_data(leadership.node()).await.unwrap().0, "");
}
