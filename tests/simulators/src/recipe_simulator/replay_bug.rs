//! Injected bugs in the replay of lost replies and events, which the simulation must detect.
//!
//! Clients and servers are the production code. A bug is emulated by rewriting the traffic between
//! them.

use std::collections::BTreeMap;

use quorate_proto::jute::{Decode as _, Encode as _};
use quorate_proto::{
    ErrorCode, MultiHeader, OpCode, SessionId, Txn, TxnEntry, TxnHeader, Zxid, xid,
};
use quorate_server::zab::{Entry, Packet, Request};
use quorate_simulation::ensemble::interceptor::{ConnId, Interceptor, each_frame};

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplayBug {
    /// The client replays its writes or missed events from the new server's zxid, which is too
    /// late.
    LooksBehindTheReconnect,
    /// The client replays the lost replies of an ended session from the new server's zxid.
    LooksBehindTheEnd,
    /// The client requests a replay without first sending a fencing transaction.
    AsksWithoutTransaction,
    /// The client sends a `sync` instead of that transaction.
    SyncsBeforeAsking,
    /// The server does not close a session that its client has abandoned. Only clients before
    /// version 0.2 abandon a live session.
    LeavesTheSessionOpen,
    /// The client restarts its xids on each connection.
    NumbersAnew,
    /// The server replays only the transactions on disk, not all that it has applied.
    ReadsTheDiskOnly,
    /// A server resends the requests of departed clients to the next leader.
    SendsWhatWasLeftBehind,
    /// The server replays events that it also delivers live.
    TellsAnEarlierEnd,
}

impl ReplayBug {
    /// All bugs, by name.
    pub(super) const ALL: [(&str, ReplayBug); 9] = [
        ("looks-behind-the-reconnect", Self::LooksBehindTheReconnect),
        ("looks-behind-the-end", Self::LooksBehindTheEnd),
        ("asks-without-transaction", Self::AsksWithoutTransaction),
        ("syncs-before-asking", Self::SyncsBeforeAsking),
        ("leaves-the-session-open", Self::LeavesTheSessionOpen),
        ("numbers-anew", Self::NumbersAnew),
        ("reads-the-disk-only", Self::ReadsTheDiskOnly),
        ("sends-what-was-left-behind", Self::SendsWhatWasLeftBehind),
        ("tells-an-earlier-end", Self::TellsAnEarlierEnd),
    ];

    /// Rewrites a client's frames. `shown` is the server's last zxid.
    fn ask(self, frames: &mut [u8], shown: Zxid) {
        // A slow network delivers parts of frames, which pass unchanged.
        if !is_whole_requests(frames) {
            return;
        }
        each_frame(frames, |request| {
            let looks_behind = match number(request) {
                xid::RECALL | xid::CHANGES => self == Self::LooksBehindTheReconnect,
                xid::RECALL_ENDED => self == Self::LooksBehindTheEnd,
                _ => false,
            };
            if looks_behind {
                request[8..16].copy_from_slice(&shown.0.to_be_bytes());
            }
            if request[4..] == *empty_transaction() {
                self.replace(&mut request[4..]);
            }
        });
    }

    /// Replaces the fencing transaction with another request of the same length.
    fn replace(self, transaction: &mut [u8]) {
        match self {
            Self::AsksWithoutTransaction => renumber(transaction, OpCode::WhoAmI.number()),
            Self::SyncsBeforeAsking => {
                renumber(transaction, OpCode::Sync.number());
                transaction[4..].copy_from_slice(b"\0\0\0\x05/list");
            }
            _ => {}
        }
    }
}

/// A bug, and the state that its emulation needs.
pub(super) struct Planted {
    bug: ReplayBug,
    numbers: BTreeMap<ConnId, Numbers>,
    begins: Begins,
    /// The writes that each member has sent to a leader.
    left_behind: BTreeMap<usize, Vec<Request>>,
}

impl Planted {
    pub(super) fn new(bug: ReplayBug) -> Self {
        let (numbers, begins, left_behind) = Default::default();
        Planted {
            bug,
            numbers,
            begins,
            left_behind,
        }
    }
}

impl Interceptor for Planted {
    fn requests(&mut self, id: ConnId, session: SessionId, shown: Zxid, frames: &mut [u8]) {
        self.bug.ask(frames, shown);
        if self.bug == ReplayBug::NumbersAnew {
            let numbers = self.numbers.entry(id).or_default();
            numbers.ask(frames, session, &mut self.begins);
        }
    }

    fn responses(&self, id: ConnId, frames: &mut [u8]) {
        if let Some(numbers) = self.numbers.get(&id) {
            numbers.answer(frames);
        }
        each_frame(frames, |reply| {
            if self.bug == ReplayBug::TellsAnEarlierEnd && number(reply) == xid::CHANGES {
                reply[4..12].copy_from_slice(&1_i64.to_be_bytes());
            }
        });
    }

    fn forwards(&mut self, member: usize, packet: &Packet) -> bool {
        let Packet::Request(asked) = packet else {
            return true;
        };
        if self.bug == ReplayBug::SendsWhatWasLeftBehind {
            self.left_behind
                .entry(member)
                .or_default()
                .push(asked.clone());
        }
        let is_end = asked.op == OpCode::CloseSession.number() && asked.cxid == 0;
        !(is_end && self.bug == ReplayBug::LeavesTheSessionOpen)
    }

