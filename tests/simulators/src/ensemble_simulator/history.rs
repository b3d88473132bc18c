//! Records the clients' requests and responses, and checks them against a single model tree.
//!
//! Writes take effect one at a time in zxid order, between the request and its response. A read
//! returns the tree as of some transaction, never older than the session has already seen. After a
//! `sync`, it is no older than any response that preceded the `sync`. A write without a response
//! may or may not have taken effect, but not twice, not before an earlier write on its connection,
//! and not after its client has resumed the session on another connection.
//!
//! Clients reuse xids on later connections, so a transaction is matched to its request by content.
//!
//! A client that sets a watch is notified of the next change exactly once, before any response that
//! reflects the change, unless the connection closes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_proto::{ErrorCode, SessionId, Txn, TxnEntry, Zxid};
use quorate_simulation::Checked;
use quorate_simulation::world::broken;

use super::checker::{Chain, Z, demand};
use super::model::{Answer, Model, Op};
use super::service::ConnId;

/// One request.
#[derive(Debug)]
struct Call {
    conn: ConnId,
    session: SessionId,
    cxid: i32,
    op: Op,
    /// The highest zxid that any client had seen when the request was sent.
    known: Zxid,
    /// The lowest zxid that the session was allowed to see at that time.
    floor: Zxid,
    /// The zxid at which the client resumed the session on a later connection.
    abandoned: Option<Zxid>,
    /// The response, and the zxid of the tree that produced it.
    answer: Option<(Zxid, Answer)>,
}

impl Call {
    /// Checks the response that this write was committed as `zxid`.
    fn became(&self, zxid: Zxid, chain: &Chain) -> Checked {
        let (session, op, txn, known) = (self.session, &self.op, Z(zxid), Z(self.known));
        demand!(
            "linearizability",
            zxid > self.known,
            "{op:?} of session {session:x} became {txn}, and {known} was acknowledged before it was asked"
        );
        let entry = chain.txn(zxid);
        demand!(
            "C6",
            entry.as_ref().is_some_and(|entry| self.can_become(entry)),
            "session {session:x} is notified that {txn} is its request {op:?}, and it is {entry:?}"
        );
        Ok(())
    }

    /// Returns whether a transaction has the session, the xid and the content of this request.
    fn can_become(&self, entry: &TxnEntry<'_>) -> bool {
        (entry.header.session_id, entry.header.cxid) == (self.session, self.cxid)
            && self.op.can_become(&entry.txn)
    }

    /// Returns whether this write, executed on `model`, succeeds or fails as `txn` does.
    fn has_outcome(&self, txn: &Txn<'_>, model: &Model) -> bool {
        match (model.clone().apply(self.session, &self.op), txn) {
            (Answer::Failed(expected), Txn::Error(err)) => expected == *err,
            (Answer::Failed(_), _) | (_, Txn::Error(_)) => matches!(self.op, Op::Reconfig { .. }),
            _ => true,
        }
    }

    /// Applies this write to the model as the transaction `at`, and compares the results.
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

/// A watch that a client set with a read.
#[derive(Debug)]
struct Watch {
    path: String,
    /// The znode as it was read, with data and version.
    node: (u64, i32),
    /// The zxid of the tree at the read.
    since: Zxid,
    /// The change that the client was notified of.
    told: Option<Zxid>,
    /// The highest zxid up to which the client can tell whether the watch should have fired.
    until: Zxid,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct History {
    calls: Vec<Call>,
    by_cxid: BTreeMap<(ConnId, i32), usize>,
    /// The writes that were acknowledged, by their zxids.
    by_zxid: BTreeMap<Zxid, usize>,
    /// The highest zxid that any client has seen.
    known: Zxid,
    /// The last write that was acknowledged on a connection.
    last_on: BTreeMap<ConnId, Zxid>,
    /// The highest zxid in a response on each connection.
    shown: BTreeMap<ConnId, Zxid>,
    /// Watches that have not fired yet.
    watches: BTreeMap<(ConnId, String), Watch>,
    /// Watches that have fired.
    fired: Vec<Watch>,
    /// The lowest zxid that each session may see.
    floors: BTreeMap<SessionId, Zxid>,
    /// Writes that were acknowledged.
    pub writes: u64,
    /// Reads that completed.
    pub reads: u64,
}

impl History {
    /// Records that a session was opened by `zxid`, or resumed on a server at that zxid.
    pub fn connected(&mut self, conn: ConnId, session: SessionId, zxid: Zxid) -> Checked {
        let floor = self.floors.entry(session).or_insert(Zxid(0));
        let (txn, seen) = (Z(zxid), Z(*floor));
        demand!(
            "C3",
            zxid >= *floor,
            "session {session:x} goes on at {txn}, and has seen {seen}"
        );
        *floor = zxid;
        for call in &mut self.calls {
            if call.session == session && call.conn < conn {
                call.abandoned.get_or_insert(zxid);
            }
        }
        Ok(())
    }

