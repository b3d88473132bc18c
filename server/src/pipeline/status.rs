//! Whether and how a server serves clients: its role in the ensemble, and its lifecycle phase.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU32, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};

use tokio::sync::watch;

use super::monitoring::metrics::Metrics;
use crate::clock::{Clock, millis};
use crate::config::Config;
use crate::error::ServerError;
use crate::zab::Features;

/// The most ticks for which a server without a leader keeps a connection. With the usual tick, that
/// covers an outage of 3 s and the election after it, and ends before a request deadline of 10 s.
const MAX_LEADERLESS_TICKS: u64 = 3;

/// A server's role and lifecycle phase.
#[derive(Debug)]
pub(crate) struct Status {
    phase: watch::Sender<Phase>,
    mode: watch::Sender<Mode>,
    /// When the current mode started, on the service's clock.
    mode_since: AtomicU64,
    /// When the server last started a role, or stopped leading.
    last_quorum: AtomicU64,
    /// Whether the current mode serves clients. Cached so that connections need not lock `mode`.
    open: AtomicBool,
    /// The [`Features`] of the latest leader, which may be this server.
    leader_features: AtomicU32,
    clock: Clock,
    /// In milliseconds.
    tick: u64,
    leader_serves: bool,
    read_only_mode_enabled: bool,
}

/// Queries.
impl Status {
    /// Returns the server's role.
    pub(crate) fn mode(&self) -> Mode {
        *self.mode.borrow()
    }

    /// Returns the time in the current role, in milliseconds.
    pub(crate) fn mode_age(&self) -> u64 {
        let since = self.mode_since.load(Relaxed);
        self.clock.now().saturating_sub(since)
    }

    /// Returns when the server last started a role, or stopped leading.
    pub(super) fn last_quorum(&self) -> u64 {
        self.last_quorum.load(Relaxed)
    }

    /// Returns when the last waiting connection must close, if the server has no leader.
    pub(super) fn leaderless_deadline(&self) -> Option<u64> {
        match self.mode() {
            Mode::Paused(since) => Some(since + MAX_LEADERLESS_TICKS * self.tick),
            _ => None,
        }
    }

    /// Subscribes to changes of the server's role.
    pub(crate) fn subscribe_mode(&self) -> watch::Receiver<Mode> {
        self.mode.subscribe()
    }

    /// Returns whether the server accepts requests, or would if it were not shutting down.
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Relaxed)
    }

    /// Returns whether the server accepts connections, which may have to wait for a leader.
    pub(crate) fn is_running(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Serving)
    }

    /// Returns whether the server accepts requests.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_open() && self.is_running()
    }

    /// Returns the result of `report` if the server is serving requests, possibly read-only, both
    /// before and after the call.
    ///
    /// Otherwise a server that loses its leader during the call could be reported in two roles.
    pub(crate) fn while_serving<T>(&self, report: impl FnOnce() -> T) -> Option<T> {
        let serves = || self.is_serving() || self.is_read_only();
        serves().then(report).filter(|_| serves())
    }

    /// Returns whether the server has no leader and is serving in read-only mode.
    pub(crate) fn is_read_only(&self) -> bool {
        let Mode::Paused(since) = self.mode() else {
            return false;
        };
        self.read_only_mode_enabled
            && self.is_running()
            && self.clock.now().saturating_sub(since) >= self.read_only_delay()
    }

    /// Returns how a new client can be served now.
    ///
    /// A leader change is faster than a reconnect, so the client may wait here for up to one tick.
    /// After that, this server may be partitioned from the others, and serves the client only if it
    /// accepts read-only mode.
    pub(crate) fn admission(&self, accepts_read_only: bool) -> Admission {
        let mode = self.mode();
        let Mode::Paused(since) = mode else {
            return if self.is_running() && self.serves_clients(mode) {
                Admission::Full
            } else {
                Admission::None
            };
        };
        let reads = accepts_read_only && self.read_only_mode_enabled;
        let until = since
            + if reads {
                self.read_only_delay()
            } else {
                self.tick
            };
        if !self.is_running() {
            Admission::None
        } else if self.clock.now() < until {
            Admission::Wait { until }
        } else if reads {
            Admission::ReadOnly
        } else {
            Admission::None
        }
    }

    /// Returns what the current leader guarantees, which is nothing if there is none.
    pub(crate) fn guarantees(&self) -> Features {
        match self.mode() {
            Mode::Paused(_) => Features::default(),
            Mode::Standalone | Mode::Leading => Features::ALL,
            Mode::Following | Mode::Observing => Features(self.leader_features.load(SeqCst)),
        }
    }

    /// On the applier: returns whether the leader that has just completed a `sync` renewed its
    /// session.
    pub(super) fn renews_on_sync(&self) -> bool {
        // Read this first: if it already describes the next leader, the mode is still `Paused`.
        let leader = Features(self.leader_features.load(SeqCst));
        match self.mode() {
            Mode::Paused(_) => false,
            Mode::Standalone | Mode::Leading => true,
            Mode::Following | Mode::Observing => leader.renews_sessions(),
        }
    }

    /// Returns whether this server is responsible for expiring global sessions.
    pub(crate) fn decides_expiry(&self) -> bool {
        matches!(self.mode(), Mode::Standalone | Mode::Leading)
    }

    /// Subscribes to changes of the server's phase.
    pub(crate) fn subscribe_phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Waits until the server has stopped, and returns the error that stopped it, if any. Cancel
    /// safe.
    pub(crate) async fn wait_until_stopped(&self) -> Option<Arc<ServerError>> {
        let mut phase = self.phase.subscribe();
        let is_over = |phase: &Phase| matches!(phase, Phase::Stopped(_));
        match phase.wait_for(is_over).await.as_deref() {
            Ok(Phase::Stopped(cause)) => cause.clone(),
            _ => None,
        }
    }

    fn serves_clients(&self, mode: Mode) -> bool {
        match mode {
            Mode::Paused(_) => false,
            Mode::Leading => self.leader_serves,
            Mode::Standalone | Mode::Following | Mode::Observing => true,
        }
    }

    /// Returns how long a server must be without a leader before it enters read-only mode, in
    /// milliseconds.
    fn read_only_delay(&self) -> u64 {
        self.tick.max(2000)
    }
}

