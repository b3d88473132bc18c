//! The event loop of one run: injects the planned faults and checks the invariants.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorate_client::simulation::pretend_suspension;
use quorate_proto::TxnEntry;
use quorate_proto::jute::Decode as _;
use quorate_server::tree::Tree;
use tokio::time::{Instant, sleep_until};

use crate::ensemble::interceptor::Interceptor;
use crate::ensemble::{Ensemble, Event, Millis, Outside};
use crate::executor::{Executor, ProcessId, lock};
use crate::faults::{Fault, FaultKind, Plan, Rejection};
use crate::trace::Trace;
use crate::violation::{Checked, Violation, catch};
use crate::waits::describe_hang;
use crate::world::{Host, SimWorld, broken};

/// How long processes keep working after the faults end.
const QUIET: Millis = 2_000;
/// How long processes then have to finish by default.
pub(crate) const FINISH_TIMEOUT: Millis = 120_000;
/// How long background tasks may continue after all processes have finished.
const LINGER: Millis = 1_000;
/// More steps than this without time advancing count as a livelock.
const MAX_STEPS: usize = 100_000;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    /// The number of committed transactions.
    pub transactions: usize,
    /// The last lines of the trace, if tracing was on.
    pub trace: Vec<String>,
    /// A hash of the whole trace.
    pub hash: u64,
}

/// The processes of a run, and its invariants.
pub trait Scenario {
    /// Returns the number of processes.
    fn slots(&self) -> usize {
        4
    }

    /// Draws the plan of a scenario that has its own.
    fn plan(&self, _: &mut fastrand::Rng) -> Option<Plan> {
        None
    }

    /// Returns whether the invariants hold even if operators delete ephemeral znodes.
    fn bears_operators(&self) -> bool {
        true
    }

    /// Returns whether clients encounter read-only servers.
    fn meets_readers(&self) -> bool {
        false
    }

    /// Returns the faults of [`FaultKind::MORE`] to inject in addition.
    fn bears(&self) -> &[FaultKind] {
        &[]
    }

    /// Returns the only faults to inject, if they are restricted.
    fn bears_only(&self) -> Option<&[FaultKind]> {
        None
    }

    /// Returns the operations that servers may reject during the faults.
    fn rejections(&self) -> &[Rejection] {
        &[]
    }

    /// Returns the bandwidth of a connection in bytes per millisecond, if it is limited.
    fn speed(&self) -> Option<usize> {
        None
    }

    /// Returns the maximum clock skew of processes, in milliseconds.
    fn clock_error(&self) -> i64 {
        0
    }

    /// Returns how long processes have to finish after the faults. They get at least five session
    /// timeouts.
    fn finish_timeout(&self) -> Millis {
        FINISH_TIMEOUT
    }

    /// Returns the main future of a process.
    fn main(self: Rc<Self>, host: Host) -> LocalBoxFuture<'static, Checked>;

    /// Checks a committed transaction.
    fn committed(&self, _: &TxnEntry<'_>) -> Checked {
        Ok(())
    }

    /// Checks the state when no task can run and time is about to advance. `is_paused` reports
    /// whether a process is paused.
    fn settled(&self, _is_paused: &dyn Fn(ProcessId) -> bool) -> Checked {
        Ok(())
    }

    /// Returns a condition that must still be met before processes may finish, if any.
    fn awaited(&self, _: &Tree) -> Option<String> {
        None
    }

    /// Returns whether the run continues until all sessions have ended.
    fn outlives_sessions(&self) -> bool {
        false
    }

    /// Checks the state after all processes have finished.
    fn finished(&self, _: &SimWorld) -> Checked {
        Ok(())
    }
}

/// Executes a plan, drawing all remaining random choices from `rng`.
pub fn run_plan(
    plan: Plan,
    mut rng: fastrand::Rng,
    scenario: Rc<dyn Scenario>,
    interceptor: Box<dyn Interceptor>,
    traced: bool,
) -> Outcome {
    let mut ensemble = Ensemble::new(
        plan.servers,
        rng.fork(),
        plan.profile.clone(),
        Trace::new(traced),
    );
    ensemble.interceptor = interceptor;
    ensemble.note(|| format!("{plan:?}"));
    ensemble.elect();
    let world = Arc::new(SimWorld::new(ensemble, &plan, rng.fork()));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("failed to build the runtime");
    let checked = catch(|| {
        runtime.block_on(tokio::task::unconstrained(async {
            let mut run = Run::new(Arc::clone(&world), scenario, plan, rng);
            let checked = run.play().await;
            lock(&world.ensemble).trace.end();
            checked
        }))
    });
    let mut ensemble = lock(&world.ensemble);
    let trace = std::mem::take(&mut ensemble.trace);
    Outcome {
        violation: checked.err(),
        transactions: ensemble.transactions(),
        hash: trace.hash(),
        trace: trace.into_lines(),
    }
}

