//! Snapshot transfer (SNAP) to a learner.

use std::sync::Arc;

use quorate_proto::Zxid;
use thiserror::Error;

use super::link::SendPause;
use super::{LinkEnd, Socket, codec};
use crate::pipeline::Service;
use crate::storage::snapshot::TreeDump;
use crate::zab::Packet;

/// Streams the member's tree to a learner in chunks while transactions are still applied to it.
/// Other packets on the link are held back until this is dropped.
#[derive(Debug)]
pub struct SnapshotSender<S: Socket> {
    /// The learner's link.
    pub link: Arc<LinkEnd<S>>,
    /// The bytes to send before the next call to
    /// [`MemberDriver::continue_snapshot`](super::MemberDriver::continue_snapshot).
    pub chunk: Vec<u8>,
    /// The transaction that the snapshot must include.
    zxid: Zxid,
    /// `None` until the member's tree has applied that transaction.
    dump: Option<Dump>,
    _pause: SendPause<S>,
}

#[derive(Debug)]
struct Dump {
    nodes: TreeDump,
    /// The tree's generation, which changes when the tree is replaced.
    generation: u64,
    is_complete: bool,
}

/// The next step of a snapshot transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotProgress {
    /// Wait until the member's tree has applied this transaction. That may never happen if the role
    /// has ended; the learner then times out.
    Await(Zxid),
    /// Send the chunk.
    Send,
    /// The transfer is complete, or the link is closed.
    Done,
}

/// The tree was replaced during the transfer. The snapshot is incomplete, so the link must be
/// closed.
#[derive(Debug, Error)]
#[error("the data tree was replaced during the snapshot transfer")]
pub struct TreeReplaced;

impl<S: Socket> SnapshotSender<S> {
    /// Starts sending a snapshot that includes `zxid`, ahead of all later packets on the link.
    pub(crate) fn new(link: Arc<LinkEnd<S>>, zxid: Zxid) -> Self {
        let (pause, unsent) = link.pause_sending();
        SnapshotSender {
            link,
            chunk: unsent,
            zxid,
            dump: None,
            _pause: pause,
        }
    }

    /// Serializes about `bytes` more into the chunk. Before the first znode, it calls `on_begin`
    /// with the snapshot's zxid, without holding the tree's lock.
    pub(super) fn fill_chunk(
        &mut self,
        service: &Service,
        bytes: usize,
        on_begin: impl FnOnce(Zxid),
    ) -> Result<SnapshotProgress, TreeReplaced> {
        let dump = match &mut self.dump {
            Some(dump) => dump,
            None => {
                let Some(dump) = Dump::begin(service, self.zxid, &mut self.chunk) else {
                    return Ok(SnapshotProgress::Await(self.zxid));
                };
                on_begin(dump.nodes.zxid());
                self.dump.insert(dump)
            }
        };
        if dump.is_complete {
            return Ok(SnapshotProgress::Done);
        }
        let tree = service.tree();
        if dump.generation != service.database.generation() {
            return Err(TreeReplaced);
        }
        dump.is_complete = !dump.nodes.next(&tree, bytes, &mut self.chunk);
        Ok(SnapshotProgress::Send)
    }
}

impl Dump {
    /// Starts the dump and appends the SNAP packet. Returns `None` if the tree has not applied
    /// `zxid`.
    fn begin(service: &Service, zxid: Zxid, out: &mut Vec<u8>) -> Option<Self> {
        let tree = service.tree();
        if tree.last_zxid() < zxid {
            return None;
        }
        let nodes = TreeDump::begin(&tree);
        codec::encode(&Packet::Snapshot { zxid: nodes.zxid() }, out);
        Some(Dump {
            nodes,
            generation: service.database.generation(),
            is_complete: false,
        })
    }
}
