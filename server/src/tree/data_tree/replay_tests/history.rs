//! Generates histories, and computes their states in a model that shares no logic with the tree.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_proto::{
    Acl, CreateTxn, DeleteTxn, Perms, PersistedStat, SessionId, SetAclTxn, SetDataTxn, Txn,
    TxnHeader, Zxid, path,
};

use crate::tree::{Loader, SnapshotVisitor, Tree};

/// Parents precede their children. There are few paths, so that each is used many times.
pub(super) const PATHS: [&str; 6] = ["/a", "/a/b", "/a/b/c", "/a/d", "/e", "/e/f"];
const CONTENTS: [&[u8]; 3] = [b"x", b"yy", b"zzz"];
/// Each ACL has one entry, whose permissions are also its key in a snapshot.
const PERMISSIONS: [i32; 3] = [1, 2, 3];
const MOST_STEPS: usize = 150;

/// A log, and the states that it has produced.
#[derive(Clone)]
pub(super) struct History {
    pub(super) log: Vec<(TxnHeader, Txn<'static>)>,
    /// The initial state, and that after each operation of a transaction.
    pub(super) states: Vec<State>,
    /// For each number of transactions, the index of the state after them.
    pub(super) states_after: Vec<usize>,
    /// Whether a closeSession lists its znodes, as it does since ZooKeeper 3.6.
    pub(super) lists_ephemerals: bool,
    session: SessionId,
}

#[derive(Debug, Clone, Default)]
pub(super) struct State(BTreeMap<&'static str, Znode>);

#[derive(Debug, Clone, Copy)]
struct Znode {
    data: &'static [u8],
    permissions: i32,
    stat: PersistedStat,
}

/// A request, which becomes a transaction if it is valid in the current state.
#[derive(Debug, Clone)]
enum Step {
    Write(Write),
    Multi(Vec<Write>),
    CloseSession,
}

/// Creates a missing znode. Otherwise `kind` chooses between setData, setACL and delete.
#[derive(Debug, Clone, Copy)]
struct Write {
    path: &'static str,
    kind: u8,
    variant: usize,
}

pub(super) fn history() -> impl Strategy<Value = History> {
    let write = || {
        (0..PATHS.len(), 0..7_u8, 0..3_usize).prop_map(|(path, kind, variant)| Write {
            path: PATHS[path],
            kind,
            variant,
        })
    };
    let step = prop_oneof![
        7 => write().prop_map(Step::Write),
        1 => vec(write(), 2..5).prop_map(Step::Multi),
        1 => Just(Step::CloseSession),
    ];
    let foreign_zxids = vec(1..2 * MOST_STEPS as i64, 0..=PATHS.len());
    (foreign_zxids, vec(step, 0..MOST_STEPS), any::<bool>()).prop_map(|(zxids, steps, lists)| {
        let mut history = History {
            log: Vec::new(),
            states: vec![State::restored(&zxids)],
            states_after: vec![0],
            lists_ephemerals: lists,
            session: SessionId(1),
        };
        steps.iter().for_each(|step| history.commit(step));
        history
    })
}

/// Returns a loader that has the table of ACLs.
pub(super) fn loader() -> Loader {
    let mut loader = Loader::new();
    for permissions in PERMISSIONS {
        loader.acl(permissions.into(), Some(&acl(permissions)));
    }
    loader
}

fn acl(permissions: i32) -> Vec<Acl<'static>> {
    vec![Acl::world(Perms(permissions))]
}

impl History {
    /// Returns the last zxid after this many transactions.
    pub(super) fn zxid_after(&self, count: usize) -> Zxid {
        let last = self.log[..count].last();
        last.map_or(Zxid(0), |(header, _)| header.zxid)
    }

    fn commit(&mut self, step: &Step) {
        let zxid = Zxid(self.zxid_after(self.log.len()).0 + 1);
        let mut header = TxnHeader {
            session_id: self.session,
            cxid: 1,
            zxid,
            time: 1000 + zxid.0,
            op: 0,
        };
        let txn = match step {
            Step::Write(write) => self.write(&header, *write),
            Step::Multi(writes) => {
                let parts = writes.iter().filter_map(|it| self.write(&header, *it));
                Some(Txn::Multi(parts.collect()))
            }
            Step::CloseSession => Some(self.close_session(zxid)),
        };
        if let Some(txn) = txn {
            header.op = txn.op().number();
            self.log.push((header, txn));
            self.states_after.push(self.states.len() - 1);
        }
    }

    fn state(&self) -> State {
        self.states.last().unwrap().clone()
    }

    fn write(&mut self, header: &TxnHeader, write: Write) -> Option<Txn<'static>> {
        let mut state = self.state();
        let txn = if state.0.contains_key(write.path) {
            state.change(header, write)
        } else {
            state.create(header, write)
        }?;
        self.states.push(state);
        Some(txn)
    }

