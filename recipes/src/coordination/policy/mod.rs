//! The decisions of the master, which involve no I/O (spec: recipes, section 3.14).
//!
//! In each round, [`verdicts`] and [`blame`] judge the faults on the [`board`], [`workforce`] gives
//! each worker a [`standing`], and [`plan`] returns the next [steps](step).

pub(super) mod blame;
pub(super) mod board;
pub(super) mod plan;
mod standing;
pub(super) mod step;
pub(super) mod task_table;
pub(super) mod verdicts;
mod waits;
mod workforce;
