//! The parts from which to build your own recipe. The [guide](crate::guide#writing-your-own-recipe)
//! has two examples, and [`SimpleLock`](crate::SimpleLock) uses nothing else.
//!
//! | Hazard | Part |
//! |---|---|
//! | A connection is lost, a server lags, or a change falls between a read and its watch | [`Requests`] |
//! | The reply to the create or delete of a persistent znode is lost | [`Requests::create`], [`Requests::delete`] |
//! | The reply to the create of an ephemeral znode is lost, or its future is dropped | [`Ephemeral`] |
//! | The session expires while its owner keeps working | [`Ephemeral::into_guard`] |
//! | A call waits for a long time without a log line | [`WaitLog`] |
//! | A test must control the wall clock | [`now`] |

mod ephemeral;
mod persistent;
mod waiting;

pub use crate::internal::requests::Requests;
pub use crate::internal::runtime::env::{now, process_name};
pub use crate::internal::wait_log::WaitLog;
pub use ephemeral::{Ephemeral, EphemeralBuilder, record_grant};
