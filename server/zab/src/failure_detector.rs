//! Adaptive heartbeat timeouts.
//!
//! A leader whose process dies is replaced immediately, because its connections close. A leader
//! that hangs, or loses power or its network, can only be detected by a timeout. Apache ZooKeeper
//! waits `syncLimit` ticks, and so does Quorate in a mixed ensemble. Quorate members exchange PINGs
//! several times a second and time out sooner (`leaderSilenceLimit`):
//!
//! ```text
//! leader     PING  PING  PING ✕
//! follower 1 ──┴─────┴─────┴───── silence limit ─────┤ LOOKING  ┐
//! follower 2 ──┴─────┴─────┴───── silence limit ─────┤ LOOKING  ┴► a quorum elects another leader
//! ```
//!
//! Each follower times out independently, but electing another leader takes a quorum. A follower
//! with a bad link finds that the others still follow the leader, and rejoins it.
//!
//! The timeout adapts. If a member responds soon after it timed out, it was only slow, and the
//! timeout is extended. A late PING extends it too: under packet loss an election takes longer than
//! the retransmission that it would preempt. Neither extension exceeds [`MAX_EXTENSION`].
//!
//! A PING may be queued behind a large packet, or unread because of disk backpressure. Drivers
//! report that as [`Input::Busy`](super::Input::Busy), which suspends the timeout.

use super::{Millis, ServerId};

/// How long an extended timeout lasts after the last false positive.
const EXTENSION: Millis = 60_000;

/// The maximum timeout, as a multiple of the minimum. Without a bound, a few short faults within a
/// minute would make the next outage as long as with Apache ZooKeeper.
const MAX_EXTENSION: Millis = 4;

/// Two timeouts within this interval indicate packet loss.
const LOSSY: Millis = 10_000;

/// The number of PINGs per timeout, which allows for some to be late.
const PINGS_WITHIN_LIMIT: Millis = 7;

/// Other members may have a shorter timeout, for example during a rolling change of the setting.
const LONGEST_PING_INTERVAL: Millis = 100;

/// A longer gap between two packets means that two PINGs in a row were lost or delayed.
const LATE_GAP: Millis = LONGEST_PING_INTERVAL * 5 / 2;

/// A timer that fires later than this indicates that the local process was paused.
const MAX_WAKE_DELAY: Millis = 50;

/// Computes the heartbeat timeout for other members.
#[derive(Debug, Clone, Hash)]
pub(super) struct FailureDetector {
    /// The timeout in the absence of false positives.
    shortest: Millis,
    /// The timeout for members that do not send frequent PINGs.
    longest: Millis,
    extended: Millis,
    extended_until: Millis,
    /// Whether an Apache ZooKeeper server follows this leader. If so, the long timeout applies to
    /// all members, because that server would not vote for a new leader any sooner.
    pub(super) is_mixed: bool,
    /// The member that timed out last, and the time of its last packet.
    suspect: Option<(ServerId, Millis)>,
    /// The time of the last packet before the most recent timeout, and before the previous one.
    suspect_heard: Option<Millis>,
    previous_suspect_heard: Option<Millis>,
    /// When the last late packet arrived.
    late_at: Option<Millis>,
}

impl FailureDetector {
    /// Returns a detector whose limit is between `shortest` and `longest`.
    pub(super) fn new(shortest: Millis, longest: Millis) -> Self {
        FailureDetector {
            shortest: shortest.min(longest),
            longest,
            extended: 0,
            extended_until: 0,
            is_mixed: false,
            suspect: None,
            suspect_heard: None,
            previous_suspect_heard: None,
            late_at: None,
        }
    }

    /// Returns whether timeouts are shorter than Apache ZooKeeper's.
    pub(super) fn is_fast(&self) -> bool {
        self.shortest < self.longest
    }

    /// Returns the interval between two PINGs, `tick / 2` at most.
    pub(super) fn ping_interval(&self, tick: Millis) -> Millis {
        let fast = (self.shortest / PINGS_WITHIN_LIMIT).min(LONGEST_PING_INTERVAL);
        (tick / 2)
            .min(if self.is_fast() { fast } else { tick })
            .max(1)
    }

    /// Returns the timeout for a member that sends frequent PINGs.
    pub(super) fn silence_limit(&self, now: Millis) -> Millis {
        let most = self.max_silence_limit();
        // A stall that begins while packets are being lost gets the whole timeout.
        if self.late_at.is_some_and(|at| now < at + most + LOSSY) {
            most
        } else if now < self.extended_until {
            self.extended
        } else {
            self.shortest
        }
    }

    fn max_silence_limit(&self) -> Millis {
        (self.shortest * MAX_EXTENSION).min(self.longest)
    }

    /// Records a packet from a member that sends frequent PINGs; the one before came at `previous`.
    pub(super) fn note_arrival(&mut self, previous: Millis, now: Millis) {
        let gap = now.saturating_sub(previous);
        // A gap beyond the limit is this member's own pause.
        if (LATE_GAP..self.silence_limit(now)).contains(&gap) {
            self.late_at = Some(now);
        }
    }

