//! The plan that a seed generates: an ensemble, its settings, and a fault schedule.
//!
//! Each seed selects a subset of the fault kinds and their frequency (swarm testing), because a run
//! with one kind of fault explores it more deeply than a run with all of them.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use quorate_server::zab::Millis;

use super::Micros;

/// A second.
pub const SECOND: Micros = 1_000_000;
/// A millisecond.
pub const MILLI: Micros = 1_000;
/// The `tickTime` of a typical `zoo.cfg`.
pub const USUAL_TICK: Duration = Duration::from_secs(2);

/// See the [module](self).
#[derive(Debug)]
pub struct Plan {
    /// The number of voters.
    pub voters: usize,
    /// The number of observers.
    pub observers: usize,
    /// The number of servers outside the initial configuration. Without any, there are no
    /// reconfigs.
    pub spares: usize,
    /// Clients.
    pub clients: usize,
    /// The maximum think time of a client.
    pub thinks: Micros,
    /// Committed transactions that a member keeps in memory.
    pub commit_log_count: usize,
    /// Transactions between two snapshots.
    pub snap_count: u32,
    /// Whether some leaders always synchronize with SNAP.
    pub force_snapshot: bool,
    /// Whether old snapshots and logs are purged.
    pub purges: bool,
    /// The minimum and maximum packet latency.
    pub latency: (Micros, Micros),
    /// The minimum and maximum disk latency.
    pub disk: (Micros, Micros),
    /// The maximum duration of an applier's occasional stalls.
    pub lag: Micros,
    /// Members that emulate Apache ZooKeeper's protocol.
    pub foreign: BTreeSet<usize>,
    /// How much harm the faults may do.
    pub severity: Severity,
    /// When the faults end.
    pub trouble: Micros,
    /// The faults, in order.
    pub faults: Vec<(Micros, Fault)>,
    /// Set if an [operator](super::operator) drives the run, in place of the faults and the clients.
    pub deployment: Option<Deployment>,
}

/// The settings that an operator has chosen for all hosts.
#[derive(Debug, Clone, Copy)]
pub struct Deployment {
    /// The value of `reconfigEnabled`.
    pub reconfig: bool,
    /// The value of `unanimousBootstrap`.
    pub unanimous_bootstrap: bool,
    /// Whether `zoo.cfg` is read-only.
    pub read_only: bool,
}

/// How much harm the faults of a plan may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// The leader must not change.
    Steady,
    /// The leader may change, but clients must only have to wait: no request fails, no connection
    /// closes and no session expires.
    Mild,
    /// One member is partitioned for a long time. Its clients must fail over soon, and no session
    /// expires.
    Lasting,
    /// Only the invariants must hold. Members use random valid settings instead of the defaults.
    Severe,
}

/// The target of a fault, by the members' roles at that moment.
#[derive(Debug, Clone, Copy)]
pub enum Whom {
    /// The leader, or any member if there is none.
    Leader,
    /// Any member except the leader.
    Other,
    /// Any member.
    Any,
    /// The member with this index.
    Member(usize),
}

/// How a member dies.
#[derive(Debug, Clone, Copy)]
pub enum Death {
    /// The process is killed. Its writes are kept, but are not durable.
    Killed,
    /// A power failure. Writes that were not fsynced are lost or torn.
    Power,
    /// A power failure between two outputs.
    AtOutput(u32),
    /// A write or an fsync fails, and the process exits.
    Disk,
}

/// The shape of a network partition.
#[derive(Debug, Clone, Copy)]
pub enum Shape {
    /// One member is isolated.
    Alone(Whom),
    /// Two halves cannot reach each other.
    Halves,
    /// One member's outgoing or incoming traffic is blocked.
    OneWay(Whom, bool),
    /// Two halves are connected only through one member.
    Bridge,
    /// Each member reaches only its neighbours in a ring.
    Ring,
    /// One member cannot reach one other.
    Pair,
}

/// The ports that a partition affects, as with a firewall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ports {
    /// All ports.
    All,
    /// The quorum port.
    Quorum,
    /// The election port.
    Election,
}

