//! Manual operator actions, sent through a dedicated server. Also deletes empty containers, as
//! real servers do.

use std::sync::Arc;

use quorate_proto::jute::Encode as _;
use quorate_proto::{OpCode, SessionId, VersionRequest};
use quorate_server::tree::{Node, Owner};
use quorate_server::zab::{Link, Packet, PacketSource, Request, ServerId};

use super::{Ensemble, Event};
use crate::executor::ProcessId;

/// The id of the operators' server.
const SID: ServerId = ServerId(100);
/// The operators' session.
const SESSION: SessionId = SessionId(SID.0 << 56);
/// Their session timeout, in milliseconds.
const TIMEOUT: i32 = 10_000;

fn request(session: SessionId, op: OpCode, body: Vec<u8>) -> Packet {
    Packet::Request(Request {
        session,
        cxid: 1,
        op: op.number(),
        body: body.into(),
        ids: Arc::default(),
    })
}

pub(super) fn deleting(path: &str) -> (OpCode, Vec<u8>) {
    let version = -1;
    (OpCode::Delete, VersionRequest { path, version }.to_vec())
}

impl Ensemble {
    /// Returns the session of a process, if it has a live one.
    fn session_of(&self, process: ProcessId) -> Option<SessionId> {
        let mut conns = self.conns.values().rev();
        let conn = conns.find(|conn| conn.process == process && conn.session != SessionId(0))?;
        let known = self.truth.session_timeout(conn.session).is_some();
        known.then_some(conn.session)
    }

    /// Delivers packets from the operators' server to the leader.
    fn operate(&mut self, packets: Vec<Packet>) {
        let Some(leader) = self.leader else {
            return;
        };
        let link = Link(0);
        let service = &self.members[leader].service;
        service.learner_joined(link, SID, true);
        let packets = packets.into_iter();
        service.deliver(
            packets
                .map(|packet| (PacketSource::Learner(link), packet))
                .collect(),
        );
        service.learner_left(link);
        self.settle(leader);
    }

    /// Closes the session of a process by resuming it, as any client with its credentials can.
    pub fn expire_session(&mut self, process: ProcessId) {
        let Some(session) = self.session_of(process) else {
            return;
        };
        self.note(|| format!("session {session:x} is ended"));
        let mut resumed = Vec::new();
        session.encode(&mut resumed);
        TIMEOUT.encode(&mut resumed);
        let close = request(session, OpCode::CloseSession, Vec::new());
        self.operate(vec![Packet::Revalidate(resumed.into()), close]);
    }

    /// Deletes the ephemeral znodes of a process, except its receipts.
    pub fn evict(&mut self, process: ProcessId) {
        let Some(session) = self.session_of(process) else {
            return;
        };
        let owned = self.truth.ephemerals(session).map(Node::path);
        let owned = owned.filter(|path| !path.starts_with("/quorate/"));
        let mut owned: Vec<_> = owned.map(str::to_owned).collect();
        owned.sort_unstable();
        self.delete(&owned);
    }

    /// Deletes the containers that have lost their last child.
    pub(super) fn remove_containers(&mut self) {
        self.after(10 * self.profile.poll(), Event::RemoveContainers);
        let empty = self.paths(|node| {
            let is_used = node.persisted().cversion > 0;
            node.owner() == Owner::Container && is_used && node.child_count() == 0
        });
        if !empty.is_empty() {
            self.delete(&empty);
        }
    }

    /// Returns the sorted paths of all znodes that match `wanted`.
    pub(crate) fn paths(&self, wanted: impl Fn(&Node) -> bool) -> Vec<String> {
        let mut found = Vec::new();
        let mut left = Vec::from_iter(self.truth.get("/"));
        while let Some(node) = left.pop() {
            left.extend(self.truth.children(node));
            if wanted(node) {
                found.push(node.path().to_owned());
            }
        }
        found.sort_unstable();
        found
    }

    fn delete(&mut self, paths: &[String]) {
        self.operate_as_one(paths.iter().map(|path| deleting(path)).collect());
    }

    /// Sends requests in a short-lived session.
    pub(super) fn operate_as_one(&mut self, requests: Vec<(OpCode, Vec<u8>)>) {
        let mut timeout = Vec::new();
        TIMEOUT.encode(&mut timeout);
        let mut packets = vec![request(SESSION, OpCode::CreateSession, timeout)];
        let requests = requests.into_iter();
        packets.extend(requests.map(|(op, body)| request(SESSION, op, body)));
        packets.push(request(SESSION, OpCode::CloseSession, Vec::new()));
        self.operate(packets);
    }
}
