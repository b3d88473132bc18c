//! Data directories on an in-memory disk, and servers reduced to a tree and a log.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use quorate_proto::jute::Encode;
use quorate_proto::{
    CreateTxn, PersistedStat, SessionId, SetDataTxn, Txn, TxnDigest, TxnEntry, TxnHeader, Zxid,
};
use quorate_server::storage::disk::{Disk, LatchedDisk};
use quorate_server::storage::log::{Entry, encode_record};
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::recovery::Recovered;
use quorate_server::storage::snapshot::{
    self, Progress, SnapshotHead, SnapshotSource, SnapshotTail, StillTree, WrittenSnapshot,
};
use quorate_server::storage::writer::StorageWriter;
use quorate_server::storage::{Case, Storage, StorageError, StorageOptions, VERSION_DIR};
use quorate_server::tree::{Loader, Tree};
use serde_json::Value;

/// The data directory of every test.
pub(crate) const DATA: &str = "/data/version-2";

/// The directory for data that is set aside.
pub(crate) const REPLACED: &str = "/data/replaced";
/// The header of a log file.
pub(crate) const LOG_HEADER: &[u8] = b"ZKLG\0\0\0\x02\0\0\0\0\0\0\0\0";
/// The last transaction of [`database`].
pub(crate) const LAST: i64 = 19;

pub(crate) fn options() -> StorageOptions {
    let mut options = StorageOptions::new("/data");
    options.log.preallocation = 16 << 10;
    options
}

pub(crate) fn with_log_in(dir: &str) -> StorageOptions {
    let mut options = options();
    options.log_dir = dir.into();
    options
}

pub(crate) fn storage(disk: &MemDisk) -> Storage {
    storage_with(disk, options())
}

pub(crate) fn storage_with(disk: &MemDisk, options: StorageOptions) -> Storage {
    Storage::on(Arc::new(disk.clone()), options)
}

pub(crate) fn latched(disk: &MemDisk) -> LatchedDisk {
    LatchedDisk::new(Arc::new(disk.clone()))
}

/// Runs recovery, which must succeed.
#[track_caller]
pub(crate) fn recover(disk: &MemDisk) -> Recovered {
    storage(disk).recover().unwrap()
}

/// Returns the case for which recovery fails.
#[track_caller]
pub(crate) fn refusal(disk: &MemDisk) -> Case {
    let err = storage(disk).recover().unwrap_err();
    err.case().unwrap_or_else(|| panic!("no case: {err}"))
}

/// Reads a snapshot.
pub(crate) fn load(disk: &MemDisk, file: &Path) -> Loader {
    let mut loader = Loader::new();
    snapshot::read(&latched(disk), file, &mut loader).unwrap();
    loader
}

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(DATA).join(name)
}

/// Returns a data directory written by Apache ZooKeeper, and its expected contents.
pub(crate) fn fixture(name: &str) -> (MemDisk, Value) {
    fixture_of("apache-3.9.5", name)
}

/// Returns a data directory written by `server`, and its expected contents.
pub(crate) fn fixture_of(server: &str, name: &str) -> (MemDisk, Value) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let dir = fixtures.join(server).join(name);
    let disk = MemDisk::new();
    for entry in fs::read_dir(dir.join("data").join(VERSION_DIR)).unwrap() {
        let entry = entry.unwrap();
        let content = fs::read(entry.path()).unwrap();
        disk.put(path(entry.file_name().to_str().unwrap()), &content);
    }
    let manifest = fs::read(dir.join("manifest.json")).unwrap();
    (disk, serde_json::from_slice(&manifest).unwrap())
}

/// The content of a file in the data directory.
#[track_caller]
pub(crate) fn read(disk: &MemDisk, name: &str) -> Vec<u8> {
    disk.get(path(name)).unwrap()
}

/// Applies `change` to a file.
pub(crate) fn edit(disk: &MemDisk, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut content = read(disk, name);
    change(&mut content);
    disk.put(path(name), &content);
}

