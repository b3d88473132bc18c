//! Checks the members' durable state: writes, recovery, and which data may safely be lost.

use quorate_proto::Zxid;
use quorate_server::config::Members;
use quorate_server::member::DiskWork;
use quorate_server::storage::epoch::{EpochFile, Epochs};
use quorate_server::zab::{Entry, Input, Membership, Role, ServerId};
use quorate_simulation::Checked;

use super::{Checker, NO_EPOCHS, Name, Seen, Z, demand, index};
use crate::ensemble_simulator::member::{Found, Job};

/// A disk operation in progress. After a power failure, any part of it may be durable.
#[derive(Debug)]
pub enum Change {
    /// Transactions are appended.
    Append(Vec<Entry>),
    /// An epoch is written.
    Epoch(EpochFile, u32),
    /// The history is truncated after this transaction.
    Truncate(Zxid),
    /// The history is replaced by a snapshot that covers everything up to this transaction.
    Install(Zxid),
    /// A local snapshot is written, which covers everything up to this transaction.
    Snapshot(Zxid),
    /// A configuration, the ensemble id, the watermarks or a copy of the data is written.
    Config,
}

impl Change {
    /// Returns whether this change is so frequent that only a sample gets a trial recovery.
    pub fn is_routine(&self) -> bool {
        match self {
            Change::Append(entries) => !entries.iter().any(Entry::is_reconfig),
            Change::Epoch(..) | Change::Config => true,
            Change::Truncate(_) | Change::Install(_) | Change::Snapshot(_) => false,
        }
    }

    /// Returns the change that a job makes.
    pub fn by(job: &Job) -> Self {
        match job {
            Job::Work(work) => match work {
                DiskWork::Append { entries, .. } => Change::Append(entries.clone()),
                DiskWork::WriteEpoch { file, epoch } => Change::Epoch(*file, *epoch),
                DiskWork::Truncate { zxid } => Change::Truncate(*zxid),
                DiskWork::Install { tree, .. } => Change::Install(tree.last_zxid()),
                DiskWork::ProposeConfig(_)
                | DiskWork::StoreConfig(_)
                | DiskWork::Activate(_)
                | DiskWork::WriteIdentity(_)
                | DiskWork::SetAside { .. } => Change::Config,
            },
            Job::NoteProgress => Change::Config,
            Job::Snapshot(snapshot) => Change::Snapshot(snapshot.zxid()),
        }
    }
}

impl Checker {
    /// Returns whether the ensemble can tolerate the loss of a member's disk. Every quorum of the
    /// others must have all committed transactions. The others must also form a quorum under the
    /// configurations that they know to be committed, because this member may be the only one that
    /// knows of a newer one.
    pub fn can_spare(&self, member: usize) -> bool {
        let others = |sid: ServerId| {
            let seen = &self.members[index(sid)];
            index(sid) != member && !seen.blank && self.chain.contains(seen.logged, self.committed)
        };
        let mut members = self.members.iter();
        members.all(|seen| self.is_quorum(seen.appended, others) && seen.config.is_quorum(others))
    }

    /// Returns the checker's state for a member whose disk is being copied.
    pub fn copied(&self, member: usize) -> Seen {
        self.members[member].clone()
    }

    /// Returns whether another member may still count an acknowledgement that only this member could
    /// give. That includes a leader's, because its followers commit what it has reported as durable.
    fn is_counted_on(&self, member: usize) -> bool {
        let own = &self.members[member];
        let can_tell = |sid: ServerId| {
            let seen = &self.members[index(sid)];
            index(sid) != member
                && seen.epochs.current >= own.epochs.current
                && self.chain.contains(seen.logged, own.logged)
        };
        let is_newest = own.epochs.current >= self.established;
        is_newest && !self.is_quorum(own.logged, can_tell)
    }

    /// Returns whether a member's disk can safely be rolled back to this copy. The others must not
    /// depend on its data or on its epoch promises, or two leaders could get the same epoch.
    pub fn can_go_back(&self, member: usize, copy: &Seen) -> bool {
        let accepted = |index: usize| self.members[index].epochs.accepted;
        let newest = (0..self.members.len()).map(accepted).max();
        let forgets = |sid: ServerId| index(sid) == member || Some(accepted(index(sid))) < newest;
        let mut members = self.members.iter();
        // A copy may contain transactions truncated since, and an older configuration may let one
        // member form a quorum.
        copy.config.members == self.config().members
            && self.chain.contains(self.committed, copy.logged)
            && self.can_spare(member)
            && !self.is_counted_on(member)
            && members.all(|seen| !seen.config.is_quorum(forgets))
            && !self.config().is_quorum(forgets)
    }

