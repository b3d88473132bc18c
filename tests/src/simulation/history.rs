//! What clients asked and were answered, and whether one tree could have answered so.
//!
//! Writes take effect in the order of their transactions, one after the other, somewhere between
//! the request and its answer; reads show the tree behind some transaction, never an older one than
//! the session has seen, and behind a `sync` nothing older than what anybody was told before it. A
//! write without an answer may have taken effect or not, but not twice, and not behind one that its
//! client has asked for elsewhere since.
//!
//! A client that leaves a watch is told of the next change, once, and before any answer that shows
//! it, unless the connection ends.

use std::collections::{BTreeMap, VecDeque};

use quorate_proto::jute::Decode as _;
use quorate_proto::{ErrorCode, SessionId, Txn, TxnEntry, Zxid};
use quorate_server::zab::Entry;
use quorate_simulation::Checked;

use super::checker::{Chain, Z, demand};
use super::model::{Answer, Model, Op};
use super::service::ConnId;

/// One request.
#[derive(Debug)]
struct Call {
    conn: ConnId,
    session: SessionId,
    op: Op,
    /// The newest transaction that anybody was told of when it was asked.
    known: Zxid,
    /// The newest transaction that the session had to see then.
    floor: Zxid,
    /// What came back, and the transaction that the answering tree was at.
    answer: Option<(Zxid, Answer)>,
}

impl Call {
    /// Its client is told that this write, its request `cxid`, became `zxid`.
    fn became(&self, cxid: i32, zxid: Zxid, chain: &Chain) -> Checked {
        let (session, op, txn, known) = (self.session, &self.op, Z(zxid), Z(self.known));
        demand!(
            "linearizability",
            zxid > self.known,
            "{op:?} of session {session:x} became {txn}, and {known} was acknowledged before it was asked"
        );
        let header = chain.header(zxid).map(|it| (it.session_id, it.cxid));
        demand!(
            "C6",
            header == Some((session, cxid)),
            "session {session:x} is told that {txn} is its request {cxid}, and it is {header:x?}"
        );
        Ok(())
    }

    /// Applies this write to the model as the transaction `at`, and compares the answers.
    fn takes_effect(&self, at: Zxid, model: &mut Model) -> Checked {
        let expected = model.apply(self.session, &self.op);
        if let Some((zxid, answer)) = &self.answer {
            demand!(
                "linearizability",
                *zxid == at && (*answer == expected || matches!(self.op, Op::Reconfig { .. })),
                "{:?} was answered {answer:?} at {}; as {} it comes to {expected:?}",
                self.op,
                Z(*zxid),
                Z(at)
            );
        }
        Ok(())
    }
}

/// A watch that a client has left with a read.
#[derive(Debug)]
struct Watch {
    path: String,
    /// The znode as it was read, with data and version.
    node: (u64, i32),
    /// The transaction that the reading tree was at.
    since: Zxid,
    /// The change that the client was told of.
    told: Option<Zxid>,
    /// The newest transaction that the client can tell the watch by.
    until: Zxid,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct History {
    calls: Vec<Call>,
    by_cxid: BTreeMap<(SessionId, i32), usize>,
    /// The newest transaction that anybody was told of.
    known: Zxid,
    /// The last write that was acknowledged on a connection.
    last_on: BTreeMap<ConnId, Zxid>,
    /// The newest transaction that an answer on each connection has shown.
    shown: BTreeMap<ConnId, Zxid>,
    /// Watches that have not told anything yet.
    watches: BTreeMap<(ConnId, String), Watch>,
    /// Those that have.
    fired: Vec<Watch>,
    /// What a session has to see.
    floors: BTreeMap<SessionId, Zxid>,
    /// Writes that were acknowledged.
    pub writes: u64,
    /// Reads that were answered.
    pub reads: u64,
}

impl History {
    /// A session has been opened by `zxid`, or goes on at a server that is there.
    pub fn connected(&mut self, session: SessionId, zxid: Zxid) -> Checked {
        let floor = self.floors.entry(session).or_insert(Zxid(0));
        let (txn, seen) = (Z(zxid), Z(*floor));
        demand!(
            "C3",
            zxid >= *floor,
            "session {session:x} goes on at {txn}, and has seen {seen}"
        );
        *floor = zxid;
        Ok(())
    }