/// A fault.
#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// A member crashes, and restarts after a delay.
    Crash(Whom, Death, Micros),
    /// All members crash simultaneously, and restart one by one within the given time.
    Blackout(Death, Micros),
    /// A member is paused.
    Pause(Whom, Micros),
    /// The network is partitioned.
    Cut(Shape, Ports, Micros),
    /// The network is partitioned, but all connections stay open.
    Outage(Shape, Micros),
    /// A member is isolated, and the others detect it first.
    Desert(Whom, Micros),
    /// Connections of a member break.
    Break(Whom),
    /// A follower with a client is isolated, so that the client fails over, and the leader changes
    /// before the follower returns.
    Strand(Micros),
    /// Network latency is multiplied by a factor.
    SlowNetwork(u64, Micros),
    /// Each data packet takes the given transfer time, and delays the packets after it.
    SlowLinks(Micros, Micros),
    /// A member's outgoing traffic stalls, but its connections stay open.
    Stall(Whom, Micros),
    /// A member's data packets are black-holed, which also stalls the traffic after them.
    Narrow(Whom, Micros),
    /// A member stops reading because of backpressure from its disk or its applier.
    FullQueue(Whom, Micros),
    /// Disk latency is multiplied by a factor.
    SlowDisk(Whom, u64, Micros),
    /// A disk hangs.
    Hang(Whom, Micros),
    /// A clock runs at another rate, in parts per million.
    Drift(Whom, u64, Micros),
    /// A clock jumps ahead.
    Jump(Whom, Millis),
    /// A member crashes, and its files are [damaged](crate::damage) while it is down.
    Damage(Whom, Micros),
    /// A member's data directory is backed up, or the last backup is restored if the others can
    /// tolerate the data loss. The member is down for the given time.
    Copy(Whom, Micros),
    /// A member dies and restarts after a while with an empty data directory, even if a quorum of
    /// the others lacks writes that it acknowledged.
    Wipe(Whom, Micros),
    /// A leadership transfer is requested.
    HandOver,
    /// A reconfig is requested.
    Reconfig(Change),
    /// A fault is triggered when any member reaches this protocol step, after skipping the given
    /// number of occurrences.
    Ambush(Point, u32, Blow),
}

/// A membership change.
#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// Adds this many voters.
    Grow(usize),
    /// Removes this many voters, which become observers or leave.
    Shrink(usize, bool),
    /// The leader becomes an observer, or leaves.
    Depose(bool),
    /// A voter moves to another address.
    Move(Whom),
    /// Replaces the whole membership with a random one.
    Replace,
}

/// A step of the Zab protocol at which a fault can strike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// Writes the accepted epoch.
    WriteAcceptedEpoch,
    /// Sends LEADERINFO.
    LeaderInfo,
    /// Sends ACKEPOCH.
    AckEpoch,
    /// Writes the current epoch.
    WriteCurrentEpoch,
    /// Sends DIFF, TRUNC or SNAP.
    StartSync,
    /// Sends NEWLEADER.
    NewLeader,
    /// Sends an ACK.
    Ack,
    /// Sends UPTODATE.
    UpToDate,
    /// Starts leading.
    Lead,
    /// Sends proposals.
    Propose,
    /// Appends to its log.
    Append,
    /// Sends a commit.
    Commit,
    /// Truncates its log.
    Truncate,
    /// Writes a proposed configuration.
    ProposeConfig,
    /// Activates a committed configuration.
    ActivateConfig,
}

/// A fault that is triggered when a member reaches a protocol step.
#[derive(Debug, Clone, Copy)]
pub enum Blow {
    /// It crashes just before or just after the step, and restarts after a delay.
    Die(bool, Micros),
    /// Its connections break.
    Break,
    /// It is paused.
    Pause(Micros),
    /// It is isolated.
    Isolate(Micros),
}

type Draw = fn(&mut Rng) -> Fault;

