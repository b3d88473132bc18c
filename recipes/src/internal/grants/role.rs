//! The kinds of grants of the locks, the semaphore and the election.

/// What a contender asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// An exclusive lock.
    Lock,
    /// A grant of the recipe with this name, which is built on the toolkit.
    Named(&'static str),
    /// Shared access to a read-write lock.
    Reader,
    /// Exclusive access to a read-write lock.
    Writer,
    /// Leadership.
    Leader,
    /// The internal lock whose holder may take permits of a semaphore.
    Turn,
    /// A permit of a semaphore.
    Permit,
}

impl Role {
    /// Returns whether a contender watches its own znode. A turn needs no watch, because the one
    /// transaction that relies on it checks it.
    pub(crate) fn is_watched(self) -> bool {
        self != Role::Turn
    }
}
