//! Serves a multiRead from one state of the tree.
//!
//! Writes wait meanwhile, so its cost is bounded: the response is sized before anything is copied,
//! and no listing or ACL check is done twice.

use std::ops::Range;

use hashbrown::HashMap;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    ErrorCode, ErrorResponse, Id, MultiHeader, MultiOp, MultiRequest, OpCode, Perms, Stat,
};

use crate::config::Config;
use crate::tree::{AclId, Node, NodeId, Tree};

/// The response size limit without `multiRead.maxResponseBytes`: a frame's length must fit in 31
/// bits.
const MAX_RESPONSE_BYTES: u64 = 1 << 30;
/// The maximum number of pairs of an ACL entry and an identity that a request may need compared.
const MAX_ACL_COMPARISONS: usize = 1 << 22;

/// The response to a multiRead, before it is encoded. Each read succeeds or fails independently.
pub(in crate::pipeline) struct MultiRead<'a> {
    tree: &'a Tree,
    results: Vec<ReadResult<'a>>,
    /// The encoded size of the results.
    bytes: usize,
    /// Where each znode's first listing is in the response.
    listings: HashMap<NodeId, Range<usize>>,
}

enum ReadResult<'a> {
    Data(&'a Node),
    Children(&'a Node),
    /// A copy of these bytes of the response.
    Repeated(Range<usize>),
    Failed(ErrorCode),
}

/// Why a multiRead fails as a whole.
#[derive(Debug, Clone, Copy)]
pub(in crate::pipeline) enum Rejection {
    Malformed,
    /// It exceeds the limit with this name.
    Exceeds(&'static str),
}

impl<'a> MultiRead<'a> {
    /// Looks up the znodes of a request from a client with the identities `ids`.
    pub(in crate::pipeline) fn resolve(
        config: &Config,
        tree: &'a Tree,
        ids: &[Id<'static>],
        body: &[u8],
    ) -> Result<Self, Rejection> {
        let request = MultiRequest::from_slice(body).ok();
        let request = request.filter(|request| request.ops.iter().all(MultiOp::is_read));
        let MultiRequest { ops } = request.ok_or(Rejection::Malformed)?;
        let max_ops = config.multi_read_max_ops;
        if max_ops.is_some_and(|max| ops.len() > max as usize) {
            return Err(Rejection::Exceeds("multiRead.maxOps"));
        }
        let max_bytes = config.multi_read_max_response_bytes;
        let max_bytes = max_bytes.unwrap_or(u64::MAX).min(MAX_RESPONSE_BYTES);
        let mut checks = AclChecks::default();
        let mut read = MultiRead {
            tree,
            results: Vec::with_capacity(ops.len()),
            bytes: 0,
            listings: HashMap::new(),
        };
        for op in &ops {
            let (MultiOp::GetData(request) | MultiOp::GetChildren(request)) = op else {
                continue;
            };
            match tree.get(request.path) {
                None => read.push_error(ErrorCode::NO_NODE),
                Some(node) if !config.skip_acl && !checks.may_read(tree, node, ids) => {
                    read.push_error(ErrorCode::NO_AUTH);
                }
                Some(node) if op.op() == OpCode::GetData => read.push_data(node),
                Some(node) => read.push_children(node),
            }
            if read.bytes as u64 > max_bytes {
                return Err(Rejection::Exceeds("multiRead.maxResponseBytes"));
            }
            if checks.comparisons > MAX_ACL_COMPARISONS {
                return Err(Rejection::Exceeds("the limit on ACL checks"));
            }
        }
        Ok(read)
    }

    /// Returns the size of the response body in bytes.
    pub(in crate::pipeline) fn size(&self) -> usize {
        self.bytes + MultiHeader::MIN_SIZE
    }

    fn push_error(&mut self, err: ErrorCode) {
        self.bytes += MultiHeader::MIN_SIZE + ErrorResponse::MIN_SIZE;
        self.results.push(ReadResult::Failed(err));
    }

    fn push_data(&mut self, node: &'a Node) {
        let data = size_of::<i32>() + node.data().map_or(0, <[u8]>::len);
        self.bytes += MultiHeader::MIN_SIZE + data + Stat::MIN_SIZE;
        self.results.push(ReadResult::Data(node));
    }

    fn push_children(&mut self, node: &'a Node) {
        let id = self.tree.id(node);
        let start = self.bytes;
        if let Some(first) = self.listings.get(&id) {
            self.bytes += first.len();
            self.results.push(ReadResult::Repeated(first.clone()));
        } else {
            self.bytes += MultiHeader::MIN_SIZE + self.tree.listing_size(node);
            self.listings.insert(id, start..self.bytes);
            self.results.push(ReadResult::Children(node));
        }
    }
}

impl Encode for MultiRead<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        // A listing reserves room for a stat, which must not double the buffer.
        out.reserve(self.size() + size_of::<Stat>());
        for result in &self.results {
            match result {
                ReadResult::Data(node) => {
                    MultiHeader::result(OpCode::GetData, ErrorCode::OK).encode(out);
                    node.data().encode(out);
                    node.stat().encode(out);
                }
                ReadResult::Children(node) => {
                    MultiHeader::result(OpCode::GetChildren, ErrorCode::OK).encode(out);
                    self.tree.encode_children(node, out);
                }
                ReadResult::Repeated(first) => {
                    out.extend_from_within(start + first.start..start + first.end);
                }
                ReadResult::Failed(err) => {
                    MultiHeader::result(OpCode::Error, *err).encode(out);
                    ErrorResponse { err: *err }.encode(out);
                }
            }
        }
        MultiHeader::END.encode(out);
        debug_assert_eq!(out.len() - start, self.size(), "wrong size of a multiRead");
    }
}

/// The ACLs that a request has checked. Most znodes share a few, which may be long.
#[derive(Default)]
struct AclChecks {
    readable: HashMap<AclId, bool>,
    /// An upper bound on the work so far.
    comparisons: usize,
}

impl AclChecks {
    fn may_read(&mut self, tree: &Tree, node: &Node, ids: &[Id<'static>]) -> bool {
        *self.readable.entry(node.acl_id()).or_insert_with(|| {
            let acl = tree.acl(node);
            self.comparisons += acl.entries().len() * ids.len();
            acl.permits(Perms::READ, ids)
        })
    }
}