/// Every kind of fault, with its relative frequency in runs that enable it.
const KINDS: &[(u32, Draw)] = &[
    (6, |rng| Fault::Crash(whom(rng), death(rng), down(rng))),
    (2, |rng| {
        Fault::Crash(Whom::Leader, Death::AtOutput(rng.u32(..30)), down(rng))
    }),
    (1, |rng| Fault::Blackout(death(rng), down(rng))),
    (2, |rng| Fault::Pause(whom(rng), pause(rng))),
    (4, |rng| Fault::Cut(shape(rng), ports(rng), length(rng, 3))),
    (2, |rng| Fault::Desert(whom(rng), length(rng, 2))),
    (4, |rng| Fault::Break(whom(rng))),
    (2, |rng| Fault::Stall(whom(rng), length(rng, 3))),
    (2, |rng| Fault::Narrow(whom(rng), length(rng, 3))),
    (4, |rng| Fault::Strand(rng.u64(1_500 * MILLI..3 * SECOND))),
    (1, |rng| {
        Fault::SlowNetwork(rng.u64(5..100), rng.u64(..SECOND))
    }),
    (1, |rng| {
        Fault::SlowDisk(whom(rng), rng.u64(10..300), rng.u64(..2 * SECOND))
    }),
    (1, |rng| Fault::Hang(whom(rng), length(rng, 2))),
    (1, |rng| {
        Fault::Drift(
            whom(rng),
            rng.u64(500_000..2_000_000),
            rng.u64(..4 * SECOND),
        )
    }),
    (1, |rng| Fault::Jump(whom(rng), rng.u64(10..5_000))),
    (4, |rng| Fault::Damage(whom(rng), down(rng))),
    (3, |rng| Fault::Copy(whom(rng), down(rng))),
    (3, |rng| Fault::Wipe(whom(rng), down(rng))),
    (2, |_| Fault::HandOver),
    (8, |rng| {
        Fault::Ambush(one_of(rng, &POINTS), rng.u32(..4), blow(rng))
    }),
];

/// How long a member pauses.
fn pause(rng: &mut Rng) -> Micros {
    rng.u64(20 * MILLI..2 * SECOND)
}

/// Returns a random fault duration of up to `seconds`.
fn length(rng: &mut Rng, seconds: u64) -> Micros {
    rng.u64(50 * MILLI..seconds * SECOND)
}

fn whom(rng: &mut Rng) -> Whom {
    match rng.u8(..4) {
        0 => Whom::Any,
        1 => Whom::Other,
        _ => Whom::Leader,
    }
}

fn death(rng: &mut Rng) -> Death {
    match rng.u8(..10) {
        0..3 => Death::Killed,
        3..6 => Death::Power,
        6..9 => Death::AtOutput(rng.u32(..20)),
        _ => Death::Disk,
    }
}

/// The number of leading [`POINTS`] that start an epoch or change the membership.
const EPOCH_AND_CONFIG_POINTS: usize = 9;

const POINTS: [Point; 15] = [
    Point::WriteAcceptedEpoch,
    Point::LeaderInfo,
    Point::AckEpoch,
    Point::WriteCurrentEpoch,
    Point::NewLeader,
    Point::UpToDate,
    Point::ProposeConfig,
    Point::ActivateConfig,
    Point::StartSync,
    Point::Ack,
    Point::Lead,
    Point::Propose,
    Point::Append,
    Point::Commit,
    Point::Truncate,
];

fn one_of<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.usize(..all.len())]
}

fn blow(rng: &mut Rng) -> Blow {
    match rng.u8(..6) {
        0..3 => Blow::Die(rng.bool(), down(rng)),
        3 => Blow::Break,
        4 => Blow::Pause(pause(rng)),
        _ => Blow::Isolate(length(rng, 2)),
    }
}

/// Returns a random downtime, usually too short for the others to get far ahead.
fn down(rng: &mut Rng) -> Micros {
    match rng.u8(..3) {
        0 => rng.u64(MILLI..50 * MILLI),
        1 => rng.u64(50 * MILLI..500 * MILLI),
        _ => rng.u64(500 * MILLI..3 * SECOND),
    }
}

fn shape(rng: &mut Rng) -> Shape {
    match rng.u8(..8) {
        0 | 1 => Shape::Alone(whom(rng)),
        2 => Shape::Halves,
        3 | 4 => Shape::OneWay(whom(rng), rng.bool()),
        5 => Shape::Bridge,
        6 => Shape::Ring,
        _ => Shape::Pair,
    }
}

fn ports(rng: &mut Rng) -> Ports {
    match rng.u8(..8) {
        0 | 1 => Ports::Quorum,
        2 => Ports::Election,
        _ => Ports::All,
    }
}

