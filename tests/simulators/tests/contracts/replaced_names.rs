//! A master forgets replaced names, except for those that it is to keep.

use quorate_recipes::coordination::Cluster;
use tokio::select;

use super::{PATH, Result, Server, advance, connect, simulate};

#[test]
fn master_forgets_only_the_other_names_and_only_after_two_session_timeouts() {
    simulate(async |host| {
        let client = connect(host, Server::Leader).await?;
        let timeout = client.session().unwrap().timeout().as_millis() as u64;
        let cluster = Cluster::new(&client, PATH);
        let master = cluster.master("m").forget_replaced_except(["first"]);
        let znodes = async || {
            let mut names = client.get_children(&format!("{PATH}/tasks")).await?;
            names.sort();
            Result::Ok(names)
        };
        let history = async {
            cluster.add_task("first").await?;
            cluster.replace_tasks(["first"], ["second"]).await?;
            cluster.replace_tasks(["second"], ["third"]).await?;
            advance(2 * timeout - 100).await;
            assert_eq!(znodes().await?, ["first", "second", "third"]);
            advance(timeout + 10_000).await;
            assert_eq!(znodes().await?, ["first", "third"]);
            cluster.add_task("first").await?;
            assert!(cluster.tasks().await?.keys().eq(["third"]));
            Ok(())
        };
        select! {
            biased;
            error = Box::pin(master.run()) => Err(error),
            outcome = history => outcome,
        }
    })
    .unwrap();
}
