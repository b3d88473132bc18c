//! Advances sequence counters, so that an imported znode does not issue a number twice.

use std::collections::BTreeMap;

use quorate_client::{Client, CreateMode, Data, Error, path};
use quorate_proto::ErrorCode;
use quorate_proto::frame::DEFAULT_MAX_FRAME;
use quorate_proto::programs::export::Znode;

use super::source::{Failures, next_number, number};
use crate::output::console::note;
use crate::output::result::Failure;

/// The most sequence numbers that one transfer consumes, regardless of the values in the export.
/// This is about a minute of work for the servers.
pub(super) const BUDGET: u32 = 1_000_000;

/// The most counters that get a warning of their own.
const MAX_WARNINGS: usize = 10;

/// The child that consumes a number. `quorate-server history` omits it by this name.
const CHILD: &str = "quorate-cli-counts";

/// The counters that fail a transfer if they stay behind. The others cause a warning.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Required {
    All,
    /// Those of znodes that have a sequential child. Any deleted child also consumes a number.
    InUse,
}

/// The counters to advance, by path.
#[derive(Debug, Default)]
pub(super) struct Counters(BTreeMap<String, Counter>);

#[derive(Debug, Default, Clone, Copy)]
struct Counter {
    /// The lowest number that the next sequential child may get.
    next: u32,
    /// Whether a transferred child has a number from this counter.
    is_in_use: bool,
}

impl Counters {
    /// Records the counter of a znode, and its use of the counter of its parent, which comes first.
    pub(super) fn record(&mut self, znode: &Znode) {
        if let Some(next) = znode.next_number {
            self.raise(&znode.path, next);
        }
        if let Some(number) = number(&znode.path)
            && let Some(counter) = path::parent(&znode.path).and_then(|path| self.0.get_mut(path))
        {
            counter.is_in_use |= number < counter.next;
        }
    }

    /// Requires the counter of `path` to reach at least `next`.
    pub(super) fn raise(&mut self, path: &str, next: u32) {
        let counter = self.0.entry(path.to_owned()).or_default();
        counter.next = next.max(counter.next);
    }

    /// Advances the counters on the servers. Consumes at most `left` numbers.
    pub(super) async fn advance(
        &self,
        client: &Client,
        mut left: u32,
        required: Required,
        failures: &mut Failures,
    ) -> Result<(), Failure> {
        let mut counters = Vec::from_iter(&self.0);
        // Neither unused counters nor one high counter may use up the budget of the others.
        counters.sort_by_key(|(_, counter)| (!counter.is_in_use, counter.next));
        let mut warnings = 0;
        for (path, &Counter { next, is_in_use }) in counters {
            let reason = match advance_one(client, path, next, &mut left).await {
                Ok(0) => continue,
                Ok(missing) => format!(
                    "the sequence counter of {path} is at {}, not {next}, so new sequential znodes \
                     repeat earlier numbers. Each number takes a write: repeat the command with \
                     -skip to advance it by another {BUDGET}",
                    next - missing
                ),
                Err(error) => format!(
                    "cannot advance the sequence counter of {path} to {next}, which requires \
                     creating and deleting a child: {error}"
                ),
            };
            if is_in_use || required == Required::All {
                failures.add(Failure::Refused(reason))?;
                continue;
            }
            warnings += 1;
            if warnings <= MAX_WARNINGS {
                note(format!("warning: {reason}"));
            }
        }
        if warnings > MAX_WARNINGS {
            note(format!(
                "warning: {warnings} sequence counters without sequential children are behind"
            ));
        }
        Ok(())
    }
}

