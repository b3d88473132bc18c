//! Tests on virtual time, and a few seeds of each simulator. `.ci/run` runs many more seeds
//! in an optimized build.

mod contracts;
mod election;
mod ensemble;
mod recipes;
mod transcripts;
mod workers;
