//! Backoff and timeouts for connection attempts, and heartbeat intervals.
//!
//! These are pure functions of the history, the time and a random number, so their tests need
//! neither a clock nor a socket.

use std::time::Duration;

/// The maximum jitter after a connection loss, which spreads out the clients of a failed server.
const FIRST_ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The maximum backoff between two rounds over all servers.
const MAX_ROUND_PAUSE: Duration = Duration::from_secs(1);
/// The maximum backoff before a new session, when sessions keep expiring quickly.
const MAX_SESSION_PAUSE: Duration = Duration::from_secs(10);
/// The minimum timeout of an attempt, regardless of the number of servers.
const MIN_ATTEMPT_TIME: Duration = Duration::from_secs(1);
/// The initial length of a short attempt, until the duration of a handshake is known.
const FIRST_HOST_ATTEMPT: Duration = Duration::from_secs(2);
/// The minimum length of a short attempt.
const MIN_HOST_ATTEMPT: Duration = Duration::from_millis(500);
/// The length of a short attempt doubles after this many slow failures.
const ATTEMPTS_PER_DOUBLING: u32 = 4;
/// The longest stall that a holder waits out although it could fail over, unless a quarter of its
/// session timeout is longer.
const MAX_STALL: Duration = Duration::from_secs(5);

/// The inputs for planning the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct History {
    /// The number of servers.
    pub(crate) servers: usize,
    /// Whether no server has been tried yet.
    pub(crate) untried: bool,
    /// The number of attempts since the last connection that served a request.
    pub(crate) failures: u32,
    /// The number of attempts since the last handshake that were slow to fail.
    pub(crate) slow_failures: u32,
    /// Whether a [canary](crate::net::canary) suggests that some connections to the only host
    /// reach a dead server.
    pub(crate) is_overtaken: bool,
    /// The duration of the fastest successful attempt.
    pub(crate) fastest: Option<Duration>,
    /// Whether a guard relies on the session.
    pub(crate) is_held: bool,
    /// The session timeout: the negotiated one or, before there is one, the requested one.
    pub(crate) timeout: Duration,
    /// The time since the last contact with a server; `None` without a session.
    pub(crate) silence: Option<Duration>,
    /// The number of consecutive earlier sessions that expired soon after they were established.
    pub(crate) short_lived: u32,
}

impl History {
    /// Returns the time until the session may expire; `None` after that, or without a session.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.timeout.checked_sub(self.silence?)
    }
}

/// The plan for the next connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The delay before the attempt.
    pub(crate) after: Duration,
    /// The time limit for name resolution, TCP and the handshake together.
    pub(crate) limit: Limit,
}

/// The time limit for one server name, which all its addresses share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit {
    pub(crate) within: Duration,
    /// The minimum time for each address.
    least: Duration,
    /// The maximum time for each address, if all of them belong to one host.
    most: Duration,
}

impl Limit {
    /// Returns a limit that the addresses share equally.
    pub(crate) fn of(within: Duration) -> Self {
        Limit {
            within,
            least: Duration::ZERO,
            most: within,
        }
    }

    /// Returns the time limit for the next address, given the time `elapsed` and the number of
    /// addresses `left`. All addresses of the name belong to this many `hosts`.
    pub(crate) fn share(&self, elapsed: Duration, left: usize, hosts: usize) -> Duration {
        let rest = self.within.saturating_sub(elapsed);
        let share = (rest / divisor(left)).max(self.least);
        if hosts == 1 {
            share.min(self.most)
        } else {
            share
        }
    }
}

fn divisor(number: usize) -> u32 {
    u32::try_from(number.max(1)).unwrap_or(u32::MAX)
}

/// Plans the next attempt. `chance` is a random number from `0.0..1.0`.
///
/// The client never gives up on the session. It has usually expired after its timeout, but not if
/// the ensemble itself was down, and only a server can determine that.
pub(crate) fn plan(history: &History, chance: f64) -> Attempt {
    let servers = history.servers.max(1);
    let left = history.time_left();
    let mut after = pause(history, servers, chance);
    if let Some(left) = left {
        // While the session can still be saved, the delay must leave time for attempts.
        after = after.min(left / divisor(2 * servers));
        if history.is_held {
            // After the longest stall that a guard survives, a tenth of the timeout is left.
            after = after.min(history.timeout / 50);
        }
    }
    // Each server gets an equal share of the time left to save the session, or else of the session
    // timeout.
    let least = MIN_ATTEMPT_TIME.min(history.timeout);
    let share = left.unwrap_or(history.timeout) / divisor(servers);
    let within = share.max(least);
    let most = if history.is_overtaken {
        short_attempt(history)
    } else {
        Duration::MAX
    };
    Attempt {
        after,
        limit: Limit {
            within,
            least,
            most,
        },
    }
}

