//! Operators' stories: servers lose their disks, and then all start and restart in some order.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use quorate_proto::ErrorCode;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::process::srvr;
use quorate_testkit::raw::{LONG_SESSION, RawClient};

use crate::builds::Build;
use crate::inspection;
use crate::outcomes::{Measurement, Outcome};
use crate::programs::Program;
use crate::topologies;
use crate::waits::{remaining_after, require};

/// The order in which the three servers start.
type Order = [usize; 3];

const ORDERS: [Order; 6] = [
    [1, 2, 3],
    [1, 3, 2],
    [2, 1, 3],
    [2, 3, 1],
    [3, 1, 2],
    [3, 2, 1],
];

/// The data. Each znode is created in an epoch of its own, as in an ensemble that has some history.
const ZNODES: [&str; 3] = ["/first", "/second", "/third"];

/// How long the operator waits for the running servers to serve before the next step.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the operator waits for all servers to serve at the end.
const FINAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Story {
    /// The servers that lose their disks.
    wiped: &'static [usize],
    start: Order,
    restart: Order,
}

impl Story {
    pub(crate) fn all() -> impl Iterator<Item = Story> {
        let mut stories = Vec::new();
        for wiped in [&[1, 2][..], &[3]] {
            for start in ORDERS {
                stories.extend(ORDERS.map(|restart| Story {
                    wiped,
                    start,
                    restart,
                }));
            }
        }
        stories.into_iter()
    }

    pub(crate) fn run(&self, build: &Build, logs: &Path) -> Vec<Measurement> {
        let mut cluster = stopped_ensemble_with_data(build);
        for &id in self.wiped {
            cluster.home(id).replace_disk(id);
        }
        start_in_order(&mut cluster, self.start);
        for id in cluster.ids() {
            cluster.stop(id);
        }
        start_in_order(&mut cluster, self.restart);

        let idle = remaining_after(FINAL_TIMEOUT, || inspection::idle(&cluster));
        let missing = inspection::missing(&cluster, &ZNODES);
        inspection::save_logs(&cluster, logs);
        let measurement = |outcome, count| Measurement {
            program: Program::Operators,
            outcome,
            value: count as f64,
        };
        vec![
            measurement(Outcome::IdleServers, idle),
            measurement(Outcome::MissingZnodes, missing),
        ]
    }
}

fn stopped_ensemble_with_data(build: &Build) -> Cluster {
    let seats = Seat::voters(3, || build.server());
    let mut cluster = Cluster::prepare(seats, topologies::settings());
    for path in ZNODES {
        for id in cluster.ids() {
            cluster.restart(id);
        }
        require("all servers serve", || inspection::idle(&cluster) == 0);
        let mut client = RawClient::connect(cluster.address(1), LONG_SESSION);
        assert_eq!(client.create(path, b"", 0), ErrorCode::OK);
        assert_eq!(inspection::missing(&cluster, &[path]), 0);
        for id in cluster.ids() {
            cluster.kill(id);
        }
    }
    cluster
}

fn start_in_order(cluster: &mut Cluster, order: Order) {
    for id in order {
        cluster.restart(id);
        let listens = || srvr(cluster.address(id), STEP_TIMEOUT).is_some();
        require(&format!("server {id} listens"), listens);
        if cluster.active().len() > 1 {
            remaining_after(STEP_TIMEOUT, || inspection::idle(cluster));
            // A health check opens a session, which is a transaction, but creates no znode.
            inspection::sessions(cluster).for_each(drop);
        }
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "lost disks {:?}: start {:?}, restart {:?}",
            self.wiped, self.start, self.restart
        )
    }
}
