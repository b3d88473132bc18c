//! Decodes client write requests.

use std::sync::Arc;

use quorate_proto::expectation::Expectations;
use quorate_proto::jute::{DecodeError, Encode, Reader};
use quorate_proto::{
    Acl, CreateMode, CreateRequest, CreateTtlRequest, MultiOp, MultiRequest, OpCode,
    ReconfigRequest, SetAclRequest, SetDataRequest, VersionRequest,
};

use crate::tree;

/// A client's write, decoded once and shared by all stages that inspect it.
pub(crate) struct ClientWrite<'a> {
    op: OpCode,
    body: &'a [u8],
    pub(super) request: Result<WriteRequest<'a>, DecodeError>,
    pub(super) expectations: Expectations,
}

impl<'a> ClientWrite<'a> {
    /// Decodes the body of a request. A malformed request is rejected later, to preserve response
    /// order.
    pub(crate) fn decode(op: OpCode, body: &'a [u8]) -> Self {
        let mut reader = Reader::new(body);
        let mut expectations = Expectations::default();
        let request = WriteRequest::decode(op, &mut reader).and_then(|request| {
            if matches!(op, OpCode::Delete | OpCode::SetData | OpCode::Multi) {
                expectations = reader.read()?;
            }
            Ok(request)
        });
        ClientWrite {
            op,
            body,
            request,
            expectations,
        }
    }

    /// Returns the opcode.
    pub(crate) fn op(&self) -> OpCode {
        self.op
    }

    /// Returns the request body as received.
    pub(crate) fn body(&self) -> &'a [u8] {
        self.body
    }

    fn parts(&self) -> &[Single<'a>] {
        match &self.request {
            Ok(WriteRequest::Single(single)) => std::slice::from_ref(single),
            Ok(WriteRequest::Multi { parts, .. }) => parts,
            Err(_) => &[],
        }
    }

    /// Returns whether the write would create ephemeral znodes.
    pub(crate) fn makes_ephemerals(&self) -> bool {
        self.parts().iter().any(|part| match part {
            Single::Create(OpCode::Create | OpCode::Create2, request) => {
                CreateMode::try_from(request.flags).is_ok_and(CreateMode::is_ephemeral)
            }
            _ => false,
        })
    }

    /// Returns whether the write needs a transaction type that ZooKeeper 3.4 lacks.
    pub(crate) fn is_newer_than_3_4(&self) -> bool {
        use OpCode::{Create2, CreateContainer, CreateTtl, Reconfig};
        let is_newer = |op| matches!(op, Create2 | CreateContainer | CreateTtl | Reconfig);
        match &self.request {
            Ok(WriteRequest::Multi { parts, .. }) => parts
                .iter()
                .any(|part| is_newer(without_stat(part.subject().0))),
            _ => is_newer(self.op),
        }
    }

    /// Returns which created znodes need a stat in the response.
    pub(crate) fn wanted_stats(&self) -> WantedStats {
        match &self.request {
            Ok(WriteRequest::Multi { stats, .. }) => stats.clone(),
            _ if self.op == OpCode::Create2 => WantedStats::All,
            _ => WantedStats::None,
        }
    }

    /// Describes the write for the audit log.
    pub(crate) fn asked(&self) -> Asked {
        Asked {
            is_multi: self.op == OpCode::Multi,
            operations: self.parts().iter().map(Operation::from).collect(),
        }
    }

    /// Converts the write to the [equivalent operation](without_stat) that returns no stat.
    pub(crate) fn without_stat(self) -> Self {
        let op = without_stat(self.op);
        ClientWrite { op, ..self }
    }

    /// Re-encodes a multi with every create2 [replaced by a create](without_stat). Returns `None`
    /// for other requests.
    pub(crate) fn body_without_stats(&self) -> Option<Vec<u8>> {
        if self.op != OpCode::Multi {
            return None;
        }
        let mut reader = Reader::new(self.body);
        let ops = reader.read::<MultiRequest<'_>>().ok()?.ops.into_iter();
        let plain = ops.map(|part| match part {
            MultiOp::Create2(create) => MultiOp::Create(create),
            part => part,
        });
        let ops = plain.collect();
        let mut body = MultiRequest { ops }.to_vec();
        body.extend_from_slice(reader.remaining());
        Some(body)
    }
}

