//! Measurements of Quorate alone, which print their own results.

mod coordination;

use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use quorate_system_tests::workload::connect_string;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;

use crate::zookeeper::settings;

/// An experiment.
#[derive(Debug, Subcommand)]
pub(crate) enum Experiment {
    /// Masters and workers: a cold start, failovers and rolling restarts.
    Coordination(coordination::Size),
    /// A process that `coordination` starts.
    #[command(hide = true)]
    Master {
        servers: String,
        id: String,
        grace_seconds: u64,
    },
}

impl Experiment {
    /// Runs the experiment with the binaries in `programs`.
    pub(crate) fn run(self, programs: &Path) {
        let quorate = &Quorate::in_directory(programs);
        match self {
            Self::Coordination(size) => {
                let cluster = Cluster::start(Seat::voters(3, || quorate.clone()), settings());
                coordination::measure(&connect_string(&cluster.addresses()), programs, size);
            }
            Self::Master {
                servers,
                id,
                grace_seconds,
            } => coordination::master(&servers, &id, Duration::from_secs(grace_seconds)),
        }
    }
}
