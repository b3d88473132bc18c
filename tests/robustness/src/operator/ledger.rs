//! The oracle's record of the operator's actions: which are fair, and what the servers then owe.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use super::plan::Settings;
use super::voters::Voters;

/// What has happened since all voters last served the same tree.
#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) settings: Settings,
    /// The membership that the operator last saw confirmed.
    pub(super) voters: Voters,
    /// Memberships that may have taken effect without a confirmation.
    unconfirmed: Vec<Voters>,
    /// The memberships that acknowledged reconfigurations have replaced.
    replaced: Vec<Voters>,
    /// The members that each host would start with on a new disk.
    pub(super) configured: BTreeMap<usize, Voters>,
    /// The hosts that may have no data.
    empty: BTreeSet<usize>,
    rewind: Option<Rewind>,
    /// The announcements of earlier rounds.
    announced: Vec<Announcement>,
}

/// The output of `restore` or `recover`: the history continues from zxid `kept` in `epoch`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Announcement {
    pub(super) host: usize,
    pub(super) kept: i64,
    pub(super) epoch: i64,
}

/// The accepted commands of one restore or recovery.
#[derive(Debug)]
struct Rewind {
    /// The hosts that need the command.
    members: Voters,
    is_recovery: bool,
    commands: Vec<Announcement>,
    /// Whether one of the members has run since the first command.
    has_run: bool,
    /// Whether a command came after that.
    is_late: bool,
}

impl Ledger {
    pub(super) fn new(settings: Settings, voters: Voters) -> Self {
        Ledger {
            settings,
            voters,
            unconfirmed: Vec::new(),
            replaced: Vec::new(),
            configured: BTreeMap::new(),
            empty: BTreeSet::new(),
            rewind: None,
            announced: Vec::new(),
        }
    }

    /// Begins a new round, because all of `voters` serve the same tree.
    pub(super) fn settle(&mut self, voters: Voters) {
        let mut configured = std::mem::take(&mut self.configured);
        configured.retain(|id, _| voters.contains(*id));
        if self.settings.reconfig && !self.settings.read_only_config {
            configured
                .values_mut()
                .for_each(|it| it.clone_from(&voters));
        }
        *self = Ledger {
            configured,
            announced: self.announcements(),
            ..Ledger::new(self.settings, voters)
        };
    }

    /// Returns the machines in use, including those that this round removed or declared lost.
    pub(super) fn hosts(&self) -> Vec<usize> {
        self.configured.keys().copied().collect()
    }

    /// Returns the membership, if the operator can know it.
    pub(super) fn known_voters(&self) -> Option<&Voters> {
        let is_known = self.unconfirmed.iter().all(|it| *it == self.voters);
        is_known.then_some(&self.voters)
    }

    /// Returns whether the ensemble may end the round with this membership.
    pub(super) fn is_expected(&self, voters: &Voters) -> bool {
        *voters == self.voters || self.unconfirmed.contains(voters)
    }

    fn memberships(&self) -> impl Iterator<Item = &Voters> {
        iter::once(&self.voters)
            .chain(&self.unconfirmed)
            .chain(&self.replaced)
    }

    /// Records a new disk, unless it might destroy the last copy of a write.
    pub(super) fn try_wipe(&mut self, host: usize) -> bool {
        let has_data = |id| id != host && !self.empty.contains(&id);
        let is_fair = self.memberships().all(|it| it.is_quorum(has_data));
        self.empty.extend(is_fair.then_some(host));
        is_fair
    }

    /// Records a reconfiguration request, unless too few of the new voters are sure to have data.
    pub(super) fn try_propose(&mut self, voters: &Voters, unsynced: &[usize]) -> bool {
        let is_fair = voters.is_quorum(|id| !self.empty.contains(&id) && !unsynced.contains(&id));
        if is_fair {
            self.empty.extend(unsynced);
            self.unconfirmed.push(voters.clone());
        }
        is_fair
    }

    /// Records that the last reconfiguration request was acknowledged.
    pub(super) fn confirm(&mut self) {
        let voters = self.unconfirmed.pop().expect("a request was recorded");
        self.replaced
            .push(std::mem::replace(&mut self.voters, voters));
    }

    pub(super) fn is_empty(&self, host: usize) -> bool {
        self.empty.contains(&host)
    }

