//! Fault plans: how servers and the network behave in a run, and which faults occur when.

use std::fmt;

pub use super::kinds::FaultKind;

/// Time in milliseconds since the start of a run.
pub type Millis = u64;

/// The background behaviour of the servers and the network.
#[derive(Debug, Clone)]
pub struct FaultProfile {
    /// The minimum and maximum message latency.
    pub delay: (Millis, Millis),
    /// The constant latency in addition to `delay`. It outlasts the faults.
    pub latency: Latency,
    /// The bandwidth of a connection in bytes per millisecond, if it is limited.
    pub speed: Option<usize>,
    /// Whether slow messages arrive whole instead of in fragments.
    pub in_one_piece: bool,
    /// The maximum lag of a follower.
    pub lag: Millis,
    /// The minimum and maximum duration of an election.
    pub election: (Millis, Millis),
    /// The probability that a connection drops with a request in flight.
    pub loses_request: f64,
    /// The probability that a connection drops with the reply to a committed write.
    pub loses_reply: f64,
    /// Whether servers keep the connections of clients without in-doubt writes when the leader
    /// fails.
    pub keeps_connections: bool,
    /// Whether events carry their zxid, as they do since ZooKeeper 3.9.
    pub numbers_events: bool,
    /// Whether servers keep one watch per znode and connection, as in ZooKeeper 3.6 to 3.8.
    pub replaces_watches: bool,
    /// The interval at which servers report active sessions to the leader: half a tick, which is at
    /// most a quarter of the shortest timeout.
    pub report: Millis,
    /// Whether the leader counts a `sync` as a session heartbeat. Quorate does; Apache ZooKeeper
    /// does not.
    pub counts_syncs: bool,
    /// Whether `counts_syncs` changes with every leader, as it can in a mixed ensemble.
    pub alternates_leaders: bool,
    /// Whether followers report a renewal even if the leader does not count a `sync`.
    pub claims_renewals: bool,
    /// Whether servers replay lost replies and events. Quorate does; Apache ZooKeeper does not.
    /// Implies `numbers_events`.
    pub repeats_replies: bool,
    /// Whether a follower's packets to the leader are occasionally delayed, and lost connections
    /// stay half-open.
    pub stalls: bool,
    /// Whether servers complete a `sync` without contacting the leader.
    pub syncs_alone: bool,
    /// Whether operators never close sessions by hand, so that session deadlines can be trusted.
    pub honest: bool,
    /// Whether partitioned servers continue in read-only mode, and clients accept them.
    pub read_only: bool,
    /// Whether servers reject writes that exceed a hard quota.
    pub enforces_quotas: bool,
}

/// The constant latency of links and disks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Latency {
    /// One way between a client and a server.
    pub client: Millis,
    /// One way between two servers.
    pub peer: Millis,
    /// The time to log a proposal.
    pub fsync: Millis,
}

/// Returns the factor by which a run with this session timeout is longer than a usual one.
pub(crate) fn stretch(session: Millis) -> Millis {
    session.div_ceil(LONGEST_SESSION).max(1)
}

impl FaultProfile {
    /// Returns the servers' tick time.
    pub fn tick(&self) -> Millis {
        2 * self.report
    }

    /// Returns the interval between two checks of a condition. It grows with very long sessions, so
    /// that a run of many days takes few steps.
    pub fn poll(&self) -> Millis {
        (self.report / 250).max(100)
    }

    /// Returns this profile with the watches of ZooKeeper 3.6 to 3.8, whose events carry no zxid.
    pub fn with_old_watches(self) -> Self {
        FaultProfile {
            replaces_watches: true,
            numbers_events: false,
            repeats_replies: false,
            ..self
        }
    }

    /// Returns this profile without its faults.
    pub fn calm(&self) -> Self {
        FaultProfile {
            delay: (1, 3),
            lag: 5,
            election: (100, 200),
            loses_request: 0.0,
            loses_reply: 0.0,
            stalls: false,
            ..self.clone()
        }
    }
}