    /// A client asks something.
    pub fn asked(&mut self, conn: ConnId, session: SessionId, cxid: i32, op: Op) {
        let floor = self.floors.get(&session).copied().unwrap_or(Zxid(0));
        self.by_cxid.insert((session, cxid), self.calls.len());
        self.calls.push(Call {
            conn,
            session,
            op,
            known: self.known,
            floor,
            answer: None,
        });
    }

    /// A client is answered. Says whether a write was acknowledged.
    pub fn answered(
        &mut self,
        session: SessionId,
        cxid: i32,
        zxid: Zxid,
        answer: Answer,
        chain: &Chain,
    ) -> Checked<bool> {
        let Some(at) = self.by_cxid.get(&(session, cxid)) else {
            return Ok(false);
        };
        let call = &mut self.calls[*at];
        let floor = self.floors.entry(session).or_insert(Zxid(0));
        let (txn, seen, known) = (Z(zxid), Z(*floor), Z(call.known));
        demand!(
            "C3",
            zxid >= call.floor && zxid >= *floor,
            "session {session:x} is answered at {txn}, and has seen {seen}"
        );
        *floor = zxid;
        demand!(
            "linearizability",
            call.op != Op::Sync || zxid >= call.known,
            "a sync of session {session:x} is answered at {txn}, and {known} was known before it was asked"
        );
        if call.op.is_write() {
            let last = self.last_on.entry(call.conn).or_insert(Zxid(0));
            demand!(
                "C1",
                zxid > *last,
                "session {session:x} is told of {txn} behind {}",
                Z(*last)
            );
            *last = zxid;
            call.became(cxid, zxid, chain)?;
            self.writes += 1;
        } else {
            self.reads += 1;
        }
        self.known = self.known.max(zxid);
        let shown = self.shown.entry(call.conn).or_default();
        *shown = zxid.max(*shown);
        if let (Op::Get { path, watch: true }, Answer::Node(Some(node))) = (&call.op, &answer) {
            let watch = self.watches.entry((call.conn, path.clone()));
            watch.or_insert_with(|| Watch {
                path: path.clone(),
                node: *node,
                since: zxid,
                told: None,
                until: Zxid(0),
            });
        }
        call.answer = Some((zxid, answer));
        Ok(call.op.is_write())
    }

    /// A client is told that a znode was changed by `zxid`.
    pub fn notified(&mut self, conn: ConnId, zxid: Zxid, path: String) -> Checked {
        let shown = self.shown.get(&conn).copied().unwrap_or_default();
        let (txn, seen) = (Z(zxid), Z(shown));
        demand!(
            "C10",
            zxid > shown,
            "a client is told that {path} has changed at {txn}, and has seen {seen} before"
        );
        let watch = self.watches.remove(&(conn, path));
        demand!(
            "C10",
            watch.is_some(),
            "a client is told of a change at {txn} that it does not watch"
        );
        self.fired.extend(watch.map(|watch| Watch {
            told: Some(zxid),
            until: zxid,
            ..watch
        }));
        Ok(())
    }

    /// Returns all watches, in the order in which they were set.
    fn all_watches(&mut self) -> VecDeque<Watch> {
        let silent = std::mem::take(&mut self.watches).into_iter();
        let silent = silent.map(|((conn, _), watch)| Watch {
            until: self.shown.get(&conn).copied().unwrap_or_default(),
            ..watch
        });
        let mut watches: Vec<Watch> = silent.chain(self.fired.drain(..)).collect();
        watches.sort_by_key(|watch| watch.since);
        watches.into()
    }

