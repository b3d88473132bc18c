//! Encoded requests for the session task, and the responses that it returns.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{ErrorCode, OpCode, frame};
use tokio::sync::oneshot;

use crate::error::Error;
use crate::net::wire::write_request;
use crate::session::retraction::Retraction;
use crate::watch::event::WatchKind;
use crate::watch::mailbox::Mailbox;

/// The offset of the xid in a frame, which is filled in when the request is sent.
const XID_OFFSET: usize = frame::LENGTH_SIZE;

/// An encoded request without its xid.
pub(crate) struct Request {
    pub(crate) frame: Vec<u8>,
    pub(crate) operation: OpCode,
    pub(crate) respond: oneshot::Sender<Result<Response, Failure>>,
    pub(crate) watch: Option<WatchRequest>,
    /// Whether a linearizability barrier must precede it.
    pub(crate) synced: bool,
    /// Whether it may be sent only to a server whose leader checks its expected znodes.
    pub(crate) needs_check: bool,
    /// Present if the caller may take the request back.
    pub(crate) retraction: Option<Retraction>,
}

/// The watch that a request registers if it succeeds.
pub(crate) struct WatchRequest {
    pub(crate) kind: WatchKind,
    pub(crate) mailbox: Arc<Mailbox>,
}

/// A server's reply.
#[derive(Clone)]
pub(crate) struct Response {
    pub(crate) xid: i32,
    pub(crate) zxid: i64,
    pub(crate) code: ErrorCode,
    /// Empty unless the code is [`ErrorCode::OK`].
    pub(crate) body: Bytes,
}

/// Why a request has no response.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// The connection was lost. `sent` is whether the request may have reached the server.
    Lost { sent: bool },
    /// The server rejected an earlier request for a reason that applies to all requests.
    Refused(ErrorCode),
    /// The reply exceeded the client's size limit.
    TooLong { size: usize, max: usize },
    /// The session has ended.
    Ended(Error),
}

impl Request {
    pub(crate) fn new(
        operation: OpCode,
        frame: Vec<u8>,
    ) -> (Self, oneshot::Receiver<Result<Response, Failure>>) {
        let (respond, receiver) = oneshot::channel();
        let request = Request {
            frame,
            operation,
            respond,
            watch: None,
            synced: false,
            needs_check: false,
            retraction: None,
        };
        (request, receiver)
    }

    /// Returns whether the request was retracted, or is a read whose reply was dropped.
    pub(crate) fn is_abandoned(&self) -> bool {
        match &self.retraction {
            Some(retraction) => retraction.is_retracted(),
            None => self.operation.reads_tree() && self.respond.is_closed(),
        }
    }

    /// Completes the request locally with an error code, as if the server had rejected it.
    pub(crate) fn refuse(self, code: ErrorCode) {
        // Fails only if the caller has dropped the reply.
        let _ = self.respond.send(Ok(Response {
            xid: 0,
            zxid: 0,
            code,
            body: Bytes::new(),
        }));
    }

    /// Appends the request with its xid to the output.
    pub(crate) fn write(&self, xid: i32, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.frame);
        out[start + XID_OFFSET..start + XID_OFFSET + 4].copy_from_slice(&xid.to_be_bytes());
    }
}

/// Encodes a frame for `operation` into a buffer of capacity `size`. `body` appends the payload.
pub(crate) fn encode(operation: OpCode, size: usize, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::with_capacity(size);
    write_request(&mut out, 0, operation, body);
    out
}
