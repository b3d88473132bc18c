//! Runs the example that the variable `EXAMPLE` names by its heading. All share one binary, which
//! compiles much faster than one for each.
#![allow(clippy::print_stdout, reason = "the examples print their progress")]

use std::process::{ExitCode, Termination};

macro_rules! programs {
    ($($page:literal: $($(#[$condition:meta])? $heading:ident),+;)+) => {
        $($($(#[$condition])? mod $heading {
            include!(concat!(env!("OUT_DIR"), "/", $page, "/", stringify!($heading), ".rs"));

            pub(crate) fn start() -> impl std::process::Termination {
                main()
            }
        })+)+

        fn main() -> ExitCode {
            match std::env::var("EXAMPLE").as_deref() {
                $($($(#[$condition])? Ok(stringify!($heading)) => $heading::start().report(),)+)+
                other => panic!("EXAMPLE names no example: {other:?}"),
            }
        }
    };
}

programs! {
    "choosing": synchronous_programs;
    "client": quorate_client, rolling_restarts;
    "embedding": embedding_the_ensemble;
    "fencing": #[cfg(feature = "long")] a_program_that_fences_its_transactions;
    "quick_start": write_a_program;
    "readme": your_first_lock;
    "recipes": quorate_recipes;
    "security": connect_from_rust;
    "service": writing_a_service, graceful_shutdown, keeping_the_data_private;
    "sessions": paused_process_or_blocked_runtime, session_expiry;
    "tasks": running_the_examples, lock, running_a_migration_once, blocking_work, read_write_lock,
        barrier, double_barrier, repeating_steps, election, group, config, semaphore, queue,
        scheduled_job, cache, service_discovery, multi_lock, reentrant_lock, simple_lock,
        lease, partitioner, persistent_node, counter, exactly_once_transaction;
    "web_service": a_web_service;
    "workers": masters_and_workers;
}
