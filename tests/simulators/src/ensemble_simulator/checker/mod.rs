//! Checks the invariants of the specification (spec: Zab invariants), under the names used there.
//!
//! The [`Checker`] observes each action of a member as it happens, and tracks what every member has
//! persisted, applied and promised. No check inspects a member's internal state.

mod chain;
mod dialogue;
mod disks;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_proto::Zxid;
use quorate_server::storage::epoch::{EpochFile, Epochs};
use quorate_server::tree::Tree;
use quorate_server::zab::{Entry, Membership, Packet, Role, ServerId};
use quorate_simulation::Checked;

pub use chain::Chain;
use dialogue::Dialogue;
pub use disks::Change;

use super::network::WireId;

/// Returns a violation unless a condition holds.
macro_rules! demand {
    ($rule:literal, $holds:expr, $($what:tt)*) => {
        if !$holds {
            return quorate_simulation::world::broken($rule, format!($($what)*));
        }
    };
}
pub(crate) use demand;

/// Formats a zxid for messages.
pub struct Z(pub Zxid);

impl fmt::Display for Z {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.0 >> 32, self.0.counter())
    }
}

/// Formats a member for messages.
pub(super) struct Name(pub(super) usize);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {}", sid(self.0))
    }
}

/// The epochs of an empty disk.
const NO_EPOCHS: Epochs = Epochs {
    accepted: 0,
    current: 0,
};

/// The checker's view of a member.
#[derive(Debug, Clone)]
pub struct Seen {
    /// The configuration that it knows to be committed.
    config: Membership,
    /// The durable epochs.
    epochs: Epochs,
    /// The durable history.
    logged: Zxid,
    /// The history including appends in flight.
    appended: Zxid,
    applied: Zxid,
    /// The tree may contain unapplied changes up to this zxid, because it came from a fuzzy
    /// snapshot.
    fuzzy: Zxid,
    /// The same bound for the snapshot that it received last.
    received: Zxid,
    /// The epoch in which it serves.
    serves: Option<u32>,
    /// The last epoch in which it led a quorum.
    founded: u32,
    role: Role,
    /// The newest epoch for which it sent an ACKEPOCH that counts, and the state that it reported
    /// in each.
    promised: u32,
    offers: BTreeMap<u32, (u32, Zxid)>,
    /// Whether it lost its disk and has not yet caught up.
    blank: bool,
    /// The epoch and history on each disk that was lost or rolled back. A leader may still count
    /// the acknowledgements that were sent from there.
    lost: Vec<(u32, Zxid)>,
    round: i64,
    /// The voters for each candidate, as received since the current election started.
    votes: BTreeMap<ServerId, BTreeSet<ServerId>>,
    /// The voters of the proposed configurations that voters have reported since then.
    heard: BTreeSet<ServerId>,
    /// Whether it was given a designated leader, and skipped the election.
    told: bool,
    /// The leader that it has elected since its last vote.
    found: Option<ServerId>,
}

impl Seen {
    /// Returns the current epoch and the history on the member's disk, and on those it has lost.
    fn disks(&self) -> impl Iterator<Item = (u32, Zxid)> {
        let own = (self.epochs.current, self.logged);
        self.lost.iter().copied().chain([own])
    }
}

/// See the [module](self).
#[derive(Debug)]
pub struct Checker {
    /// Everything that was ever proposed.
    pub chain: Chain,
    members: Vec<Seen>,
    dialogues: BTreeMap<WireId, Dialogue>,
    /// The newest committed transaction.
    pub committed: Zxid,
    /// The newest transaction that each member has decided to be committed, on any of its disks.
    decided: BTreeMap<usize, Zxid>,
    /// The last DURABLE of each epoch. Followers may decide that these transactions are committed.
    announced: BTreeMap<u32, Zxid>,
    /// The newest epoch whose leader had a quorum.
    pub established: u32,
    /// The number of leaders that had a quorum.
    pub leaders: u32,
    /// Whether the run has no faults that justify a leader change.
    pub steady: bool,
    /// Members that emulate Apache ZooKeeper.
    pub foreign: BTreeSet<usize>,
}

