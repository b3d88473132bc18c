//! Tests the law of damaged files on generated histories: whichever of its files are deleted, cut,
//! overwritten or replaced by older ones, a server serves, backs up and sends only a tree that its
//! history has produced, or it refuses and names the cause.
//!
//! No case is filtered out. The cases that the law [exempts](Exemption) are counted by name.

#![allow(
    clippy::unwrap_used,
    reason = "the helpers of a test fail it like the test itself"
)]

mod history;
mod state;

use std::collections::BTreeMap;

use fastrand::Rng;
use quorate_proto::Zxid;
use quorate_server::storage::log::LogRead;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::recovery::Recovered;
use quorate_server::storage::{Storage, StorageError};
use quorate_simulators::damage::Damage;
use quorate_testkit::{scaled, seed};

use crate::history::{History, Release, WATERMARKS, files, storage};
use crate::state::State;

/// How often each kind of damage is tried on each history.
const TRIES: usize = 4;

/// What a server makes of damaged files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Right,
    /// It does not start, and names the case with this label.
    Refused(&'static str),
    /// It serves, backs up or sends something wrong, which no recorded fact could have shown.
    Exempt(Exemption),
}

/// The limits of the law.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Exemption {
    /// `highWatermarks` has not survived.
    WatermarksDamaged,
    /// Apache ZooKeeper or an earlier release has written the files.
    EarlierRelease,
    /// The backup of an earlier point in time has the right znodes, but other sessions. The log's
    /// digests do not cover those, and a restore ends them.
    SessionsOfAnEarlierBackup,
}

#[test]
fn damage_never_yields_a_wrong_tree() {
    let counts = count_outcomes(Release::Current);
    for label in ["hole", "other tree", "end missing", "corrupt record"] {
        assert!(counts.contains_key(&Outcome::Refused(label)), "{counts:?}");
    }
    assert!(counts.contains_key(&Outcome::Right), "{counts:?}");
}

#[test]
fn damage_of_an_earlier_release_is_refused_if_its_first_digest_shows_it() {
    let counts = count_outcomes(Release::Earlier);
    assert!(
        counts.contains_key(&Outcome::Refused("start missing")),
        "{counts:?}"
    );
}

fn count_outcomes(release: Release) -> BTreeMap<Outcome, usize> {
    let mut counts = BTreeMap::new();
    let first = seed();
    for seed in first..first + scaled(50, 300) {
        let mut rng = Rng::with_seed(seed);
        let history = History::generate(release, rng.fork());
        assert_eq!(
            judge(&history, &history.disk.kill()),
            Ok(Outcome::Right),
            "seed {seed}"
        );
        for damage in Damage::ALL.repeat(TRIES) {
            let disk = history.disk.kill();
            let done = damage.inflict(&files(&disk), &history.archive, &mut rng);
            let outcome = judge(&history, &disk.kill()).unwrap_or_else(|wrong| {
                let steps = &history.steps;
                let exemption = exemption(&history, &disk, damage);
                Outcome::Exempt(
                    exemption.unwrap_or_else(|| panic!("seed {seed}: {steps:?}; {done}: {wrong}")),
                )
            });
            *counts.entry(outcome).or_default() += 1;
        }
    }
    eprintln!("{release:?}: {counts:?}");
    counts
}

/// Backs up the files, starts a server on them, and has it synchronize learners. An error describes
/// a breach of the law.
fn judge(history: &History, disk: &MemDisk) -> Result<Outcome, String> {
    let storage = storage(disk);
    let have_backups_their_sessions = check_backups(history, &storage)?;
    let outcome = start_and_lead(history, &storage)?;
    Ok(if have_backups_their_sessions {
        outcome
    } else {
        Outcome::Exempt(Exemption::SessionsOfAnEarlierBackup)
    })
}

