//! An in-memory disk that can lose power, for tests.
//!
//! It tracks the live state that programs see separately from the durable state that survives a
//! power failure, for both file contents and directory entries. Every fsync is a numbered point at
//! which the power can fail. Unsynced writes are then torn according to a seed: each sector
//! reflects some prefix of the pending writes, and each directory keeps some of its changes.
//!
//! A failed fsync behaves as on Linux, which marks the pages as clean. Their data stays readable
//! until the power fails, and no later fsync writes it unless the program writes to them again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::disk::{Access, DirEntry, Disk, DiskFile, SECTOR_BYTES, directory};

/// An operation that can be made to fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(usize)]
pub enum Verb {
    /// Writing, creating, renaming, changing a length.
    Write,
    /// Fsyncing a file or a directory.
    Sync,
}

/// An in-memory disk. Clones share the same contents.
///
/// # Examples
///
/// ```
/// use quorate_server::storage::disk::{Access, Disk};
/// use quorate_server::storage::mem_disk::MemDisk;
/// use std::path::Path;
///
/// let disk = MemDisk::new();
/// disk.create_dir(Path::new("/d"))?;
/// let file = disk.open(Path::new("/d/f"), Access::Create)?;
/// file.write_at(b"lost", 0)?;
/// let after = disk.lose_power(1);
/// assert_eq!(after.get("/d/f").filter(|content| content == b"kept"), None);
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug, Clone, Default)]
pub struct MemDisk(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when the disk no longer hangs.
    released: Condvar,
}

#[derive(Debug, Clone, Default)]
struct State {
    inodes: Vec<Inode>,
    dirs: BTreeMap<PathBuf, Directory>,
    syncs: u64,
    writes: u64,
    power_until_sync: Option<u64>,
    powerless: bool,
    copy_at_sync: Option<u64>,
    copy: Option<Box<State>>,
    fault: Option<Fault>,
    /// The error for every write, and for every fsync.
    failing: [Option<io::ErrorKind>; 2],
    hanging: bool,
}

#[derive(Debug, Clone, Copy)]
struct Fault {
    verb: Verb,
    nth: u64,
    error: io::ErrorKind,
}

/// A file's contents, independent of its names. Copies of a disk share them copy-on-write.
#[derive(Debug, Clone, Default)]
struct Inode {
    live: Arc<Vec<u8>>,
    durable: Arc<Vec<u8>>,
    /// The changes that the next fsync applies to `durable`, in order.
    pending: Vec<UnsyncedWrite>,
}

#[derive(Debug, Clone)]
enum UnsyncedWrite {
    Write { offset: usize, bytes: Vec<u8> },
    Len(usize),
}

#[derive(Debug, Clone, Default)]
struct Directory {
    live: Names,
    durable: Names,
    pending: Vec<NameChange>,
}

type Names = BTreeMap<String, usize>;

#[derive(Debug, Clone)]
enum NameChange {
    Link(String, usize),
    Unlink(String),
    Rename(String, String, usize),
}

impl NameChange {
    fn apply(&self, names: &mut Names) {
        match self {
            NameChange::Link(name, inode) => {
                names.insert(name.clone(), *inode);
            }
            NameChange::Unlink(name) => {
                names.remove(name);
            }
            NameChange::Rename(from, to, inode) => {
                if names.get(from) == Some(inode) {
                    names.remove(from);
                }
                names.insert(to.clone(), *inode);
            }
        }
    }
}

impl Directory {
    fn change(&mut self, change: NameChange) {
        change.apply(&mut self.live);
        self.pending.push(change);
    }

    fn sync(&mut self) {
        for change in self.pending.drain(..) {
            change.apply(&mut self.durable);
        }
    }

    /// Applies a power failure, which keeps all, none, a prefix or a random subset of the changes.
    fn tear(&mut self, random: &mut Random) {
        let changes = self.pending.len() as u64;
        let first = match random.below(4) {
            0 => changes,
            1 => 0,
            2 => random.below(changes + 1),
            _ => u64::MAX,
        };
        for (at, change) in self.pending.drain(..).enumerate() {
            let kept = match first {
                u64::MAX => random.below(2) == 0,
                first => (at as u64) < first,
            };
            if kept {
                change.apply(&mut self.durable);
            }
        }
        self.live.clone_from(&self.durable);
    }
}

