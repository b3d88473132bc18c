//! State that a consumer carries from one claim to the next.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::backlog::Backlog;

/// The maximum number of items at the head of the queue over which competing consumers spread.
const MAX_SPREAD: usize = 64;
/// The number of searches that must skip the same claimed item for it to count as stuck.
const STUCK_AFTER: usize = 8;
/// How long an unreadable item is skipped before it is retried, in case it has been fixed.
const UNREADABLE_FOR: Duration = Duration::from_secs(60);

/// Hints from a consumer's earlier claims, shared by the clones of a queue.
#[derive(Debug, Default)]
pub(super) struct ClaimHistory {
    pub(super) backlog: Arc<Backlog>,
    unreadable: Mutex<HashMap<String, Instant>>,
    /// The maximum number of items to skip when claiming. It grows under contention, and shrinks to
    /// 0 for a sole consumer.
    spread: AtomicUsize,
    /// The claimed item that the latest searches have found at the head, and their number.
    head: Mutex<(String, usize)>,
}

impl ClaimHistory {
    /// Returns the names of unreadable items, each with the time of the next attempt.
    pub(super) fn unreadable(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        let mut unreadable = self.unreadable.lock();
        let now = Instant::now();
        unreadable.retain(|_, until| now < *until);
        unreadable
    }

    pub(super) fn mark_unreadable(&self, name: String) {
        self.unreadable
            .lock()
            .insert(name, Instant::now() + UNREADABLE_FOR);
    }

    /// Records that a search has found this claimed item at the head. Returns `true` once in every
    /// [`STUCK_AFTER`] consecutive times.
    pub(super) fn is_stuck_at(&self, name: &str) -> bool {
        let (head, searches) = &mut *self.head.lock();
        if head != name {
            name.clone_into(head);
            *searches = 0;
        }
        *searches = (*searches + 1) % STUCK_AFTER;
        *searches == 0
    }

    /// Returns whether another consumer has recently been first to claim an item.
    pub(super) fn is_contended(&self) -> bool {
        self.spread.load(Ordering::Relaxed) > 0
    }

    /// Draws the number of items to skip.
    pub(super) fn draw_offset(&self) -> usize {
        fastrand::usize(..=self.spread.load(Ordering::Relaxed))
    }

    pub(super) fn widen_spread(&self) {
        let spread = self.spread.load(Ordering::Relaxed);
        let wider = (2 * spread + 1).min(MAX_SPREAD);
        self.spread.store(wider, Ordering::Relaxed);
    }

    pub(super) fn narrow_spread(&self) {
        let spread = self.spread.load(Ordering::Relaxed);
        let narrower = spread.saturating_sub(spread / 4 + 1);
        self.spread.store(narrower, Ordering::Relaxed);
    }
}

/// When a search verifies that the claim on the first item is a consumer's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scrutiny {
    Always,
    /// After many searches have skipped that item. Other consumers' claims then cost few requests.
    IfStuck,
}
