//! A batch of queued requests, for group commit.

use bytes::Bytes;
use quorate_proto::Zxid;

use crate::pipeline::request::{RequestKind, RequestOrigin};
use crate::storage::log::record_body;
use crate::zab::{Entry, Input, Link};

/// The record buffer is shrunk back to this capacity.
const MAX_KEPT_BYTES: usize = 1 << 20;

/// Requests that are made durable and applied together.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// The concatenated log records of the transactions.
    pub(in crate::pipeline) records: Vec<u8>,
    /// The end offset of each record.
    ends: Vec<usize>,
    first_zxid: Zxid,
    /// The requests that need a response, in order.
    pub(in crate::pipeline) requests: Vec<(RequestOrigin, RequestKind)>,
    /// For each `sync`: the number of the batch's transactions that must commit first, and the
    /// requesting learner (`None` for a client of this server).
    syncs: Vec<(usize, Option<Link>)>,
}

impl Batch {
    /// Marks the end of the record that was just appended.
    pub(in crate::pipeline) fn end_record(&mut self, zxid: Zxid) {
        if self.ends.is_empty() {
            self.first_zxid = zxid;
        }
        // Entries derive their zxids from their position.
        let expected = self.first_zxid.0 + self.ends.len() as i64;
        debug_assert_eq!(zxid.0, expected, "zxids in a batch must be consecutive");
        self.ends.push(self.records.len());
    }

    /// Adds a `sync`, which completes once every transaction so far is committed.
    pub(in crate::pipeline) fn push_sync(&mut self, link: Option<Link>) {
        self.syncs.push((self.ends.len(), link));
    }

    pub(in crate::pipeline) fn is_empty(&self) -> bool {
        self.ends.is_empty() && self.requests.is_empty() && self.syncs.is_empty()
    }

    /// Clears the batch, keeping its allocations.
    pub(in crate::pipeline) fn clear(&mut self) {
        self.records.clear();
        self.records.shrink_to(MAX_KEPT_BYTES);
        self.ends.clear();
        self.requests.clear();
        self.syncs.clear();
    }

    /// Removes the transactions and syncs, and returns them as ordered inputs for the Zab peer.
    pub(in crate::pipeline) fn proposals(&mut self, epoch: u32) -> Vec<Input> {
        let mut entries = self.entries();
        let mut inputs = Vec::with_capacity(1 + 2 * self.syncs.len());
        let mut proposed = 0;
        for (count, link) in self.syncs.drain(..) {
            if count > proposed {
                let rest = entries.split_off(count - proposed);
                let entries = std::mem::replace(&mut entries, rest);
                inputs.push(Input::Propose { epoch, entries });
                proposed = count;
            }
            inputs.push(Input::Sync { epoch, link });
        }
        if !entries.is_empty() {
            inputs.push(Input::Propose { epoch, entries });
        }
        inputs
    }

    /// Removes the transactions and returns them as slices of one shared buffer.
    fn entries(&mut self) -> Vec<Entry> {
        let next = Vec::with_capacity(self.records.len().min(MAX_KEPT_BYTES));
        let records = Bytes::from(std::mem::replace(&mut self.records, next));
        let mut start = 0;
        let entry = |(end, zxid)| {
            let bytes = records.slice_ref(record_body(&records[start..end]));
            start = end;
            Entry { zxid, bytes }
        };
        let zxids = (self.first_zxid.0..).map(Zxid);
        self.ends.drain(..).zip(zxids).map(entry).collect()
    }
}