    /// Records a request.
    pub fn asked(&mut self, conn: ConnId, session: SessionId, cxid: i32, op: Op) {
        let floor = self.floors.get(&session).copied().unwrap_or(Zxid(0));
        self.by_cxid.insert((conn, cxid), self.calls.len());
        self.calls.push(Call {
            conn,
            session,
            cxid,
            op,
            known: self.known,
            floor,
            abandoned: None,
            answer: None,
        });
    }

    /// Records a response. Returns whether it acknowledges a write.
    pub fn answered(
        &mut self,
        conn: ConnId,
        cxid: i32,
        zxid: Zxid,
        answer: Answer,
        chain: &Chain,
    ) -> Checked<bool> {
        let Some(at) = self.by_cxid.get(&(conn, cxid)) else {
            return Ok(false);
        };
        let call = &mut self.calls[*at];
        let session = call.session;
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
            call.became(zxid, chain)?;
            self.by_zxid.insert(zxid, *at);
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

    /// Records a watch event for a change made by `zxid`.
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

    /// Checks all responses against the model, with `committed` as the final history.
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
        let mut executed = Executed::default();
        check_reads(reads.remove(&Zxid(0)), &mut model, Zxid(0))?;
        for entry in chain.history(committed) {
            if let Some(txn) = chain.txn(entry.zxid) {
                self.execute(&txn, &mut model, &mut executed)?;
            }
            check_reads(reads.remove(&entry.zxid), &mut model, entry.zxid)?;
            while let Some(watch) = watches.pop_front_if(|watch| watch.since < entry.zxid) {
                watching.push(watch);
            }
            check_watches(&mut watching, &model, entry.zxid)?;
        }
        let mut acknowledged = self.by_zxid.iter();
        let lost = acknowledged.find(|(zxid, _)| !chain.contains(committed, **zxid));
        let lost = lost.map(|(_, at)| &self.calls[*at]);
        demand!("C6", lost.is_none(), "acknowledged and lost: {lost:?}");
        demand!(
            "C6",
            reads.is_empty(),
            "read what was never committed: {reads:?}"
        );
        Ok(())
    }

    /// Applies a committed transaction to the model, as the request that it stands for.
    fn execute(&self, entry: &TxnEntry<'_>, model: &mut Model, executed: &mut Executed) -> Checked {
        let (session, zxid) = (entry.header.session_id, entry.header.zxid);
        match entry.txn {
            // These only record that a client has moved to another member, or closed its session there.
            Txn::Error(ErrorCode::OK | ErrorCode::SESSION_MOVED | ErrorCode::SESSION_EXPIRED) => {}
            Txn::CreateSession(_) => drop(model.apply(session, &Op::Open)),
            Txn::CloseSession(_) if entry.header.cxid == 0 => {
                drop(model.apply(session, &Op::Close));
            }
            _ => {
                let Some(at) = self.request_of(entry, model, executed) else {
                    return broken("linearizability", format!("no request explains {entry:?}"));
                };
                executed.admits(at, &self.calls[at], zxid)?;
                executed.calls.insert(at);
                executed.last.insert(session, at);
                self.calls[at].takes_effect(zxid, model)?;
            }
        }
        Ok(())
    }

    /// Returns the request that became a transaction. If several could have, prefers the oldest that
    /// violates no invariant.
    fn request_of(
        &self,
        entry: &TxnEntry<'_>,
        model: &Model,
        executed: &Executed,
    ) -> Option<usize> {
        let zxid = entry.header.zxid;
        if let Some(at) = self.by_zxid.get(&zxid) {
            return Some(*at);
        }
        let calls = self.calls.iter().enumerate();
        let possible = calls.filter(|(_, call)| {
            call.can_become(entry) && call.known < zxid && call.has_outcome(&entry.txn, model)
        });
        let best = possible.min_by_key(|(at, call)| {
            (
                executed.admits(*at, call, zxid).is_err(),
                call.answer.is_some(),
            )
        });
        best.map(|(at, _)| at)
    }
}

/// The writes that have taken effect, by their positions in the history.
#[derive(Debug, Default)]
struct Executed {
    calls: BTreeSet<usize>,
    /// The last one of each session.
    last: BTreeMap<SessionId, usize>,
}

impl Executed {
    /// Checks that the write at position `at` may take effect next, as `zxid`.
    fn admits(&self, at: usize, call: &Call, zxid: Zxid) -> Checked {
        let (op, session, txn) = (&call.op, call.session, Z(zxid));
        demand!(
            "C7",
            !self.calls.contains(&at),
            "{op:?} took effect a second time as {txn}"
        );
        demand!(
            "C9",
            call.abandoned.is_none_or(|resumed| zxid <= resumed),
            "{op:?} of session {session:x} took effect as {txn}, and its client had left it behind"
        );
        demand!(
            "C1",
            self.last.get(&session).is_none_or(|last| *last < at),
            "{op:?} of session {session:x} took effect as {txn}, after a later write"
        );
        Ok(())
    }
}

/// Checks the reads that were served at a transaction against the model.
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

/// Checks the watch events against a transaction's changes, and removes the watches that it
/// triggers.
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