impl Plan {
    /// Generates a random plan.
    pub fn draw(rng: &mut Rng) -> Self {
        let voters = if rng.u8(..4) == 0 { 5 } else { 3 };
        let mut extra = |one_in: u8, most: usize| match rng.u8(..one_in) {
            0 => rng.usize(1..=most),
            _ => 0,
        };
        let (observers, spares) = (extra(5, 2), extra(3, 3));
        let trouble = rng.u64(2 * SECOND..8 * SECOND);
        let foreign = if rng.u8(..4) == 0 {
            (0..voters).filter(|_| rng.bool()).collect()
        } else {
            BTreeSet::new()
        };
        let fast = rng.u64(20..500);
        let disk = rng.u64(20..1_000);
        Plan {
            voters,
            observers,
            spares,
            clients: rng.usize(2..=4),
            thinks: rng.u64(5 * MILLI..80 * MILLI),
            commit_log_count: one_of(rng, &[1, 3, 10, 500]),
            snap_count: one_of(rng, &[3, 8, 20, 1_000]),
            force_snapshot: rng.u8(..4) == 0,
            purges: rng.bool(),
            latency: (fast, fast * rng.u64(1..10)),
            disk: (disk, disk * rng.u64(1..10)),
            lag: one_of(rng, &[0, MILLI, 20 * MILLI, 200 * MILLI]),
            foreign,
            severity: Severity::Severe,
            trouble,
            faults: faults(trouble, spares > 0, rng),
            deployment: None,
        }
    }

    /// Generates a plan with occasional slowdowns, all too short to affect the leader.
    pub fn draw_steady(rng: &mut Rng) -> Self {
        let trouble = 1_000 * SECOND;
        let fault = |rng: &mut Rng| match rng.u8(..5) {
            0 => Fault::Pause(whom(rng), rng.u64(20 * MILLI..200 * MILLI)),
            1 => Fault::SlowNetwork(rng.u64(2..10), rng.u64(..SECOND)),
            2 => Fault::SlowLinks(rng.u64(100 * MILLI..1_500 * MILLI), rng.u64(..2 * SECOND)),
            // Consecutive stalls would add up, and a leader that reads nothing for `syncLimit`
            // ticks must step down.
            3 => Fault::FullQueue(whom(rng), rng.u64(100 * MILLI..1_500 * MILLI)),
            _ => Fault::SlowDisk(whom(rng), rng.u64(10..50), rng.u64(..2 * SECOND)),
        };
        // The first faults start after a leader is elected.
        let faults = (5..1_000).map(|second| (second * SECOND + rng.u64(..SECOND), fault(rng)));
        let faults = faults.collect();
        Plan {
            observers: 0,
            spares: 0,
            clients: 1,
            thinks: SECOND,
            latency: (100, MILLI),
            commit_log_count: 500,
            snap_count: 1_000,
            force_snapshot: false,
            foreign: BTreeSet::new(),
            severity: Severity::Steady,
            trouble,
            faults,
            ..Plan::draw(rng)
        }
    }

    /// Generates a plan with a round-trip time of up to 250 ms, a client on every member, and stalls
    /// of up to 3 s, one at a time.
    pub fn draw_mild(rng: &mut Rng) -> Self {
        let base = Plan::draw(rng);
        let members = base.voters + base.observers;
        let latency = one_of(rng, &[MILLI, 10 * MILLI, 50 * MILLI, 125 * MILLI]);
        // Long enough for an election and a synchronization.
        let recovery = 2 * SECOND + 40 * latency;
        let (mut faults, mut trouble) = (Vec::new(), recovery);
        for _ in 0..rng.usize(1..=4) {
            let start = trouble + rng.u64(..2 * SECOND);
            let length = rng.u64(200 * MILLI..4 * SECOND).min(3 * SECOND);
            faults.extend(stall(members, length, rng).map(|fault| (start, fault)));
            trouble = start + length + recovery;
        }
        Plan {
            spares: 0,
            clients: members,
            thinks: rng.u64(100 * MILLI..SECOND),
            latency: (rng.u64(latency / 2..=latency), latency),
            commit_log_count: 500,
            force_snapshot: false,
            foreign: BTreeSet::new(),
            severity: Severity::Mild,
            trouble,
            faults,
            ..base
        }
    }