/// Returns whether `op` is a client write, other than creating or closing a session.
pub fn is_write(op: OpCode) -> bool {
    op.is_write()
}

/// Returns whether the write would create ephemeral znodes.
pub fn makes_ephemerals(op: OpCode, body: &[u8]) -> bool {
    ClientWrite::decode(op, body).makes_ephemerals()
}

/// Returns the operation that has the same effect but returns no stat.
///
/// ZooKeeper has two transaction types for a plain create. Version 3.4 supports only `create`, and
/// so do all versions up to 3.8.1 inside a multi. On reading `create2`, such members lose data or
/// fail to start. This server therefore replicates and logs `create`, and [tracks](WantedStats)
/// separately which responses need a stat.
pub fn without_stat(op: OpCode) -> OpCode {
    match op {
        OpCode::Create2 => OpCode::Create,
        op => op,
    }
}

/// Re-encodes a multi with every create2 [replaced by a create](without_stat). Returns `None` for
/// other requests.
pub fn body_without_stats(op: OpCode, body: &[u8]) -> Option<Vec<u8>> {
    ClientWrite::decode(op, body).body_without_stats()
}

/// Returns whether the write needs a transaction type that ZooKeeper 3.4 lacks.
pub fn is_newer_than_3_4(op: OpCode, body: &[u8]) -> bool {
    ClientWrite::decode(op, body).is_newer_than_3_4()
}

/// Which plain creates in a write need a stat in the response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum WantedStats {
    /// None of them.
    #[default]
    None,
    /// All of them.
    All,
    /// One flag per operation of a multi.
    Each(Arc<[bool]>),
}

impl WantedStats {
    /// Returns the stats that a write requests.
    pub fn of(op: OpCode, body: &[u8]) -> Self {
        ClientWrite::decode(op, body).wanted_stats()
    }

    fn of_parts(parts: &[MultiOp<'_>]) -> Self {
        let has = |op| parts.iter().any(|part| part.op() == op);
        match (has(OpCode::Create), has(OpCode::Create2)) {
            (_, false) => WantedStats::None,
            (false, true) => WantedStats::All,
            (true, true) => {
                let wanted = parts.iter().map(|part| part.op() == OpCode::Create2);
                WantedStats::Each(wanted.collect())
            }
        }
    }

    /// Returns whether the response to the operation at `index` includes a stat.
    pub fn has(&self, index: usize) -> bool {
        match self {
            WantedStats::None => false,
            WantedStats::All => true,
            WantedStats::Each(wanted) => wanted.get(index).is_some_and(|wanted| *wanted),
        }
    }
}

/// A summary of a client's write, for the audit log.
#[derive(Debug)]
pub struct Asked {
    /// Whether the write is a multi.
    pub is_multi: bool,
    /// Empty if the request cannot be decoded.
    pub operations: Vec<Operation>,
}

/// One operation of a write.
#[derive(Debug)]
pub struct Operation {
    /// The opcode.
    pub op: OpCode,
    /// The znode's path.
    pub path: String,
    /// The mode, for a create.
    pub mode: Option<CreateMode>,
    /// The new ACL, for a setACL, without passwords and their hashes.
    pub acl: Option<String>,
}

impl Asked {
    /// Describes a write.
    pub fn of(op: OpCode, body: &[u8]) -> Self {
        ClientWrite::decode(op, body).asked()
    }
}

impl From<&Single<'_>> for Operation {
    fn from(single: &Single<'_>) -> Self {
        let (op, path) = single.subject();
        let mode = match single {
            Single::Create(_, request) => CreateMode::try_from(request.flags).ok(),
            _ => None,
        };
        let acl = match single {
            Single::SetAcl(request) => {
                let acl = request.acl.as_deref().map(tree::masked);
                acl.map(|entries| entries.into_iter().map(audited).collect())
            }
            _ => None,
        };
        Operation {
            op,
            path: path.to_owned(),
            mode,
            acl,
        }
    }
}

/// Formats a [masked](tree::masked) ACL entry, and omits an id that may be a password. Scripts
/// often write `auth:USER:PASSWORD`, and a rejected entry may be a misspelling of that.
fn audited(mut entry: Acl<'_>) -> String {
    let is_public = match &*entry.id.scheme {
        "world" | "ip" | "sasl" | "x509" => true,
        "digest" => entry.id.id.contains(':'),
        _ => false,
    };
    if !is_public {
        entry.id.id = "".into();
    }
    entry.to_string()
}

