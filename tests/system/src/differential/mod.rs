//! Differential testing: sends the same random programs to two servers and compares every response.
//!
//! A program is a list of [steps](program::Step) on a few connections. The
//! [generator](generate::Generator) derives it from a seed. The steps are recorded, so that a
//! failing program can be shrunk to the few requests that reproduce the difference. Each step
//! completes on both servers before the next starts. Writes from different connections therefore
//! never race, both servers see the same history, and even the zxids must agree.
//!
//! [`observe`] masks the values that may differ: times, session ids, passwords, and list orders
//! that the protocol leaves unspecified. [`rules`] lists the known, justified differences. Any
//! other difference is a failure.

pub mod generate;
pub mod observe;
pub mod program;
pub mod rules;
pub mod run;
pub mod tree;
