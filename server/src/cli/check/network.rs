//! Checks ports and addresses.

use std::{collections::BTreeSet, io::ErrorKind, net::SocketAddr};

use crate::{
    config::{Config, PartialConfig, Problem, ProblemKind},
    ipv4_fallback,
};

use super::peer_listeners::PeerListeners;
use crate::cli::{
    processes::{self, ListeningProcess, overlap},
    report::{CheckReport, Subject},
};

pub(super) const FIX_HOST_NAME: &str = "correct the name, or add it to DNS or /etc/hosts";

/// The remedy for a client port on an address that this host lacks.
const FIX_CLIENT_ADDRESS: &str =
    "use one that `ip address` lists, or omit it to bind all addresses";
/// The same for a quorum or election port.
const FIX_PEER_ADDRESS: &str = "correct the server line, its name's address or myid; behind NAT, \
    keep the public address, and set quorumListenOnAllIPs=true";

/// Whether a port can be bound.
enum PortState {
    Usable(String),
    /// Another process is using the port.
    Taken(String),
    /// This host does not have the address.
    NotLocal(String),
    /// The problem and its remedy.
    Unusable(String, &'static str),
}

/// Checks the server's client and HTTP ports, and that no two of its listeners conflict. `running`
/// is the server's pid, if it is running.
pub(super) fn check(
    reading: &PartialConfig,
    peers: &PeerListeners,
    running: Option<u32>,
    report: &mut CheckReport,
) {
    let config = &reading.config;
    same_ports(config, peers, report);
    if let Some(address) = config.secure_client_address() {
        let mut about = report.about("secureClientPort");
        port(&mut about, address, FIX_CLIENT_ADDRESS, config, running);
    }
    let mut about = report.about("clientPort");
    match config.client_address() {
        Some(address) => port(&mut about, address, FIX_CLIENT_ADDRESS, config, running),
        None if config.secure_client_port.is_some() => {}
        None if reading.problems.iter().any(hides_client_port) => {}
        None => about.warning(
            "not set: the server will not accept clients",
            "add clientPort=2181",
        ),
    }
    for (key, address) in optional_ports(config) {
        let Some(address) = address else {
            continue;
        };
        let mut about = report.about(key);
        match state(address, running) {
            PortState::Usable(what) => about.ok(what),
            PortState::Taken(what) | PortState::NotLocal(what) | PortState::Unusable(what, _) => {
                about.warning(
                    format!("{what}; the server starts without this port"),
                    "choose another port, or 0 to pick a free one",
                );
            }
        }
    }
}

/// Returns true if this problem may conceal a configured client port: `clientPort` is invalid, or
/// this server's `server.N` line, which may contain the port, cannot be identified.
fn hides_client_port(problem: &Problem) -> bool {
    let not_found = matches!(problem.kind, ProblemKind::MyId | ProblemKind::NotAMember);
    problem.key == "clientPort" || not_found
}

/// Returns the ports that are not required for startup. Prometheus may use one port for both HTTP
/// and HTTPS.
fn optional_ports(config: &Config) -> [(&'static str, Option<SocketAddr>); 3] {
    let plain = config.prometheus_address();
    let secure = config.secure_prometheus_address();
    [
        ("admin.serverPort", config.operators_address()),
        ("metricsProvider.httpPort", plain),
        (
            "metricsProvider.httpsPort",
            secure.filter(|_| secure != plain),
        ),
    ]
}

/// Checks that no two of the server's listeners use the same address and port.
fn same_ports(config: &Config, peers: &PeerListeners, report: &mut CheckReport) {
    let mut listeners = Vec::new();
    let mut add = |name: &str, address: Option<SocketAddr>| {
        if let Some(address) = address.filter(|at| at.port() != 0) {
            listeners.push((name.to_owned(), address));
        }
    };
    add("clientPort", config.client_address());
    add("secureClientPort", config.secure_client_address());
    for peer in peers.required.iter().chain(&peers.twins) {
        add(&format!("the {}", peer.name), Some(peer.address));
    }
    for (name, address) in optional_ports(config) {
        add(name, address);
    }
    // A port with several addresses is reported only once.
    let mut reported = BTreeSet::new();
    for (at, (name, address)) in listeners.iter().enumerate() {
        let mut earlier = listeners[..at].iter();
        if let Some((other, _)) = earlier.find(|(_, other)| overlap(*address, *other))
            && reported.insert((name, address.port()))
        {
            report.about(name).error(
                format!("{} is also {other}", address.port()),
                "choose another port: two listeners cannot share one",
            );
        }
    }
}

/// Checks that this server can bind its quorum and election ports.
pub(super) fn peer_ports(
    config: &Config,
    peers: &PeerListeners,
    running: Option<u32>,
    report: &mut CheckReport,
) {
    let subject = format!("server.{}", config.server_id());
    for (host, error) in &peers.unresolved {
        report.about(&subject).error(
            format!("cannot resolve this server's host name {host:?}: {error}"),
            FIX_HOST_NAME,
        );
    }
    for listener in &peers.required {
        let mut about = report.about(format!("{subject} {}", listener.name));
        port(
            &mut about,
            listener.address,
            FIX_PEER_ADDRESS,
            config,
            running,
        );
    }
    for twin in &peers.twins {
        let mut about = report.about(format!("{subject} {}", twin.name));
        twin_port(&mut about, twin.address, running);
    }
}

/// Checks that a required port can be bound. `fix_address` is the advice if its address is not local.
fn port(
    about: &mut Subject<'_>,
    address: SocketAddr,
    fix_address: &str,
    config: &Config,
    running: Option<u32>,
) {
    match state(address, running) {
        PortState::Usable(what) => about.ok(what),
        PortState::NotLocal(what) => about.error(what, fix_address),
        PortState::Unusable(what, advice) => about.error(what, advice),
        PortState::Taken(what) if config.ensemble.is_some() => about.error(
            what,
            "choose another port; if that process is another member of this ensemble, check the \
             id in this server's myid",
        ),
        PortState::Taken(what) => about.error(
            what,
            "choose another port, or stop that process if it is not needed",
        ),
    }
}

/// Warns if a quorum or election port cannot also listen on the IPv4 address `twin` of its name.
fn twin_port(about: &mut Subject<'_>, twin: SocketAddr, running: Option<u32>) {
    // The running server has the same port on IPv6, which says nothing about this address.
    let running = running.filter(|&pid| {
        let own = processes::addresses_of(pid);
        // The sockets of another user's process are not visible.
        own.is_empty() || own.iter().any(|&address| overlap(address, twin))
    });
    if let PortState::Taken(what) | PortState::NotLocal(what) | PortState::Unusable(what, _) =
        state(twin, running)
    {
        about.warning(
            format!("cannot also listen on {twin}: {what}"),
            "peers may dial each address of this server's name: free the port, correct the name's \
             A record, or write the IPv6 address in the server lines",
        );
    }
}

fn state(address: SocketAddr, running: Option<u32>) -> PortState {
    if address.port() == 0 {
        return PortState::Usable("a free port is picked at startup".to_owned());
    }
    let error = match processes::bind_unless_served(&[address]) {
        Ok(_) => return PortState::Usable(format!("{address} is free")),
        Err(error) => error,
    };
    if let Some(fallback) = ipv4_fallback(address, &error) {
        return state(fallback, running);
    }
    match error.kind() {
        ErrorKind::AddrInUse => in_use(address, running),
        ErrorKind::PermissionDenied => PortState::Unusable(
            format!("permission denied to bind port {}", address.port()),
            "use port 1024 or higher, or grant CAP_NET_BIND_SERVICE",
        ),
        ErrorKind::AddrNotAvailable => {
            PortState::NotLocal(format!("{} is not a local address", address.ip()))
        }
        _ => PortState::Unusable(format!("cannot listen on {address}: {error}"), ""),
    }
}

fn in_use(address: SocketAddr, running: Option<u32>) -> PortState {
    let listeners = processes::listeners(address.port());
    // The sockets of another user's process are not visible.
    let may_be = |pid, listener: &ListeningProcess| match listener.pid {
        Some(holder) => holder == pid,
        None => processes::is_apache(pid) && processes::addresses_of(pid).is_empty(),
    };
    if let Some(pid) = running
        && listeners.iter().any(|listener| may_be(pid, listener))
    {
        return PortState::Usable(format!("{address} is served by process {pid}"));
    }
    let holders = processes::holders(address.port());
    PortState::Taken(format!("port {} is in use by {holders}", address.port()))
}
