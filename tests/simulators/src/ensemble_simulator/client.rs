//! Simulated clients. Each has a session, sends random requests, and fails over on timeout.

use std::ops::Range;

use fastrand::Rng;
use quorate_proto::{CreateMode, ErrorCode, SessionId, Zxid};
use quorate_simulation::Checked;

use super::Micros;
use super::checker::demand;
use super::model::{Answer, Op};
use super::network::Lane;
use super::plan::{MILLI, SECOND, Severity};
use super::service::{Ask, ConnId, Tell};
use super::world::{Conn, Event, World};

/// The maximum number of requests in flight per client.
const WINDOW: usize = 3;
/// The request kinds that are reads.
const READS: Range<u8> = 58..CLOSE;
/// The last request kind, which closes the session.
const CLOSE: u8 = 99;
/// How long a client may wait for a reply once its member has stopped serving: three ticks, and
/// 1.5 s to fail over.
const LONGEST_WAIT: Micros = 7_500 * MILLI;
/// How long a member may take to detect a partition: its adaptive timeout can reach `syncLimit`.
const LONGEST_DETECTION: Micros = 10 * SECOND;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Client {
    /// Its connection.
    pub conn: Option<ConnId>,
    /// Whether the session handshake has completed on the connection.
    pub connected: bool,
    /// Its session, if it has one.
    pub session: Option<SessionId>,
    /// The timeout that its session was created with, which every new leader reads from its tree.
    pub timeout: i32,
    /// The number of connections that its sessions have lost.
    pub failovers: usize,
    /// Since when it has needed a reply, on any of its connections.
    pub unserved_since: Option<Micros>,
    /// When it last had a connection to a member that was serving.
    pub last_hosted: Micros,
    /// The highest zxid that it has seen.
    pub seen: Zxid,
    /// The number of its last request.
    pub cxid: i32,
    /// The number of the last request that got a response.
    pub answered: i32,
    /// Requests in flight.
    pub waiting: Vec<i32>,
    /// The time of the last response, or when it started waiting.
    pub heard: Micros,
    /// Whether it only reads while faults are active. Without writes, a deposed leader has no way
    /// to detect its successor.
    pub reads: bool,
    /// Whether it has abandoned requests and not written since.
    pub left: bool,
    /// It sends no requests before this time.
    pub rests_until: Micros,
    /// Whether it has finished.
    pub content: bool,
    /// Writes acknowledged to it since the faults ended.
    pub writes: u32,
}

impl Client {
    /// Returns its next request, unless it should wait.
    pub fn next(&mut self, unique: u64, kinds: Range<u8>, rng: &mut Rng) -> Option<(i32, Op)> {
        if !self.connected || self.waiting.len() >= WINDOW || self.content {
            return None;
        }
        if self.waiting.is_empty() || rng.u8(..) < 100 {
            self.cxid += 1;
            self.waiting.push(self.cxid);
            return Some((self.cxid, draw(unique, rng.u8(kinds), rng)));
        }
        None
    }

    /// Drops the connection. Its requests in flight get no response.
    pub fn disconnect(&mut self) {
        self.failovers += usize::from(self.session.is_some());
        self.conn = None;
        self.connected = false;
        self.waiting.clear();
    }
}

fn draw(data: u64, kind: u8, rng: &mut Rng) -> Op {
    let top = |rng: &mut Rng| format!("/{}", rng.char('a'..='c'));
    let path = |rng: &mut Rng| {
        if rng.bool() {
            top(rng)
        } else {
            format!("{}/{}", top(rng), rng.char('x'..='z'))
        }
    };
    // A plausible znode version.
    let version = |rng: &mut Rng| if rng.bool() { -1 } else { rng.i32(0..4) };
    match kind {
        0..25 => Op::Create {
            path: path(rng),
            data,
            mode: match rng.u8(..4) {
                0 => CreateMode::Ephemeral,
                1 => CreateMode::PersistentSequential,
                _ => CreateMode::Persistent,
            },
        },
        25..45 => Op::Set {
            path: path(rng),
            data,
            version: version(rng),
        },
        45..58 => Op::Delete {
            path: path(rng),
            version: version(rng),
        },
        58..80 => Op::Get {
            path: path(rng),
            watch: rng.bool(),
        },
        80..90 => Op::Children { path: top(rng) },
        90..CLOSE => Op::Sync,
        _ => Op::Close,
    }
}

/// Returns whether a message reports a failure that the state of the tree cannot explain.
fn is_harm(tell: &Tell) -> bool {
    match tell {
        Tell::Closed | Tell::Expired => true,
        Tell::Reply(_, _, Answer::Failed(err)) => ![
            ErrorCode::NO_NODE,
            ErrorCode::NODE_EXISTS,
            ErrorCode::NOT_EMPTY,
            ErrorCode::BAD_VERSION,
            ErrorCode::NO_CHILDREN_FOR_EPHEMERALS,
        ]
        .contains(err),
        Tell::Connected(..) | Tell::Event(..) | Tell::Reply(..) => false,
    }
}

