//! Keeps the lock of a server until its last write, and makes its successor wait for that.
//!
//! A server can be dropped while its threads are in a write that cannot be interrupted. So the
//! threads that must finish their work own a [`SharedLock`], and each modification of the disk owns
//! one while it runs. Readers, which may outlive the server, only have a [`WeakLock`].

use std::any::Any;
use std::io;
use std::path::{self, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use super::{DataLock, version_dirs};
use crate::platform::FileId;
use crate::storage::{StorageError, StorageOptions};

/// How long a start waits for its predecessors. A stopping replica may first wait 15 seconds for
/// its guards.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(30);

/// The servers of this process that may still write. No I/O happens under this mutex.
static USERS: Mutex<Vec<Arc<User>>> = Mutex::new(Vec::new());
/// Notified when a user begins to stop, and when it is removed.
static USERS_CHANGED: Condvar = Condvar::new();

/// A share in the [`DataLock`] of a server. Dropping the last clone releases the lock.
#[derive(Debug, Clone)]
pub(crate) struct SharedLock(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Fields drop in order, so the directories are unlocked before a waiter is woken.
    lock: OnceLock<DataLock>,
    registration: Registration,
    _on_release: watch::Sender<()>,
}

impl SharedLock {
    /// Registers a starting server, without any I/O. It has not locked its directories yet.
    pub(crate) fn register(options: &StorageOptions) -> (SharedLock, LockOwner) {
        let dirs = [options.data_dir.clone(), options.log_dir.clone()];
        let paths = dirs.into_iter().chain(version_dirs(options));
        let user = Arc::new(User {
            paths: Vec::from_iter(paths.map(|it| path::absolute(&it).unwrap_or(it))),
            ids: Mutex::default(),
            stopping: OnceLock::new(),
        });
        USERS.lock().push(Arc::clone(&user));
        let (on_release, released) = watch::channel(());
        let shared = Shared {
            lock: OnceLock::new(),
            registration: Registration(Arc::clone(&user)),
            _on_release: on_release,
        };
        (SharedLock(Arc::new(shared)), LockOwner { user, released })
    }

    /// Blocks until no stopping server of this process uses the same directories. It does not wait
    /// for a running server.
    ///
    /// # Errors
    ///
    /// Fails if that takes too long, or if the start is cancelled.
    pub(crate) fn wait_for_predecessors(&self) -> Result<(), StorageError> {
        self.wait_up_to(PREDECESSOR_TIMEOUT)
    }

    fn wait_up_to(&self, timeout: Duration) -> Result<(), StorageError> {
        let deadline = Instant::now() + timeout;
        let own = self.user();
        let failed = |error| Err(StorageError::io("lock", &own.paths[0], error));
        own.identify_dirs();
        let mut users = USERS.lock();
        loop {
            if own.is_stopping() {
                return failed(io::ErrorKind::Interrupted.into());
            }
            if !users.iter().any(|it| it.is_stopping() && it.overlaps(own)) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let reason = format!(
                    "the previous server of this process has not finished writing after \
                     {timeout:?}, so the disk may be stalled"
                );
                return failed(io::Error::new(io::ErrorKind::TimedOut, reason));
            }
            USERS_CHANGED.wait_until(&mut users, deadline);
        }
    }

    /// Takes ownership of the server's lock. This blocks.
    pub(crate) fn hold(&self, lock: DataLock) {
        self.0.lock.get_or_init(|| lock);
        // Locking may have created the directories.
        self.user().identify_dirs();
    }

    /// Returns a reference that does not keep the lock.
    pub(crate) fn downgrade(&self) -> WeakLock {
        WeakLock(Arc::downgrade(&self.0))
    }

    /// Like [`downgrade`](Self::downgrade), for the disk, which only needs to keep the lock.
    pub(crate) fn for_disk(&self) -> Weak<dyn Any + Send + Sync> {
        Arc::<Shared>::downgrade(&self.0)
    }

    fn user(&self) -> &User {
        &self.0.registration.0
    }
}

