//! The recipes as an async service uses them: many tasks share one client.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use quorate_testkit::interpose::{self, Control, Interposed};

use super::workload::{Load, Operation, Workload};
use super::{Library, measure_round, start};
use crate::Effort;
use crate::etcd::Etcd;
use crate::table::Table;
use crate::zookeeper::ZooKeeper;

const OPERATIONS: [Operation; 4] = [
    Operation::SparePermit,
    Operation::Join,
    Operation::ReliableQueue,
    Operation::NewLock,
];
const TASKS: [usize; 3] = [1, 100, 1000];
/// The time that is added to each fsync of a slow disk.
const SLOW_FSYNC: Duration = Duration::from_millis(5);

/// Prints a table for the machine's disk, and one for a slow disk.
///
/// # Errors
///
/// Fails if the library that delays fsyncs cannot be built.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn report(ours: &ZooKeeper) -> io::Result<()> {
    let files = tempfile::tempdir()?;
    let library = files.path().join("interpose.so");
    fs::write(&library, interpose::compile()?)?;
    let (etcd, mut servers) = (Etcd::installed(ours.effort), vec![ours.clone()]);
    servers.extend(ours.apache());
    let programs = Vec::from_iter(servers.iter_mut().map(|it| interpose_on(it, &library)));
    // The loads use one session, but Curator's warm-up uses ten.
    let effort = Effort {
        clients: 10,
        ..ours.effort
    };
    let mut libraries = start(&servers[0], servers.get(1), etcd.as_ref(), effort).await;
    let workloads = workloads(ours.effort);
    for (_, library) in &mut libraries {
        library.warm_up(&workloads).await;
    }
    let table = measure(&mut libraries, &workloads, effort.rounds).await;
    println!("The machine's disk\n\n{table}");

    // etcd calls the kernel directly, so the library cannot delay its fsyncs.
    libraries.truncate(servers.len());
    for program in programs {
        program.disk.set_sync_latency(SLOW_FSYNC);
    }
    let table = measure(&mut libraries, &workloads, effort.rounds).await;
    println!("With {SLOW_FSYNC:?} added to each fsync\n\n{table}");
    Ok(())
}

/// Makes a server load `library`, and returns the program that controls its disk.
fn interpose_on(server: &mut ZooKeeper, library: &Path) -> Arc<Interposed> {
    let control = if server.is_java { "apache" } else { "quorate" };
    let program = Arc::new(Interposed {
        program: Arc::clone(&server.program),
        library: library.to_owned(),
        disk: Control::create(library.with_file_name(control)),
    });
    server.program = Arc::<Interposed>::clone(&program);
    program
}

fn workloads(effort: Effort) -> Vec<Workload> {
    let time = Duration::from_secs(effort.seconds.into());
    let loads = OPERATIONS.into_iter().flat_map(|operation| {
        TASKS.map(|tasks| Load {
            operation,
            sessions: 1,
            tasks,
        })
    });
    let loads = loads.filter(|load| load.tasks <= effort.clients.into());
    loads.map(|load| Workload::Rate { load, time }).collect()
}

/// Lets the libraries take turns at each workload, in alternating order.
async fn measure(
    libraries: &mut [(String, Library)],
    workloads: &[Workload],
    rounds: u16,
) -> Table {
    let mut table = Table::new(libraries.iter().map(|(name, _)| name.clone()).collect());
    let mut order = Vec::from_iter(0..libraries.len());
    for round in 1..=rounds {
        measure_round(libraries, &order, workloads, round, &mut table).await;
        order.reverse();
    }
    table
}
