//! The identifier of a connection between two members.

/// Identifies a connection on the quorum port. Each side assigns its own id, and never reuses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link(pub u64);
