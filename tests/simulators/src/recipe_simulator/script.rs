//! Runs without planned faults, in which a single process follows a script.

use std::cell::Cell;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use quorate_recipes::Error;
use quorate_simulation::ensemble::Millis;
use quorate_simulation::ensemble::interceptor::Interceptor;
use quorate_simulation::executor::lock;
use quorate_simulation::faults::{FaultProfile, Plan};
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, Scenario, run_plan};

const SERVERS: usize = 3;

/// Runs `script` on three Quorate servers, with sessions of 30 s.
pub fn run_script<T: 'static>(
    seed: u64,
    interceptor: impl Interceptor + 'static,
    script: impl AsyncFn(&Host) -> Result<T, Error> + 'static,
) -> Checked<T> {
    fastrand::seed(seed);
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut plan = Plan::draw_with_session(&mut rng, 1, 30_000);
    plan.servers = SERVERS;
    plan.faults.clear();
    plan.trouble = 0;
    plan.profile = FaultProfile {
        report: 1_000,
        counts_syncs: true,
        repeats_replies: true,
        numbers_events: true,
        ..plan.profile.calm()
    };
    let process = Rc::new(Process {
        script,
        output: Cell::new(None),
    });
    let outcome = run_plan(plan, rng, process.clone(), Box::new(interceptor), false);
    match (outcome.violation, process.output.take()) {
        (Some(violation), _) => Err(violation),
        (None, Some(output)) => Ok(output),
        (None, None) => broken("progress", "the run ended before its script"),
    }
}

/// Changes the behaviour of the servers and the network.
pub fn configure(host: &Host, change: impl FnOnce(&mut FaultProfile)) {
    change(&mut lock(&host.world.ensemble).profile);
}

/// Holds back the traffic on all connections for a while, without closing them.
pub fn pause_connections(host: &Host, millis: Millis) {
    for server in 0..SERVERS {
        lock(&host.world.ensemble).block(host.process, server, millis, millis);
    }
}

struct Process<F, T> {
    script: F,
    output: Cell<Option<T>>,
}

impl<T: 'static, F: AsyncFn(&Host) -> Result<T, Error> + 'static> Scenario for Process<F, T> {
    fn slots(&self) -> usize {
        1
    }

    fn main(self: Rc<Self>, host: Host) -> LocalBoxFuture<'static, Checked> {
        Box::pin(async move {
            match (self.script)(&host).await {
                Ok(output) => self.output.set(Some(output)),
                Err(error) => return broken("error", error.to_string()),
            }
            Ok(())
        })
    }
}
