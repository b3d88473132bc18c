//! An embeddable ZooKeeper-compatible server.
//!
//! A service that embeds its ensemble should start with `Replica` of the crate `quorate-recipes`. It
//! needs only a directory and the list of replicas, and includes a client.
//!
//! This crate gives access to every setting. [`Server`] is a running server, and [`config`] holds its
//! settings. [`Config::embedded`](config::Config::embedded) configures one member of an embedded
//! ensemble. For tests and demos, [`Ensemble`] runs one or more servers in the current process.
//!
//! The items that this documentation omits serve Quorate's own programs and tests, and can change in
//! any release.

// Compiles and runs the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[doc(hidden)]
pub mod admin;
mod blocking;
#[cfg(feature = "program")]
#[doc(hidden)]
pub mod cli;
mod clock;
pub mod config;
mod ensemble;
mod error;
mod log_relay;
#[doc(hidden)]
pub mod member;
#[doc(hidden)]
pub mod pipeline;
mod platform;
#[doc(hidden)]
pub mod replica;
mod runtime;
mod server;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod storage;
#[cfg(test)]
mod test_entries;
#[doc(hidden)]
pub mod tree;
#[doc(hidden)]
pub mod txn;
mod watches;

use quorate_proto::escape;

pub use ensemble::{Ensemble, EnsembleBuilder};
pub use error::ServerError;
#[doc(hidden)]
pub use runtime::listener::ipv4_fallback;
#[doc(hidden)]
pub use runtime::quorum::probe;
pub use runtime::tls::TlsError;
#[doc(hidden)]
pub use runtime::tls::{Certificate, ValidityProblem, own_certificate};
#[doc(hidden)]
pub use runtime::word_client::ask_with_tls;
#[doc(hidden)]
pub use server::replica::{ReplicaMember, ReplicaView};
pub use server::role::Role;
pub use server::{Builder, Server};
#[doc(inline)]
pub use storage::StorageError;
#[doc(hidden)]
pub use zab;
use zab::membership;
#[doc(inline)]
pub use zab::membership::ServerId;
