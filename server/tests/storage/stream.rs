//! The SNAP stream from a leader to a learner.

use bytes::{BufMut, BytesMut};
use proptest::prelude::*;
use quorate_proto::jute::Decode;
use quorate_proto::{SessionId, TxnEntry, Zxid};
use quorate_server::storage::StorageError;
use quorate_server::storage::snapshot::{TreeDump, TreeReceiver};
use quorate_server::tree::Tree;

use super::support::{apply_next, digest_at, fixture, recover, tree_after};

fn dump(tree: &Tree, chunk: usize) -> Vec<u8> {
    let mut dump = TreeDump::begin(tree);
    let mut all = Vec::new();
    while dump.next(tree, chunk, &mut all) {}
    all
}

/// Feeds `bytes` in pieces of one length. Returns the tree, if any, and the number of bytes
/// consumed.
fn receive(zxid: i64, bytes: &[u8], piece: usize) -> Result<(Option<Tree>, usize), StorageError> {
    let mut receiver = TreeReceiver::new(Zxid(zxid));
    let mut input = BytesMut::new();
    let mut fed = 0;
    for piece in bytes.chunks(piece) {
        input.put_slice(piece);
        fed += piece.len();
        if let Some(tree) = receiver.feed(&mut input)? {
            return Ok((Some(tree), fed - input.len()));
        }
    }
    Ok((None, fed - input.len()))
}

pub(crate) fn sessions(tree: &Tree) -> Vec<(SessionId, i32)> {
    let mut sessions: Vec<_> = tree.sessions().collect();
    sessions.sort_unstable();
    sessions
}

#[test]
fn snap_stream_round_trips_with_any_chunk_size() {
    for name in ["standalone-plain", "ensemble-member"] {
        let tree = recover(&fixture(name).0).tree;
        for chunk in [1, 100, 1 << 20] {
            let mut bytes = dump(&tree, chunk);
            let len = bytes.len();
            bytes.extend_from_slice(b"packets");
            for piece in [1, 7, 4096, len, len + 7] {
                let (received, taken) = receive(tree.last_zxid().0, &bytes, piece).unwrap();
                assert_eq!(taken, len, "trailing bytes are not consumed");
                let received = received.unwrap();
                assert_eq!(received.last_zxid(), tree.last_zxid());
                assert_eq!(received.digest(), tree.digest());
                assert_eq!(received.len(), tree.len());
                assert_eq!(sessions(&received), sessions(&tree));
                assert_eq!(dump(&received, 1 << 20).len(), len, "ACLs too");
            }
        }
    }
}

#[test]
fn changes_during_a_dump_are_repaired_by_later_transactions() {
    for txns in 0..4 {
        let mut tree = tree_after(30);
        let mut dump = TreeDump::begin(&tree);
        assert_eq!(dump.zxid(), Zxid(30));
        let mut bytes = Vec::new();
        let mut entries = Vec::new();
        while dump.next(&tree, 1, &mut bytes) {
            entries.extend((0..txns).map(|_| apply_next(&mut tree)));
        }
        let (received, _) = receive(30, &bytes, bytes.len()).unwrap();
        let mut received = received.unwrap();
        for entry in entries {
            let entry = TxnEntry::from_slice(&entry).unwrap();
            received.apply(&entry.header, &entry.txn, &mut ());
        }
        assert_eq!(received.last_zxid(), tree.last_zxid());
        assert_eq!(received.digest(), digest_at(tree.last_zxid().0));
    }
}

#[test]
fn invalid_snap_stream_is_rejected_with_its_offset() {
    let tree = recover(&fixture("standalone-plain").0).tree;
    let bytes = dump(&tree, 4096);
    let refuse = |bytes: &[u8]| {
        let err = receive(5, bytes, 4096).unwrap_err();
        assert!(matches!(err, StorageError::Received { .. }), "{err}");
        err.to_string()
    };
    let mut other_end = bytes.clone();
    *other_end.last_mut().unwrap() ^= 1;
    assert!(refuse(&other_end).contains("invalid end signature"));

    // No sessions and no ACLs, then a znode without a parent or with an invalid length.
    let mut orphan = vec![0; 8];
    orphan.extend_from_slice(b"\0\0\0\x04/a/b\0\0\0\0");
    orphan.extend_from_slice(&[0; 68]);
    assert!(refuse(&orphan).contains("offset 8: missing parent of znode \"/a/b\""));
    for length in [-2, i32::MAX] {
        let mut claim = vec![0; 8];
        claim.extend_from_slice(b"\0\0\0\x02/a");
        claim.put_i32(length);
        refuse(&claim);
    }
    for cut in [0, 3, 4, 100, bytes.len() - 1] {
        let (received, _) = receive(5, &bytes[..cut], 64).unwrap();
        assert!(received.is_none(), "cut at {cut}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_testkit::scaled(60, 300)))]

    /// No input makes the receiver panic or return an unusable tree.
    #[test]
    fn snap_stream_decoding_never_panics(
        mut noise in prop::collection::vec(any::<u8>(), 0..200),
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        piece in 1usize..300,
        whole in any::<bool>(),
    ) {
        let mut bytes = if whole { dump(&tree_after(6), 64) } else { vec![0; 8] };
        bytes.append(&mut noise);
        for (at, flip) in flips {
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
        }
        match receive(1, &bytes, piece) {
            Ok((tree, _)) => prop_assert!(tree.is_none_or(|tree| tree.last_zxid() == Zxid(1))),
            Err(err) => prop_assert!(matches!(err, StorageError::Received { .. }), "{}", err),
        }
    }
}