    /// Generates a plan with a client on every member, and a partition of one member that outlasts
    /// every wait for a leader.
    pub fn draw_lasting(rng: &mut Rng) -> Self {
        let start = rng.u64(3 * SECOND..5 * SECOND);
        let length = rng.u64(15 * SECOND..45 * SECOND);
        let fault = match rng.u8(..4) {
            0 => Fault::Cut(Shape::Alone(whom(rng)), Ports::All, length),
            1 => Fault::Outage(Shape::OneWay(whom(rng), rng.bool()), length),
            _ => Fault::Outage(Shape::Alone(whom(rng)), length),
        };
        Plan {
            thinks: rng.u64(100 * MILLI..400 * MILLI),
            latency: (100, rng.u64(MILLI..10 * MILLI)),
            severity: Severity::Lasting,
            trouble: start + length,
            faults: vec![(start, fault)],
            ..Plan::draw_mild(rng)
        }
    }

    /// Returns whether clients behave as in production: each keeps its session, and stays on its
    /// member for as long as it can.
    pub fn has_usual_clients(&self) -> bool {
        matches!(self.severity, Severity::Mild | Severity::Lasting)
    }

    /// Returns the timeout of every session in milliseconds. Unless the clients are the usual ones,
    /// it is so short that sessions expire during a run.
    pub fn session_timeout(&self) -> i32 {
        if self.has_usual_clients() {
            30_000
        } else {
            2_000
        }
    }

    /// Returns the `tickTime` of the members' services, which must permit the session timeout.
    pub fn service_tick(&self) -> Duration {
        if self.has_usual_clients() {
            USUAL_TICK
        } else {
            USUAL_TICK / 4
        }
    }

    /// Returns whether a member is initially an observer.
    pub fn observes(&self, member: usize) -> bool {
        (self.voters..self.voters + self.observers).contains(&member)
    }
}

/// Generates a stall of the process, the disk or the links, of one member or of all.
fn stall(members: usize, length: Micros, rng: &mut Rng) -> impl Iterator<Item = Fault> {
    let victims = match rng.u8(..5) {
        0 => (0..members).map(Whom::Member).collect(),
        _ => vec![whom(rng)],
    };
    let (kind, is_outgoing) = (rng.u8(..7), rng.bool());
    victims.into_iter().map(move |whom| match kind {
        0 | 1 => Fault::Pause(whom, length),
        2 | 3 => Fault::Hang(whom, length),
        4 | 5 => Fault::Outage(Shape::Alone(whom), length),
        _ => Fault::Outage(Shape::OneWay(whom, is_outgoing), length),
    })
}

/// Generates membership changes: either arbitrary ones, or alternating between three and five
/// voters.
fn changes(rng: &mut Rng) -> Vec<Change> {
    let count = rng.usize(1..12);
    let leave = rng.bool();
    let breathes = rng.u8(..3) == 0;
    let change = |at| match rng.u8(..8) {
        _ if breathes && at % 2 == 0 => Change::Grow(2),
        _ if breathes => Change::Shrink(2, leave),
        0 | 1 => Change::Grow(rng.usize(1..=3)),
        2 | 3 => Change::Shrink(rng.usize(1..=2), rng.bool()),
        4 | 5 => Change::Depose(rng.bool()),
        6 => Change::Move(whom(rng)),
        _ => Change::Replace,
    };
    (0..count).map(change).collect()
}

fn faults(trouble: Micros, changing: bool, rng: &mut Rng) -> Vec<(Micros, Fault)> {
    let mut kinds: Vec<Draw> = Vec::new();
    while kinds.is_empty() {
        for (weight, draw) in KINDS {
            if rng.u8(..3) == 0 {
                kinds.extend(std::iter::repeat_n(*draw, *weight as usize));
            }
        }
    }
    let count = rng.usize(3..20);
    let mut faults: Vec<(Micros, Fault)> = (0..count)
        .map(|_| {
            let draw = one_of(rng, &kinds);
            (rng.u64(..trouble), draw(rng))
        })
        .collect();
    // Some runs repeatedly inject the same fault at the same step of epoch establishment.
    if rng.u8(..3) == 0 {
        let point = one_of(rng, &POINTS[..EPOCH_AND_CONFIG_POINTS]);
        let strike = Fault::Ambush(point, 0, blow(rng));
        faults.extend((0..8).map(|_| (rng.u64(..trouble), strike)));
    }
    if changing {
        let changes = changes(rng).into_iter();
        let step = trouble / (changes.len() as u64 + 1);
        let changes = changes.zip(1..).map(|(change, nth)| {
            let when = rng.u64(step * (nth - 1)..=step * nth);
            (when, Fault::Reconfig(change))
        });
        faults.extend(changes);
    }
    faults.sort_by_key(|(when, _)| *when);
    faults
}
