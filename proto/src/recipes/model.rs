//! A recognized recipe, and the znodes that it is read from.

use super::names::LEASES;
use crate::SessionId;
use crate::path::join;

/// The maximum number of bytes in an [`excerpt`].
const MAX_EXCERPT_BYTES: usize = 200;

/// Read access to a tree.
pub trait Znodes {
    /// Returns the names of a znode's children; none if it is missing or unreadable.
    fn children(&self, path: &str) -> Vec<&str>;

    /// Returns a znode, if it exists. Fields that may not be read have their default.
    fn get(&self, path: &str) -> Option<Znode<'_>>;

    /// Like [`get`](Self::get), but may omit the data.
    fn stat(&self, path: &str) -> Option<Znode<'_>> {
        self.get(path)
    }

    /// Returns the number of calls so far that have lacked a znode which is yet to be read. Recognition
    /// stops after such a call, so that it asks for nothing that it will not need.
    fn misses(&self) -> usize {
        0
    }
}

/// What recognition needs to know about a znode.
#[derive(Debug, Clone, Copy, Default)]
pub struct Znode<'a> {
    /// The data.
    pub data: &'a [u8],
    /// The owner of an ephemeral znode.
    pub session: Option<SessionId>,
    /// The zxid of the creation.
    pub czxid: i64,
    /// The creation time, in milliseconds since the Unix epoch.
    pub ctime: Option<i64>,
    /// The number of children.
    pub children: usize,
}

/// The state of a recipe.
#[derive(Debug)]
pub struct Recipe {
    /// The kind.
    pub kind: Kind,
    /// The path that the application uses.
    pub path: String,
    /// The other subtrees that belong to the recipe.
    pub parts: Vec<String>,
    /// The participants that hold the resource.
    pub holders: List,
    /// The participants that wait for it, or the items of a queue, in order.
    pub line: List,
    /// The consumers that wait for an item, in order.
    pub consumers: List,
    /// The stored state, with its label.
    pub value: Option<(&'static str, String)>,
}

impl Recipe {
    /// Creates a recipe without participants.
    pub fn new(kind: Kind, path: &str) -> Self {
        Recipe {
            kind,
            path: path.to_owned(),
            parts: Vec::new(),
            holders: List::default(),
            line: List::default(),
            consumers: List::default(),
            value: None,
        }
    }

    /// Returns the parent of the znodes that hold a lock, a permit or a leadership.
    pub fn holders_directory(&self) -> String {
        let leases = join(&self.path, LEASES);
        if self.parts.contains(&leases) {
            leases
        } else {
            self.path.clone()
        }
    }
}

/// A kind of recipe, and its terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// The name.
    pub name: &'static str,
    /// The title of [`Recipe::holders`].
    pub holders: &'static str,
    /// The title of [`Recipe::line`].
    pub line: &'static str,
}

impl Kind {
    /// Masters, workers and tasks. The participants are the masters.
    pub const CLUSTER: Kind = Kind::new("Cluster", "Active master", "Standby masters");
    pub(super) const DOUBLE_BARRIER: Kind =
        Kind::new("Double barrier", "Entered", "Waiting to enter");
    /// An election. Those of kazoo and of Curator's `LeaderSelector` look like locks.
    pub const ELECTION: Kind = Kind::new("Election", "Leader", "Candidates");
    /// One ephemeral znode.
    pub const EPHEMERAL: Kind = Kind::new("Ephemeral znode", "Held by", "");
    /// The ephemeral children of a znode, whose names reveal no recipe.
    pub const EPHEMERALS: Kind = Kind::new("Ephemeral znodes", "Owners", "");
    /// A scheduled job.
    pub const JOB: Kind = Kind::new("Job", "Running on", "Waiting");
    pub(super) const LEASE: Kind = Kind::new("Lease", "Being updated by", "Waiting");
    /// An exclusive lock.
    pub const LOCK: Kind = Kind::new("Lock", "Held by", "Waiting");
    pub(super) const PARTITIONER: Kind =
        Kind::new("Partitioner", "Held items", "Items without a holder");
    /// A queue of any order.
    pub const QUEUE: Kind = Kind::new("Queue", "", "Items");
    /// A read/write lock. One of kazoo's looks like a lock while it has only writers.
    pub const RW_LOCK: Kind = Kind::new("Read/write lock", "Held by", "Waiting");
    /// A semaphore.
    pub const SEMAPHORE: Kind = Kind::new("Semaphore", "Permits in use", "Waiting");
    pub(super) const SERVICE: Kind = Kind::new("Service", "Instances", "");

    /// Creates a kind.
    pub const fn new(name: &'static str, holders: &'static str, line: &'static str) -> Self {
        Kind {
            name,
            holders,
            line,
        }
    }
}

/// The start of a list of participants.
#[derive(Debug, Default)]
pub struct List {
    /// The length of the whole list.
    pub total: usize,
    /// Its first entries.
    pub shown: Vec<Participant>,
    /// The earliest [`since`](Participant::since) of all entries, unless they are items.
    pub oldest: Option<i64>,
}

/// A contender, member or item.
#[derive(Debug, Default)]
pub struct Participant {
    /// The name of its znode.
    pub name: Option<String>,
    /// What distinguishes it from others in its list: `reads`, `writes`, `claimed` or `leaving`.
    pub does: Option<&'static str>,
    /// The session that owns or has claimed it.
    pub session: Option<SessionId>,
    /// Its creation time, in milliseconds since the Unix epoch.
    pub since: Option<i64>,
    /// An excerpt of its data.
    pub note: String,
    /// The due time of an item, in milliseconds since the Unix epoch.
    pub due: Option<i64>,
    /// The priority of an item.
    pub priority: Option<i32>,
    /// An excerpt of the data of the consumer that has claimed an item.
    pub consumer: Option<String>,
}

impl Participant {
    /// Describes a znode.
    pub fn new(name: &str, znode: Znode<'_>) -> Self {
        Participant {
            name: Some(name.to_owned()),
            session: znode.session,
            since: znode.ctime,
            note: excerpt(znode.data),
            ..Participant::default()
        }
    }
}

/// Returns the start of `data` as text. Binary data is escaped.
pub fn excerpt(data: &[u8]) -> String {
    let start = &data[..data.len().min(MAX_EXCERPT_BYTES)];
    let is_cut = start.len() < data.len();
    let text = match str::from_utf8(start) {
        // The cut has split a character.
        Err(error) if is_cut && error.error_len().is_none() => {
            str::from_utf8(&start[..error.valid_up_to()])
        }
        text => text,
    };
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    let ellipsis = if is_cut { "…" } else { "" };
    match text {
        Ok(text) if !text.contains(is_binary) => format!("{text}{ellipsis}"),
        _ => format!("{}{ellipsis}", start.escape_ascii()),
    }
}
