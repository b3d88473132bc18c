//! Records a server's responses, and masks the values that may differ between servers.

use std::collections::{BTreeSet, HashMap};
use std::fmt::{self, Write as _};
use std::io;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quorate_proto::jute::{Decode, DecodeError, Encode, Reader};
use quorate_proto::{
    Acl, ConnectRequest, ConnectResponse, Create2Response, CreateResponse, ErrorCode,
    ErrorResponse, EventType, Extensions, GetAclResponse, GetAllChildrenNumberResponse,
    GetChildren2Response, GetChildrenResponse, GetDataResponse, GetEphemeralsResponse,
    MultiResponse, MultiResult, OpCode, PathRecord, ReplyHeader, Stat, StatResponse,
    WhoAmIResponse, Zxid, xid,
};

use super::generate::LONG_TIMEOUT;
use super::program::{Ask, Label, Password, Request, SLOTS, Step, acl_entries, data, hex, op_name};
use quorate_testkit::process::{ServerProcess, word, zxid};
use quorate_testkit::raw::{Message, Nothing, RawClient, Session, numbered, read, request};

/// The response timeout, after which the server is recorded as silent. On a busy machine, either
/// server may need many seconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// An observation on one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The connection.
    pub slot: usize,
    /// The observation.
    pub what: What,
}

/// A message or condition observed from a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum What {
    /// The response to a handshake.
    Granted(String),
    /// A reply: the request's opcode, the header, and the formatted body.
    Reply(i32, ReplyHeader, String),
    /// A watch event: the zxid of its header, its type, and its path.
    Event(i64, EventType, String),
    /// Text, such as the response to a four-letter word.
    Text(String),
    /// Bytes that are neither a reply nor an event, or a response with impossible contents.
    Nonsense(String),
    /// The server closed the connection.
    Closed,
    /// Nothing arrived before the deadline.
    Silent,
}

impl Seen {
    /// Returns a sort key that orders a connection's events, and puts them before its reply.
    fn event_first(&self) -> (usize, bool, String) {
        let event = matches!(self.what, What::Event(..));
        (self.slot, !event, self.to_string())
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] ", self.slot)?;
        match &self.what {
            What::Granted(text) => write!(f, "handshake: {text}"),
            What::Reply(op, ReplyHeader { xid, zxid, err }, body) => {
                let name = op_name(*op);
                write!(
                    f,
                    "reply to {name}: xid {xid}, zxid {zxid:#x}, {err:?} {body}"
                )
            }
            What::Event(zxid, kind, path) => write!(f, "{kind:?} {path:?}, zxid {zxid:#x}"),
            What::Text(text) => f.write_str(text),
            What::Nonsense(text) => write!(f, "nonsense: {text}"),
            What::Closed => f.write_str("closed"),
            What::Silent => f.write_str("silent"),
        }
    }
}

/// One of the two servers, with the program's connections to it.
pub struct Side {
    /// The server.
    pub server: ServerProcess,
    /// Whether to replace server-internal opcodes with an unknown one.
    ///
    /// Apache ZooKeeper executes createSession and deleteContainer for clients; we reject them like
    /// unknown opcodes (spec: client protocol, section 4). Executing them would make the two trees
    /// diverge, so that server gets an opcode that it also rejects.
    replaces_internal: bool,
    slots: [Option<(Label, RawClient)>; SLOTS],
    sessions: HashMap<Label, Session>,
    /// The names of the sessions.
    pub masks: Masks,
    /// Observations made while sending.
    early: Vec<Seen>,
    /// The last transaction when a session was left to expire.
    last_zxid: Option<Zxid>,
}

/// An opcode that no server knows.
pub const UNKNOWN_OP: i32 = 99;

impl Side {
    /// Wraps a running server, with no connections yet.
    pub fn new(server: ServerProcess, replaces_internal: bool) -> Self {
        Side {
            server,
            replaces_internal,
            slots: Default::default(),
            sessions: HashMap::new(),
            masks: Masks::new(),
            early: Vec::new(),
            last_zxid: None,
        }
    }

    /// Returns whether the slot has a connection.
    pub fn connected(&self, slot: usize) -> bool {
        self.slots[slot].is_some()
    }

    fn holds(&self, slot: usize, label: Label) -> bool {
        matches!(self.slots[slot], Some((held, _)) if held == label)
    }

    fn expires(&self, slot: usize) -> bool {
        let taken = self.slots[slot].as_ref();
        taken.is_some_and(|(_, client)| client.session().timeout < LONG_TIMEOUT)
    }