/// A run in progress.
struct Run {
    world: Arc<SimWorld>,
    scenario: Rc<dyn Scenario>,
    executor: Executor,
    plan: Plan,
    rng: fastrand::Rng,
    began: Instant,
    /// The current process in each slot.
    slots: Vec<ProcessId>,
    healed: bool,
    /// The current time, and the number of steps taken at that time.
    moment: (Millis, usize),
    /// The total time for which the processes' machines were suspended.
    suspended: Millis,
    /// The start of the current suspension.
    asleep: Option<Millis>,
    /// The time by which all processes have noticed the last suspension.
    awake: Millis,
    /// When processes were allowed to finish.
    over: Option<Millis>,
    /// When the last process finished.
    through: Option<Millis>,
}

impl Run {
    fn new(
        world: Arc<SimWorld>,
        scenario: Rc<dyn Scenario>,
        plan: Plan,
        rng: fastrand::Rng,
    ) -> Self {
        let executor = Executor::new(Arc::clone(&world.inbox));
        let first = |slot| ProcessId { slot, life: 0 };
        let mut run = Run {
            slots: (0..scenario.slots()).map(first).collect(),
            world,
            scenario,
            executor,
            plan,
            rng,
            began: Instant::now(),
            healed: false,
            moment: (0, 0),
            suspended: 0,
            asleep: None,
            awake: 0,
            over: None,
            through: None,
        };
        for process in run.slots.clone() {
            run.start(process);
        }
        let mut ensemble = lock(&run.world.ensemble);
        for (fault, (begins, ..)) in run.plan.faults.iter().enumerate() {
            ensemble.after(*begins, Event::Outside(Outside::Fault(fault)));
        }
        ensemble.after(run.plan.trouble, Event::Outside(Outside::Heal));
        drop(ensemble);
        run
    }

    fn start(&mut self, process: ProcessId) {
        self.slots[process.slot] = process;
        let world = Arc::clone(&self.world);
        let host = Host {
            world: Arc::clone(&world),
            process,
        };
        let main = Rc::clone(&self.scenario).main(host);
        let run = async move {
            let checked = main.await;
            let mut ensemble = lock(&world.ensemble);
            ensemble.note(|| format!("{process} has finished"));
            ensemble.through.insert(process);
            drop(ensemble);
            world.check(checked);
        };
        self.executor.start(process, Box::pin(run));
    }

    /// Runs to the end.
    async fn play(&mut self) -> Checked {
        let mut timer = pin!(sleep_until(self.began));
        std::future::poll_fn(|cx| {
            self.world.inbox.wakes(cx.waker());
            loop {
                match self.run_due() {
                    // During a suspension, only the servers' clocks advance.
                    Ok(Some(next)) if self.asleep.is_some() => {
                        self.suspended += next - self.moment.0;
                    }
                    Ok(Some(next)) => {
                        let awake = Duration::from_millis(next - self.suspended);
                        timer.as_mut().reset(self.began + awake);
                        if timer.as_mut().poll(cx).is_pending() {
                            return Poll::Pending;
                        }
                    }
                    Ok(None) => return Poll::Ready(self.scenario.finished(&self.world)),
                    Err(violation) => return Poll::Ready(Err(violation)),
                }
            }
        })
        .await
    }

    /// Runs everything that is due now. Returns the time of the next event, or `None` at the end of
    /// the run.
    fn run_due(&mut self) -> Checked<Option<Millis>> {
        let awake = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(Millis::MAX);
        let now = awake + self.suspended;
        lock(&self.world.ensemble).set_time(now);
        if self.moment.0 < now {
            self.moment = (now, 0);
        }
        loop {
            self.moment.1 += 1;
            if self.moment.1 > MAX_STEPS {
                let what = "livelock: a process keeps running without letting time pass";
                return broken("progress", what);
            }
            // Choose at random whether events or tasks go first.
            let tasks_first = self.rng.bool();
            let moved = (tasks_first && self.executor.step(&mut self.rng))
                || self.process_event()
                || self.executor.step(&mut self.rng);
            let violation = lock(&self.world.violation).take();
            if let Some(violation) = violation {
                return Err(violation);
            }
            if !moved {
                break;
            }
            self.end_failed();
        }
        let executor = &self.executor;
        let just_resumed = now < self.awake;
        self.scenario
            .settled(&|process| just_resumed || executor.is_paused(process))?;
        self.next_wakeup(now)
    }

