//! The state of one server, the events that change it, and their effects on the rest of the world.

use std::collections::VecDeque;

use quorate_proto::Zxid;
use zab::{EnsembleId, Millis, QuorumPeer, Role, Settings};

use crate::catalog::Values;
use crate::disk::{Disk, DiskWrite, last_zxid};
use crate::driver::Driver;
use crate::network::{Channel, Sid};
use crate::properties::Observation;
use crate::scenario::Elections;
use crate::table::{Id, fingerprint};

/// The interval for resending votes. No search waits that long.
const NEVER: Millis = 1 << 40;

#[derive(Clone, Hash)]
pub(crate) struct Server {
    sid: Sid,
    disk: Disk,
    /// The seed for the next start. It changes with each ensemble id that the server stores, so that
    /// the server does not draw the same number again.
    seed: u64,
    /// `None` while the server is down.
    process: Option<Process>,
    /// Whether it is down because it has used up its rounds. Only a fault restarts it, or elections
    /// could go on forever.
    is_out_of_rounds: bool,
    /// Whether its first start stands for a server that has served, and has lost its leader.
    has_served: bool,
}

/// What a power failure destroys.
#[derive(Clone, Hash)]
pub(crate) struct Process {
    pub(crate) peer: QuorumPeer,
    pub(crate) pending_writes: VecDeque<DiskWrite>,
    /// The last transaction in the tree.
    pub(crate) applied: Zxid,
    /// The server to which the peer's outgoing link leads.
    pub(crate) upstream: Option<Sid>,
    pub(crate) is_serving: bool,
    /// Whether a leadership transfer has begun, so that no write is accepted.
    pub(crate) has_resigned: bool,
}

/// Something that happens to one server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    Start,
    PowerFailure,
    /// A power failure, after which the disk is empty.
    DiskLoss,
    /// The oldest pending disk write completes.
    Fsync,
    /// The role ends with a timeout.
    Timeout,
    /// The election stops waiting for further votes.
    EndOfWait,
    Appointment {
        leader: Sid,
        has_abstained: bool,
    },

    Reachable(Sid, bool),
    Accepted(Sid),
    Connected,
    /// A packet or a vote arrives.
    Message(Channel, Id),
    /// The server finds the connection of this incoming channel closed.
    Closed(Channel),

    Write,
    Session,
    Sync,
    Reconfig {
        observer: Sid,
    },
    Transfer,
}

/// What a step of a server does outside that server.
#[derive(Clone, Copy)]
pub(crate) enum Effect {
    Send(Channel, Id),
    /// The server closes the connection of this incoming channel.
    Close(Channel),
    /// The server connects to this leader.
    Connect(Sid),
    /// The server's process ends.
    Exit,
    Observe(Observation),
}

/// What the moves and the properties need to know about a server.
#[derive(Clone, Copy)]
pub(crate) struct Status {
    /// `None` while the server is down.
    pub(crate) role: Option<Role>,
    pub(crate) may_start: bool,
    pub(crate) leader: Option<Sid>,
    pub(crate) is_serving: bool,
    pub(crate) accepts_writes: bool,
    pub(crate) is_voter: bool,
    pub(crate) has_pending_write: bool,
    /// Whether its election has a quorum, and waits for further votes.
    pub(crate) is_waiting: bool,
    /// Whether that is the longer wait after a restart (spec: election, section 5.2).
    pub(crate) awaits_reports: bool,
    pub(crate) accepted_epoch: u32,
    pub(crate) current_epoch: u32,
    pub(crate) was_member: bool,
    pub(crate) ensemble_id: EnsembleId,
    /// The history on its disk.
    pub(crate) log: Id,
    pub(crate) last_zxid: Zxid,
}

/// The settings that all servers of a search share.
#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) elections: Elections,
    pub(crate) is_reconfig_enabled: bool,
}

