//! Programs written for earlier releases, using only the documentation of that release. They must
//! still compile and behave the same. A change that requires editing one is a breaking change, and
//! must be listed in `docs/manual/upgrading.md`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking, in its helpers as well"
)]
#![allow(deprecated, reason = "these programs predate the deprecations")]

mod release_70cb0dc;
mod release_92a3b8a4;
mod release_a799ab18;
mod release_c2c809db;
mod release_d8a9a160;
mod release_f4f83f3;
mod stored_92a3b8a4;
mod stored_a799ab18;
mod stored_c2c809db;
mod stored_d8a9a160;

use quorate_server::Ensemble;

/// A server for a program, and where it is.
async fn server() -> (Ensemble, String) {
    let ensemble = Ensemble::start(1).await.unwrap();
    let servers = ensemble.connect_string();
    (ensemble, servers)
}
