//! Every transaction ever proposed, with its predecessor.
//!
//! A leader's proposals extend the history with which its epoch started, so a zxid identifies the
//! entire history up to that transaction. Histories are compared by their last zxids.

use std::collections::BTreeMap;

use quorate_proto::jute::Decode as _;
use quorate_proto::{Txn, TxnEntry, Zxid};
use quorate_server::tree::Tree;
use quorate_server::zab::{Entry, Membership};

/// The proposals of one epoch.
#[derive(Debug)]
struct Epoch {
    /// The leader of the epoch.
    leader: usize,
    /// The history with which the epoch started.
    initial: Zxid,
    txns: Vec<Proposed>,
}

#[derive(Debug)]
struct Proposed {
    entry: Entry,
    /// The digest of the tree once it is applied.
    digest: u64,
    /// The latest reconfig up to this transaction.
    change: Zxid,
}

/// See the module.
#[derive(Debug)]
pub struct Chain {
    epochs: BTreeMap<u32, Epoch>,
    empty_digest: u64,
    /// The membership, by the zxid from which it applies.
    configs: BTreeMap<Zxid, Membership>,
}

impl Chain {
    /// Creates an empty chain with the initial membership.
    pub fn new(config: Membership) -> Self {
        Chain {
            epochs: BTreeMap::new(),
            empty_digest: Tree::new().digest().digest,
            configs: [(Zxid(0), config)].into(),
        }
    }

    /// Returns the leader of an epoch, if it had one.
    pub fn leader(&self, epoch: u32) -> Option<usize> {
        self.epochs.get(&epoch).map(|epoch| epoch.leader)
    }

    /// Returns the leader of the newest epoch.
    pub fn newest_leader(&self) -> Option<usize> {
        self.epochs.last_key_value().map(|(_, epoch)| epoch.leader)
    }

    /// Returns the history with which an epoch started.
    pub fn initial(&self, epoch: u32) -> Option<Zxid> {
        self.epochs.get(&epoch).map(|epoch| epoch.initial)
    }

    /// Records the start of an epoch.
    pub fn begin(&mut self, epoch: u32, leader: usize, initial: Zxid) {
        let begun = Epoch {
            leader,
            initial,
            txns: Vec::new(),
        };
        self.epochs.insert(epoch, begun);
    }

    /// Returns the next zxid to be proposed in an epoch.
    pub fn next(&self, epoch: u32) -> Option<Zxid> {
        let proposed = self.epochs.get(&epoch)?.txns.len();
        Some(Zxid::new(epoch, u32::try_from(proposed).ok()? + 1))
    }

    /// Records the next proposal.
    pub fn propose(&mut self, entry: &Entry) {
        let parent = self.parent(entry.zxid).unwrap_or(Zxid(0));
        let parsed = TxnEntry::from_slice(&entry.bytes).ok();
        let digest = match parsed.and_then(|entry| entry.digest) {
            Some(digest) => digest.digest,
            // A transaction that failed changes nothing.
            None => self.digest(parent),
        };
        let change = match config_in(entry) {
            Some(config) => {
                self.configs.insert(entry.zxid, config);
                entry.zxid
            }
            None => self.change(parent),
        };
        if let Some(epoch) = self.epochs.get_mut(&entry.zxid.epoch()) {
            epoch.txns.push(Proposed {
                entry: entry.clone(),
                digest,
                change,
            });
        }
    }

    /// Returns the latest reconfig in a history, or 0 if there is none.
    fn change(&self, history: Zxid) -> Zxid {
        match (self.get(history), self.initial(history.epoch())) {
            (Some(proposed), _) => proposed.change,
            (None, Some(initial)) if initial < history => self.change(initial),
            _ => Zxid(0),
        }
    }

    /// Returns the membership at the end of a history.
    pub fn config(&self, history: Zxid) -> &Membership {
        &self.configs[&self.change(history)]
    }

    /// Returns the uncommitted reconfigs in a history, in order.
    pub fn changes(&self, committed: Zxid, history: Zxid) -> Vec<Zxid> {
        let mut changes = Vec::new();
        let mut change = self.change(history);
        while !self.contains(committed.max(Zxid(0)), change) {
            changes.push(change);
            change = self.change(self.parent(change).unwrap_or(Zxid(0)));
        }
        changes.reverse();
        changes
    }

    fn get(&self, zxid: Zxid) -> Option<&Proposed> {
        let epoch = self.epochs.get(&zxid.epoch())?;
        let place = zxid.counter().checked_sub(1)?;
        epoch.txns.get(place as usize)
    }

    /// A transaction that was proposed.
    pub fn entry(&self, zxid: Zxid) -> Option<&Entry> {
        self.get(zxid).map(|proposed| &proposed.entry)
    }

    /// Decodes a transaction that was proposed.
    pub fn txn(&self, zxid: Zxid) -> Option<TxnEntry<'_>> {
        TxnEntry::from_slice(&self.entry(zxid)?.bytes).ok()
    }

    /// Returns the digest of the tree after a transaction.
    pub fn digest(&self, zxid: Zxid) -> u64 {
        self.get(zxid)
            .map_or(self.empty_digest, |proposed| proposed.digest)
    }

    /// Returns the predecessor of a transaction.
    pub fn parent(&self, zxid: Zxid) -> Option<Zxid> {
        match zxid.counter() {
            0 => None,
            1 => self.initial(zxid.epoch()),
            _ => Some(Zxid(zxid.0 - 1)),
        }
    }

    /// Returns whether the history up to `prefix` is a prefix of the history up to `history`.
    pub fn contains(&self, mut history: Zxid, prefix: Zxid) -> bool {
        if prefix <= Zxid(0) {
            return history >= prefix;
        }
        while history.epoch() > prefix.epoch() {
            match self.initial(history.epoch()) {
                Some(initial) => history = initial,
                None => return false,
            }
        }
        history.epoch() == prefix.epoch() && history >= prefix
    }

    /// The newest transaction of a history that is older than an epoch.
    pub fn before(&self, mut history: Zxid, epoch: u32) -> Zxid {
        while history.epoch() >= epoch
            && let Some(initial) = self.initial(history.epoch())
        {
            history = initial;
        }
        history
    }

    /// Returns the transactions of a history, oldest first.
    pub fn history(&self, upto: Zxid) -> Vec<&Entry> {
        let mut history = Vec::new();
        let mut last = Some(upto).filter(|zxid| *zxid > Zxid(0));
        while let Some(entry) = last.and_then(|zxid| self.entry(zxid)) {
            history.push(entry);
            last = self.parent(entry.zxid);
        }
        history.reverse();
        history
    }
}

/// Returns the new membership if the transaction is a reconfig.
fn config_in(entry: &Entry) -> Option<Membership> {
    let Txn::Reconfig(set_data) = TxnEntry::from_slice(&entry.bytes).ok()?.txn else {
        return None;
    };
    let text = std::str::from_utf8(set_data.data.unwrap_or_default());
    text.ok()?.parse().ok()
}