impl Server {
    /// Returns a server that is down.
    pub(crate) fn new(sid: Sid, disk: Disk, has_served: bool) -> Server {
        Server {
            sid,
            disk,
            seed: fingerprint(&sid),
            process: None,
            is_out_of_rounds: false,
            has_served,
        }
    }

    /// Handles an event, and everything that follows from it within the server.
    pub(crate) fn step(&mut self, event: Event, setup: Setup, values: &mut Values) -> Vec<Effect> {
        match event {
            Event::Start => self.start(setup),
            Event::PowerFailure => {
                self.process = None;
                self.disk.listed = self.disk.listed_after_restart;
            }
            Event::DiskLoss => {
                self.process = None;
                // With `reconfigEnabled`, the configuration is also beside `zoo.cfg`, on another disk.
                let config = self
                    .disk
                    .config
                    .take()
                    .filter(|_| setup.is_reconfig_enabled);
                self.disk = Disk {
                    config,
                    ..Disk::empty()
                };
            }
            _ => {}
        }
        let Some(process) = &mut self.process else {
            self.is_out_of_rounds = false;
            return vec![Effect::Exit];
        };
        let proposal = self.disk.identity.proposal.id;
        let effects = Driver::new(process, &mut self.disk, setup.elections, values).run(event);
        if self.disk.identity.proposal.id != proposal {
            self.seed = fingerprint(&(self.sid, self.disk.identity.proposal.id));
        }
        if matches!(effects.last(), Some(Effect::Exit)) {
            self.process = None;
            self.is_out_of_rounds = true;
        }
        effects
    }

    fn start(&mut self, setup: Setup) {
        let defaults = zab::testing::settings(zab::ServerId::from(self.sid).0);
        let settings = Settings {
            // Turns off the frequent PINGs, which only shorten timeouts.
            silence_limit: defaults.sync_limit,
            notification_interval: (NEVER, NEVER),
            reconfig: setup.is_reconfig_enabled,
            ..defaults
        };
        let recovered = self.disk.recover(setup.is_reconfig_enabled);
        let mut peer = QuorumPeer::new(settings, recovered, self.seed, 0);
        if std::mem::take(&mut self.has_served) {
            peer.assume_served();
        }
        self.process = Some(Process {
            peer,
            pending_writes: VecDeque::new(),
            applied: last_zxid(&self.disk.log),
            upstream: None,
            is_serving: false,
            has_resigned: false,
        });
    }

    pub(crate) fn status(&self, values: &mut Values) -> Status {
        let down = Status {
            role: None,
            may_start: self.process.is_none() && !self.is_out_of_rounds,
            leader: None,
            is_serving: false,
            accepts_writes: false,
            is_voter: false,
            has_pending_write: false,
            is_waiting: false,
            awaits_reports: false,
            accepted_epoch: self.disk.epochs.accepted,
            current_epoch: self.disk.epochs.current,
            was_member: self.disk.was_member,
            ensemble_id: self.disk.ensemble_id(),
            log: values.histories.intern(self.disk.log.clone()),
            last_zxid: last_zxid(&self.disk.log),
        };
        let Some(process) = &self.process else {
            return down;
        };
        let peer = &process.peer;
        let is_looking = peer.role() == Role::Looking;
        let end_of_wait = peer.deadline().filter(|end| is_looking && *end < NEVER);
        let finalize_wait = zab::testing::settings(peer.id().0).finalize_wait;
        Status {
            role: Some(peer.role()),
            leader: peer.leader().map(Sid::from),
            is_serving: process.is_serving,
            accepts_writes: peer.is_active_leader() && !process.has_resigned,
            is_voter: peer.membership().0.is_voter(peer.id()),
            has_pending_write: !process.pending_writes.is_empty(),
            is_waiting: end_of_wait.is_some(),
            awaits_reports: end_of_wait.is_some_and(|end| end > finalize_wait),
            ..down
        }
    }
}
