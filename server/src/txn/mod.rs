//! Turns writes into transactions: each request is checked against the tree and the pending
//! changes, numbered, and encoded once, in the form in which it is logged.
//!
//! Everything that could refuse a write refuses it here, so that a transaction with a zxid always
//! applies (spec: client protocol, section 5; server semantics, section 1).

mod acl;
mod pending;
mod quota_refusals;
mod request;

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, CheckTxn, CreateContainerTxn, CreateMode, CreateSessionTxn, CreateTtlRequest,
    CreateTtlTxn, CreateTxn, DeleteTxn, ErrorCode, Id, OpCode, Perms, ReconfigRequest, SessionId,
    SetAclRequest, SetAclTxn, SetDataRequest, SetDataTxn, Txn, TxnDigest, TxnHeader,
    VersionRequest, Zxid, path,
};

use crate::membership::{Membership, Roster};
use crate::storage::log::encode_record;
use crate::tree::{self, DIGEST_VERSION, Limit, MAX_TTL, Owner, Tree, data_length};
use pending::{PendingChanges, PendingNode};
pub(crate) use quota_refusals::QuotaRefusals;
pub(crate) use request::ClientWrite;
pub use request::{
    Asked, Operation, WantedStats, body_without_stats, is_newer_than_3_4, is_write,
    makes_ephemerals, without_stat,
};
use request::{Single, WriteRequest};

/// Bytes of a closeSession transaction without the paths: header, their number, digest.
const CLOSE_SESSION_OVERHEAD_BYTES: usize = 64;

/// The settings that decide which writes are allowed.
#[derive(Debug, Clone)]
pub struct Rules {
    /// Does not check permissions.
    pub skip_acl: bool,
    /// Allows TTL nodes.
    pub ttl_nodes: bool,
    /// Refuses writes that exceed a hard quota.
    pub enforce_quota: bool,
    /// Adds the digest of the tree to every transaction.
    pub digest: bool,
    /// Lists the ephemerals of a session in the transaction that closes it.
    pub list_ephemerals: bool,
    /// Allows changes of the ensemble's members.
    pub reconfig: bool,
    /// The schemes by which clients can prove identities, and which ACL entries may name.
    pub schemes: Vec<&'static str>,
    /// Bytes of the longest transaction that all members of the ensemble take.
    pub longest_txn: usize,
    /// Refuses writes that add data while the tree takes more memory, in bytes.
    pub memory_limit: Option<u64>,
}

impl Rules {
    /// Checks a client's write as far as that is possible without the tree. If it passes, it may be
    /// forwarded: every leader can decode it, and understands it as the client does.
    ///
    /// # Errors
    /// The error to answer.
    pub fn check(&self, op: OpCode, body: &[u8]) -> Result<(), ErrorCode> {
        self.check_write(&ClientWrite::decode(op, body))
    }

    /// The same for a write that is decoded already.
    pub(crate) fn check_write(&self, write: &ClientWrite<'_>) -> Result<(), ErrorCode> {
        match &write.request {
            Ok(WriteRequest::Single(Single::Create(op, request))) => {
                self.owner(*op, request, SessionId(0)).map(|_| ())
            }
            Ok(_) => Ok(()),
            Err(_) => Err(ErrorCode::MARSHALLING_ERROR),
        }
    }

    /// Returns what will delete a new znode. Opcode and flags must agree if there is a time to
    /// live.
    fn owner(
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

/// Who requests a write, and when.
#[derive(Debug, Clone, Copy)]
pub struct Requester<'a> {
    /// The session; 0 for the server itself.
    pub session: SessionId,
    /// The request's xid.
    pub cxid: i32,
    /// The identities that the connection had when the request arrived.
    pub ids: &'a [Id<'static>],
    /// The wall clock, in milliseconds since 1970.
    pub time: i64,
    /// It is a local session, known only to its server.
    pub local: bool,
}

/// A write of the server itself.
#[derive(Debug, Clone, Copy)]
pub enum ServerWrite<'a> {
    /// Opens a session with this timeout in milliseconds.
    CreateSession(i32),
    /// Ends a session, for its client or because it expired.
    CloseSession,
    /// Reaps a container or an expired TTL node.
    DeleteContainer(&'a str),
}

impl ServerWrite<'_> {
    /// Returns the operation that it is.
    pub fn op(&self) -> OpCode {
        match self {
            ServerWrite::CreateSession(_) => OpCode::CreateSession,
            ServerWrite::CloseSession => OpCode::CloseSession,
            ServerWrite::DeleteContainer(_) => OpCode::DeleteContainer,
        }
    }
}

