//! Statistics of the running service, for operators.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::clock::millis;

/// The minimum and maximum of a series of values.
#[derive(Debug)]
struct Extremes {
    /// `u64::MAX` until the first value is added.
    min: AtomicU64,
    max: AtomicU64,
}

impl Default for Extremes {
    fn default() -> Self {
        Extremes {
            min: AtomicU64::new(u64::MAX),
            max: AtomicU64::new(0),
        }
    }
}

impl Extremes {
    /// Adds values in the range `min..=max`. Loads first, because most values need no atomic write.
    #[inline]
    fn add(&self, min: u64, max: u64) {
        if min < self.min.load(Relaxed) {
            self.min.fetch_min(min, Relaxed);
        }
        if max > self.max() {
            self.max.fetch_max(max, Relaxed);
        }
    }

    fn min(&self) -> Option<u64> {
        Some(self.min.load(Relaxed)).filter(|min| *min != u64::MAX)
    }

    fn max(&self) -> u64 {
        self.max.load(Relaxed)
    }

    fn reset(&self) {
        self.min.store(u64::MAX, Relaxed);
        self.max.store(0, Relaxed);
    }
}

/// The last, minimum, maximum and average latency in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    last: AtomicU64,
    extremes: Extremes,
    total: AtomicU64,
    count: AtomicU64,
}

impl Latency {
    /// Adds `count` requests that took `millis` each.
    pub(crate) fn add(&self, millis: u64, count: u64) {
        self.last.store(millis, Relaxed);
        self.extremes.add(millis, millis);
        if millis > 0 {
            self.total.fetch_add(millis * count, Relaxed);
        }
        self.count.fetch_add(count, Relaxed);
    }

    pub(crate) fn last(&self) -> u64 {
        self.last.load(Relaxed)
    }

    pub(crate) fn min(&self) -> u64 {
        self.extremes.min().unwrap_or(0)
    }

    pub(crate) fn max(&self) -> u64 {
        self.extremes.max()
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub(crate) fn average(&self) -> f64 {
        match self.count() {
            0 => 0.0,
            count => self.total() as f64 / count as f64,
        }
    }

    pub(crate) fn reset(&self) {
        self.extremes.reset();
        for number in [&self.last, &self.total, &self.count] {
            number.store(0, Relaxed);
        }
    }
}

/// A histogram: count, sum, minimum, maximum and quantiles.
#[derive(Debug)]
pub(crate) struct Summary {
    extremes: Extremes,
    total: AtomicU64,
    buckets: Box<[AtomicU64]>,
    window: Mutex<Window>,
}

/// The number of buckets in a [`Summary`]. Values within a bucket differ by at most 1/8. Values of
/// 2^36 and above fall into the last bucket.
const BUCKETS: usize = 8 * 34;

/// The quantile window in milliseconds. A value is included for one to two windows.
const WINDOW_MILLIS: u64 = 600_000;

/// The bucket counts at the last two window boundaries.
#[derive(Debug, Default)]
struct Window {
    before: Vec<u64>,
    next: Vec<u64>,
    next_at: u64,
}

impl Default for Summary {
    fn default() -> Self {
        Summary {
            extremes: Extremes::default(),
            total: AtomicU64::new(0),
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            window: Mutex::default(),
        }
    }
}

impl Summary {
    /// Adds `value` `count` times.
    pub(crate) fn add(&self, value: u64, count: u64) {
        self.extremes.add(value, value);
        if value > 0 {
            self.total.fetch_add(value.saturating_mul(count), Relaxed);
        }
        self.buckets[bucket_of(value)].fetch_add(count, Relaxed);
    }

    /// Adds a duration in milliseconds.
    pub(crate) fn took(&self, duration: Duration) {
        self.add(millis(duration), 1);
    }

    /// Returns the minimum, or 0 if there are no values.
    pub(crate) fn min(&self) -> u64 {
        self.extremes.min().unwrap_or(0)
    }

    pub(crate) fn max(&self) -> u64 {
        self.extremes.max()
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Relaxed)).sum()
    }

    pub(crate) fn average(&self) -> f64 {
        match self.count() {
            0 => 0.0,
            count => self.total() as f64 / count as f64,
        }
    }

    /// Returns the distribution of roughly the last ten minutes. `now` is the time on the service's
    /// clock.
    pub(crate) fn recent(&self, now: u64) -> Recent {
        // Lock first, so that another reader's newer counts cannot become the baseline for older
        // ones.
        let mut window = self.window.lock();
        let counts = self.buckets.iter().map(|bucket| bucket.load(Relaxed));
        let mut counts: Vec<u64> = counts.collect();
        if now >= window.next_at + WINDOW_MILLIS {
            window.before = std::mem::replace(&mut window.next, counts.clone());
            window.next_at = now;
        }
        for (count, before) in counts.iter_mut().zip(&window.before) {
            *count -= before;
        }
        Recent(counts)
    }
}

/// The recent bucket counts of a [`Summary`].
pub(crate) struct Recent(Vec<u64>);

