//! Client operations, their results, and a minimal reference model of the tree.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    Acl, CreateMode, CreateRequest, CreateResponse, ErrorCode, GetChildrenResponse,
    GetDataResponse, OpCode, PathRecord, Perms, ReconfigRequest, SessionId, SetDataRequest, Txn,
    VersionRequest, WatchedRequest, path,
};
use quorate_server::tree::Tree;

/// A client operation. The data of each write is a unique number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Opens the session.
    Open,
    /// Ends the session.
    Close,
    /// Creates a znode.
    Create {
        /// The path.
        path: String,
        /// The data.
        data: u64,
        /// The create mode.
        mode: CreateMode,
    },
    /// Replaces the data of a znode.
    Set {
        /// The path.
        path: String,
        /// The new data.
        data: u64,
        /// The expected version, or -1.
        version: i32,
    },
    /// Deletes a znode.
    Delete {
        /// The path.
        path: String,
        /// The expected version, or -1.
        version: i32,
    },
    /// Changes the members of the ensemble.
    Reconfig {
        /// Members to add or change.
        joining: Option<String>,
        /// Members to remove.
        leaving: Option<String>,
        /// The complete new membership, for a non-incremental reconfig.
        members: Option<String>,
    },
    /// Reads a znode.
    Get {
        /// The path.
        path: String,
        /// Whether to set a watch.
        watch: bool,
    },
    /// Reads the names of a znode's children.
    Children {
        /// The path.
        path: String,
    },
    /// Waits until all previously committed writes are readable.
    Sync,
}

impl Op {
    /// Returns whether the leader assigns it a zxid.
    pub fn is_write(&self) -> bool {
        !matches!(self, Op::Get { .. } | Op::Children { .. } | Op::Sync)
    }

    /// Returns its opcode.
    pub fn code(&self) -> OpCode {
        match self {
            Op::Open => OpCode::CreateSession,
            Op::Close => OpCode::CloseSession,
            Op::Create { .. } => OpCode::Create,
            Op::Set { .. } => OpCode::SetData,
            Op::Delete { .. } => OpCode::Delete,
            Op::Reconfig { .. } => OpCode::Reconfig,
            Op::Get { .. } => OpCode::GetData,
            Op::Children { .. } => OpCode::GetChildren,
            Op::Sync => OpCode::Sync,
        }
    }

    /// Returns whether this operation can become `txn`, on some tree.
    pub fn can_become(&self, txn: &Txn<'_>) -> bool {
        let is_same =
            |data: &u64, logged: Option<&[u8]>| logged == Some(data.to_string().as_bytes());
        match (self, txn) {
            (Op::Create { data, .. }, Txn::Create(txn)) => is_same(data, txn.data),
            (Op::Set { data, .. }, Txn::SetData(txn)) => is_same(data, txn.data),
            (Op::Delete { path, .. }, Txn::Delete(txn)) => path == txn.path,
            (_, Txn::Error(_)) => self.is_write(),
            _ => self.code() == txn.op(),
        }
    }

    /// The body of the request that a learner forwards.
    pub fn body(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Op::Create { path, data, mode } => CreateRequest {
                path,
                data: Some(data.to_string().as_bytes()),
                acl: Some(vec![Acl::world(Perms::ALL)]),
                flags: *mode as i32,
            }
            .encode(&mut out),
            Op::Set {
                path,
                data,
                version,
            } => SetDataRequest {
                path,
                data: Some(data.to_string().as_bytes()),
                version: *version,
            }
            .encode(&mut out),
            Op::Delete { path, version } => VersionRequest {
                path,
                version: *version,
            }
            .encode(&mut out),
            Op::Reconfig {
                joining,
                leaving,
                members,
            } => ReconfigRequest {
                joining: joining.as_deref(),
                leaving: leaving.as_deref(),
                new_members: members.as_deref(),
                config_id: -1,
            }
            .encode(&mut out),
            Op::Get { path, watch } => WatchedRequest {
                path,
                watch: *watch,
            }
            .encode(&mut out),
            Op::Children { path } => WatchedRequest { path, watch: false }.encode(&mut out),
            Op::Sync => PathRecord { path: "/" }.encode(&mut out),
            Op::Open | Op::Close => {}
        }
        out.into()
    }

    /// Decodes the body of a reply to this operation.
    pub fn understand(&self, err: ErrorCode, body: &[u8]) -> Answer {
        const READABLE: &str = "an answer that can be read";
        match self {
            Op::Get { .. } if err == ErrorCode::NO_NODE => Answer::Node(None),
            Op::Children { .. } if err == ErrorCode::NO_NODE => Answer::Names(None),
            _ if err != ErrorCode::OK => Answer::Failed(err),
            Op::Create { .. } => {
                let created = CreateResponse::from_slice(body).expect(READABLE);
                Answer::Created(created.path.to_owned())
            }
            Op::Get { .. } => {
                let node = GetDataResponse::from_slice(body).expect(READABLE);
                let data = String::from_utf8_lossy(node.data.unwrap_or_default());
                Answer::Node(Some((data.parse().unwrap_or_default(), node.stat.version)))
            }
            Op::Children { .. } => {
                let response = GetChildrenResponse::from_slice(body).expect(READABLE);
                let mut names: Vec<_> = response.children.into_iter().map(str::to_owned).collect();
                names.sort_unstable();
                Answer::Names(Some(names))
            }
            _ => Answer::Done,
        }
    }
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Success.
    Done,
    /// The znode at this path was created.
    Created(String),
    /// The operation was rejected.
    Failed(ErrorCode),
    /// Data and version of the znode, if there is one.
    Node(Option<(u64, i32)>),
    /// The names of the children in order, if there is such a znode.
    Names(Option<Vec<String>>),
}

