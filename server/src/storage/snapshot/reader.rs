//! Reads snapshots as a stream. The content is valid only if all checksums match.

use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use quorate_proto::jute::{Decode, DecodeError, Reader};
use quorate_proto::{Acl, PersistedStat, SessionId, TxnDigest, Zxid};
use simd_adler32::Adler32;

use super::format::{DBID_AFTER_START, MAGIC, SnapshotTail, TERMINATOR};
use super::snappy::SnappyReader;
use crate::storage::disk::{LatchedDisk, LatchedFile};
use crate::storage::error::StorageError;
use crate::tree::SnapshotVisitor;

/// Only verifies the snapshot.
impl SnapshotVisitor for () {
    fn session(&mut self, _: SessionId, _: i32) {}

    fn acl(&mut self, _: i64, _: Option<&[Acl<'_>]>) {}

    fn node(&mut self, _: &str, _: Option<&[u8]>, _: i64, _: PersistedStat) -> Result<(), String> {
        Ok(())
    }
}

/// Reads a snapshot from a file of any name, detecting the compression from its first bytes. The
/// data passed to `visitor` is valid only if this succeeds.
///
/// # Errors
///
/// Returns [`StorageError::Snapshot`] if the file is corrupt, or an I/O error.
pub fn read(
    disk: &LatchedDisk,
    path: &Path,
    visitor: &mut impl SnapshotVisitor,
) -> Result<SnapshotTail, StorageError> {
    let mut content = Content::open(disk, path)?;
    content.header()?;
    let mut body = BodyReader::default();
    while content
        .next(|reader| body.next(reader, visitor))?
        .map_err(|reason| content.corrupt(reason))?
    {}
    content.check_seal()?;
    content.tail()
}

/// Returns true if the file's header is readable, and shows that the snapshot followed a start.
pub(in crate::storage) fn follows_start(disk: &LatchedDisk, path: &Path) -> bool {
    let dbid = Content::open(disk, path).and_then(|mut content| content.header());
    dbid.is_ok_and(|dbid| dbid == DBID_AFTER_START)
}

/// The position between a snapshot's header and its first checksum: sessions, ACLs, znodes, each
/// with its end mark.
#[derive(Debug, Default)]
pub(super) enum BodyReader {
    #[default]
    Begin,
    /// This many sessions are left.
    Sessions(i32),
    /// This many ACLs are left.
    Acls(i32),
}

impl BodyReader {
    /// Reads the next item. Returns false after the last znode. The inner error describes an
    /// invalid item. After an outer error, the same item can be retried with more input.
    pub(super) fn next(
        &mut self,
        reader: &mut Reader<'_>,
        visitor: &mut impl SnapshotVisitor,
    ) -> Result<Result<bool, String>, DecodeError> {
        match *self {
            BodyReader::Begin => *self = BodyReader::Sessions(reader.read()?),
            BodyReader::Sessions(left @ 1..) => {
                let id = reader.read()?;
                let timeout = reader.read()?;
                visitor.session(id, timeout);
                *self = BodyReader::Sessions(left - 1);
            }
            BodyReader::Sessions(_) => *self = BodyReader::Acls(reader.read()?),
            BodyReader::Acls(left @ 1..) => {
                let key = reader.read()?;
                let acl: Option<Vec<Acl<'_>>> = reader.read()?;
                visitor.acl(key, acl.as_deref());
                *self = BodyReader::Acls(left - 1);
            }
            BodyReader::Acls(_) => {
                let path: &str = reader.read()?;
                if path == TERMINATOR {
                    return Ok(Ok(false));
                }
                let data: Option<&[u8]> = reader.read()?;
                let acl_key = reader.read()?;
                let stat = reader.read()?;
                let taken = visitor.node(path, data, acl_key, stat);
                return Ok(taken.map(|()| true));
            }
        }
        Ok(Ok(true))
    }
}

/// The size of one read of decompressed content.
const READ_BYTES: usize = 256 << 10;
/// The maximum znode size, which bounds the read for a corrupt length.
pub(super) const MAX_NODE_BYTES: usize = 256 << 20;
/// The size of the last zxid and its checksum.
const LAST_ZXID_SIZE: usize = 8 + 13;

/// The uncompressed content of a snapshot.
struct Content {
    path: PathBuf,
    input: Box<dyn Read>,
    buf: Vec<u8>,
    /// The next byte in `buf`.
    at: usize,
    /// Bytes of `buf` that hold content.
    filled: usize,
    /// The bytes of `buf` up to here are in the checksum.
    summed: usize,
    /// Offset of `buf` in the content.
    start: u64,
    adler: Adler32,
    ended: bool,
}

impl Content {
    fn open(disk: &LatchedDisk, path: &Path) -> Result<Self, StorageError> {
        let file = disk.open(path)?;
        let mut begin = [0; 2];
        file.read_at(&mut begin, 0)?;
        let file = FileReader { file, position: 0 };
        let buffered = |file| io::BufReader::with_capacity(READ_BYTES, file);
        let input: Box<dyn Read> = match begin {
            [0x1f, 0x8b] => Box::new(MultiGzDecoder::new(buffered(file))),
            [0x82, b'S'] => Box::new(SnappyReader::new(buffered(file))),
            _ => Box::new(file),
        };
        Ok(Content {
            path: path.to_owned(),
            input,
            buf: vec![0; READ_BYTES],
            at: 0,
            filled: 0,
            summed: 0,
            start: 0,
            adler: Adler32::new(),
            ended: false,
        })
    }

    fn corrupt(&self, reason: impl fmt::Display) -> StorageError {
        StorageError::Snapshot {
            path: self.path.clone(),
            offset: self.start + self.at as u64,
            reason: reason.to_string(),
        }
    }

    /// Decodes the next item, and reads more content while `decode` finds that the item is
    /// incomplete.
    fn next<T>(
        &mut self,
        mut decode: impl FnMut(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, StorageError> {
        loop {
            let left = &self.buf[self.at..self.filled];
            let mut reader = Reader::new(left);
            match decode(&mut reader) {
                Ok(item) => {
                    self.at += left.len() - reader.remaining().len();
                    return Ok(item);
                }
                Err(DecodeError::UnexpectedEnd { .. })
                    if !self.ended && left.len() < MAX_NODE_BYTES =>
                {
                    self.fill()?;
                }
                Err(err) => return Err(self.corrupt(err)),
            }
        }
    }

    fn take<T: for<'a> Decode<'a>>(&mut self) -> Result<T, StorageError> {
        self.next(|reader| {
            let item = reader.read()?;
            Ok(item)
        })
    }

    /// Reads at least one more byte, unless the content has ended.
    fn fill(&mut self) -> Result<(), StorageError> {
        self.sum();
        self.buf.copy_within(self.at..self.filled, 0);
        self.start += self.at as u64;
        self.filled -= self.at;
        self.at = 0;
        self.summed = 0;
        if self.buf.len() < self.filled + READ_BYTES {
            self.buf
                .resize((self.filled + READ_BYTES).max(2 * self.filled), 0);
        }
        let wanted = self.buf.len();
        while self.filled < wanted {
            match self.input.read(&mut self.buf[self.filled..]) {
                Ok(0) => {
                    self.ended = true;
                    break;
                }
                Ok(n) => self.filled += n,
                Err(err) if err.kind() == io::ErrorKind::Interrupted => {}
                Err(err) => return Err(self.input_error(err)),
            }
        }
        Ok(())
    }

    fn input_error(&self, err: io::Error) -> StorageError {
        match err.downcast::<StorageError>() {
            Ok(err) => err,
            Err(err) => self.corrupt(err),
        }
    }

    /// Adds everything before the next byte to the checksum.
    fn sum(&mut self) {
        self.adler.write(&self.buf[self.summed..self.at]);
        self.summed = self.at;
    }

    /// Reads the header, and returns its last field (`dbid`).
    fn header(&mut self) -> Result<i64, StorageError> {
        let magic = self.next(|reader| Ok(reader.take(4)? == MAGIC))?;
        if !magic {
            return Err(self.corrupt("the file does not have a snapshot header"));
        }
        let _version: i32 = self.take()?;
        self.take()
    }

    fn check_seal(&mut self) -> Result<(), StorageError> {
        self.sum();
        let sum = i64::from(self.adler.finish());
        let (stored, ends) = self.next(|reader| {
            let stored: i64 = reader.read()?;
            Ok((stored, reader.read::<&str>()? == TERMINATOR))
        })?;
        if stored != sum || !ends {
            return Err(self.corrupt("checksum mismatch"));
        }
        Ok(())
    }

    /// Returns the number of buffered bytes, after reading ahead far enough to detect which
    /// optional trailers the snapshot has.
    fn left(&mut self) -> Result<usize, StorageError> {
        while !self.ended && self.filled - self.at <= LAST_ZXID_SIZE {
            self.fill()?;
        }
        Ok(self.filled - self.at)
    }

    /// Reads the end of the snapshot. Both parts are optional and have no tag.
    fn tail(&mut self) -> Result<SnapshotTail, StorageError> {
        let mut tail = SnapshotTail::default();
        if self.left()? > LAST_ZXID_SIZE {
            let zxid: Zxid = self.take()?;
            let version: i32 = self.take()?;
            if version < 2 {
                self.next(|reader| reader.read::<&str>().map(|_| ()))?;
            } else {
                let digest = TxnDigest {
                    version,
                    digest: self.take()?,
                };
                // Zero stands for no digest.
                tail.digest = (zxid != Zxid(0)).then_some((zxid, digest));
            }
            self.check_seal()?;
        }
        if self.left()? > 0 {
            tail.last_zxid = Some(self.take()?);
            self.check_seal()?;
        }
        if self.left()? > 0 {
            return Err(self.corrupt("trailing data after the last checksum"));
        }
        Ok(tail)
    }
}

struct FileReader {
    file: LatchedFile,
    position: u64,
}

impl Read for FileReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self
            .file
            .read_at(buf, self.position)
            .map_err(io::Error::other)?;
        self.position += n as u64;
        Ok(n)
    }
}