    fn close_session(&mut self, zxid: Zxid) -> Txn<'static> {
        let mut state = self.state();
        let is_owned = |znode: &Znode| znode.stat.ephemeral_owner == self.session.0;
        let owned = state.0.iter().filter(|(_, znode)| is_owned(znode));
        let paths: Vec<&str> = owned.map(|(path, _)| *path).collect();
        for path in &paths {
            state.delete(zxid, path);
            self.states.push(state.clone());
        }
        self.session.0 += 1;
        Txn::CloseSession(self.lists_ephemerals.then_some(paths))
    }
}

/// Omits the states, which follow from the first one and the log.
impl std::fmt::Debug for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{:?}", self.states[0])?;
        let mut log = self.log.iter();
        log.try_for_each(|(header, txn)| writeln!(f, "{}: {txn:?}", header.zxid))
    }
}

impl State {
    /// Returns the root, and a znode of another history for each of `zxids`.
    fn restored(zxids: &[i64]) -> Self {
        let znode = |zxid| Znode {
            data: b"old",
            permissions: PERMISSIONS[0],
            stat: new_stat(Zxid(zxid), 7),
        };
        let znodes = PATHS.into_iter().zip(zxids.iter().copied().map(znode));
        State(znodes.chain([("/", znode(0))]).collect())
    }

    pub(super) fn children(&self, parent: &str) -> impl Iterator<Item = &'static str> {
        let paths = self.0.keys().copied();
        paths.filter(move |it| *it != "/" && path::parent(it) == Some(parent))
    }

    /// Adds a znode to a snapshot, if it exists.
    pub(super) fn load(&self, path: &str, loader: &mut Loader) {
        if let Some(znode) = self.0.get(path) {
            let (name, key) = (path.trim_end_matches('/'), znode.permissions.into());
            let loaded = loader.node(name, Some(znode.data), key, znode.stat);
            loaded.unwrap();
        }
    }

    /// Returns this state as it loads from a snapshot named `snapshot.0`.
    pub(super) fn to_tree(&self) -> Tree {
        let mut loader = loader();
        self.0.keys().for_each(|path| self.load(path, &mut loader));
        loader.finish(Zxid(0))
    }

    fn create(&mut self, header: &TxnHeader, write: Write) -> Option<Txn<'static>> {
        let parent = self.0.get_mut(path::parent(write.path)?)?;
        if parent.stat.ephemeral_owner != 0 {
            return None;
        }
        parent.stat.cversion += 1;
        parent.stat.pzxid = header.zxid;
        let (parent_cversion, ephemeral) = (parent.stat.cversion, write.kind < 2);
        let mut znode = Znode {
            data: CONTENTS[write.variant],
            permissions: PERMISSIONS[write.variant],
            stat: new_stat(header.zxid, header.time),
        };
        if ephemeral {
            znode.stat.ephemeral_owner = header.session_id.0;
        }
        self.0.insert(write.path, znode);
        Some(Txn::Create(CreateTxn {
            path: write.path,
            data: Some(znode.data),
            acl: Some(acl(znode.permissions)),
            ephemeral,
            parent_cversion,
        }))
    }

    fn change(&mut self, header: &TxnHeader, write: Write) -> Option<Txn<'static>> {
        let path = write.path;
        let is_leaf = self.children(path).next().is_none();
        let znode = self.0.get_mut(path)?;
        match write.kind {
            0 | 1 => {
                znode.data = CONTENTS[write.variant];
                znode.stat.version += 1;
                (znode.stat.mzxid, znode.stat.mtime) = (header.zxid, header.time);
                Some(Txn::SetData(SetDataTxn {
                    path,
                    data: Some(znode.data),
                    version: znode.stat.version,
                }))
            }
            2 => {
                znode.permissions = PERMISSIONS[write.variant];
                znode.stat.aversion += 1;
                Some(Txn::SetAcl(SetAclTxn {
                    path,
                    acl: Some(acl(znode.permissions)),
                    version: znode.stat.aversion,
                }))
            }
            _ if is_leaf => {
                self.delete(header.zxid, path);
                Some(Txn::Delete(DeleteTxn { path }))
            }
            _ => None,
        }
    }

    fn delete(&mut self, zxid: Zxid, path: &str) {
        self.0.remove(path);
        let parent = self.0.get_mut(path::parent(path).unwrap()).unwrap();
        // Apache ZooKeeper lowers this only in a create.
        parent.stat.pzxid = parent.stat.pzxid.max(zxid);
    }
}

fn new_stat(zxid: Zxid, time: i64) -> PersistedStat {
    PersistedStat {
        czxid: zxid,
        mzxid: zxid,
        pzxid: zxid,
        ctime: time,
        mtime: time,
        ..PersistedStat::default()
    }
}