impl World {
    pub(super) fn client_acts(&mut self, at: usize) -> Checked {
        let delay = self.rng.u64(MILLI..=self.plan.thinks.max(2 * MILLI));
        self.after(delay, Event::Client(at));
        if self.plan.severity == Severity::Lasting {
            self.check_wait(at)?;
        }
        let (client, is_usual) = (&self.clients[at], self.plan.has_usual_clients());
        let waits = !client.connected || !client.waiting.is_empty();
        if !waits && self.now < client.rests_until {
            return Ok(());
        }
        let read_timeout = Micros::from(self.plan.session_timeout().unsigned_abs()) * MILLI * 3 / 5;
        let times_out = waits && client.heard + read_timeout < self.now;
        let moves_on = times_out || (!is_usual && self.rng.u16(..) < 200);
        match client.conn {
            Some(conn) if moves_on => {
                demand!("harm", !is_usual, "client {at} times out");
                self.client_leaves(at, conn);
            }
            Some(conn) if is_usual => (0..WINDOW).for_each(|_| self.client_sends(at, conn)),
            Some(conn) => self.client_sends(at, conn),
            None if client.content && client.session.is_some() => {}
            None => self.client_connects(at),
        }
        Ok(())
    }

    /// Fails if a client that can reach a quorum has waited too long for a reply.
    fn check_wait(&mut self, at: usize) -> Checked {
        let client = &mut self.clients[at];
        let conn = client.conn.and_then(|conn| self.conns.get(&conn));
        let process = conn.and_then(|conn| self.members[conn.member].process.as_ref());
        if process.is_some_and(|process| process.service.serves()) {
            client.last_hosted = self.now;
        }
        let waited = client.unserved_since.map_or(0, |since| self.now - since);
        let leaderless = waited.min(self.now - client.last_hosted);
        demand!(
            "wait",
            leaderless <= LONGEST_WAIT && waited <= LONGEST_DETECTION + LONGEST_WAIT,
            "client {at} can reach a quorum, but has had no reply for {} ms, the last {} ms \
             without a leader",
            waited / MILLI,
            leaderless / MILLI
        );
        Ok(())
    }

    /// Has a client abandon its connection and its requests in flight.
    fn client_leaves(&mut self, at: usize, conn: ConnId) {
        let client = &mut self.clients[at];
        client.left |= !client.waiting.is_empty();
        client.disconnect();
        // Its member may detect the disconnect long after the client has reached another one.
        let delay = if self.rng.bool() {
            0
        } else {
            self.rng.u64(..8 * SECOND)
        };
        self.ask_later(conn, Ask::Leave, delay);
    }

    /// Has a client send its next request, unless it should wait.
    fn client_sends(&mut self, at: usize, conn: ConnId) {
        self.next_data += 1;
        let client = &mut self.clients[at];
        let session = client.session.unwrap_or_default();
        let kinds = if client.reads && self.healed.is_none() {
            READS
        } else {
            0..CLOSE + u8::from(!self.plan.has_usual_clients())
        };
        let Some((cxid, op)) = client.next(self.next_data, kinds, &mut self.rng) else {
            return;
        };
        if client.waiting.len() == 1 {
            client.heard = self.now;
        }
        client.unserved_since.get_or_insert(self.now);
        let change = self.changes.pop_front();
        let reconfig = change.and_then(|change| self.draw_reconfig(change, (conn, cxid)));
        let op = reconfig.unwrap_or(op);
        self.note(|| format!("client {at} asks {session:x}/{cxid} {op:?}"));
        self.history.asked(conn, session, cxid, op.clone());
        self.ask(conn, Ask::Request(cxid, op));
    }

    pub(super) fn client_connects(&mut self, at: usize) {
        let member = if self.plan.has_usual_clients() {
            (at + self.clients[at].failovers) % self.members.len()
        } else {
            self.rng.usize(..self.members.len())
        };
        if !self.members[member].is_up() {
            return;
        }
        let id = self.next_conn;
        self.next_conn += 1;
        let client = &mut self.clients[at];
        // Some client libraries restart their xids on each connection. In the worst case, the new
        // requests get the xids of the abandoned ones.
        if at.is_multiple_of(2) {
            client.cxid = if id.is_multiple_of(2) {
                0
            } else {
                client.answered
            };
        }
        client.conn = Some(id);
        client.heard = self.now;
        // A resumed session may belong to another process by now, or meet a member with other
        // bounds.
        let timeout = match (client.session, id % 4) {
            (Some(_), 0) => self.plan.session_timeout() / 2,
            (Some(_), 1) => self.plan.session_timeout() * 3,
            _ => self.plan.session_timeout(),
        };
        let connect = Ask::Connect(client.session, client.seen, timeout);
        let conn = Conn {
            client: at,
            member,
            life: self.members[member].life,
            asks: Lane::default(),
            tells: Lane::default(),
        };
        self.conns.insert(id, conn);
        self.ask(id, connect);
    }