    /// Returns whether hosts without data are a quorum of the members that one of them knows.
    pub(super) fn has_empty_quorum(&self) -> bool {
        let mut known = self.empty.iter().filter_map(|id| self.configured.get(id));
        known.any(|voters| voters.is_quorum(|id| self.is_empty(id)))
    }

    /// Returns whether empty hosts may have founded another ensemble, which keeps serving.
    pub(super) fn may_have_founders(&self) -> bool {
        self.settings.autocreate && self.has_empty_quorum()
    }

    /// Returns the hosts that may found an ensemble which never meets this one: an empty quorum of a
    /// `zoo.cfg` that lists neither a member nor a host with data. To them, this is a first start.
    pub(super) fn unrelated_hosts(&self) -> Vec<usize> {
        let has_data = |id| self.configured.contains_key(&id) && !self.is_empty(id);
        let is_apart = |listed: &Voters| {
            let mut possible = iter::once(&self.voters).chain(&self.unconfirmed);
            possible.any(|voters| {
                !listed
                    .0
                    .keys()
                    .any(|id| voters.contains(*id) || has_data(*id))
            })
        };
        let may_found =
            |listed: &Voters| self.settings.autocreate && listed.is_quorum(|id| self.is_empty(id));
        let unrelated_hosts = self
            .configured
            .iter()
            .filter(|(_, listed)| is_apart(listed) && may_found(listed));
        unrelated_hosts.map(|(host, _)| *host).collect()
    }

    pub(super) fn record_start(&mut self, host: usize) {
        if let Some(rewind) = &mut self.rewind {
            rewind.has_run |= rewind.members.contains(host);
        }
    }

    /// Records an accepted `recover`, or a `restore` if there are no `survivors`.
    pub(super) fn record_rewind(
        &mut self,
        command: Announcement,
        survivors: Option<Voters>,
        running: &[usize],
    ) {
        let rewind = self.rewind.get_or_insert_with(|| Rewind {
            is_recovery: survivors.is_some(),
            members: survivors.unwrap_or_else(|| self.voters.clone()),
            commands: Vec::new(),
            has_run: false,
            is_late: false,
        });
        rewind.is_late |= rewind.has_run || running.iter().any(|id| rewind.members.contains(*id));
        rewind.commands.push(command);
        if rewind.is_recovery {
            self.configured.insert(command.host, rewind.members.clone());
            self.unconfirmed = vec![rewind.members.clone()];
            if rewind.is_complete() {
                self.voters = rewind.members.clone();
            }
        }
    }

    /// Returns the epoch that the first `restore` or `recover` of the round printed.
    pub(super) fn rewind_epoch(&self) -> Option<i64> {
        Some(self.rewind.as_ref()?.commands[0].epoch)
    }

    /// Returns the members that `restore` and `recover` must find stopped.
    pub(super) fn peers(&self) -> &Voters {
        self.rewind.as_ref().map_or(&self.voters, |it| &it.members)
    }

    fn announcements(&self) -> Vec<Announcement> {
        let mut all = self.announced.clone();
        if let Some(rewind) = &self.rewind {
            let is_elected = rewind.is_recovery && self.is_orderly(rewind);
            let floor = if is_elected {
                rewind.held_by_every_quorum()
            } else {
                0
            };
            all.extend(rewind.commands.iter().map(|command| Announcement {
                kept: command.kept.max(floor),
                ..*command
            }));
        }
        all
    }

    /// Returns whether a command has announced that it discards the write with this zxid.
    pub(super) fn is_discarded(&self, zxid: i64) -> bool {
        let discards = |it: &Announcement| it.kept < zxid && zxid >> 32 < it.epoch;
        self.announcements().iter().any(discards)
    }

    fn is_orderly(&self, rewind: &Rewind) -> bool {
        rewind.is_complete() && !self.empty.iter().any(|id| rewind.members.contains(*id))
    }

    /// Returns whether some hosts may be able to start a second history.
    pub(super) fn has_rivals(&self) -> bool {
        self.rewind.is_some() || self.has_empty_quorum()
    }

