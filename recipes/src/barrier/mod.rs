//! Barriers.

mod closing;
mod double;
mod entering;
mod foreign;
mod leaving;
mod presence;
mod report;
mod round;
mod single;
mod znodes;

pub use double::{DoubleBarrier, Inside};
pub use report::Departures;
pub use single::Barrier;
