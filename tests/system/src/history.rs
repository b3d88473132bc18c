//! Records client histories under server faults, and checks them for consistency.
//!
//! Every write stores a unique number, and almost every response carries the zxid at which the
//! ensemble ordered it. The checker therefore needs no search: the zxids give the order of the
//! writes, and each response is checked against that order.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// The unique number that a write stores as its data. 0 is the initial value.
pub type WriteId = u64;

/// An operation invoked by a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Asked {
    /// Sets a register, optionally conditional on its version.
    Set(WriteId, usize, Option<i32>),
    /// Sets two registers in one transaction.
    SetBoth(WriteId, [usize; 2]),
    /// Creates a sequential znode.
    Push(WriteId),
    /// Deletes a sequential znode and sets a register in one transaction.
    Take(WriteId, String, usize),
    /// Creates an ephemeral znode.
    Mark(WriteId),
    /// Deletes the ephemeral znode of another write.
    Unmark(WriteId),
    /// Reads a register.
    Get(usize),
    /// Reads a register after a sync.
    SyncGet(usize),
    /// Checks whether the ephemeral znode of a write exists.
    Find(WriteId),
}

/// The value of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The write that stored it.
    pub id: WriteId,
    /// The number of times the register was set.
    pub version: i32,
    /// The zxid of the last write.
    pub zxid: i64,
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Registers were set: the version of each, and the zxid of the transaction.
    Set(Vec<i32>, i64),
    /// A znode was created: its name and zxid.
    Created(String, i64),
    /// A znode was deleted.
    Deleted,
    /// The value of a register.
    Held(Held),
    /// Whether the znode exists.
    Found(bool),
    /// The operation was definitely not applied.
    Refused,
    /// The outcome is unknown: the operation may have been applied, or may still be.
    Unknown,
}

/// An operation and its result.
#[derive(Debug, Clone)]
pub struct Call {
    /// The operation.
    pub asked: Asked,
    /// The result.
    pub answer: Answer,
    /// The invocation time, relative to the start of the history.
    pub invoked: Duration,
    /// The completion time.
    pub answered: Duration,
}

/// How a session ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The ensemble closed it.
    Closed,
    /// The client abandoned it. The ensemble has expired it, or will.
    Lost,
}

/// The history of one session, in invocation order.
#[derive(Debug, Clone, Default)]
pub struct Conversation {
    /// The session id, which owns its ephemeral znodes.
    pub session: i64,
    /// How it ended, if it did.
    pub end: Option<End>,
    /// The calls, in invocation order.
    pub calls: Vec<Call>,
}

/// The final state of the ensemble.
#[derive(Debug, Clone, Default)]
pub struct Remains {
    /// Every register.
    pub registers: Vec<Held>,
    /// Sequential znodes by name, with the write that created each and its zxid.
    pub queue: BTreeMap<String, (WriteId, i64)>,
    /// Ephemeral znodes by write, each with its owner.
    pub marks: BTreeMap<WriteId, i64>,
}

/// Statistics of a history that passed the check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Writes that were acknowledged.
    pub acknowledged: usize,
    /// Writes of unknown outcome.
    pub unknown: usize,
    /// Writes of unknown outcome whose effect was observed.
    pub landed: usize,
    /// Reads that completed.
    pub reads: usize,
    /// The longest time in which no write was acknowledged.
    pub longest_gap: Duration,
}

/// Checks a history against the final state. With `strict`, a read after a sync must reflect all
/// previously acknowledged writes, which holds if all servers are Quorate.
///
/// # Errors
///
/// Returns every consistency violation.
pub fn check(
    conversations: &[Conversation],
    remains: &Remains,
    strict: bool,
) -> Result<Summary, Vec<String>> {
    let mut checker = Checker::new(conversations, remains);
    checker.read_registers();
    checker.read_names();
    checker.check_real_time();
    checker.check_registers();
    checker.check_conditions();
    checker.check_atomicity();
    checker.check_queue();
    checker.check_marks();
    for conversation in conversations {
        checker.check_conversation(conversation);
    }
    if strict {
        checker.check_synced();
    }
    if checker.wrong.is_empty() {
        Ok(checker.summary())
    } else {
        Err(checker.wrong)
    }
}

