//! The server-wide limits on what clients may cause: new sessions, log lines and large requests.

use std::net::IpAddr;
use std::sync::atomic::AtomicU64;

use super::budget::Budget;
use super::token_bucket::TokenBucket;
use crate::clock::{Clock, millis};
use crate::config::Config;

/// The rate limit for client-triggered warnings: a burst size, and a refill as (lines,
/// milliseconds). Unauthenticated clients must not be able to fill the disk.
const WARNING_BURST: u64 = 100;
const WARNING_REFILL: (u64, u64) = (1, 100);

/// The rate limits and budgets that all connections share.
#[derive(Debug)]
pub(crate) struct Limits {
    /// Rate-limits opening and resuming sessions.
    new_sessions: TokenBucket,
    /// Rate-limits client-triggered warnings.
    warnings: TokenBucket,
    /// The in-flight budget for large requests and handshakes.
    pub(in crate::pipeline) budget: Budget,
    /// The total size of the large requests being received.
    pub(in crate::pipeline) large_bytes: AtomicU64,
    clock: Clock,
}

impl Limits {
    pub(in crate::pipeline) fn new(config: &Config, clock: Clock) -> Self {
        let tokens = config.connection_throttle_tokens.into();
        let refill = (
            config.connection_throttle_fill_count.into(),
            millis(config.connection_throttle_fill_time),
        );
        Limits {
            new_sessions: TokenBucket::new(tokens, refill, clock.now()),
            warnings: TokenBucket::new(WARNING_BURST, WARNING_REFILL, clock.now()),
            budget: Budget::default(),
            large_bytes: AtomicU64::new(0),
            clock,
        }
    }

    /// Returns whether the rate limit allows a client at `address` to open or resume a session now.
    pub(in crate::pipeline) fn may_open_session(&self, address: IpAddr) -> bool {
        self.new_sessions.take(Some(address), self.clock.now())
    }

    /// Returns whether a client-triggered warning may be logged. These are rate-limited so that
    /// clients cannot flood the log.
    pub(crate) fn may_warn(&self) -> bool {
        self.warnings.take(None, self.clock.now())
    }
}
