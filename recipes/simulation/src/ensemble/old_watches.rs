//! Emulates ZooKeeper 3.6 to 3.8, which keep one watch per znode and connection, so that a one-shot
//! watch replaces a persistent one.
//!
//! Requests that remove the persistent watches are inserted before each request that sets a
//! one-shot watch, and their replies are dropped.

use quorate_proto::jute::{Encode as _, Reader};
use quorate_proto::{OpCode, RequestHeader, WatchRequest, WatchedRequest, frame};

/// The xid of inserted requests.
const INSERTED: i32 = -8001;
/// The watch types to remove: persistent and persistent recursive.
const PERSISTENT: [i32; 2] = [4, 5];

/// Returns a client's frames with the extra requests inserted.
pub(super) fn ask(frames: &[u8]) -> Vec<u8> {
    let mut all = Vec::with_capacity(frames.len());
    each(frames, |whole, bytes| {
        if let Some(path) = watched(whole) {
            for kind in PERSISTENT {
                frame::write(&mut all, |out| {
                    let xid = INSERTED;
                    let op = OpCode::RemoveWatches.number();
                    RequestHeader { xid, op }.encode(out);
                    WatchRequest { path, kind }.encode(out);
                });
            }
        }
        all.extend_from_slice(bytes);
    });
    all
}

/// Removes the replies to inserted requests from a server's frames.
pub(super) fn answer(frames: &mut Vec<u8>) {
    let mut all = Vec::with_capacity(frames.len());
    each(frames, |whole, bytes| {
        if !whole.starts_with(&INSERTED.to_be_bytes()) {
            all.extend_from_slice(bytes);
        }
    });
    *frames = all;
}

/// Calls `take` with each frame, without and with its length prefix.
fn each<'a>(frames: &'a [u8], mut take: impl FnMut(&'a [u8], &'a [u8])) {
    let mut rest = frames;
    while let Ok(Some(whole)) = frame::split(rest, usize::MAX) {
        let (bytes, others) = rest.split_at(frame::LENGTH_SIZE + whole.len());
        take(whole, bytes);
        rest = others;
    }
}

/// Returns the path on which a request sets a one-shot watch.
fn watched(request: &[u8]) -> Option<&str> {
    let mut reader = Reader::new(request);
    let header: RequestHeader = reader.read().ok()?;
    let reads = [
        OpCode::GetData,
        OpCode::Exists,
        OpCode::GetChildren,
        OpCode::GetChildren2,
    ];
    if header.xid <= 0 || !reads.iter().any(|op| op.number() == header.op) {
        return None;
    }
    let read: WatchedRequest<'_> = reader.read().ok()?;
    read.watch.then_some(read.path)
}
