//! Linux.

mod memory;
mod net;
pub(crate) mod processes;
mod writers;

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;

use rustix::fs::{Advice, AtFlags, CWD, Gid, StatxAttributes, StatxFlags, Uid};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

pub(crate) use memory::*;
pub(crate) use net::*;
pub(crate) use writers::find_writer;

use super::DiskSpace;

/// The limit of open files to ask for if the hard limit is infinite, which the kernel rejects as a
/// soft limit. This is the default of `fs.nr_open`.
pub(super) const MAX_OPEN_FILES: u64 = 1 << 20;

/// Returns the number of open file descriptors, if available.
pub(crate) fn open_files() -> Option<usize> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count())
}

/// Returns the capacity of the file system that holds `path`.
pub(crate) fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(DiskSpace {
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
        total: disk.f_blocks.saturating_mul(disk.f_frsize),
        free_inodes: (disk.f_files > 0).then_some(disk.f_favail),
    })
}

/// Hints that these bytes will not be read soon.
pub(crate) fn drop_from_cache(file: &File, bytes: Range<u64>) {
    // Only a hint, so that errors do not matter.
    let len = NonZeroU64::new(bytes.end.saturating_sub(bytes.start));
    let _ = rustix::fs::fadvise(file, bytes.start, len, Advice::DontNeed);
}

/// Returns true if the file itself is a mount point, as in a container.
pub(crate) fn is_mounted(file: &Path) -> bool {
    let stat = rustix::fs::statx(CWD, file, AtFlags::empty(), StatxFlags::empty());
    stat.is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Makes the calling thread, and no other, yield the CPU to other work.
pub(crate) fn lower_thread_priority() -> io::Result<()> {
    const NICENESS: i32 = 10;
    rustix::process::nice(NICENESS)?;
    Ok(())
}

/// Changes the user of the calling thread, irreversibly.
pub(super) fn switch_thread(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
    set_thread_groups(&groups)?;
    set_thread_gid(Gid::from_raw(gid))?;
    Ok(set_thread_uid(Uid::from_raw(uid))?)
}

/// Lets the user of this process inspect it. A switch of users hides it in `/proc`.
pub(super) fn expose_to_user() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::Dumpable)?)
}
