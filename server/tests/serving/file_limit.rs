//! Embedded ensembles under the default limits of open files on macOS and Linux.

use std::env;
use std::fs::File;
use std::process::Command;

use tokio::task::JoinSet;

/// Tells the child process how many ensembles to start.
const COUNT: &str = "QUORATE_TEST_ENSEMBLES";

#[test]
fn ensembles_run_in_parallel_under_a_limit_of_256_open_files() {
    if let Ok(count) = env::var(COUNT) {
        return run_in_parallel(count.parse().unwrap());
    }
    let name = "ensembles_run_in_parallel_under_a_limit_of_256_open_files";
    run_in_child(name, "-S -n 256", 8);
    run_in_child(name, "-n 256", 3);
}

#[test]
fn ensemble_raises_a_soft_limit_of_1024_open_files() {
    if let Ok(count) = env::var(COUNT) {
        // These stand for the ensembles of the tests on the other cores.
        let _files = [(); 1000].map(|()| File::open("/dev/null").unwrap());
        return run_in_parallel(count.parse().unwrap());
    }
    let name = "ensemble_raises_a_soft_limit_of_1024_open_files";
    run_in_child(name, "-S -n 1024", 1);
}

/// Runs a test of this module in another process, because the `limit` applies to a whole process.
fn run_in_child(test: &str, limit: &str, count: usize) {
    let script = format!("ulimit {limit} && exec \"$0\" --exact serving::file_limit::{test}");
    let output = Command::new("sh")
        .args(["-c", &script])
        .arg(env::current_exe().unwrap())
        .env(COUNT, count.to_string())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("ok. 1 passed"), "ulimit {limit}: {output:?}");
}

/// Starts the ensembles at once, and opens a session on each server while all of them run.
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn run_in_parallel(count: usize) {
    let starting: JoinSet<_> = (0..count).map(|_| super::tolerant().start()).collect();
    let ensembles = starting.join_all().await;
    let mut sessions = Vec::new();
    for ensemble in &ensembles {
        let ensemble = ensemble.as_ref().unwrap();
        ensemble.settled().await.unwrap();
        for id in ensemble.ids() {
            sessions.push(super::connect(ensemble.client_addr(id).unwrap()));
        }
    }
}
