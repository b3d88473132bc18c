//! Compares a recovered tree with the digests that were recorded for it (spec: disk formats,
//! sections 8 and 12).
//!
//! The log has the leader's digests. A mismatch with those proves nothing about the files, because
//! the leader's tree may have been the wrong one. The watermarks have this server's own
//! fingerprint, and a tree that matches neither was never the server's.

use quorate_proto::Zxid;

use super::Fingerprint;
use super::snapshot::SnapshotTail;
use crate::tree::Tree;

/// The digests that a tree must have while the log is replayed onto it.
#[derive(Debug, Default)]
pub(super) struct DigestCheck {
    begin: Begin,
    /// The server's own record, unless the snapshot may be ahead of it.
    own: Option<Fingerprint>,
    /// The newest digest in the log so far. A failed request has none, and changes no znode.
    logged: Option<u64>,
}

/// The point from which the log's digests can be compared with the tree.
#[derive(Debug, Clone, Copy, Default)]
enum Begin {
    /// From the next transaction.
    #[default]
    Now,
    /// From this one, whose digest is in the snapshot. Before it, the fuzzy tree is ahead of the
    /// replay.
    From(Zxid, u64),
    /// Never, because it is unknown how far ahead the tree is.
    Unknown,
}

impl DigestCheck {
    /// Returns the check for a replay onto an empty database.
    pub(super) fn from_empty(own: Option<Fingerprint>) -> Self {
        DigestCheck {
            own,
            ..DigestCheck::default()
        }
    }

    /// Returns the check for a replay onto a snapshot, which begins after the transaction `start`.
    pub(super) fn after(start: Zxid, tail: SnapshotTail, own: Option<Fingerprint>) -> Self {
        let begin = match tail.comparable_digest() {
            Some((zxid, digest)) if zxid > start => Begin::From(zxid, digest.digest),
            None if start != Zxid(0) => Begin::Unknown,
            _ => Begin::Now,
        };
        DigestCheck {
            begin,
            own: own.filter(|own| !tail.may_be_ahead(start, own.zxid)),
            logged: None,
        }
    }

    /// Returns true if the digest of the next transaction will be compared.
    pub(super) fn has_begun(&self) -> bool {
        matches!(self.begin, Begin::Now)
    }

    /// Returns the digest that the tree must have after `zxid`, if it is known.
    pub(super) fn expect(&mut self, zxid: Zxid, logged: Option<u64>) -> Option<u64> {
        self.logged = logged.or(self.logged);
        match self.begin {
            Begin::Now => logged,
            Begin::From(from, digest) if zxid >= from => {
                self.begin = Begin::Now;
                // The log's digest comes first, because a renamed snapshot's is of another history.
                logged.or((zxid == from).then_some(digest))
            }
            Begin::From(..) | Begin::Unknown => None,
        }
    }

    /// Describes how `tree` differs from the one that this server had after the same transaction.
    /// Returns `None` if it does not, or if the log shows that the server had the wrong znodes.
    pub(super) fn difference_from_own(&self, tree: &Tree) -> Option<String> {
        let own = self.own.filter(|own| own.zxid == tree.last_zxid())?;
        let actual = Fingerprint::of(tree);
        let is_repaired = actual.znodes != own.znodes && Some(actual.znodes) == self.logged;
        (actual != own && !is_repaired)
            .then(|| format!("{actual} after {:#x}, expected {own}", own.zxid))
    }
}