/// Returns whether an attempt that failed after `took` may have failed for lack of time.
pub(crate) fn is_slow_failure(took: Duration) -> bool {
    took >= MIN_HOST_ATTEMPT / 2
}

/// Returns the time within which the only host should complete a handshake.
///
/// Behind a load balancer with a dead server, the client needs many short attempts. The live
/// servers may be slow, so the attempts get longer.
pub(crate) fn short_attempt(history: &History) -> Duration {
    let first = history.fastest.map_or(FIRST_HOST_ATTEMPT, |took| took * 3);
    let first = first.max(history.timeout / 30).max(MIN_HOST_ATTEMPT);
    first.saturating_mul(2u32.saturating_pow(history.slow_failures / ATTEMPTS_PER_DOUBLING))
}

/// Returns the delay before an attempt.
///
/// There is none within a round, and none before the first attempt unless sessions keep expiring.
/// After a connection loss it is a short jitter, which avoids a thundering herd. Between rounds it
/// backs off exponentially.
fn pause(history: &History, servers: usize, chance: f64) -> Duration {
    if history.untried {
        return match history.short_lived {
            0 => Duration::ZERO,
            sessions => doubled(sessions, MAX_SESSION_PAUSE).mul_f64(0.5 + chance / 2.0),
        };
    }
    if history.failures == 0 {
        return FIRST_ROUND_PAUSE.mul_f64(chance);
    }
    let failures = usize::try_from(history.failures).unwrap_or(usize::MAX);
    if !failures.is_multiple_of(servers) {
        return Duration::ZERO;
    }
    let rounds = u32::try_from(failures / servers).unwrap_or(u32::MAX);
    doubled(rounds, MAX_ROUND_PAUSE).mul_f64(0.5 + chance / 2.0)
}

/// Returns the initial delay doubled `times` times, capped at `longest`.
fn doubled(times: u32, longest: Duration) -> Duration {
    let pause = FIRST_ROUND_PAUSE.saturating_mul(2u32.saturating_pow(times));
    pause.min(longest)
}

/// The timing of a connection, as fractions of the negotiated timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timing {
    /// Send a ping after this long without other requests.
    pub(crate) heartbeat: Duration,
    /// Disconnect from a server that has sent nothing for this long.
    pub(crate) read_timeout: Duration,
    /// While the session is held, send a heartbeat through the leader this often.
    pub(crate) sync: Duration,
    /// Wait at least this long for the response to such a heartbeat before failing over.
    pub(crate) min_sync_timeout: Duration,
    /// Wait up to this long for it, if the lease allows.
    pub(crate) max_sync_timeout: Duration,
    /// The time before the loss of a guard that is reserved for reaching another server.
    pub(crate) failover: Duration,
    /// With only one host, start a [canary](crate::net::canary) this long before failing over.
    pub(crate) canary_lead: Duration,
}