impl Checker {
    /// Creates a checker from the initial membership and each member's view of it.
    pub fn new(config: Membership, known: Vec<Membership>) -> Self {
        let seen = |config| Seen {
            config,
            epochs: NO_EPOCHS,
            logged: Zxid(0),
            appended: Zxid(0),
            applied: Zxid(0),
            fuzzy: Zxid(0),
            received: Zxid(0),
            serves: None,
            founded: 0,
            role: Role::Looking,
            promised: 0,
            offers: BTreeMap::new(),
            blank: false,
            lost: Vec::new(),
            round: 0,
            votes: BTreeMap::new(),
            heard: BTreeSet::new(),
            told: false,
            found: None,
        };
        Checker {
            chain: Chain::new(config),
            members: known.into_iter().map(seen).collect(),
            dialogues: BTreeMap::new(),
            committed: Zxid(0),
            decided: BTreeMap::new(),
            announced: BTreeMap::new(),
            established: 0,
            leaders: 0,
            steady: false,
            foreign: BTreeSet::new(),
        }
    }

    /// The epoch in which a member serves.
    pub fn serves(&self, member: usize) -> Option<u32> {
        self.members[member].serves
    }

    /// The durable history of a member.
    pub fn logged(&self, member: usize) -> Zxid {
        self.members[member].logged
    }

    /// The epochs on the disk of a member.
    pub fn epochs(&self, member: usize) -> Epochs {
        self.members[member].epochs
    }

    /// Returns the active configuration.
    pub fn config(&self) -> &Membership {
        self.chain.config(self.committed)
    }

    /// Returns whether the acknowledging members form a quorum for a history: in the active
    /// configuration, and in each one that the history would activate.
    fn is_quorum(&self, history: Zxid, acks: impl Fn(ServerId) -> bool) -> bool {
        let chain = &self.chain;
        let known = if chain.contains(history, self.committed) {
            self.committed
        } else {
            history
        };
        let changes = chain.changes(known, history);
        let mut needed = [known].into_iter().chain(changes);
        needed.all(|change| chain.config(change).is_quorum(&acks))
    }

    /// Records new proposals when the leader sends or appends them, whichever happens first.
    pub fn proposes(&mut self, member: usize, entries: &[Entry]) -> Checked {
        for entry in entries {
            let (who, txn) = (Name(member), Z(entry.zxid));
            let epoch = entry.zxid.epoch();
            if self.chain.leader(epoch) != Some(member) || self.chain.entry(entry.zxid).is_some() {
                continue;
            }
            demand!(
                "S11",
                self.chain.next(epoch) == Some(entry.zxid),
                "{who} proposes {txn} out of order"
            );
            demand!(
                "S8",
                self.members[member].serves == Some(epoch),
                "{who} proposes {txn} before it leads"
            );
            let before = Zxid(entry.zxid.0 - 1);
            demand!(
                "R1",
                !entry.is_reconfig() || self.chain.changes(self.committed, before).is_empty(),
                "{who} changes the members by {txn} before the last change is committed"
            );
            self.chain.propose(entry);
        }
        Ok(())
    }

    /// Checks a member's request to append.
    pub fn appends(&mut self, member: usize, entries: &[Entry]) -> Checked {
        self.proposes(member, entries)?;
        if let Some(last) = entries.last() {
            self.members[member].appended = last.zxid;
        }
        Ok(())
    }

    /// Checks a member's request to write an epoch. A leader starts leading by writing its current
    /// epoch.
    pub fn wants_epoch(&mut self, member: usize, file: EpochFile, epoch: u32) -> Checked {
        let who = Name(member);
        let seen = &self.members[member];
        if file == EpochFile::Accepted || seen.role != Role::Leading {
            return Ok(());
        }
        demand!(
            "S1",
            self.chain.leader(epoch).is_none(),
            "{who} leads epoch {epoch}, and {} has led it",
            Name(self.chain.leader(epoch).unwrap_or(member))
        );
        let own = (seen.epochs.current, seen.appended);
        let yields = |sid: ServerId| {
            let offer = self.members[index(sid)].offers.get(&epoch);
            index(sid) == member || offer.is_some_and(|offer| *offer <= own)
        };
        demand!(
            "E3",
            self.is_quorum(seen.appended, yields),
            "{who} leads epoch {epoch} with {own:?}, and no quorum has promised to follow that"
        );
        self.chain.begin(epoch, member, seen.appended);
        Ok(())
    }

