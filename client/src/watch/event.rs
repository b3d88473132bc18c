//! Watch events, and the kinds of watches.

use quorate_proto::EventType;

/// An event on a watched znode.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchedEvent {
    /// The kind of change.
    pub kind: EventKind,
    /// The znode. Recursive watches report descendants by their own paths.
    pub path: String,
    /// The zxid of the change. It is `None` from servers before 3.9, and for changes that a
    /// one-shot watch detects after a reconnect.
    pub zxid: Option<i64>,
}

/// The kind of change to a watched znode.
#[doc(alias = "EventType")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EventKind {
    /// The znode was created.
    Created,
    /// The znode was deleted.
    Deleted,
    /// The znode's data was set.
    #[doc(alias = "NodeDataChanged")]
    DataChanged,
    /// A child was created or deleted.
    #[doc(alias = "NodeChildrenChanged")]
    ChildrenChanged,
    /// Events may have been lost: the stream was consumed too slowly, the server could not replay
    /// them after a reconnect, or a Quorate server reports that the session has gained or lost read
    /// access to a watched znode. Re-read the watched znodes.
    ///
    /// A [one-shot watch](crate::OneshotWatch) yields this only if its znode has changed while it
    /// was unreadable.
    Missed,
}

impl EventKind {
    /// Converts a protocol event type. Returns `None` for session events.
    pub(crate) fn of(event: EventType) -> Option<Self> {
        match event {
            EventType::None => None,
            EventType::NodeCreated => Some(EventKind::Created),
            EventType::NodeDeleted => Some(EventKind::Deleted),
            EventType::NodeDataChanged => Some(EventKind::DataChanged),
            EventType::NodeChildrenChanged => Some(EventKind::ChildrenChanged),
        }
    }
}

/// The kind of watch on the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchKind {
    /// A one-shot watch on data or existence. `absent` is whether the znode did not exist, which
    /// matters when the watch is restored.
    Data { absent: bool },
    /// A one-shot watch on the list of children.
    Children,
    /// A persistent watch on one znode.
    Persistent,
    /// A persistent watch on a znode and its descendants.
    PersistentRecursive,
    /// A `Data` watch that outlasts the events that carry a value. The session task sees only the
    /// former.
    Value,
}