impl Timing {
    /// Allots one third of the timeout to idling before a ping, one third to waiting for its reply,
    /// and one third to reaching another server.
    ///
    /// A reply from the leader proves that the session lives for its whole timeout or, if the
    /// leader reports no renewal, for six tenths of it (see `SessionLease`). One tenth passes until
    /// the next heartbeat, one fifth is reserved for failover, and by default one fifth is the
    /// guard margin. That leaves half of the timeout to wait for the reply. Without renewals, the
    /// minimum wait takes part of the time for failover.
    pub(crate) fn new(timeout: Duration) -> Self {
        Timing {
            heartbeat: (timeout / 3).min(Duration::from_secs(10)),
            read_timeout: timeout * 2 / 3,
            sync: timeout / 10,
            min_sync_timeout: timeout / 4,
            max_sync_timeout: (timeout / 4).max(MAX_STALL),
            failover: timeout / 5,
            canary_lead: timeout / 8,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const T: Duration = Duration::from_secs(12);

    fn lost(servers: usize, failures: u32, silence: Duration) -> History {
        History {
            servers,
            untried: false,
            failures,
            slow_failures: 0,
            is_overtaken: false,
            fastest: None,
            is_held: false,
            timeout: T,
            silence: Some(silence),
            short_lived: 0,
        }
    }

    fn unconnected(short_lived: u32) -> History {
        History {
            untried: true,
            silence: None,
            short_lived,
            ..lost(3, 0, Duration::ZERO)
        }
    }

    fn tried(history: &History, chance: f64) -> (Duration, Duration) {
        let Attempt { after, limit } = plan(history, chance);
        (after, limit.within)
    }

    #[test]
    fn first_attempt_is_immediate() {
        assert_eq!(tried(&unconnected(0), 0.9), (Duration::ZERO, T / 3));
    }

    #[test]
    fn backoff_grows_while_sessions_keep_expiring() {
        let pause = |short_lived| tried(&unconnected(short_lived), 0.0).0.as_millis();
        let pauses: Vec<_> = (0..9).map(pause).collect();
        assert_eq!(pauses, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
    }

    #[test]
    fn reconnect_follows_after_a_short_jitter() {
        let history = lost(3, 0, Duration::ZERO);
        assert_eq!(tried(&history, 0.0).0, Duration::ZERO);
        assert_eq!(tried(&history, 0.5), (FIRST_ROUND_PAUSE / 2, T / 3));
    }

    #[test]
    fn backoff_is_zero_within_a_round_and_doubles_between_rounds() {
        let silence = T + Duration::from_secs(1);
        let after = |failures| tried(&lost(3, failures, silence), 0.0).0.as_millis();
        let pauses: Vec<_> = (1..=15).map(after).collect();
        assert_eq!(
            pauses,
            [0, 0, 100, 0, 0, 200, 0, 0, 400, 0, 0, 500, 0, 0, 500]
        );
    }

    #[test]
    fn backoff_is_capped_while_the_session_can_be_saved() {
        let history = lost(1, 20, T - Duration::from_millis(100));
        assert_eq!(tried(&history, 1.0).0, Duration::from_millis(50));
    }

    #[test]
    fn servers_share_the_remaining_session_time() {
        let within = |silence| tried(&lost(3, 0, silence), 0.0).1;
        assert_eq!(within(Duration::ZERO), T / 3);
        assert_eq!(within(T / 2), T / 6);
        assert_eq!(within(T * 9 / 10), MIN_ATTEMPT_TIME);
        assert_eq!(within(T + Duration::from_millis(1)), T / 3);
    }

    #[test]
    fn addresses_of_one_name_share_its_time_limit() {
        let limit = plan(&lost(1, 0, T * 2 / 3), 0.0).limit;
        assert_eq!(limit.share(Duration::ZERO, 3, 3), T / 9);
        assert_eq!(limit.share(T / 9, 2, 3), T / 9);
        // An address that fails immediately leaves its time to the others.
        assert_eq!(limit.share(Duration::ZERO, 2, 3), T / 6);
        assert_eq!(limit.share(T, 1, 3), MIN_ATTEMPT_TIME);
    }

    #[test]
    fn backoff_is_short_while_a_guard_is_held() {
        let history = History {
            is_held: true,
            ..lost(1, 20, T / 2)
        };
        assert_eq!(tried(&history, 1.0).0, T / 50);
    }

    #[test]
    fn only_host_gets_short_attempts_that_grow_once_it_is_overtaken() {
        let millis = |fastest: Option<u64>, slow_failures| {
            let history = History {
                fastest: fastest.map(Duration::from_millis),
                slow_failures,
                is_overtaken: true,
                ..lost(1, slow_failures, Duration::ZERO)
            };
            let limit = plan(&history, 0.0).limit;
            limit.share(Duration::ZERO, 1, 1).as_millis()
        };
        let limits = [0, 3, 4, 8, 99].map(|failures| millis(Some(1), failures));
        assert_eq!(limits, [500, 500, 1_000, 2_000, T.as_millis()]);
        assert_eq!((millis(None, 0), millis(Some(900), 0)), (2_000, 2_700));
        let patient = plan(&lost(1, 0, Duration::ZERO), 0.0).limit;
        assert_eq!(patient.share(Duration::ZERO, 1, 1), T);
    }

    #[test]
    fn attempts_continue_after_an_outage_of_any_length() {
        let after_a_day = Duration::from_secs(86_400);
        let (pause, within) = tried(&lost(3, 9000, after_a_day), 1.0);
        assert_eq!((pause, within), (MAX_ROUND_PAUSE, T / 3));
    }

    proptest! {
        #[test]
        fn attempts_stay_within_bounds(
            servers in 0usize..50,
            untried: bool,
            failures: u32,
            timeout in 0u64..1_000_000,
            silence in proptest::option::of(0u64..2_000_000),
            short_lived: u32,
            chance in 0.0f64..1.0,
        ) {
            let timeout = Duration::from_millis(timeout);
            let history = History {
                servers,
                untried,
                failures,
                slow_failures: failures,
                is_overtaken: false,
                fastest: None,
                is_held: false,
                timeout,
                silence: silence.map(Duration::from_millis),
                short_lived,
            };
            let Attempt { after, limit } = plan(&history, chance);
            prop_assert!(after <= MAX_SESSION_PAUSE);
            prop_assert!(limit.within <= timeout);
            if let Some(left) = timeout.checked_sub(Duration::from_millis(silence.unwrap_or(u64::MAX))) {
                prop_assert!(after <= left);
            }
        }
    }
}
