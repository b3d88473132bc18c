//! The whole state of a tree, and random transactions that change it.

use std::collections::BTreeMap;

use fastrand::Rng;
use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, CreateSessionTxn, CreateTxn, DeleteTxn, ErrorCode, Perms, SessionId, SetAclTxn,
    SetDataTxn, Stat, Txn, TxnEntry, TxnHeader, Zxid,
};
use quorate_server::storage::log::Entry;
use quorate_server::tree::{Node, Tree};

/// There are few znodes, so that later transactions often hide the loss of earlier ones.
const PATHS: [&str; 5] = ["/a", "/b", "/c", "/d", "/zookeeper/quota/a"];

/// The data, stat and encoded ACL of each path.
type Znodes = BTreeMap<String, (Option<Vec<u8>>, Stat, Vec<u8>)>;

/// Everything that clients can observe of a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    zxid: Zxid,
    /// The znodes that the log's digests cover.
    pub(crate) znodes: Znodes,
    quotas: Znodes,
    sessions: BTreeMap<SessionId, i32>,
}

impl State {
    pub(crate) fn of(tree: &Tree) -> Self {
        let describe = |node: &Node| {
            let (data, acl) = (node.data().map(Vec::from), tree.acl(node).encoded());
            (node.path().to_owned(), (data, node.stat(), acl.to_vec()))
        };
        let with_children = |path| {
            let node = tree.get(path).unwrap();
            tree.children(node).chain([node]).map(describe).collect()
        };
        State {
            zxid: tree.last_zxid(),
            znodes: with_children("/"),
            quotas: with_children("/zookeeper/quota"),
            sessions: tree.sessions().collect(),
        }
    }
}

/// Applies a valid transaction with this zxid to `tree`, and returns it as a leader would log it.
pub(crate) fn next_transaction(tree: &mut Tree, zxid: Zxid, rng: &mut Rng) -> Entry {
    let mut open: Vec<_> = tree.sessions().map(|(id, _)| id).collect();
    open.sort();
    let data = vec![rng.u8(1..); rng.usize(..200)];
    let (session_id, txn) = match (rng.choice(open), rng.u8(..8)) {
        (None, _) | (_, 0 | 1) => {
            let opening = CreateSessionTxn { timeout: 4_000 };
            (SessionId(zxid.0), Txn::CreateSession(opening))
        }
        (Some(session), 2) => {
            let owns = |path: &&str| tree.ephemerals(session).any(|it| it.path() == *path);
            let ephemerals = PATHS.into_iter().filter(owns).collect();
            (session, Txn::CloseSession(Some(ephemerals)))
        }
        (Some(session), 3) => (session, Txn::Error(ErrorCode::NO_NODE)),
        (Some(session), _) => (session, write(tree, &data, rng)),
    };
    let header = TxnHeader {
        session_id,
        cxid: 1,
        zxid,
        time: 1_700_000_000_000,
        op: txn.op().number(),
    };
    tree.apply(&header, &txn, &mut ());
    let digest = (!matches!(txn, Txn::Error(_))).then(|| tree.digest());
    let entry = TxnEntry {
        header,
        txn,
        digest,
    };
    let bytes = entry.to_vec().into();
    Entry { zxid, bytes }
}

fn write<'a>(tree: &Tree, data: &'a [u8], rng: &mut Rng) -> Txn<'a> {
    let path = rng.choice(PATHS).unwrap();
    let acl = Some(vec![Acl::world(Perms(rng.i32(1..4)))]);
    let Some(stat) = tree.get(path).map(Node::persisted) else {
        let parent = tree.get(path.rsplit_once('/').unwrap().0).unwrap();
        return Txn::Create(CreateTxn {
            path,
            data: Some(data),
            acl,
            ephemeral: rng.bool(),
            parent_cversion: parent.persisted().cversion + 1,
        });
    };
    match rng.u8(..4) {
        0 => Txn::Delete(DeleteTxn { path }),
        1 => Txn::SetAcl(SetAclTxn {
            path,
            acl,
            version: stat.aversion + 1,
        }),
        _ => Txn::SetData(SetDataTxn {
            path,
            data: Some(data),
            version: stat.version + 1,
        }),
    }
}
