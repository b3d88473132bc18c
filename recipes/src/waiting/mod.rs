//! How a contender waits for a resource, until it gets a guard.
//!
//! | Stage | Files |
//! |---|---|
//! | Waiting | [`wait_queue`] creates a `waiter`, which reads its position from a `queue_view`. `parking` saves the requests of waiters that are behind others of their session |
//! | Giving up | `withdrawal` ends a wait at its timeout. `eviction` removes a waiter that is no longer polled |
//! | Observing | [`succession`] follows the holders of a queue |

mod eviction;
mod parking;
mod queue_view;
pub(crate) mod succession;
pub(crate) mod wait_queue;
mod waiter;
mod withdrawal;