    /// Runs the part of a step that needs no response, so that both servers can work concurrently.
    pub fn begin(&mut self, step: &Step) {
        match step {
            Step::Connect(slot, session, ask) => self.begin_connect(*slot, *session, ask),
            Step::Batch(slot, requests) => self.send(*slot, requests),
            Step::Bytes(slot, bytes) => {
                if let Some((_, client)) = &mut self.slots[*slot] {
                    // An early close by the server is detected when the response is read.
                    let _ = client.send(bytes);
                }
            }
            // Otherwise its session would expire at an unpredictable time.
            Step::HangUp(slot) if self.expires(*slot) => self.last_zxid = self.zxid(),
            Step::Expire(_) => self.last_zxid = self.zxid(),
            Step::HangUp(slot) => self.slots[*slot] = None,
            Step::Close(slot) => {
                self.drain_all();
                self.send(*slot, &[close_session()]);
            }
            Step::Drain | Step::Word(_) => {}
        }
    }

    /// Runs the rest of the step, and returns all observations.
    pub fn finish(&mut self, step: &Step) -> Vec<Seen> {
        let mut seen = std::mem::take(&mut self.early);
        match step {
            Step::Connect(slot, session, ask) => {
                self.finish_connect(*slot, *session, ask, &mut seen);
            }
            Step::Batch(slot, requests) => self.read_replies(*slot, requests, &mut seen),
            Step::Bytes(slot, _) => self.read_to_end(*slot, &mut seen),
            Step::HangUp(slot) if !self.expires(*slot) => {}
            Step::Close(slot) | Step::Expire(slot) if !self.connected(*slot) => {}
            Step::Close(slot) => {
                let before = seen.len();
                self.read_replies(*slot, &[close_session()], &mut seen);
                seen[before..].sort_by_key(Seen::event_first);
                self.read_to_end(*slot, &mut seen);
                self.drain_unordered(&mut seen);
            }
            Step::Expire(slot) | Step::HangUp(slot) => {
                let mut end = Vec::new();
                self.read_to_end(*slot, &mut end);
                self.await_expiry();
                // Whether the session receives events for its own close is nondeterministic.
                end.retain(|seen| !matches!(seen.what, What::Event(..)));
                seen.append(&mut end);
                self.drain_unordered(&mut seen);
            }
            Step::Drain => {
                self.drain_all();
                seen.append(&mut self.early);
            }
            Step::Word(name) => seen.push(Seen {
                slot: 0,
                what: self.word(name),
            }),
        }
        seen
    }