impl UnsyncedWrite {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            UnsyncedWrite::Write { offset, bytes } => {
                let end = offset + bytes.len();
                if content.len() < end {
                    content.resize(end, 0);
                }
                content[*offset..end].copy_from_slice(bytes);
            }
            UnsyncedWrite::Len(len) => content.resize(*len, 0),
        }
    }
}

impl Inode {
    fn change(&mut self, mut change: UnsyncedWrite) {
        change.apply(Arc::make_mut(&mut self.live));
        // Whole sectors are written back, including any bytes that a failed fsync left in them.
        if let UnsyncedWrite::Write { offset, bytes } = &mut change {
            let end = (*offset + bytes.len()).next_multiple_of(SECTOR_BYTES);
            *offset -= *offset % SECTOR_BYTES;
            *bytes = self.live[*offset..end.min(self.live.len())].to_vec();
        }
        self.pending.push(change);
    }

    /// Discards the pending data. The length stays pending, because the file system journals it.
    fn fail_sync(&mut self) {
        self.pending
            .retain(|change| matches!(change, UnsyncedWrite::Len(_)));
        self.pending.push(UnsyncedWrite::Len(self.live.len()));
    }

    fn sync(&mut self) {
        for change in self.pending.drain(..) {
            change.apply(Arc::make_mut(&mut self.durable));
        }
    }

    /// Applies a power failure to the pending writes.
    fn tear(&mut self, random: &mut Random) {
        if self.pending.is_empty() {
            self.live = Arc::clone(&self.durable);
            return;
        }
        let states = self.pending.len() as u64 + 1;
        // A quarter of failures keep everything, a quarter lose everything, and the rest tear.
        let all = match random.below(4) {
            0 => Some(states - 1),
            1 => Some(0),
            _ => None,
        };
        let mut pick = || all.unwrap_or_else(|| random.below(states)) as usize;
        let after = |changes: usize| {
            let mut content = Vec::clone(&self.durable);
            for change in &self.pending[..changes] {
                change.apply(&mut content);
            }
            content
        };
        let versions: Vec<Vec<u8>> = (0..states as usize).map(after).collect();
        let len = versions[pick()].len();
        let mut torn = vec![0; len];
        for (sector, place) in torn.chunks_mut(SECTOR_BYTES).enumerate() {
            let version = &versions[pick()];
            let start = (sector * SECTOR_BYTES).min(version.len());
            let end = (start + place.len()).min(version.len());
            place[..end - start].copy_from_slice(&version[start..end]);
        }
        self.live = Arc::new(torn);
        self.durable = Arc::clone(&self.live);
        self.pending.clear();
    }
}

