//! Provides the servers of a trial: new ones for Quorate, and reused ones for Apache ZooKeeper.
//!
//! Starting a JVM takes more CPU time than a whole trial on a running one.

use std::fs;
use std::sync::Mutex;

use quorate_testkit::apache::Apache;
use quorate_testkit::interpose;
use quorate_testkit::process::Home;

use crate::builds::Build;
use crate::inspection;
use crate::topologies::{Servers, Topology};

/// The name of the library that delays fsyncs.
const LIBRARY: &str = "interpose.so";

pub(crate) struct Pool {
    spare_apaches: Mutex<Vec<Servers>>,
    home: Home,
}

impl Pool {
    pub(crate) fn new() -> Self {
        let home = Home::temporary();
        fs::write(home.path(LIBRARY), interpose::compile().unwrap()).unwrap();
        Pool {
            spare_apaches: Mutex::default(),
            home,
        }
    }

    /// Returns servers without the programs' znodes. The calling thread enters their network.
    pub(crate) fn take(&self, topology: Topology, build: &Build) -> Servers {
        let library = self.home.path(LIBRARY);
        if topology != Topology::Apache {
            return Servers::start(topology, build.server(), &library);
        }
        let start = || Servers::start(topology, Apache::from_env(), &library);
        let spare = self.spare_apaches.lock().unwrap().pop();
        let mut servers = spare.unwrap_or_else(start);
        servers.cluster().network().enter();
        servers.use_new_chroot();
        servers
    }

    /// Keeps the servers for another trial, or stops them.
    pub(crate) fn give_back(&self, topology: Topology, servers: Servers) {
        if topology == Topology::Apache && inspection::idle(servers.cluster()) == 0 {
            self.spare_apaches.lock().unwrap().push(servers);
        }
    }
}
