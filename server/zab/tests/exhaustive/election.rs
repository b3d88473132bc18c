//! Searches of the real election, and of the ensemble ids.

use zab::EnsembleId;

use crate::disk::{Disk, History};
use crate::network::Sid;
use crate::properties::Milestone::{
    Abstention, AgreedId, ChangeOfEnsemble, Commit, Edit, EmptyEnsemble, ForeignVote, Leader,
    ReturnOfData, SecondLeader, Snapshot,
};
use crate::scenario::{Budget, Delays, Elections, Scenario, Start, Timing, Voting, scaled};
use crate::search::verify;

/// Few orders of the votes, and a fault between any two steps.
const FAULTS_ANYTIME: Voting = Voting {
    last_round: 2,
    votes_in_flight: 1,
    delays: Delays::Budgeted,
    disturbances: Timing::Anytime,
    may_restart_wait_expire: true,
};

/// Every order of the votes, and faults only between elections.
const ANY_ORDER: Voting = Voting {
    delays: Delays::All,
    disturbances: Timing::WhenQuiet,
    ..FAULTS_ANYTIME
};

/// Few orders of the votes, and faults only between elections, which leaves room for longer stories.
const FAULTS_WHEN_QUIET: Voting = Voting {
    disturbances: Timing::WhenQuiet,
    ..FAULTS_ANYTIME
};

const RESTORE_EPOCH: u32 = 500_000;

#[test]
fn empty_member_elects_no_lagging_one() {
    let newest = member().and_write();
    let voting = Voting {
        last_round: 1,
        votes_in_flight: 2,
        ..scaled(FAULTS_ANYTIME, ANY_ORDER)
    };
    verify(&Scenario {
        committed: newest.log.clone(),
        disks: [newest, member(), Disk::empty()],
        milestones: &[Abstention, Snapshot],
        ..ensemble(voting)
    });
}

#[test]
fn older_copy_elects_no_lagging_member_while_it_waits() {
    let voting = Voting {
        last_round: 1,
        votes_in_flight: scaled(1, 2),
        may_restart_wait_expire: false,
        ..ANY_ORDER
    };
    // The full search tries each of the six assignments of the disks to the servers.
    let assignments = Sid::ALL.map(|older| older.others().map(|newest| (older, newest)));
    for (older, newest) in assignments.into_iter().flatten().take(scaled(1, 6)) {
        verify(&with_older_copy(older, newest, voting));
    }
}

/// This is a documented limit (spec: election, section 5.2). It also shows that only the wait
/// protects the write in the previous test.
#[test]
#[should_panic(expected = "violation: lost write")]
fn older_copy_can_lose_a_write_once_its_wait_has_expired() {
    let voting = Voting {
        last_round: 1,
        ..ANY_ORDER
    };
    let [newest, _, older] = Sid::ALL;
    verify(&with_older_copy(older, newest, voting));
}

#[test]
fn failover_keeps_a_write_whatever_the_order_of_votes() {
    verify(&Scenario {
        start: Start::Serving,
        budget: Budget {
            writes: 1,
            faults: 1,
            lost_disks: 1,
            ..Budget::default()
        },
        milestones: &[Commit, SecondLeader, Abstention, Snapshot],
        ..ensemble(scaled(FAULTS_WHEN_QUIET, ANY_ORDER))
    });
}

#[test]
fn failover_keeps_a_write_whenever_faults_strike() {
    verify(&Scenario {
        start: Start::Serving,
        budget: Budget {
            writes: 1,
            faults: scaled(1, 2),
            lost_disks: scaled(0, 1),
            ..Budget::default()
        },
        milestones: &[Commit, SecondLeader],
        ..ensemble(FAULTS_ANYTIME)
    });
}

#[test]
fn new_ensemble_agrees_on_one_id() {
    verify(&Scenario {
        committed: History::new(),
        disks: [Disk::empty(), Disk::empty(), Disk::empty()],
        budget: Budget {
            writes: 1,
            faults: scaled(0, 1),
            lost_disks: 1,
            ..Budget::default()
        },
        milestones: &[Commit, AgreedId],
        ..ensemble(FAULTS_ANYTIME)
    });
}

#[test]
fn upgraded_ensemble_agrees_on_one_id() {
    let disk = Disk::with_write("old", 1, EnsembleId::NONE).without_membership();
    verify(&Scenario {
        disks: [disk.clone(), disk.clone(), disk],
        budget: Budget {
            faults: scaled(0, 1),
            lost_disks: 1,
            ..Budget::default()
        },
        milestones: &[AgreedId],
        ..ensemble(FAULTS_ANYTIME)
    });
}

#[test]
fn last_copy_outranks_an_empty_ensemble_whatever_the_order_of_votes() {
    verify(&Scenario {
        disks: [member(), Disk::empty(), Disk::empty()],
        start: Start::FirstIsLate,
        milestones: &[EmptyEnsemble, Snapshot],
        ..ensemble(scaled(FAULTS_ANYTIME, ANY_ORDER))
    });
}