impl MemDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        MemDisk::default()
    }

    fn with(state: State) -> Self {
        MemDisk(Arc::new(Shared {
            state: Mutex::new(state),
            released: Condvar::new(),
        }))
    }

    /// Waits while the disk hangs, then locks the state.
    fn lock_when_responsive(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.state.lock();
        self.0
            .released
            .wait_while(&mut state, |state| state.hanging);
        state
    }

    /// Returns the number of fsyncs. Each is a point at which the power can fail.
    pub fn syncs(&self) -> u64 {
        self.0.state.lock().syncs
    }

    /// Returns the number of writes, in the sense of [`Verb::Write`].
    pub fn writes(&self) -> u64 {
        self.0.state.lock().writes
    }

    /// Cuts the power at the `nth` fsync, counted from 1 since the disk was created. That fsync and
    /// all later operations fail.
    pub fn cut_power_at_sync(&self, nth: u64) {
        self.0.state.lock().power_until_sync = Some(nth);
    }

    /// Runs `work`, and also returns a copy of the disk from just before its `nth` fsync, if it got
    /// that far.
    pub fn copy_during<T>(&self, nth: u64, work: impl FnOnce() -> T) -> (T, Option<MemDisk>) {
        let nth = self.syncs() + nth;
        self.0.state.lock().copy_at_sync = Some(nth);
        let done = work();
        let mut state = self.0.state.lock();
        state.copy_at_sync = None;
        (done, state.copy.take().map(|copy| MemDisk::with(*copy)))
    }

    /// Makes the `nth` call of `verb` fail once, counted from 1 since the disk was created. A
    /// failing write writes half of its data.
    pub fn fail(&self, verb: Verb, nth: u64, error: io::ErrorKind) {
        self.0.state.lock().fault = Some(Fault { verb, nth, error });
    }

    /// Makes all later calls of `verb` fail; `None` clears the fault.
    pub fn set_failing(&self, verb: Verb, error: Option<io::ErrorKind>) {
        self.0.state.lock().failing[verb as usize] = error;
    }

    /// Blocks or releases all writes and fsyncs. A blocked thread cannot exit until it is released.
    pub fn set_hanging(&self, hanging: bool) {
        self.0.state.lock().hanging = hanging;
        self.0.released.notify_all();
    }

    /// Flips bits of a byte of a file, which may be open. Returns false if there is no such byte.
    pub fn damage(&self, path: impl AsRef<Path>, offset: usize, bits: u8) -> bool {
        let mut state = self.0.state.lock();
        let Ok(inode) = state.find(path.as_ref()) else {
            return false;
        };
        let Inode { live, durable, .. } = &mut state.inodes[inode];
        for content in [&mut *live, durable].map(Arc::make_mut) {
            if let Some(byte) = content.get_mut(offset) {
                *byte ^= bits;
            }
        }
        offset < live.len()
    }

    /// Returns the disk after a power failure, torn by `seed`, with the power back.
    pub fn lose_power(&self, seed: u64) -> MemDisk {
        let mut state = self.kill().0.state.lock().clone();
        let mut random = Random(seed);
        for inode in &mut state.inodes {
            inode.tear(&mut random);
        }
        for dir in state.dirs.values_mut() {
            dir.tear(&mut random);
        }
        MemDisk::with(state)
    }

    /// Returns the disk as the next process sees it after `kill -9`: everything written is there,
    /// but nothing more is durable. It has no faults.
    pub fn kill(&self) -> MemDisk {
        let mut state = self.0.state.lock().clone();
        state.powerless = false;
        state.power_until_sync = None;
        state.fault = None;
        state.failing = [None; 2];
        state.hanging = false;
        MemDisk::with(state)
    }

    /// Returns the content of a file.
    pub fn get(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let state = self.0.state.lock();
        let inode = state.find(path.as_ref()).ok()?;
        Some(Vec::clone(&state.inodes[inode].live))
    }

    /// Creates a file with this content, durably, and its directories.
    pub fn put(&self, path: impl AsRef<Path>, content: &[u8]) {
        let mut state = self.0.state.lock();
        let inode = state.inodes.len();
        let live = Arc::new(content.to_vec());
        state.inodes.push(Inode {
            durable: Arc::clone(&live),
            live,
            pending: Vec::new(),
        });
        let (dir, name) = split(path.as_ref());
        let dir = state.dirs.entry(dir).or_default();
        dir.live.insert(name.clone(), inode);
        dir.durable.insert(name, inode);
    }

    /// Returns the names in a directory, in order.
    pub fn names(&self, dir: impl AsRef<Path>) -> Vec<String> {
        let state = self.0.state.lock();
        let dir = state.dirs.get(dir.as_ref());
        dir.map(|dir| dir.live.keys().cloned().collect())
            .unwrap_or_default()
    }
}

fn split(path: &Path) -> (PathBuf, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    (directory(path).to_owned(), name.into_owned())
}

fn not_found() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl State {
    fn power(&self) -> io::Result<()> {
        if self.powerless {
            return Err(io::Error::other("simulated power failure"));
        }
        Ok(())
    }

    fn dir(&mut self, path: &Path) -> io::Result<&mut Directory> {
        self.dirs.get_mut(path).ok_or_else(not_found)
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        let (dir, name) = split(path);
        let dir = self.dirs.get(&dir).ok_or_else(not_found)?;
        dir.live.get(&name).copied().ok_or_else(not_found)
    }

    /// Counts a write, and returns the injected error, if any.
    fn write(&mut self) -> io::Result<()> {
        self.power()?;
        self.writes += 1;
        self.fault(Verb::Write, self.writes)
    }

    /// Counts an fsync, and returns the injected error or power failure, if any.
    fn sync(&mut self) -> io::Result<()> {
        self.power()?;
        self.syncs += 1;
        if self
            .copy_at_sync
            .take_if(|nth| *nth == self.syncs)
            .is_some()
        {
            self.copy = Some(Box::new(self.clone()));
        }
        if self.power_until_sync.is_some_and(|nth| self.syncs >= nth) {
            self.powerless = true;
        }
        self.power()?;
        self.fault(Verb::Sync, self.syncs)
    }

    fn fault(&self, verb: Verb, count: u64) -> io::Result<()> {
        let is_due = |fault: &Fault| fault.verb == verb && fault.nth == count;
        let once = self.fault.filter(is_due).map(|fault| fault.error);
        let error = self.failing[verb as usize].or(once);
        error.map_or(Ok(()), |error| Err(error.into()))
    }
}

