//! The connections with unsent output, ordered by its size.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

/// A client's backlog, or a response, is negligible below this size.
pub(in crate::pipeline) const SMALL_BYTES: usize = 4 << 10;
/// The memory that the [fair shares](Backlogs::fair_share) divide.
const RESERVE_BYTES: usize = 32 << 20;
/// A backlog is old once it has existed for this long.
const OLD_MILLIS: u64 = 10_000;

/// The backlogs that are not negligible.
#[derive(Debug, Default)]
pub(in crate::pipeline) struct Backlogs {
    /// When each began, by size and connection id.
    begun: Mutex<BTreeMap<(SizeClass, u64), u64>>,
    /// The second of the last search for an old backlog.
    searched: AtomicU64,
}

/// The binary logarithm of a backlog's size, which few socket writes change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::pipeline) struct SizeClass(NonZeroU8);

impl Backlogs {
    /// Records that a connection has `bytes` of unsent output. The connection stores its `entry`.
    pub(in crate::pipeline) fn update(
        &self,
        connection: u64,
        entry: &mut Option<SizeClass>,
        bytes: usize,
        now: impl FnOnce() -> u64,
    ) {
        let class = SizeClass::of(bytes);
        if class == *entry {
            return;
        }
        let mut all = self.begun.lock();
        let before = std::mem::replace(entry, class);
        let begun = before.and_then(|before| all.remove(&(before, connection)));
        all.extend(class.map(|class| ((class, connection), begun.unwrap_or_else(now))));
    }

    /// Returns the backlog that a connection may have however large the other backlogs are.
    pub(in crate::pipeline) fn fair_share(&self) -> usize {
        SMALL_BYTES.max(RESERVE_BYTES / (self.begun.lock().len() + 1))
    }

    /// Returns a connection of the largest size class, if that is entirely above `bytes`.
    pub(in crate::pipeline) fn largest_above(&self, bytes: usize) -> Option<u64> {
        let (class, connection) = *self.begun.lock().last_key_value()?.0;
        (Some(class) > SizeClass::of(bytes)).then_some(connection)
    }

    /// Returns the connection with the largest old backlog, other than `waiter`. It selects at most
    /// one per second, so that a herd on a slow network makes progress.
    pub(in crate::pipeline) fn select_old(&self, waiter: u64, now: u64) -> Option<u64> {
        let second = now / 1000;
        if self.searched.fetch_max(second, Relaxed) >= second {
            return None;
        }
        let all = self.begun.lock();
        all.iter().rev().find_map(|(&(_, connection), &begun)| {
            (connection != waiter && now >= begun + OLD_MILLIS).then_some(connection)
        })
    }
}

impl SizeClass {
    fn of(bytes: usize) -> Option<Self> {
        let logarithm = (bytes >= SMALL_BYTES).then(|| bytes.ilog2())?;
        NonZeroU8::new(logarithm as u8).map(SizeClass)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_old_backlog_is_selected_once_per_second() {
        let (backlogs, mut shrinking) = (Backlogs::default(), None);
        backlogs.update(1, &mut None, 1 << 20, || 0);
        backlogs.update(2, &mut shrinking, 4 << 20, || 0);
        backlogs.update(2, &mut shrinking, 2 << 20, || 5000);
        backlogs.update(3, &mut None, 8 << 20, || 5000);
        assert_eq!(backlogs.select_old(9, OLD_MILLIS - 1), None);
        assert_eq!(backlogs.select_old(9, OLD_MILLIS), Some(2));
        assert_eq!(backlogs.select_old(9, OLD_MILLIS + 999), None);
        assert_eq!(backlogs.select_old(2, OLD_MILLIS + 1000), Some(1));
    }
}
