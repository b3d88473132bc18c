//! The file operations of a session file. Only Linux is known to support its proof.

pub(crate) use system::{file_identity, is_unlinked, make_private, open_private};

#[cfg(target_os = "linux")]
mod system {
    use std::fs::{self, File, OpenOptions, Permissions};
    use std::io;
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
    use std::path::Path;

    use rustix::fs::{AtFlags, StatxFlags, statx};
    use rustix::process::geteuid;

    /// A random id that the kernel draws when it starts.
    const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
    const PRIVATE: u32 = 0o600;

    /// Opens a file with these options. If that creates it, only its owner has access. Fails if the
    /// file belongs to another user, who could read the password or name any server.
    pub(crate) fn open_private(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
        let file = options.mode(PRIVATE).open(path)?;
        if file.metadata()?.uid() != geteuid().as_raw() {
            let reason = "it belongs to another user; run as that user, or choose another path";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        Ok(file)
    }

    /// Restricts a file to its owner.
    pub(crate) fn make_private(file: &File) -> io::Result<()> {
        file.set_permissions(Permissions::from_mode(PRIVATE))
    }

    /// Returns whether a file has been deleted since it was opened.
    pub(crate) fn is_unlinked(file: &File) -> io::Result<bool> {
        Ok(file.metadata()?.nlink() == 0)
    }

    /// Returns a line of text that identifies this file on this running kernel.
    pub(crate) fn file_identity(file: &File) -> io::Result<String> {
        let boot = fs::read_to_string(BOOT_ID)
            .map_err(|error| io::Error::other(format!("cannot read {BOOT_ID}: {error}")))?;
        // File systems reuse the inode numbers of deleted files, so the creation time counts too.
        let wanted = StatxFlags::INO | StatxFlags::BTIME;
        let stat = statx(file, "", AtFlags::EMPTY_PATH, wanted)?;
        if !StatxFlags::from_bits_retain(stat.stx_mask).contains(wanted) {
            let reason = "its file system records no creation time; use a local disk";
            return Err(io::Error::other(reason));
        }
        Ok(format!(
            "{} {}:{} {} {}.{:09}",
            boot.trim(),
            stat.stx_dev_major,
            stat.stx_dev_minor,
            stat.stx_ino,
            stat.stx_btime.tv_sec,
            stat.stx_btime.tv_nsec,
        ))
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::{File, OpenOptions};
    use std::io;
    use std::path::Path;

    fn unsupported<T>() -> io::Result<T> {
        let reason = "session files work only on Linux";
        Err(io::Error::new(io::ErrorKind::Unsupported, reason))
    }

    pub(crate) fn open_private(_: &mut OpenOptions, _: &Path) -> io::Result<File> {
        unsupported()
    }

    pub(crate) fn make_private(_: &File) -> io::Result<()> {
        unsupported()
    }

    pub(crate) fn is_unlinked(_: &File) -> io::Result<bool> {
        unsupported()
    }

    pub(crate) fn file_identity(_: &File) -> io::Result<String> {
        unsupported()
    }
}
