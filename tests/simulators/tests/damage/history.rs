//! Generates the history of one server on the real storage, and remembers each of its states.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use fastrand::Rng;
use quorate_proto::Zxid;
use quorate_server::storage::disk::LatchedDisk;
use quorate_server::storage::epoch::EpochFile;
use quorate_server::storage::log::Entry;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::purge::MIN_RETAINED;
use quorate_server::storage::recovery::Recovered;
use quorate_server::storage::snapshot::{self, StillTree};
use quorate_server::storage::writer::StorageWriter;
use quorate_server::storage::{Fingerprint, Storage, StorageOptions, backup};
use quorate_server::tree::{Loader, Tree};
use quorate_simulators::damage::{Archive, Files};
use quorate_simulators::ensemble_simulator::member::Snapshot;

use crate::state::{State, next_transaction};

/// The file that the law assumes to survive.
pub(crate) const WATERMARKS: &str = "/data/version-2/highWatermarks";

/// Which program has written the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    Current,
    /// One that records neither predecessors nor its tree, and takes no snapshot after a start.
    Earlier,
}

/// Returns the storage of a server on `disk`.
pub(crate) fn storage(disk: &MemDisk) -> Storage {
    let mut options = StorageOptions::new("/data");
    options.log.preallocation = 1 << 10;
    Storage::on(Arc::new(disk.clone()), options)
}

/// Returns the files of the server on `disk`.
pub(crate) fn files(disk: &MemDisk) -> Files {
    let mut files = Files::of(disk, storage(disk).dirs());
    files.others.push(WATERMARKS.into());
    files
}

/// A server, and everything that it has been through.
pub(crate) struct History {
    pub(crate) disk: MemDisk,
    pub(crate) release: Release,
    /// The state after each committed transaction.
    pub(crate) states: BTreeMap<Zxid, State>,
    /// The committed transactions, each under the zxid of its predecessor.
    pub(crate) successors: BTreeMap<Zxid, Entry>,
    /// The snapshots that have their own digest, and no later transaction.
    pub(crate) exact_snapshots: BTreeSet<Zxid>,
    pub(crate) archive: Archive,
    /// The steps so far, for the report of a failure.
    pub(crate) steps: Vec<String>,
    storage: Storage,
    writer: StorageWriter,
    tree: Tree,
    /// The zxid of the next transaction.
    next: Zxid,
    backups: Vec<Loader>,
    rng: Rng,
}

type Step = fn(&mut History);

/// The steps of a history, each as often as it is to be drawn.
const STEPS: &[(&str, Step)] = &[
    ("restart", History::restart),
    ("restart", History::restart),
    ("restart and election", History::restart_and_elect),
    ("restart and election", History::restart_and_elect),
    ("restart and election", History::restart_and_elect),
    ("election", History::elect),
    ("snapshot", History::take_snapshot),
    ("fuzzy snapshot", History::take_fuzzy_snapshot),
    ("truncation", History::truncate),
    ("received snapshot", History::receive_snapshot),
    ("backup or restore", History::back_up_or_restore),
    ("purge", History::purge),
];

impl History {
    /// Generates a history, and kills the server.
    pub(crate) fn generate(release: Release, rng: Rng) -> Self {
        let disk = MemDisk::new();
        let storage = storage(&disk);
        let tree = storage.recover().unwrap().tree;
        let mut history = History {
            release,
            states: [(Zxid(0), State::of(&tree))].into(),
            successors: BTreeMap::new(),
            exact_snapshots: [Zxid(0)].into(),
            archive: Archive::default(),
            steps: Vec::new(),
            writer: StorageWriter::new(storage.clone(), Zxid(0)),
            next: Zxid(1),
            backups: Vec::new(),
            disk,
            storage,
            tree,
            rng,
        };
        for _ in 0..history.rng.usize(2..12) {
            let (name, step) = history.rng.choice(STEPS).unwrap();
            step(&mut history);
            history
                .steps
                .push(format!("{name} at {:#x}", history.last_zxid()));
            history.write_some();
            history.archive.add(&files(&history.disk));
        }
        if release == Release::Earlier {
            history.forget_records();
        }
        history
    }

    pub(crate) fn last_zxid(&self) -> Zxid {
        self.tree.last_zxid()
    }

    /// Commits a few transactions. The server may then have had time to record its tree.
    fn write_some(&mut self) {
        for _ in 0..self.rng.usize(..5) {
            self.write();
        }
        if self.rng.bool() {
            self.writer.note_tree(Fingerprint::of(&self.tree)).unwrap();
        }
    }

    fn write(&mut self) {
        let entry = self.commit();
        self.writer.append(&[entry]).unwrap();
        self.writer.note_committed(self.tree.last_zxid());
        self.writer.sync().unwrap();
    }