impl Disk for MemDisk {
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut state = self.0.state.lock();
        state.power()?;
        let names = state.dir(dir)?.live.clone();
        let entry = |(name, inode): (String, usize)| DirEntry {
            name,
            len: state.inodes[inode].live.len() as u64,
        };
        Ok(names.into_iter().map(entry).collect())
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.0.state.lock();
        state.power()?;
        for dir in dir.ancestors().filter(|dir| dir.parent().is_some()) {
            state.dirs.entry(dir.to_owned()).or_default();
        }
        Ok(())
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        let mut state = match access {
            Access::Create => self.lock_when_responsive(),
            _ => self.0.state.lock(),
        };
        state.power()?;
        let inode = if access == Access::Create {
            state.write()?;
            if state.find(path).is_ok() {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            let inode = state.inodes.len();
            let (dir, name) = split(path);
            state.dir(&dir)?.change(NameChange::Link(name, inode));
            state.inodes.push(Inode::default());
            inode
        } else {
            state.find(path)?
        };
        Ok(Box::new(MemFile {
            disk: self.clone(),
            inode,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock_when_responsive();
        state.write()?;
        let inode = state.find(from)?;
        let (dir, from) = split(from);
        let (_, to) = split(to);
        state.dir(&dir)?.change(NameChange::Rename(from, to, inode));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_when_responsive();
        state.write()?;
        state.find(path)?;
        let (dir, name) = split(path);
        state.dir(&dir)?.change(NameChange::Unlink(name));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock_when_responsive();
        state.sync()?;
        state.dir(dir)?.sync();
        Ok(())
    }

    fn free_space(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

#[derive(Debug)]
struct MemFile {
    disk: MemDisk,
    inode: usize,
}

impl MemFile {
    fn change(&self, change: UnsyncedWrite) -> io::Result<()> {
        let mut state = self.disk.lock_when_responsive();
        state.power()?;
        let result = state.write();
        let inode = &mut state.inodes[self.inode];
        match (&result, change) {
            (Ok(()), change) => inode.change(change),
            (Err(_), UnsyncedWrite::Write { offset, mut bytes }) => {
                bytes.truncate(bytes.len() / 2);
                inode.change(UnsyncedWrite::Write { offset, bytes });
            }
            (Err(_), UnsyncedWrite::Len(_)) => {}
        }
        result
    }
}

/// Converts an offset to an index in memory: files are small here.
fn place(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput.into())
}

impl DiskFile for MemFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.0.state.lock();
        state.power()?;
        let content = state.inodes[self.inode]
            .live
            .get(place(offset)?..)
            .unwrap_or_default();
        let n = buf.len().min(content.len());
        buf[..n].copy_from_slice(&content[..n]);
        Ok(n)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let bytes = bytes.to_vec();
        let offset = place(offset)?;
        self.change(UnsyncedWrite::Write { offset, bytes })
    }

    fn size(&self) -> io::Result<u64> {
        let state = self.disk.0.state.lock();
        state.power()?;
        Ok(state.inodes[self.inode].live.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(UnsyncedWrite::Len(place(len)?))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock_when_responsive();
        let result = state.sync();
        state.power()?;
        let inode = &mut state.inodes[self.inode];
        match result {
            Ok(()) => inode.sync(),
            Err(_) => inode.fail_sync(),
        }
        result
    }
}

/// SplitMix64, which is short and portable.
#[derive(Debug)]
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }
}
