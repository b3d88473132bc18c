//! The SNAP wire format: the content of a snapshot without header, checksums or compression
//! (spec: quorum protocol, section 4.2).

use bytes::{Buf, BytesMut};
use quorate_proto::Zxid;
use quorate_proto::jute::{DecodeError, Encode, Reader};

use super::format::{SnapshotHead, TERMINATOR};
use super::reader::{BodyReader, MAX_NODE_BYTES};
use crate::storage::error::StorageError;
use crate::tree::{Loader, NodeWalk, Tree};

/// Ends the stream.
const SIGNATURE: &str = "BenWasHere";

/// Serializes a tree incrementally while it keeps changing.
///
/// # Examples
///
/// ```
/// use bytes::BytesMut;
/// use quorate_server::storage::snapshot::{TreeDump, TreeReceiver};
/// use quorate_server::tree::Tree;
///
/// let tree = Tree::new();
/// let mut dump = TreeDump::begin(&tree);
/// let mut receiver = TreeReceiver::new(dump.zxid());
/// let mut received = None;
/// let mut more = true;
/// while more {
///     let mut chunk = Vec::new();
///     more = dump.next(&tree, 64, &mut chunk);
///     received = receiver.feed(&mut BytesMut::from(&chunk[..]))?;
/// }
/// assert_eq!(received.map(|received| received.digest()), Some(tree.digest()));
/// # Ok::<(), quorate_server::storage::StorageError>(())
/// ```
#[derive(Debug)]
pub struct TreeDump {
    zxid: Zxid,
    /// The encoded sessions and ACLs, which are sent first.
    head: Vec<u8>,
    walk: NodeWalk,
}

impl TreeDump {
    /// Starts a dump of `tree`.
    pub fn begin(tree: &Tree) -> Self {
        let head = SnapshotHead::fuzzy(tree);
        let mut encoded = Vec::new();
        head.encode(&mut encoded);
        TreeDump {
            zxid: head.zxid,
            head: encoded,
            walk: NodeWalk::new(tree),
        }
    }

    /// Returns the last transaction that is completely in the dump; there may be parts of later
    /// ones.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Appends the next chunk of about `bytes` bytes. Returns false if it was the last. `tree` must
    /// be the same tree on each call.
    pub fn next(&mut self, tree: &Tree, bytes: usize, out: &mut Vec<u8>) -> bool {
        let wanted = out.len() + bytes;
        out.append(&mut self.head);
        if self.walk.encode_next(tree, wanted, out) {
            return true;
        }
        TERMINATOR.encode(out);
        SIGNATURE.encode(out);
        false
    }
}

/// Builds a tree incrementally from a SNAP stream.
///
/// It never allocates based on a declared length: incomplete items stay in the connection's read
/// buffer.
#[derive(Debug)]
pub struct TreeReceiver {
    zxid: Zxid,
    loader: Loader,
    body: BodyReader,
    /// Whether all znodes have been received.
    complete: bool,
    /// The number of bytes consumed.
    offset: u64,
}

impl TreeReceiver {
    /// Expects the tree of the transaction `zxid`.
    pub fn new(zxid: Zxid) -> Self {
        TreeReceiver {
            zxid,
            loader: Loader::new(),
            body: BodyReader::default(),
            complete: false,
            offset: 0,
        }
    }

    /// Consumes complete items from the front of `input`, and returns the tree once it is complete.
    /// The bytes left in `input` then follow the tree; until then they are the start of an item.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Received`] if the stream is invalid. The rest of the input is then
    /// unusable.
    pub fn feed(&mut self, input: &mut BytesMut) -> Result<Option<Tree>, StorageError> {
        loop {
            let mut reader = Reader::new(input);
            let item = self.item(&mut reader);
            let taken = input.len() - reader.remaining().len();
            match item {
                Ok(Ok(more)) => {
                    input.advance(taken);
                    self.offset += taken as u64;
                    if !more {
                        let loader = std::mem::take(&mut self.loader);
                        return Ok(Some(loader.finish(self.zxid)));
                    }
                }
                Ok(Err(reason)) => return Err(self.refuse(reason)),
                Err(DecodeError::UnexpectedEnd { wanted, .. })
                    if wanted.max(input.len()) < MAX_NODE_BYTES =>
                {
                    return Ok(None);
                }
                Err(err) => return Err(self.refuse(err.to_string())),
            }
        }
    }

    /// Reads one item. Returns false after the last.
    fn item(&mut self, reader: &mut Reader<'_>) -> Result<Result<bool, String>, DecodeError> {
        if self.complete {
            let signed = reader.read::<&str>()? == SIGNATURE;
            return Ok(if signed {
                Ok(false)
            } else {
                Err("invalid end signature".to_owned())
            });
        }
        let more = self.body.next(reader, &mut self.loader)?;
        Ok(more.map(|more| {
            self.complete = !more;
            true
        }))
    }

    fn refuse(&self, reason: String) -> StorageError {
        StorageError::Received {
            offset: self.offset,
            reason,
        }
    }
}
