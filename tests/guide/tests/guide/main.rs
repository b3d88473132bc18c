//! The Rust examples of the Markdown pages work as printed. `build.rs` extracts them.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a helper fails the test that called it"
)]
#![allow(clippy::print_stdout, reason = "the examples print their progress")]

/// Defines a module with the example under a heading, and with items that may use its private ones.
macro_rules! example {
    ($page:literal, $heading:ident $(, $($item:item)+)?) => {
        #[allow(dead_code, reason = "`programs` runs the `main` functions")]
        mod $heading {
            include!(concat!(env!("OUT_DIR"), "/", $page, "/", stringify!($heading), ".rs"));
            $($($item)+)?
        }
    };
}

mod checkpoints;
mod fencing;
mod functions;
mod lab;
mod markdown;
mod observed_tokio;
mod postgresql;
mod private_tree;
mod programs;
mod rendezvous;
mod sessions;
mod simulations;
mod web_service;

/// These examples are tests.
mod tests {
    example!("own_recipe", a_recipe_that_returns_a_guard);
    example!("simulation", quorate_simulation);
    example!("testing", a_year_of_a_job);
    example!("testing", deterministic_simulation);
    example!("testing", embedded_servers);
}