    /// Records a member's history after a truncation or a snapshot install.
    pub fn resumes(&mut self, member: usize, zxid: Zxid) {
        self.members[member].appended = zxid;
    }

    /// Records that a leader starts proposing.
    pub fn leads(&mut self, member: usize, epoch: u32) -> Checked {
        self.founds(member, epoch)?;
        self.members[member].serves = Some(epoch);
        Ok(())
    }

    /// Records that a leader has a quorum of followers. It may not serve, if the newly committed
    /// history removes it as leader.
    fn founds(&mut self, member: usize, epoch: u32) -> Checked {
        let who = Name(member);
        if self.members[member].founded == epoch {
            return Ok(());
        }
        demand!(
            "S1",
            self.chain.leader(epoch) == Some(member),
            "{who} leads epoch {epoch}, which it has not begun"
        );
        let initial = self.chain.initial(epoch).unwrap_or(Zxid(0));
        // By the time a leader learns of its quorum, a newer leader may have made progress.
        let before = self.chain.before(self.committed, epoch);
        demand!(
            "S8",
            self.chain.contains(initial, before),
            "{who} leads epoch {epoch} from {}, and {} is committed",
            Z(initial),
            Z(before)
        );
        let joined = |sid| self.members[index(sid)].disks().any(|disk| disk.0 >= epoch);
        demand!(
            "S10",
            self.is_quorum(initial, joined),
            "{who} leads epoch {epoch}, which no quorum has joined"
        );
        self.decides(member, initial)?;
        let seen = &mut self.members[member];
        demand!(
            "S8",
            seen.applied == initial,
            "{who} leads epoch {epoch} from {}, and has applied {}",
            Z(initial),
            Z(seen.applied)
        );
        seen.founded = epoch;
        demand!(
            "L",
            !self.steady || self.leaders == 0,
            "{who} leads epoch {epoch}, although nothing was wrong with the leader before"
        );
        self.established = self.established.max(epoch);
        self.leaders += 1;
        Ok(())
    }

    /// Checks a member's decision that everything up to `zxid` is committed.
    pub fn decides(&mut self, member: usize, zxid: Zxid) -> Checked {
        let (who, txn, committed) = (Name(member), Z(zxid), Z(self.committed));
        let decided = self.decided.entry(member).or_default();
        *decided = zxid.max(*decided);
        if self.chain.contains(self.committed, zxid) {
            return Ok(());
        }
        demand!(
            "S11",
            self.chain.contains(zxid, self.committed),
            "{who} commits {txn}, and {committed} is committed"
        );
        // A reconfig needs quorums of the old and new members; later transactions need only the
        // new.
        let changes = self.chain.changes(self.committed, zxid);
        let before = [self.committed].into_iter().chain(changes.iter().copied());
        let steps = before.zip(changes.iter().copied().chain([zxid]));
        for (before, step) in steps {
            let durable = |sid: ServerId| {
                let mut disks = self.members[index(sid)].disks();
                disks.any(|(_, logged)| self.chain.contains(logged, step))
            };
            let has_quorum = |history| self.chain.config(history).is_quorum(durable);
            demand!(
                "S10",
                has_quorum(before) && has_quorum(step),
                "{who} commits {}, and the disks have {}",
                Z(step),
                self.disks()
            );
        }
        let own = self.members[member].serves == Some(zxid.epoch());
        let parent = self.chain.parent(zxid).unwrap_or(Zxid(0));
        demand!(
            "R5",
            !own || self.chain.config(parent).is_voter(sid(member)),
            "{who} commits {txn}, and does not vote any more"
        );
        self.committed = zxid;
        Ok(())
    }

    /// Records that a member activates a configuration, which may designate the next leader.
    pub fn activates(&mut self, member: usize, config: &Membership) -> Checked {
        let zxid = config.version;
        let epoch = self.members[member].epochs.current;
        let led = self.chain.leader(epoch) == Some(member);
        let is_label = zxid.counter() == 0;
        if led && !is_label && (zxid.epoch() == epoch || self.chain.initial(epoch) >= Some(zxid)) {
            self.decides(member, zxid)?;
        }
        let old = self.members[member].config.version;
        let (who, txn, committed) = (Name(member), Z(zxid), Z(self.committed));
        demand!(
            "R2",
            config.version > old && self.chain.config(zxid).members == config.members,
            "{who} goes from configuration {old:x} to another than was agreed on: {config:?}"
        );
        // The initial configuration gets its version from the first leader.
        demand!(
            "R3",
            is_label || self.chain.contains(self.committed, zxid),
            "{who} goes by the members of {txn}, and {committed} is committed"
        );
        self.members[member].config = config.clone();
        self.members[member].told = true;
        Ok(())
    }