    fn begin_connect(&mut self, slot: usize, label: Label, ask: &Ask) {
        let known = self.sessions.get(&label);
        if self.connected(slot) || ask.reattach != known.is_some() {
            return;
        }
        // The connection that holds the session is about to be closed, which could lose messages
        // already sent to it.
        for other in 0..SLOTS {
            if self.holds(other, label) {
                self.drain(other);
            }
        }
        let known = self.sessions.get(&label);
        let id = known.map_or(0, |session| session.id);
        let mut password = known.map_or(vec![0; 16], |session| session.password.clone());
        match ask.password {
            Password::Wrong => password[7] ^= 0x10,
            Password::Short => password.truncate(15),
            Password::Right | Password::Null => {}
        }
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: ask.last_zxid_seen,
            timeout: ask.timeout,
            session_id: id,
            password: (ask.password != Password::Null).then_some(&password),
            read_only: ask.read_only,
        };
        match RawClient::open(self.server.address()) {
            Ok(mut client) => {
                client.set_patience(PATIENCE);
                // An early close by the server is detected when the response is read.
                let _ = client.send_frame(&request.to_vec());
                self.slots[slot] = Some((label, client));
            }
            Err(error) => self.early.push(Seen {
                slot,
                what: What::Nonsense(error.to_string()),
            }),
        }
    }

    fn finish_connect(&mut self, slot: usize, label: Label, ask: &Ask, seen: &mut Vec<Seen>) {
        // An occupied slot holds another session, or the step has already run.
        let Some((_, client)) = self.slots[slot]
            .as_mut()
            .filter(|(l, client)| *l == label && client.session().timeout == 0)
        else {
            return;
        };
        let answer = client.read_frame();
        let (what, granted) = self.masks.handshake(&answer, label, ask);
        seen.push(Seen { slot, what });
        let closed_silently = matches!(answer, Ok(None));
        match granted {
            Some(session) => {
                if let Some((_, client)) = &mut self.slots[slot] {
                    client.set_session(session.clone());
                    // Probing for extensions must not change any other response.
                    let _ = client.send(&request(0, OpCode::GetData, &read(Extensions::PATH)));
                    let _ = client.read_frame();
                }
                self.sessions.insert(label, session);
            }
            None if closed_silently => self.slots[slot] = None,
            None => self.read_to_end(slot, seen),
        }
        for other in (0..SLOTS).filter(|other| *other != slot) {
            if self.holds(other, label) {
                if closed_silently {
                    self.drain(other);
                    seen.append(&mut self.early);
                } else {
                    self.read_to_end(other, seen);
                }
            }
        }
    }

    fn send(&mut self, slot: usize, requests: &[Request]) {
        let Some((_, client)) = &mut self.slots[slot] else {
            return;
        };
        let internal = [OpCode::CreateSession, OpCode::DeleteContainer].map(OpCode::number);
        let mut out = Vec::new();
        for request in requests {
            let replaced = self.replaces_internal && internal.contains(&request.op);
            let op = if replaced { UNKNOWN_OP } else { request.op };
            out.extend(numbered(request.xid, op, &request.body));
        }
        // An early close by the server is detected when the response is read.
        let _ = client.send(&out);
    }

    /// Reads one reply per request, and the events before and between them.
    fn read_replies(&mut self, slot: usize, requests: &[Request], seen: &mut Vec<Seen>) {
        let mut ops = requests.iter().map(|request| request.op);
        let mut next = ops.next();
        while let Some(what) = next.and_then(|op| self.read(slot, op)) {
            if matches!(what, What::Reply(..) | What::Nonsense(_)) {
                next = ops.next();
            }
            seen.push(Seen { slot, what });
        }
    }

    /// Reads until the server closes the connection.
    fn read_to_end(&mut self, slot: usize, seen: &mut Vec<Seen>) {
        while let Some(what) = self.read(slot, OpCode::Notification.number()) {
            seen.push(Seen { slot, what });
        }
    }

    /// Reads one message; `op` is the opcode of the pending request. Returns `None` without a
    /// connection. A close or a timeout removes the connection.
    fn read(&mut self, slot: usize, op: i32) -> Option<What> {
        let (_, client) = self.slots[slot].as_mut()?;
        let what = match client.read() {
            Ok(Message::Reply(header, body)) => {
                What::Reply(op, header, self.masks.body(op, header.err, &body))
            }
            Ok(Message::Event(zxid, kind, path)) => What::Event(zxid, kind, path),
            Ok(Message::Closed) => What::Closed,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => What::Silent,
            Err(error) => What::Nonsense(error.to_string()),
        };
        if matches!(what, What::Closed | What::Silent | What::Nonsense(_)) {
            self.slots[slot] = None;
        }
        Some(what)
    }

    /// Reads everything sent to a connection so far, using a ping as a barrier.
    fn drain(&mut self, slot: usize) {
        let ping = Request::new(xid::PING, OpCode::Ping, &Nothing);
        self.send(slot, std::slice::from_ref(&ping));
        let mut seen = std::mem::take(&mut self.early);
        self.read_replies(slot, &[ping], &mut seen);
        self.early = seen;
    }

    fn drain_all(&mut self) {
        for slot in 0..SLOTS {
            self.drain(slot);
        }
    }

    /// Reads the events caused by a closed session, whose ephemerals are deleted in unspecified
    /// order.
    fn drain_unordered(&mut self, seen: &mut Vec<Seen>) {
        self.drain_all();
        let mut events = std::mem::take(&mut self.early);
        events.sort_by_key(Seen::event_first);
        seen.append(&mut events);
    }

    /// A server may close the connection shortly before it commits the session's expiry. If the
    /// machine stalled, the session may have expired before the step started.
    fn await_expiry(&self) {
        let deadline = Instant::now() + Duration::from_secs(5);
        while self.zxid() == self.last_zxid && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the last zxid that the server reports.
    fn zxid(&self) -> Option<Zxid> {
        zxid(self.server.address()).ok()
    }

    fn word(&mut self, name: &str) -> What {
        match word(self.server.address(), name) {
            Ok(text) => What::Text(self.masks.word(name, &text)),
            Err(error) => What::Nonsense(error.to_string()),
        }
    }
}

fn close_session() -> Request {
    Request::new(i32::MAX, OpCode::CloseSession, &Nothing)
}

/// Stable names for server-specific values, and consistency checks for values that cannot be
/// compared.
pub struct Masks {
    labels: HashMap<i64, Label>,
    /// The timestamp of each transaction that has appeared in a stat.
    times: HashMap<i64, i64>,
    started: i64,
}

