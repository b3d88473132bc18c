//! Replies to the requests that set and remove watches.

use quorate_proto::jute::Decode;
use quorate_proto::{ErrorCode, GetDataResponse, OpCode, Stat, WatcherType};

use crate::net::wire::Frame;
use crate::session::pipeline::Pipeline;
use crate::session::request::WatchRequest;
use crate::watch::baseline::Baseline;
use crate::watch::event::WatchKind;
use crate::watch::registry::{Registry, Removal};

/// The size of an encoded [`Stat`].
const STAT_BYTES: usize = 68;

/// Registers the watch of a successful request.
pub(super) fn register_watch(
    pipeline: &mut Pipeline,
    operation: OpCode,
    reply: &Frame,
    watch: &WatchRequest,
    registry: &mut Registry,
) {
    let code = reply.header.err;
    let absent = code == ErrorCode::NO_NODE;
    let (kind, registered) = match (watch.kind, operation) {
        (WatchKind::Data { .. }, OpCode::Exists) => {
            (WatchKind::Data { absent }, code == ErrorCode::OK || absent)
        }
        (kind, OpCode::AddWatch) => (kind, code == ErrorCode::OK || absent),
        (kind, _) => (kind, code == ErrorCode::OK),
    };
    let baseline = registered.then(|| baseline(operation, reply).unwrap_or(Baseline::Unknown));
    if let Some(removal) = registry.settle(kind, &watch.mailbox, baseline) {
        pipeline.send_removal(removal);
    }
}

/// Returns what the reply that has set a watch shows of the znode.
fn baseline(operation: OpCode, reply: &Frame) -> Option<Baseline> {
    let body = &reply.body[..];
    Some(match operation {
        OpCode::Exists if reply.header.err == ErrorCode::NO_NODE => Baseline::Absent,
        OpCode::Exists => Baseline::of_data(&Stat::from_slice(body).ok()?),
        OpCode::GetData => Baseline::of_data(&GetDataResponse::from_slice(body).ok()?.stat),
        // The stat follows the names, which only the caller needs to decode.
        OpCode::GetChildren2 => {
            Baseline::of_children(&Stat::from_slice(body.last_chunk::<STAT_BYTES>()?).ok()?)
        }
        OpCode::GetChildren => Baseline::Listed {
            zxid: reply.header.zxid,
            count: i32::from_be_bytes(*body.first_chunk()?),
        },
        _ => return None,
    })
}

/// Handles the reply to a watch removal. Servers before 3.9 cannot remove one kind of
/// persistent watch, so this falls back to removing all watches on the path if no other is
/// needed.
pub(super) fn removed(
    pipeline: &mut Pipeline,
    removal: Removal,
    code: ErrorCode,
    registry: &Registry,
) {
    let is_persistent = matches!(
        removal.kind,
        WatcherType::Persistent | WatcherType::PersistentRecursive
    );
    if code == ErrorCode::MARSHALLING_ERROR && is_persistent && registry.is_unwatched(&removal.path)
    {
        pipeline.send_removal(Removal {
            kind: WatcherType::Any,
            ..removal
        });
    }
}