    /// Kills the processes that have failed, and schedules their restart.
    fn end_failed(&mut self) {
        let failed = std::mem::take(&mut *lock(&self.world.failed));
        for process in failed {
            let pause = self.rng.u64(100..1_000);
            let next = Event::Outside(Outside::Restart(process.slot));
            lock(&self.world.ensemble).after(pause, next);
            self.kill(process);
        }
    }

    fn kill(&mut self, process: ProcessId) {
        lock(&self.world.ensemble).silence(process);
        self.executor.kill(process);
    }

    /// Returns the time of the next event, or `None` if all processes have finished.
    fn next_wakeup(&mut self, now: Millis) -> Checked<Option<Millis>> {
        let quiet = self.plan.trouble + QUIET;
        let next = lock(&self.world.ensemble).next().unwrap_or(now + 1);
        if now < quiet {
            return Ok(Some(next.min(quiet)));
        }
        let timeout = self.scenario.finish_timeout().max(5 * self.plan.session);
        let Some(over) = self.over_since(now, quiet + timeout)? else {
            return Ok(Some(next.min(now + self.plan.profile.poll())));
        };
        match self.unfinished().as_slice() {
            [] if self.nothing_is_left(now) => Ok(None),
            unfinished @ [_, ..] if now > over + timeout => {
                let seconds = timeout / 1_000;
                let hang = describe_hang(&self.world, unfinished);
                let what =
                    format!("no progress: the faults ended over {seconds} seconds ago, but {hang}");
                broken("progress", what)
            }
            _ => Ok(Some(next.min(now + self.plan.profile.poll()))),
        }
    }

    /// Returns when processes were allowed to finish. The awaited conditions must be met by
    /// `limit`.
    fn over_since(&mut self, now: Millis, limit: Millis) -> Checked<Option<Millis>> {
        if self.over.is_none() {
            let awaited = self.scenario.awaited(&lock(&self.world.ensemble).truth);
            match awaited {
                Some(awaited) if now > limit => return broken("eventually", awaited),
                Some(_) => {}
                None => {
                    self.over = Some(now);
                    self.world.over.store(true, Relaxed);
                }
            }
        }
        Ok(self.over)
    }

    /// Returns the processes that have not finished.
    fn unfinished(&self) -> Vec<ProcessId> {
        let through = &lock(&self.world.ensemble).through;
        let slots = self.slots.iter().copied();
        slots.filter(|process| !through.contains(process)).collect()
    }

    /// Returns whether the run can end, once all processes have finished.
    fn nothing_is_left(&mut self, now: Millis) -> bool {
        if !self.scenario.outlives_sessions() {
            return true;
        }
        if now > *self.through.get_or_insert(now) + LINGER {
            for process in self.slots.clone() {
                self.kill(process);
            }
        }
        lock(&self.world.ensemble).truth.sessions().len() == 0
    }

    /// Processes the next event that is due.
    fn process_event(&mut self) -> bool {
        let (happened, fresh) = {
            let mut ensemble = lock(&self.world.ensemble);
            let happened = ensemble.step();
            (happened, std::mem::take(&mut ensemble.fresh))
        };
        for bytes in fresh {
            if let Ok(entry) = TxnEntry::from_slice(&bytes) {
                self.world.check(self.scenario.committed(&entry));
            }
        }
        match happened {
            None => return false,
            Some(Some(Outside::Fault(fault))) => self.start_fault(fault),
            Some(Some(Outside::FaultEnds(fault))) => self.end_fault(fault),
            Some(Some(Outside::Restart(slot))) => self.restart(slot),
            Some(Some(Outside::Heal)) => self.heal(),
            Some(None) => {}
        }
        true
    }

