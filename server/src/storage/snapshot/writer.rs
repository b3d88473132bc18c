//! Writes fuzzy snapshots while the service keeps running.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flate2::write::GzEncoder;
use quorate_proto::Zxid;
use quorate_proto::jute::Encode;
use simd_adler32::Adler32;

use super::format::{
    Compression, DBID, DBID_AFTER_START, MAGIC, SnapshotHead, SnapshotTail, TERMINATOR, VERSION,
};
use super::snappy::SnappyWriter;
use crate::storage::Fingerprint;
use crate::storage::disk::{LatchedDisk, LatchedFile, directory};
use crate::storage::error::StorageError;
use crate::storage::files::{self, FileKind};
use crate::tree::{NodeWalk, Tree};

/// Whether a [`SnapshotSource`] has more znodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// There are more znodes.
    More,
    /// There are no more znodes.
    Done,
    /// The snapshot must be aborted, for example because the server is stopping.
    Abandon,
}

/// The state that a snapshot is taken of. The methods are called in order. The state may change
/// between calls, because recovery replays the missing changes from the log.
pub trait SnapshotSource {
    /// Returns the sessions and ACLs.
    fn head(&mut self) -> SnapshotHead;
    /// Appends the next znodes, encoded as by [`NodeWalk::encode_next`]. Returning a few kilobytes
    /// per call lets other threads access the state in between.
    fn nodes(&mut self, out: &mut Vec<u8>) -> Progress;
    /// Returns the digest and the last transaction, read atomically.
    fn tail(&mut self) -> SnapshotTail;
}

/// A snapshot source for a tree that does not change.
#[derive(Debug)]
pub struct StillTree<'a> {
    tree: &'a Tree,
    walk: NodeWalk,
    pub(in crate::storage) tail: SnapshotTail,
}

impl<'a> StillTree<'a> {
    /// Creates a source for a snapshot of `tree`.
    pub fn new(tree: &'a Tree) -> Self {
        StillTree {
            tree,
            walk: NodeWalk::new(tree),
            tail: SnapshotTail::of(tree, true),
        }
    }

    /// Sets whether the snapshot has the tree's digest.
    pub fn with_digest(self, digest: bool) -> Self {
        StillTree {
            tail: SnapshotTail::of(self.tree, digest),
            ..self
        }
    }
}

impl SnapshotSource for StillTree<'_> {
    fn head(&mut self) -> SnapshotHead {
        SnapshotHead::of(self.tree)
    }

    fn nodes(&mut self, out: &mut Vec<u8>) -> Progress {
        if self.walk.encode_next(self.tree, BLOCK_BYTES, out) {
            Progress::More
        } else {
            Progress::Done
        }
    }

    fn tail(&mut self) -> SnapshotTail {
        self.tail
    }
}

/// A snapshot that was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenSnapshot {
    /// Its path.
    pub path: PathBuf,
    /// Everything up to this transaction is in it.
    pub zxid: Zxid,
    /// Its length in bytes.
    pub len: u64,
    /// How long it took.
    pub elapsed: Duration,
}

/// A complete and durable snapshot that still has its temporary name.
#[derive(Debug)]
pub(in crate::storage) struct UnpublishedSnapshot {
    temporary: PathBuf,
    written: WrittenSnapshot,
    /// See [`SnapshotHead::fingerprint`].
    pub(in crate::storage) fingerprint: Fingerprint,
    /// See [`SnapshotHead::follows_start`].
    pub(in crate::storage) follows_start: bool,
}

