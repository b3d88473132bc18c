//! The time, log positions and roles of the protocol.

/// Milliseconds on a monotonic clock. Only differences are meaningful.
pub type Millis = u64;

/// A position in this process's log: the number of entries appended, including those truncated
/// since.
///
/// A message that depends on durability carries the position that it waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position(pub u64);

/// The role of a member in its ensemble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// LOOKING: takes part in leader election.
    Looking,
    /// FOLLOWING: replicates from the leader, and votes.
    Following,
    /// LEADING: proposes and commits transactions.
    Leading,
    /// OBSERVING: replicates from the leader without voting.
    Observing,
}