/// Checks a backup at each point in time. Returns false if an earlier one has other sessions.
fn check_backups(history: &History, storage: &Storage) -> Result<bool, String> {
    let mut is_exact = true;
    for (&zxid, expected) in &history.states {
        // `backup` also fails on a mismatch.
        if let Ok(Some(Recovered { tree, report })) = storage.state(Some(zxid))
            && report.digest_mismatch().is_none()
            && let saved = State::of(&tree)
            && saved != *expected
        {
            if saved.znodes != expected.znodes || zxid == history.last_zxid() {
                return Err(format!("the backup has {saved:?} instead of {expected:?}"));
            }
            is_exact = false;
        }
    }
    Ok(is_exact)
}

fn start_and_lead(history: &History, storage: &Storage) -> Result<Outcome, String> {
    let tree = match storage.recover() {
        Ok(recovered) => recovered.tree,
        Err(StorageError::Refused(finding)) => return Ok(Outcome::Refused(finding.case.label())),
        Err(error) => return Err(format!("the refusal names no case: {error}")),
    };
    let (served, expected) = (State::of(&tree), &history.states[&history.last_zxid()]);
    if served != *expected {
        return Err(format!("the server has {served:?} instead of {expected:?}"));
    }
    check_recent(history, storage)?;
    for &zxid in history.states.keys() {
        check_diff(history, storage, zxid)?;
    }
    Ok(Outcome::Right)
}

/// Checks the transactions that a leader keeps in memory for its learners.
fn check_recent(history: &History, storage: &Storage) -> Result<(), String> {
    let recent = storage.recent(history.last_zxid(), usize::MAX, usize::MAX);
    for [entry, next] in recent.unwrap().array_windows() {
        if history.successors.get(&entry.zxid) != Some(next) {
            return Err(format!("{:#x} is kept after {:#x}", next.zxid, entry.zxid));
        }
    }
    Ok(())
}

/// Checks the DIFF for a learner that has the transaction `from`. At a gap, it gets a snapshot.
fn check_diff(history: &History, storage: &Storage, from: Zxid) -> Result<(), String> {
    let (mut log, mut last, mut is_right) = (storage.log_range(), from, true);
    while last < history.last_zxid() {
        let entries = match log.read(last, history.last_zxid(), usize::MAX) {
            LogRead::Entries(entries) => entries,
            LogRead::DivergesAfter(fork) if last == from => {
                return Err(format!("the committed {from:#x} is truncated to {fork:#x}"));
            }
            LogRead::Gap | LogRead::DivergesAfter(_) => return Ok(()),
        };
        for entry in entries {
            is_right &= history.successors.get(&last) == Some(&entry);
            last = entry.zxid;
        }
    }
    is_right.ok_or_else(|| format!("the DIFF after {from:#x} has another history"))
}

/// Returns the limit of the law that applies to the damaged `disk`, if one does.
fn exemption(history: &History, disk: &MemDisk, damage: Damage) -> Option<Exemption> {
    if disk.get(WATERMARKS) != history.disk.get(WATERMARKS) {
        return Some(Exemption::WatermarksDamaged);
    }
    let is_exempt = history.release == Release::Earlier && !lacks_start(history, disk, damage);
    is_exempt.then_some(Exemption::EarlierRelease)
}

/// Returns true if deletions have left a first log that begins an epoch after the newest snapshot,
/// with a digest that shows the loss of znodes in between. Older files are refused in this case.
fn lacks_start(history: &History, disk: &MemDisk, damage: Damage) -> bool {
    let files = files(disk);
    let (Some(snapshot), Some(log)) = (files.snapshots.last(), files.logs.first()) else {
        return false;
    };
    let Ok(Some(state)) = storage(disk).state(Some(log.zxid)) else {
        return false;
    };
    matches!(
        damage,
        Damage::Delete | Damage::KeepNewest | Damage::DeleteByAge
    ) && history.exact_snapshots.contains(&snapshot.zxid)
        && snapshot.zxid.epoch() < log.zxid.epoch()
        && state.report.digest_mismatch().is_some()
}
