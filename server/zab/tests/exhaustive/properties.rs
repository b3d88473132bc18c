//! What must hold in every execution, and what must happen in some.

use std::fmt;

use zab::EnsembleId;

use crate::disk::{History, first_client_write};
use crate::network::Sid;
use crate::server::Status;
use crate::table::{Id, Table};

/// A broken property.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Violation {
    Fork,
    LostWrite,
    StaleRead,
    RenewedLease,
    TwoIds,
    DataYieldsToEmptiness,
    Panic,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Violation::Fork => "fork: clients have seen two histories that conflict",
            Violation::LostWrite => "lost write: a new leader lacks what a client has seen",
            Violation::StaleRead => "stale read: a sync returns less than a client had seen before",
            Violation::RenewedLease => "renewed lease: a deposed leader confirms a sync",
            Violation::TwoIds => "two ids: members have served one history under foreign ids",
            Violation::DataYieldsToEmptiness => {
                "lost data: a member gives up committed data for an ensemble that has none"
            }
            Violation::Panic => "panic: an assertion has failed",
        })
    }
}

/// Something that a search is meant to cover.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Milestone {
    /// Clients see a new transaction.
    Commit,
    /// A leader serves with every write that clients have seen.
    Leader,
    /// A leader replaces one that has served.
    SecondLeader,
    /// A client's `sync` completes.
    Sync,
    Truncation,
    Snapshot,
    Transfer,
    Reconfiguration,
    /// A server stores edited `server` lines as committed.
    Edit,
    Abstention,
    /// A server serves under an ensemble id that has a number.
    AgreedId,
    ForeignVote,
    /// A member sets its data aside for that of another ensemble.
    ChangeOfEnsemble,
    /// A leader serves without the committed history, because a quorum has lost its disks.
    EmptyEnsemble,
    /// After that, a leader serves the committed history again.
    ReturnOfData,
}

/// The milestones that a search has reached, in any execution.
#[derive(Default)]
pub(crate) struct Coverage(u32);

impl Coverage {
    fn add(&mut self, milestone: Milestone) {
        self.0 |= 1 << milestone as u32;
    }

    pub(crate) fn contains(&self, milestone: Milestone) -> bool {
        self.0 & 1 << milestone as u32 != 0
    }
}

/// What a server reveals in a step. A tree is the id of a [`History`].
#[derive(Clone, Copy)]
pub(crate) enum Observation {
    /// Its clients can read this tree.
    Shows {
        tree: Id,
    },
    Leads {
        epoch: u32,
        tree: Id,
    },
    CompletesSync {
        epoch: u32,
        tree: Id,
    },
    StopsServing,
    Reaches(Milestone),
}

/// What the clients of all servers know together, in one execution.
#[derive(Clone, Hash)]
pub(crate) struct Witness {
    /// The longest history that a client could have read.
    seen: Id,
    /// The newest epoch in which a leader has served.
    epoch: u32,
    /// The first id with a number under which a server has served.
    ensemble_id: EnsembleId,
    sync: Option<PendingSync>,
    /// Whether so many disks were empty that clients may see another history.
    may_fork: bool,
    has_forked: bool,
}

/// A `sync`, and what the witness knew when the client requested it.
#[derive(Clone, Copy, Hash)]
struct PendingSync {
    server: Sid,
    seen: Id,
    epoch: u32,
}

impl Witness {
    pub(crate) fn new(seen: Id) -> Witness {
        Witness {
            seen,
            epoch: 0,
            ensemble_id: EnsembleId::NONE,
            sync: None,
            may_fork: false,
            has_forked: false,
        }
    }

    /// From now on, checks only that data outranks emptiness.
    pub(crate) fn allow_fork(&mut self) {
        self.may_fork = true;
    }

    pub(crate) fn has_pending_sync(&self) -> bool {
        self.sync.is_some()
    }

    pub(crate) fn begin_sync(&mut self, server: Sid) {
        self.sync = Some(PendingSync {
            server,
            seen: self.seen,
            epoch: self.epoch,
        });
    }

    pub(crate) fn abandon_sync(&mut self, server: Sid) {
        self.sync.take_if(|sync| sync.server == server);
    }

    pub(crate) fn observe(
        &mut self,
        server: Sid,
        observation: Observation,
        histories: &Table<History>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let extends = |long: Id, short: Id| histories[long].starts_with(&histories[short]);
        match observation {
            Observation::Shows { tree } if extends(self.seen, tree) => {}
            Observation::Shows { tree } if extends(tree, self.seen) => {
                coverage.add(Milestone::Commit);
                self.seen = tree;
            }
            Observation::Shows { .. } if self.may_fork => {}
            Observation::Shows { .. } => return Err(Violation::Fork),
            Observation::Leads { epoch, tree } => {
                return self.check_leader(epoch, extends(tree, self.seen), coverage);
            }
            Observation::CompletesSync { epoch, tree } => {
                let sync = self.sync.take_if(|sync| sync.server == server);
                let sync = sync.expect("a server completes a sync that no client has requested");
                coverage.add(Milestone::Sync);
                if !extends(tree, sync.seen) {
                    return Err(Violation::StaleRead);
                }
                // A `sync` renews a lease, while a newer leader is already timing the session out.
                if epoch < sync.epoch {
                    return Err(Violation::RenewedLease);
                }
            }
            Observation::StopsServing => self.abandon_sync(server),
            Observation::Reaches(milestone) => coverage.add(milestone),
        }
        Ok(())
    }

    fn check_leader(
        &mut self,
        epoch: u32,
        has_all_seen: bool,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        if self.may_fork {
            if !has_all_seen {
                coverage.add(Milestone::EmptyEnsemble);
                self.has_forked = true;
            } else if self.has_forked {
                coverage.add(Milestone::ReturnOfData);
            }
            return Ok(());
        }
        // A delayed ACK can activate a leader that is already deposed. It commits nothing.
        if epoch < self.epoch {
            return Ok(());
        }
        if !has_all_seen {
            return Err(Violation::LostWrite);
        }
        coverage.add(Milestone::Leader);
        if self.epoch != 0 {
            coverage.add(Milestone::SecondLeader);
        }
        self.epoch = epoch;
        Ok(())
    }

    /// Checks that the members of one history agree on one id. With two, they would shut each other
    /// out for good.
    pub(crate) fn check_id(
        &mut self,
        server: &Status,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        if !server.is_serving || !server.ensemble_id.is_agreed() || self.may_fork {
            return Ok(());
        }
        coverage.add(Milestone::AgreedId);
        if self.ensemble_id.is_foreign(server.ensemble_id) {
            return Err(Violation::TwoIds);
        }
        self.ensemble_id = server.ensemble_id;
        Ok(())
    }

    /// Checks that data outranks emptiness: a member that has committed client data under an id
    /// never adopts a history without any client data.
    pub(crate) fn check_adoption(
        &self,
        member: &Status,
        adopted: Id,
        histories: &Table<History>,
    ) -> Result<(), Violation> {
        if adopted == member.log || !member.ensemble_id.is_agreed() {
            return Ok(());
        }
        let data_of = |history: Id| first_client_write(&histories[history]);
        let own = data_of(member.log);
        let is_committed = own.is_some() && own == data_of(self.seen);
        if is_committed && data_of(adopted).is_none() {
            return Err(Violation::DataYieldsToEmptiness);
        }
        Ok(())
    }
}
