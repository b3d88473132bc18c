//! The way from a program to the servers.

use std::net::SocketAddr;

use crate::faults::Fault;
use crate::outcomes::Outcome;
use crate::programs::Program;
use crate::proxy::Proxy;
use crate::scenario::Scenario;
use crate::topologies::{Servers, Topology};

/// The addresses that a program knows, and the proxies that listen on them, if any.
pub(crate) struct Route {
    connect_string: String,
    proxies: Vec<Proxy>,
}

impl Route {
    /// Uses proxies only where they are needed, because they accept connections for dead servers.
    pub(crate) fn new(scenario: &Scenario, program: Program, servers: &Servers) -> Self {
        let is_limited = matches!(scenario.fault, Fault::SlowLink { .. });
        let is_counted = program.outcomes().contains(&Outcome::Bytes);
        let proxies: Vec<Proxy> = if scenario.topology == Topology::OneAddress {
            vec![Proxy::start(servers.addresses())]
        } else if is_limited || is_counted {
            let proxy = |server| Proxy::start(vec![server]);
            servers.addresses().into_iter().map(proxy).collect()
        } else {
            return Self::direct(servers);
        };
        let addresses: Vec<_> = proxies.iter().map(Proxy::address).collect();
        Route {
            connect_string: connect_string(&addresses, servers.chroot()),
            proxies,
        }
    }

    pub(crate) fn direct(servers: &Servers) -> Self {
        Route {
            connect_string: connect_string(&servers.addresses(), servers.chroot()),
            proxies: Vec::new(),
        }
    }

    pub(crate) fn connect_string(&self) -> String {
        self.connect_string.clone()
    }

    /// Sets or removes the limit of each connection, in kilobits per second.
    pub(crate) fn limit(&self, kilobits: Option<u32>) {
        for proxy in &self.proxies {
            proxy.limit(kilobits);
        }
    }

    /// Returns the bytes that the proxies have sent to the program since the previous call.
    pub(crate) fn take_bytes(&self) -> u64 {
        self.proxies.iter().map(Proxy::take_bytes_to_clients).sum()
    }
}

fn connect_string(addresses: &[SocketAddr], chroot: &str) -> String {
    let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    addresses.join(",") + chroot
}
