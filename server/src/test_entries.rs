//! Test helpers that build log entries.

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{CreateSessionTxn, SessionId, Txn, TxnDigest, TxnEntry, TxnHeader, Zxid};

use crate::tree::Tree;
use crate::zab::Entry;

/// Builds and applies entries.
pub(crate) trait TestEntry {
    /// Returns a transaction of a session, with an optional digest of the resulting tree.
    fn logged(session: i64, zxid: Zxid, txn: Txn<'_>, digest: Option<u64>) -> Entry;

    /// Returns the transaction that opens a session.
    fn opening(session: i64, zxid: Zxid, digest: Option<u64>) -> Entry;

    /// Decodes the transaction and applies it.
    fn apply_to(&self, tree: &mut Tree);
}

impl TestEntry for Entry {
    fn logged(session: i64, zxid: Zxid, txn: Txn<'_>, digest: Option<u64>) -> Entry {
        let header = TxnHeader {
            session_id: SessionId(session),
            cxid: 1,
            zxid,
            time: 1,
            op: txn.op().number(),
        };
        let digest = digest.map(|digest| TxnDigest { version: 2, digest });
        let bytes = TxnEntry {
            header,
            txn,
            digest,
        }
        .to_vec()
        .into();
        Entry { zxid, bytes }
    }

    fn opening(session: i64, zxid: Zxid, digest: Option<u64>) -> Entry {
        let txn = Txn::CreateSession(CreateSessionTxn { timeout: 6000 });
        Entry::logged(session, zxid, txn, digest)
    }

    fn apply_to(&self, tree: &mut Tree) {
        let read = TxnEntry::from_slice(&self.bytes).unwrap();
        tree.apply(&read.header, &read.txn, &mut ());
    }
}
