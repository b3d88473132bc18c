//! How our recipes and Curator's respond to more demand and to more waiters.

mod arrivals;
mod system;

use std::iter::once;
use std::path::Path;
use std::time::Duration;

use super::workload::Operation;
use crate::chart::{self, Chart};
use crate::crowd::most_sessions;
use crate::table::median;
use crate::zookeeper::ZooKeeper;
use arrivals::Demand;
use system::System;

/// The requests per second, in percent of `--clients`.
const RATES: [u32; 6] = [5, 10, 20, 50, 100, 200];
/// The sizes of the crowd, in percent of `--clients`.
const SIZES: [u32; 6] = [5, 20, 50, 100, 200, 500];
/// Curator needs several threads per session, and minutes for a larger crowd.
const CURATOR_SIZES: [u32; 4] = [5, 20, 50, 100];
const RECIPES: [Operation; 2] = [Operation::Lock, Operation::Semaphore];

/// Reports the grants of one lock against the rate of requests.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn demand(ours: &ZooKeeper, file: Option<&Path>) {
    let title = "Grants of one lock per second".to_owned();
    let mut chart = Chart::new(title, "grants per second", "requests per second");
    let time = Duration::from_secs(ours.effort.seconds.into());
    for server in once(ours.clone()).chain(ours.apache()) {
        let mut system = System::start(&server).await;
        for rate in scaled(&RATES, ours.effort.clients) {
            let grants = system.count_grants(Demand { rate, time }).await;
            eprintln!("{}: {grants} grants at {rate} requests/s", system.name);
            let per_second = f64::from(grants) / time.as_secs_f64();
            chart.add(&system.name, rate.into(), per_second);
        }
    }
    report(&[chart], file);
}

/// Reports the cost per participant against the size of a crowd that starts together.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn crowds(ours: &ZooKeeper, file: Option<&Path>) {
    let mut charts = RECIPES.map(cost_charts);
    for server in once(ours.clone()).chain(ours.apache()) {
        let mut system = System::start(&server).await;
        let sizes: &[u32] = if server.is_java {
            &CURATOR_SIZES
        } else {
            &SIZES
        };
        for size in scaled(sizes, ours.effort.clients) {
            if size as usize > most_sessions() {
                eprintln!("skipping a crowd of {size}: raise the limit of open files");
                continue;
            }
            system.open_sessions(size as usize).await;
            for (recipe, [traffic, time]) in RECIPES.into_iter().zip(&mut charts) {
                let cost = cost(&mut system, recipe, size, ours.effort.rounds).await;
                traffic.add(&system.name, size.into(), cost.kilobytes);
                time.add(&system.name, size.into(), cost.millis);
            }
        }
    }
    report(charts.as_flattened(), file);
}

fn cost_charts(recipe: Operation) -> [Chart; 2] {
    let chart = |unit| {
        Chart::new(
            format!("{recipe:?}: {unit} per participant"),
            unit,
            "participants",
        )
    };
    ["KB received", "ms"].map(chart)
}

/// The cost per participant.
struct Cost {
    kilobytes: f64,
    millis: f64,
}

/// Returns the medians of several rounds.
async fn cost(system: &mut System, recipe: Operation, size: u32, rounds: u16) -> Cost {
    let mut kilobytes = Vec::new();
    let mut millis = Vec::new();
    for round in 1..=rounds {
        let before = system.received_bytes();
        let time = system.serve_crowd(recipe, size as usize).await;
        let bytes = system.received_bytes().checked_sub(before);
        let bytes = bytes.expect("a connection has closed during the round");
        eprintln!(
            "round {round}, {}: {recipe:?} of {size} in {time:.1?}",
            system.name
        );
        kilobytes.push(bytes as f64 / 1e3);
        millis.push(time.as_secs_f64() * 1e3);
    }
    Cost {
        kilobytes: median(kilobytes).unwrap() / f64::from(size),
        millis: median(millis).unwrap() / f64::from(size),
    }
}

/// Returns the percentages of `clients`, except those below one.
fn scaled(percentages: &[u32], clients: u16) -> Vec<u32> {
    let numbers = percentages.iter().map(|it| it * u32::from(clients) / 100);
    numbers.filter(|number| *number > 0).collect()
}

fn report(charts: &[Chart], file: Option<&Path>) {
    for chart in charts {
        println!("{chart}");
    }
    chart::plot(charts, file);
}
