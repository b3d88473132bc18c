//! The metrics that the recipes report to the application's recorder.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use quorate_recipes::coordination::{Cluster, Worker, WorkerInfo};
use quorate_recipes::{Election, Semaphore};
use quorate_testkit::{soon, until};

use crate::support::{lock, one_client};

/// Stores the metrics of the recipes, by name without the prefix and by label values.
#[derive(Default)]
struct Recorded(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

/// Counts the samples of a histogram.
struct Samples(Arc<AtomicU64>);

impl HistogramFn for Samples {
    fn record(&self, _: f64) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Recorded {
    fn register(&self, key: &Key) -> Arc<AtomicU64> {
        let Some(name) = key.name().strip_prefix("quorate_recipes_") else {
            return Arc::default();
        };
        let mut words = vec![name];
        words.extend(key.labels().map(metrics::Label::value));
        Arc::clone(self.0.lock().unwrap().entry(words.join(" ")).or_default())
    }

    fn count(&self, name: &str) -> u64 {
        let all = self.0.lock().unwrap();
        all.get(name).map_or(0, |it| it.load(Ordering::Relaxed))
    }

    fn level(&self, name: &str) -> f64 {
        f64::from_bits(self.count(name))
    }
}

impl Recorder for Recorded {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Samples(self.register(key))))
    }
}

/// The recorder is local to the thread, so the runtime has only one.
#[tokio::test]
async fn metrics_report_waits_holds_losses_and_leadership() {
    let recorded = Recorded::default();
    let _installed = metrics::set_default_local_recorder(&recorded);
    let (_server, client) = one_client().await;

    let leadership = Election::new(&client, "/vote").campaign().await.unwrap();
    assert_eq!(recorded.level("leader /vote"), 1.0);
    assert_eq!(recorded.count("hold_seconds election"), 0);
    leadership.release().await.unwrap();
    assert_eq!(recorded.level("leader /vote"), 0.0);

    let semaphore = Semaphore::new(&client, "/permits", 2);
    let permits = semaphore.acquire_many(2).await.unwrap();
    assert_eq!(recorded.level("guards semaphore"), 2.0);
    drop(permits);

    let guard = lock(&client).acquire().await.unwrap();
    client.delete(guard.node(), None).await.unwrap();
    soon("the loss", guard.lost()).await;
    drop(guard);

    let expected = [
        ("guards election", 0),
        ("guards lock", 0),
        ("guards semaphore", 0),
        ("guards_lost_total lock node_deleted", 1),
        ("hold_seconds election", 1),
        ("hold_seconds lock", 1),
        ("hold_seconds semaphore", 2),
        ("leader /vote", 0),
        ("wait_seconds election", 1),
        ("wait_seconds lock", 1),
        ("wait_seconds semaphore", 1),
    ];
    for (name, count) in expected {
        assert_eq!(recorded.count(name), count, "{name}");
    }
    assert_eq!(recorded.0.lock().unwrap().len(), expected.len());
}

#[tokio::test]
async fn metrics_report_the_tasks_of_the_active_master() {
    let recorded = Recorded::default();
    let _installed = metrics::set_default_local_recorder(&recorded);
    let (_server, client) = one_client().await;
    let cluster = Cluster::new(&client, "/store");
    cluster.add_task("a").await.unwrap();
    let master = cluster.master("m");
    let master = tokio::spawn(async move { master.run().await });
    until("the task", async || {
        recorded.level("tasks /store offline") == 1.0
    })
    .await;
    assert!(recorded.level("oldest_transition_seconds /store") > 0.0);

    let fail = async |_| Err("corrupt");
    let _worker = Worker::start(&cluster, &WorkerInfo::new("w"), Duration::MAX, fail)
        .await
        .unwrap();
    until("a failure", async || {
        recorded.count("task_failures_total /store") > 0
    })
    .await;
    until("the backoff", async || {
        recorded.level("backoff_seconds /store failing w") > 0.0
    })
    .await;
    master.abort();
    assert!(master.await.is_err());
    assert_eq!(recorded.level("backoff_seconds /store failing w"), 0.0);
    assert_eq!(recorded.level("tasks /store offline"), 0.0);
}
