//! Executes disk jobs in order, and takes snapshots.

use quorate_proto::Zxid;
use quorate_server::member::DiskWork;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::zab::Link;
use quorate_simulation::Checked;
use quorate_simulation::world::broken;

use super::Mutant;
use super::checker::{Change, Name, demand};
use super::member::{DATA, Effects, Job, Snapshot};
use super::plan::{Death, MILLI};
use super::process::Call;
use super::show::Show;
use super::world::{Event, World};

impl World {
    pub(super) fn queue_work(&mut self, at: usize, work: DiskWork) -> Checked {
        let process = self.members[at].running();
        if let DiskWork::Install { link, .. } = &work {
            let (who, is_wanted) = (Name(at), !process.given_up.contains(link));
            demand!("M7", is_wanted, "{who} takes the tree of a former leader");
        }
        process.host.backlog.push(work);
        self.work(at);
        Ok(())
    }

    /// Starts the next job if the disk is idle.
    pub(super) fn work(&mut self, at: usize) {
        let (least, most) = self.plan.disk;
        let member = &mut self.members[at];
        let Some(process) = member.process.as_deref_mut() else {
            return;
        };
        if process.host.is_idle() || process.host.busy || member.hangs {
            return;
        }
        process.host.busy = true;
        let (life, slowness) = (member.life, member.slowness);
        let delay = self.rng.u64(least..=most) * slowness;
        self.after(delay, Event::Disk(at, life));
    }

    pub(super) fn disk_done(&mut self, at: usize) -> Checked {
        let (hangs, snap_count) = (self.members[at].hangs, self.plan.snap_count);
        let process = self.members[at].running();
        process.host.busy = false;
        if hangs {
            return Ok(());
        }
        let Some(job) = process.host.next_job() else {
            return Ok(());
        };
        let change = Change::by(&job);
        let rewrites = matches!(change, Change::Truncate(_) | Change::Install(_));
        if rewrites {
            // All committed transactions are applied first, even if the applier is stalled.
            self.members[at].running().lags_until = 0;
            self.settle(at)?;
        }
        let (disk, is_checked) = (self.members[at].disk.clone(), self.has_one_history());
        let Some(process) = &mut self.members[at].process else {
            return Ok(());
        };
        let lost = |tree| process.service.tree().is_lost_in(tree);
        let mut effects = Effects {
            applied: process.service.tree().last_zxid(),
            committed: process.member.committed(),
            served: process.service.service.served_tree(),
            lost: matches!(&job, Job::Work(DiskWork::Install { tree, .. }) if lost(tree)),
            dumps: process.since_snapshot >= snap_count && process.may_take_snapshot(),
            disk: disk.clone(),
            ..Effects::default()
        };
        let adopted = job.adopted().cloned();
        let is_tried = is_checked && (!change.is_routine() || self.rng.u8(..) < 2);
        let nth = if is_tried { self.rng.u64(1..10) } else { 0 };
        let (done, midway) = disk.copy_during(nth, || process.host.execute(job, &mut effects));
        if self.crashes_at_crash_point(at) {
            return Ok(());
        }
        if let Some(disk) = midway {
            self.check_recovery(at, &disk, Some(&change))?;
        }
        self.check(|it| it.notes_committed(at, effects.committed))?;
        if let Err(err) = done {
            let failing = self.members[at].failing;
            demand!("storage", failing, "{}: {err}", Name(at));
            self.members[at].interrupted = Some(change);
            self.crash(at, Death::Disk);
            return Ok(());
        }
        self.members[at].adopted.extend(adopted);
        let (who, order) = (Name(at), &effects.order);
        demand!(
            "P14",
            effects.is_in_order(),
            "{who} works in the order {order:?}"
        );
        if matches!(change, Change::Install(_)) {
            check_only_snapshot(at, &disk)?;
        }
        self.check(|it| it.disk(at, &change, &effects.told))?;
        if is_tried {
            self.check_disk(at)?;
        }
        if matches!(change, Change::Append(_)) && effects.dumps {
            self.take_snapshot(at, false);
        } else if matches!(change, Change::Append(_)) && self.rng.u8(..8) == 0 {
            self.keep_records(at);
        }
        self.counts.rewrites += u64::from(rewrites);
        if self.mutant == Some(Mutant::OldTree) && matches!(change, Change::Truncate(_)) {
            effects.tree = None;
        }
        self.take_effect(at, effects)
    }

