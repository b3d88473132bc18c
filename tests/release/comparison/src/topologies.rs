//! The servers that the programs use, each in a network namespace of its own.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::ErrorCode;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::eventually;
use quorate_testkit::interpose::{Control, Interposed};
use quorate_testkit::process::{Home, Program, Role, Settings};
use quorate_testkit::raw::{LONG_SESSION, RawClient};

use crate::waits::require;
use crate::{events, inspection};

/// The servers limit the programs' default timeout to this, which shortens the trials.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topology {
    Standalone,
    Three,
    /// Three servers behind a load balancer that has no health checks.
    OneAddress,
    /// A standalone Apache ZooKeeper, so that only the programs differ between the builds.
    Apache,
}

/// The servers that a fault strikes.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    /// The server of a topology that has only one.
    Only,
    Leader,
    /// One of the followers.
    Follower,
    All,
}

impl Topology {
    pub(crate) const ALL: [Topology; 4] = [
        Topology::Standalone,
        Topology::Three,
        Topology::OneAddress,
        Topology::Apache,
    ];

    pub(crate) fn is_ensemble(self) -> bool {
        matches!(self, Topology::Three | Topology::OneAddress)
    }
}

/// Returns the settings of ZooKeeper's sample configuration, with short sessions and small logs.
pub(crate) fn settings() -> Settings {
    Settings::default()
        .with("initLimit", 10)
        .with("syncLimit", 5)
        .with("maxSessionTimeout", SESSION_TIMEOUT.as_millis())
        .with("preAllocSize", 1024)
}

/// The running servers of a topology.
pub(crate) struct Servers {
    cluster: Cluster,
    /// The servers in the order of their ids.
    interposed: Vec<Arc<Interposed>>,
    /// The chroot of the programs, which is empty unless the servers are reused.
    chroot: String,
    _controls: Home,
}

impl Servers {
    /// Starts the servers with the `library` that delays fsyncs, and moves the calling thread into
    /// their network.
    pub(crate) fn start(
        topology: Topology,
        program: impl Program + 'static,
        library: &Path,
    ) -> Self {
        let program: Arc<dyn Program> = Arc::new(program);
        let controls = Home::temporary();
        let interpose = |id: usize| {
            Arc::new(Interposed {
                program: Arc::clone(&program),
                library: library.to_owned(),
                disk: Control::create(controls.path(&id.to_string())),
            })
        };
        let count = if topology.is_ensemble() { 3 } else { 1 };
        let interposed: Vec<_> = (1..=count).map(interpose).collect();
        let seats = interposed.iter().cloned().map(Seat::voter).collect();
        let mut cluster = Cluster::prepare_apart(seats, settings()).unwrap();
        for id in cluster.ids() {
            cluster.restart(id);
        }
        require("all servers serve", || inspection::idle(&cluster) == 0);
        Servers {
            cluster,
            interposed,
            chroot: String::new(),
            _controls: controls,
        }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(crate) fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.cluster.addresses()
    }

    pub(crate) fn chroot(&self) -> &str {
        &self.chroot
    }

    /// Hides the znodes of earlier trials from the programs.
    pub(crate) fn use_new_chroot(&mut self) {
        self.chroot = format!("/trial-{}", events::now());
        let mut client = RawClient::connect(self.cluster.address(1), LONG_SESSION);
        assert_eq!(client.create(&self.chroot, b"", 0), ErrorCode::OK);
    }

    /// Waits until a server serves in the target's role, and returns the target's ids.
    pub(crate) fn find(&self, target: Target) -> Vec<usize> {
        let role = match target {
            Target::Only => Role::Standalone,
            Target::Leader => Role::Leader,
            Target::Follower => Role::Follower,
            Target::All => return self.cluster.ids(),
        };
        let has_role = |id: &usize| self.cluster.role(*id) == Some(role);
        let find = || self.cluster.ids().into_iter().find(has_role);
        vec![eventually(&format!("the {target} serves"), find)]
    }

    pub(crate) fn set_fsync_latency(&self, ids: &[usize], latency: Duration) {
        for id in ids {
            self.interposed[id - 1].disk.set_sync_latency(latency);
        }
    }

    /// Cuts the power of a server's host.
    pub(crate) fn lose_host(&mut self, id: usize) {
        self.cluster.network().isolate(id);
        self.cluster.kill(id);
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Topology::Standalone => "standalone",
            Topology::Three => "three servers",
            Topology::OneAddress => "one address",
            Topology::Apache => "Apache",
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Target::Only => "server",
            Target::Leader => "leader",
            Target::Follower => "follower",
            Target::All => "all servers",
        })
    }
}
