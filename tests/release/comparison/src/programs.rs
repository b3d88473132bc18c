//! The programs: which processes each has, and which outcomes are measured.
//!
//! The package in `../programs` implements the roles.

use std::fmt;

use clap::ValueEnum;

use crate::outcomes::Outcome;

/// The user whose outcome a row shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Program {
    /// Lock holders that also read and write, and a waiter for each lock.
    Lock,
    /// Elections with two candidates each.
    Election,
    /// A producer and two consumers.
    Queue,
    /// A watcher that keeps the latest value of a config in memory.
    FastWatcher,
    /// A watcher that needs seconds to apply a value.
    SlowWatcher,
    /// Three workers, which are also the candidates for master.
    Workers,
    /// Three workers with session files, a database and limited memory.
    Store,
    /// Clients that connect, read and close.
    Visitor,
    /// A service that requests a lock with a timeout, more often than it can be granted.
    HotLock,
    /// The same service with a semaphore.
    HotSemaphore,
    /// A caller that keeps timing out on a lock whose holder stays.
    HeldLock,
    /// The same caller with a semaphore.
    HeldSemaphore,
    /// The operators of the servers, and their stories.
    Operators,
}

impl Program {
    /// Returns the role of each process. The first process starts before the others, so it holds
    /// the program's resources. Faults of programs strike that process.
    pub(crate) fn roles(self) -> &'static [&'static str] {
        match self {
            Program::Lock => &["holder", "holder"],
            Program::Election => &["candidate", "candidate"],
            Program::Queue => &["consumer", "consumer"],
            Program::FastWatcher => &["fast-watcher"],
            Program::SlowWatcher => &["slow-watcher"],
            Program::Workers => &["worker", "worker", "worker"],
            Program::Store => &["store", "store", "store"],
            Program::Visitor => &["visitor"],
            Program::HotLock => &["hot-lock"],
            Program::HotSemaphore => &["hot-semaphore"],
            Program::HeldLock => &["held-lock"],
            Program::HeldSemaphore => &["held-semaphore"],
            Program::Operators => &[],
        }
    }

    /// Returns the role of the process that feeds the program. Programs may share one.
    pub(crate) fn source(self) -> Option<&'static str> {
        match self {
            Program::Queue => Some("producer"),
            Program::FastWatcher | Program::SlowWatcher => Some("publisher"),
            _ => None,
        }
    }

    /// Returns a kind of event, and the number of subjects for which a working program reports it.
    pub(crate) fn readiness(self) -> (&'static str, usize) {
        match self {
            Program::Lock => ("served", 4),
            Program::Election => ("held", 2),
            Program::Workers => ("held", 12),
            // One process cannot hold all tasks.
            Program::Store => ("started", 1),
            Program::Queue | Program::Visitor => ("served", 1),
            Program::FastWatcher | Program::SlowWatcher => ("age", 1),
            // A build may collapse before its first grant.
            Program::HotLock | Program::HotSemaphore => ("started", 12),
            Program::HeldLock | Program::HeldSemaphore => ("late", 1),
            Program::Operators => ("started", 0),
        }
    }

    pub(crate) fn outcomes(self) -> &'static [Outcome] {
        use Outcome::*;
        match self {
            Program::Lock => &[
                Exits,
                FailedCalls,
                SlowestCall,
                LostGuards,
                Overlaps,
                TimeWithoutService,
                MissingZnodes,
            ],
            Program::Election => &[Exits, FailedCalls, LostGuards, Overlaps, TimeWithoutHolder],
            Program::Queue => &[
                Exits,
                FailedCalls,
                TimeWithoutService,
                MissingItems,
                RepeatedItems,
            ],
            Program::FastWatcher => &[Exits, FailedCalls, SlowestCall, Age, Bytes],
            Program::SlowWatcher => &[Exits, FailedCalls, Age, Bytes],
            Program::Workers => &[Exits, Overlaps, TimeWithoutHolder, UnservedShare],
            Program::Store => &[Restarts, Overlaps, UnservedShare, UnservedAtEnd],
            Program::Visitor => &[Exits, FailedCalls, SlowestCall, TimeWithoutService],
            Program::HotLock | Program::HotSemaphore => {
                &[Exits, FailedCalls, TimePerGrant, MeanLateness, MaxLateness]
            }
            Program::HeldLock | Program::HeldSemaphore => {
                &[Exits, FailedCalls, MeanLateness, MaxLateness]
            }
            Program::Operators => &[IdleServers],
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().unwrap().get_name())
    }
}