/// A temporary fault. Processes are identified by slot, and servers by index.
#[derive(Debug, Clone)]
pub enum Fault {
    /// A process is paused.
    Pause(usize),
    /// A process is killed, and restarted when the fault ends.
    Kill(usize),
    /// Traffic is blocked from a process to a server for the first duration, and in the other
    /// direction for the second.
    Block(usize, usize, Millis, Millis),
    /// A process loses its connection.
    Cut(usize),
    /// A process is partitioned from all servers until its session expires.
    Expire(usize),
    /// An operator closes the session of a process.
    EndSession(usize),
    /// An operator deletes the ephemeral znodes of a process while it is paused.
    Evict(usize),
    /// The leader changes.
    Depose,
    /// A server crashes.
    Crash(usize),
    /// A server is partitioned from its peers, but not from its clients. If the flag is set, it
    /// does not notice and keeps serving.
    Isolate(usize, bool),
    /// A server refuses new connections.
    Refuse(usize),
    /// The machines of all processes are suspended: their timers stop, while the servers' clocks
    /// continue.
    Suspend,
    /// All servers are down.
    Outage,
    /// The main task of a process is not polled, while its clients keep running.
    Neglect(usize),
    /// The connections of a process are limited to this many bytes per millisecond.
    Congest(usize, usize),
    /// An operator revokes the write permissions of a znode.
    Forbid,
    /// An operator creates a stray znode.
    Litter,
    /// A server rejects client credentials.
    Deny(usize),
    /// All clocks jump ahead by this much.
    Advance(Millis),
    /// The servers reject one kind of operation on some znodes.
    Reject(Rejection),
    /// A component stalls, and then continues without any loss. Stalls must not overlap.
    Stall(Component),
}

/// A part of the ensemble or the network that can stall.
#[derive(Debug, Clone, Copy)]
pub enum Component {
    /// The links between the process in a slot and all servers.
    ClientLinks(usize),
    /// The links between the servers.
    PeerLinks,
    /// A server. If it is the leader, it is not replaced.
    Server(usize),
    /// The disks of all servers.
    Disks,
}

/// The operations that servers reject after an operator has changed an ACL or a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// Reading data and listing children. Servers also withhold the events of these znodes.
    Read,
    /// Setting data.
    Write,
    /// Creating children.
    Create,
    /// Deleting children.
    Delete,
    /// Adding znodes or bytes to a subtree.
    Quota,
}

impl Rejection {
    /// All rejections.
    pub const ALL: &[Self] = &[
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Quota,
    ];
    /// The rejections that leave znodes readable.
    pub const WRITES: &[Self] = &[Self::Write, Self::Create, Self::Delete, Self::Quota];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Pause(slot) => write!(f, "process {slot} is paused"),
            Fault::Kill(slot) => write!(f, "process {slot} is killed"),
            Fault::Block(slot, server, _, 0) => {
                write!(
                    f,
                    "traffic from process {slot} to server {server} is blocked"
                )
            }
            Fault::Block(slot, server, 0, _) => {
                write!(
                    f,
                    "traffic from server {server} to process {slot} is blocked"
                )
            }
            Fault::Block(slot, server, ..) => {
                write!(f, "process {slot} and server {server} are partitioned")
            }
            Fault::Cut(slot) => write!(f, "process {slot} loses its connection"),
            Fault::Expire(slot) => write!(f, "process {slot} is partitioned from all servers"),
            Fault::EndSession(slot) => {
                write!(f, "the session of process {slot} is closed by an operator")
            }
            Fault::Evict(slot) => write!(f, "the ephemeral znodes of process {slot} are deleted"),
            Fault::Depose => write!(f, "the servers elect another leader"),
            Fault::Crash(server) => write!(f, "server {server} crashes"),
            Fault::Isolate(server, _) => write!(f, "server {server} is partitioned from its peers"),
            Fault::Refuse(server) => write!(f, "server {server} refuses new connections"),
            Fault::Suspend => write!(f, "the machines of all processes are suspended"),
            Fault::Outage => write!(f, "all servers are down"),
            Fault::Neglect(slot) => write!(f, "the main task of process {slot} is not polled"),
            Fault::Congest(slot, bytes) => {
                let per_second = bytes * 1_000;
                write!(
                    f,
                    "process {slot} sends and receives {per_second} bytes a second"
                )
            }
            Fault::Forbid => write!(f, "an operator revokes the permissions of a znode"),
            Fault::Litter => write!(f, "an operator creates a stray znode"),
            Fault::Deny(server) => write!(f, "server {server} rejects credentials"),
            Fault::Advance(millis) => write!(f, "all clocks are ahead by {} s", millis / 1_000),
            Fault::Reject(rejection) => write!(f, "the servers reject operations ({rejection:?})"),
            Fault::Stall(component) => write!(f, "a component stalls ({component:?})"),
        }
    }
}

