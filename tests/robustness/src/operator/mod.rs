//! Operator plans: the procedures of the manual, with random mistakes and overlapping faults.
//!
//! A plan has several rounds. Each draws its steps for the current voters, runs them, heals all
//! faults, boots every machine and checks the result. The files that a round leaves behind are the
//! start of the next. The README of this crate states the oracle and its limits.

mod execute;
mod generate;
mod holder;
mod hosts;
mod ledger;
mod plan;
mod rounds;
mod voters;

pub use plan::OperatorPlan;
pub(super) use rounds::run;
