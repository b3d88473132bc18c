//! The toolkit suffices for the rendezvous of the ZooKeeper paper.
//!
//! The owner of a job creates an ephemeral znode, and passes its path to one master and to workers,
//! which start in any order. The master writes its address to the znode. The workers wait for that
//! address, and stop when the znode is gone.

use std::{cell::RefCell, rc::Rc, time::Duration};

use quorate_recipes::toolkit::{Ephemeral, Requests};
use quorate_recipes::{Client, Result};

/// Starts a job, which ends when the result is dropped or its session expires.
async fn start_job(client: &Client) -> Result<Ephemeral> {
    Ephemeral::builder(client).create_in("/jobs").await
}

/// Publishes the master's address, which must not be empty. Returns `false` if the job has ended.
async fn publish(client: &Client, job: &str, address: &str) -> Result<bool> {
    let requests = Requests::new(client);
    requests.in_any_session(|| requests.set(job, address)).await
}

/// Waits for an address other than `known`, which is empty at first.
/// Returns `None` once the job has ended.
async fn next_address(client: &Client, job: &str, known: &str) -> Result<Option<String>> {
    let next = Requests::new(client).wait_until(job, |znode| match znode {
        None => Some(None),
        Some((data, _)) if data == known.as_bytes() => None,
        Some((data, _)) => Some(Some(String::from_utf8_lossy(data).into_owned())),
    });
    next.await
}

#[test]
fn workers_follow_the_job() {
    quorate_simulation::Simulation::new()
        .seeds(10)
        .check(|sim| {
            // The latest job, as a scheduler would pass it on, and the address that each worker uses.
            let latest = Rc::new(RefCell::new("/none".to_owned()));
            let in_use = Rc::new(RefCell::new([String::new(), String::new()]));

            let job = latest.clone();
            sim.processes(1, async move |owner| {
                // As with Apache ZooKeeper, which cannot replay a lost reply.
                let builder = owner.builder().recover_lost_replies(false);
                let session = builder.connect(&owner.servers()).await?.this_session();
                let owned = start_job(&session).await?;
                job.replace(owned.path().to_owned());
                // Other jobs are cancelled during their creation, or dropped after it.
                for limit in [0, 5_000].repeat(10).into_iter().map(Duration::from_millis) {
                    owner.work(1_000).await;
                    let _ = tokio::time::timeout(limit, start_job(&session)).await;
                }
                while !owner.is_over() && !session.state().is_over() {
                    owner.work(500).await;
                }
                Ok(())
            });
            let job = latest.clone();
            sim.processes(1, async move |master| {
                master.work(3_000).await;
                let client = master.client();
                let job = job.borrow().clone();
                let address = format!("master{job}");
                publish(&client, &job, "temporary").await?;
                master.work(20).await;
                publish(&client, &job, &address).await?;
                next_address(&client, &job, &address).await?;
                Ok(())
            });
            let job = latest.clone();
            let addresses = in_use.clone();
            sim.processes(2, async move |worker| {
                worker.work(500).await;
                let client = worker.client();
                let job = job.borrow().clone();
                let mut known = String::new();
                // This loop must survive all faults, and end after the owner has gone.
                while let Some(address) = next_address(&client, &job, &known).await.unwrap() {
                    addresses.borrow_mut()[worker.index()] = address.clone();
                    known = address;
                }
                Ok(())
            });
            // No cancelled call has left a znode, and both workers have found the latest job's master.
            sim.eventually(move |tree| {
                let master = format!("master{}", latest.borrow());
                tree.children("/jobs").len() == 1 && in_use.borrow().iter().all(|it| *it == master)
            });
        });
}