impl Fault {
    /// Describes the fault, including its duration if it has one.
    pub fn during(&self, lasts: Millis) -> String {
        match self {
            Fault::Cut(_) | Fault::EndSession(_) | Fault::Depose => self.to_string(),
            _ => format!("{self}, for {lasts} ms"),
        }
    }

    /// Returns the kind, or `None` for the faults that tests cannot select.
    pub fn kind(&self) -> Option<FaultKind> {
        Some(match self {
            Fault::Pause(_) => FaultKind::Pause,
            Fault::Kill(_) => FaultKind::Kill,
            Fault::Block(..) => FaultKind::Block,
            Fault::Cut(_) => FaultKind::Cut,
            Fault::Expire(_) => FaultKind::Expire,
            Fault::EndSession(_) | Fault::Evict(_) | Fault::Reject(_) | Fault::Stall(_) => {
                return None;
            }
            Fault::Depose => FaultKind::Depose,
            Fault::Crash(_) => FaultKind::Crash,
            Fault::Isolate(..) => FaultKind::Isolate,
            Fault::Refuse(_) => FaultKind::Refuse,
            Fault::Suspend => FaultKind::Suspend,
            Fault::Outage => FaultKind::Outage,
            Fault::Neglect(_) => FaultKind::Neglect,
            Fault::Congest(..) => FaultKind::Congest,
            Fault::Forbid => FaultKind::Forbid,
            Fault::Litter => FaultKind::Litter,
            Fault::Deny(_) => FaultKind::Deny,
            Fault::Advance(_) => FaultKind::Advance,
        })
    }
}

/// The upper bound of randomly drawn session timeouts.
const LONGEST_SESSION: Millis = 4_000;

/// The plan of a run, drawn from its seed.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The number of servers.
    pub servers: usize,
    /// The session timeout.
    pub session: Millis,
    /// When all faults end.
    pub trouble: Millis,
    /// The background behaviour until then.
    pub profile: FaultProfile,
    /// The clock skew of each process relative to the servers, in milliseconds; empty for none.
    pub clocks: Vec<i64>,
    /// The faults, each with its start time and duration.
    pub faults: Vec<(Millis, Millis, Fault)>,
}

impl Plan {
    /// Draws a plan for `slots` processes.
    pub fn draw(rng: &mut fastrand::Rng, slots: usize) -> Self {
        let session = rng.u64(1_000..LONGEST_SESSION);
        Plan::draw_with_session(rng, slots, session)
    }

