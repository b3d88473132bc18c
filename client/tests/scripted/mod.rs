//! The client against a scripted server: the test controls every connection loss, delay and
//! ordering. Except in `tcp`, connections are in memory and time is virtual.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a helper fails the test that called it"
)]

mod abandoned;
mod closing;
mod connecting;
mod credentials;
mod expectations;
mod expiry_fence;
mod failover;
mod framing;
mod heartbeats;
mod linearizable;
mod listings;
mod lost_replies;
mod network;
mod only_address;
mod read_only;
mod renewal;
mod requests;
mod sasl;
mod server;
mod tcp;
mod warnings;
mod watch_checks;
mod watch_replay;
mod watches;
