//! Deterministic simulation testing for distributed code, with simulated processes, network and
//! time.
//!
//! A test describes processes that use a [`Client`](quorate_client::Client) and its recipes, and
//! the invariants that must hold. It runs under many seeds. Each seed pauses and kills processes,
//! drops connections before a request takes effect or before its reply arrives, crashes servers and
//! expires sessions. Then all faults end, and the processes must finish successfully.
//!
//! The client, the recipes and the servers' request pipeline are the production code. Time is
//! simulated, so half a minute takes milliseconds.
//!
//! # A first test
//!
//! ```sh
//! # To use a checkout instead of crates.io, add --path CHECKOUT/recipes to the first command, and
//! # --path CHECKOUT/recipes/simulation to the second.
//! cargo add quorate-recipes
//! cargo add --dev quorate-simulation
//! cargo add tokio --features macros,rt-multi-thread
//! ```
//!
//! Add this to `Cargo.toml`:
//!
//! ```toml
//! # Without this, each seed takes a few tenths of a second. The first build takes longer with it.
//! [profile.dev.package."*"]
//! opt-level = 2
//! ```
//!
//! This test checks mutual exclusion under faults. Put it in a `#[test]` function:
//!
//! ```
//! # // A few seeds are enough for an example.
//! # mod quorate_simulation {
//! #     pub fn check(test: impl Fn(&mut ::quorate_simulation::Setup)) {
//! #         ::quorate_simulation::Simulation::new().seeds(10).check(test);
//! #     }
//! # }
//! use quorate_recipes::Lock;
//!
//! quorate_simulation::check(|sim| {
//!     let job = sim.place(1); // a critical section for one process
//!     sim.processes(2, async move |process| {
//!         let guard = Lock::new(&process.client(), "/job").acquire().await?;
//!         tokio::select! {
//!             biased;
//!             reason = guard.lost() => process.note(reason),
//!             () = job.during(process.work(3_000)) => guard.release().await?,
//!         }
//!         Ok(())
//!     });
//! });
//! ```
//!
//! Without `guard.lost()` the test fails, because a process keeps working after it has lost the
//! lock. It is worth removing the safeguard once from every test to see it fail. `QUORATE_SEEDS=10`
//! runs fewer seeds during development.
//!
//! ```text
//! seed 14 fails:
//!
//! 2 processes are in a critical section with room for 1:
//! process 0, for 371 ms
//! process 1, for 0 ms
//! (tests/job.rs:6:19)
//!
//! Of 5 faults, these are needed:
//!    3.214 process 0 and server 2 are partitioned, for 4120 ms
//!
//! End of the trace (time in seconds):
//! …
//! Replay this seed with a longer trace: QUORATE_SEED=14 cargo test one_at_a_time
//! ```
//!
//! The trace shows requests, replies and transactions. [`Process::note`] adds your own events, such
//! as the start and end of the work.
//!
//! # Invariants
//!
//! | To check that | Use |
//! |---|---|
//! | at most N processes are in a critical section | [`Setup::place`] |
//! | the znodes are valid after each transaction | [`Setup::always`] |
//! | the znodes converge once the faults are over | [`Setup::eventually`] |
//! | the znodes are valid after all processes have exited | [`Setup::finally`] |
//! | nothing panics, and every process finishes | always checked |
//! | anything else holds | `assert!` in a process |
//!
//! [`Simulation`] configures the number of seeds, the session timeout and the kinds of faults.
//!
//! # Additional faults
//!
//! Some faults are opt-in, because they are rare or beyond the scope of most tests: suspended
//! machines, long outages and operator errors. [`FaultKind::MORE`] lists them, and
//! [`Simulation::old_watches`] emulates older servers. This test checks that a membership survives
//! some of them:
//!
//! ```
//! use quorate_recipes::Group;
//! use quorate_simulation::{FaultKind, Simulation};
//!
//! let more = [FaultKind::Outage, FaultKind::Suspend, FaultKind::Forbid];
//! # let seeds = 10;
//! Simulation::new().and_faults(more).seeds(seeds).check(|sim| {
//!     sim.processes(1, async |process| {
//!         let group: Group<String> = Group::new(&process.client(), "/members");
//!         let membership = group.join("me", &"here".to_owned()).await?;
//!         while !process.is_over() {
//!             process.work(500).await;
//!         }
//!         Ok(membership.leave().await?)
//!     });
//!     sim.eventually(|tree| tree.exists("/members/me"));
//! });
//! ```
//!
//! # Determinism
//!
//! A failing seed can be replayed only if the run depends on nothing but the seed. `check` runs
//! some seeds twice, and fails if the two runs differ.
//!
//! | Instead of | Use |
//! |---|---|
//! | `std::time::Instant`, `SystemTime::now()`, `thread::sleep` | `tokio::time`, which is simulated |
//! | `tokio::select!` | `tokio::select!` with `biased;`, because it otherwise starts with a random branch |
//! | `FuturesUnordered`, `buffer_unordered` | `tokio::join!` or tasks, because Tokio wakes some futures in a random order |
//! | the iteration order of a `HashMap` or `HashSet` | a `BTreeMap`, or sorted keys |
//! | `rand::rng()`, `Uuid::new_v4()` | `fastrand`, which is seeded |
//! | `tokio::spawn` | [`Process::spawn`], so that tasks are paused and killed with their process |
//! | threads, `spawn_blocking` | tasks |
//! | `Client::connect` | [`Process::client`], or [`Process::builder`] for custom settings |
//! | other sockets | a test with real servers, such as `quorate_server::Ensemble` |
//! | a `static`, or a variable outside the closure passed to `check` | variables inside the closure, which are fresh for each run |
//!
//! Code under test should therefore take its client as an argument, and either return futures
//! instead of spawning them or take a spawn function.
#![allow(
    clippy::expect_used,
    reason = "test support: a failed step should fail the test at that location"
)]

// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[doc(hidden)]
pub mod ensemble;
#[doc(hidden)]
pub mod executor;
#[doc(hidden)]
pub mod faults;
mod kinds;
mod messages;
mod outbound;
mod place;
mod process;
mod run;
mod setup;
mod simulation;
mod trace;
mod tree;
mod violation;
mod waits;
#[doc(hidden)]
pub mod world;

// The dependency enables the feature with which the recipes run in a simulation.
use quorate_recipes as _;

pub use kinds::FaultKind;
pub use place::Place;
pub use process::Process;
pub use setup::{Error, Setup};
pub use simulation::{Simulation, check};
pub use tree::Tree;

#[doc(hidden)]
pub use outbound::Outbound;
#[doc(hidden)]
pub use run::{Outcome, Scenario, run_plan};
#[doc(hidden)]
pub use trace::Trace;
#[doc(hidden)]
pub use violation::{Checked, Violation, catch};