/// A transaction that is being made.
#[derive(Clone, Copy)]
struct NewTxn<'a> {
    zxid: Zxid,
    requester: Requester<'a>,
    /// What the request is checked against, besides the pending changes.
    tree: &'a Tree,
}

/// Checks and numbers writes.
#[derive(Debug)]
pub struct Preparer {
    rules: Rules,
    pending: PendingChanges,
    last_zxid: Zxid,
    /// Sessions whose end is pending, with the zxid.
    closing: HashMap<SessionId, Zxid>,
    /// Sessions whose creation is pending, with the zxid.
    opening: HashMap<SessionId, Zxid>,
    /// The ensemble, if there is one.
    roster: Option<Arc<Roster>>,
    /// The version of the last change of its members.
    reconfig: Option<Zxid>,
    /// The tree took too much memory when that was last looked at.
    is_full: bool,
    quota_refusals: Arc<QuotaRefusals>,
}

impl Preparer {
    /// Creates a preparer that continues after the last transaction of `tree`.
    pub fn new(tree: &Tree, rules: Rules) -> Self {
        Preparer::after(tree.last_zxid(), tree, rules)
    }

    /// Creates a preparer that checks against `tree`, and numbers from the zxid after `zxid`.
    pub fn after(zxid: Zxid, tree: &Tree, rules: Rules) -> Self {
        Preparer {
            rules,
            pending: PendingChanges::new(tree.digest().digest),
            last_zxid: zxid,
            closing: HashMap::new(),
            opening: HashMap::new(),
            roster: None,
            reconfig: None,
            is_full: false,
            quota_refusals: Arc::default(),
        }
    }

    /// Allows changes of the members of an ensemble.
    pub(crate) fn of(mut self, roster: Arc<Roster>) -> Self {
        self.roster = Some(roster);
        self
    }

    /// Counts there what quotas refuse.
    pub(crate) fn counting(mut self, quota_refusals: Arc<QuotaRefusals>) -> Self {
        self.quota_refusals = quota_refusals;
        self
    }

    /// Returns the zxid given out last.
    pub fn last_zxid(&self) -> Zxid {
        self.last_zxid
    }

    /// Forgets the changes up to `zxid`, which the tree shows by now.
    pub fn applied(&mut self, zxid: Zxid) {
        debug_assert!(zxid <= self.last_zxid, "{zxid} was not numbered here");
        self.pending.applied(zxid);
        self.opening.retain(|_, opened| *opened > zxid);
        self.closing.retain(|_, closed| *closed > zxid);
    }