    /// Compares all answers with what the model says, once `committed` is all that there is.
    pub fn check(&mut self, chain: &Chain, committed: Zxid) -> Checked {
        let mut model = Model::default();
        let mut watches = self.all_watches();
        let mut watching: Vec<Watch> = Vec::new();
        let mut reads: BTreeMap<Zxid, Vec<&Call>> = BTreeMap::new();
        for call in self.calls.iter().filter(|call| !call.op.is_write()) {
            if let Some((zxid, _)) = call.answer {
                reads.entry(zxid).or_default().push(call);
            }
        }
        let mut done = vec![false; self.calls.len()];
        // The last connection of each session of which a write took effect.
        let mut newest: BTreeMap<SessionId, ConnId> = BTreeMap::new();
        check_reads(reads.remove(&Zxid(0)), &mut model, Zxid(0))?;
        for entry in chain.history(committed) {
            let Some(header) = chain.header(entry.zxid) else {
                continue;
            };
            let asked = self.by_cxid.get(&(header.session_id, header.cxid));
            if refusal(entry) == Some(ErrorCode::SESSION_MOVED) {
                // Its client is at another member by now: it has changed nothing.
            } else if refusal(entry) == Some(ErrorCode::OK) {
                // It only says that a client has come to another member.
            } else if refusal(entry) == Some(ErrorCode::SESSION_EXPIRED) {
                // Its client may have ended the session at another member.
                if let Some(at) = asked {
                    done[*at] = true;
                }
            } else if let Some(at) = asked.filter(|_| header.cxid != 0) {
                let call = &self.calls[*at];
                let (op, session, txn) = (&call.op, call.session, Z(entry.zxid));
                demand!(
                    "C7",
                    !std::mem::replace(&mut done[*at], true),
                    "{op:?} took effect a second time as {txn}"
                );
                let newest = newest.entry(session).or_insert(call.conn);
                demand!(
                    "C9",
                    call.conn >= *newest,
                    "{op:?} of session {session:x} took effect as {txn}, and its client had left it behind"
                );
                *newest = call.conn;
                call.takes_effect(entry.zxid, &mut model)?;
            } else {
                let opens = header.op == Op::Open.code().number();
                let op = if opens { Op::Open } else { Op::Close };
                model.apply(header.session_id, &op);
            }
            check_reads(reads.remove(&entry.zxid), &mut model, entry.zxid)?;
            while let Some(watch) = watches.pop_front_if(|watch| watch.since < entry.zxid) {
                watching.push(watch);
            }
            check_watches(&mut watching, &model, entry.zxid)?;
        }
        let mut lost = self.calls.iter().zip(&done);
        let lost = lost.find(|(call, done)| call.op.is_write() && call.answer.is_some() && !**done);
        demand!("C6", lost.is_none(), "acknowledged and lost: {lost:?}");
        demand!(
            "C6",
            reads.is_empty(),
            "read what was never committed: {reads:?}"
        );
        Ok(())
    }
}

/// Compares the reads that were answered at a transaction with the model.
fn check_reads(reads: Option<Vec<&Call>>, model: &mut Model, at: Zxid) -> Checked {
    for call in reads.unwrap_or_default() {
        let expected = model.apply(call.session, &call.op);
        let answer = call.answer.as_ref().map(|(_, answer)| answer);
        demand!(
            "linearizability",
            answer == Some(&expected),
            "{:?} was answered {answer:?} at {}, where the model says {expected:?}",
            call.op,
            Z(at)
        );
    }
    Ok(())
}

/// Compares what clients were told of changes with what a transaction has changed, and forgets the
/// watches that it ends.
fn check_watches(watching: &mut Vec<Watch>, model: &Model, zxid: Zxid) -> Checked {
    watching.retain(|watch| watch.until >= zxid);
    for watch in &*watching {
        let has_changed = model.node(&watch.path) != Some(watch.node);
        demand!(
            "C10",
            has_changed == (watch.told == Some(zxid)),
            "{} was {}changed by {}, and its client is told of {}",
            watch.path,
            if has_changed { "" } else { "not " },
            Z(zxid),
            Z(watch.told.unwrap_or_default())
        );
    }
    Ok(())
}

/// Returns the error that a transaction stands for.
fn refusal(entry: &Entry) -> Option<ErrorCode> {
    match TxnEntry::from_slice(&entry.bytes).ok()?.txn {
        Txn::Error(err) => Some(err),
        _ => None,
    }
}
