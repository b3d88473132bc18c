//! Loads a snapshot file into a tree, with two threads if it is large.

use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{mem, panic, thread};

use quorate_proto::{Acl, PersistedStat, SessionId};

use super::{SnapshotTail, read};
use crate::storage::disk::LatchedDisk;
use crate::storage::error::StorageError;
use crate::tree::{Loader, SnapshotVisitor, UnlinkedNode};

/// The minimum file size at which a second thread pays off.
const MIN_BYTES_FOR_PIPELINE: u64 = 1 << 20;
/// The size of a batch from the reading thread, and the number of batches that may be queued.
const BATCH_ITEMS: usize = 1024;
const BATCHES_AHEAD: usize = 8;

/// Reads a snapshot into a loader.
pub(in crate::storage) fn load(
    disk: &LatchedDisk,
    path: &Path,
) -> Result<(Loader, SnapshotTail), StorageError> {
    if disk.open(path)?.size()? >= MIN_BYTES_FOR_PIPELINE
        && let Some(loaded) = load_pipelined(disk, path)
    {
        return loaded;
    }
    let mut loader = Loader::new();
    let tail = read(disk, path, &mut loader)?;
    Ok((loader, tail))
}

/// Reads, verifies and allocates the znodes on another thread while this one links them. Returns
/// `None` if the thread cannot be spawned or the znodes do not form a tree; only a single-threaded
/// load can report the offset of that error.
fn load_pipelined(
    disk: &LatchedDisk,
    path: &Path,
) -> Option<Result<(Loader, SnapshotTail), StorageError>> {
    let (batches, received) = sync_channel(BATCHES_AHEAD);
    let reader = move || {
        let batch = Vec::new();
        let mut ahead = ReadAhead { batch, batches };
        let tail = read(disk, path, &mut ahead)?;
        // If the receiver is gone, the result is discarded anyway.
        let _ = ahead.batches.send(ahead.batch);
        Ok(tail)
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("loader".to_owned());
        let reader = thread.spawn_scoped(scope, reader).ok()?;
        let loader = build(received);
        let tail = reader
            .join()
            .unwrap_or_else(|cause| panic::resume_unwind(cause));
        let loader = loader.ok()?;
        Some(tail.map(|tail| (loader, tail)))
    })
}

/// Consumes items until the channel closes or one is invalid.
fn build(batches: Receiver<Vec<Item>>) -> Result<Loader, String> {
    let mut loader = Loader::new();
    for batch in batches {
        loader.look_ahead(batch.iter().filter_map(|item| match item {
            Item::Node(_, node) => Some(node),
            Item::Session(..) | Item::Acl(..) => None,
        }));
        for item in batch {
            match item {
                Item::Session(id, timeout) => loader.session(id, timeout),
                Item::Acl(key, acl) => loader.acl(key, acl.as_deref()),
                Item::Node(acl_key, node) => loader.link(node, acl_key)?,
            }
        }
    }
    Ok(loader)
}

/// An item of a snapshot, passed between the threads.
enum Item {
    Session(SessionId, i32),
    Acl(i64, Option<Vec<Acl<'static>>>),
    Node(i64, UnlinkedNode),
}

/// The reading thread's end of the channel.
struct ReadAhead {
    batch: Vec<Item>,
    batches: SyncSender<Vec<Item>>,
}

impl SnapshotVisitor for ReadAhead {
    fn session(&mut self, id: SessionId, timeout: i32) {
        self.batch.push(Item::Session(id, timeout));
    }

