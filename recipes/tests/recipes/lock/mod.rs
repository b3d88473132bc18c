//! The exclusive lock.

mod attempts;
mod cleanups;
mod exclusion;
mod handover;
mod holding;
mod parents;
mod parking;
mod queueing;
