//! Emulates a server that does not abridge listings, such as Apache ZooKeeper.

use quorate_proto::jute::Reader;
use quorate_proto::{OpCode, RequestHeader, WatchedRequest};

use super::interceptor::each_frame;

/// Erases the fields that follow the standard ones in each `getChildren` request.
pub(super) fn erase_abridgements(frames: &mut [u8]) {
    each_frame(frames, |request| {
        if let Some(end) = end_of_standard_fields(request) {
            request[end..].fill(0);
        }
    });
}

fn end_of_standard_fields(request: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(request);
    let header: RequestHeader = reader.read().ok()?;
    if header.xid <= 0 || header.op != OpCode::GetChildren.number() {
        return None;
    }
    reader.read::<WatchedRequest<'_>>().ok()?;
    Some(request.len() - reader.remaining().len())
}