    /// Draws a plan for `slots` processes with this session timeout.
    pub fn draw_with_session(rng: &mut fastrand::Rng, slots: usize, session: Millis) -> Self {
        let servers = 3;
        // Long enough for some sessions to expire.
        let trouble = rng.u64(4_000..15_000) * stretch(session);
        let honest = rng.bool();
        let often = [0.0, 0.01, 0.05][rng.usize(..3)];
        let delay = [(1, 2), (1, 10), (1, 60)][rng.usize(..3)];
        let mut profile = FaultProfile {
            delay,
            latency: Latency::default(),
            speed: None,
            in_one_piece: false,
            lag: [2, 50, 500][rng.usize(..3)],
            election: (100, 1_500),
            loses_request: often * rng.f64(),
            loses_reply: often,
            keeps_connections: rng.bool(),
            numbers_events: rng.bool(),
            replaces_watches: false,
            report: session / [4, 16][rng.usize(..2)],
            counts_syncs: rng.bool(),
            alternates_leaders: false,
            claims_renewals: false,
            repeats_replies: rng.bool(),
            stalls: false,
            syncs_alone: false,
            honest,
            read_only: false,
            enforces_quotas: false,
        };
        profile.numbers_events |= profile.repeats_replies;
        let count = rng.usize(0..8);
        let mut faults: Vec<_> = (0..count)
            .map(|_| {
                let begins = rng.u64(500..trouble);
                let (lasts, fault) = draw_fault(rng, slots, servers, session, honest);
                (begins, lasts, fault)
            })
            .collect();
        if rng.bool() {
            // Servers take turns serving clients without a leader, long enough for sessions to
            // expire.
            for _ in 0..rng.usize(1..6) {
                let begins = rng.u64(500..trouble / 2);
                let lasts = rng.u64(session..4 * session);
                let alone = Fault::Isolate(rng.usize(..servers), true);
                faults.push((begins, lasts, alone));
            }
        }
        faults.sort_by_key(|(begins, ..)| *begins);
        Plan {
            servers,
            session,
            trouble,
            profile,
            clocks: Vec::new(),
            faults,
        }
    }

    /// Redraws all faults that are not of one of `kinds`, including manual operator actions.
    pub fn limit(&mut self, rng: &mut fastrand::Rng, slots: usize, kinds: &[FaultKind]) {
        self.profile.honest = true;
        if !kinds.iter().any(|kind| FaultKind::DEFAULT.contains(kind)) {
            self.faults.clear();
        }
        let is_wanted = |fault: &Fault| fault.kind().is_some_and(|kind| kinds.contains(&kind));
        for (_, lasts, fault) in &mut self.faults {
            while !is_wanted(fault) {
                (*lasts, *fault) = draw_fault(rng, slots, self.servers, self.session, true);
            }
        }
        if !kinds.contains(&FaultKind::Cut) {
            self.lose_nothing();
        }
        let more = kinds.iter().filter(|kind| FaultKind::MORE.contains(kind));
        self.add(rng, slots, &Vec::from_iter(more.copied()));
    }

    /// Adds a few faults of `kinds`, which must be from [`FaultKind::MORE`].
    pub fn add(&mut self, rng: &mut fastrand::Rng, slots: usize, kinds: &[FaultKind]) {
        if kinds.is_empty() {
            return;
        }
        for _ in 0..rng.usize(..4) {
            let kind = kinds[rng.usize(..kinds.len())];
            let begins = rng.u64(500..self.trouble);
            let (lasts, fault) = self.draw_one(rng, slots, kind);
            self.faults.push((begins, lasts, fault));
        }
        self.faults.sort_by_key(|(begins, ..)| *begins);
    }

    fn draw_one(&self, rng: &mut fastrand::Rng, slots: usize, kind: FaultKind) -> (Millis, Fault) {
        let slot = rng.usize(..slots);
        let server = rng.usize(..self.servers);
        let lasts = rng.u64(100..self.session * 5 / 2);
        match kind {
            FaultKind::Suspend => (lasts, Fault::Suspend),
            // Longer than the session timeout.
            FaultKind::Outage => (lasts + self.session, Fault::Outage),
            FaultKind::Neglect => (rng.u64(1_000..15_000), Fault::Neglect(slot)),
            FaultKind::Congest => (lasts, Fault::Congest(slot, [1, 5, 50][rng.usize(..3)])),
            FaultKind::Forbid => (lasts, Fault::Forbid),
            FaultKind::Deny => (lasts, Fault::Deny(server)),
            FaultKind::Advance => (lasts, Fault::Advance(rng.u64(3_600_000..100_000_000_000))),
            _ => (lasts, Fault::Litter),
        }
    }

    /// Disables the random loss of requests and replies.
    pub fn lose_nothing(&mut self) {
        self.profile.loses_request = 0.0;
        self.profile.loses_reply = 0.0;
    }

    /// Returns whether requests or replies are lost at random.
    pub fn loses_any(&self) -> bool {
        self.profile.loses_request > 0.0 || self.profile.loses_reply > 0.0
    }

