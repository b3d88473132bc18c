//! Memory statistics and the allocator.

use std::fs;
use std::path::{Path, PathBuf};

use crate::platform::Memory;

impl Memory {
    /// Samples the statistics.
    pub(crate) fn now() -> Self {
        let process = "/proc/self/status";
        let machine = "/proc/meminfo";
        let total = size_in(machine, "MemTotal:");
        Memory {
            reserved: size_in(process, "VmSize:"),
            resident: size_in(process, "VmRSS:"),
            allocated: size_in(process, "RssAnon:"),
            free: size_in(machine, "MemAvailable:"),
            total,
            limit: cgroup_limit().map_or(total, |limit| limit.min(total)),
        }
    }
}

/// Returns the size in bytes from the line of `file` that starts with `key`.
///
/// `procfs` rejects a whole file that lacks an unrelated field, as these files do in sandboxes.
fn size_in(file: &str, key: &str) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(key));
    let kib = line.and_then(|line| line.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok())
        .map_or(0, |kib| kib * 1024)
}

/// Returns the lowest memory limit in the process's cgroup hierarchy, if any.
fn cgroup_limit() -> Option<u64> {
    memory_cgroups().map(|(_, limit)| limit).min()
}

/// Returns how much more memory this process can use: the host's available memory, or less if a
/// cgroup limits it.
pub(crate) fn available_memory() -> Option<u64> {
    let rooms = memory_cgroups().map(|(group, limit)| {
        let stat = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
        // The page cache can be reclaimed, so only anonymous memory counts.
        let used = stat.lines().find_map(|line| match line.split_once(' ')? {
            ("anon" | "total_rss", bytes) => bytes.parse().ok(),
            _ => None,
        });
        limit.saturating_sub(used.unwrap_or(0))
    });
    let host = Some(Memory::now().free).filter(|free| *free > 0);
    rooms.chain(host).min()
}

/// Returns the directory and the memory limit of each cgroup, of version 1 or 2, that limits this
/// process.
fn memory_cgroups() -> impl Iterator<Item = (PathBuf, u64)> {
    const VERSIONS: [(&str, &str, &str); 2] = [
        ("0::/", "/sys/fs/cgroup", "memory.max"),
        (
            ":memory:/",
            "/sys/fs/cgroup/memory",
            "memory.limit_in_bytes",
        ),
    ];
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    VERSIONS.into_iter().flat_map(move |(prefix, root, file)| {
        let own = groups.lines().find_map(|line| line.split_once(prefix));
        let own = own.map(|(_, group)| Path::new(group).ancestors());
        let limits = own.into_iter().flatten().filter_map(|group| {
            let dir = Path::new(root).join(group);
            let limit = fs::read_to_string(dir.join(file)).ok()?.trim().parse();
            Some((dir, limit.ok()?))
        });
        limits.collect::<Vec<_>>()
    })
}

/// Returns the free pages of the heap to the operating system.
pub(crate) fn trim_heap() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "there is no safe interface")]
    // SAFETY: The function is thread-safe, takes an integer, and releases only unused pages.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Makes the allocator return large response buffers to the OS as soon as they are freed. The
/// dynamic thresholds of glibc would retain them: 670 MB instead of 24 MB after 300 unread
/// responses of 15 MB. Request buffers are smaller and stay cached, which keeps 1 MB writes fast.
pub(crate) fn return_large_buffers() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "there is no safe interface")]
    // SAFETY: Both calls take two integers by value, and no other thread is allocating yet.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 64 << 20);
    }
}

/// Limits glibc to four arenas, unless the environment sets another limit. By default each worker
/// thread gets an arena, which caches freed buffers, so memory would grow with the number of cores.
/// This must precede all other threads, because glibc soon fixes the limit for good.
pub(crate) fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "there is no safe interface")]
    if !has_arena_limit() {
        // SAFETY: The call takes two integers by value, and no other thread is allocating yet.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 4) };
    }
}

/// Returns true if the environment limits the arenas. glibc ignores a limit that is not a positive
/// number.
#[cfg(target_env = "gnu")]
fn has_arena_limit() -> bool {
    let variable = std::env::var("MALLOC_ARENA_MAX").unwrap_or_default();
    let tunables = std::env::var("GLIBC_TUNABLES").unwrap_or_default();
    let tuned = tunables
        .split(':')
        .filter_map(|tunable| tunable.strip_prefix("glibc.malloc.arena_max="));
    tuned.chain([variable.as_str()]).any(|limit| {
        let number = match limit.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16),
            None => limit.parse(),
        };
        number.is_ok_and(|number| number > 0)
    })
}