    fn acl(&mut self, key: i64, acl: Option<&[Acl<'_>]>) {
        let owned = |acl: &[Acl<'_>]| acl.iter().cloned().map(Acl::into_owned).collect();
        self.batch.push(Item::Acl(key, acl.map(owned)));
    }

    fn node(
        &mut self,
        path: &str,
        data: Option<&[u8]>,
        acl_key: i64,
        stat: PersistedStat,
    ) -> Result<(), String> {
        let node = UnlinkedNode::new(path, data, stat);
        self.batch.push(Item::Node(acl_key, node));
        if self.batch.len() < BATCH_ITEMS {
            return Ok(());
        }
        let full = mem::replace(&mut self.batch, Vec::with_capacity(BATCH_ITEMS));
        let sent = self.batches.send(full);
        sent.map_err(|_| "an earlier znode is invalid".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_proto::jute::Encode;
    use quorate_proto::{Perms, Zxid};
    use simd_adler32::adler32;

    use super::super::format::{DBID, MAGIC, TERMINATOR, VERSION};
    use super::*;

    /// Enough to use two threads and to fill the queue.
    const ZNODES: usize = 2 * BATCH_ITEMS * BATCHES_AHEAD + 1;

    /// Returns a snapshot with a session, an ACL and many znodes, of which number `at` has the path
    /// `odd`.
    fn snapshot(at: usize, odd: &str) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        VERSION.encode(&mut out);
        DBID.encode(&mut out);
        1_i32.encode(&mut out);
        SessionId(7).encode(&mut out);
        4000_i32.encode(&mut out);
        1_i32.encode(&mut out);
        5_i64.encode(&mut out);
        vec![Acl::world(Perms::READ)].encode(&mut out);
        let path = |n| if n == at { odd.into() } else { format!("/{n}") };
        for path in [String::new()].into_iter().chain((0..ZNODES).map(path)) {
            path.as_str().encode(&mut out);
            Some(path.as_bytes()).encode(&mut out);
            5_i64.encode(&mut out);
            PersistedStat::default().encode(&mut out);
        }
        TERMINATOR.encode(&mut out);
        i64::from(adler32(&out.as_slice())).encode(&mut out);
        TERMINATOR.encode(&mut out);
        assert!(out.len() as u64 >= MIN_BYTES_FOR_PIPELINE);
        out
    }

    /// Loads a snapshot, and checks that a single-threaded load gives the same result.
    fn loaded(content: &[u8]) -> Result<Loader, String> {
        let (disk, file) = (LatchedDisk::real(), tempfile::NamedTempFile::new().unwrap());
        fs::write(&file, content).unwrap();
        let mut alone = Loader::new();
        let expected = read(&disk, file.path(), &mut alone).map(|_| alone.digest());
        let loaded = load(&disk, file.path()).map_err(|error| error.to_string());
        let loaded = loaded.map(|(loader, _)| loader);
        let digest = loaded.as_ref().map(Loader::digest).map_err(String::clone);
        assert_eq!(digest, expected.map_err(|error| error.to_string()));
        loaded
    }

    #[test]
    fn parallel_load_matches_a_sequential_load() {
        let tree = loaded(&snapshot(9, "/0/below")).unwrap().finish(Zxid(1));
        assert_eq!(tree.session_timeout(SessionId(7)), Some(4000));
        let last = format!("/{}", ZNODES - 1);
        for path in ["/0/below", &last] {
            let node = tree.get(path).unwrap();
            assert_eq!(node.data(), Some(path.as_bytes()));
            assert_eq!(tree.acl(node).entries(), [Acl::world(Perms::READ)]);
        }
    }

    #[test]
    fn parallel_load_reports_the_same_errors() {
        for at in [1, ZNODES - 1] {
            let twice = loaded(&snapshot(at, "/0")).unwrap_err();
            assert!(twice.contains("duplicate znode"), "{twice}");
            let orphan = loaded(&snapshot(at, "/no/parent")).unwrap_err();
            assert!(orphan.contains("missing parent"), "{orphan}");
        }
        let mut damaged = snapshot(0, "/0");
        let cut = loaded(&damaged[..damaged.len() - 100]);
        assert!(cut.is_err());
        let in_last_stat = damaged.len() - 20;
        damaged[in_last_stat] ^= 1;
        assert!(loaded(&damaged).unwrap_err().contains("checksum"));
    }
}