/// Returns a copy of the disk with `change` applied to a file.
pub(crate) fn edited(disk: &MemDisk, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> MemDisk {
    let copy = disk.kill();
    edit(&copy, name, change);
    copy
}

/// Returns the offset at which a log's preallocated zeros start.
pub(crate) fn end_of(log: &[u8]) -> usize {
    log.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

/// Returns the names in the data directory that start with `prefix`.
pub(crate) fn names(disk: &MemDisk, prefix: &str) -> Vec<String> {
    let mut names = disk.names(DATA);
    names.retain(|name| name.starts_with(prefix));
    names
}

/// The names and contents of the data directory.
pub(crate) fn files(disk: &MemDisk) -> Vec<(String, Vec<u8>)> {
    let names = disk.names(DATA).into_iter();
    names
        .map(|name| (name.clone(), read(disk, &name)))
        .collect()
}

/// A new disk with some of the files of the data directory.
pub(crate) fn only(disk: &MemDisk, is_wanted: impl Fn(&str) -> bool) -> MemDisk {
    let copy = MemDisk::new();
    for name in disk.names(DATA).iter().filter(|name| is_wanted(name)) {
        copy.put(path(name), &read(disk, name));
    }
    copy
}

/// An entry of the log without a digest.
pub(crate) fn entry(zxid: i64, txn: Txn<'_>) -> TxnEntry<'_> {
    let header = TxnHeader {
        session_id: SessionId(0x1_0000),
        cxid: zxid as i32,
        zxid: Zxid(zxid),
        time: 1_700_000_000_000 + zxid,
        op: txn.op().number(),
    };
    let digest = None;
    TxnEntry {
        header,
        txn,
        digest,
    }
}

/// Applies a transaction to a tree, and returns its encoded log entry.
pub(crate) fn apply(tree: &mut Tree, zxid: i64, txn: Txn<'_>) -> Vec<u8> {
    let mut entry = entry(zxid, txn);
    tree.apply(&entry.header, &entry.txn, &mut ());
    entry.digest = Some(tree.digest());
    entry.to_vec()
}

/// Appends a znode in the snapshot encoding. The path of the root is empty.
pub(crate) fn encode_node(
    path: &str,
    data: Option<&[u8]>,
    acl_key: i64,
    stat: &PersistedStat,
    out: &mut Vec<u8>,
) {
    path.encode(out);
    data.encode(out);
    acl_key.encode(out);
    stat.encode(out);
}

/// Writes a snapshot of these parts. `nodes` stands for [`SnapshotSource::nodes`].
pub(crate) fn write_parts(
    storage: &Storage,
    head: SnapshotHead,
    nodes: impl FnMut(&mut Vec<u8>) -> Progress,
    tail: SnapshotTail,
) -> Option<WrittenSnapshot> {
    storage
        .write_snapshot(&mut Parts { head, nodes, tail })
        .unwrap()
}

struct Parts<F> {
    head: SnapshotHead,
    nodes: F,
    tail: SnapshotTail,
}

impl<F: FnMut(&mut Vec<u8>) -> Progress> SnapshotSource for Parts<F> {
    fn head(&mut self) -> SnapshotHead {
        self.head.clone()
    }

    fn nodes(&mut self, out: &mut Vec<u8>) -> Progress {
        (self.nodes)(out)
    }

    fn tail(&mut self) -> SnapshotTail {
        self.tail
    }
}

/// The creation of a child of the root.
pub(crate) fn create<'a>(tree: &Tree, path: &'a str, data: &'a [u8]) -> Txn<'a> {
    Txn::Create(CreateTxn {
        path,
        data: Some(data),
        acl: None,
        ephemeral: false,
        parent_cversion: tree.get("/").unwrap().persisted().cversion + 1,
    })
}

/// The next transaction of a history that is the same in every test: it creates a znode, or sets
/// the data of one, with up to 3000 bytes and none of them zero.
pub(crate) fn apply_next(tree: &mut Tree) -> Vec<u8> {
    let zxid = tree.last_zxid().0 + 1;
    let data = vec![1 + (zxid % 250) as u8; (zxid * 7919 % 3000) as usize];
    let path = format!("/n{}", zxid - zxid % 2);
    let txn = if zxid % 2 == 0 {
        create(tree, &path, &data)
    } else {
        Txn::SetData(SetDataTxn {
            path: &path,
            data: Some(&data),
            version: 1,
        })
    };
    apply(tree, zxid, txn)
}

/// Returns the tree after `txns` transactions of that history.
pub(crate) fn tree_after(txns: i64) -> Tree {
    let mut tree = Tree::new();
    for _ in 0..txns {
        apply_next(&mut tree);
    }
    tree
}

/// A record that holds `entry`.
pub(crate) fn record(entry: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_record(&mut out, |out| out.extend_from_slice(entry));
    out
}

/// The digest of that history after transaction `zxid`.
pub(crate) fn digest_at(zxid: i64) -> TxnDigest {
    static DIGESTS: LazyLock<Vec<TxnDigest>> = LazyLock::new(|| {
        let mut tree = Tree::new();
        let mut digests = vec![tree.digest()];
        for _ in 0..300 {
            apply_next(&mut tree);
            digests.push(tree.digest());
        }
        digests
    });
    DIGESTS[usize::try_from(zxid).unwrap()]
}

/// A server without its clients.
pub(crate) struct Server {
    pub(crate) storage: Storage,
    pub(crate) tree: Tree,
    pub(crate) storage_writer: StorageWriter,
    /// The last acknowledged transaction.
    pub(crate) acknowledged: i64,
}

impl Server {
    pub(crate) fn start(disk: &MemDisk) -> Result<Self, StorageError> {
        Server::with(storage(disk))
    }

    pub(crate) fn with(storage: Storage) -> Result<Self, StorageError> {
        let Recovered { tree, report } = storage.recover()?;
        Ok(Server {
            storage_writer: StorageWriter::new(storage.clone(), report.last_zxid),
            storage,
            tree,
            acknowledged: report.last_zxid.0,
        })
    }

    /// Appends a batch of transactions and makes it durable.
    pub(crate) fn commit(&mut self, txns: usize) -> Result<(), StorageError> {
        for _ in 0..txns {
            let bytes = apply_next(&mut self.tree).into();
            let zxid = self.tree.last_zxid();
            self.storage_writer.append(&[Entry { zxid, bytes }])?;
        }
        self.storage_writer.sync()?;
        self.acknowledged = self.tree.last_zxid().0;
        Ok(())
    }

    /// Commits batches of `txns` transactions until `last` is acknowledged.
    pub(crate) fn commit_until(&mut self, last: i64, txns: usize) {
        while self.acknowledged < last {
            self.commit(txns).unwrap();
        }
    }

    pub(crate) fn snapshot(&mut self) -> Result<(), StorageError> {
        self.storage_writer.roll()?;
        self.write_snapshot()
    }

    /// Takes a snapshot in the middle of a log.
    pub(crate) fn write_snapshot(&mut self) -> Result<(), StorageError> {
        self.storage
            .write_snapshot(&mut StillTree::new(&self.tree))?;
        Ok(())
    }
}

/// Returns a new server that has committed `txns` transactions in one batch, and its disk.
pub(crate) fn server_after(txns: usize) -> (MemDisk, Server) {
    let disk = MemDisk::new();
    let mut server = Server::start(&disk).unwrap();
    server.commit(txns).unwrap();
    (disk, server)
}

/// Returns a disk with an empty snapshot, a log of transactions 1 to 9, a snapshot, and a log of 10
/// to 19, all durable.
pub(crate) fn database() -> MemDisk {
    static DATABASE: LazyLock<MemDisk> = LazyLock::new(|| {
        let disk = MemDisk::new();
        let mut server = Server::start(&disk).unwrap();
        server.commit_until(9, 3);
        server.snapshot().unwrap();
        server.commit_until(LAST, 2);
        // Neither earlier versions nor Apache ZooKeeper write this file.
        disk.remove(&path("highWatermarks")).unwrap();
        disk
    });
    DATABASE.kill()
}