    /// Adds a transaction to the history, without logging it.
    fn commit(&mut self) -> Entry {
        let last = self.last_zxid();
        let entry = next_transaction(&mut self.tree, self.next, &mut self.rng);
        self.next = entry.zxid.next().unwrap();
        self.states.insert(entry.zxid, State::of(&self.tree));
        self.successors.insert(last, entry.clone());
        entry
    }

    /// Starts the server again. No start of sound files may fail.
    fn start(&mut self) -> bool {
        self.disk = self.disk.kill();
        self.storage = storage(&self.disk);
        let recovered = self.storage.recover();
        let Recovered { tree, report } =
            recovered.unwrap_or_else(|it| panic!("{:?}: {it}", self.steps));
        assert_eq!(State::of(&tree), State::of(&self.tree), "{:?}", self.steps);
        self.writer = StorageWriter::new(self.storage.clone(), report.last_zxid);
        self.tree = tree;
        report.calls_for_snapshot()
    }

    fn restart(&mut self) {
        // The server may be killed again before the snapshot is complete.
        if self.start() && self.release == Release::Current && self.rng.bool() {
            let mut snapshot = Snapshot::new(&self.tree, true, false);
            while snapshot.go_on(&self.tree) {}
            self.storage.write_snapshot(&mut snapshot).unwrap();
        }
    }

    fn restart_and_elect(&mut self) {
        self.restart();
        self.elect();
    }

    fn elect(&mut self) {
        let epoch = self.next.epoch() + 1;
        for file in [EpochFile::Accepted, EpochFile::Current] {
            self.writer.write_epoch(file, epoch).unwrap();
        }
        self.next = Zxid::new(epoch, 1);
    }

    fn take_snapshot(&mut self) {
        self.writer.roll().unwrap();
        let written = self.storage.write_snapshot(&mut StillTree::new(&self.tree));
        let zxid = written.unwrap().unwrap().zxid;
        // The zxid of a restored tree says nothing about its digest.
        self.exact_snapshots
            .extend((zxid.counter() > 0).then_some(zxid));
    }

    fn take_fuzzy_snapshot(&mut self) {
        self.writer.roll().unwrap();
        self.exact_snapshots.remove(&self.last_zxid());
        let mut snapshot = Snapshot::new(&self.tree, false, false);
        self.write();
        while snapshot.go_on(&self.tree) {
            self.write();
        }
        self.storage.write_snapshot(&mut snapshot).unwrap();
    }

    /// Logs transactions that the next leader lacks.
    fn truncate(&mut self) {
        let last = self.last_zxid();
        for _ in 0..self.rng.usize(1..4) {
            let entry = next_transaction(&mut self.tree, self.next, &mut self.rng);
            self.next = entry.zxid.next().unwrap();
            self.writer.append(&[entry]).unwrap();
        }
        self.writer.sync().unwrap();
        self.archive.add(&files(&self.disk));
        self.tree = self.writer.truncate(last).unwrap().unwrap();
        // A leader logs a transaction before anyone serves.
        self.elect();
        self.write();
    }

    /// Misses some transactions, and gets the leader's tree.
    fn receive_snapshot(&mut self) {
        self.elect();
        for _ in 0..self.rng.usize(1..5) {
            self.commit();
        }
        self.writer.install(&self.tree).unwrap();
    }

    fn back_up_or_restore(&mut self) {
        let Some(backup) = self.backups.pop() else {
            let disk = LatchedDisk::new(Arc::new(self.disk.clone()));
            disk.create_dir(Path::new("/backups")).unwrap();
            let file = backup::write(&disk, Path::new("/backups"), &self.tree).unwrap();
            let mut loader = Loader::new();
            snapshot::read(&disk, &file, &mut loader).unwrap();
            return self.backups.push(loader);
        };
        self.disk = self.disk.kill();
        let epoch = self.next.epoch() + 1;
        storage(&self.disk).restore(backup, epoch, true).unwrap();
        self.tree = storage(&self.disk).state(None).unwrap().unwrap().tree;
        self.states.insert(self.last_zxid(), State::of(&self.tree));
        self.next = Zxid::new(epoch, 1);
        self.start();
    }

    fn purge(&mut self) {
        self.storage.purge(MIN_RETAINED).unwrap();
    }

    /// Removes from the files what only the current release writes.
    fn forget_records(&mut self) {
        for log in files(&self.disk).logs {
            let mut content = self.disk.get(&log.path).unwrap();
            content[8..16].fill(0);
            self.disk.put(&log.path, &content);
        }
        let marks = self.disk.get(WATERMARKS).unwrap();
        let first_line = marks.split_inclusive(|byte| *byte == b'\n').next();
        self.disk.put(WATERMARKS, first_line.unwrap());
    }
}
