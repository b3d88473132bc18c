//! The settings that decide which writes are allowed, and the checks that any server can make.

use quorate_proto::{CreateMode, CreateTtlRequest, ErrorCode, Id, OpCode, Perms, SessionId};

use super::acl;
use super::paths::parent_of;
use super::request::{ClientWrite, Single, WriteRequest};
use crate::tree::{MAX_TTL, Owner, Tree};

/// The settings that decide which writes are allowed.
#[derive(Debug, Clone)]
pub struct Rules {
    /// Skips permission checks.
    pub skip_acl: bool,
    /// Allows TTL nodes.
    pub ttl_nodes: bool,
    /// Rejects writes that exceed a hard quota.
    pub enforce_quota: bool,
    /// Adds the digest of the tree to every transaction.
    pub digest: bool,
    /// Lists a session's ephemeral znodes in its closeSession transaction.
    pub list_ephemerals: bool,
    /// Allows dynamic reconfiguration.
    pub reconfig: bool,
    /// The enabled authentication schemes, which ACL entries may use.
    pub schemes: Vec<&'static str>,
    /// The maximum transaction size in bytes that all members of the ensemble accept.
    pub longest_txn: usize,
    /// Rejects writes that add data while the tree's memory usage exceeds this many bytes.
    pub memory_limit: Option<u64>,
}

impl Rules {
    /// Validates a client's write as far as possible without the tree. A write that passes is safe
    /// to forward: every leader can decode it and interprets it as the client does.
    ///
    /// # Errors
    ///
    /// Returns the error code to send to the client.
    pub fn check(&self, op: OpCode, body: &[u8]) -> Result<(), ErrorCode> {
        self.check_write(&ClientWrite::decode(op, body))
    }

    /// Like [`check`](Self::check), for a decoded write.
    pub(crate) fn check_write(&self, write: &ClientWrite<'_>) -> Result<(), ErrorCode> {
        match &write.request {
            Ok(WriteRequest::Single(Single::Create(op, request))) => {
                self.owner(*op, request, SessionId(0)).map(|_| ())
            }
            Ok(_) => Ok(()),
            Err(_) => Err(ErrorCode::MARSHALLING_ERROR),
        }
    }

    /// Checks the ACL and the permission of a single write against committed state only
    /// (`enableEagerACLCheck`). Every other error is left to the leader.
    pub(crate) fn check_acl(
        &self,
        tree: &Tree,
        write: &ClientWrite<'_>,
        ids: &[Id<'static>],
    ) -> Result<(), ErrorCode> {
        let Ok(WriteRequest::Single(single)) = &write.request else {
            return Ok(());
        };
        let (path, wanted, new_acl) = match single {
            Single::Create(_, create) => (parent_of(create.path), Perms::CREATE, Some(&create.acl)),
            Single::Delete(delete) => (parent_of(delete.path), Perms::DELETE, None),
            Single::SetData(set) => (Ok(set.path), Perms::WRITE, None),
            Single::SetAcl(set) => (Ok(set.path), Perms::ADMIN, Some(&set.acl)),
            Single::Check(_) | Single::Reconfig(_) => return Ok(()),
        };
        let Ok(path) = path else {
            return Ok(());
        };
        if let Some(new_acl) = new_acl {
            acl::resolve(new_acl.as_deref(), ids, &self.schemes)?;
        }
        let node = tree.get(path).filter(|_| !self.skip_acl);
        let is_permitted = node.is_none_or(|node| tree.acl(node).permits(wanted, ids));
        is_permitted.ok_or(ErrorCode::NO_AUTH)
    }

    /// Returns the owner of a new znode. The opcode and the flags must agree on whether it has a
    /// TTL.
    pub(super) fn owner(
        &self,
        op: OpCode,
        request: &CreateTtlRequest<'_>,
        session: SessionId,
    ) -> Result<Owner, ErrorCode> {
        let mode = CreateMode::try_from(request.flags).map_err(|_| ErrorCode::BAD_ARGUMENTS)?;
        if mode.is_ttl() && !self.ttl_nodes {
            return Err(ErrorCode::UNIMPLEMENTED);
        }
        if mode.is_ttl() != (op == OpCode::CreateTtl) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        match op {
            OpCode::CreateTtl if (1..=MAX_TTL).contains(&request.ttl) => {
                Ok(Owner::Ttl(request.ttl))
            }
            OpCode::CreateTtl => Err(ErrorCode::BAD_ARGUMENTS),
            OpCode::CreateContainer => Ok(Owner::Container),
            _ if mode.is_ephemeral() => Ok(Owner::Session(session)),
            _ => Ok(Owner::Persistent),
        }
    }
}