impl Asked {
    /// Returns the id of this write, if it stores one.
    pub fn id(&self) -> Option<WriteId> {
        match self {
            Asked::Set(id, ..)
            | Asked::SetBoth(id, _)
            | Asked::Push(id)
            | Asked::Take(id, ..)
            | Asked::Mark(id) => Some(*id),
            _ => None,
        }
    }

    /// Returns whether this is a write.
    pub fn is_write(&self) -> bool {
        self.id().is_some() || matches!(self, Asked::Unmark(_))
    }

    fn registers(&self) -> &[usize] {
        match self {
            Asked::Set(_, register, _)
            | Asked::Take(_, _, register)
            | Asked::Get(register)
            | Asked::SyncGet(register) => std::slice::from_ref(register),
            Asked::SetBoth(_, both) => both,
            _ => &[],
        }
    }
}

impl Call {
    /// Returns the zxid, if this acknowledges a write.
    fn zxid(&self) -> Option<i64> {
        match self.answer {
            Answer::Set(_, zxid) | Answer::Created(_, zxid) => Some(zxid),
            _ => None,
        }
    }

    fn is_acknowledged(&self) -> bool {
        self.zxid().is_some() || self.answer == Answer::Deleted
    }

    /// Returns the register values that this call observed, by register.
    fn told(&self) -> Vec<(usize, Held)> {
        let registers = self.asked.registers().iter().copied();
        match (&self.answer, self.asked.id()) {
            (Answer::Held(held), _) => registers.map(|register| (register, *held)).collect(),
            (Answer::Set(versions, zxid), Some(id)) => registers
                .zip(versions)
                .map(|(register, version)| {
                    let (version, zxid) = (*version, *zxid);
                    (register, Held { id, version, zxid })
                })
                .collect(),
            _ => Vec::new(),
        }
    }
}

struct Checker<'a> {
    conversations: &'a [Conversation],
    remains: &'a Remains,
    /// Every call that is a write with a number.
    writes: HashMap<WriteId, &'a Call>,
    /// The observed value of each register at each version.
    registers: Vec<BTreeMap<i32, Held>>,
    /// The same values by zxid.
    by_zxid: Vec<BTreeMap<i64, Held>>,
    /// The zxids of the writes whose effect was observed.
    seen: HashMap<WriteId, i64>,
    wrong: Vec<String>,
}

impl<'a> Checker<'a> {
    fn new(conversations: &'a [Conversation], remains: &'a Remains) -> Self {
        let calls = conversations.iter().flat_map(|c| &c.calls);
        Checker {
            conversations,
            remains,
            writes: calls.filter_map(|c| Some((c.asked.id()?, c))).collect(),
            registers: vec![BTreeMap::new(); remains.registers.len()],
            by_zxid: vec![BTreeMap::new(); remains.registers.len()],
            seen: HashMap::new(),
            wrong: Vec::new(),
        }
    }

    fn calls(&self) -> impl Iterator<Item = &'a Call> + use<'a> {
        self.conversations.iter().flat_map(|c| &c.calls)
    }

    fn wrong(&mut self, what: String) {
        self.wrong.push(what);
    }

    fn has_landed(&self, call: &Call) -> bool {
        let id = call.asked.id();
        id.is_some_and(|id| self.seen.contains_key(&id))
    }

