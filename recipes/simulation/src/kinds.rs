//! The kinds of faults that a test can select.

/// A kind of fault that affects a process or the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// A process stalls for a while, as if it were swapped out. Its session may expire.
    Pause,
    /// A process is killed, and restarted later.
    Kill,
    /// Traffic between a process and a server is blocked for a while, in one or both directions.
    Block,
    /// A process loses its connection, possibly just before a request takes effect or its reply
    /// arrives.
    Cut,
    /// A process is partitioned from all servers until its session expires.
    Expire,
    /// The servers elect a new leader.
    Depose,
    /// A server crashes, and restarts later.
    Crash,
    /// A server is partitioned from its peers, but not from its clients.
    Isolate,
    /// A server accepts no new connections for a while.
    Refuse,
    /// The machines of all processes are suspended for a while, like a closed laptop. Their timers
    /// stop, and the servers expire their sessions. Holders notice within a tenth of the session
    /// timeout; until then, a [critical section](crate::Place) may exceed its capacity.
    Suspend,
    /// All servers are down for longer than the session timeout.
    Outage,
    /// A process stops polling its main future, as in a `select!` loop while another branch runs.
    /// Its clients and [spawned](crate::Process::spawn) tasks continue.
    Neglect,
    /// A process has so little bandwidth for a while that even small messages are slow.
    Congest,
    /// An operator revokes the write permissions of a znode, and restores them later.
    Forbid,
    /// An operator creates a stray child znode named `notes`, and deletes it later.
    Litter,
    /// A server rejects the credentials of clients that have any, for a while.
    Deny,
    /// The clocks of all machines jump ahead for a while, by anything from an hour to years.
    Advance,
}

impl FaultKind {
    /// The default faults, unless [others](crate::Simulation::faults) are selected.
    pub const DEFAULT: &[FaultKind] = &[
        FaultKind::Pause,
        FaultKind::Kill,
        FaultKind::Block,
        FaultKind::Cut,
        FaultKind::Expire,
        FaultKind::Depose,
        FaultKind::Crash,
        FaultKind::Isolate,
        FaultKind::Refuse,
    ];

    /// The [opt-in](crate::Simulation::and_faults) faults. Applications must handle them, but not
    /// every test needs to.
    pub const MORE: &[FaultKind] = &[
        FaultKind::Suspend,
        FaultKind::Outage,
        FaultKind::Neglect,
        FaultKind::Congest,
        FaultKind::Forbid,
        FaultKind::Litter,
        FaultKind::Deny,
        FaultKind::Advance,
    ];
}
