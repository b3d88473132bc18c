//! The types that all systems share.

/// Identifies a file across links and mount namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId {
    /// Identifies its file system.
    pub(crate) device: u64,
    pub(super) inode: u64,
}

/// The capacity of a file system.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskSpace {
    /// The bytes that are available to this process.
    pub(crate) free: u64,
    /// The size in bytes; 0 if the file system reports none.
    pub(crate) total: u64,
    /// The number of files that can still be created, if that is limited.
    pub(crate) free_inodes: Option<u64>,
}

/// Memory statistics in bytes; 0 where unavailable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    /// Virtual memory size.
    pub(crate) reserved: u64,
    /// Resident set size.
    pub(crate) resident: u64,
    /// Private memory, mostly the heap.
    pub(crate) allocated: u64,
    /// Available memory on the host.
    pub(crate) free: u64,
    /// Total memory of the host.
    pub(crate) total: u64,
    /// The cgroup limit or the host's total memory, whichever is lower.
    pub(crate) limit: u64,
}

/// The host and its operating system.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) name: Option<String>,
    pub(crate) system: String,
    pub(crate) release: Option<String>,
    pub(crate) architecture: String,
}

/// The mode of a file lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
}