    /// Turns a client's request into a transaction, appends its log record to `out`, and returns
    /// its zxid. A refused request becomes an error transaction. Returns `None` if the bytes are
    /// not a request: that is answered without a transaction.
    pub fn prepare(
        &mut self,
        tree: &Tree,
        requester: Requester<'_>,
        op: OpCode,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> Option<Zxid> {
        self.prepare_write(tree, requester, &ClientWrite::decode(op, body), out)
    }

    /// The same for a request that is decoded already.
    pub(crate) fn prepare_write(
        &mut self,
        tree: &Tree,
        requester: Requester<'_>,
        write: &ClientWrite<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Zxid> {
        let (op, begin) = (write.op(), out.len());
        let Ok(request) = &write.request else {
            // Apache's server numbers a multi before it decodes it.
            let is_numbered = op == OpCode::Multi;
            return is_numbered.then(|| self.refuse(requester, ErrorCode::MARSHALLING_ERROR, out));
        };
        Some(self.record(requester, op, out, |this, zxid, out| {
            let txn = NewTxn {
                zxid,
                requester,
                tree,
            };
            match request {
                WriteRequest::Single(request) => this.single(txn, request, out),
                WriteRequest::Multi { parts, .. } => this.multi(txn, parts, begin, out),
            }
        }))
    }

    /// Makes an error transaction for a request that is refused without being checked.
    pub fn refuse(&mut self, requester: Requester<'_>, err: ErrorCode, out: &mut Vec<u8>) -> Zxid {
        self.record(requester, OpCode::Error, out, |_, _, _| Err(err))
    }

    /// Turns a write of the server itself into a transaction, like [`Preparer::prepare`].
    pub fn prepare_internal(
        &mut self,
        tree: &Tree,
        requester: Requester<'_>,
        write: ServerWrite<'_>,
        out: &mut Vec<u8>,
    ) -> Zxid {
        self.record(requester, write.op(), out, |this, zxid, out| {
            let txn = NewTxn {
                zxid,
                requester,
                tree,
            };
            match write {
                ServerWrite::CreateSession(timeout) => {
                    this.opening.insert(requester.session, zxid);
                    CreateSessionTxn { timeout }.encode(out);
                }
                ServerWrite::CloseSession => this.close_session(txn, out),
                ServerWrite::DeleteContainer(path) => {
                    this.delete_container(txn, path)?;
                    DeleteTxn { path }.encode(out);
                }
            }
            Ok(())
        })
    }

    /// Numbers a transaction and appends its record; `body` appends the body, or refuses. One that
    /// is too long is refused, too: followers that cannot take it would leave their leader, and
    /// elect it again, because nobody else has it.
    fn record(
        &mut self,
        requester: Requester<'_>,
        op: OpCode,
        out: &mut Vec<u8>,
        body: impl FnOnce(&mut Self, Zxid, &mut Vec<u8>) -> Result<(), ErrorCode>,
    ) -> Zxid {
        self.last_zxid.0 += 1;
        let zxid = self.last_zxid;
        let mut header = TxnHeader {
            session_id: requester.session,
            cxid: requester.cxid,
            zxid,
            time: requester.time,
            op: op.number(),
        };
        let (savepoint, reconfig) = (self.pending.savepoint(), self.reconfig);
        encode_record(out, |out| {
            let start = out.len();
            header.encode(out);
            let made = body(self, zxid, out).and_then(|()| {
                self.encode_digest(out);
                self.check_length(out.len() - start)
            });
            if let Err(err) = made {
                self.pending.roll_back(savepoint);
                self.reconfig = reconfig;
                out.truncate(start);
                header.op = OpCode::Error.number();
                header.encode(out);
                err.encode(out);
            }
        });
        zxid
    }

    /// Refuses a transaction that is too long. Only the identities that entries of the scheme
    /// `auth` stand for can make it so much longer than its request.
    fn check_length(&self, length: usize) -> Result<(), ErrorCode> {
        let longest = self.rules.longest_txn;
        if length <= longest {
            return Ok(());
        }
        tracing::warn!(
            length,
            longest,
            "refused a write whose transaction the members of an ensemble do not take \
             (jute.maxbuffer, jute.maxbuffer.extrasize)"
        );
        Err(ErrorCode::BAD_ARGUMENTS)
    }

    fn encode_digest(&self, out: &mut Vec<u8>) {
        if self.rules.digest {
            TxnDigest {
                version: DIGEST_VERSION,
                digest: self.pending.digest(),
            }
            .encode(out);
        }
    }

    /// Prepares all operations or none. The record of a failed multi has the operations before the
    /// one that failed, and the error. It starts at `begin` in `out`.
    fn multi(
        &mut self,
        txn: NewTxn<'_>,
        parts: &[Single<'_>],
        begin: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorCode> {
        let savepoint = self.pending.savepoint();
        let mut failed = false;
        i32::try_from(parts.len()).unwrap_or(i32::MAX).encode(out);
        for part in parts {
            let start = out.len();
            // A short operation may stand for one that fills the memory.
            self.check_length(start - begin)?;
            without_stat(part.subject().0).encode(out);
            let outcome = if failed {
                Err(ErrorCode::RUNTIME_INCONSISTENCY)
            } else {
                quorate_proto::frame::write(out, |out| self.single(txn, part, out))
            };
            if let Err(err) = outcome {
                failed = true;
                out.truncate(start);
                OpCode::Error.encode(out);
                quorate_proto::frame::write(out, |out| err.encode(out));
            }
        }
        if failed {
            self.pending.roll_back(savepoint);
        }
        Ok(())
    }

    /// Checks one operation, records its changes, and appends the body of its transaction.
    fn single(
        &mut self,
        txn: NewTxn<'_>,
        request: &Single<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorCode> {
        // These two have other errors that come first, and check the session themselves.
        if !matches!(request, Single::Create(..) | Single::Reconfig(_)) {
            self.check_session(txn)?;
        }
        match request {
            Single::Create(op, request) => self.create(txn, *op, request, out)?,
            Single::Delete(request) => {
                self.delete(txn, request)?;
                DeleteTxn { path: request.path }.encode(out);
            }
            Single::SetData(request) => self.set_data(txn, request)?.encode(out),
            Single::SetAcl(request) => self.set_acl(txn, request)?.encode(out),
            Single::Check(request) => self.check(txn, request)?.encode(out),
            Single::Reconfig(request) => self.reconfigure(txn, request, out)?,
        }
        Ok(())
    }

    /// Prepares a reconfiguration: the new configuration becomes the data of a znode, and the
    /// servers do the rest.
    fn reconfigure(
        &mut self,
        txn: NewTxn<'_>,
        request: &ReconfigRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorCode> {
        if !self.rules.reconfig {
            return Err(ErrorCode::RECONFIG_DISABLED);
        }
        self.check_session(txn)?;
        // A server that stands alone has no members to change.
        let roster = self.roster.as_ref().ok_or(ErrorCode::UNIMPLEMENTED)?;
        let members = roster.change(request, self.reconfig)?;
        // Last, as with Apache's server: clients tell their mistakes apart by it.
        let view = self.permitted(txn, tree::CONFIG_PATH, Perms::WRITE)?;
        let config = Membership {
            version: txn.zxid,
            members,
        };
        let config = config.to_string();
        let set_data = SetDataTxn {
            path: tree::CONFIG_PATH,
            data: Some(config.as_bytes()),
            version: -1,
        };
        self.note_data(txn, view, &set_data);
        set_data.encode(out);
        self.reconfig = Some(txn.zxid);
        Ok(())
    }

    fn check_session(&self, txn: NewTxn<'_>) -> Result<(), ErrorCode> {
        let Requester { session, local, .. } = txn.requester;
        let known =
            txn.tree.session_timeout(session).is_some() || self.opening.contains_key(&session);
        if (known || local) && !self.closing.contains_key(&session) {
            Ok(())
        } else {
            Err(ErrorCode::SESSION_EXPIRED)
        }
    }

    /// Returns the znode at `path` as it will be, if the requester may do this with it.
    fn permitted(
        &self,
        txn: NewTxn<'_>,
        path: &str,
        wanted: Perms,
    ) -> Result<PendingNode, ErrorCode> {
        let view = self.pending.view(txn.tree, path)?;
        if self.rules.skip_acl || view.acl.permits(txn.tree, wanted, txn.requester.ids) {
            Ok(view)
        } else {
            Err(ErrorCode::NO_AUTH)
        }
    }

    fn create(
        &mut self,
        mut txn: NewTxn<'_>,
        op: OpCode,
        request: &CreateTtlRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorCode> {
        let owner = self.rules.owner(op, request, txn.requester.session)?;
        txn.requester.local &= !matches!(owner, Owner::Session(_));
        self.check_session(txn)?;
        let parent_path = parent_of(request.path)?;
        let ids = txn.requester.ids;
        let acl = acl::resolve(request.acl.as_deref(), ids, &self.rules.schemes)?;
        let parent = self.permitted(txn, parent_path, Perms::CREATE)?;
        let numbered;
        let path = if CreateMode::try_from(request.flags).is_ok_and(CreateMode::is_sequential) {
            numbered = sequential_path(request.path, parent.stat.cversion);
            &numbered
        } else {
            request.path
        };
        valid_path(path)?;
        if tree::limits_nothing(path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        if self.pending.view(txn.tree, path).is_ok() {
            return Err(ErrorCode::NODE_EXISTS);
        }
        if matches!(parent.owner(), Owner::Session(_)) {
            return Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS);
        }
        self.check_quota(txn.tree, path, 1, data_length(request.data))?;
        self.check_memory(txn.tree)?;
        let parent_cversion = parent.stat.cversion.wrapping_add(1);
        self.pending
            .change(txn.zxid, parent_path, parent, |parent| {
                parent.children += 1;
                parent.stat.cversion = parent_cversion;
                parent.stat.pzxid = txn.zxid;
            });
        let stat = tree::stat_at_birth(txn.zxid, txn.requester.time, owner);
        let created = PendingNode::new(path, request.data, stat, &acl);
        self.pending.add(txn.zxid, path, created);
        creation(path, request.data, acl.into_owned(), owner, parent_cversion).encode(out);
        Ok(())
    }

    fn delete(&mut self, txn: NewTxn<'_>, request: &VersionRequest<'_>) -> Result<(), ErrorCode> {
        let parent_path = parent_of(request.path)?;
        if tree::is_built_in(request.path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        let parent = self.permitted(txn, parent_path, Perms::DELETE)?;
        let view = self.pending.view(txn.tree, request.path)?;
        next_version(view.stat.version, request.version)?;
        if view.children > 0 {
            return Err(ErrorCode::NOT_EMPTY);
        }
        self.note_delete(txn.zxid, (parent_path, parent), (request.path, &view));
        Ok(())
    }

    fn delete_container(&mut self, txn: NewTxn<'_>, path: &str) -> Result<(), ErrorCode> {
        let parent_path = parent_of(path)?;
        let view = self.pending.view(txn.tree, path)?;
        if view.children > 0 {
            return Err(ErrorCode::NOT_EMPTY);
        }
        if !matches!(view.owner(), Owner::Container | Owner::Ttl(_)) {
            return Err(ErrorCode::BAD_VERSION);
        }
        let parent = self.pending.view(txn.tree, parent_path)?;
        self.note_delete(txn.zxid, (parent_path, parent), (path, &view));
        Ok(())
    }

    fn note_delete(
        &mut self,
        zxid: Zxid,
        (parent_path, parent): (&str, PendingNode),
        (path, view): (&str, &PendingNode),
    ) {
        self.pending.change(zxid, parent_path, parent, |parent| {
            parent.children -= 1;
            parent.stat.pzxid = zxid;
        });
        self.pending.remove(zxid, path, view);
    }

    fn set_data<'a>(
        &mut self,
        txn: NewTxn<'_>,
        request: &SetDataRequest<'a>,
    ) -> Result<SetDataTxn<'a>, ErrorCode> {
        let SetDataRequest { path, data, .. } = *request;
        valid_path(path)?;
        let view = self.permitted(txn, path, Perms::WRITE)?;
        self.check_quota(txn.tree, path, 0, data_length(data) - view.data_length)?;
        if data_length(data) > view.data_length {
            self.check_memory(txn.tree)?;
        }
        let version = next_version(view.stat.version, request.version)?;
        let set_data = SetDataTxn {
            path,
            data,
            version,
        };
        self.note_data(txn, view, &set_data);
        Ok(set_data)
    }

    fn note_data(&mut self, txn: NewTxn<'_>, view: PendingNode, set_data: &SetDataTxn<'_>) {
        let path = set_data.path;
        self.pending.change(txn.zxid, path, view, |node| {
            node.set_data(path, set_data.data);
            node.stat.version = set_data.version;
            node.stat.mzxid = txn.zxid;
            node.stat.mtime = txn.requester.time;
        });
    }

    fn set_acl<'a>(
        &mut self,
        txn: NewTxn<'_>,
        request: &'a SetAclRequest<'a>,
    ) -> Result<SetAclTxn<'a>, ErrorCode> {
        let path = request.path;
        valid_path(path)?;
        let ids = txn.requester.ids;
        let acl = acl::resolve(request.acl.as_deref(), ids, &self.rules.schemes)?.into_owned();
        let view = self.permitted(txn, path, Perms::ADMIN)?;
        let version = next_version(view.stat.aversion, request.version)?;
        self.pending.change(txn.zxid, path, view, |node| {
            node.set_acl(&acl);
            node.stat.aversion = version;
        });
        Ok(SetAclTxn {
            path,
            acl: Some(acl),
            version,
        })
    }

    fn check<'a>(
        &self,
        txn: NewTxn<'_>,
        request: &VersionRequest<'a>,
    ) -> Result<CheckTxn<'a>, ErrorCode> {
        let path = request.path;
        valid_path(path)?;
        let view = self.permitted(txn, path, Perms::READ)?;
        let version = next_version(view.stat.version, request.version)?;
        Ok(CheckTxn { path, version })
    }

    fn close_session(&mut self, txn: NewTxn<'_>, out: &mut Vec<u8>) {
        let NewTxn { zxid, tree, .. } = txn;
        let session = txn.requester.session;
        self.closing.insert(session, zxid);
        let paths = self.pending.ephemerals(tree, session);
        for path in &paths {
            if let Some(parent_path) = path::parent(path)
                && let Ok(parent) = self.pending.view(tree, parent_path)
                && let Ok(view) = self.pending.view(tree, path)
            {
                self.note_delete(zxid, (parent_path, parent), (path, &view));
            }
        }
        if self.rules.list_ephemerals {
            let room = self
                .rules
                .longest_txn
                .saturating_sub(CLOSE_SESSION_OVERHEAD_BYTES);
            Txn::CloseSession(Some(listed(&paths, room))).encode(out);
        }
    }

    /// Refuses to add data to a tree that takes too much memory already.
    fn check_memory(&mut self, tree: &Tree) -> Result<(), ErrorCode> {
        let Some(limit) = self.rules.memory_limit else {
            return Ok(());
        };
        let memory = tree.memory();
        let was_full = std::mem::replace(&mut self.is_full, memory >= limit);
        if !self.is_full {
            return Ok(());
        }
        if !was_full {
            tracing::error!(
                memory,
                limit,
                "refusing writes that add data: the tree takes more memory than memoryLimit allows; \
                 delete znodes, or raise it on all servers"
            );
        }
        Err(ErrorCode::QUOTA_EXCEEDED)
    }

    /// Checks the quota that covers `path`, against committed usage only.
    fn check_quota(
        &self,
        tree: &Tree,
        path: &str,
        count: i64,
        bytes: i64,
    ) -> Result<(), ErrorCode> {
        if !self.rules.enforce_quota {
            return Ok(());
        }
        let Some(target) = tree.quota_covering(path) else {
            return Ok(());
        };
        let Some((limits, usage)) = tree.quota(target) else {
            return Ok(());
        };
        let limits = [
            ("count", limits.count_limit(), usage.count, count),
            ("bytes", limits.bytes_limit(), usage.bytes, bytes),
        ];
        for (what, limit, usage, delta) in limits {
            // Clients can write any usage.
            let usage = usage.saturating_add(delta);
            match limit {
                Some(Limit::Hard(most)) if delta != 0 && usage > most => {
                    self.quota_refusals.count(target);
                    return Err(ErrorCode::QUOTA_EXCEEDED);
                }
                Some(Limit::Soft(most)) if delta != 0 && usage > most => {
                    tracing::warn!(
                        path = target,
                        what,
                        usage,
                        limit = most,
                        "soft quota exceeded"
                    );
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the ephemerals that a closeSession transaction lists: as many as fit into `room` bytes.
///
/// Every server deletes the others as well, because the session owns them. Only a tree from a
/// snapshot may lack them already, while their parents do not show yet that a child has gone: so
/// the first of each parent is listed first.
fn listed(paths: &[Arc<str>], mut room: usize) -> Vec<&str> {
    let size = |path: &str| size_of::<i32>() + path.len();
    let all = || paths.iter().map(|path| &**path);
    if all().map(size).sum::<usize>() <= room {
        return all().collect();
    }
    let mut parents = HashSet::new();
    let (mut listed, mut others): (Vec<_>, Vec<_>) =
        all().partition(|path| parents.insert(path::parent(path)));
    listed.append(&mut others);
    listed.retain(|path| {
        let fits = size(path) <= room;
        room -= if fits { size(path) } else { 0 };
        fits
    });
    listed
}

/// Returns the transaction that creates a znode with this owner.
fn creation<'a>(
    path: &'a str,
    data: Option<&'a [u8]>,
    acl: Vec<Acl<'a>>,
    owner: Owner,
    parent_cversion: i32,
) -> Txn<'a> {
    let acl = Some(acl);
    match owner {
        Owner::Container => Txn::CreateContainer(CreateContainerTxn {
            path,
            data,
            acl,
            parent_cversion,
        }),
        Owner::Ttl(ttl) => Txn::CreateTtl(CreateTtlTxn {
            path,
            data,
            acl,
            parent_cversion,
            ttl,
        }),
        Owner::Persistent | Owner::Session(_) => Txn::Create(CreateTxn {
            path,
            data,
            acl,
            ephemeral: owner != Owner::Persistent,
            parent_cversion,
        }),
    }
}

fn valid_path(path: &str) -> Result<(), ErrorCode> {
    path::validate(path).map_err(|_| ErrorCode::BAD_ARGUMENTS)
}

/// Returns the parent of a path to create or delete; the root is its own.
fn parent_of(path: &str) -> Result<&str, ErrorCode> {
    if path.contains('\0') {
        return Err(ErrorCode::BAD_ARGUMENTS);
    }
    match path.rfind('/') {
        None => Err(ErrorCode::BAD_ARGUMENTS),
        Some(0) => Ok("/"),
        Some(at) => Ok(&path[..at]),
    }
}

/// Returns the path with at least ten digits added, the sign included (spec: client protocol,
/// section 7.4).
fn sequential_path(path: &str, counter: i32) -> String {
    format!("{path}{counter:010}")
}

/// Returns the version after `current`, if `expected` allows the change.
fn next_version(current: i32, expected: i32) -> Result<i32, ErrorCode> {
    if expected == -1 || expected == current {
        Ok(current.wrapping_add(1))
    } else {
        Err(ErrorCode::BAD_VERSION)
    }
}

#[cfg(test)]
mod tests;
