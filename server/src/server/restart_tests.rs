//! Servers that start on the directory of one that has not finished writing.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use quorate_proto::{ErrorCode, OpCode};
use quorate_testkit::raw::{RawClient, znode};
use quorate_testkit::{scaled, until};
use tokio::time::timeout;

use super::Server;
use crate::config::Config;
use crate::error::ServerError;
use crate::runtime::quorum::Faults;
use crate::storage::disk_faults::DiskFaults;
use crate::storage::{DataLock, StorageError, StorageOptions};
use crate::{Ensemble, ServerId};

/// Longer than a start retries a lock that is held.
const STALL: Duration = Duration::from_millis(600);

fn config(dir: &Path) -> Config {
    let mut config = Config::temporary().unwrap();
    config.data_dir = dir.to_owned();
    config.snap_count = 10;
    config
}

async fn start(dir: &Path, disk: &DiskFaults) -> Server {
    let started = Server::start_with(config(dir), None, Faults::default(), disk.clone());
    started.await.unwrap()
}

fn connect(server: &Server) -> RawClient {
    RawClient::connect(server.client_addr().unwrap(), 30_000)
}

/// Leaves the server's log thread in an fsync that hangs.
async fn stall(server: &Server, disk: &DiskFaults) {
    let mut client = connect(server);
    disk.hang(true);
    client.post(1, OpCode::Create, &znode("/stalled", b"", 0));
    until("the fsync", async || disk.is_blocking()).await;
}

/// Checks that `dir` stays locked while the disk hangs, and that a start waits for it.
async fn assert_start_waits(dir: &Path, disk: &DiskFaults) {
    let mut next = pin!(Server::start(config(dir)));
    timeout(STALL, &mut next).await.unwrap_err();
    DataLock::check(&StorageOptions::new(dir)).unwrap_err();
    disk.hang(false);
    next.await.unwrap().shutdown().await.unwrap();
    DataLock::check(&StorageOptions::new(dir)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn immediate_restarts_after_a_drop_lose_no_write() {
    for delay in [0, 10, 50] {
        let dir = tempfile::tempdir().unwrap();
        let disk = DiskFaults::default();
        disk.delay(Duration::from_millis(delay));
        let rounds = scaled(3, 100);
        for round in 0..rounds {
            let server = start(dir.path(), &disk).await;
            let mut client = connect(&server);
            assert_eq!(client.create(&format!("/{round}"), b"", 0), ErrorCode::OK);
            for xid in 1..=5 {
                let path = format!("/{round}/{xid}");
                client.post(xid, OpCode::Create, &znode(&path, b"", 0));
                // The writes arrive during an fsync, so that some are queued at the drop.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            drop(server);
        }
        let server = start(dir.path(), &disk).await;
        let mut client = connect(&server);
        for round in 0..rounds {
            assert!(client.exists(&format!("/{round}")), "{round}, {delay} ms");
        }
        server.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_waits_for_a_dropped_server_under_another_path() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), DiskFaults::default());
    let server = start(&dir.path().join("data"), &disk).await;
    stall(&server, &disk).await;
    drop(server);
    assert_start_waits(&dir.path().join("data/../data"), &disk).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_waits_for_a_cancelled_shutdown() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), DiskFaults::default());
    let server = start(dir.path(), &disk).await;
    stall(&server, &disk).await;
    let shutdown = timeout(Duration::from_millis(1), server.shutdown());
    shutdown.await.unwrap_err();
    assert_start_waits(dir.path(), &disk).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_waits_for_a_start_that_is_cancelled_during_recovery() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), DiskFaults::default());
    disk.hang(true);
    tokio::select! {
        _ = start(dir.path(), &disk) => panic!("recovery needs an fsync"),
        () = until("the fsync", async || disk.is_blocking()) => {}
    }
    assert_start_waits(dir.path(), &disk).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_waits_for_a_server_that_is_dropped_after_a_fatal_error() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), DiskFaults::default());
    let server = start(dir.path(), &disk).await;
    stall(&server, &disk).await;
    server.service.stopped(Some(ServerError::Panicked));
    server.stopped().await.unwrap_err();
    drop(server);
    assert_start_waits(dir.path(), &disk).await;
}

#[test]
fn start_waits_for_a_server_whose_runtime_is_gone() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), DiskFaults::default());
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    runtime().block_on(async { stall(&start(dir.path(), &disk).await, &disk).await });
    runtime().block_on(assert_start_waits(dir.path(), &disk));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_restarts_after_a_cancelled_kill() {
    let id = ServerId(1);
    let mut ensemble = Ensemble::start(1).await.unwrap();
    let mut client = connect(ensemble.server(id).unwrap());
    let options = ensemble
        .server(id)
        .unwrap()
        .service
        .config
        .storage_options();
    let disk = ensemble.disk_faults(id);
    assert_eq!(client.create("/kept", b"", 0), ErrorCode::OK);
    stall(ensemble.server(id).unwrap(), &disk).await;
    timeout(STALL, ensemble.kill(id)).await.unwrap_err();
    DataLock::check(&options).unwrap_err();
    disk.hang(false);
    ensemble.restart(id).await.unwrap();
    ensemble.settled().await.unwrap();
    assert!(connect(ensemble.server(id).unwrap()).exists("/kept"));
}

#[tokio::test(start_paused = true)]
async fn start_waits_in_real_time_under_a_paused_clock() {
    let dir = tempfile::tempdir().unwrap();
    let (predecessor, _) = crate::storage::SharedLock::register(&StorageOptions::new(dir.path()));
    predecessor.hold(DataLock::acquire(&StorageOptions::new(dir.path())).unwrap());
    let writer = std::thread::spawn(move || {
        std::thread::sleep(STALL);
        drop(predecessor);
    });
    start(dir.path(), &DiskFaults::default()).await;
    writer.join().unwrap();
}

#[tokio::test]
async fn start_beside_a_running_server_fails_without_waiting_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(config(dir.path())).await.unwrap();
    let error = Server::start(config(dir.path())).await.unwrap_err();
    let is_in_use = matches!(error, ServerError::Storage(StorageError::InUse { .. }));
    assert!(is_in_use, "{error}");
    server.shutdown().await.unwrap();
}
