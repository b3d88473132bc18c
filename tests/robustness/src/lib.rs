//! The robustness suite: random plans of overlapping faults, run against the server binary.
//!
//! A [`Plan`] is drawn from a seed. It has two or three overlapping faults and a recovery that may
//! bring members back in an unfavourable order. Each plan runs in network, mount and PID
//! namespaces of its own, while one client per member writes continuously. A plan passes if
//!
//! 1. every acknowledged write survives,
//! 2. two leaders never both acknowledge writes,
//! 3. all voters end with equal trees,
//! 4. service resumes within 10 s of healing, and
//! 5. no server panics or exits unexpectedly.
//!
//! [`Plan::exclusion`] states which plans are never run, because no implementation could pass them.
//!
//! An [`OperatorPlan`] combines faults with the commands and mistakes of an operator.
//!
//! A seed determines the plan but not the scheduling of the processes, so a failure may need
//! several replays to recur.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "test support: a failed step should panic and report its location"
)]

mod check;
mod clients;
mod draw;
mod ensemble;
mod generate;
mod inject;
mod operator;
mod plan;
mod run;
mod sandbox;
mod scenario;

pub use operator::OperatorPlan;
pub use plan::{Exclusion, Plan};
pub use sandbox::{Outcome, Sandbox, run_inside};
pub use scenario::Scenario;
