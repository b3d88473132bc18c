//! Encodes connect responses, the responses to writes, and watch events.

use quorate_proto::jute::Encode;
use quorate_proto::{
    ConnectResponse, Create2Response, CreateResponse, ErrorCode, EventType, GetDataResponse,
    MultiResponse, MultiResult, OpCode, ReplyHeader, SessionId, StatResponse, Txn, TxnEntry,
    WatcherEvent, Zxid, frame, xid,
};

use crate::pipeline::clients::connection::{Connection, Flag};
use crate::session::{PASSWORD_BYTES, password};
use crate::tree::{Applied, Node};
use crate::txn::WantedStats;

/// Appends the connect response that grants a session.
pub(in crate::pipeline) fn accept_session(
    out: &mut Vec<u8>,
    connection: &Connection,
    session: SessionId,
    timeout: i32,
) {
    connection.set(Flag::Admitted);
    let password = password(session);
    let response = ConnectResponse {
        protocol_version: 0,
        timeout,
        session_id: session.0,
        password: Some(&password),
        read_only: connection
            .has(Flag::KnowsReadOnly)
            .then(|| connection.has(Flag::ReadOnly)),
    };
    frame::write(out, |out| response.encode(out));
}

/// Appends the connect response for an expired or unknown session.
pub(in crate::pipeline) fn reject_session(out: &mut Vec<u8>, connection: &Connection) {
    let response = ConnectResponse {
        protocol_version: 0,
        timeout: 0,
        session_id: 0,
        password: Some(&[0; PASSWORD_BYTES]),
        read_only: connection.has(Flag::KnowsReadOnly).then_some(false),
    };
    frame::write(out, |out| response.encode(out));
}

/// Appends the frame of a watch event.
pub(in crate::pipeline) fn encode_event(
    out: &mut Vec<u8>,
    zxid: Zxid,
    event: EventType,
    path: &str,
) {
    encode_event_and(out, zxid, event, path, |_| {});
}

/// Appends the frame of a data change with the new value (spec: extensions, section 7).
pub(in crate::pipeline) fn encode_event_with_value(out: &mut Vec<u8>, zxid: Zxid, node: &Node) {
    let data = node.data();
    let stat = node.stat();
    encode_event_and(out, zxid, EventType::NodeDataChanged, node.path(), |out| {
        GetDataResponse { data, stat }.encode(out);
    });
}

fn encode_event_and(
    out: &mut Vec<u8>,
    zxid: Zxid,
    event: EventType,
    path: &str,
    rest: impl FnOnce(&mut Vec<u8>),
) {
    let xid = xid::NOTIFICATION;
    let zxid = zxid.0;
    let err = ErrorCode::OK;
    frame::write(out, |out| {
        ReplyHeader { xid, zxid, err }.encode(out);
        WatcherEvent::new(event, path).encode(out);
        rest(out);
    });
}

/// Appends the response to a write, for both normal delivery and replay.
pub(in crate::pipeline) fn encode_reply(
    out: &mut Vec<u8>,
    entry: &TxnEntry<'_>,
    applied: &Applied,
    stats: &WantedStats,
) {
    let err = match applied {
        Applied::Failed(err) => *err,
        _ => ErrorCode::OK,
    };
    let xid = entry.header.cxid;
    let zxid = entry.header.zxid.0;
    frame::write(out, |out| {
        ReplyHeader { xid, zxid, err }.encode(out);
        match (&entry.txn, applied) {
            (Txn::Multi(parts), Applied::Multi(applied)) => {
                let parts = parts.iter().zip(applied).enumerate();
                let results = parts
                    .map(|(at, (part, applied))| multi_result(part, applied, stats.has(at)))
                    .collect();
                MultiResponse { results }.encode(out);
            }
            (Txn::Reconfig(txn), Applied::Stat(stat)) => {
                txn.data.encode(out);
                stat.encode(out);
            }
            (_, Applied::Stat(stat)) => match created_path(&entry.txn) {
                Some(path) if is_plain_create(&entry.txn) && !stats.has(0) => {
                    CreateResponse { path }.encode(out);
                }
                Some(path) => Create2Response { path, stat: *stat }.encode(out),
                None => StatResponse { stat: *stat }.encode(out),
            },
            _ => {}
        }
    });
}

/// Returns the result of one operation of a multi.
fn multi_result<'a>(part: &Txn<'a>, applied: &Applied, with_stat: bool) -> MultiResult<'a> {
    match (applied, created_path(part)) {
        (Applied::Failed(err), _) => MultiResult::Error(*err),
        (Applied::Stat(_), Some(path)) if is_plain_create(part) && !with_stat => {
            MultiResult::Create(CreateResponse { path })
        }
        (Applied::Stat(stat), Some(path)) => {
            MultiResult::Create2(Create2Response { path, stat: *stat })
        }
        (Applied::Stat(stat), None) => MultiResult::SetData(StatResponse { stat: *stat }),
        _ if part.op() == OpCode::Check => MultiResult::Check,
        _ => MultiResult::Delete,
    }
}

/// Returns whether the write was rejected because its session has moved to another server.
pub(in crate::pipeline) fn has_moved(applied: &Applied) -> bool {
    match applied {
        Applied::Failed(err) => *err == ErrorCode::SESSION_MOVED,
        Applied::Multi(parts) => parts.iter().any(has_moved),
        _ => false,
    }
}

/// Returns the path of the znode that a transaction creates, if any.
pub(in crate::pipeline) fn created_path<'a>(txn: &Txn<'a>) -> Option<&'a str> {
    match txn {
        Txn::Create(txn) | Txn::Create2(txn) => Some(txn.path),
        Txn::CreateContainer(txn) => Some(txn.path),
        Txn::CreateTtl(txn) => Some(txn.path),
        _ => None,
    }
}

/// Returns whether this is a plain create, whose response has a stat only if the client requested
/// one.
fn is_plain_create(txn: &Txn<'_>) -> bool {
    matches!(txn, Txn::Create(_) | Txn::Create2(_))
}
