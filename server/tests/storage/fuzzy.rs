//! Fuzzy snapshots, which are taken while transactions are applied.

use std::fs;

use quorate_proto::jute::Encode;
use quorate_proto::{Acl, Perms, SetAclTxn, Txn, Zxid};
use quorate_server::storage::backup;
use quorate_server::storage::log::Entry;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::snapshot::{
    Progress, SnapshotHead, SnapshotSource, SnapshotTail, StillTree, WrittenSnapshot,
};
use quorate_server::tree::{NodeWalk, Tree};

use super::support::{
    DATA, Server, apply_next, digest_at, encode_node, entry, recover, server_after, storage,
    write_parts,
};

/// Takes a snapshot, with or without a digest, and commits `txns` transactions between any two
/// reads of the tree.
pub(crate) fn snapshot_while_busy(
    server: &mut Server,
    txns: usize,
    digest: bool,
) -> WrittenSnapshot {
    let storage = server.storage.clone();
    let mut source = BusyTree {
        server,
        walk: None,
        txns,
        digest,
    };
    storage.write_snapshot(&mut source).unwrap().unwrap()
}

/// A snapshot source whose tree changes between any two reads.
struct BusyTree<'a> {
    server: &'a mut Server,
    walk: Option<NodeWalk>,
    txns: usize,
    digest: bool,
}

impl SnapshotSource for BusyTree<'_> {
    fn head(&mut self) -> SnapshotHead {
        let head = SnapshotHead::fuzzy(&self.server.tree);
        self.walk = Some(NodeWalk::new(&self.server.tree));
        self.server.commit(self.txns).unwrap();
        head
    }

    fn nodes(&mut self, out: &mut Vec<u8>) -> Progress {
        let walk = self.walk.as_mut().unwrap();
        let more = walk.encode_next(&self.server.tree, out.len() + 1, out);
        self.server.commit(self.txns).unwrap();
        if more { Progress::More } else { Progress::Done }
    }

    fn tail(&mut self) -> SnapshotTail {
        let tree = StillTree::new(&self.server.tree);
        let tail = tree.with_digest(self.digest).tail();
        self.server.commit(self.txns).unwrap();
        tail
    }
}

#[test]
fn changes_during_a_snapshot_are_replayed() {
    for txns in 0..4 {
        let (disk, mut server) = server_after(30);
        let written = snapshot_while_busy(&mut server, txns, true);
        assert_eq!(written.zxid, Zxid(30));
        let last = server.tree.last_zxid();
        let recovered = recover(&disk);
        assert_eq!(recovered.report.snapshot, Some(written.path));
        assert_eq!(recovered.report.last_zxid, last);
        assert_eq!(recovered.report.findings, []);
        assert_eq!(recovered.tree.digest(), digest_at(last.0));
        if txns > 0 {
            // Digests are compared only from the snapshot's tail onward.
            let compared = recovered.report.digests_compared;
            assert_eq!(compared, txns as u64 + 1);
        }
    }
}

#[test]
fn fuzzy_snapshot_is_rejected_as_a_backup() {
    for (txns, digest) in [(0, true), (0, false), (3, true), (3, false)] {
        let (disk, mut server) = server_after(30);
        let written = snapshot_while_busy(&mut server, txns, digest);
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(written.path.file_name().unwrap());
        fs::write(&file, disk.get(written.path).unwrap()).unwrap();
        let refused = backup::read(&file, false).err();
        assert_eq!(refused.is_some(), txns > 0, "{txns} {digest} {refused:?}");
        backup::read(&file, true).unwrap();
    }
}

#[test]
fn acl_missing_from_a_snapshot_is_restored_by_its_transaction() {
    let (disk, mut server) = server_after(2);
    // Key 77 refers to an ACL that was created after the ACL list was written.
    let nodes = |out: &mut Vec<u8>| {
        for (path, acl_key) in [("", -1), ("/n2", 77)] {
            let node = server.tree.get(path).unwrap();
            encode_node(path, node.data(), acl_key, node.persisted(), out);
        }
        Progress::Done
    };
    let head = SnapshotHead::of(&server.tree);
    write_parts(&server.storage, head, nodes, SnapshotTail::default());
    let acl = |tree: &Tree| tree.acl(tree.get("/n2").unwrap()).entries().to_vec();
    let before = recover(&disk).tree;
    assert_eq!(
        acl(&before),
        [Acl::world(Perms(0))],
        "until then it denies all access"
    );

    let txn = Txn::SetAcl(SetAclTxn {
        path: "/n2",
        acl: Some(vec![Acl::new(Perms::READ, "ip", "::1")]),
        version: 1,
    });
    let (zxid, bytes) = (Zxid(3), entry(3, txn).to_vec().into());
    server
        .storage_writer
        .append(&[Entry { zxid, bytes }])
        .unwrap();
    server.storage_writer.sync().unwrap();
    let after = recover(&disk).tree;
    assert_eq!(acl(&after), [Acl::new(Perms::READ, "ip", "::1")]);
}

#[test]
fn abandoned_snapshot_leaves_no_file() {
    let disk = MemDisk::new();
    let storage = storage(&disk);
    let mut tree = storage.recover().unwrap().tree;
    apply_next(&mut tree);
    let (head, tail) = (SnapshotHead::of(&tree), SnapshotTail::default());
    let written = write_parts(&storage, head, |_| Progress::Abandon, tail);
    assert_eq!(written, None);
    assert_eq!(disk.names(DATA), ["highWatermarks", "snapshot.0"]);
}