#[test]
fn last_copy_outranks_an_empty_ensemble_whenever_a_fault_strikes() {
    verify(&Scenario {
        disks: [member(), Disk::empty(), Disk::empty()],
        start: Start::FirstIsLate,
        budget: Budget {
            writes: 1,
            faults: scaled(0, 1),
            ..Budget::default()
        },
        milestones: &[EmptyEnsemble, ForeignVote],
        ..ensemble(FAULTS_ANYTIME)
    });
}

#[test]
fn last_copy_returns_to_an_unused_ensemble() {
    let voting = Voting {
        last_round: scaled(2, 3),
        ..FAULTS_WHEN_QUIET
    };
    verify(&Scenario {
        disks: [member(), Disk::empty(), Disk::empty()],
        start: Start::FirstIsLate,
        budget: Budget {
            sessions: scaled(0, 1),
            faults: scaled(0, 1),
            ..Budget::default()
        },
        milestones: &[EmptyEnsemble, ReturnOfData],
        ..ensemble(voting)
    });
}

#[test]
fn emptied_members_found_no_ensemble() {
    verify(&Scenario {
        disks: [member(), Disk::emptied(), Disk::emptied()],
        start: Start::FirstIsLate,
        milestones: &[Abstention, Leader, Snapshot],
        ..ensemble(scaled(FAULTS_ANYTIME, ANY_ORDER))
    });
}

/// The members have stored nothing at first, so the first leader must store the membership.
#[test]
fn truncated_lines_elect_no_second_leader() {
    let mut disks = [(); 3].map(|()| member().without_membership());
    disks[0].listed_after_restart = 1;
    verify(&Scenario {
        disks,
        start: Start::Serving,
        budget: Budget {
            writes: 2,
            faults: scaled(1, 2),
            ..Budget::default()
        },
        milestones: &[Commit, SecondLeader],
        ..ensemble(FAULTS_WHEN_QUIET)
    });
}

#[test]
fn edit_keeps_a_write_whenever_faults_strike() {
    let edited = || Disk {
        listed: 2,
        listed_after_restart: 2,
        ..member()
    };
    verify(&Scenario {
        disks: [edited(), edited(), member()],
        start: Start::Together,
        budget: Budget {
            writes: 1,
            faults: scaled(0, 1),
            delays: 1,
            ..Budget::default()
        },
        milestones: &[Commit, Edit],
        ..ensemble(FAULTS_ANYTIME)
    });
}

#[test]
fn server_of_another_ensemble_changes_nothing() {
    let id = EnsembleId {
        restore_epoch: 0,
        number: 0xb,
    };
    verify(&Scenario {
        disks: [member(), member(), Disk::with_write("other", 2, id)],
        budget: Budget {
            writes: 1,
            faults: scaled(0, 1),
            lost_disks: 1,
            delays: 1,
            ..Budget::default()
        },
        milestones: &[Commit, ForeignVote],
        ..ensemble(FAULTS_ANYTIME)
    });
}

#[test]
fn member_that_missed_a_restore_joins_the_restored_servers() {
    let id = EnsembleId::restored_in(RESTORE_EPOCH);
    let restored = Disk::with_write("backup", RESTORE_EPOCH, id);
    verify(&Scenario {
        committed: restored.log.clone(),
        disks: [member(), restored.clone(), restored],
        budget: Budget {
            faults: scaled(0, 1),
            lost_disks: 1,
            delays: 1,
            ..Budget::default()
        },
        milestones: &[ForeignVote, AgreedId, ChangeOfEnsemble, Snapshot],
        ..ensemble(FAULTS_ANYTIME)
    });
}

/// Returns the disk of a member that has an id, and one committed write of epoch 1.
fn member() -> Disk {
    let id = EnsembleId {
        restore_epoch: 0,
        number: 0xa,
    };
    Disk::with_write("old", 1, id)
}

/// Returns an ensemble in which one server has restarted with an older copy of its disk, one has
/// every committed write, and the third lags.
fn with_older_copy(older: Sid, newest: Sid, voting: Voting) -> Scenario {
    let mut disks = [member(), member(), member()];
    disks[older.third(newest).index()] = member().and_write();
    disks[newest.index()] = member().and_write().and_write();
    Scenario {
        committed: disks[newest.index()].log.clone(),
        disks,
        start: Start::OneHasRestarted(older),
        milestones: &[Leader],
        ..ensemble(voting)
    }
}

/// Returns three [`member`]s that start together.
fn ensemble(voting: Voting) -> Scenario {
    Scenario {
        committed: member().log,
        disks: [member(), member(), member()],
        start: Start::Together,
        elections: Elections::Real(voting),
        budget: Budget::default(),
        milestones: &[],
    }
}