    /// Returns whether all voters must serve after healing, without further help.
    pub(super) fn is_service_owed(&self) -> bool {
        if let Some(rewind) = &self.rewind {
            return self.is_orderly(rewind) && !rewind.has_straggler();
        }
        // An empty member may wait for a voter that was removed, or know only such voters.
        let has_left =
            |id| !self.voters.contains(id) || self.unconfirmed.iter().any(|it| !it.contains(id));
        let mut known = self.empty.iter().filter_map(|id| self.configured.get(id));
        let waits = known.any(|voters| voters.ids().into_iter().any(has_left));
        !(waits || self.may_have_founders())
    }
}

impl Rewind {
    /// Returns the last command on each member that has had one.
    fn latest(&self) -> impl Iterator<Item = &Announcement> {
        let ids = self.members.0.keys();
        ids.filter_map(|id| self.commands.iter().rfind(|it| it.host == *id))
    }

    /// Returns whether all members had the command before any of them ran.
    fn is_complete(&self) -> bool {
        !self.is_late && self.latest().count() == self.members.0.len()
    }

    /// Returns whether a quorum can form below the epoch of a member, which then cannot follow.
    fn has_straggler(&self) -> bool {
        let newest = self.latest().map(|it| it.epoch).max();
        let is_older = |id| {
            self.latest()
                .any(|it| it.host == id && Some(it.epoch) < newest)
        };
        self.members.is_quorum(is_older)
    }

    /// Returns the last zxid that some member of every majority has.
    fn held_by_every_quorum(&self) -> i64 {
        let mut zxids: Vec<i64> = self.latest().map(|it| it.kept).collect();
        zxids.sort_unstable();
        zxids[zxids.len() / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::super::OperatorPlan;
    use super::*;

    const EPOCH: i64 = 100_001;

    fn five() -> Ledger {
        let settings = OperatorPlan::generate(0, None).settings;
        Ledger::new(settings, Voters::unweighted(&[1, 2, 3, 4, 5]))
    }

    fn recover(ledger: &mut Ledger, host: usize, kept: i64) {
        let command = Announcement {
            host,
            kept,
            epoch: EPOCH,
        };
        ledger.record_rewind(command, Some(Voters::unweighted(&[4, 5])), &[]);
    }

    #[test]
    fn complete_recovery_owes_service_and_the_newest_history_of_two_survivors() {
        let mut ledger = five();
        assert!(!ledger.is_discarded(21));
        recover(&mut ledger, 4, 10);
        assert!(!ledger.is_service_owed());
        recover(&mut ledger, 5, 20);
        assert!(ledger.is_service_owed());
        assert!(!ledger.is_expected(&five().voters));
        ledger.settle(Voters::unweighted(&[4, 5]));
        let discarded = [20, 21, 7 << 32, EPOCH << 32].map(|zxid| ledger.is_discarded(zxid));
        assert_eq!(discarded, [false, true, true, false]);
    }

    #[test]
    fn recovery_with_an_early_start_owes_only_what_each_command_kept() {
        let mut ledger = five();
        recover(&mut ledger, 4, 10);
        ledger.record_start(4);
        recover(&mut ledger, 5, 20);
        assert_eq!(
            [10, 11].map(|zxid| ledger.is_discarded(zxid)),
            [false, true]
        );
    }

    #[test]
    fn wiped_hosts_are_unrelated_only_if_they_list_no_member_and_no_data() {
        let mut ledger = five();
        ledger.settings.autocreate = true;
        ledger.configured.insert(3, five().voters);
        for host in [1, 2] {
            ledger
                .configured
                .insert(host, Voters::unweighted(&[1, 2, 3]));
            assert!(ledger.try_wipe(host));
        }
        recover(&mut ledger, 4, 10);
        recover(&mut ledger, 5, 10);
        assert!(
            ledger.unrelated_hosts().is_empty(),
            "host 3 leads them to the survivors"
        );
        assert!(ledger.try_wipe(3));
        assert_eq!(ledger.unrelated_hosts(), [1, 2]);
    }

    #[test]
    fn new_disks_leave_data_on_a_weighted_quorum_of_every_membership() {
        let mut ledger = five();
        let weighted = Voters([(1, 2), (2, 1), (3, 1)].into());
        assert!(ledger.try_propose(&weighted, &[]));
        ledger.confirm();
        let wiped = [1, 2, 3, 4, 5].map(|host| ledger.try_wipe(host));
        assert_eq!(wiped, [false, true, false, true, false]);
        assert!(!ledger.try_propose(&Voters::unweighted(&[1, 2, 4]), &[]));
    }
}