    /// Records that a member's disk was rolled back to a copy.
    pub fn goes_back(&mut self, member: usize, copy: &Seen) {
        let seen = &mut self.members[member];
        seen.lost.push((seen.epochs.current, seen.logged));
        (seen.epochs, seen.logged, seen.fuzzy) = (copy.epochs, copy.logged, copy.fuzzy);
        (seen.appended, seen.applied) = (copy.logged, copy.logged.max(Zxid(0)));
        seen.promised = seen.promised.min(copy.epochs.accepted);
    }

    /// Returns whether a member could detect the loss of its disk: all others have a history.
    ///
    /// It must not have promised an epoch that is not established. That number may be used again,
    /// which is harmless for an epoch without transactions, but the rules identify epochs by number.
    pub fn can_abstain(&self, member: usize) -> bool {
        let mut members = self.members.iter().enumerate();
        self.members[member].epochs.accepted <= self.established
            && members.all(|(at, seen)| at == member || !seen.blank && seen.epochs.current > 0)
    }

    /// Returns whether a member may lose its dynamic configuration and start from `configured`. It
    /// must not be a quorum by itself there, and every configuration in use needs a quorum without
    /// it. The members of that quorum may lack committed transactions.
    pub fn can_forget_members(&self, member: usize, configured: &Membership) -> bool {
        let others = |sid: ServerId| index(sid) != member;
        let mut members = self.members.iter();
        !configured.is_quorum(|sid| !others(sid))
            && members
                .all(|seen| self.is_quorum(seen.appended, others) && seen.config.is_quorum(others))
    }

    /// Returns whether the members that have not lost their disks, except `without`, are a quorum of
    /// `members`.
    pub fn has_quorum_with_data(&self, members: &Members, without: Option<usize>) -> bool {
        let config = Membership {
            members: members.clone(),
            ..Membership::default()
        };
        config.is_quorum(|sid| !self.members[index(sid)].blank && Some(index(sid)) != without)
    }

    /// Records that a member has lost its disk, and will recover `last_zxid`.
    pub fn wiped(&mut self, member: usize, last_zxid: Zxid) {
        let seen = &mut self.members[member];
        seen.lost.push((seen.epochs.current, seen.logged));
        seen.blank = true;
        (seen.logged, seen.applied, seen.fuzzy) = (last_zxid, Zxid(0), Zxid(0));
        seen.epochs = NO_EPOCHS;
    }

    /// Records that a member received a snapshot that contains nothing after `end`.
    pub fn receives(&mut self, member: usize, end: Zxid) {
        self.members[member].received = end;
    }

    /// Checks the state with which a process starts. `change` was in progress when the previous
    /// process died.
    pub fn started(&mut self, member: usize, found: &Found, change: Option<&Change>) -> Checked {
        self.recovered(member, found, change)?;
        let last_zxid = found.recovered.last_zxid;
        let seen = &mut self.members[member];
        if let Some(Change::Install(zxid)) = change
            && last_zxid == *zxid
        {
            seen.fuzzy = seen.fuzzy.max(seen.received);
        }
        seen.config = found.recovered.committed.clone();
        seen.epochs = found.recovered.epochs;
        seen.logged = last_zxid;
        seen.appended = last_zxid;
        seen.applied = last_zxid.max(Zxid(0));
        seen.serves = None;
        seen.role = Role::Looking;
        seen.round = 0;
        seen.votes.clear();
        seen.heard.clear();
        (seen.told, seen.found) = (false, None);
        self.nothing_lost()
    }

    /// Checks that recovery yields exactly the durable state, plus possibly part of the interrupted
    /// change.
    pub fn recovered(&self, member: usize, found: &Found, change: Option<&Change>) -> Checked {
        let seen = &self.members[member];
        let (last_zxid, epochs) = (found.recovered.last_zxid, found.recovered.epochs);
        let (who, last, logged) = (Name(member), Z(last_zxid), Z(seen.logged));
        let is_changed = match change {
            Some(Change::Append(entries)) => entries.iter().any(|entry| entry.zxid == last_zxid),
            Some(Change::Truncate(zxid) | Change::Install(zxid)) => last_zxid == *zxid,
            _ => false,
        };
        demand!(
            "P8",
            last_zxid == seen.logged || is_changed,
            "{who} recovers {last}, and had {logged} on its disk"
        );
        let Epochs { accepted, current } = seen.epochs;
        let (mut most_accepted, mut most_current) = (accepted, current);
        match change {
            Some(Change::Epoch(EpochFile::Accepted, epoch)) => most_accepted = *epoch,
            Some(Change::Epoch(EpochFile::Current, epoch)) => most_current = *epoch,
            _ => {}
        }
        // Recovery may derive the epoch from the history (spec: quorum protocol, section 2).
        let repaired = current.max(last_zxid.max(Zxid(0)).epoch());
        demand!(
            "P1",
            [accepted, most_accepted].contains(&epochs.accepted)
                && [current, most_current, repaired].contains(&epochs.current),
            "{who} recovers {epochs:?}, and had {:?}",
            seen.epochs
        );
        let fuzzy = last_zxid < seen.fuzzy || matches!(change, Some(Change::Install(_)));
        demand!(
            "P11",
            fuzzy || found.service.tree().digest().digest == self.chain.digest(last_zxid),
            "{who} recovers another tree than there was at {last}"
        );
        let (committed, proposed) = (&found.recovered.committed, &found.recovered.proposed);
        let logged = self.chain.config(last_zxid);
        let is_pending = logged.is_change() && logged.version > committed.version;
        // A fuzzy snapshot may contain a change after its zxid.
        let is_known = |known: &_| known == logged || fuzzy;
        demand!(
            "P15",
            !is_pending || proposed.as_ref().is_some_and(is_known),
            "{who} has forgotten the reconfiguration in its history: {logged:?}"
        );
        Ok(())
    }

