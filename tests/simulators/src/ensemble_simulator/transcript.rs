//! Generates the Zab transcripts in the specification: the packets that members exchange and their
//! disk writes, in typical scenarios.

use fastrand::Rng;
use quorate_server::member::DiskWork;
use quorate_server::zab::{Input, Output, Packet, Role};
use quorate_simulation::Trace;

use super::Micros;
use super::around::Deed;
use super::checker::Z;
use super::network::WireEnd;
use super::plan::{Change, Death, Fault, MILLI, Plan, SECOND, Whom};
use super::show::Show;
use super::world::World;

/// A scene.
#[derive(Debug, Clone, Copy)]
pub struct Scene {
    /// Its heading in the specification.
    pub title: &'static str,
    /// The fault, and its time.
    fault: Option<(Micros, Fault)>,
    /// The transcript starts at the first line after this time that contains these words, and
    /// covers this duration.
    shown: (Micros, &'static str, Micros),
    /// Whether learners are always synchronized with SNAP.
    sends_trees: bool,
}

/// The fault that makes a follower fall behind.
const ABSENCE: Fault = Fault::Crash(Whom::Other, Death::Killed, 2 * SECOND);

/// All scenes.
pub const SCENES: [Scene; 6] = [
    Scene {
        title: "Leader election",
        fault: None,
        shown: (0, "", 42 * MILLI),
        sends_trees: false,
    },
    Scene {
        title: "DIFF synchronization",
        fault: Some((2 * SECOND, ABSENCE)),
        shown: (4 * SECOND, "vote", 20 * MILLI),
        sends_trees: false,
    },
    Scene {
        title: "SNAP synchronization",
        fault: Some((2 * SECOND, ABSENCE)),
        shown: (4 * SECOND, "vote", 100 * MILLI),
        sends_trees: true,
    },
    Scene {
        title: "Leadership transfer",
        fault: Some((2 * SECOND, Fault::HandOver)),
        shown: (2 * SECOND, "HANDOVER", 60 * MILLI),
        sends_trees: false,
    },
    Scene {
        title: "Reconfiguration",
        fault: Some((2 * SECOND, Fault::Reconfig(Change::Grow(1)))),
        shown: (2 * SECOND, "proposed configuration", 10 * MILLI),
        sends_trees: false,
    },
    Scene {
        title: "Leader failover",
        fault: Some((2 * SECOND, Fault::Pause(Whom::Leader, 3 * SECOND))),
        shown: (2 * SECOND, "LOOKING", 20 * MILLI),
        sends_trees: false,
    },
];

/// The transcript of a scene so far.
#[derive(Debug, Default)]
pub(super) struct Transcript {
    shown: (Micros, &'static str, Micros),
    lines: Vec<String>,
}

impl Transcript {
    fn write(&mut self, now: Micros, line: &str) {
        let (begin, words, length) = &mut self.shown;
        if self.lines.is_empty() && now >= *begin && line.contains(*words) {
            *begin = now;
        } else if self.lines.is_empty() || now >= *begin + *length {
            return;
        }
        let time = (now - *begin) as f64 / 1e3;
        // Votes are resent until there is a response.
        if !self.lines.iter().any(|known| known.ends_with(line)) {
            self.lines.push(format!("{time:>7.1} ms  {line}"));
        }
    }
}

impl Scene {
    /// Runs the scene, and returns its transcript, one event per line.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated.
    pub fn play(self) -> String {
        let mut rng = Rng::with_seed(7);
        let plan = Plan {
            spares: usize::from(matches!(self.fault, Some((_, Fault::Reconfig(_))))),
            thinks: 400 * MILLI,
            latency: (400, 600),
            disk: (900, 1_100),
            lag: 0,
            force_snapshot: self.sends_trees,
            trouble: self.shown.0 + SECOND,
            faults: self.fault.into_iter().collect(),
            ..Plan::draw_steady(&mut rng)
        };
        let mut world = World::new(plan, rng, None, Trace::new(false));
        // Some scenes deliberately replace the leader.
        world.checker.steady = false;
        world.transcript = Some(Transcript {
            shown: self.shown,
            lines: Vec::new(),
        });
        if let Err(violation) = world.run() {
            panic!("{}: {violation:?}", self.title);
        }
        let transcript = world.transcript.take().unwrap_or_default();
        assert!(!transcript.lines.is_empty(), "{} never begins", self.title);
        transcript.lines.join("\n") + "\n"
    }
}

impl World {
    /// Records a member's action, if a transcript is being written.
    pub(super) fn write_down(&mut self, at: usize, deed: &Deed) {
        if self.transcript.is_none() {
            return;
        }
        let own = at + 1;
        let line = match deed {
            Deed::Says(end, packet) => self.line_of(own, *end, packet),
            Deed::Votes(to, vote) if vote.state == Role::Looking => {
                let (leader, last) = (vote.leader, Z(vote.zxid));
                Some(format!("{own} → {to}  vote for {leader}, last zxid {last}"))
            }
            deed => own_step(deed).map(|step| format!("{own}      {step}")),
        };
        if let (Some(line), Some(transcript)) = (line, &mut self.transcript) {
            transcript.write(self.now, &line);
        }
    }

    fn line_of(&self, own: usize, (wire, end): WireEnd, packet: &Packet) -> Option<String> {
        let wire = self.net.wires.get(&wire)?;
        let to = wire.ends[1 - end].member + 1;
        let is_told = !matches!(
            packet,
            Packet::Ping { .. } | Packet::Revalidate(_) | Packet::Sync
        );
        is_told.then(|| format!("{own} → {to}  {}", Show(packet)))
    }
}

/// Describes a member's local action, if it is relevant.
fn own_step(deed: &Deed) -> Option<String> {
    Some(match deed {
        Deed::Works(work) => match work {
            DiskWork::Append { entries, .. } => format!("logs up to {}", Z(entries.last()?.zxid)),
            DiskWork::WriteEpoch { file, epoch } => {
                let name = format!("{file:?}").to_lowercase();
                format!("writes {name}Epoch {epoch}")
            }
            DiskWork::Install { tree, .. } => {
                format!("installs the snapshot of {}", Z(tree.last_zxid()))
            }
            DiskWork::Activate(config) => {
                let voters = config.members.voters().count();
                format!("activates the new configuration: {voters} voters")
            }
            DiskWork::Truncate { zxid } => format!("truncates its log after {}", Z(*zxid)),
            DiskWork::ProposeConfig(_) => "persists the proposed configuration".to_owned(),
            DiskWork::StoreConfig(_) => "updates the stored membership".to_owned(),
            DiskWork::WriteIdentity(_) => "writes ensembleId".to_owned(),
            DiskWork::SetAside { .. } => "keeps a copy of its data".to_owned(),
        },
        Deed::Tells(Input::SnapshotBegun { zxid, .. }) => {
            format!("sends a snapshot of {}", Z(*zxid))
        }
        Deed::Begins(Output::Lead { epoch }) => format!("LEADING epoch {epoch}"),
        Deed::Begins(Output::Follow { leader, .. }) => format!("FOLLOWING {leader}"),
        Deed::Begins(Output::Looking { reason, .. }) => format!("LOOKING: {reason}"),
        _ => return None,
    })
}
