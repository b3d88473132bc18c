//! A member's clock, which has an arbitrary origin, drifts, and may jump.

use quorate_server::zab::Millis;

use super::Micros;

/// A monotonic clock whose rate is specified in parts per million.
#[derive(Debug, Clone)]
pub struct Clock {
    /// Clock microseconds per million real microseconds, since `since`.
    speed: u64,
    /// The time of the last adjustment, and the reading then, in microseconds.
    since: Micros,
    shown: Micros,
}

impl Clock {
    /// Creates a clock with an initial reading of `shown` milliseconds.
    pub fn new(shown: Millis) -> Self {
        Clock {
            speed: 1_000_000,
            since: 0,
            shown: shown * 1_000,
        }
    }

    fn micros(&self, now: Micros) -> Micros {
        self.shown + (now - self.since) * self.speed / 1_000_000
    }

    /// Returns the reading at `now`.
    pub fn millis(&self, now: Micros) -> Millis {
        self.micros(now) / 1_000
    }

    /// Returns when the clock will read `millis`, unless it is adjusted first.
    pub fn when(&self, millis: Millis, now: Micros) -> Micros {
        let left = (millis * 1_000).saturating_sub(self.micros(now));
        // Round up, so that timers never fire early.
        now + (left * 1_000_000).div_ceil(self.speed)
    }

    /// Changes the rate.
    pub fn drift(&mut self, now: Micros, speed: u64) {
        (self.shown, self.since, self.speed) = (self.micros(now), now, speed);
    }

    /// Jumps forward.
    pub fn jump(&mut self, now: Micros, by: Millis) {
        (self.shown, self.since) = (self.micros(now) + by * 1_000, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_monotonic_under_drift_and_jumps() {
        let mut clock = Clock::new(7);
        assert_eq!(clock.millis(1_000), 8);
        clock.drift(1_000, 500_000);
        assert_eq!(clock.millis(3_000), 9);
        clock.jump(3_000, 10);
        assert_eq!(clock.millis(3_000), 19);
        let when = clock.when(25, 3_000);
        assert_eq!((clock.millis(when - 1), clock.millis(when)), (24, 25));
    }
}