    /// Records that a write took effect at `zxid`, as observed at time `at`.
    fn see(&mut self, id: WriteId, zxid: i64, at: Duration) {
        let Some(call) = self.writes.get(&id).copied() else {
            if id != 0 {
                self.wrong(format!("{id} at {zxid:#x} was never asked for"));
            }
            return;
        };
        if call.answer == Answer::Refused {
            self.wrong(format!("{call:?} was refused and is there at {zxid:#x}"));
        }
        if at < call.invoked {
            self.wrong(format!("{call:?} was seen at {at:?}, before it was asked"));
        }
        if call.zxid().is_some_and(|told| told != zxid) {
            self.wrong(format!("{call:?} is there at {zxid:#x}"));
        }
        let before = *self.seen.entry(id).or_insert(zxid);
        if before != zxid {
            self.wrong(format!("{call:?} landed at {before:#x} and at {zxid:#x}"));
        }
    }

    /// Collects the values of each register, on which all observations must agree.
    fn read_registers(&mut self) {
        let remains = self.remains.registers.iter().copied().enumerate();
        let remains = remains.map(|(register, held)| (register, held, Duration::MAX));
        let told = self.calls().flat_map(|call| {
            let told = call.told().into_iter();
            told.map(|(register, held)| (register, held, call.answered))
        });
        for (register, held, at) in told.chain(remains).collect::<Vec<_>>() {
            self.see(held.id, held.zxid, at);
            self.by_zxid[register].entry(held.zxid).or_insert(held);
            let before = *self.registers[register].entry(held.version).or_insert(held);
            if before != held {
                self.wrong(format!("register {register}: both {before:?} and {held:?}"));
            }
        }
    }

    /// Collects the sequential znodes. Each must have one name, and names must follow zxid order.
    fn read_names(&mut self) {
        let remains = self.remains.queue.iter();
        let remains = remains.map(|(name, (id, zxid))| (name, *id, *zxid, Duration::MAX));
        let told = self
            .calls()
            .filter_map(|call| match (&call.asked, &call.answer) {
                (Asked::Push(id), Answer::Created(name, zxid)) => {
                    Some((name, *id, *zxid, call.answered))
                }
                _ => None,
            });
        let mut by_name = BTreeMap::new();
        for (name, id, zxid, at) in told.chain(remains).collect::<Vec<_>>() {
            self.see(id, zxid, at);
            let before = *by_name.entry(name).or_insert((id, zxid));
            if before != (id, zxid) {
                self.wrong(format!(
                    "{name} is of two writes: {before:?}, {id} at {zxid:#x}"
                ));
            }
        }
        let pairs = by_name.iter().zip(by_name.iter().skip(1));
        for ((left, (_, earlier)), (right, (_, later))) in pairs {
            if earlier >= later {
                self.wrong(format!("{left} at {earlier:#x} and {right} at {later:#x}"));
            }
        }
    }

    /// A write invoked after another was acknowledged is ordered after it.
    fn check_real_time(&mut self) {
        let ordered = |call: &&Call| call.zxid().is_some();
        let mut by_invocation: Vec<&Call> = self.calls().filter(ordered).collect();
        let mut by_answer = by_invocation.clone();
        by_invocation.sort_by_key(|call| call.invoked);
        by_answer.sort_by_key(|call| call.answered);
        let mut answered = by_answer.into_iter().peekable();
        let mut latest: Option<&Call> = None;
        for call in by_invocation {
            while let Some(earlier) = answered.next_if(|earlier| earlier.answered < call.invoked) {
                if latest.is_none_or(|latest| latest.zxid() < earlier.zxid()) {
                    latest = Some(earlier);
                }
            }
            if let Some(latest) = latest.filter(|latest| latest.zxid() >= call.zxid()) {
                self.wrong(format!(
                    "{call:?} was asked behind {latest:?}, which is later"
                ));
            }
        }
        let mut owners = HashMap::new();
        for (id, zxid) in self.seen.clone() {
            if let Some(other) = owners.insert(zxid, id).filter(|_| zxid != 0 && id != 0) {
                self.wrong(format!("{id} and {other} have one zxid, {zxid:#x}"));
            }
        }
    }