/// Writes a snapshot of `source` to `dir` under a temporary name, which
/// [`UnpublishedSnapshot::publish`] replaces. Returns `None` if the source abandoned it.
///
/// Memory use is bounded by one call of [`SnapshotSource::nodes`] and a few buffers. This blocks,
/// so call it on a dedicated thread.
pub(in crate::storage) fn write(
    disk: &LatchedDisk,
    dir: &Path,
    kind: FileKind,
    compression: Compression,
    source: &mut dyn SnapshotSource,
) -> Result<Option<UnpublishedSnapshot>, StorageError> {
    let begin = Instant::now();
    let head = source.head();
    let name = files::name(kind, head.zxid, compression.suffix());
    let temporary = files::temporary(dir, &name);
    disk.remove(&temporary)?;
    let file = disk.create(&temporary)?;
    let Some(len) = write_content(file, compression, &head, source)? else {
        disk.remove(&temporary)?;
        return Ok(None);
    };
    let written = WrittenSnapshot {
        path: dir.join(name),
        zxid: head.zxid,
        len,
        elapsed: begin.elapsed(),
    };
    Ok(Some(UnpublishedSnapshot {
        temporary,
        written,
        fingerprint: head.fingerprint,
        follows_start: head.follows_start,
    }))
}

impl UnpublishedSnapshot {
    /// Returns the transaction that it is named after.
    pub(in crate::storage) fn zxid(&self) -> Zxid {
        self.written.zxid
    }

    /// Renames it to its final name, durably.
    pub(in crate::storage) fn publish(
        self,
        disk: &LatchedDisk,
    ) -> Result<WrittenSnapshot, StorageError> {
        disk.rename(&self.temporary, &self.written.path)?;
        disk.sync_dir(directory(&self.written.path))?;
        Ok(self.written)
    }

    /// Removes it.
    pub(in crate::storage) fn discard(self, disk: &LatchedDisk) -> Result<(), StorageError> {
        disk.remove(&self.temporary)
    }
}

/// Writes an uncompressed snapshot of `tree` to `out`, with the same bytes as in a file.
#[cfg(feature = "program")]
pub(crate) fn write_to(out: &mut dyn Write, tree: &Tree) -> io::Result<()> {
    let mut source = StillTree::new(tree);
    let head = source.head();
    write_parts(out, &head, &mut source)?;
    out.flush()
}

fn write_content(
    file: LatchedFile,
    compression: Compression,
    head: &SnapshotHead,
    source: &mut dyn SnapshotSource,
) -> Result<Option<u64>, StorageError> {
    let path = file.path().to_owned();
    let mut compressor = Compressor::new(compression, FileWriter::new(file));
    let written = write_parts(compressor.writer(), head, source);
    match written.map_err(|err| storage_error(err, &path))? {
        Progress::Abandon => Ok(None),
        _ => {
            let len = compressor.finish();
            Ok(Some(len.map_err(|err| storage_error(err, &path))?))
        }
    }
}

fn write_parts(
    out: &mut dyn Write,
    head: &SnapshotHead,
    source: &mut dyn SnapshotSource,
) -> io::Result<Progress> {
    let mut out = ChecksumWriter::new(out);
    let mut buf = Vec::new();
    buf.extend_from_slice(&MAGIC);
    VERSION.encode(&mut buf);
    let dbid = if head.follows_start {
        DBID_AFTER_START
    } else {
        DBID
    };
    dbid.encode(&mut buf);
    head.encode(&mut buf);
    out.write(&mut buf)?;
    loop {
        let progress = source.nodes(&mut buf);
        out.write(&mut buf)?;
        match progress {
            Progress::More => std::thread::yield_now(),
            Progress::Done => break,
            Progress::Abandon => return Ok(progress),
        }
    }
    TERMINATOR.encode(&mut buf);
    out.seal(&mut buf)?;
    let tail = source.tail();
    if let Some((zxid, mut digest)) = tail.digest {
        if zxid == Zxid(0) {
            // Zero stands for no digest, as in the first snapshot of Apache ZooKeeper.
            digest.digest = 0;
        }
        zxid.encode(&mut buf);
        digest.encode(&mut buf);
        out.seal(&mut buf)?;
    }
    if let Some(zxid) = tail.last_zxid {
        zxid.encode(&mut buf);
        out.seal(&mut buf)?;
    }
    Ok(Progress::Done)
}

