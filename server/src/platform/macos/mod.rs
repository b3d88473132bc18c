//! macOS. File names refer to Apple's sources of XNU and Libc.

mod net;
pub(crate) mod processes;

use std::ffi::CStr;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{io, process, ptr};

pub(crate) use net::*;

use super::{DiskSpace, Memory};

/// `OPEN_MAX`, which `getrlimit(2)` prescribes instead of an infinite soft limit.
pub(super) const MAX_OPEN_FILES: u64 = 10_240;

pub(crate) fn open_files() -> Option<usize> {
    Some(processes::descriptors(process::id()).ok()?.len())
}

/// Uses `statfs`, because `statvfs` truncates the block counts to 32 bits (`emulated/statvfs.c`).
pub(crate) fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let disk = rustix::fs::statfs(path)?;
    Ok(DiskSpace {
        free: disk.f_bavail.saturating_mul(disk.f_bsize.into()),
        total: disk.f_blocks.saturating_mul(disk.f_bsize.into()),
        free_inodes: (disk.f_files > 0).then_some(disk.f_ffree),
    })
}

/// There is no `posix_fadvise`.
pub(crate) fn drop_from_cache(_file: &File, _bytes: Range<u64>) {}

/// Only directories are mount points.
pub(crate) fn is_mounted(_file: &Path) -> bool {
    false
}

/// There are no file leases. An Apache ZooKeeper server is found by its command line alone.
pub(crate) fn find_writer(_files: &[PathBuf]) -> Option<String> {
    None
}

/// `nice` would affect the whole process, and `PRIO_DARWIN_BG` would also throttle the thread's
/// disk I/O (`getpriority(2)`).
pub(crate) fn lower_thread_priority() -> io::Result<()> {
    let class = libc::qos_class_t::QOS_CLASS_UTILITY;
    #[allow(unsafe_code, reason = "there is no safe interface")]
    // SAFETY: The function takes two integers.
    match unsafe { libc::pthread_set_qos_class_self_np(class, 0) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// The allocator needs no tuning.
pub(crate) fn return_large_buffers() {}

/// Only glibc has this limit.
pub(crate) fn limit_arenas() {}

/// The allocator returns free pages by itself.
pub(crate) fn trim_heap() {}

impl Memory {
    pub(crate) fn now() -> Self {
        let task = processes::task(process::id());
        let resident = task.map_or(0, |task| task.pti_resident_size);
        let total = sysctl(c"hw.memsize").unwrap_or(0);
        // The percentage of the memory that is available (`osfmk/vm/vm_pageout.c`).
        let percent = sysctl(c"kern.memorystatus_level").unwrap_or(0);
        Memory {
            reserved: task.map_or(0, |task| task.pti_virtual_size),
            resident,
            allocated: resident,
            free: total / 100 * percent,
            total,
            limit: total,
        }
    }
}

pub(crate) fn available_memory() -> Option<u64> {
    Some(Memory::now().free).filter(|free| *free > 0)
}

/// Reads a kernel variable of 32 or 64 bits. Every Mac is little-endian, so both fit a `u64`.
fn sysctl(name: &CStr) -> Option<u64> {
    let mut value = 0u64;
    let mut len = size_of::<u64>();
    let out = (&raw mut value).cast();
    #[allow(unsafe_code, reason = "there is no safe interface")]
    // SAFETY: `name` ends with a NUL, and the kernel writes at most `len` bytes to `value`.
    let result = unsafe { libc::sysctlbyname(name.as_ptr(), out, &mut len, ptr::null_mut(), 0) };
    (result == 0).then_some(value)
}

pub(super) fn switch_thread(_uid: u32, _gid: u32, _groups: &[u32]) -> io::Result<()> {
    let what = "a single thread cannot change its user on macOS";
    Err(io::Error::new(io::ErrorKind::Unsupported, what))
}

/// A user may inspect each process that has its uid (`proc_security_policy`).
pub(super) fn expose_to_user() -> io::Result<()> {
    Ok(())
}