    /// A register's versions increase with the zxids and end at the final state, and each version
    /// comes from exactly one write.
    fn check_registers(&mut self) {
        for (register, versions) in self.registers.clone().into_iter().enumerate() {
            let all: Vec<Held> = versions.values().copied().collect();
            for pair in all.windows(2).filter(|pair| pair[0].zxid >= pair[1].zxid) {
                self.wrong(format!("register {register}: {pair:?}"));
            }
            let ids: BTreeSet<WriteId> = all.iter().map(|held| held.id).collect();
            if ids.len() < all.len() {
                self.wrong(format!("register {register}: a write landed twice"));
            }
            let last = self.remains.registers[register];
            for lost in all.iter().filter(|held| held.version > last.version) {
                self.wrong(format!(
                    "register {register}: {lost:?} is lost, {last:?} remains"
                ));
            }
            // Not `BTreeMap::range`, which panics for a register that was never written.
            let written = 1..=last.version;
            let known = versions.keys().filter(|v| written.contains(*v)).count();
            let hidden = usize::try_from(last.version)
                .unwrap_or(0)
                .saturating_sub(known);
            let may_have = self.writes.values().filter(|call| {
                call.answer == Answer::Unknown
                    && call.asked.registers().contains(&register)
                    && call.asked.id().is_some_and(|id| !ids.contains(&id))
            });
            if hidden > may_have.count() {
                let text = format!("register {register}: {hidden} versions of nobody");
                self.wrong(text);
            }
        }
    }

    /// A conditional write succeeds only if its condition holds.
    fn check_conditions(&mut self) {
        for call in self.calls() {
            if let (Asked::Set(_, _, Some(expected)), Answer::Set(versions, _)) =
                (&call.asked, &call.answer)
                && versions[0] != expected + 1
            {
                self.wrong(format!("{call:?} met another version"));
            }
        }
    }

    /// A transaction observed in one register also applied to the other, possibly unobserved.
    fn check_atomicity(&mut self) {
        for call in self.calls() {
            let Asked::SetBoth(id, both) = call.asked else {
                continue;
            };
            let Some(zxid) = self.seen.get(&id).copied() else {
                continue;
            };
            for register in both {
                let values = &self.by_zxid[register];
                let after = values.range(zxid..).next().map(|(_, held)| held);
                let before = values.range(..zxid).next_back().map(|(_, held)| held);
                let version = |held: Option<&Held>| held.map_or(0, |held| held.version);
                let there = after.is_some_and(|held| held.zxid == zxid);
                if !there && version(after) <= version(before) + 1 {
                    self.wrong(format!("{call:?} is not in register {register}"));
                }
            }
        }
    }

    /// A pushed znode exists unless it was taken, and a take is atomic with its register write.
    fn check_queue(&mut self) {
        let mut takes: HashMap<&str, Vec<&Call>> = HashMap::new();
        for call in self.calls() {
            if let Asked::Take(_, name, _) = &call.asked
                && call.answer != Answer::Refused
            {
                takes.entry(name).or_default().push(call);
            }
        }
        for (name, takes) in &takes {
            let landed: Vec<_> = takes.iter().filter(|call| self.has_landed(call)).collect();
            if landed.len() > 1 {
                self.wrong(format!("{name} was taken twice: {landed:?}"));
            } else if !landed.is_empty() && self.remains.queue.contains_key(*name) {
                self.wrong(format!("{name} was taken and is there: {landed:?}"));
            }
        }
        for call in self.calls() {
            if let (Asked::Push(_), Answer::Created(name, _)) = (&call.asked, &call.answer)
                && !self.remains.queue.contains_key(name)
                && !takes.contains_key(name.as_str())
            {
                self.wrong(format!("{call:?} is lost"));
            }
        }
    }