impl Masks {
    fn new() -> Self {
        Masks {
            labels: HashMap::new(),
            times: HashMap::new(),
            started: now(),
        }
    }

    /// Returns the session's name, or its id if it has none.
    fn session(&self, id: i64) -> String {
        match self.labels.get(&id) {
            Some(label) => format!("s{label}"),
            None => format!("{id:#x}"),
        }
    }

    fn handshake(
        &mut self,
        answer: &io::Result<Option<Vec<u8>>>,
        label: Label,
        ask: &Ask,
    ) -> (What, Option<Session>) {
        let frame = match answer {
            Ok(Some(frame)) => frame,
            Ok(None) => return (What::Closed, None),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => return (What::Silent, None),
            Err(error) => return (What::Nonsense(error.to_string()), None),
        };
        let Ok(answer) = ConnectResponse::from_slice(frame) else {
            return (What::Nonsense(hex(frame)), None);
        };
        let password = answer.password.unwrap_or_default();
        let granted = (answer.timeout > 0).then(|| Session {
            id: answer.session_id,
            password: password.to_vec(),
            timeout: answer.timeout,
        });
        if granted.is_some() && !ask.reattach {
            self.labels.insert(answer.session_id, label);
        }
        let is_zeros = password.iter().all(|byte| *byte == 0);
        let text = format!(
            "session {}, password of {} bytes{}, timeout {}, read only {:?}, protocol {}, {} bytes",
            self.session(answer.session_id),
            password.len(),
            if is_zeros { ", zeros" } else { "" },
            answer.timeout,
            answer.read_only,
            answer.protocol_version,
            frame.len(),
        );
        (What::Granted(text), granted)
    }

    /// Formats the body of a reply.
    fn body(&mut self, op: i32, err: ErrorCode, body: &[u8]) -> String {
        if err != ErrorCode::OK {
            return hex(body);
        }
        let mut reader = Reader::new(body);
        match self.decode(op, &mut reader) {
            Ok(text) if reader.is_empty() => text,
            Ok(text) => format!("{text}, and {} behind it", hex(reader.remaining())),
            Err(error) => format!("{error}: {}", hex(body)),
        }
    }

