//! Programs written for earlier releases, using only the documentation of that release. They must
//! still compile and behave the same. A change that requires editing one is a breaking change, and
//! must be listed in `docs/manual/upgrading.md`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking, in its helpers as well"
)]
#![allow(deprecated, reason = "these programs predate the deprecations")]

mod data_0_2;
#[expect(unused_must_use, reason = "the program predates that warning")]
mod data_0_3;
mod data_0_4;
mod data_0_5;
mod data_0_6;
mod data_0_7;
mod data_0_8;
mod data_0_9;
mod fixture;
mod hosts;
#[expect(unused_must_use, reason = "the program predates that warning")]
mod program_0_1_first;
#[expect(unused_must_use, reason = "the program predates that warning")]
mod program_0_1_second;
mod program_0_2;
mod program_0_3;
mod program_0_4;
mod program_0_5;
mod program_0_6;
mod program_0_7;
mod program_0_8;

use quorate_server::Ensemble;

/// A server for a program, and where it is.
async fn server() -> (Ensemble, String) {
    let ensemble = Ensemble::start(1).await.unwrap();
    let servers = ensemble.connect_string();
    (ensemble, servers)
}