/// Writes content followed by its checksum.
struct ChecksumWriter<'a> {
    out: &'a mut dyn Write,
    adler: Adler32,
}

impl<'a> ChecksumWriter<'a> {
    fn new(out: &'a mut dyn Write) -> Self {
        ChecksumWriter {
            out,
            adler: Adler32::new(),
        }
    }

    /// Writes `buf` and clears it.
    fn write(&mut self, buf: &mut Vec<u8>) -> io::Result<()> {
        self.adler.write(buf);
        self.out.write_all(buf)?;
        buf.clear();
        Ok(())
    }

    /// Writes `buf` and the checksum of everything up to its end.
    fn seal(&mut self, buf: &mut Vec<u8>) -> io::Result<()> {
        self.write(buf)?;
        i64::from(self.adler.finish()).encode(buf);
        TERMINATOR.encode(buf);
        self.write(buf)
    }
}

enum Compressor {
    Plain(FileWriter),
    Gzip(Box<GzEncoder<FileWriter>>),
    Snappy(Box<SnappyWriter<FileWriter>>),
}

impl Compressor {
    fn new(compression: Compression, file: FileWriter) -> Self {
        match compression {
            Compression::None => Compressor::Plain(file),
            Compression::Gzip => Compressor::Gzip(Box::new(GzEncoder::new(
                file,
                flate2::Compression::default(),
            ))),
            Compression::Snappy => Compressor::Snappy(Box::new(SnappyWriter::new(file))),
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Compressor::Plain(out) => out,
            Compressor::Gzip(out) => out,
            Compressor::Snappy(out) => out,
        }
    }

    /// Completes and fsyncs the file. Returns its length.
    fn finish(self) -> io::Result<u64> {
        let file = match self {
            Compressor::Plain(file) => file,
            Compressor::Gzip(out) => out.finish()?,
            Compressor::Snappy(out) => out.finish()?,
        };
        file.finish()
    }
}

/// The size of one write, whose writeback starts immediately. The log shares the file system's
/// journal with the snapshot, so a log fsync may have to wait for the snapshot's dirty pages; small
/// steps keep that wait short.
const BLOCK_BYTES: usize = 128 << 10;
/// The writer fsyncs after this many bytes, so that it never gets far ahead of a slow disk.
const BYTES_PER_SYNC: u64 = 4 << 20;

struct FileWriter {
    file: LatchedFile,
    buf: Vec<u8>,
    position: u64,
    /// The bytes up to here are durable.
    synced: u64,
}

impl FileWriter {
    fn new(file: LatchedFile) -> Self {
        FileWriter {
            file,
            buf: Vec::with_capacity(BLOCK_BYTES),
            position: 0,
            synced: 0,
        }
    }

    fn write_block(&mut self) -> Result<(), StorageError> {
        self.file.write_at(&self.buf, self.position)?;
        let block = self.position..self.position + self.buf.len() as u64;
        self.position = block.end;
        self.buf.clear();
        if self.position - self.synced < BYTES_PER_SYNC {
            // The block is still dirty, so this only starts its writeback.
            self.file.drop_from_cache(block);
            return Ok(());
        }
        self.synced = self.position;
        self.file.sync()
    }

    /// Returns the length of the file.
    fn finish(mut self) -> io::Result<u64> {
        self.flush()?;
        self.file.sync().map_err(io::Error::other)?;
        Ok(self.position)
    }
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buf.len() == BLOCK_BYTES {
            self.flush()?;
        }
        let n = bytes.len().min(BLOCK_BYTES - self.buf.len());
        self.buf.extend_from_slice(&bytes[..n]);
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buf.is_empty() {
            return Ok(());
        }
        self.write_block().map_err(io::Error::other)
    }
}

/// Unwraps a storage error that passed through a compressor.
fn storage_error(err: io::Error, path: &Path) -> StorageError {
    match err.downcast::<StorageError>() {
        Ok(err) => err,
        Err(err) => StorageError::io("write", path, err),
    }
}