/// Transitions.
impl Status {
    /// Creates the status of a running server without a role.
    pub(super) fn new(config: &Config, clock: Clock) -> Self {
        Status {
            phase: watch::Sender::new(Phase::Serving),
            mode: watch::Sender::new(Mode::Paused(clock.now())),
            mode_since: AtomicU64::new(clock.now()),
            last_quorum: AtomicU64::new(0),
            open: AtomicBool::new(false),
            leader_features: AtomicU32::new(0),
            clock,
            tick: millis(config.tick_time),
            leader_serves: config.leader_serves,
            read_only_mode_enabled: config.read_only_mode_enabled,
        }
    }

    /// Starts serving in `mode`, and records for how long the server was unavailable. Called with
    /// the request queue locked.
    pub(super) fn start_role(&self, mode: Mode, metrics: &Metrics) {
        if let Mode::Paused(since) = self.mode() {
            let took = self.clock.now().saturating_sub(since);
            metrics.unavailable_time.add(took, 1);
            if mode == Mode::Leading {
                metrics.leader_unavailable_time.add(took, 1);
            }
        }
        self.set_mode(mode);
    }

    /// Stops serving. Called with the request queue locked. If a second role ends before serving
    /// any client, the pause still dates from the end of the first.
    pub(super) fn pause(&self) {
        let since = match self.mode() {
            Mode::Paused(since) => since,
            _ => self.clock.now(),
        };
        self.set_mode(Mode::Paused(since));
    }

    fn set_mode(&self, mode: Mode) {
        if self.mode() == Mode::Leading || !matches!(mode, Mode::Paused(_)) {
            self.last_quorum.store(self.clock.now(), Relaxed);
        }
        self.mode_since.store(self.clock.now(), Relaxed);
        self.open.store(self.serves_clients(mode), Relaxed);
        self.mode.send_replace(mode);
    }

    /// Records the features of the next leader, and returns those of the previous one.
    pub(super) fn set_leader_features(&self, features: Features) -> Features {
        Features(self.leader_features.swap(features.0, SeqCst))
    }

    /// Enters [`Phase::Draining`], unless the server has stopped.
    pub(super) fn drain(&self) {
        self.phase.send_if_modified(|phase| {
            let serving = matches!(phase, Phase::Serving);
            if serving {
                *phase = Phase::Draining;
            }
            serving
        });
    }

    /// Enters [`Phase::Stopped`]. Only the cause of the first call is kept and counted.
    pub(super) fn stop(&self, cause: Option<ServerError>, metrics: &Metrics) {
        self.phase.send_if_modified(|phase| {
            let first = !matches!(phase, Phase::Stopped(_));
            if first {
                let failed = cause.is_some();
                metrics.unrecoverable_error_count.add(failed.into());
                *phase = Phase::Stopped(cause.map(Arc::new));
            }
            first
        });
    }
}

/// A server's role, as clients, operators and other members see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A standalone server.
    Standalone,
    /// Without a leader, and not serving requests, since this time on the service's clock.
    Paused(u64),
    /// The leader.
    Leading,
    /// A follower.
    Following,
    /// An observer, which follows without voting.
    Observing,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Standalone => "standalone",
            Mode::Paused(_) => "looking",
            Mode::Leading => "leader",
            Mode::Following => "follower",
            Mode::Observing => "observer",
        })
    }
}

/// The lifecycle phase of a server.
#[derive(Debug, Clone)]
pub(crate) enum Phase {
    /// Accepting requests.
    Serving,
    /// Accepting no new requests, and completing those in flight.
    Draining,
    /// Stopped, with the error that caused it, if any.
    Stopped(Option<Arc<ServerError>>),
}

/// How a client is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The client must wait for a leader.
    Wait {
        /// The deadline, in milliseconds on the service's clock.
        until: u64,
    },
    /// The client is not served.
    None,
    /// The client may read this server's data, which may be stale.
    ReadOnly,
    /// The client may read and write.
    Full,
}
