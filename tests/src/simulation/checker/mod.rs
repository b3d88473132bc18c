//! The invariants of the specification (spec: Zab invariants), by their names there.
//!
//! Whatever a member does is shown to the [`Checker`] when it happens; it knows what every member
//! has on its disk, has applied, has promised. None of the checks looks into a member.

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
pub use disks::{Change, OnDisk};

use super::network::WireId;

/// Demands that something holds.
macro_rules! demand {
    ($rule:literal, $holds:expr, $($what:tt)*) => {
        if !$holds {
            return Err(quorate_simulation::Violation {
                rule: $rule,
                what: format!($($what)*),
            });
        }
    };
}
pub(crate) use demand;

/// A transaction, as people write it.
pub struct Z(pub Zxid);

impl fmt::Display for Z {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.0 >> 32, self.0.counter())
    }
}

/// What is known of a member.
#[derive(Debug)]
struct Seen {
    /// The configuration that it knows to be committed.
    config: Membership,
    /// On the disk, for sure.
    epochs: Epochs,
    /// The durable history.
    logged: Zxid,
    /// With what is on its way to the disk.
    appended: Zxid,
    applied: Zxid,
    /// Up to there the tree may show more than is applied, because it was dumped while it changed.
    fuzzy: Zxid,
    /// The same of the tree that it has received last.
    received: Zxid,
    /// The epoch in which it serves.
    serves: Option<u32>,
    /// The last epoch in which it led a quorum.
    founded: u32,
    role: Role,
    /// The newest epoch that it took part in by an ACKEPOCH that counts, and what it said there
    /// each time of itself.
    promised: u32,
    offers: BTreeMap<u32, (u32, Zxid)>,
    /// It lost its disk, and has not got everything back yet.
    blank: bool,
    round: i64,
    /// Who voted for whom, as it was told since its search began.
    votes: BTreeMap<ServerId, BTreeSet<ServerId>>,
    /// Who votes in what a voter said to be proposed, since then.
    heard: BTreeSet<ServerId>,
    /// It was told whom to follow, and did not have to search.
    told: bool,
    /// Whom it has found, since it has voted last.
    found: Option<ServerId>,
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
    /// The newest epoch whose leader had a quorum.
    pub established: u32,
    /// How many leaders had a quorum.
    pub leaders: u32,
    /// Nothing happens that should cost a leader.
    pub steady: bool,
    /// Members that speak as Apache's.
    pub foreign: BTreeSet<usize>,
}

