//! Encoded transactions, as passed from the leader to every member's log and tree.

use bytes::Bytes;
use quorate_proto::jute::{Decode, Reader};
use quorate_proto::{ErrorCode, OpCode, SetDataTxn, Txn, TxnEntry, TxnHeader, Zxid};

use crate::membership::Membership;

/// An encoded transaction: header, body and digest. The same bytes are proposed, logged and
/// applied.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The transaction's zxid.
    pub zxid: Zxid,
    /// The encoded transaction: the body of a log record, and the data of a PROPOSAL.
    pub bytes: Bytes,
}

impl Entry {
    /// Returns the opcode, if the bytes are long enough to have one.
    pub fn op(&self) -> Option<i32> {
        let op = self.bytes.get(28..32)?;
        Some(i32::from_be_bytes(op.try_into().ok()?))
    }

    /// Returns the digest of the tree after the transaction, if the leader included it.
    pub fn digest(&self) -> Option<u64> {
        let entry = TxnEntry::from_slice(&self.bytes).ok()?;
        entry.digest.map(|digest| digest.digest)
    }

    /// Returns whether the transaction is a reconfiguration.
    pub fn is_reconfig(&self) -> bool {
        self.op() == Some(OpCode::Reconfig.number())
    }

    /// Returns whether the transaction records that a session has moved to another server.
    pub(crate) fn is_session_move(&self) -> bool {
        let is_move = |entry: TxnEntry<'_>| matches!(entry.txn, Txn::Error(ErrorCode::OK));
        self.op() == Some(OpCode::Error.number())
            && TxnEntry::from_slice(&self.bytes).is_ok_and(is_move)
    }

    /// Returns whether the transaction changes a znode for a client. It decodes the transaction.
    pub fn is_client_write(&self) -> bool {
        TxnEntry::from_slice(&self.bytes).is_ok_and(|entry| changes_a_znode(&entry.txn))
    }

    /// Returns the new configuration, if the transaction is a reconfiguration.
    pub fn config(&self) -> Result<Option<Membership>, &'static str> {
        if !self.is_reconfig() {
            return Ok(None);
        }
        let read = || -> Option<Membership> {
            let body = self.bytes.get(TxnHeader::MIN_SIZE..)?;
            let set_data: SetDataTxn<'_> = Reader::new(body).read().ok()?;
            let text = std::str::from_utf8(set_data.data.unwrap_or_default());
            text.ok()?.parse().ok()
        };
        let config = read().ok_or("failed to parse a reconfiguration transaction")?;
        if config.version == self.zxid {
            Ok(Some(config))
        } else {
            Err("the version of a reconfiguration differs from its zxid")
        }
    }
}

fn changes_a_znode(txn: &Txn<'_>) -> bool {
    match txn {
        Txn::Create(_)
        | Txn::Create2(_)
        | Txn::CreateContainer(_)
        | Txn::CreateTtl(_)
        | Txn::Delete(_)
        | Txn::SetData(_)
        | Txn::SetAcl(_) => true,
        Txn::Multi(parts) => parts.iter().any(changes_a_znode),
        _ => false,
    }
}

/// The result of reading the log.
#[derive(Debug, Clone)]
pub enum LogRead {
    /// Transactions without a gap, starting right after the requested one.
    Entries(Vec<Entry>),
    /// The log never held the requested transaction. This one precedes it, and has a different
    /// successor.
    DivergesAfter(Zxid),
    /// The log does not hold the requested transaction or its successor (any more), or a snapshot
    /// was installed in between. An empty log that was never truncated holds transaction 0.
    Gap,
}

/// Returns true if `next` may directly follow `last`. Each leader counts from 1 in its own epoch.
pub fn follows(last: Zxid, next: Zxid) -> bool {
    // Signed, so that everything is newer than the -1 of a missing database.
    let later_epoch = next.0 >> 32 > last.0 >> 32;
    last.next() == Some(next) || (later_epoch && next.counter() == 1)
}