    fn start_fault(&mut self, at: usize) {
        let (_, lasts, fault) = self.plan.faults[at].clone();
        let mut ensemble = lock(&self.world.ensemble);
        ensemble.note(|| fault.during(lasts));
        let able = match fault {
            Fault::Crash(server) | Fault::Isolate(server, _) | Fault::Refuse(server) => {
                ensemble.spare(server)
            }
            _ => true,
        };
        if !able {
            return;
        }
        ensemble.after(lasts, Event::Outside(Outside::FaultEnds(at)));
        match fault {
            Fault::Pause(slot) => self.executor.pause(self.slots[slot], true),
            Fault::Kill(slot) => {
                drop(ensemble);
                self.kill(self.slots[slot]);
            }
            Fault::Block(slot, server, up, down) => {
                ensemble.block(self.slots[slot], server, up, down);
            }
            Fault::Expire(slot) => {
                for server in 0..self.plan.servers {
                    ensemble.block(self.slots[slot], server, lasts, lasts);
                }
            }
            Fault::Cut(slot) => ensemble.cut(self.slots[slot]),
            Fault::Evict(slot) if self.scenario.bears_operators() => {
                self.executor.pause(self.slots[slot], true);
                ensemble.evict(self.slots[slot]);
            }
            Fault::Evict(_) => {}
            Fault::EndSession(slot) => ensemble.expire_session(self.slots[slot]),
            Fault::Depose => ensemble.depose(),
            Fault::Crash(server) => ensemble.crash(server),
            Fault::Isolate(server, lingers) => ensemble.isolate(server, lingers),
            Fault::Refuse(server) => ensemble.refuse(server, true),
            Fault::Suspend => {
                self.asleep.get_or_insert(self.moment.0);
                self.executor.suspend(true);
            }
            Fault::Outage => ensemble.start_outage(),
            Fault::Neglect(slot) => {
                lock(&self.world.neglected).push(self.slots[slot]);
                self.executor.neglect(self.slots[slot], true);
            }
            Fault::Congest(slot, speed) => ensemble.congest(self.slots[slot], Some(speed)),
            Fault::Forbid => ensemble.forbid(at),
            Fault::Litter => ensemble.litter(at),
            Fault::Reject(rejection) => ensemble.reject(at, rejection),
            Fault::Deny(server) => ensemble.deny(server, true),
            Fault::Advance(ahead) => ensemble.advance_clocks(ahead),
            Fault::Stall(component) => ensemble.start_stall(component),
        }
    }

    fn end_fault(&mut self, at: usize) {
        match self.plan.faults[at].2 {
            Fault::Pause(slot) | Fault::Evict(slot) => {
                self.executor.pause(self.slots[slot], false);
            }
            // After healing, every process has already been restarted.
            Fault::Kill(slot) if !self.healed => self.restart(slot),
            Fault::Crash(server) | Fault::Isolate(server, _) | Fault::Refuse(server) => {
                lock(&self.world.ensemble).repair(server);
            }
            Fault::Suspend => self.wake(),
            Fault::Outage => lock(&self.world.ensemble).end_outage(),
            Fault::Neglect(slot) => self.executor.neglect(self.slots[slot], false),
            Fault::Congest(slot, _) => {
                lock(&self.world.ensemble).congest(self.slots[slot], None);
            }
            Fault::Forbid | Fault::Litter | Fault::Reject(_) => {
                lock(&self.world.ensemble).revert(Some(at));
            }
            Fault::Deny(server) => lock(&self.world.ensemble).deny(server, false),
            Fault::Advance(_) => lock(&self.world.ensemble).advance_clocks(0),
            Fault::Stall(_) => lock(&self.world.ensemble).end_stall(),
            _ => {}
        }
    }

    /// Ends the current suspension, if any, and lets the clients detect its duration.
    fn wake(&mut self) {
        if let Some(since) = self.asleep.take() {
            pretend_suspension(Duration::from_millis(self.moment.0 - since));
            self.executor.suspend(false);
            // Holders recheck their deadline every tenth of the session timeout.
            self.awake = self.moment.0 + self.plan.session / 10 + 10;
        }
    }

    /// Restarts the process in a slot if it is dead.
    fn restart(&mut self, slot: usize) {
        let ProcessId { slot, life } = self.slots[slot];
        if self.executor.is_dead(self.slots[slot]) {
            self.start(ProcessId {
                slot,
                life: life + 1,
            });
        }
    }

    fn heal(&mut self) {
        lock(&self.world.ensemble).heal();
        self.wake();
        for slot in 0..self.slots.len() {
            self.executor.neglect(self.slots[slot], false);
            self.executor.pause(self.slots[slot], false);
            self.restart(slot);
        }
        self.healed = true;
    }
}