    /// An ephemeral znode exists as long as its session, unless it was deleted earlier.
    fn check_marks(&mut self) {
        let mut owners = HashMap::new();
        for conversation in self.conversations {
            let mut last_unmarks = HashMap::new();
            for call in &conversation.calls {
                if let Asked::Unmark(id) = call.asked {
                    last_unmarks.insert(id, &call.answer);
                }
            }
            for call in &conversation.calls {
                let Asked::Mark(id) = call.asked else {
                    continue;
                };
                owners.insert(id, conversation.session);
                let there = self.remains.marks.contains_key(&id);
                let deleted = last_unmarks.get(&id).copied();
                let may_be = conversation.end != Some(End::Closed)
                    && call.answer != Answer::Refused
                    && deleted != Some(&Answer::Deleted);
                let must_be = may_be
                    && conversation.end.is_none()
                    && call.is_acknowledged()
                    && deleted != Some(&Answer::Unknown);
                if there && !may_be || !there && must_be {
                    let presence = if there { "is there" } else { "is gone" };
                    let Conversation { session, end, .. } = conversation;
                    self.wrong(format!(
                        "{call:?} of session {session:#x} {presence}; end: {end:?}, deleted: {deleted:?}"
                    ));
                }
            }
        }
        for (id, owner) in &self.remains.marks {
            if owners.get(id) != Some(owner) {
                self.wrong(format!("the ephemeral {id} belongs to {owner:#x}"));
            }
        }
    }

    /// A session's reads are monotonic, regardless of the server it is connected to.
    fn check_conversation(&mut self, conversation: &Conversation) {
        let mut seen = 0;
        let mut marks: HashMap<WriteId, bool> = HashMap::new();
        for call in &conversation.calls {
            if let Some(zxid) = call.zxid().filter(|zxid| *zxid <= seen) {
                self.wrong(format!("{call:?} is at {zxid:#x}, but {seen:#x} was seen"));
            }
            if let Answer::Held(held) = &call.answer {
                let register = call.asked.registers()[0];
                let newest = self.by_zxid[register].range(..=seen).next_back();
                if let Some((_, newest)) = newest.filter(|(_, it)| it.version > held.version) {
                    self.wrong(format!("{call:?}, but {seen:#x} was seen and {newest:?}"));
                }
            }
            match (&call.asked, &call.answer) {
                (Asked::Mark(id), Answer::Created(..)) => {
                    marks.insert(*id, true);
                }
                (Asked::Unmark(id), Answer::Deleted) => {
                    marks.insert(*id, false);
                }
                (Asked::Unmark(id), Answer::Unknown) => {
                    marks.remove(id);
                }
                (Asked::Find(id), Answer::Found(found))
                    if marks.get(id).is_some_and(|there| there != found) =>
                {
                    self.wrong(format!("{call:?} is not what the session did"));
                }
                _ => {}
            }
            let told = call.told().into_iter().map(|(_, held)| held.zxid);
            seen = told.chain(call.zxid()).fold(seen, i64::max);
        }
    }

    /// After a sync, a session sees all previously acknowledged writes.
    fn check_synced(&mut self) {
        let registers = 0..self.registers.len();
        let earliest: Vec<_> = registers.map(|n| self.earliest_acknowledged(n)).collect();
        for Conversation { session, calls, .. } in self.conversations {
            for call in calls {
                if let (Asked::SyncGet(register), Answer::Held(held)) = (&call.asked, &call.answer)
                    && let Some((_, (at, missed))) =
                        earliest[*register].range(held.version + 1..).next()
                    && *at < call.invoked
                {
                    self.wrong(format!(
                        "session {session:#x}: {call:?} does not show {missed:?}"
                    ));
                }
            }
        }
    }

