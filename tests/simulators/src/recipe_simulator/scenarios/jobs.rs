//! A scheduled job that one of many hosts runs per tick: at most once, or repeatedly until it
//! completes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use quorate_client::simulation::World as _;
use quorate_proto::TxnEntry;
use quorate_recipes::{Client, HoldState, Job, JobRun, LostReason, Schedule};
use quorate_simulation::executor::lock;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, FaultKind};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::calls::{cancel, maybe_cancel};
use super::grants::Grants;
use super::{Bypass, Main, Recipe, Round, Scenario, participants, parts, rounds, written};

pub(super) const JOB: Recipe = Recipe {
    name: "job",
    bypasses: &["asks-only"],
    make: |bypass| Rc::new(Jobs::new(bypass, false)),
};
pub(super) const JOB_AT_LEAST_ONCE: Recipe = Recipe {
    name: "job-at-least-once",
    bypasses: &["runs-once"],
    make: |bypass| Rc::new(Jobs::new(bypass, true)),
};

const PATH: &str = "/job";
const RECORD: &str = "/job/last_run";
/// The interval between ticks.
const INTERVAL: Duration = Duration::from_secs(1);
/// A tick that is further away was chosen while the clocks were ahead.
const LONGEST: Duration = Duration::from_secs(20);
/// The number of ticks for which each process runs the job in the final round.
const RUNS: usize = 3;

struct Jobs {
    bypass: Bypass,
    at_least_once: bool,
    hosts: usize,
    working: Grants,
    begun: RefCell<BTreeMap<SystemTime, SystemTime>>,
    /// The ticks for which the job completed.
    done: RefCell<BTreeSet<SystemTime>>,
    /// The committed values of the record, oldest first.
    recorded: RefCell<Vec<Option<SystemTime>>>,
}

/// Returns one of several schedules that all have the same ticks.
fn schedule() -> Schedule {
    let zone = fastrand::choice([None, Some("UTC"), Some("Asia/Kathmandu")]).flatten();
    let cron = |zone| Schedule::cron("* * * * * *", zone).expect("a valid schedule");
    zone.map_or(INTERVAL.into(), cron)
}

impl Scenario for Jobs {
    fn clock_error(&self) -> i64 {
        5_000
    }

    fn bears(&self) -> &[FaultKind] {
        &[FaultKind::Advance]
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn slots(&self) -> usize {
        self.hosts
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 200, Self::round)
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let writes = parts(entry).iter().filter_map(written);
        for (_, data) in writes.filter(|(path, _)| *path == RECORD) {
            let time: Timestamp = String::from_utf8_lossy(data).parse().expect("a timestamp");
            let time = SystemTime::try_from(time).expect("a system time");
            if self.at_least_once && !self.done.borrow().contains(&time) {
                return broken(
                    "done",
                    format!("{time:?} is recorded before its work is done"),
                );
            }
            self.recorded.borrow_mut().push(Some(time));
        }
        Ok(())
    }
}

impl Jobs {
    fn new(bypass: Bypass, at_least_once: bool) -> Self {
        Jobs {
            bypass,
            at_least_once,
            hosts: participants(1..=5),
            working: Grants::of(1),
            begun: RefCell::default(),
            done: RefCell::default(),
            recorded: RefCell::new(vec![None]),
        }
    }

    async fn round(&self, host: &Host, client: &Client) -> Round {
        let mut job = Job::new(client, PATH);
        if self.at_least_once && self.bypass.is_none() {
            job = job.at_least_once();
        }
        let intervals = host.now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let next = intervals.as_secs() / INTERVAL.as_secs() + 1;
        let moment = UNIX_EPOCH + INTERVAL * u32::try_from(next).unwrap_or(u32::MAX);
        if self.bypass == Some("asks-only") {
            if job.last_run().await? < Some(moment) {
                self.begin(host, moment)?;
                job.run_at(moment, async |_| ()).await?;
            }
            return Ok(());
        }
        if host.is_over() {
            return host.waits_in("every", self.stay(host, &job)).await;
        }
        let runs = RefCell::new(Vec::new());
        let work = async |run: JobRun| {
            runs.borrow_mut()
                .push((run.node().to_owned(), run.watch_state()));
            host.world.check(self.work(host, run).await);
        };
        let outcome = match fastrand::u32(..7) {
            0 => self.check_last_run(host, &job).await,
            1 => {
                let error = cancel(host, "every", job.every(schedule(), &work)).await;
                error.map_or(Ok(()), |error| Err(error.into()))
            }
            2 => self.stop(host, &job, work).await,
            _ => self.run_at(host, &job, moment, work).await,
        };
        if let Some((node, _)) = runs
            .take()
            .iter()
            .find(|(_, state)| !state.borrow().is_lost())
        {
            let what = format!("{host:?} still holds {node} after its call");
            return Ok(broken("released", what)?);
        }
        outcome
    }

