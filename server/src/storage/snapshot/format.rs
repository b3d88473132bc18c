//! The parts of a snapshot other than its znodes: header, compression, head and tail.

use std::fmt;
use std::str::FromStr;

use quorate_proto::jute::Encode;
use quorate_proto::{SessionId, TxnDigest, Zxid};

use crate::storage::Fingerprint;
use crate::tree::{DIGEST_VERSION, PLACEHOLDER_ACL_KEY, Tree, placeholder_acl};

pub(super) const MAGIC: [u8; 4] = *b"ZKSN";
pub(super) const VERSION: i32 = 2;
pub(super) const DBID: i64 = -1;
/// The header's last field in a snapshot that [follows a start](SnapshotHead::follows_start). Other
/// programs ignore that field.
pub(super) const DBID_AFTER_START: i64 = -2;
/// Follows the last znode, in place of a path, and every checksum.
pub(super) const TERMINATOR: &str = "/";

/// How snapshots are compressed on disk. All kinds can be read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Compression {
    /// Uncompressed.
    #[default]
    None,
    /// Gzip.
    Gzip,
    /// Snappy, in the framing of `snappy-java`.
    Snappy,
}

impl Compression {
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Compression::None => "",
            Compression::Gzip => ".gz",
            Compression::Snappy => ".snappy",
        }
    }

    /// Returns the compression of a file with this name.
    pub(crate) fn of(name: &str) -> Self {
        if name.ends_with(Compression::Gzip.suffix()) {
            Compression::Gzip
        } else if name.ends_with(Compression::Snappy.suffix()) {
            Compression::Snappy
        } else {
            Compression::None
        }
    }
}

impl FromStr for Compression {
    type Err = String;

    /// Reads the value of `snapshot.compression.method`.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "" | "none" | "checked" => Ok(Compression::None),
            "gz" => Ok(Compression::Gzip),
            "snappy" => Ok(Compression::Snappy),
            _ => Err(format!(
                "unknown compression method {text:?} (expected none, gz or snappy)"
            )),
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Compression::None => "none",
            Compression::Gzip => "gz",
            Compression::Snappy => "snappy",
        })
    }
}

/// The start of a snapshot, before the znodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotHead {
    /// Everything up to this transaction is in the snapshot. It is part of the file's name.
    pub zxid: Zxid,
    /// The sessions and their timeouts in milliseconds.
    pub sessions: Vec<(SessionId, i32)>,
    /// The keys of the ACLs, and the ACLs as encoded vectors.
    pub acls: Vec<(i64, Vec<u8>)>,
    /// The tree when the snapshot began. It is recorded in the watermarks, not in the snapshot.
    pub fingerprint: Fingerprint,
    /// Whether the snapshot is taken only because the server has started.
    pub follows_start: bool,
}

impl SnapshotHead {
    /// Returns the head of a snapshot of `tree`, which may change while its znodes are written.
    pub fn fuzzy(tree: &Tree) -> Self {
        let mut head = Self::of(tree);
        let mut placeholder = Vec::new();
        placeholder_acl()[..].encode(&mut placeholder);
        head.acls.push((PLACEHOLDER_ACL_KEY, placeholder));
        head
    }

    /// Returns the head of a point-in-time snapshot of `tree`.
    pub fn of(tree: &Tree) -> Self {
        let acls = tree.stored_acls();
        SnapshotHead {
            zxid: tree.last_zxid(),
            sessions: tree.sessions().collect(),
            acls: acls
                .map(|(key, list)| (key, list.encoded().to_vec()))
                .collect(),
            fingerprint: Fingerprint::of(tree),
            follows_start: false,
        }
    }
}

impl Encode for SnapshotHead {
    fn encode(&self, out: &mut Vec<u8>) {
        let count = |n| i32::try_from(n).unwrap_or(i32::MAX);
        count(self.sessions.len()).encode(out);
        for (id, timeout) in &self.sessions {
            id.encode(out);
            timeout.encode(out);
        }
        count(self.acls.len()).encode(out);
        for (key, acl) in &self.acls {
            key.encode(out);
            out.extend_from_slice(acl);
        }
    }
}

/// The end of a snapshot, after the znodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotTail {
    /// The digest of the tree when all znodes were written, with its transaction.
    pub digest: Option<(Zxid, TxnDigest)>,
    /// The last transaction whose effects the snapshot may include.
    pub last_zxid: Option<Zxid>,
}

impl SnapshotTail {
    /// Returns the tail of a snapshot of `tree`, with or without its digest.
    pub(crate) fn of(tree: &Tree, with_digest: bool) -> Self {
        let zxid = tree.last_zxid();
        SnapshotTail {
            digest: with_digest.then(|| (zxid, tree.digest())),
            last_zxid: Some(zxid),
        }
    }

    /// Returns the digest with its transaction, if it can be compared with that of a tree.
    pub(in crate::storage) fn comparable_digest(&self) -> Option<(Zxid, TxnDigest)> {
        self.digest.filter(|(_, it)| it.version == DIGEST_VERSION)
    }

    /// Returns the last transaction whose effects the snapshot may include, if it records one.
    pub(in crate::storage) fn end(&self) -> Option<Zxid> {
        self.last_zxid.or(self.digest.map(|(zxid, _)| zxid))
    }

    /// Returns true if the snapshot named `zxid` may include effects of transactions after `limit`.
    /// One that does not record its last transaction may, unless it is the initial snapshot.
    pub(in crate::storage) fn may_be_ahead(&self, zxid: Zxid, limit: Zxid) -> bool {
        match self.end() {
            Some(end) => end > limit,
            None => zxid != Zxid(0),
        }
    }
}
