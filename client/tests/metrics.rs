//! The metrics that the client reports to the application's recorder.

#![allow(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the test that called it"
)]

use std::assert_matches;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use quorate_client::CreateMode::Persistent;
use quorate_client::{Client, Error, State};
use quorate_server::Server;
use quorate_testkit::relay::Relay;
use quorate_testkit::{becomes, soon, until};

/// Stores every metric under its name and labels.
#[derive(Clone, Default)]
struct Metrics(Arc<Mutex<BTreeMap<String, Arc<Number>>>>);

/// The value of a counter or gauge, or the sample count of a histogram.
#[derive(Default)]
struct Number(AtomicU64);

impl HistogramFn for Number {
    fn record(&self, value: f64) {
        assert!(
            (0.0..60.0).contains(&value),
            "{value} is no time in seconds"
        );
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl metrics::CounterFn for Number {
    fn increment(&self, value: u64) {
        self.0.fetch_add(value, Ordering::Relaxed);
    }

    fn absolute(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }
}

/// All gauges here change by whole numbers.
impl metrics::GaugeFn for Number {
    fn increment(&self, value: f64) {
        self.0.fetch_add(value as i64 as u64, Ordering::Relaxed);
    }

    fn decrement(&self, value: f64) {
        self.0.fetch_sub(value as i64 as u64, Ordering::Relaxed);
    }

    fn set(&self, value: f64) {
        self.0.store(value as u64, Ordering::Relaxed);
    }
}

impl Metrics {
    fn register(&self, key: &Key) -> Arc<Number> {
        let mut name = key.name().to_owned();
        for label in key.labels() {
            write!(name, " {}={}", label.key(), label.value()).unwrap();
        }
        Arc::clone(self.0.lock().unwrap().entry(name).or_default())
    }

    fn get(&self, name: &str) -> u64 {
        let metrics = self.0.lock().unwrap();
        let found = metrics.get(&format!("quorate_client_{name}"));
        found.map_or(0, |number| number.0.load(Ordering::Relaxed))
    }

    /// Waits for a value that the session task is about to record.
    async fn reaches(&self, name: &str, value: u64) {
        until(&format!("{name} of {value}"), async || {
            self.get(name) == value
        })
        .await;
    }
}

impl Recorder for Metrics {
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
        Histogram::from_arc(self.register(key))
    }
}

/// A single test, because a process has only one recorder.
#[tokio::test]
async fn metrics_count_requests_connections_and_sessions() {
    let metrics = Metrics::default();
    metrics::set_global_recorder(metrics.clone()).ok().unwrap();
    let server = Server::builder().start().await.unwrap();
    let servers = server.client_addr().unwrap().to_string();
    let client = soon("the connection", Client::connect(&servers))
        .await
        .unwrap();
    client.create("/a", "1", Persistent).await.unwrap();
    for _ in 0..10 {
        client.get_data("/a").await.unwrap();
    }
    assert!(client.get_data("/b").await.is_err());
    let watch = client.watch("/a").await.unwrap();

    assert_eq!(metrics.get("requests_total operation=GetData"), 11);
    assert_eq!(metrics.get("request_seconds operation=GetData"), 11);
    let refused = "request_errors_total operation=GetData code=NO_NODE";
    assert_eq!(metrics.get(refused), 1);
    assert_eq!(metrics.get("connections_made_total"), 1);
    assert_eq!(metrics.get("connections"), 1);
    metrics.reaches("watches", 1).await;
    metrics.reaches("requests_in_flight", 0).await;
    assert!(metrics.get("sent_bytes_total") > 12 * 20);
    assert!(metrics.get("received_bytes_total") > 12 * 20);
    drop(watch);
    metrics.reaches("watches", 0).await;

    let relay = Relay::to(&servers);
    let expiring = Client::builder().renew_session(false);
    let expiring = expiring.connect(relay.address()).await.unwrap();
    assert_eq!(metrics.get("connections"), 2);
    soon("the close", client.close()).await.unwrap();
    metrics.reaches("connections", 1).await;
    assert_eq!(metrics.get("connections_lost_total"), 0);

    relay.cut();
    until("a failed attempt", async || {
        metrics.get("connect_failures_total") > 0
    })
    .await;
    // Another client ends the session, so that the test does not depend on its timeout.
    let resumed = Client::builder().session(expiring.session().unwrap());
    resumed
        .connect(&servers)
        .await
        .unwrap()
        .close()
        .await
        .unwrap();
    assert_eq!(metrics.get("sessions_expired_total"), 0);
    relay.heal();
    becomes(expiring.watch_state(), State::Expired).await;
    assert_matches!(
        expiring.exists("/").await,
        Err(Error::SessionExpired { .. })
    );
    metrics.reaches("sessions_expired_total", 1).await;
    assert_eq!(metrics.get("connections_lost_total"), 1);
    metrics.reaches("connections", 0).await;
}
