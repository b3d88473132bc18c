//! Differential test: our server and Apache ZooKeeper must give the same responses to the same
//! requests.
//!
//! The reference must be 3.9.6 or later. Earlier versions assign zxids to other requests, or do not
//! check ACLs in setWatches.
//!
//! - `QUORATE_DIFFERENTIAL_OPS`: the number of requests (default 20,000).
//! - `QUORATE_DIFFERENTIAL_SEED`: run only the program with this seed.
//! - `QUORATE_APACHE_CLASSPATH`: another version of the reference.
//! - `QUORATE_DIFFERENTIAL_SUBJECT`: the class path of an Apache ZooKeeper server to compare with
//!   the reference, instead of ours.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::env;
use std::io::{self, Write as _};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use quorate_system_tests::differential::rules::Version;
use quorate_system_tests::differential::run::{Kind, Report, run_seed, version};
use quorate_testkit::apache::Apache;
use quorate_testkit::env_number;
use quorate_testkit::ours::Quorate;
use quorate_testkit::skip;

/// The first version that assigns zxids and checks ACLs as our server does.
const OLDEST_REFERENCE: Version = Version(3, 9, 6);

/// Requests per program: enough to build up state, and few enough to restart from an empty tree
/// often.
const PROGRAM: usize = 10_000;

fn subject() -> Kind {
    match env::var("QUORATE_DIFFERENTIAL_SUBJECT") {
        Ok(classpath) => Kind::Apache(Apache::new(classpath)),
        Err(_) => Kind::Quorate(Quorate::from_env()),
    }
}

#[test]
fn replies_and_events_match_apache_zookeeper() {
    let pair = [Kind::Apache(Apache::from_env()), subject()];
    let reference = version(&pair[0]);
    if reference < OLDEST_REFERENCE {
        let reason = format!(
            "the reference is version {reference}; set QUORATE_APACHE_CLASSPATH=DIR/* to the jars of \
             {OLDEST_REFERENCE} or later"
        );
        return skip("zookeeper", reason);
    }
    let only = env_number("QUORATE_DIFFERENTIAL_SEED");
    let requests: u64 = env_number("QUORATE_DIFFERENTIAL_OPS").unwrap_or(20_000);
    let programs = only.map_or(requests.div_ceil(PROGRAM as u64), |_| 1);
    let first = only.unwrap_or(1);
    let next = AtomicU64::new(first);
    let total = Mutex::new(Report::default());
    let failures = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + programs || !failures.lock().unwrap().is_empty() {
                        return;
                    }
                    match run_seed(&pair, seed, PROGRAM, reference) {
                        Ok(report) => total.lock().unwrap().add(report),
                        Err(failure) => failures.lock().unwrap().push(failure),
                    }
                }
            });
        }
    });
    // Bypass output capture, because the coverage is part of the result.
    writeln!(io::stderr(), "{}", total.lock().unwrap()).unwrap();
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