    /// Runs the job for one tick, and compares the result with the record.
    async fn run_at(
        &self,
        host: &Host,
        job: &Job,
        moment: SystemTime,
        work: impl AsyncFn(JobRun),
    ) -> Round {
        let clocks_corrected = async {
            while moment < host.now() + LONGEST {
                sleep(INTERVAL).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = maybe_cancel(host, "run_at", job.run_at(moment, |run| work(run))) => result,
            () = clocks_corrected => None,
        };
        let Some(output) = result.transpose()? else {
            return Ok(());
        };
        let recorded = self.recorded.borrow();
        let is_true = match output {
            Some(()) => recorded.contains(&Some(moment)),
            None => recorded.iter().any(|last| *last >= Some(moment)),
        };
        if is_true {
            return Ok(());
        }
        let what = format!("{host:?} got {output:?} for {moment:?}, which is not recorded");
        Ok(broken("recorded", what)?)
    }

    /// Runs the job until a planned stop, which starts no run and interrupts none that has its lock.
    async fn stop(&self, host: &Host, job: &Job, work: impl AsyncFn(JobRun)) -> Round {
        let (is_stopped, late_runs) = (Cell::new(false), Cell::new(0));
        let working = RefCell::new(None);
        let watched = async |run: JobRun| {
            late_runs.update(|count| count + u32::from(is_stopped.get()));
            working.replace(Some(run.watch_state()));
            work(run).await;
            working.take();
        };
        let stop = async {
            host.work(3_000).await;
            is_stopped.set(true);
        };
        let runs = job.every(schedule(), watched).until(stop);
        host.waits_in("until", runs).await?;
        if let Some(state) = working.take()
            && *state.borrow() == HoldState::Lost(LostReason::Released)
        {
            return Ok(broken("stop", format!("{host:?} has interrupted its run"))?);
        }
        // The stop may arrive while the start of a run is being recorded. That run must take place.
        if late_runs.get() > u32::from(!self.at_least_once) {
            let what = format!("{host:?} has started a run after its stop");
            return Ok(broken("stop", what)?);
        }
        Ok(())
    }

    /// Checks that `last_run` returns a value that the record had during the call.
    async fn check_last_run(&self, host: &Host, job: &Job) -> Round {
        let current = self.recorded.borrow().len() - 1;
        let last = host.waits_in("last_run", job.last_run()).await?;
        if self.recorded.borrow()[current..].contains(&last) {
            return Ok(());
        }
        Ok(broken(
            "stale",
            format!("{host:?} read the last run as {last:?}"),
        )?)
    }

    /// Runs the job for several ticks without faults, so none may be skipped.
    async fn stay(&self, host: &Host, job: &Job) -> Round {
        let (tell, mut worked) = mpsc::unbounded_channel();
        let work = async |run: JobRun| {
            let moment = run.moment();
            drop(tell.send((moment, self.work(host, run).await)));
        };
        // With latency, the round trips of one run can outlast the interval.
        let has_latency = lock(&host.world.ensemble).profile.latency.client > 0;
        let runs = async {
            for number in 0..RUNS {
                let Some((moment, checked)) = worked.recv().await else {
                    return Ok(());
                };
                checked?;
                // Ticks before the first may have passed while no process was running.
                if number > 0 && !has_latency && self.was_left_out(moment - INTERVAL) {
                    let what = format!("{host:?}: nobody has run the job right before {moment:?}");
                    return broken("skipped", what);
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            checked = runs => Ok(checked?),
            error = job.every(schedule(), work) => Err(error.into()),
        }
    }

    async fn work(&self, host: &Host, run: JobRun) -> Checked {
        let token = run.fencing_token().get();
        self.working.granted(host, run.node(), token, true)?;
        self.begin(host, run.moment())?;
        host.work(500).await;
        self.done.borrow_mut().insert(run.moment());
        self.working.released(run.node());
        Ok(())
    }

    /// Returns whether a tick was skipped although no process was late. Of the ticks that pass
    /// during a run, only the last counts.
    fn was_left_out(&self, moment: SystemTime) -> bool {
        let begun = self.begun.borrow();
        let mut before = begun.range(..moment);
        let was_late = before.next_back().is_some_and(|(_, at)| *at > moment);
        !begun.contains_key(&moment) && !was_late
    }

    fn begin(&self, host: &Host, moment: SystemTime) -> Checked {
        let (mut begun, now) = (self.begun.borrow_mut(), host.now());
        let is_new = begun.insert(moment, now).is_none();
        // A fast clock has recorded a future tick as the last run, which implies nothing about
        // other ticks.
        let was_ahead = begun.keys().next_back().is_some_and(|last| *last > now);
        // Such a record also counts if its work never began, or the clocks are ahead again.
        let was_replaced = self
            .recorded
            .borrow()
            .windows(2)
            .any(|pair| pair[0] > pair[1].map(|next| next + Duration::from_secs(1_800)));
        if is_new || was_ahead || was_replaced || self.at_least_once {
            return Ok(());
        }
        let what = format!("{host:?}: the work of {moment:?} had begun already");
        broken("once", what)
    }
}