impl Recent {
    /// Returns the `share` quantile, accurate to 1/8, or `None` if there are no values.
    pub(crate) fn quantile(&self, share: f64) -> Option<u64> {
        let total: u64 = self.0.iter().sum();
        let rank = (total as f64 * share).ceil().max(1.0) as u64;
        let mut below = 0;
        let bucket = self.0.iter().position(|count| {
            below += count;
            below >= rank
        });
        bucket.map(lower_bound)
    }
}

/// Returns the bucket of a value, from its magnitude and the three bits after its leading one.
fn bucket_of(value: u64) -> usize {
    let shift = value.checked_ilog2().unwrap_or(0).saturating_sub(3);
    let bucket = 8 * u64::from(shift) + (value >> shift);
    usize::try_from(bucket).map_or(BUCKETS - 1, |bucket| bucket.min(BUCKETS - 1))
}

/// Returns the lower bound of a bucket.
fn lower_bound(bucket: usize) -> u64 {
    let shift = (bucket / 8).saturating_sub(1);
    ((bucket - 8 * shift) as u64) << shift
}

/// Size statistics accumulated by one thread, and merged into the shared [`Sizes`] in one step.
#[derive(Debug, Clone, Copy)]
pub(in crate::pipeline) struct LocalSizeStats {
    last: u64,
    min: u64,
    max: u64,
    pub(in crate::pipeline) total: u64,
}

impl Default for LocalSizeStats {
    fn default() -> Self {
        LocalSizeStats {
            last: 0,
            min: u64::MAX,
            max: 0,
            total: 0,
        }
    }
}

impl LocalSizeStats {
    pub(in crate::pipeline) fn add(&mut self, bytes: usize) {
        self.last = bytes as u64;
        self.min = self.min.min(self.last);
        self.max = self.max.max(self.last);
        self.total += self.last;
    }
}

/// The last, minimum and maximum size in bytes.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    last: AtomicU64,
    extremes: Extremes,
}

impl Sizes {
    pub(in crate::pipeline) fn add(&self, seen: &LocalSizeStats) {
        if seen.min <= seen.max {
            self.last.store(seen.last, Relaxed);
            self.extremes.add(seen.min, seen.max);
        }
    }

    /// Returns the last, minimum and maximum size, or -1 for each if there are no values.
    pub(crate) fn get(&self) -> [i64; 3] {
        let Some(min) = self.extremes.min() else {
            return [-1; 3];
        };
        [self.last.load(Relaxed), min, self.extremes.max()].map(u64::cast_signed)
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [last, min, max] = self.get();
        write!(f, "{last}/{min}/{max}")
    }
}

/// Server-wide statistics that are not monotonic: gauges, and values that `srst` resets.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) received: AtomicU64,
    /// Responses and watch events sent.
    pub(crate) sent: AtomicU64,
    pub(crate) latency: Latency,
    /// Response sizes.
    pub(crate) responses: Sizes,
    /// Requests that are queued or not yet applied.
    pub(crate) outstanding: Arc<AtomicI64>,
    /// Sizes of the transactions proposed as leader.
    pub(crate) proposals: Sizes,
    /// The number of fsyncs that took longer than `fsync.warningthresholdms`.
    pub(crate) slow_syncs: AtomicU64,
    /// TLS handshakes in progress.
    pub(crate) tls_handshakes: AtomicI64,
    /// Configured metrics ports that could not be bound.
    pub(crate) unbound_metrics_ports: AtomicU64,
    /// The address of this member's console, if the other members can link to it.
    pub(crate) console_url: OnceLock<String>,
    /// The expiry times of this server's certificates, keyed by the prefix of their settings.
    certificate_ends: Arc<Mutex<BTreeMap<&'static str, SystemTime>>>,
}

impl Stats {
    /// Returns the shared map of certificate expiry times.
    pub(crate) fn certificate_ends(&self) -> Arc<Mutex<BTreeMap<&'static str, SystemTime>>> {
        Arc::clone(&self.certificate_ends)
    }

    pub(crate) fn reset(&self) {
        self.received.store(0, Relaxed);
        self.sent.store(0, Relaxed);
        self.latency.reset();
        self.responses.extremes.reset();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_buckets_are_contiguous() {
        for bucket in 0..BUCKETS {
            let least = lower_bound(bucket);
            assert_eq!(bucket_of(least), bucket);
            assert_eq!(bucket_of(least.saturating_sub(1)), bucket.saturating_sub(1));
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_exclude_values_outside_the_window() {
        let summary = Summary::default();
        let quantiles =
            |now, shares: [f64; 3]| shares.map(|share| summary.recent(now).quantile(share));
        assert_eq!(quantiles(0, [0.0, 0.5, 1.0]), [None; 3]);
        summary.add(1, 50);
        summary.add(5, 49);
        summary.add(1000, 1);
        assert_eq!(
            quantiles(1, [0.5, 0.99, 1.0]),
            [Some(1), Some(5), Some(960)]
        );
        assert_eq!(quantiles(WINDOW_MILLIS, [0.5; 3]), [Some(1); 3]);
        summary.add(7, 1);
        assert_eq!(quantiles(2 * WINDOW_MILLIS, [0.0, 0.5, 1.0]), [Some(7); 3]);
        assert_eq!(
            (summary.min(), summary.max(), summary.count()),
            (1, 1000, 101)
        );
        assert_eq!(summary.total(), 50 + 5 * 49 + 1000 + 7);
    }
}
