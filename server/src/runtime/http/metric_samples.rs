//! Recent metric samples for the console's charts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::interval;

use crate::admin::json::{Json, object};
use crate::pipeline::Service;

/// The sampling interval.
const STEP: Duration = Duration::from_secs(5);
/// The number of samples kept: ten minutes' worth.
const KEPT: usize = 121;

/// A ring buffer of recent samples.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<VecDeque<Sample>>);

/// The server's counters at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sample {
    /// On the service's clock.
    at: u64,
    received: u64,
    answered: u64,
    /// The total latency of all responses, in milliseconds.
    latency: u64,
    connections: usize,
}

impl History {
    /// Samples `service` until the future is dropped.
    pub(super) async fn follow(self: Arc<Self>, service: Arc<Service>) {
        let mut steps = interval(STEP);
        loop {
            steps.tick().await;
            let stats = &service.telemetry.stats;
            self.add(Sample {
                at: service.now(),
                received: stats.received.load(Relaxed),
                answered: stats.latency.count(),
                latency: stats.latency.total(),
                connections: service.connections.client_count(),
            });
        }
    }

    fn add(&self, moment: Sample) {
        let mut moments = self.0.lock();
        if moments.len() == KEPT {
            moments.pop_front();
        }
        moments.push_back(moment);
    }

    /// Returns, for each sampling interval, the requests per second, the mean latency in
    /// milliseconds, and the connection count at its end.
    pub(super) fn json(&self) -> Json {
        let moments = self.0.lock();
        let pairs = moments.iter().zip(moments.iter().skip(1));
        let steps = pairs.map(|(before, now)| {
            // Operators can reset the counters.
            let grown = |now: u64, before: u64| now.saturating_sub(before) as f64;
            let seconds = grown(now.at, before.at) / 1000.0;
            let answered = grown(now.answered, before.answered);
            object! {
                "requests": grown(now.received, before.received) / seconds.max(0.001),
                "latency": grown(now.latency, before.latency) / answered.max(1.0),
                "connections": now.connections,
            }
        });
        object! { "seconds": STEP.as_secs(), "steps": Json::list(steps) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_bounded_and_survive_a_counter_reset() {
        let history = History::default();
        let moment = |at, received| Sample {
            at,
            received,
            answered: received,
            latency: received * 2,
            connections: 3,
        };
        (0..KEPT as u64 + 9).for_each(|step| history.add(moment(step * 5000, step * 50)));
        history.add(moment(1_000_000, 0));
        let json = history.json().to_string();
        assert_eq!(json.matches("\"requests\" : 10.0").count(), KEPT - 2);
        assert_eq!(json.matches("\"requests\" : 0.0").count(), 1);
        assert_eq!(json.matches("\"latency\" : 2.0").count(), KEPT - 2);
    }
}