    /// Adds a few periods in which the servers reject operations.
    pub fn with_rejections(mut self, rng: &mut fastrand::Rng, rejections: &[Rejection]) -> Self {
        self.profile.enforces_quotas = true;
        for _ in 0..rng.usize(..4) {
            let begins = rng.u64(500..self.trouble);
            let lasts = rng.u64(100..self.session * 5 / 2);
            if let Some(rejection) = rng.choice(rejections) {
                self.faults.push((begins, lasts, Fault::Reject(*rejection)));
            }
        }
        self.faults.sort_by_key(|(begins, ..)| *begins);
        self
    }

    /// Replaces the jitter with a constant latency that suits the session timeout.
    pub fn with_latency(mut self, rng: &mut fastrand::Rng) -> Self {
        let most = self.session / 100;
        self.profile.delay = (1, 2);
        self.profile.latency = Latency {
            client: rng.u64(most / 4..=most),
            peer: rng.u64(..=most / 2),
            fsync: rng.u64(..=most / 2),
        };
        self
    }

    /// Skews the clock of each process by up to `most` milliseconds.
    pub fn with_wrong_clocks(mut self, rng: &mut fastrand::Rng, slots: usize, most: i64) -> Self {
        self.clocks = (0..slots).map(|_| rng.i64(-most..=most)).collect();
        self
    }

    /// Makes followers hold requests until their clients have failed over, with frequent leader
    /// changes.
    pub fn with_stalls(mut self, rng: &mut fastrand::Rng) -> Self {
        self.profile.stalls = true;
        self.profile.keeps_connections = true;
        self.profile.loses_request = 0.1;
        let changes = (0..10).map(|_| (rng.u64(500..self.trouble), 0, Fault::Depose));
        self.faults.extend(changes);
        self.faults.sort_by_key(|(begins, ..)| *begins);
        self
    }

    /// Partitions additional servers into read-only mode, and confines some processes to them.
    pub fn with_readers(mut self, rng: &mut fastrand::Rng, slots: usize) -> Self {
        self.profile.read_only = true;
        for _ in 0..rng.usize(1..6) {
            let begins = rng.u64(500..self.trouble);
            // A server waits for a leader for a while before it enters read-only mode.
            let lasts = 2_000 + rng.u64(100..self.session * 5 / 2);
            let slot = rng.usize(..slots);
            let reader = rng.usize(..self.servers);
            let cut_off = Fault::Isolate(reader, false);
            self.faults.push((begins, lasts, cut_off));
            for server in (0..self.servers).filter(|server| *server != reader) {
                let unreachable = Fault::Block(slot, server, lasts, lasts);
                self.faults.push((begins, lasts, unreachable));
            }
            self.faults.push((begins, lasts, Fault::Cut(slot)));
        }
        self.faults.sort_by_key(|(begins, ..)| *begins);
        self
    }
}

fn draw_fault(
    rng: &mut fastrand::Rng,
    slots: usize,
    servers: usize,
    session: Millis,
    honest: bool,
) -> (Millis, Fault) {
    let slot = rng.usize(..slots);
    let server = rng.usize(..servers);
    let long = session * 5 / 2;
    let lasts = rng.u64(100..long);
    let fault = match rng.u32(..20) {
        0..4 => Fault::Pause(slot),
        4..6 => Fault::Kill(slot),
        6..9 => {
            let (up, down) = [(lasts, lasts), (lasts, 0), (0, lasts)][rng.usize(..3)];
            Fault::Block(slot, server, up, down)
        }
        9..11 => Fault::Cut(slot),
        11 if !honest => Fault::EndSession(slot),
        12 if !honest => Fault::Evict(slot),
        11..14 => Fault::Depose,
        // Servers expire a session once it is overdue by a tick.
        14 => return (lasts + 2 * session, Fault::Expire(slot)),
        15..17 => Fault::Crash(server),
        17..19 => Fault::Isolate(server, rng.bool()),
        _ => Fault::Refuse(server),
    };
    (lasts, fault)
}