/// A decoded write.
pub(super) enum WriteRequest<'a> {
    Single(Single<'a>),
    Multi {
        parts: Vec<Single<'a>>,
        /// Recorded separately, because `parts` does not preserve it.
        stats: WantedStats,
    },
}

/// One operation. Every create is represented as a TTL create, whether or not it has a TTL.
pub(super) enum Single<'a> {
    Create(OpCode, CreateTtlRequest<'a>),
    Delete(VersionRequest<'a>),
    SetData(SetDataRequest<'a>),
    SetAcl(SetAclRequest<'a>),
    Check(VersionRequest<'a>),
    Reconfig(ReconfigRequest<'a>),
}

impl<'a> WriteRequest<'a> {
    fn decode(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let single = match op {
            OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => {
                Single::Create(op, without_ttl(reader.read()?))
            }
            OpCode::CreateTtl => Single::Create(op, reader.read()?),
            OpCode::Delete => Single::Delete(reader.read()?),
            OpCode::SetData => Single::SetData(reader.read()?),
            OpCode::SetAcl => Single::SetAcl(reader.read()?),
            OpCode::Reconfig => Single::Reconfig(reader.read()?),
            OpCode::Multi => {
                let MultiRequest { ops } = reader.read()?;
                let stats = WantedStats::of_parts(&ops);
                let parts = ops.into_iter().map(Single::try_from);
                let parts = parts.collect::<Result<_, _>>()?;
                return Ok(WriteRequest::Multi { parts, stats });
            }
            _ => {
                return Err(DecodeError::Unknown {
                    what: "write",
                    value: op.number(),
                });
            }
        };
        Ok(WriteRequest::Single(single))
    }
}

impl Single<'_> {
    /// Returns the opcode and the path.
    pub(super) fn subject(&self) -> (OpCode, &str) {
        match self {
            Single::Create(op, request) => (*op, request.path),
            Single::Delete(request) => (OpCode::Delete, request.path),
            Single::SetData(request) => (OpCode::SetData, request.path),
            Single::SetAcl(request) => (OpCode::SetAcl, request.path),
            Single::Check(request) => (OpCode::Check, request.path),
            Single::Reconfig(_) => (OpCode::Reconfig, tree::CONFIG_PATH),
        }
    }
}

/// A multi must not contain reads, or a TTL mode with an opcode that has no TTL. Otherwise the
/// flags, not the opcode, determine the kind of znode.
impl<'a> TryFrom<MultiOp<'a>> for Single<'a> {
    type Error = DecodeError;

    fn try_from(part: MultiOp<'a>) -> Result<Self, DecodeError> {
        let op = part.op();
        Ok(match part {
            MultiOp::Create(r) | MultiOp::Create2(r) | MultiOp::CreateContainer(r) => {
                match CreateMode::try_from(r.flags)? {
                    CreateMode::Container => {
                        Single::Create(OpCode::CreateContainer, without_ttl(r))
                    }
                    mode if mode.is_ttl() => {
                        return Err(DecodeError::Unknown {
                            what: "create mode without a time to live",
                            value: r.flags,
                        });
                    }
                    _ => Single::Create(op, without_ttl(r)),
                }
            }
            MultiOp::CreateTtl(r) => match CreateMode::try_from(r.flags) {
                Ok(mode) if mode.is_ttl() => Single::Create(op, r),
                Ok(CreateMode::Container) => Single::Create(OpCode::CreateContainer, r),
                _ => Single::Create(OpCode::Create, r),
            },
            MultiOp::Delete(r) => Single::Delete(r),
            MultiOp::SetData(r) => Single::SetData(r),
            MultiOp::Check(r) => Single::Check(r),
            MultiOp::GetData(_) | MultiOp::GetChildren(_) => {
                return Err(DecodeError::Unknown {
                    what: "multi operation",
                    value: op.number(),
                });
            }
        })
    }
}

fn without_ttl(request: CreateRequest<'_>) -> CreateTtlRequest<'_> {
    let CreateRequest {
        path,
        data,
        acl,
        flags,
    } = request;
    CreateTtlRequest {
        path,
        data,
        acl,
        flags,
        ttl: -1,
    }
}
