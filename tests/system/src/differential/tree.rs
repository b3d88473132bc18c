//! Reads and compares the complete trees of servers as the super user.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_proto::jute::Decode;
use quorate_proto::{
    ErrorCode, GetAclResponse, GetChildren2Response, GetDataResponse, OpCode, PathRecord,
    ReplyHeader, Stat, path,
};

use super::generate::SUPER;
use super::observe::{Masks, acl_set};
use super::program::data;
use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::word;
use quorate_testkit::raw::{LONG_SESSION, Message, Nothing, RawClient, read};

/// The client-visible state of a znode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    data: Option<Vec<u8>>,
    acl: String,
    stat: Stat,
    children: Vec<String>,
}

/// Every znode by its path.
pub type Tree = BTreeMap<String, Node>;

/// Reads the tree in a temporary session.
pub fn walk(address: SocketAddr) -> Tree {
    let mut client = RawClient::connect(address, LONG_SESSION);
    assert_eq!(client.authenticate("digest", SUPER), ErrorCode::OK);
    let mut tree = Tree::new();
    let mut level = vec!["/".to_owned()];
    while !level.is_empty() {
        let mut next = Vec::new();
        // Pipeline the requests, in batches small enough for the socket buffers.
        for paths in level.chunks(30) {
            for path in paths {
                client.post(1, OpCode::GetData, &read(path));
                client.post(1, OpCode::GetAcl, &PathRecord { path });
                client.post(1, OpCode::GetChildren2, &read(path));
            }
            for path in paths {
                let node = answer(&mut client);
                next.extend(node.children.iter().map(|name| path::join(path, name)));
                tree.insert(path.clone(), node);
            }
        }
        level = next;
    }
    assert_eq!(client.ask(OpCode::CloseSession, &0), ErrorCode::OK);
    tree
}

fn answer(client: &mut RawClient) -> Node {
    let (body, acls, kids) = (reply(client), reply(client), reply(client));
    let body = GetDataResponse::from_slice(&body).unwrap();
    let acls = GetAclResponse::from_slice(&acls).unwrap();
    let kids = GetChildren2Response::from_slice(&kids).unwrap();
    assert_eq!((body.stat, body.stat), (acls.stat, kids.stat));
    let mut children: Vec<String> = kids.children.iter().map(ToString::to_string).collect();
    children.sort_unstable();
    Node {
        data: body.data.map(<[u8]>::to_vec),
        acl: acl_set(&acls.acl),
        stat: body.stat,
        children,
    }
}

fn reply(client: &mut RawClient) -> Vec<u8> {
    match client.read().unwrap() {
        Message::Reply(ReplyHeader { err, .. }, body) if err == ErrorCode::OK => body,
        other => panic!("the tree cannot be read: {other:?}"),
    }
}

/// Removes the quota usage znodes, because clients can overwrite them and a server recomputes them
/// at startup.
pub fn forget_usage(tree: &mut Tree) {
    tree.retain(|path, _| !path.ends_with("/zookeeper_stats"));
}

/// Returns the lines in which two trees differ. With masks, times and session ids are ignored.
pub fn difference(
    (left, mut left_masks): (&Tree, Option<&mut Masks>),
    (right, mut right_masks): (&Tree, Option<&mut Masks>),
) -> Vec<String> {
    let mut lines = Vec::new();
    let only_right = right.keys().filter(|path| !left.contains_key(*path));
    for path in left.keys().chain(only_right) {
        let left = show(left.get(path), left_masks.as_deref_mut());
        let right = show(right.get(path), right_masks.as_deref_mut());
        if left != right {
            lines.push(format!("{path:?}\n  {left}\n  {right}"));
        }
    }
    lines
}

fn show(node: Option<&Node>, masks: Option<&mut Masks>) -> String {
    let Some(node) = node else {
        return "missing".to_owned();
    };
    let stat = match masks {
        Some(masks) => masks.stat(&node.stat),
        None => format!("{:?}", node.stat),
    };
    let data = data(node.data.as_deref());
    format!("{data} {} {stat} {:?}", node.acl, node.children)
}

/// Asserts that all running servers have the same tree: the data, ACL and stat of every znode, and
/// the reported digests. No writes may be in progress.
pub fn compare(cluster: &Cluster) {
    compare_among(cluster, &cluster.active());
}

/// Like [`compare`], for these servers.
pub fn compare_among(cluster: &Cluster, ids: &[usize]) {
    cluster.settle_among(ids);
    let trees: Vec<_> = ids.iter().map(|id| synced(cluster.address(*id))).collect();
    for (id, tree) in ids.iter().zip(&trees) {
        let lines = difference((&trees[0], None), (tree, None));
        let shown = lines[..lines.len().min(20)].join("\n");
        assert!(lines.is_empty(), "servers {} and {id}:\n{shown}", ids[0]);
    }
    let mut digests = BTreeMap::new();
    for id in ids {
        let ask = |name| word(cluster.address(*id), name).unwrap();
        let metrics = ask("mntr");
        // Apache ZooKeeper also compares the digests of fuzzy snapshots.
        let none = metrics.contains("zk_digest_mismatches_count\t0\n");
        assert!(
            none || !metrics.contains("quorate"),
            "server {id}:\n{metrics}"
        );
        // It also records digests while it catches up from a fuzzy snapshot, when its tree is ahead
        // of the zxid. A lasting difference shows in the newest one.
        let history = ask("hash");
        let compared = if metrics.contains("quorate") {
            usize::MAX
        } else {
            1
        };
        for line in history.lines().rev().take(compared) {
            let (zxid, digest) = line.split_once(": ").expect("a digest at a zxid");
            let before = digests.entry(zxid.to_owned()).or_insert(digest.to_owned());
            assert_eq!(before, digest, "at {zxid} server {id} has another digest");
        }
    }
}

/// Returns the tree of a server after a sync.
fn synced(address: SocketAddr) -> Tree {
    let mut client = RawClient::connect(address, LONG_SESSION);
    client.sync();
    assert_eq!(client.ask(OpCode::CloseSession, &Nothing), ErrorCode::OK);
    let mut tree = walk(address);
    // Each server writes the config znode locally at startup.
    if let Some(config) = tree.get_mut("/zookeeper/config") {
        config.stat.mtime = 0;
    }
    tree
}