    /// Returns whether a member uses the active configuration.
    pub fn is_informed(&self, member: usize) -> bool {
        self.members[member].config.members == self.config().members
    }

    /// Describes the members' durable state.
    pub fn disks(&self) -> String {
        let disks = self.members.iter().map(|seen| Z(seen.logged).to_string());
        disks.collect::<Vec<_>>().join(", ")
    }

    /// Records that a learner starts serving.
    pub fn follows(&mut self, member: usize, epoch: u32) -> Checked {
        let seen = &mut self.members[member];
        let (who, applied, committed) = (Name(member), Z(seen.applied), Z(self.committed));
        demand!(
            "S12",
            self.chain.contains(self.committed, seen.applied),
            "{who} serves {applied}, and {committed} is committed"
        );
        demand!(
            "S1",
            epoch <= self.established,
            "{who} serves in epoch {epoch}, whose leader has no quorum"
        );
        seen.serves = Some(epoch);
        Ok(())
    }

    /// Checks that a member may apply a transaction.
    pub fn applies(&mut self, member: usize, entry: &Entry) -> Checked {
        let serves = self.members[member].serves;
        let may_decide = |epoch| {
            self.chain.leader(epoch) == Some(member)
                || self.announced.get(&epoch) >= Some(&entry.zxid)
        };
        if serves.is_some_and(may_decide) {
            self.decides(member, entry.zxid)?;
        }
        let seen = &mut self.members[member];
        let (who, txn, committed) = (Name(member), Z(entry.zxid), Z(self.committed));
        demand!(
            "S6",
            self.chain.parent(entry.zxid) == Some(seen.applied),
            "{who} applies {txn} behind {}",
            Z(seen.applied)
        );
        demand!(
            "S3",
            self.chain.entry(entry.zxid) == Some(entry),
            "{who} applies another {txn} than was proposed"
        );
        demand!(
            "S12",
            seen.serves.is_none() || self.chain.contains(self.committed, entry.zxid),
            "{who} applies {txn}, and {committed} is committed"
        );
        demand!(
            "S12",
            self.chain.contains(seen.appended, entry.zxid),
            "{who} applies {txn}, and has no more than {} in its log",
            Z(seen.appended)
        );
        seen.applied = entry.zxid;
        Ok(())
    }

    /// Checks a member's tree after a transaction.
    pub fn shows(&self, member: usize, zxid: Zxid, tree: &Tree) -> Checked {
        let (who, txn) = (Name(member), Z(zxid));
        demand!(
            "S13",
            zxid < self.members[member].fuzzy || tree.digest().digest == self.chain.digest(zxid),
            "{who} has another tree at {txn} than its leader had"
        );
        Ok(())
    }

    /// Checks a packet that a learner or a leader sends.
    pub fn sends(
        &mut self,
        wire: WireId,
        member: usize,
        by_learner: bool,
        packet: &Packet,
    ) -> Checked {
        let dialogue = self.dialogues.entry(wire).or_default();
        if by_learner {
            dialogue.learner_sends(packet, self.foreign.contains(&member))?;
            let epoch = dialogue.epoch.unwrap_or(0);
            self.learner_sends(member, epoch, packet)
        } else {
            dialogue.leader_sends(packet, &self.chain)?;
            let epoch = dialogue.epoch;
            self.leader_sends(member, epoch, packet)
        }
    }

