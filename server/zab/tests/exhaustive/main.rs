//! Exhaustive searches of three real [`zab::QuorumPeer`]s (docs/testing.md, "Exhaustive search").
//!
//! A search visits every state that its [`scenario`] can reach, and checks the [`properties`] at
//! each step. The tests are in [`broadcast`] and [`election`].
//!
//! ```text
//! search       visits each world once, breadth first
//! moves        what may happen next: deliveries, clients' requests and faults
//! world        three servers, the network, the remaining budget, and what clients have seen
//! catalog      stores each state of a server once, and runs each of its steps once
//! server       a peer with its disk; `driver` executes the peer's outputs
//! ```
//!
//! # The identity of a state
//!
//! Two states are the same if their 64-bit fingerprints are. A fingerprint covers every field of
//! the peers, because all their types derive `Hash`. The chance that two of 20 million states
//! collide, and that one of them is therefore skipped, is about 1 in 100,000.
//!
//! No field is left out, but the driver resets these, so that equivalent states become equal:
//!
//! | Field | Why that is safe |
//! |---|---|
//! | The clock, which is always 0 | A timeout is a move of the search, whatever its deadline is |
//! | The start of a role, and the end of a backoff | They only delay the next election, as the network can |
//! | The id of the next outgoing link | A peer has one such link, and gets no input for an earlier one |
//! | The election, if the search appoints the leaders | The peer then receives no vote, and its own are discarded |

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a failed assumption fails the test"
)]

mod broadcast;
mod catalog;
mod disk;
mod driver;
mod election;
mod moves;
mod network;
mod properties;
mod scenario;
mod search;
mod server;
mod table;
mod trace;
mod world;
