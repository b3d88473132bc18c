//! The znodes that the operations of a write expect (spec: extensions, section 10).
//!
//! A version cannot tell a znode from a later one at the same path, because it starts again at 0.
//! The `czxid` can.

use crate::Extensions;
use crate::jute::{Decode, DecodeError, Encode, Reader};

/// The number of this extension, which precedes its field.
const TAG: i32 = Extensions::EXPECTED;
/// The entry of an operation that applies to whichever znode has its path.
const ANY: i64 = -1;

/// For each operation of a write, the `czxid` that its znode must have, if any. This follows the
/// fields of the request, and takes no space if no operation expects a znode.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Expectations {
    czxids: Vec<i64>,
}

impl Expectations {
    /// Returns the expectation of a write with one operation.
    pub fn single(czxid: i64) -> Self {
        let czxids = vec![czxid];
        Expectations { czxids }
    }

    /// Returns the `czxid` that the operation at `index` expects.
    pub fn get(&self, index: usize) -> Option<i64> {
        self.czxids.get(index).copied().filter(|it| *it != ANY)
    }

    /// Makes the operation at `index` expect the znode that was created at `czxid`.
    pub fn set(&mut self, index: usize, czxid: i64) {
        self.czxids.resize(self.czxids.len().max(index + 1), ANY);
        self.czxids[index] = czxid;
    }

    /// Adds the expectations of the operations that are appended at `index`.
    pub fn append(&mut self, index: usize, other: &Expectations) {
        for (offset, czxid) in other.czxids.iter().enumerate() {
            self.set(index + offset, *czxid);
        }
    }
}

impl Encode for Expectations {
    fn encode(&self, out: &mut Vec<u8>) {
        if !self.czxids.is_empty() {
            TAG.encode(out);
            self.czxids.encode(out);
        }
    }
}

/// Like ZooKeeper, this ignores any other bytes that follow a write.
impl Decode<'_> for Expectations {
    const MIN_SIZE: usize = 0;

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let czxids = match reader.read() {
            Ok(TAG) => reader.read()?,
            _ => Vec::new(),
        };
        Ok(Expectations { czxids })
    }
}