    /// Returns the versions of a register that were acknowledged before all later ones, with the
    /// time. The first entry above any version is thus the earliest acknowledgement above it.
    fn earliest_acknowledged(&self, register: usize) -> BTreeMap<i32, (Duration, Held)> {
        let (mut found, mut earliest) = (BTreeMap::new(), Duration::MAX);
        for held in self.registers[register].values().rev() {
            let write = self.writes.get(&held.id);
            if let Some(write) = write.filter(|it| it.is_acknowledged() && it.answered < earliest) {
                earliest = write.answered;
                found.insert(held.version, (earliest, *held));
            }
        }
        found
    }

    fn summary(&self) -> Summary {
        let writes = || self.calls().filter(|call| call.asked.is_write());
        let unknown = || writes().filter(|call| call.answer == Answer::Unknown);
        let mut times: Vec<Duration> = writes()
            .filter(|call| call.is_acknowledged())
            .map(|call| call.answered)
            .collect();
        times.sort_unstable();
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        Summary {
            acknowledged: times.len(),
            unknown: unknown().count(),
            landed: unknown().filter(|call| self.has_landed(call)).count(),
            reads: self
                .calls()
                .filter(|call| matches!(call.answer, Answer::Held(_) | Answer::Found(_)))
                .count(),
            longest_gap: gaps.max().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A valid history with two sessions, one register and one queue. Times are in milliseconds.
    struct Story {
        first: Conversation,
        second: Conversation,
        remains: Remains,
    }

    fn call(asked: Asked, answer: Answer, invoked: u64, answered: u64) -> Call {
        Call {
            asked,
            answer,
            invoked: Duration::from_millis(invoked),
            answered: Duration::from_millis(answered),
        }
    }

    fn held(id: WriteId, version: i32, zxid: i64) -> Held {
        Held { id, version, zxid }
    }

    impl Story {
        fn new() -> Self {
            let set = |id, version, zxid, at| {
                let answer = Answer::Set(vec![version], zxid);
                call(Asked::Set(id, 0, None), answer, at, at + 5)
            };
            let (both, take) = (Asked::SetBoth(4, [0, 1]), Asked::Take(8, "q1".into(), 0));
            let first = Conversation {
                session: 1,
                end: None,
                calls: vec![
                    set(1, 1, 10, 0),
                    call(Asked::Get(0), Answer::Held(held(1, 1, 10)), 6, 9),
                    call(both, Answer::Set(vec![3, 1], 13), 30, 35),
                    call(Asked::SyncGet(0), Answer::Held(held(4, 3, 13)), 40, 45),
                    call(Asked::Set(5, 1, None), Answer::Unknown, 50, 60),
                    call(Asked::Mark(6), Answer::Created("m".into(), 15), 61, 62),
                    call(Asked::Find(6), Answer::Found(true), 63, 64),
                ],
            };
            let second = Conversation {
                session: 2,
                end: Some(End::Closed),
                calls: vec![
                    set(2, 2, 11, 10),
                    call(Asked::Push(3), Answer::Created("q1".into(), 12), 20, 25),
                    call(Asked::Push(7), Answer::Created("q2".into(), 16), 65, 66),
                    call(take, Answer::Set(vec![4], 17), 67, 68),
                    call(Asked::Set(9, 0, Some(3)), Answer::Refused, 69, 70),
                    call(Asked::Mark(10), Answer::Created("n".into(), 18), 71, 72),
                ],
            };
            let remains = Remains {
                registers: vec![held(8, 4, 17), held(5, 2, 14)],
                queue: BTreeMap::from([("q2".to_owned(), (7, 16))]),
                marks: BTreeMap::from([(6, 1)]),
            };
            Story {
                first,
                second,
                remains,
            }
        }

        fn check(&self) -> Result<Summary, Vec<String>> {
            let both = [self.first.clone(), self.second.clone()];
            check(&both, &self.remains, true)
        }
    }

    #[test]
    fn valid_history_passes() {
        let summary = Story::new().check().unwrap();
        assert_eq!((summary.acknowledged, summary.unknown), (8, 1));
        assert_eq!((summary.landed, summary.reads), (1, 3));
        assert_eq!(summary.longest_gap, Duration::from_millis(27));
    }

    /// Applies one change to the history, and asserts that exactly the expected violation is
    /// reported.
    #[track_caller]
    fn wrong<T>(expected: &str, change: impl FnOnce(&mut Story) -> T) {
        let mut story = Story::new();
        change(&mut story);
        let errors = story.check().unwrap_err();
        let found = errors.iter().any(|error| error.contains(expected));
        assert!(found, "{expected:?} is not in {errors:#?}");
    }

    #[test]
    fn lost_writes_are_detected() {
        wrong("is lost", |s| s.remains.registers[0] = held(4, 3, 13));
        wrong("is lost", |s| s.remains.queue.clear());
        wrong("is gone", |s| s.remains.marks.clear());
    }

    #[test]
    fn duplicate_and_phantom_writes_are_detected() {
        wrong("of nobody", |s| s.remains.registers[1] = held(5, 3, 14));
        wrong("was refused", |s| s.first.calls[4].answer = Answer::Refused);
        wrong("never asked for", |s| s.remains.registers[1].id = 99);
        wrong("landed at", |s| {
            s.remains.queue.insert("q3".into(), (7, 20))
        });
        wrong("was taken and is there", |s| {
            s.remains.queue.insert("q1".into(), (3, 12))
        });
    }

    #[test]
    fn order_violations_are_detected() {
        wrong("register 0", |s| {
            s.second.calls[0].answer = Answer::Set(vec![2], 9);
        });
        wrong("was asked behind", |s| {
            s.second.calls[1].answer = Answer::Created("q1".into(), 7);
        });
        wrong("q2 at", |s| {
            s.second.calls[1].answer = Answer::Created("q9".into(), 12);
        });
        wrong("one zxid", |s| {
            s.second.calls[1].answer = Answer::Created("q1".into(), 10);
        });
    }

    #[test]
    fn atomicity_and_condition_violations_are_detected() {
        wrong("is not in register 1", |s| {
            s.first.calls[2].answer = Answer::Unknown;
            s.remains.registers[1] = held(5, 1, 14);
        });
        wrong("met another version", |s| {
            s.second.calls[4].asked = Asked::Set(9, 1, Some(0));
            s.second.calls[4].answer = Answer::Set(vec![2], 14);
        });
    }

    #[test]
    fn stale_reads_are_detected() {
        let stale = Answer::Held(held(1, 1, 10));
        wrong("was seen and", |s| {
            s.first.calls[3].asked = Asked::Get(0);
            s.first.calls[3].answer = stale.clone();
        });
        // Another session may read stale data, but not after a sync.
        let late = |asked| call(asked, stale.clone(), 40, 45);
        let mut story = Story::new();
        story.second.calls.insert(0, late(Asked::Get(0)));
        assert!(story.check().is_ok());
        wrong("does not show", |s| {
            s.second.calls.insert(0, late(Asked::SyncGet(0)));
        });
        wrong("what the session did", |s| {
            s.first.calls[6].answer = Answer::Found(false);
        });
        wrong("before it was asked", |s| {
            s.first.calls[0].invoked = Duration::from_millis(10);
        });
    }

    #[test]
    fn ephemeral_lifetime_violations_are_detected() {
        let mut story = Story::new();
        story.second.end = Some(End::Lost);
        assert!(story.check().is_ok(), "it has expired");
        story.remains.marks.insert(10, 2);
        assert!(story.check().is_ok(), "it will expire");
        wrong("is there", |s| s.remains.marks.insert(10, 2));
        wrong("belongs to", |s| s.remains.marks.insert(6, 2));
    }

    #[test]
    fn register_that_was_never_written_is_valid() {
        let remains = Remains {
            registers: vec![held(0, 0, 1)],
            ..Remains::default()
        };
        assert_eq!(check(&[], &remains, true), Ok(Summary::default()));
    }
}