impl Answer {
    /// Returns the result of reading a znode from a tree.
    pub fn node(tree: &Tree, path: &str) -> Self {
        Answer::Node(tree.get(path).map(|node| {
            let data = String::from_utf8_lossy(node.data().unwrap_or_default());
            (data.parse().unwrap_or_default(), node.stat().version)
        }))
    }
}

#[derive(Debug, Clone, Default)]
struct Znode {
    data: u64,
    version: i32,
    /// The number of children ever created.
    births: i32,
    owner: Option<SessionId>,
}

/// The tree as clients see it.
#[derive(Debug, Clone)]
pub struct Model {
    znodes: BTreeMap<String, Znode>,
    sessions: BTreeSet<SessionId>,
}

impl Default for Model {
    fn default() -> Self {
        let paths = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];
        Model {
            znodes: paths.map(|path| (path.to_owned(), Znode::default())).into(),
            sessions: BTreeSet::new(),
        }
    }
}

impl Model {
    /// Applies an operation of a session.
    pub fn apply(&mut self, session: SessionId, op: &Op) -> Answer {
        self.outcome(session, op).unwrap_or_else(Answer::Failed)
    }

    /// Returns the data and the version of a znode.
    pub fn node(&self, path: &str) -> Option<(u64, i32)> {
        let znode = self.znodes.get(path)?;
        Some((znode.data, znode.version))
    }

    fn outcome(&mut self, session: SessionId, op: &Op) -> Result<Answer, ErrorCode> {
        match op {
            Op::Open => {
                self.sessions.insert(session);
            }
            Op::Close => {
                self.sessions.remove(&session);
                self.znodes.retain(|_, znode| znode.owner != Some(session));
            }
            Op::Create { path, data, mode } => return self.create(session, path, *data, *mode),
            Op::Set {
                path,
                data,
                version,
            } => {
                self.check_session(session)?;
                let znode = self.znodes.get_mut(path).ok_or(ErrorCode::NO_NODE)?;
                check_version(znode, *version)?;
                znode.version += 1;
                znode.data = *data;
            }
            Op::Delete { path, version } => {
                self.check_session(session)?;
                let znode = self.znodes.get(path).ok_or(ErrorCode::NO_NODE)?;
                check_version(znode, *version)?;
                if self.names(path).next().is_some() {
                    return Err(ErrorCode::NOT_EMPTY);
                }
                self.znodes.remove(path);
            }
            Op::Get { path, .. } => return Ok(Answer::Node(self.node(path))),
            Op::Children { path } => {
                let exists = self.znodes.contains_key(path);
                return Ok(Answer::Names(exists.then(|| self.names(path).collect())));
            }
            // The result depends on which members are up.
            Op::Sync | Op::Reconfig { .. } => {}
        }
        Ok(Answer::Done)
    }

    fn create(
        &mut self,
        session: SessionId,
        path: &str,
        data: u64,
        mode: CreateMode,
    ) -> Result<Answer, ErrorCode> {
        self.check_session(session)?;
        let parent = path::parent(path).ok_or(ErrorCode::BAD_ARGUMENTS)?;
        let parent = self.znodes.get_mut(parent).ok_or(ErrorCode::NO_NODE)?;
        let (births, orphan) = (parent.births, parent.owner.is_some());
        let path = if mode.is_sequential() {
            format!("{path}{births:010}")
        } else {
            path.to_owned()
        };
        if self.znodes.contains_key(&path) {
            return Err(ErrorCode::NODE_EXISTS);
        }
        if orphan {
            return Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS);
        }
        let znode = Znode {
            data,
            owner: mode.is_ephemeral().then_some(session),
            ..Znode::default()
        };
        if let Some(parent) = path::parent(&path).and_then(|path| self.znodes.get_mut(path)) {
            parent.births += 1;
        }
        self.znodes.insert(path.clone(), znode);
        Ok(Answer::Created(path))
    }

    fn check_session(&self, session: SessionId) -> Result<(), ErrorCode> {
        if self.sessions.contains(&session) {
            Ok(())
        } else {
            Err(ErrorCode::SESSION_EXPIRED)
        }
    }

    fn names(&self, parent: &str) -> impl Iterator<Item = String> {
        let below = self.znodes.keys();
        below
            .filter(move |path| path.len() > 1 && path::parent(path) == Some(parent))
            .map(|path| path::name(path).to_owned())
    }
}

fn check_version(znode: &Znode, expected: i32) -> Result<(), ErrorCode> {
    if expected == -1 || expected == znode.version {
        Ok(())
    } else {
        Err(ErrorCode::BAD_VERSION)
    }
}

/// Returns the sorted contents of a tree.
pub fn dump(tree: &Tree) -> Vec<String> {
    let mut left = vec!["/".to_owned()];
    let mut lines: Vec<String> = Vec::new();
    while let Some(node) = left.pop().and_then(|path| tree.get(&path)) {
        let (path, stat) = (node.path(), node.persisted());
        let (data, acl) = (node.data(), tree.acl(node));
        lines.push(format!("{path} {data:?} {stat:?} {acl:?}"));
        left.extend(tree.children(node).map(|child| child.path().to_owned()));
    }
    lines.extend(tree.sessions().map(|session| format!("{session:x?}")));
    lines.sort_unstable();
    lines
}