    pub(super) fn ask(&mut self, id: ConnId, ask: Ask) {
        self.ask_later(id, ask, 0);
    }

    fn ask_later(&mut self, id: ConnId, ask: Ask, delay: Micros) {
        let due = self.arrival() + delay;
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.asks.push(due, ask);
        if let Some(due) = conn.asks.arm() {
            self.at(due, Event::Ask(id));
        }
    }

    pub(super) fn tell(&mut self, id: ConnId, tell: Tell) {
        if self.plan.deployment.is_some() {
            return self.replies.push_back((id, tell));
        }
        let due = self.arrival();
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.tells.push(due, tell);
        if let Some(due) = conn.tells.arm() {
            self.at(due, Event::Tell(id));
        }
    }

    pub(super) fn ask_arrives(&mut self, id: ConnId) -> Checked {
        let Some(&Conn { member, life, .. }) = self.conns.get(&id) else {
            return Ok(());
        };
        if self.postponed(member, Event::Ask(id)) {
            return Ok(());
        }
        let Some(conn) = self.conns.get_mut(&id) else {
            return Ok(());
        };
        conn.asks.disarm();
        if let Some(ask) = conn.asks.pop(self.now)
            && self.members[member].is_up_in(life)
        {
            let leaves = matches!(ask, Ask::Leave);
            self.serve(member, |service| service.ask(id, ask))?;
            if leaves {
                self.conns.remove(&id);
            }
        }
        if let Some(due) = self.conns.get_mut(&id).and_then(|conn| conn.asks.arm()) {
            self.at(due, Event::Ask(id));
        }
        Ok(())
    }

    pub(super) fn tell_arrives(&mut self, id: ConnId) -> Checked {
        let Some(conn) = self.conns.get_mut(&id) else {
            return Ok(());
        };
        let at = conn.client;
        conn.tells.disarm();
        if let Some(tell) = conn.tells.pop(self.now)
            && self.clients[at].conn == Some(id)
        {
            self.client_hears(at, id, tell)?;
        }
        if let Some(due) = self.conns.get_mut(&id).and_then(|conn| conn.tells.arm()) {
            self.at(due, Event::Tell(id));
        }
        Ok(())
    }

    pub(super) fn client_hears(&mut self, at: usize, id: ConnId, tell: Tell) -> Checked {
        self.note(|| format!("client {at} hears {tell:?}"));
        let healed = self.healed.is_some();
        let client = &mut self.clients[at];
        // A member rejects handshakes until the first leader is elected.
        let is_harmed = match self.plan.severity {
            Severity::Mild => client.connected && is_harm(&tell),
            Severity::Lasting => is_harm(&tell) && !matches!(tell, Tell::Closed),
            Severity::Steady | Severity::Severe => false,
        };
        demand!("harm", !is_harmed, "client {at} receives {tell:?}");
        client.heard = self.now;
        match tell {
            Tell::Connected(session, zxid, timeout) => {
                self.history.connected(id, session, zxid)?;
                demand!(
                    "timeout",
                    client.session.is_none() || timeout == client.timeout,
                    "client {at} is granted {timeout} ms, but the next leader will use {} ms",
                    client.timeout
                );
                client.timeout = timeout;
                client.session = Some(session);
                client.seen = client.seen.max(zxid);
                client.connected = true;
            }
            Tell::Expired => {
                client.disconnect();
                (client.session, client.seen) = (None, Zxid(0));
                self.ask(id, Ask::Leave);
            }
            Tell::Closed => {
                client.disconnect();
                self.conns.remove(&id);
            }
            Tell::Event(zxid, path) => self.history.notified(id, zxid, path)?,
            Tell::Reply(cxid, zxid, answer) => {
                client.waiting.retain(|waiting| *waiting != cxid);
                client.unserved_since = (!client.waiting.is_empty()).then_some(self.now);
                client.seen = client.seen.max(zxid);
                client.answered = cxid;
                self.requested.remove(&(id, cxid));
                let chain = &self.checker.chain;
                let wrote = self.history.answered(id, cxid, zxid, answer, chain)?;
                if healed && wrote {
                    client.writes += 1;
                    client.content = client.writes >= 3;
                } else if wrote && std::mem::take(&mut client.left) {
                    // It acts on the result that it has received.
                    client.rests_until = self.now + self.rng.u64(..3 * SECOND);
                }
            }
        }
        Ok(())
    }
}
