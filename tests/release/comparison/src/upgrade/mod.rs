//! Mixes the two builds: a rolling upgrade and a rollback, under programs of both.
//!
//! `tests/release/upgrade` makes the builds and starts this test. A broken guarantee panics.

mod applications;
mod ensemble;
mod guarantees;

use std::fmt;
use std::path::Path;

use self::applications::Applications;
use self::ensemble::Ensemble;
use crate::builds::Build;

/// One of the two builds.
#[derive(Clone, Copy)]
enum Side {
    Base,
    New,
}

const SIDES: [Side; 2] = [Side::Base, Side::New];

/// Both builds, in the order of [`SIDES`].
type Builds = [Build; 2];

/// Runs the test, and leaves the output of all processes in the directory `logs`.
pub(crate) fn run(builds: &Builds, logs: &Path) {
    let mut ensemble = Ensemble::start(builds, logs);
    let mut applications = Applications::start(builds, ensemble.connect_string(), logs);
    exercise(&ensemble, &mut applications);
    for side in [Side::New, Side::Base] {
        for id in ensemble.followers_then_leader() {
            println!("moving server {id} to the {side} build");
            ensemble.stop(id);
            // The server must then catch up with these writes in its other build.
            guarantees::await_progress(&mut applications);
            ensemble.start_as(id, side);
            exercise(&ensemble, &mut applications);
        }
    }
    guarantees::await_delivery(&mut applications);
    if builds.each_ref().map(|build| build.has_feature("splits")) == [false, true] {
        guarantees::check_that_split_waits_for_new_master(&mut applications);
    }
    let count = |role, kind| applications.events(role, &SIDES).subjects(kind).len();
    println!(
        "passed: {} writes, {} items and {} steps survived the upgrade and the rollback",
        count("writer", "created"),
        count("producer", "put"),
        count("barrier", "left"),
    );
}

/// Lets each build take over all resources from the other one, and checks the history so far.
fn exercise(ensemble: &Ensemble<'_>, applications: &mut Applications<'_>) {
    guarantees::await_sharing(applications);
    for (leaving, staying) in [(Side::Base, Side::New), (Side::New, Side::Base)] {
        applications.stop_contenders(leaving);
        guarantees::await_takeover(applications, leaving, staying);
        applications.start_contenders(leaving);
        guarantees::await_sharing(applications);
    }
    guarantees::await_progress(applications);
    guarantees::check_history(applications, ensemble.cluster());
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Base => "base",
            Side::New => "new",
        })
    }
}
