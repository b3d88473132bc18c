//! Acts for another user, when this process is root.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::{ffi::OsStrExt, fs::MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io, panic, thread};

use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, openat, statat};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::account::{account_of, groups_of};
use crate::platform::{expose_to_user, switch_thread};

/// A user other than root.
#[derive(Debug)]
pub(crate) struct User {
    /// The user name, or the uid if it has no account.
    pub(crate) name: String,
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
}

impl User {
    /// Returns the first owner of one of `dirs` who is not root, if this process is root.
    pub(crate) fn owner_of(dirs: &[PathBuf]) -> Option<User> {
        if !geteuid().is_root() {
            return None;
        }
        let mut dirs = dirs.iter().filter_map(|dir| fs::metadata(dir).ok());
        let dir = dirs.find(|dir| dir.uid() != 0)?;
        Some(User::look_up(dir.uid(), dir.gid()))
    }

    /// Returns the user with exactly these ids, if this process is root and that user is not.
    #[cfg(target_os = "linux")]
    pub(crate) fn with_ids(uid: u32, gid: u32) -> Option<User> {
        (geteuid().is_root() && uid != 0).then(|| User {
            name: uid.to_string(),
            uid,
            gid,
            groups: Vec::new(),
        })
    }

    /// Returns true if root owns `path`.
    pub(crate) fn root_owns(path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|file| file.uid() == 0)
    }

    /// Finds a user's name and groups. A user without an account gets `gid`, unless that is root's
    /// group.
    fn look_up(uid: u32, gid: u32) -> User {
        const NOGROUP: u32 = 65_534;
        match account_of(uid) {
            Some(account) => User {
                uid,
                gid: account.gid.as_raw(),
                groups: groups_of(&account),
                name: account.name,
            },
            None => User {
                name: uid.to_string(),
                uid,
                gid: if gid == 0 { NOGROUP } else { gid },
                groups: Vec::new(),
            },
        }
    }

    /// Changes all threads of this process to this user, irreversibly.
    pub(crate) fn switch_process(&self) -> io::Result<()> {
        #[allow(unsafe_code, reason = "only libc changes the user of all threads")]
        // SAFETY: `setgroups` reads `len` ids from a live vector; the others take integers.
        let has_switched = unsafe {
            libc::setgroups(self.groups.len() as _, self.groups.as_ptr()) == 0
                && libc::setgid(self.gid) == 0
                && libc::setuid(self.uid) == 0
        };
        if !has_switched {
            return Err(io::Error::last_os_error());
        }
        expose_to_user()
    }

    /// Ends the work for this user in a process that remains root. Call it only while no thread
    /// [runs](User::run) as another user, who could otherwise trace that thread.
    pub(crate) fn remain_root(self) {
        // A thread's switch has hidden the whole process from root without `CAP_SYS_PTRACE`.
        let _ = expose_to_user();
    }

    /// Runs `work` on a thread that has the permissions of this user.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let as_user = || switch_thread(self.uid, self.gid, &self.groups).map(|()| work());
        let ended = thread::scope(|scope| scope.spawn(as_user).join());
        ended.unwrap_or_else(|panic| panic::resume_unwind(panic))
    }

    /// Gives this user a file, if root owns it.
    pub(crate) fn take_over_file(&self, path: &Path) -> io::Result<()> {
        Ok(self.take_over(CWD, path)?)
    }

    /// Gives this user everything that root owns in a directory. Returns false, and does nothing,
    /// if `root` is a symlink to another user's directory: this user may have created the link.
    pub(crate) fn take_over_dir(&self, root: &Path) -> io::Result<bool> {
        let mut give = |dir: BorrowedFd<'_>, name: &Path| self.take_over(dir, name);
        let dir = match fs::File::open(root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            dir => dir?,
        };
        if dir.metadata()?.uid() == self.uid {
            walk(dir.as_fd(), Path::new("."), &mut give)?;
        } else if root.is_symlink() {
            return Ok(false);
        } else {
            walk(CWD, root, &mut give)?;
        }
        Ok(true)
    }

    fn take_over(&self, dir: BorrowedFd<'_>, name: &Path) -> Result<(), Errno> {
        if statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?.st_uid != 0 {
            return Ok(());
        }
        let user = Uid::from_raw(self.uid);
        let group = Gid::from_raw(self.gid);
        chownat(
            dir,
            name,
            Some(user),
            Some(group),
            AtFlags::SYMLINK_NOFOLLOW,
        )
    }
}

/// Visits `name` in `dir` recursively. Never follows a symlink, even one that replaces a directory
/// during the walk.
fn walk(
    dir: BorrowedFd<'_>,
    name: &Path,
    visit: &mut impl FnMut(BorrowedFd<'_>, &Path) -> Result<(), Errno>,
) -> Result<(), Errno> {
    visit(dir, name)?;
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
    let inner = match openat(dir, name, flags, Mode::empty()) {
        Err(Errno::NOTDIR | Errno::LOOP) => return Ok(()),
        inner => inner?,
    };
    for entry in Dir::read_from(&inner)? {
        match entry?.file_name().to_bytes() {
            b"." | b".." => {}
            name => walk(inner.as_fd(), OsStr::from_bytes(name).as_ref(), visit)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn walk_does_not_follow_symlinks() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("data")).unwrap();
        std::os::unix::fs::symlink(root.path(), root.path().join("data/up")).unwrap();
        let mut seen = Vec::new();
        let mut note = |_: BorrowedFd<'_>, name: &Path| {
            seen.push(name.to_owned());
            Ok(())
        };
        walk(CWD, root.path(), &mut note).unwrap();
        assert_eq!(seen, [root.path(), "data".as_ref(), "up".as_ref()]);
    }

    #[test]
    fn owner_has_the_groups_of_its_account() {
        let id = |option| {
            let output = std::process::Command::new("id")
                .args([option, "daemon"])
                .output();
            let text = String::from_utf8(output.unwrap().stdout).unwrap();
            let ids = text.split_whitespace().map(|id| id.parse().unwrap());
            ids.collect::<Vec<u32>>()
        };
        let owner = User::look_up(id("-u")[0], 0);
        assert_eq!((&*owner.name, owner.gid), ("daemon", id("-g")[0]));
        assert_eq!(owner.groups, id("-G"));
    }

    #[test]
    fn owner_without_an_account_never_gets_the_group_of_root() {
        for (of_directory, expected) in [(81, 81), (0, 65_534)] {
            let owner = User::look_up(61_234, of_directory);
            assert_eq!((owner.gid, owner.groups), (expected, vec![]));
        }
    }
}