    /// Returns the timeout for a new leader's first PING. The leader may finish the election
    /// slightly later than its followers.
    pub(super) fn first_ping_limit(&self, now: Millis) -> Millis {
        self.silence_limit(now).max(2 * self.shortest)
    }

    /// Returns the deadline of a grace period for reading packets that arrived before the timeout
    /// fired. It is granted on the `first` expiry, or if the timer was delayed (by `late`
    /// milliseconds); otherwise the result is 0.
    pub(super) fn grace(&self, now: Millis, late: Millis, first: bool) -> Millis {
        if late > MAX_WAKE_DELAY {
            now + self.silence_limit(now) / 2
        } else if first {
            now + MAX_WAKE_DELAY
        } else {
            0
        }
    }

    /// Records that a member timed out.
    pub(super) fn record_timeout(&mut self, sid: ServerId, last_heard: Millis) {
        self.previous_suspect_heard = self.suspect_heard.replace(last_heard);
        self.suspect = Some((sid, last_heard));
    }

    /// Records a packet from `sid`. If that member timed out only recently, it was slow or its
    /// packets are being lost, so the timeout is doubled temporarily.
    pub(super) fn heard_from(&mut self, sid: ServerId, now: Millis) {
        let Some((_, last_heard)) = self.suspect.take_if(|(suspect, _)| *suspect == sid) else {
            return;
        };
        let doubled = 2 * self.silence_limit(now);
        // TCP retransmits a repeatedly lost packet with exponential backoff.
        let is_lossy = self
            .previous_suspect_heard
            .is_some_and(|before| last_heard < before + LOSSY);
        if now < last_heard + if is_lossy { 2 * doubled } else { doubled } {
            self.extended = doubled.min(self.max_silence_limit());
            self.extended_until = now + EXTENSION;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_limit_is_extended_temporarily_after_a_false_positive() {
        let mut detector = FailureDetector::new(700, 10_000);
        detector.record_timeout(ServerId(3), 1_000);
        detector.heard_from(ServerId(2), 1_800);
        assert_eq!(detector.silence_limit(1_800), 700);
        detector.heard_from(ServerId(3), 1_900);
        assert_eq!(detector.silence_limit(1_900), 1_400);
        detector.record_timeout(ServerId(3), 10_000);
        detector.heard_from(ServerId(3), 12_000);
        assert_eq!(detector.silence_limit(12_000), 2_800);
        detector.record_timeout(ServerId(3), 11_000);
        detector.heard_from(ServerId(3), 12_000);
        assert_eq!(
            detector.silence_limit(12_000),
            2_800,
            "the extension is capped"
        );
        assert_eq!(detector.silence_limit(12_000 + EXTENSION), 700);
    }

    #[test]
    fn silence_limit_is_unchanged_after_a_real_outage() {
        let mut detector = FailureDetector::new(700, 10_000);
        detector.record_timeout(ServerId(3), 1_000);
        detector.heard_from(ServerId(3), 3_000);
        assert_eq!(detector.silence_limit(3_000), 700);
        detector.record_timeout(ServerId(3), 60_000);
        detector.heard_from(ServerId(3), 62_000);
        assert_eq!(detector.silence_limit(62_000), 700);
        detector.record_timeout(ServerId(3), 65_000);
        detector.heard_from(ServerId(3), 67_000);
        assert_eq!(
            detector.silence_limit(67_000),
            1_400,
            "twice within seconds"
        );
    }

    #[test]
    fn silence_limit_is_bounded_after_late_packets_and_recovers() {
        let mut detector = FailureDetector::new(700, 10_000);
        detector.note_arrival(0, 200);
        assert_eq!(detector.silence_limit(200), 700, "one PING was lost");
        detector.note_arrival(200, 5_000);
        assert_eq!(detector.silence_limit(5_000), 700, "this member paused");
        for now in [8_000, 9_000, 10_000] {
            detector.note_arrival(now - 400, now);
            assert_eq!(detector.silence_limit(now), 2_800);
        }
        assert_eq!(detector.silence_limit(12_799 + LOSSY), 2_800);
        assert_eq!(detector.silence_limit(12_800 + LOSSY), 700);
    }

    #[test]
    fn extensions_do_not_multiply() {
        let mut detector = FailureDetector::new(700, 10_000);
        detector.record_timeout(ServerId(3), 1_000);
        detector.heard_from(ServerId(3), 1_900);
        detector.note_arrival(2_000, 2_400);
        assert_eq!(detector.silence_limit(2_400), 2_800);
        detector.record_timeout(ServerId(3), 3_000);
        detector.heard_from(ServerId(3), 6_000);
        assert_eq!(detector.silence_limit(6_000), 2_800);
    }

    #[test]
    fn silence_limit_never_exceeds_the_sync_limit() {
        let mut detector = FailureDetector::new(700, 1_000);
        detector.record_timeout(ServerId(3), 0);
        detector.heard_from(ServerId(3), 800);
        assert_eq!(detector.silence_limit(800), 1_000);
        detector.note_arrival(800, 1_200);
        assert_eq!(detector.silence_limit(1_200), 1_000);
        assert!(!FailureDetector::new(700, 500).is_fast());
    }
}
