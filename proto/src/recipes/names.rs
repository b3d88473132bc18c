//! The names that Curator, kazoo and Quorate give to the znodes of recipes.

// Markers, which precede the sequence number of a contender.

/// A contender for Curator's lock.
pub const LOCK: &str = "lock-";
/// A candidate in Curator's election.
pub const CANDIDATE: &str = "latch-";
/// A reader of Curator's read-write lock.
pub const READER: &str = "__READ__";
/// A writer of that lock.
pub const WRITER: &str = "__WRIT__";
/// A permit of Curator's semaphore.
pub const PERMIT: &str = "lease-";
/// A contender, writer or candidate in kazoo's layout.
pub const KAZOO_LOCK: &str = "__lock__";
/// A reader in kazoo's layout.
pub const KAZOO_READER: &str = "__rlock__";

// Prefixes.

/// An item of Curator's queues.
pub const ITEM: &str = "queue-";
/// An item of kazoo's queue.
pub const KAZOO_ITEM: &str = "entry-";
/// Starts the id of a double barrier's member, unless another library has created it, and that of a
/// semaphore's waiter for one permit.
pub const OWN_PREFIX: &str = "ffffffff";
/// The directory of a double barrier's round.
pub const ROUND_DIRECTORY: &str = "round-";
/// In that directory, the record of a member that joined late.
pub const JOINED: &str = "joined-";
/// In that directory, the znode of a member that waits to leave.
pub const LEAVING: &str = "leaving-";

// Children of a recipe's path.

/// Its creation wakes the members of a double barrier.
pub const READY: &str = "ready";
/// The permits of Curator's semaphore.
pub const LEASES: &str = "leases";
/// The lock of Curator's semaphore, or the locks of a partitioner.
pub const LOCKS: &str = "locks";
/// The members of a partitioner.
pub const PARTY: &str = "party";
/// The items of kazoo's queue.
pub const ENTRIES: &str = "entries";
/// The claims of kazoo's queue.
pub const TAKEN: &str = "taken";
/// The last run of a job.
pub const LAST_RUN: &str = "last_run";
/// The term of a lease.
pub const LEASE_HOLDER: &str = "lease_holder";
/// The masters of a cluster.
pub const ELECTION: &str = "election";
/// Its workers.
pub const WORKERS: &str = "workers";
/// Its tasks.
pub const TASKS: &str = "tasks";
/// Its assignments, by worker.
pub const ASSIGN: &str = "assign";
/// Its drained worker ids.
pub const DRAINED: &str = "drained";
/// Its requested moves.
pub const MOVES: &str = "moves";
/// Its workers that have not recorded their departure.
pub const RUNNING: &str = "running";
/// Its worker ids that have crashed or failed recently.
pub const BACKOFF: &str = "backoff";

// Suffixes, which turn a recipe's path into that of a sibling.

/// The lock of kazoo's semaphore.
pub const KAZOO_SEMAPHORE_LOCK: &str = "-__lock__";
/// The claims of Curator's queues.
pub const CLAIMS: &str = "-locks";
/// The waiting consumers of a queue.
pub const CONSUMERS: &str = "-consumers";
/// The records of a double barrier.
pub const FINISHED: &str = "-finished";

/// The data that asks a holder to release its lock or permit, as in Curator.
pub const REVOKE: &str = "__REVOKE__";

/// Returns whether a znode belongs to the server or to the bookkeeping of the recipes.
pub fn is_internal(path: &str) -> bool {
    path == "/zookeeper" || path.ends_with("/quorate/receipts")
}

/// Returns the id in the name of a worker's znode.
pub fn worker_id(name: &str) -> &str {
    name.rsplit_once(',').map_or(name, |(id, _)| id)
}

/// Returns whether the name of a contender or permit is in kazoo's layout. It then starts with a
/// UUID without dashes.
pub fn is_kazoo(name: &str) -> bool {
    name.get(..32)
        .is_some_and(|id| id.chars().all(|c| c.is_ascii_hexdigit()))
}

/// Returns the sequence number in the name of a contender or of Curator's permit.
pub fn sequence(name: &str) -> Option<i32> {
    Numbered::parse(name).map(|it| it.number)
}

/// The width to which servers pad sequence numbers.
const DIGITS: usize = 10;

/// The role of a sequential znode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Item,
    Permit,
    /// A contender for a lock. In kazoo's layout, also a writer or a candidate.
    Lock,
    Writer,
    Reader,
    Candidate,
}

/// The text before the sequence number, for all roles but items.
const MARKERS: [(&str, Role); 7] = [
    (CANDIDATE, Role::Candidate),
    (READER, Role::Reader),
    (KAZOO_READER, Role::Reader),
    (WRITER, Role::Writer),
    (LOCK, Role::Lock),
    (KAZOO_LOCK, Role::Lock),
    (PERMIT, Role::Permit),
];

/// The name of a sequential znode of a recipe.
#[derive(Debug, Clone, Copy)]
pub(super) struct Numbered<'a> {
    pub(super) name: &'a str,
    /// The name without its number.
    pub(super) prefix: &'a str,
    pub(super) number: i32,
    pub(super) role: Role,
}

impl<'a> Numbered<'a> {
    pub(super) fn parse(name: &'a str) -> Option<Self> {
        let split = |width| name.split_at_checked(name.len().checked_sub(width)?);
        // After an overflow, a sign may precede all ten digits.
        let signed = split(DIGITS + 1).filter(|(prefix, number)| {
            prefix.ends_with(['-', '_', '|']) && number.starts_with('-')
        });
        let (prefix, number) = signed.or_else(|| split(DIGITS))?;
        let number = number.parse().ok()?;
        // Only kazoo has no dash between the id and the marker.
        let has = |marker: &str| {
            let is_kazoo = matches!(marker, KAZOO_LOCK | KAZOO_READER);
            prefix
                .strip_suffix(marker)
                .is_some_and(|id| is_kazoo || id.ends_with('-'))
        };
        let role = match MARKERS.iter().find(|(marker, _)| has(marker)) {
            Some(&(_, role)) => role,
            None if prefix.starts_with(ITEM) || prefix.starts_with(KAZOO_ITEM) => Role::Item,
            None => return None,
        };
        Some(Numbered {
            name,
            prefix,
            number,
            role,
        })
    }
}

/// Returns whether a name is a UUID, with or without dashes.
pub(super) fn is_uuid(name: &str) -> bool {
    matches!(name.len(), 32 | 36) && name.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

/// Returns whether a name is that of the directory of a double barrier's round.
pub(super) fn is_round(name: &str) -> bool {
    name.strip_prefix(ROUND_DIRECTORY).is_some_and(is_uuid)
}

/// Returns the path of the recipe that `path` would be a part of, judging by its name.
pub(super) fn owner(path: &str) -> Option<&str> {
    const CHILDREN: [&str; 13] = [
        ASSIGN, BACKOFF, DRAINED, ELECTION, ENTRIES, LEASES, LOCKS, MOVES, PARTY, RUNNING, TAKEN,
        TASKS, WORKERS,
    ];
    const SIBLINGS: [&str; 4] = [KAZOO_SEMAPHORE_LOCK, CONSUMERS, FINISHED, CLAIMS];
    let name = crate::path::name(path);
    if CHILDREN.contains(&name) {
        return crate::path::parent(path);
    }
    let path = if is_round(name) {
        crate::path::parent(path)?
    } else {
        path
    };
    let sibling = SIBLINGS.iter().find_map(|suffix| path.strip_suffix(suffix));
    sibling.filter(|sibling| crate::path::validate(sibling).is_ok())
}