    /// Resends uncommitted writes, even if their clients have left.
    fn follows(&mut self, member: usize, committed: &[Entry]) -> Vec<Packet> {
        let writes = self.left_behind.entry(member).or_default();
        writes.retain(|asked| !committed.iter().any(|entry| is_done(asked, entry)));
        writes.iter().cloned().map(Packet::Request).collect()
    }

    /// Rewrites a proposal to emulate Apache leaders, which do not log session moves. Only they
    /// need the fencing transaction.
    fn proposal(&self, entry: &mut Entry) {
        /// The error code directly follows the header.
        const CODE: std::ops::Range<usize> = 32..36;
        let is_needed = matches!(
            self.bug,
            ReplayBug::AsksWithoutTransaction | ReplayBug::SyncsBeforeAsking
        );
        let found = TxnEntry::from_slice(&entry.bytes);
        let is_move = found.is_ok_and(|found| matches!(found.txn, Txn::Error(ErrorCode::OK)));
        if is_needed && is_move {
            let mut bytes = entry.bytes.to_vec();
            bytes[CODE].copy_from_slice(&ErrorCode::SESSION_MOVED.0.to_be_bytes());
            entry.bytes = bytes.into();
        }
    }

    /// Rewrites a log read. An empty entry matches no session.
    fn log_read(&self, entries: &mut [Entry], upto: Zxid) {
        if self.bug == ReplayBug::ReadsTheDiskOnly {
            let unwritten = entries.iter_mut().filter(|entry| entry.zxid.0 + 3 > upto.0);
            unwritten.for_each(|entry| entry.bytes.clear());
        }
    }
}

/// Returns whether the transaction executed the request. A `SESSION_MOVED` error does not count.
fn is_done(asked: &Request, entry: &Entry) -> bool {
    let Ok(entry) = TxnEntry::from_slice(&entry.bytes) else {
        return false;
    };
    let TxnHeader {
        session_id, cxid, ..
    } = entry.header;
    (session_id, cxid) == (asked.session, asked.cxid)
        && !matches!(entry.txn, Txn::Error(ErrorCode::SESSION_MOVED))
}

/// The first xid of each connection, by session.
type Begins = BTreeMap<SessionId, Vec<i32>>;

/// The xid translation for a client that restarts its xids on each connection.
#[derive(Debug, Default)]
struct Numbers {
    /// The first xid on this connection.
    begin: Option<i32>,
    /// The requests to replay: the xid of the replay request, the translated xid and the real xid.
    recalled: Vec<(i32, i32, i32)>,
}

impl Numbers {
    /// Translates the xids in a client's frames. `begins` has the first xid of each connection.
    fn ask(&mut self, frames: &mut [u8], session: SessionId, begins: &mut Begins) {
        each_frame(frames, |request| {
            let number = number(request);
            if number > 0 {
                let begin = *self.begin.get_or_insert_with(|| {
                    begins.entry(session).or_default().push(number);
                    number
                });
                renumber(request, number - begin + 1);
            } else if [xid::RECALL, xid::RECALL_ENDED].contains(&number) {
                // The header and the zxid are followed by the list of xids, and optionally a
                // session id.
                let length = self::number(&request[16..]).cast_unsigned() as usize;
                let (xids, rest) = request[20..].split_at_mut(4 * length);
                let ended = rest
                    .first_chunk()
                    .map(|id| SessionId(i64::from_be_bytes(*id)));
                let begins = begins.entry(ended.unwrap_or(session)).or_default();
                for xid in xids.as_chunks_mut::<4>().0 {
                    let now = self::number(xid);
                    let begin = begins.iter().rfind(|begin| **begin <= now);
                    let then = now - begin.map_or(0, |begin| begin - 1);
                    self.recalled.push((number, then, now));
                    renumber(xid, then);
                }
            }
        });
    }

    /// Translates the xids in a server's frames back.
    fn answer(&self, frames: &mut [u8]) {
        each_frame(frames, |reply| {
            let number = number(reply);
            if number > 0 {
                renumber(reply, number + self.begin.map_or(0, |begin| begin - 1));
            } else if [xid::RECALL, xid::RECALL_ENDED].contains(&number) {
                each_frame(&mut reply[16..], |lost| {
                    let then = self::number(lost);
                    let mut recalled = self.recalled.iter();
                    let found = recalled.find(|(by, before, _)| (*by, *before) == (number, then));
                    renumber(lost, found.map_or(then, |(.., now)| *now));
                });
            }
        });
    }
}

/// Returns whether `bytes` consists of complete frames, each with a request header.
fn is_whole_requests(mut bytes: &[u8]) -> bool {
    const HEADER_BYTES: usize = 8;
    while let Some((length, rest)) = bytes.split_first_chunk() {
        let length = u32::from_be_bytes(*length) as usize;
        match rest.get(length..) {
            Some(next) if length >= HEADER_BYTES => bytes = next,
            _ => return false,
        }
    }
    bytes.is_empty()
}

/// Returns an empty transaction without its xid.
fn empty_transaction() -> Vec<u8> {
    let mut request = OpCode::Multi.number().to_vec();
    MultiHeader::END.encode(&mut request);
    request
}

fn number(bytes: &[u8]) -> i32 {
    i32::from_be_bytes(*bytes.first_chunk().expect("a number"))
}

fn renumber(bytes: &mut [u8], number: i32) {
    bytes[..4].copy_from_slice(&number.to_be_bytes());
}
