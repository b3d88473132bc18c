//! The ways in which operators, cleanup jobs and disks damage the files of a stopped server.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fastrand::Rng;
use quorate_proto::Zxid;
use quorate_server::storage::disk::{Disk as _, LatchedDisk};
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::{DataFile, Dirs, FileKind, scan};

/// A kind of damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// Any subset of the files is deleted.
    Delete,
    /// A file loses its end.
    Cut,
    /// A bit of a file is flipped.
    FlipBit,
    /// A file is replaced by an earlier copy of itself.
    OlderCopy,
    /// A file is overwritten by any earlier file of its kind.
    Overwrite,
    /// A job keeps only the newest one to four logs and snapshots.
    KeepNewest,
    /// A job deletes the logs and snapshots that were last written before some time.
    DeleteByAge,
}

impl Damage {
    /// Every kind.
    pub const ALL: [Damage; 7] = [
        Damage::Delete,
        Damage::Cut,
        Damage::FlipBit,
        Damage::OlderCopy,
        Damage::Overwrite,
        Damage::KeepNewest,
        Damage::DeleteByAge,
    ];

    /// Damages `files` on their disk, and describes what it has done.
    pub fn inflict(self, files: &Files, archive: &Archive, rng: &mut Rng) -> String {
        let Some(victim) = rng.choice(files.paths().collect::<Vec<_>>()) else {
            return "nothing".to_owned();
        };
        let mut content = files.disk.get(victim).unwrap_or_default();
        // A log is padded with zeros.
        let used = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let offset = rng.usize(..=used);
        let what = match self {
            Damage::Delete => return files.delete(files.paths().filter(|_| rng.u8(..3) == 0)),
            Damage::KeepNewest => return files.delete(files.beyond_newest(rng.usize(1..=4))),
            Damage::DeleteByAge => {
                let times = files.snapshots.iter().chain(&files.logs).map(|it| it.zxid);
                let time = rng.choice(Vec::from_iter(times.chain([Zxid::MAX])));
                return files.delete(files.written_before(time.unwrap_or_default()));
            }
            Damage::Cut => {
                content.truncate(rng.choice(cuts(&content, offset)).unwrap_or(offset));
                format!("cut at {}", content.len())
            }
            Damage::FlipBit => {
                files.disk.damage(victim, offset, 1 << rng.u8(..8));
                return format!("{}: flipped at {offset}", victim.display());
            }
            Damage::OlderCopy | Damage::Overwrite => {
                let fits = |path: &Path| match self {
                    Damage::OlderCopy => path == victim,
                    _ => path.file_prefix() == victim.file_prefix(),
                };
                let versions = archive.0.iter().filter(|(path, _)| fits(path));
                let Some((path, older)) = rng.choice(versions.collect::<Vec<_>>()) else {
                    return "nothing".to_owned();
                };
                content.clone_from(older);
                format!("replaced by an earlier {}", path.display())
            }
        };
        files.disk.put(victim, &content);
        format!("{}: {what}", victim.display())
    }
}

/// Returns `offset`, and the end of the last log record before it, where no checksum shows a cut.
fn cuts(content: &[u8], offset: usize) -> Vec<usize> {
    const HEADER: usize = 16;
    /// A record's checksum and length.
    const HEAD: usize = 12;
    let end_of_record_at = |start: &usize| {
        let length = content.get(*start..)?.get(8..HEAD)?.try_into().ok()?;
        Some(start + HEAD + u32::from_be_bytes(length) as usize + 1)
    };
    let ends = std::iter::successors(Some(HEADER), end_of_record_at);
    let boundary = ends.take_while(|end| *end <= offset).last();
    boundary.into_iter().chain([offset]).collect()
}

/// The files that can be damaged.
#[derive(Debug)]
pub struct Files {
    disk: MemDisk,
    /// The snapshots, oldest first.
    pub snapshots: Vec<DataFile>,
    /// The logs, oldest first.
    pub logs: Vec<DataFile>,
    /// Other files, which cleanup jobs leave alone.
    pub others: Vec<PathBuf>,
}

impl Files {
    /// Lists the snapshots and logs in `dirs`.
    pub fn of(disk: &MemDisk, dirs: &Dirs) -> Self {
        let latched = LatchedDisk::new(Arc::new(disk.clone()));
        Files {
            disk: disk.clone(),
            snapshots: scan(&latched, &dirs.data, FileKind::Snapshot).unwrap(),
            logs: scan(&latched, &dirs.log, FileKind::Log).unwrap(),
            others: Vec::new(),
        }
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
        let data = self.snapshots.iter().chain(&self.logs);
        let paths = data.map(|file| &file.path).chain(&self.others);
        paths.map(PathBuf::as_path)
    }

    fn beyond_newest(&self, kept: usize) -> impl Iterator<Item = &Path> {
        let kinds = [&self.snapshots, &self.logs].into_iter();
        let older = kinds.flat_map(move |files| files.iter().rev().skip(kept));
        older.map(|file| file.path.as_path())
    }

    /// Zxids stand for times. A log was last written just before the next one began.
    fn written_before(&self, time: Zxid) -> impl Iterator<Item = &Path> {
        let ends = self.logs.iter().skip(1).map(|next| next.zxid);
        let logs = self.logs.iter().zip(ends.chain([Zxid::MAX]));
        let snapshots = self.snapshots.iter().map(|file| (file, file.zxid));
        let older = snapshots.chain(logs).filter(move |(_, end)| *end <= time);
        older.map(|(file, _)| file.path.as_path())
    }

    fn delete<'a>(&self, paths: impl Iterator<Item = &'a Path>) -> String {
        let paths: Vec<_> = paths.collect();
        for path in &paths {
            self.disk.remove(path).unwrap();
            self.disk.sync_dir(path.parent().unwrap()).unwrap();
        }
        format!("deleted {paths:?}")
    }
}

/// Earlier versions of a server's files.
#[derive(Debug, Default)]
pub struct Archive(BTreeSet<(PathBuf, Vec<u8>)>);

impl Archive {
    /// Adds the current versions of `files`.
    pub fn add(&mut self, files: &Files) {
        let version = |path: &Path| Some((path.to_owned(), files.disk.get(path)?));
        self.0.extend(files.paths().filter_map(version));
    }
}
