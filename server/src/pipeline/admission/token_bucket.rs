//! A token bucket rate limiter with fairness between client addresses.

use std::net::IpAddr;

use parking_lot::Mutex;

/// A token bucket.
#[derive(Debug)]
pub(in crate::pipeline) struct TokenBucket {
    /// The maximum number of tokens; 0 disables the limit.
    capacity: u64,
    /// The refill rate, as (tokens, milliseconds).
    refill: (u64, u64),
    content: Mutex<Content>,
}

#[derive(Debug)]
struct Content {
    tokens: u64,
    /// On the service's clock.
    filled_at: u64,
    /// The address that took the last token, if known.
    last_taker: Option<IpAddr>,
    /// When a different address last requested a token.
    contested_at: Option<u64>,
}

/// How long the bucket counts as contested after a request from another address. Rejected clients
/// retry later, so tokens must be left for them.
const CONTEST_MILLIS: u64 = 10_000;

impl TokenBucket {
    /// Returns a full bucket of `capacity` tokens, or an unlimited one if that is 0. `refill` is
    /// the refill rate, as (tokens, milliseconds).
    pub(in crate::pipeline) fn new(capacity: u64, refill: (u64, u64), now: u64) -> Self {
        TokenBucket {
            capacity,
            refill,
            content: Mutex::new(Content {
                tokens: capacity,
                filled_at: now,
                last_taker: None,
                contested_at: None,
            }),
        }
    }

    /// Takes a token. Returns false if there is none, or if `taker` must leave it for others. While
    /// the bucket is contested and at most half full, no address gets two tokens in a row, so that
    /// none can starve the others.
    pub(in crate::pipeline) fn take(&self, taker: Option<IpAddr>, now: u64) -> bool {
        if self.capacity == 0 {
            return true;
        }
        let added = self.refill.0;
        let interval = self.refill.1.max(1);
        let mut content = self.content.lock();
        let times = now.saturating_sub(content.filled_at) / interval;
        let filled = content.tokens.saturating_add(times.saturating_mul(added));
        content.tokens = filled.min(self.capacity);
        content.filled_at += times * interval;
        let took_last = taker.is_some() && content.last_taker == taker;
        if !took_last && content.last_taker.is_some() {
            content.contested_at = Some(now);
        }
        let is_contested = content
            .contested_at
            .is_some_and(|at| now.saturating_sub(at) < CONTEST_MILLIS);
        let is_its_turn = content.tokens > self.capacity / 2 || !took_last || !is_contested;
        let gets_token = content.tokens > 0 && is_its_turn;
        if gets_token {
            content.tokens -= 1;
            content.last_taker = taker;
        }
        gets_token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_refill_over_time() {
        let unlimited = TokenBucket::new(0, (1, 1), 0);
        assert!((0..1000).all(|_| unlimited.take(None, 0)));

        let bucket = TokenBucket::new(3, (2, 10), 100);
        let taken = |now| (0..10).filter(|_| bucket.take(None, now)).count();
        assert_eq!(
            [100, 109, 110, 119, 120, 1000].map(taken),
            [3, 0, 2, 0, 2, 3]
        );
    }

    #[test]
    fn uncontested_address_gets_all_tokens() {
        let bucket = TokenBucket::new(10, (1, 10), 0);
        let proxy = Some(IpAddr::from([10, 0, 0, 1]));
        let taken = |now| (0..100).filter(|_| bucket.take(proxy, now)).count();
        assert_eq!([0, 10, 50, 1000].map(taken), [10, 1, 4, 10]);
    }

    #[test]
    fn greedy_address_does_not_starve_others() {
        let bucket = TokenBucket::new(10, (1, 10), 0);
        let [greedy, others @ ..] = [1, 2, 3].map(|n| Some(IpAddr::from([10, 0, 0, n])));
        let taken = |now| (0..100).filter(|_| bucket.take(greedy, now)).count();
        assert_eq!(taken(0), 10);
        assert!(!bucket.take(others[0], 0), "none is left");
        assert_eq!(taken(10), 0, "the next one is for the others");
        for (other, now) in others.into_iter().zip([10, 30]) {
            assert!(bucket.take(other, now));
            assert_eq!(taken(now + 10), 1);
            assert_eq!(taken(now + 20), 0);
        }
        // The address is not throttled once it is the only client again.
        assert_eq!(taken(50 + CONTEST_MILLIS), 10);
    }
}
