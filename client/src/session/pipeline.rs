//! Request pipelining: assigns xids, encodes the client's own requests, and tracks the requests in
//! flight.

use std::collections::VecDeque;

use quorate_proto::jute::Encode;
use quorate_proto::{
    AddWatchMode, ErrorCode, MultiHeader, OpCode, PathRecord, ReplyHeader, SetWatches,
    WatchRequest as WatchRecord, xid,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::net::transport::Transport;
use crate::net::wire::{Wire, write_request};
use crate::session::request::{Failure, Request, Response, WatchRequest};
use crate::watch::event::WatchKind;
use crate::watch::registry::{Registry, Removal};

/// A request in flight.
pub(super) struct InFlight {
    pub(super) xid: i32,
    pub(super) sent_at: Instant,
    /// The offset of the end of its frame in the connection's output.
    pub(super) end: u64,
    pub(super) role: Role,
}

/// The purpose of a request, which determines how its reply is handled.
pub(super) enum Role {
    Respond {
        respond: oneshot::Sender<Result<Response, Failure>>,
        operation: OpCode,
        watch: Option<WatchRequest>,
        /// Whether the reply is valid only if the preceding barrier succeeded.
        synced: bool,
        /// The encoded request, kept for resending until this server has responded to anything.
        frame: Vec<u8>,
    },
    /// A barrier for the reads that follow.
    Barrier,
    /// The query for the server's protocol extensions.
    Extensions,
    /// The transaction that fences off all requests sent on earlier connections.
    Fence,
    /// A heartbeat through the leader.
    Heartbeat,
    /// A sync whose reply shows how far the ensemble's history goes.
    History,
    Removal(Removal),
    /// Restores a persistent watch on this path, which the preceding request may have replaced.
    Renewal(Box<str>),
    /// Checks whether the one-shot watches on this path have missed a change.
    WatchCheck(Box<str>),
    Close,
}

/// The sending side of a connection.
pub(super) struct Pipeline {
    pub(super) wire: Wire<Transport>,
    /// The requests in flight, in the order in which they were sent.
    pub(super) in_flight: VecDeque<InFlight>,
    pub(super) next_xid: i32,
    /// The number of `setWatches` requests in flight.
    pub(super) unset_watches: usize,
}

impl Pipeline {
    pub(super) fn new(wire: Wire<Transport>, next_xid: i32) -> Self {
        Pipeline {
            wire,
            in_flight: VecDeque::new(),
            next_xid,
            unset_watches: 0,
        }
    }

    /// Encodes a request with the next xid, and returns that xid.
    pub(super) fn write(&mut self, operation: OpCode, body: impl FnOnce(&mut Vec<u8>)) -> i32 {
        let xid = self.take_xid();
        write_request(self.wire.output(), xid, operation, body);
        xid
    }

    /// Sets a persistent watch again.
    pub(super) fn renew(&mut self, stream: WatchKind, path: Box<str>) {
        let mode = match stream {
            WatchKind::PersistentRecursive => AddWatchMode::PersistentRecursive,
            _ => AddWatchMode::Persistent,
        };
        let xid = self.write(OpCode::AddWatch, |out| {
            let path = &*path;
            let kind = mode.number();
            WatchRecord { path, kind }.encode(out);
        });
        self.wait_for(xid, Role::Renewal(path));
    }

    /// Sends a transaction that changes nothing but needs a quorum to commit.
    pub(super) fn send_empty_transaction(&mut self, role: Role) {
        let xid = self.write(OpCode::Multi, |out| {
            MultiHeader::END.encode(out);
        });
        self.wait_for(xid, role);
    }

    pub(super) fn sync(&mut self, path: &str, role: Role) {
        let xid = self.write(OpCode::Sync, |out| {
            PathRecord { path }.encode(out);
        });
        self.wait_for(xid, role);
    }

    /// Restores all watches of the session with `setWatches` requests.
    pub(super) fn send_watches(&mut self, registry: &mut Registry, relative_zxid: i64) {
        for watches in registry.set_again(relative_zxid) {
            self.unset_watches += 1;
            let with_streams =
                !watches.persistent.is_empty() || !watches.persistent_recursive.is_empty();
            // Servers before 3.6 do not support `setWatches2`.
            if with_streams {
                write_request(
                    self.wire.output(),
                    xid::SET_WATCHES,
                    OpCode::SetWatches2,
                    |out| watches.encode(out),
                );
            } else {
                let watches = SetWatches {
                    relative_zxid: watches.relative_zxid,
                    data: watches.data,
                    exist: watches.exist,
                    child: watches.child,
                };
                write_request(
                    self.wire.output(),
                    xid::SET_WATCHES,
                    OpCode::SetWatches,
                    |out| watches.encode(out),
                );
            }
        }
    }

    /// Sends a `removeWatches` request.
    pub(super) fn send_removal(&mut self, removal: Removal) {
        let xid = self.write(OpCode::RemoveWatches, |out| {
            WatchRecord {
                path: &removal.path,
                kind: removal.kind.number(),
            }
            .encode(out);
        });
        self.wait_for(xid, Role::Removal(removal));
    }

    /// Sends a `closeSession` request.
    pub(super) fn send_close(&mut self) {
        let xid = self.write(OpCode::CloseSession, |_| {});
        self.wait_for(xid, Role::Close);
    }

    pub(super) fn take_xid(&mut self) -> i32 {
        let xid = self.next_xid;
        self.next_xid = xid.checked_add(1).unwrap_or(1);
        xid
    }

    pub(super) fn wait_for(&mut self, xid: i32, role: Role) {
        debug_assert!(xid > 0, "xid {xid} is reserved");
        self.in_flight.push_back(InFlight {
            xid,
            sent_at: Instant::now(),
            end: self.wire.end(),
            role,
        });
    }

    /// Removes and returns the request that a reply belongs to.
    ///
    /// That is the oldest one, except that Apache ZooKeeper with `enableEagerACLCheck` rejects a
    /// write ahead of earlier replies, with zxid 0.
    pub(super) fn take_request(&mut self, reply: &ReplyHeader) -> Option<InFlight> {
        let may_overtake = reply.zxid == 0 && reply.err != ErrorCode::OK;
        let candidates = if may_overtake { usize::MAX } else { 1 };
        let mut requests = self.in_flight.iter().take(candidates);
        let position = requests.position(|request| request.xid == reply.xid)?;
        self.in_flight.remove(position)
    }

    /// Removes and returns the application's requests in flight, for resending after a server has
    /// rejected all of them for lack of a credential.
    pub(super) fn take_back(&mut self) -> Vec<Request> {
        let mut requests = Vec::new();
        for InFlight { role, .. } in self.in_flight.drain(..) {
            if let Role::Respond {
                respond,
                operation,
                watch,
                synced,
                frame,
            } = role
            {
                requests.push(Request {
                    frame,
                    operation,
                    respond,
                    watch,
                    synced,
                    needs_check: false,
                    retraction: None,
                });
            }
        }
        requests
    }
}