    /// Applies the side effects of a disk job, and starts the next job.
    fn take_effect(&mut self, at: usize, effects: Effects) -> Checked {
        if let Some(tree) = effects.tree {
            self.members[at].running().replace(tree);
            self.settle(at)?;
        }
        for input in effects.told {
            self.note(|| format!("{} | done: {}", at + 1, Show(&input)));
            self.later(at, Call::Done(input));
        }
        self.work(at);
        Ok(())
    }

    /// Runs a trial recovery from the state that a power failure would leave now, without affecting
    /// the running process.
    pub(super) fn check_disk(&mut self, at: usize) -> Checked {
        let disk = self.members[at].disk.clone();
        self.check_recovery(at, &disk, None)
    }

    fn check_recovery(&mut self, at: usize, disk: &MemDisk, change: Option<&Change>) -> Checked {
        let disk = disk.lose_power(self.rng.u64(..));
        let boot = self.boot(at, self.default_settings(at));
        match self.members[at].boot(&disk, boot) {
            Ok(found) => self.checker.recovered(at, &found, change),
            Err(err) => broken("P8", format!("{} would not start again: {err}", Name(at))),
        }
    }

    pub(super) fn read_log(&mut self, at: usize, link: Link, after: Zxid, upto: Zxid) {
        let delay = self.rng.u64(20..2_000);
        let process = self.members[at].running();
        process.host.reads.push_back((link, after, upto));
        self.after(delay, Event::Read(at, self.members[at].life));
    }

    pub(super) fn log_read(&mut self, at: usize, event: Event) {
        if self.members[at].hangs {
            self.after(10 * MILLI, event);
        } else if let Some(input) = self.members[at].running().host.read() {
            self.later(at, Call::Hear(input));
        }
    }

    /// Does what a server's log thread does between its jobs: it updates the watermarks, and begins
    /// the snapshot that follows a start.
    pub(super) fn keep_records(&mut self, at: usize) {
        let Some(process) = self.members[at].process.as_deref_mut() else {
            return;
        };
        process.host.notes_progress = true;
        if process.host.follows_start && process.may_take_snapshot() {
            self.take_snapshot(at, true);
        }
    }

    fn take_snapshot(&mut self, at: usize, follows_start: bool) {
        let process = self.members[at].running();
        process.since_snapshot = 0;
        process.host.follows_start = false;
        let snapshot = Snapshot::new(&process.service.tree(), follows_start, self.plan.purges);
        process.snapshot = Some(snapshot);
        self.after(200, Event::Snapshot(at, self.members[at].life));
    }

    pub(super) fn go_on_with_snapshot(&mut self, at: usize, life: u64, event: Event) {
        let delay = self.rng.u64(100..5_000);
        if !self.members[at].is_up_in(life) {
            return;
        }
        let process = self.members[at].running();
        let Some(snapshot) = &mut process.snapshot else {
            return;
        };
        if snapshot.go_on(&process.service.tree()) {
            self.after(delay, event);
        } else {
            process.host.snapshot = process.snapshot.take();
            self.work(at);
        }
    }
}

/// Checks that an installed snapshot is the only one. Recovery could fall back to an older one,
/// and no log has the transactions in between.
fn check_only_snapshot(at: usize, disk: &MemDisk) -> Checked {
    let mut names = disk.names(DATA);
    names.retain(|name| name.starts_with("snapshot."));
    let who = Name(at);
    demand!("P10", names.len() == 1, "{who} has {names:?} after SNAP");
    Ok(())
}