    fn decode(&mut self, op: i32, reader: &mut Reader<'_>) -> Result<String, DecodeError> {
        let Ok(op) = OpCode::try_from(op) else {
            return Ok(String::new());
        };
        Ok(match op {
            OpCode::Create => format!("{:?}", reader.read::<CreateResponse<'_>>()?.path),
            OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => {
                let Create2Response { path, stat } = reader.read()?;
                format!("{path:?} {}", self.stat(&stat))
            }
            OpCode::Exists | OpCode::SetData | OpCode::SetAcl => {
                self.stat(&reader.read::<StatResponse>()?.stat)
            }
            OpCode::GetData | OpCode::Reconfig => {
                let GetDataResponse { data: bytes, stat } = reader.read()?;
                format!("{} {}", data(bytes), self.stat(&stat))
            }
            OpCode::GetChildren => set(reader.read::<GetChildrenResponse<'_>>()?.children),
            OpCode::GetChildren2 => {
                let GetChildren2Response { children, stat } = reader.read()?;
                format!("{} {}", set(children), self.stat(&stat))
            }
            OpCode::GetAcl => {
                let GetAclResponse { acl, stat } = reader.read()?;
                format!("{} {}", acl_set(&acl), self.stat(&stat))
            }
            OpCode::Sync => format!("{:?}", reader.read::<PathRecord<'_>>()?.path),
            OpCode::GetAllChildrenNumber => reader
                .read::<GetAllChildrenNumberResponse>()?
                .total
                .to_string(),
            OpCode::GetEphemerals => set(reader.read::<GetEphemeralsResponse<'_>>()?.paths),
            OpCode::AddWatch => format!("{:?}", reader.read::<ErrorResponse>()?.err),
            OpCode::WhoAmI => set(reader
                .read::<WhoAmIResponse<'_>>()?
                .infos
                .iter()
                .map(|info| format!("{}:{}", info.scheme, info.user))
                .collect()),
            OpCode::Multi | OpCode::MultiRead => self.multi(&reader.read()?),
            _ => String::new(),
        })
    }

    fn multi(&mut self, response: &MultiResponse<'_>) -> String {
        let show = |result: &MultiResult<'_>| match result {
            MultiResult::Create(r) => format!(" Create {:?};", r.path),
            MultiResult::Create2(r) => format!(" Create2 {:?} {};", r.path, self.stat(&r.stat)),
            MultiResult::Delete => " Delete;".to_owned(),
            MultiResult::SetData(r) => format!(" SetData {};", self.stat(&r.stat)),
            MultiResult::Check => " Check;".to_owned(),
            MultiResult::GetData(r) => format!(" GetData {} {};", data(r.data), self.stat(&r.stat)),
            MultiResult::GetChildren(r) => format!(" GetChildren {};", set(r.children.clone())),
            MultiResult::Error(code) => format!(" Error {code:?};"),
        };
        let results: String = response.results.iter().map(show).collect();
        format!("{{{results} }}")
    }

    /// Formats a stat without its timestamps, which are checked instead: a server must always
    /// report the same time for the same transaction, and that time must fall within the run.
    pub fn stat(&mut self, stat: &Stat) -> String {
        let mut text = format!(
            "c={:x} m={:x} p={:x} v={} cv={} av={} owner={} len={} kids={}",
            stat.czxid,
            stat.mzxid,
            stat.pzxid,
            stat.version,
            stat.cversion,
            stat.aversion,
            self.session(stat.ephemeral_owner),
            stat.data_length,
            stat.num_children,
        );
        for (zxid, time) in [(stat.czxid, stat.ctime), (stat.mzxid, stat.mtime)] {
            if *self.times.entry(zxid).or_insert(time) != time {
                let _ = write!(text, " TWO TIMES FOR {zxid:#x}");
            }
            let plausible = match zxid {
                0 => time == 0,
                _ => time >= self.started && time <= now(),
            };
            if !plausible {
                let _ = write!(text, " TIME {time} FOR {zxid:#x}");
            }
        }
        text
    }

    /// Returns the part of a four-letter word's response on which both servers must agree.
    fn word(&self, name: &str, text: &str) -> String {
        let lines = text.lines();
        let beginning_with = |keys: [&str; 3]| -> Vec<&str> {
            let is_wanted = |line: &&str| keys.iter().any(|key| line.starts_with(key));
            text.lines().filter(is_wanted).collect()
        };
        match name {
            "srvr" => beginning_with(["Zxid", "Mode", "Node count"]).join("\n"),
            "mntr" => {
                let counts = ["zk_znode_count", "zk_ephemerals_count", "zk_watch_count"];
                Vec::from_iter(BTreeSet::from_iter(beginning_with(counts))).join("\n")
            }
            // Sessions that once had ephemerals may be listed with none.
            "dump" => {
                self.groups(lines.filter(|line| line.starts_with("0x") || line.starts_with("\t/")))
            }
            "wchc" | "wchp" => self.groups(lines),
            // Connections whose watches are all gone may be counted.
            "wchs" => text
                .split_once(" connections")
                .map_or(text, |(_, rest)| rest)
                .to_owned(),
            _ => text.to_owned(),
        }
    }

    /// Normalizes the order of groups, each a line and the tab-indented lines after it.
    fn groups<'a>(&self, lines: impl Iterator<Item = &'a str>) -> String {
        let mut groups: Vec<(String, BTreeSet<String>)> = Vec::new();
        for line in lines {
            match (line.strip_prefix('\t'), groups.last_mut()) {
                (Some(member), Some((_, members))) => {
                    members.insert(self.rename(member));
                }
                _ => groups.push((self.rename(line), BTreeSet::new())),
            }
        }
        groups.retain(|(_, members)| !members.is_empty());
        groups.sort();
        let line = |(head, members)| format!("{head} {}\n", Vec::from_iter(members).join(" "));
        groups.into_iter().map(line).collect()
    }

    /// Replaces a line that is a session id with the session's name.
    fn rename(&self, line: &str) -> String {
        let id = line.trim_end_matches(':').strip_prefix("0x");
        match id.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
            Some(id) => self.session(id.cast_signed()),
            None => escape_controls(line),
        }
    }
}

/// Escapes control characters as Quorate does in the paths that a four-letter word lists. Apache
/// ZooKeeper prints them raw.
fn escape_controls(line: &str) -> String {
    let mut escaped = String::with_capacity(line.len());
    for c in line.chars() {
        if c.is_control() {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Formats an unordered list.
fn set<T: fmt::Display + Ord>(mut items: Vec<T>) -> String {
    items.sort_unstable();
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    format!("[{}]", items.join(", ").escape_debug())
}

/// Formats an ACL as a set, because `auth` expands to identities in unspecified order.
pub fn acl_set(acl: &[Acl<'_>]) -> String {
    set(acl_entries(acl))
}

fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(since.as_millis()).unwrap()
}