impl Checker {
    /// Before anything has happened: the ensemble as it begins, and as each member knows it.
    pub fn new(config: Membership, known: Vec<Membership>) -> Self {
        let seen = |config| Seen {
            config,
            epochs: Epochs {
                accepted: 0,
                current: 0,
            },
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

    /// The configuration in force.
    pub fn config(&self) -> &Membership {
        self.chain.config(self.committed)
    }

    /// Do these make a quorum for a history: of the configuration in force, and of those that the
    /// history is to bring into force?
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

    /// A leader sends out what is new, or has it appended, whatever comes first.
    pub fn proposes(&mut self, member: usize, entries: &[Entry]) -> Checked {
        for entry in entries {
            let epoch = entry.zxid.epoch();
            if self.chain.leader(epoch) != Some(member) || self.chain.entry(entry.zxid).is_some() {
                continue;
            }
            demand!(
                "S11",
                self.chain.next(epoch) == Some(entry.zxid),
                "{} proposes {} out of order",
                name(member),
                Z(entry.zxid)
            );
            demand!(
                "S8",
                self.members[member].serves == Some(epoch),
                "{} proposes {} before it leads",
                name(member),
                Z(entry.zxid)
            );
            demand!(
                "R1",
                !entry.is_reconfig()
                    || self
                        .chain
                        .changes(self.committed, Zxid(entry.zxid.0 - 1))
                        .is_empty(),
                "{} changes the members by {} before the last change is committed",
                name(member),
                Z(entry.zxid)
            );
            self.chain.propose(entry);
        }
        Ok(())
    }

    /// A member wants something to be appended.
    pub fn appends(&mut self, member: usize, entries: &[Entry]) -> Checked {
        self.proposes(member, entries)?;
        if let Some(last) = entries.last() {
            self.members[member].appended = last.zxid;
        }
        Ok(())
    }

    /// A member wants an epoch to be written. By its current epoch a leader begins to lead.
    pub fn wants_epoch(&mut self, member: usize, file: EpochFile, epoch: u32) -> Checked {
        let seen = &self.members[member];
        if file == EpochFile::Accepted || seen.role != Role::Leading {
            return Ok(());
        }
        demand!(
            "S1",
            self.chain.leader(epoch).is_none(),
            "{} leads epoch {epoch}, and {} has led it",
            name(member),
            name(self.chain.leader(epoch).unwrap_or(member))
        );
        let own = (seen.epochs.current, seen.appended);
        let yields = |sid: ServerId| {
            let offer = self.members[index(sid)].offers.get(&epoch);
            index(sid) == member || offer.is_some_and(|offer| *offer <= own)
        };
        demand!(
            "E3",
            self.is_quorum(seen.appended, yields),
            "{} leads epoch {epoch} with {own:?}, and no quorum has promised to follow that",
            name(member)
        );
        self.chain.begin(epoch, member, seen.appended);
        Ok(())
    }

    /// A member has a history again that was cut or replaced.
    pub fn resumes(&mut self, member: usize, zxid: Zxid) {
        self.members[member].appended = zxid;
    }

    /// A leader proposes from now on.
    pub fn leads(&mut self, member: usize, epoch: u32) -> Checked {
        self.founds(member, epoch)?;
        self.members[member].serves = Some(epoch);
        Ok(())
    }

    /// A leader has a quorum that follows it. It may not serve itself, if it is to lead no more by
    /// what is committed now.
    fn founds(&mut self, member: usize, epoch: u32) -> Checked {
        if self.members[member].founded == epoch {
            return Ok(());
        }
        demand!(
            "S1",
            self.chain.leader(epoch) == Some(member),
            "{} leads epoch {epoch}, which it has not begun",
            name(member)
        );
        let initial = self.chain.initial(epoch).unwrap_or(Zxid(0));
        // A leader that hears late of its quorum may find that a newer one has gone on.
        let before = self.chain.before(self.committed, epoch);
        demand!(
            "S8",
            self.chain.contains(initial, before),
            "{} leads epoch {epoch} from {}, and {} is committed",
            name(member),
            Z(initial),
            Z(before)
        );
        let joined = |sid: ServerId| self.members[index(sid)].epochs.current >= epoch;
        demand!(
            "S10",
            self.is_quorum(initial, joined),
            "{} leads epoch {epoch}, which no quorum has joined",
            name(member)
        );
        self.decides(member, initial)?;
        let seen = &mut self.members[member];
        demand!(
            "S8",
            seen.applied == initial,
            "{} leads epoch {epoch} from {}, and has applied {}",
            name(member),
            Z(initial),
            Z(seen.applied)
        );
        seen.founded = epoch;
        demand!(
            "L",
            !self.steady || self.leaders == 0,
            "{} leads epoch {epoch}, although nothing was wrong with the leader before",
            name(member)
        );
        self.established = self.established.max(epoch);
        self.leaders += 1;
        Ok(())
    }

    /// A leader decides that everything up to `zxid` is committed.
    pub fn decides(&mut self, member: usize, zxid: Zxid) -> Checked {
        if self.chain.contains(self.committed, zxid) {
            return Ok(());
        }
        demand!(
            "S11",
            self.chain.contains(zxid, self.committed),
            "{} commits {}, and {} is committed",
            name(member),
            Z(zxid),
            Z(self.committed)
        );
        // A change of the members needs both the old and the new ones, what is behind it only these.
        let changes = self.chain.changes(self.committed, zxid);
        let before = [self.committed].into_iter().chain(changes.iter().copied());
        let steps = before.zip(changes.iter().copied().chain([zxid]));
        for (before, step) in steps {
            let durable =
                |sid: ServerId| self.chain.contains(self.members[index(sid)].logged, step);
            demand!(
                "S10",
                [before, step]
                    .iter()
                    .all(|z| self.chain.config(*z).is_quorum(durable)),
                "{} commits {}, and the disks have {}",
                name(member),
                Z(step),
                self.disks()
            );
        }
        let own = self.members[member].serves == Some(zxid.epoch());
        let in_force = self
            .chain
            .config(self.chain.parent(zxid).unwrap_or(Zxid(0)));
        demand!(
            "R5",
            !own || in_force.is_voter(sid(member)),
            "{} commits {}, and does not vote any more",
            name(member),
            Z(zxid)
        );
        self.committed = zxid;
        Ok(())
    }

    /// A member goes by a configuration from now on, and may have learnt by it whom to follow.
    pub fn activates(&mut self, member: usize, config: &Membership) -> Checked {
        let zxid = config.version;
        let epoch = self.members[member].epochs.current;
        let led = self.chain.leader(epoch) == Some(member);
        let is_label = zxid.counter() == 0;
        if led && !is_label && (zxid.epoch() == epoch || self.chain.initial(epoch) >= Some(zxid)) {
            self.decides(member, zxid)?;
        }
        let old = self.members[member].config.version;
        demand!(
            "R2",
            config.version > old && self.chain.config(zxid).members == config.members,
            "{} goes from configuration {old:x} to another than was agreed on: {config:?}",
            name(member)
        );
        // That with which an ensemble begins is given a number by its leader.
        demand!(
            "R3",
            is_label || self.chain.contains(self.committed, zxid),
            "{} goes by the members of {}, and {} is committed",
            name(member),
            Z(zxid),
            Z(self.committed)
        );
        self.members[member].config = config.clone();
        self.members[member].told = true;
        Ok(())
    }

    /// Does a member go by the configuration in force?
    pub fn is_informed(&self, member: usize) -> bool {
        self.members[member].config.members == self.config().members
    }

    /// What the members have on their disks.
    pub fn disks(&self) -> String {
        let disks = self.members.iter().map(|seen| Z(seen.logged).to_string());
        disks.collect::<Vec<_>>().join(", ")
    }

    /// A learner serves from now on.
    pub fn follows(&mut self, member: usize, epoch: u32) -> Checked {
        let seen = &mut self.members[member];
        demand!(
            "S12",
            self.chain.contains(self.committed, seen.applied),
            "{} serves {}, and {} is committed",
            name(member),
            Z(seen.applied),
            Z(self.committed)
        );
        demand!(
            "S1",
            epoch <= self.established,
            "{} serves in epoch {epoch}, whose leader has no quorum",
            name(member)
        );
        seen.serves = Some(epoch);
        Ok(())
    }

    /// A member is to apply a transaction.
    pub fn applies(&mut self, member: usize, entry: &Entry) -> Checked {
        let serves = self.members[member].serves;
        if serves.is_some_and(|epoch| self.chain.leader(epoch) == Some(member)) {
            self.decides(member, entry.zxid)?;
        }
        let seen = &mut self.members[member];
        demand!(
            "S6",
            self.chain.parent(entry.zxid) == Some(seen.applied),
            "{} applies {} behind {}",
            name(member),
            Z(entry.zxid),
            Z(seen.applied)
        );
        demand!(
            "S3",
            self.chain.entry(entry.zxid) == Some(entry),
            "{} applies another {} than was proposed",
            name(member),
            Z(entry.zxid)
        );
        demand!(
            "S12",
            seen.serves.is_none() || self.chain.contains(self.committed, entry.zxid),
            "{} applies {}, and {} is committed",
            name(member),
            Z(entry.zxid),
            Z(self.committed)
        );
        demand!(
            "S12",
            self.chain.contains(seen.appended, entry.zxid),
            "{} applies {}, and has no more than {} in its log",
            name(member),
            Z(entry.zxid),
            Z(seen.appended)
        );
        seen.applied = entry.zxid;
        Ok(())
    }

    /// The tree of a member shows a transaction.
    pub fn shows(&self, member: usize, zxid: Zxid, tree: &Tree) -> Checked {
        demand!(
            "S13",
            zxid < self.members[member].fuzzy || tree.digest().digest == self.chain.digest(zxid),
            "{} has another tree at {} than its leader had",
            name(member),
            Z(zxid)
        );
        Ok(())
    }

    /// A packet is sent on a connection, by its learner or by its leader.
    pub fn sends(
        &mut self,
        wire: WireId,
        member: usize,
        by_learner: bool,
        packet: &Packet,
    ) -> Checked {
        let dialogue = self.dialogues.entry(wire).or_default();
        if by_learner {
            let epoch = dialogue.epoch;
            dialogue.learner_sends(packet, self.foreign.contains(&member))?;
            self.learner_sends(member, epoch, packet)
        } else {
            dialogue.leader_sends(packet, &self.chain)?;
            let epoch = dialogue.epoch;
            let established = epoch.filter(|epoch| self.members[member].serves == Some(*epoch));
            if let Packet::CommitAndActivate { zxid, leader }
            | Packet::InformAndActivate {
                entry: Entry { zxid, .. },
                leader,
            } = packet
            {
                let named = self.members.get(index(*leader));
                let has_it = named.is_some_and(|seen| self.chain.contains(seen.logged, *zxid));
                demand!(
                    "R4",
                    has_it || index(*leader) == member,
                    "{} names {leader} to lead behind {}, and the disks have {}",
                    name(member),
                    Z(*zxid),
                    self.disks()
                );
            }
            match packet {
                Packet::UpToDate => self.founds(member, epoch.unwrap_or(0)),
                Packet::Commit { zxid } | Packet::CommitAndActivate { zxid, .. }
                    if Some(zxid.epoch()) == established =>
                {
                    self.decides(member, *zxid)
                }
                Packet::Inform(entry) | Packet::InformAndActivate { entry, .. }
                    if Some(entry.zxid.epoch()) == established =>
                {
                    self.decides(member, entry.zxid)
                }
                _ => Ok(()),
            }
        }
    }

    fn learner_sends(&mut self, member: usize, epoch: Option<u32>, packet: &Packet) -> Checked {
        let seen = &mut self.members[member];
        let epoch = epoch.unwrap_or(0);
        if let Packet::AckEpoch { .. } = packet {
            demand!(
                "P2",
                seen.epochs.accepted == epoch,
                "{} takes part in epoch {epoch}, and {:?} is on its disk",
                name(member),
                seen.epochs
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
                    "{} takes part in epoch {epoch}, and has in {}",
                    name(member),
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
                    "{} joins epoch {epoch}, which began with {}, with {} and {:?} on its disk",
                    name(member),
                    Z(initial),
                    Z(seen.logged),
                    seen.epochs
                );
            }
            Packet::Ack { zxid } => {
                demand!(
                    "P6",
                    self.chain.contains(seen.logged, *zxid),
                    "{} acknowledges {}, and has {} on its disk",
                    name(member),
                    Z(*zxid),
                    Z(seen.logged)
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// A leader hears of a learner's `sync`.
    pub fn syncs(&mut self, wire: WireId, member: usize) {
        let proposed = self.members[member].appended;
        self.dialogues.entry(wire).or_default().sync(proposed);
    }

    /// A leader has begun to send its tree. Who receives it gives up what it has, and may be one of
    /// those that everything relies on which was `committed` when it joined.
    pub fn dumps(&mut self, wire: WireId, member: usize, zxid: Zxid, committed: Zxid) -> Checked {
        demand!(
            "S9",
            self.chain.newest_leader() != Some(member) || self.chain.contains(zxid, committed),
            "{} sends its tree at {}, and {} is committed",
            name(member),
            Z(zxid),
            Z(committed)
        );
        let dialogue = self.dialogues.entry(wire).or_default();
        dialogue.leader_sends(&Packet::Snapshot { zxid }, &self.chain)
    }

    /// A connection is over.
    pub fn over(&mut self, wire: WireId) {
        self.dialogues.remove(&wire);
    }
}

/// The id of a member.
pub fn sid(index: usize) -> ServerId {
    ServerId(i64::try_from(index + 1).unwrap_or(i64::MAX))
}

/// The place of a member.
pub fn index(sid: ServerId) -> usize {
    usize::try_from(sid.0 - 1).unwrap_or(usize::MAX)
}

fn name(member: usize) -> String {
    format!("member {}", sid(member))
}