/// A reference to a [`SharedLock`] that does not keep it.
#[derive(Debug, Clone)]
pub(crate) struct WeakLock(Weak<Shared>);

impl WeakLock {
    /// Returns a share, unless the lock has been released.
    pub(crate) fn upgrade(&self) -> Option<SharedLock> {
        self.0.upgrade().map(SharedLock)
    }
}

/// The application's interest in a server. Once it is dropped, the server counts as stopping.
#[derive(Debug)]
pub(crate) struct LockOwner {
    user: Arc<User>,
    released: watch::Receiver<()>,
}

impl LockOwner {
    /// Makes later starts on the same directories wait for this server instead of failing.
    pub(crate) fn announce_stop(&self) {
        let _users = USERS.lock();
        self.user.stopping.get_or_init(|| ());
        USERS_CHANGED.notify_all();
    }

    /// Waits until the last share has been dropped.
    pub(crate) async fn released(mut self) {
        self.announce_stop();
        // Nothing is ever sent, so this returns when the channel closes.
        let _ = self.released.changed().await;
    }
}

impl Drop for LockOwner {
    fn drop(&mut self) {
        self.announce_stop();
    }
}

/// A server's use of its directories.
#[derive(Debug)]
struct User {
    /// These recognize a directory that is missing, or that was removed and created again.
    paths: Vec<PathBuf>,
    /// These recognize a directory under another name.
    ids: Mutex<Vec<FileId>>,
    stopping: OnceLock<()>,
}

impl User {
    fn is_stopping(&self) -> bool {
        self.stopping.get().is_some()
    }

    fn identify_dirs(&self) {
        let ids = Vec::from_iter(self.paths.iter().filter_map(|path| FileId::of(path)));
        *self.ids.lock() = ids;
    }

    fn overlaps(&self, other: &User) -> bool {
        let ids = other.ids.lock().clone();
        self.paths.iter().any(|path| other.paths.contains(path))
            || self.ids.lock().iter().any(|id| ids.contains(id))
    }
}

/// An entry of [`USERS`], which is removed on drop.
#[derive(Debug)]
struct Registration(Arc<User>);

impl Drop for Registration {
    fn drop(&mut self) {
        USERS.lock().retain(|user| !Arc::ptr_eq(user, &self.0));
        USERS_CHANGED.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::{Access, Disk, RealDisk};

    #[test]
    fn wait_times_out_only_beside_a_stopping_server_on_the_same_directory() {
        let dir = tempfile::tempdir().unwrap();
        let register = |name| SharedLock::register(&StorageOptions::new(dir.path().join(name)));
        let (first, owner) = register("a");
        let (second, _second_owner) = register("a");
        let (unrelated, _unrelated_owner) = register("b");
        second.wait_up_to(Duration::ZERO).unwrap();
        drop(owner);
        unrelated.wait_up_to(Duration::ZERO).unwrap();
        let error = second.wait_up_to(Duration::from_millis(1)).unwrap_err();
        assert!(error.to_string().contains("may be stalled"), "{error}");
        drop(first);
        second.wait_up_to(Duration::ZERO).unwrap();
    }

    #[test]
    fn disk_is_read_only_once_its_lock_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let (lock, _owner) = SharedLock::register(&StorageOptions::new(dir.path()));
        let disk = RealDisk::default().locked_by(lock.for_disk());
        let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
        let file = disk.create_private(&old).unwrap();
        file.write_at(b"kept", 0).unwrap();
        drop(lock);
        file.write_at(b"lost", 0).unwrap_err();
        file.set_len(0).unwrap_err();
        disk.open(&new, Access::Create).unwrap_err();
        disk.create_private(&new).unwrap_err();
        disk.create_like(&new, &old).unwrap_err();
        disk.create_dir(&new).unwrap_err();
        disk.rename(&old, &new).unwrap_err();
        disk.remove(&old).unwrap_err();
        let content = crate::storage::disk::read(&disk, &old, 10).unwrap();
        assert_eq!(content.unwrap(), b"kept");
    }
}
