//! Searches of discovery, synchronization, broadcast and `sync`, under appointed leaders.

use zab::EnsembleId;

use crate::disk::Disk;
use crate::properties::Milestone::{
    self, Commit, Reconfiguration, SecondLeader, Snapshot, Sync, Transfer, Truncation,
};
use crate::scenario::{Budget, Elections, Scenario, Start, scaled};
use crate::search::verify;

#[test]
fn write_survives_faults_and_a_lost_disk() {
    let budget = Budget {
        writes: 1,
        faults: scaled(1, 2),
        lost_disks: 1,
        ..Budget::default()
    };
    let milestones = &[Commit, SecondLeader, Truncation, Snapshot];
    verify(&serving(budget, scaled(1, 2), milestones));
}

#[test]
fn two_writes_keep_their_order() {
    let budget = Budget {
        writes: 2,
        faults: scaled(0, 1),
        ..Budget::default()
    };
    let milestones: &[_] = scaled(&[Commit], &[Commit, SecondLeader, Truncation]);
    verify(&serving(budget, 1, milestones));
}

#[test]
fn sync_returns_every_write_that_a_client_has_seen() {
    let budget = Budget {
        writes: 1,
        syncs: 1,
        faults: scaled(0, 2),
        lost_disks: 1,
        ..Budget::default()
    };
    let milestones: &[_] = scaled(&[Commit, Sync], &[Commit, Sync, SecondLeader, Snapshot]);
    verify(&serving(budget, 1, milestones));
}

#[test]
fn deposed_leader_renews_no_lease() {
    let budget = Budget {
        syncs: 1,
        faults: scaled(1, 3),
        ..Budget::default()
    };
    verify(&serving(budget, 1, &[Sync, SecondLeader]));
}

#[test]
fn leadership_transfer_loses_no_write() {
    let budget = Budget {
        writes: 1,
        syncs: scaled(0, 1),
        transfers: 1,
        faults: scaled(0, 1),
        ..Budget::default()
    };
    verify(&serving(budget, 1, &[Commit, Transfer, SecondLeader]));
}

#[test]
fn reconfiguration_loses_no_write() {
    let budget = Budget {
        writes: scaled(0, 1),
        reconfigs: 1,
        faults: scaled(0, 1),
        ..Budget::default()
    };
    let milestones = &[Commit, Reconfiguration, SecondLeader];
    verify(&serving(budget, 1, milestones));
}

/// Returns three servers that serve in epoch 2. The search may appoint leaders for `new_epochs`
/// further epochs.
fn serving(budget: Budget, new_epochs: u32, milestones: &'static [Milestone]) -> Scenario {
    let id = EnsembleId {
        restore_epoch: 0,
        number: 0xa,
    };
    let disk = Disk::with_write("old", 1, id);
    Scenario {
        committed: disk.log.clone(),
        disks: [disk.clone(), disk.clone(), disk],
        start: Start::Serving,
        elections: Elections::Appointed {
            last_epoch: 2 + new_epochs,
        },
        budget,
        milestones,
    }
}