/// Advances a counter to `next` within the budget `left`, and returns by how much it is behind.
async fn advance_one(client: &Client, path: &str, next: u32, left: &mut u32) -> Result<u32, Error> {
    /// The most children that are created and deleted in one transaction.
    const BATCH: u32 = 500;
    let stat = client.exists(path).await?;
    let mut missing = stat.map_or(0, |stat| next.saturating_sub(next_number(&stat)));
    let child = path::join(path, CHILD);
    let mut batch = BATCH;
    while missing > 0 && *left > 0 {
        batch = batch.min(missing).min(*left);
        let transaction = (0..batch).fold(client.transaction(), |transaction, _| {
            let transaction = transaction.create(&child, Data::NULL, CreateMode::Persistent);
            transaction.delete(&child, None)
        });
        match transaction.commit().await {
            Ok(_) => {
                missing -= batch;
                *left -= batch;
            }
            Err(error) if batch > 1 && is_over_a_limit(&error) => batch /= 2,
            // The server has deleted an empty container, or an expired TTL znode.
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => return Ok(0),
            // After a lost reply, only the counter shows whether the batch was applied.
            Err(error) if error.is_transient() => {
                *left -= batch;
                // The servers also close the connection if their limit is lower than the shell's.
                batch = batch.min(batch_within_default_limit(client, &child));
                let stat = client.linearizable().exists(path).await?;
                missing = stat.map_or(0, |stat| next.saturating_sub(next_number(&stat)));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(missing)
}

/// Returns how often one request of the default size can create and delete `child`.
fn batch_within_default_limit(client: &Client, child: &str) -> u32 {
    /// More than the fields of either operation, apart from its path.
    const OVERHEAD: usize = 64;
    let operation = client.chroot().len() + child.len() + OVERHEAD;
    let batch = DEFAULT_MAX_FRAME / (2 * operation);
    u32::try_from(batch).unwrap_or(u32::MAX).max(1)
}

fn is_over_a_limit(error: &Error) -> bool {
    matches!(error, Error::TooLarge { .. }) || error.code() == Some(ErrorCode::QUOTA_EXCEEDED)
}

#[cfg(test)]
mod tests {
    use quorate_proto::OpCode;
    use quorate_server::Server;
    use quorate_testkit::relay::{Fault, Relay};

    use quorate_proto::programs::export::Kind;

    use super::*;

    #[tokio::test]
    async fn counter_in_use_gets_the_budget_before_a_lower_unused_one() {
        let server = Server::builder().start().await.unwrap();
        let address = server.client_addr().unwrap().to_string();
        let client = Client::connect(&address).await.unwrap();
        let mut counters = Counters::default();
        for (path, next_number) in [
            ("/lock", Some(8)),
            ("/queue", Some(10)),
            ("/queue/item-0000000009", None),
        ] {
            client
                .create(path, "", CreateMode::Persistent)
                .await
                .unwrap();
            counters.record(&Znode {
                path: path.to_owned(),
                kind: Kind::Persistent,
                data: None,
                acl: Vec::new(),
                next_number,
            });
        }
        let mut failures = Failures::default();
        counters
            .advance(&client, 12, Required::InUse, &mut failures)
            .await
            .unwrap();
        assert!(failures.0.is_empty(), "{failures:?}");
        let next = async |path| next_number(&client.exists(path).await.unwrap().unwrap());
        assert_eq!((next("/queue").await, next("/lock").await), (10, 3));
        client.close().await.unwrap();
        server.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn batches_keep_their_size_after_lost_replies() {
        let server = Server::builder().start().await.unwrap();
        let relay = Relay::to(server.client_addr().unwrap());
        // Apache ZooKeeper cannot repeat a lost reply.
        let builder = Client::builder().recover_lost_replies(false);
        let client = builder.connect(relay.address()).await.unwrap().retrying();
        let created = client.create("/queue", "", CreateMode::Persistent);
        created.await.unwrap();
        relay.inject(Fault::LoseReply(OpCode::Multi));
        let mut left = BUDGET;
        let behind = advance_one(&client, "/queue", 2000, &mut left).await;
        assert_eq!(behind.unwrap(), 0);
        assert_eq!(relay.traffic().connections(), 2);
        // Four batches, and the empty transaction before the linearizable read.
        assert_eq!(relay.traffic().requests(OpCode::Multi), 5);
        client.close().await.unwrap();
        server.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn sequence_counters_advance_within_the_write_budget() {
        let server = Server::builder().start().await.unwrap();
        let address = server.client_addr().unwrap().to_string();
        let client = Client::connect(&address).await.unwrap();
        for path in ["/hostile", "/honest"] {
            let created = client.create(path, "", CreateMode::Persistent);
            created.await.unwrap();
        }
        let mut counters = Counters::default();
        counters.raise("/hostile", 20);
        counters.raise("/honest", 3);
        for (left, reached) in [(10, 7), (7, 14), (7, 20)] {
            let mut failures = Failures::default();
            counters
                .advance(&client, left, Required::All, &mut failures)
                .await
                .unwrap();
            let next = async |path| next_number(&client.exists(path).await.unwrap().unwrap());
            assert_eq!(next("/honest").await, 3);
            assert_eq!(next("/hostile").await, reached);
            let said: Vec<String> = failures.0.iter().map(ToString::to_string).collect();
            assert_eq!(said.len(), usize::from(reached < 20), "{said:?}");
            let from = format!("the sequence counter of /hostile is at {reached}, not 20");
            assert!(said.iter().all(|said| said.contains(&from)), "{said:?}");
        }
        client.close().await.unwrap();
        server.shutdown().await.unwrap();
    }
}
