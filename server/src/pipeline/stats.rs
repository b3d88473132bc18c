//! Statistics of the running service, for operators.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

/// The smallest and the largest of some values.
#[derive(Debug)]
struct Extremes {
    /// `u64::MAX` before the first.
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
    /// Adds values from `min` to `max`. Most change nothing, and so write nothing.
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

/// Last, smallest, largest and average latency in milliseconds.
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

/// How values are spread: their number, sum, extremes and quantiles.
#[derive(Debug)]
pub(crate) struct Summary {
    extremes: Extremes,
    total: AtomicU64,
    buckets: Box<[AtomicU64]>,
    window: Mutex<Window>,
}

/// Buckets of a [`Summary`]. Each has values that differ by an eighth at most; those from 2^36 on
/// count as less.
const BUCKETS: usize = 8 * 34;

/// For how long a value counts in quantiles, in milliseconds, and for twice as long at most.
const WINDOW_MILLIS: u64 = 600_000;

/// What the buckets held at two moments.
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
    /// Adds `value`, as often as `count` says.
    pub(crate) fn add(&self, value: u64, count: u64) {
        self.extremes.add(value, value);
        if value > 0 {
            self.total.fetch_add(value.saturating_mul(count), Relaxed);
        }
        self.buckets[bucket_of(value)].fetch_add(count, Relaxed);
    }

    /// Adds a duration in milliseconds.
    pub(crate) fn took(&self, duration: Duration) {
        self.add(super::millis(duration), 1);
    }

    /// Returns the smallest value; 0 if there was none.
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

    /// Returns how the values of the last ten minutes or so are spread. `now` is the time on the
    /// service's clock.
    pub(crate) fn recent(&self, now: u64) -> Recent {
        // Locked first: another reader's newer counts may not become the `before` of older ones.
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

/// How often there were values of each bucket of a [`Summary`].
pub(crate) struct Recent(Vec<u64>);

impl Recent {
    /// Returns the value that a share of all values do not exceed, to an eighth; `None` if there are
    /// no values.
    pub(crate) fn quantile(&self, share: f64) -> Option<u64> {
        let total: u64 = self.0.iter().sum();
        let rank = (total as f64 * share).ceil().max(1.0) as u64;
        let mut below = 0;
        let bucket = self.0.iter().position(|count| {
            below += count;
            below >= rank
        });
        bucket.map(least_of)
    }
}

/// Returns the bucket of a value: its three bits after the first one, and how many follow them.
fn bucket_of(value: u64) -> usize {
    let shift = value.checked_ilog2().unwrap_or(0).saturating_sub(3);
    let bucket = 8 * u64::from(shift) + (value >> shift);
    usize::try_from(bucket).map_or(BUCKETS - 1, |bucket| bucket.min(BUCKETS - 1))
}

/// Returns the least value of a bucket.
fn least_of(bucket: usize) -> u64 {
    let shift = (bucket / 8).saturating_sub(1);
    ((bucket - 8 * shift) as u64) << shift
}

/// Sizes in bytes that one thread has seen. It adds them to the [`Sizes`] of all at once.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seen {
    last: u64,
    min: u64,
    max: u64,
    pub(super) total: u64,
}

impl Default for Seen {
    fn default() -> Self {
        Seen {
            last: 0,
            min: u64::MAX,
            max: 0,
            total: 0,
        }
    }
}

impl Seen {
    pub(super) fn add(&mut self, bytes: usize) {
        self.last = bytes as u64;
        self.min = self.min.min(self.last);
        self.max = self.max.max(self.last);
        self.total += self.last;
    }
}

/// Last, smallest and largest size in bytes.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    last: AtomicU64,
    extremes: Extremes,
}

impl Sizes {
    pub(super) fn add(&self, seen: &Seen) {
        if seen.min <= seen.max {
            self.last.store(seen.last, Relaxed);
            self.extremes.add(seen.min, seen.max);
        }
    }

    /// Returns the last, the smallest and the largest size; -1 for each before the first.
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

/// Numbers of the whole server that `srst` resets, or that go up and down.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) received: AtomicU64,
    /// Answers and watch events.
    pub(crate) sent: AtomicU64,
    pub(crate) latency: Latency,
    /// Sizes of answers.
    pub(crate) responses: Sizes,
    /// Requests that are queued or not yet applied.
    pub(crate) outstanding: Arc<AtomicI64>,
    /// Bytes of the large requests that are coming in.
    pub(crate) large: AtomicU64,
    /// Bytes that clients have not taken yet.
    pub(crate) unread: AtomicUsize,
    /// Sizes of the transactions proposed as leader.
    pub(crate) proposals: Sizes,
    /// Syncs of the log that took longer than `fsync.warningthresholdms`.
    pub(crate) slow_syncs: AtomicU64,
    /// TLS handshakes under way.
    pub(crate) tls_handshakes: AtomicI64,
    /// When this server's certificates end, by what the keys of their settings begin with.
    certificate_ends: Arc<Mutex<BTreeMap<&'static str, SystemTime>>>,
}

impl Stats {
    /// Returns where it is kept when this server's certificates end.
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
    fn each_bucket_begins_where_the_last_ends() {
        for bucket in 0..BUCKETS {
            let least = least_of(bucket);
            assert_eq!(bucket_of(least), bucket);
            assert_eq!(bucket_of(least.saturating_sub(1)), bucket.saturating_sub(1));
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_forget_what_is_long_ago() {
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