    /// Records a completed disk operation, which is reported to the peer by `told`.
    pub fn disk(&mut self, member: usize, change: &Change, told: &[Input]) -> Checked {
        let seen = &mut self.members[member];
        let (who, logged, committed) = (Name(member), Z(seen.logged), Z(self.committed));
        match change {
            Change::Append(entries) => {
                for entry in entries {
                    self.logs(member, entry)?;
                }
            }
            Change::Epoch(file, epoch) => self.writes_epoch(member, *file, *epoch)?,
            // The truncation failed and changed nothing.
            Change::Truncate(_) if matches!(told, [Input::Truncated { last_zxid: None }]) => {}
            Change::Truncate(zxid) => {
                demand!(
                    "M5",
                    self.chain.contains(seen.logged, *zxid),
                    "{who} cuts {logged} behind {}, which is not in it",
                    Z(*zxid)
                );
                seen.logged = *zxid;
                seen.applied = seen.applied.min(*zxid);
                self.nothing_lost()?;
            }
            Change::Install(zxid) => {
                seen.logged = *zxid;
                seen.applied = *zxid;
                seen.fuzzy = seen.received;
                self.nothing_lost()?;
            }
            // Data in a snapshot beyond its zxid is irrelevant, because the log is replayed over
            // it.
            Change::Snapshot(zxid) => {
                demand!(
                    "P12",
                    self.chain.contains(self.committed, *zxid),
                    "{who} writes a snapshot of {}, and {committed} is committed",
                    Z(*zxid)
                );
            }
            Change::Config => {}
        }
        Ok(())
    }

    fn logs(&mut self, member: usize, entry: &Entry) -> Checked {
        let seen = &mut self.members[member];
        let (who, txn, logged) = (Name(member), Z(entry.zxid), Z(seen.logged));
        demand!(
            "P10",
            self.chain.parent(entry.zxid) == Some(seen.logged.max(Zxid(0))),
            "{who} logs {txn} behind {logged}"
        );
        demand!(
            "S2",
            self.chain.entry(entry.zxid) == Some(entry),
            "{who} logs another {txn} than was proposed"
        );
        seen.logged = entry.zxid;
        Ok(())
    }

    fn writes_epoch(&mut self, member: usize, file: EpochFile, epoch: u32) -> Checked {
        let initial = self.chain.initial(epoch);
        let leads = self.chain.leader(epoch) == Some(member);
        let seen = &mut self.members[member];
        let (who, logged) = (Name(member), Z(seen.logged));
        let old = match file {
            EpochFile::Accepted => std::mem::replace(&mut seen.epochs.accepted, epoch),
            EpochFile::Current => std::mem::replace(&mut seen.epochs.current, epoch),
        };
        demand!(
            "P1",
            old <= epoch && seen.epochs.current <= seen.epochs.accepted,
            "{who} writes {file:?} {epoch} over {old}: {:?}",
            seen.epochs
        );
        if file == EpochFile::Current && !leads {
            demand!(
                "P5",
                initial.is_some_and(|initial| self.chain.contains(seen.logged, initial)),
                "{who} joins epoch {epoch} with {logged}, and the leader began with {}",
                Z(initial.unwrap_or(Zxid(-1)))
            );
            seen.blank = false;
        }
        Ok(())
    }

    /// Checks that every quorum of restarted members includes one with all committed transactions.
    fn nothing_lost(&self) -> Checked {
        let lacks = |sid: ServerId| {
            let seen = &self.members[index(sid)];
            !seen.blank && !self.chain.contains(seen.logged, self.committed)
        };
        demand!(
            "S9",
            !self.config().is_quorum(lacks),
            "{} is committed, and a quorum has lost it",
            Z(self.committed)
        );
        Ok(())
    }

    /// Checks a member's durable record that everything up to `zxid` is committed.
    pub fn notes_committed(&self, member: usize, zxid: Zxid) -> Checked {
        let (who, txn, committed) = (Name(member), Z(zxid), Z(self.committed));
        demand!(
            "S12",
            self.chain.contains(self.committed, zxid),
            "{who} takes {txn} for committed, and {committed} is"
        );
        Ok(())
    }
}
