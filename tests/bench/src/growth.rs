//! How the cost per znode, session and watch scales with their number.

use std::iter::successors;
use std::path::Path;

use crate::chart::{self, Chart};
use crate::crowd;
use crate::table::{rounded, thousands};
use crate::zookeeper::ZooKeeper;

/// The cost per item as a function of the number of items.
#[derive(Debug)]
pub(crate) struct Curve {
    pub(crate) things: &'static str,
    pub(crate) unit: &'static str,
    /// In ascending order of the number.
    pub(crate) points: Vec<(u64, f64)>,
}

impl Curve {
    pub(crate) fn new(things: &'static str, unit: &'static str) -> Self {
        let points = Vec::new();
        Curve {
            things,
            unit,
            points,
        }
    }

    fn into_chart(self, title: &str) -> Chart {
        let mut chart = Chart::new(title.to_owned(), self.unit, self.things);
        for (count, each) in self.points {
            chart.add("Quorate", count, each);
        }
        chart
    }
}

/// Measures each size on a new server, prints the results, and plots them to a file.
pub(crate) fn report(quorate: &ZooKeeper, file: Option<&Path>) {
    let most = u64::from(quorate.effort.znodes) * 10;
    let mut znodes = Curve::new("znodes", "bytes");
    let mut restarts = Curve::new("znodes", "µs of a restart");
    for count in steps(10_000, most) {
        let filled = quorate.fill(&mut quorate.start(), count);
        znodes.points.push((count, filled.bytes_each));
        let micros = filled.restart.as_secs_f64() * 1e6;
        restarts.points.push((count, micros / count as f64));
    }
    let mut sessions = Curve::new("sessions", "bytes");
    for count in steps(100, (most / 100).min(crowd::most_sessions() as u64)) {
        let bytes = crowd::bytes_per_session(&quorate.start(), count as usize);
        sessions.points.push((count, bytes));
    }
    let mut watches = Curve::new("watches", "bytes");
    for count in steps(1000, most) {
        let bytes = crowd::bytes_per_watch(&quorate.start(), count as usize);
        watches.points.push((count, bytes));
    }
    println!("| Number | Cost of each |\n|---|--:|");
    for Curve {
        things,
        unit,
        points,
    } in [&znodes, &restarts, &sessions, &watches]
    {
        for (count, each) in points {
            println!(
                "| {} {things} | {} {unit} |",
                thousands(*count),
                rounded(*each)
            );
        }
    }
    let charts = [
        znodes.into_chart("Memory per znode (bytes)"),
        restarts.into_chart("Restart time per znode (µs)"),
        sessions.into_chart("Memory per session (bytes)"),
        watches.into_chart("Memory per watch (bytes)"),
    ];
    chart::plot(&charts, file);
}

/// Returns `first`, its multiples by powers of ten, and finally `last`.
fn steps(first: u64, last: u64) -> impl Iterator<Item = u64> {
    successors(Some(first), move |n| (*n < last).then(|| last.min(n * 10)))
}