    fn leader_sends(&mut self, member: usize, epoch: Option<u32>, packet: &Packet) -> Checked {
        let established = epoch.filter(|epoch| self.members[member].serves == Some(*epoch));
        let (zxid, successor) = match packet {
            Packet::UpToDate => return self.founds(member, epoch.unwrap_or(0)),
            Packet::Durable { zxid } => {
                let announced = self.announced.entry(zxid.epoch()).or_default();
                *announced = *zxid.max(announced);
                return Ok(());
            }
            Packet::Commit { zxid } => (*zxid, None),
            Packet::Inform(entry) => (entry.zxid, None),
            Packet::CommitAndActivate { zxid, leader } => (*zxid, Some(*leader)),
            Packet::InformAndActivate { entry, leader } => (entry.zxid, Some(*leader)),
            _ => return Ok(()),
        };
        if let Some(leader) = successor {
            let (who, txn) = (Name(member), Z(zxid));
            let named = self.members.get(index(leader));
            let has_it = named.is_some_and(|seen| self.chain.contains(seen.logged, zxid));
            demand!(
                "R4",
                has_it || index(leader) == member,
                "{who} names {leader} to lead behind {txn}, and the disks have {}",
                self.disks()
            );
        }
        if Some(zxid.epoch()) == established {
            self.decides(member, zxid)?;
        }
        Ok(())
    }

    fn learner_sends(&mut self, member: usize, epoch: u32, packet: &Packet) -> Checked {
        let seen = &mut self.members[member];
        let (who, logged, epochs) = (Name(member), Z(seen.logged), seen.epochs);
        if let Packet::AckEpoch { .. } = packet {
            demand!(
                "P2",
                seen.epochs.accepted == epoch,
                "{who} takes part in epoch {epoch}, and {epochs:?} is on its disk"
            );
        }
        match packet {
            Packet::AckEpoch {
                current: Some(current),
                last_zxid,
                ..
            } => {
                demand!(
                    "P3",
                    seen.promised < epoch || seen.blank,
                    "{who} takes part in epoch {epoch}, and has in {}",
                    seen.promised
                );
                seen.promised = epoch;
                seen.offers.insert(epoch, (*current, *last_zxid));
            }
            Packet::Ack { zxid } if *zxid == Zxid::new(epoch, 0) => {
                let initial = self.chain.initial(epoch).unwrap_or(Zxid::MAX);
                demand!(
                    "P4",
                    self.chain.contains(seen.logged, initial)
                        && (seen.logged == initial || seen.logged.epoch() == epoch)
                        && seen.epochs.current == epoch,
                    "{who} joins epoch {epoch}, which began with {}, with {logged} and {epochs:?} on its disk",
                    Z(initial)
                );
            }
            Packet::Ack { zxid } => {
                demand!(
                    "P6",
                    self.chain.contains(seen.logged, *zxid),
                    "{who} acknowledges {}, and has {logged} on its disk",
                    Z(*zxid)
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Records that a leader received a learner's `sync`.
    pub fn syncs(&mut self, wire: WireId, member: usize) {
        let proposed = self.members[member].appended;
        self.dialogues.entry(wire).or_default().sync(proposed);
    }

    /// Returns the newest committed transaction whose quorum may include `learner`. A follower that
    /// commits without a COMMIT counts only its own disk and the leader's.
    pub fn committed_with(&self, leader: usize, learner: usize) -> Zxid {
        if self.committed.epoch() != self.members[leader].epochs.current {
            return self.committed;
        }
        let decided = |member| self.decided.get(&member).copied().unwrap_or_default();
        decided(leader).max(decided(learner))
    }

    /// Checks the start of a snapshot transfer. The learner discards its own history, but may be
    /// part of the quorum for everything that was `committed` when it joined.
    pub fn dumps(&mut self, wire: WireId, member: usize, zxid: Zxid, committed: Zxid) -> Checked {
        let (who, txn) = (Name(member), Z(zxid));
        demand!(
            "S9",
            self.chain.newest_leader() != Some(member) || self.chain.contains(zxid, committed),
            "{who} sends its tree at {txn}, and {} is committed",
            Z(committed)
        );
        let dialogue = self.dialogues.entry(wire).or_default();
        dialogue.leader_sends(&Packet::Snapshot { zxid }, &self.chain)
    }

    /// Records that a connection has closed.
    pub fn over(&mut self, wire: WireId) {
        self.dialogues.remove(&wire);
    }
}

/// The id of a member.
pub fn sid(index: usize) -> ServerId {
    ServerId(i64::try_from(index + 1).unwrap_or(i64::MAX))
}

/// Returns the index of a member.
pub fn index(sid: ServerId) -> usize {
    usize::try_from(sid.0 - 1).unwrap_or(usize::MAX)
}
