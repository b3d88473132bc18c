//! What an operator does: a rolling restart, a split and a merge, the end of a backoff, and the
//! repair of a region.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_examples::Failure;

use crate::processes::{Kind, Processes, RECOVERY, Status};
use crate::proof::now;
use crate::roles::{corruption_marker, keys_of};

/// Drains and restarts each region server, and waits for its regions to return.
pub(crate) async fn rolling_restart(processes: &mut Processes) -> Result<(), Failure> {
    let cluster = processes.cluster.clone();
    let before = processes.monitor.status().clone();
    for name in before.up(Kind::RegionServer) {
        processes.monitor.log_fault(
            now(),
            format_args!("draining {name}"),
            "a region server is drained",
        );
        cluster.drain_worker(name).await?;
        let is_drained = |now: &Status| now.all_served() && now.regions_of(name).is_empty();
        processes.until("the drain completes", is_drained).await?;
        processes.kill(name, RECOVERY).await?;
        processes
            .until("its session expires", |now| !now.is_member(name))
            .await?;
        processes.restore()?;
        cluster.undrain_worker(name).await?;
        let is_back =
            |now: &Status| now.is_settled() && now.regions_of(name) == before.regions_of(name);
        processes.until("its regions return", is_back).await?;
    }
    processes
        .monitor
        .log("rolling restart completed; every region is back on its server");
    Ok(())
}

/// Splits a region into its two halves. The master completes the split.
pub(crate) async fn split(processes: &Processes, region: &str) -> Result<(), Failure> {
    let halves = keys_of(region);
    processes.cluster.replace_tasks([region], &halves).await?;
    let line = format!("splitting {region} into {}", halves.join(" and "));
    processes.monitor.log(line);
    Ok(())
}

/// Merges the halves of a region that has been split.
pub(crate) async fn merge(processes: &Processes, region: &str) -> Result<(), Failure> {
    let halves = keys_of(region);
    processes.cluster.replace_tasks(&halves, [region]).await?;
    let line = format!("merging {} into {region}", halves.join(" and "));
    processes.monitor.log(line);
    Ok(())
}

/// Waits until `is_over` holds. Crashes in quick succession make the master blame a region that was
/// on each of those servers. The demo knows better, and ends that backoff as an operator would.
pub(crate) async fn await_failover(
    processes: &Processes,
    is_over: impl Fn(&Status) -> bool,
) -> Result<(), Failure> {
    loop {
        let is_due = |now: &Status| is_over(now) || backed_off_region(now).is_some();
        processes.until("failover completes", is_due).await?;
        let now = processes.monitor.status().clone();
        let Some(region) = backed_off_region(&now) else {
            return Ok(());
        };
        let servers = now.up(Kind::RegionServer).into_iter();
        let server = servers.min_by_key(|name| now.regions_of(name).len());
        let server = server.ok_or("no region server is running")?;
        let line = format!("the master blames {region} for the crashes; moving it to {server}");
        processes.monitor.log(line);
        processes.cluster.move_task(region, server).await?;
        let has_moved = |now: &Status| backed_off_region(now) != Some(region);
        processes.until("its backoff ends", has_moved).await?;
    }
}

/// Returns a region without a server whose backoff lasts for more than five more seconds.
fn backed_off_region(now: &Status) -> Option<&str> {
    let soon = SystemTime::now() + Duration::from_secs(5);
    now.overview.tasks.iter().find_map(|(region, task)| {
        let end = UNIX_EPOCH + Duration::from_millis(task.failure.as_ref()?.until_millis);
        (end > soon && now.overview.worker_of(region).is_none()).then_some(region.as_str())
    })
}

/// Corrupts the first region until three attempts to serve it have failed.
pub(crate) async fn fail_region(processes: &Processes) -> Result<(), Failure> {
    let monitor = &processes.monitor;
    let first = monitor.status().overview.tasks.keys().next().cloned();
    let region = &first.ok_or("there is no region")?;
    let marker = corruption_marker(&processes.home, region);
    monitor.log_fault(
        now(),
        format_args!("corrupted {region}"),
        "a region is corrupt",
    );
    fs::write(&marker, "")?;
    let attempts = |now: &Status| Some(now.overview.tasks.get(region)?.failure.as_ref()?.attempts);
    processes
        .until("it has failed", |now| attempts(now) >= Some(3))
        .await?;
    fs::remove_file(marker)?;
    monitor.log(format_args!("repaired {region}"));
    processes.settled().await
}
