//! Network namespaces for injecting partitions, packet loss and latency between servers.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::NamedTempFile;

use crate::environment::wrap;

/// The path of the current thread's network namespace.
const OWN: &str = "/proc/thread-self/ns/net";

/// One network namespace per server, all connected to one bridge. The creating thread, and the
/// threads it spawns afterwards, move to the bridge's namespace and can reach every server. The
/// network is isolated from the host and is removed on drop.
#[derive(Debug)]
pub struct Network {
    /// The common prefix of the namespace names.
    prefix: String,
    servers: usize,
    /// The thread's original namespace.
    outside: File,
    /// The servers' `/etc/hosts`, if they are [dual stack](Network::make_dual_stack).
    hosts: Option<NamedTempFile>,
}

/// A version of the Internet Protocol.
#[derive(Debug, Clone, Copy)]
pub enum Family {
    /// Version 4.
    Ipv4,
    /// Version 6.
    Ipv6,
}

impl Network {
    /// A network for servers `1..=servers`.
    ///
    /// # Errors
    ///
    /// Fails if this process lacks the privileges or the tools to create one.
    pub fn new(servers: usize) -> Result<Self, String> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let network = Network {
            prefix: format!("quorate-{}-{count}", std::process::id()),
            servers,
            outside: File::open(OWN).map_err(|error| format!("{OWN}: {error}"))?,
            hosts: None,
        };
        network.build()?;
        Ok(network)
    }

    fn build(&self) -> Result<(), String> {
        ip(&["netns", "add", &self.name("switch")])?;
        enter(&self.switch())?;
        ip(&["link", "set", "lo", "up"])?;
        ip(&["link", "add", "switch", "type", "bridge"])?;
        ip(&["address", "add", "10.0.0.254/24", "dev", "switch"])?;
        ip(&["link", "set", "switch", "up"])?;
        for id in 1..=self.servers {
            let (namespace, port) = (self.of(id), format!("port{id}"));
            ip(&["netns", "add", &namespace])?;
            ip(&[
                "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &namespace,
            ])?;
            ip(&["link", "set", &port, "master", "switch", "up"])?;
            let inside = |arguments: &[&str]| ip(&[&["-n", &namespace], arguments].concat());
            inside(&[
                "address",
                "add",
                &format!("{}/24", self.address(id)),
                "dev",
                "eth0",
            ])?;
            inside(&["link", "set", "lo", "up"])?;
            inside(&["link", "set", "eth0", "up"])?;
        }
        // Fail early if packet filtering is unavailable.
        self.try_filter(1, &["-F"])
    }

    /// Moves the calling thread to the bridge's namespace, like the thread that created it.
    pub fn enter(&self) {
        enter(&self.switch()).unwrap();
    }

    fn switch(&self) -> File {
        File::open(Path::new("/run/netns").join(self.name("switch"))).unwrap()
    }

    fn name(&self, what: &str) -> String {
        format!("{}-{what}", self.prefix)
    }

    fn of(&self, id: usize) -> String {
        self.name(&id.to_string())
    }

    /// The address of a server.
    pub fn address(&self, id: usize) -> IpAddr {
        Ipv4Addr::new(10, 0, 0, u8::try_from(id).unwrap()).into()
    }

    /// The IPv6 address of a server that is [dual stack](Network::make_dual_stack).
    pub fn ipv6_address(&self, id: usize) -> IpAddr {
        Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, u16::try_from(id).unwrap()).into()
    }

    /// Gives each server an IPv6 address too, and the name `zkID` for both of its addresses.
    ///
    /// # Errors
    ///
    /// Fails if the kernel has no IPv6.
    pub fn make_dual_stack(&mut self) -> Result<(), String> {
        let mut lines = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
        for id in 1..=self.servers {
            let ipv4 = self.address(id);
            let ipv6 = self.ipv6_address(id);
            let add = [
                "address",
                "add",
                &format!("{ipv6}/64"),
                "dev",
                "eth0",
                "nodad",
            ];
            ip(&[&["-n", &self.of(id)], &add[..]].concat())?;
            lines += &format!("{ipv4} zk{id}\n{ipv6} zk{id}\n");
        }
        let hosts = NamedTempFile::new().unwrap();
        fs::write(&hosts, lines).unwrap();
        self.hosts = Some(hosts);
        Ok(())
    }

    /// Replaces the `/etc/hosts` of [dual-stack](Network::make_dual_stack) servers, also for running
    /// processes.
    pub fn write_hosts(&self, lines: &str) {
        fs::write(self.hosts.as_ref().unwrap(), lines).unwrap();
    }

    /// Returns whether the servers have names with two addresses.
    pub fn is_dual_stack(&self) -> bool {
        self.hosts.is_some()
    }

    /// Wraps `command` to run in the namespace of server `id`.
    pub fn inside(&self, id: usize, command: &Command) -> Command {
        // `ip netns exec` has made the mounts private.
        const MOUNT_HOSTS: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
        let namespace = self.of(id);
        let mut wrapper = vec!["ip", "netns", "exec", &namespace];
        if let Some(hosts) = &self.hosts {
            wrapper.extend(["sh", "-c", MOUNT_HOSTS, hosts.path().to_str().unwrap()]);
        }
        wrap(&wrapper, command)
    }

    /// Drops the TCP packets of one family between the servers, as a firewall with rules for only
    /// the other family does. The test itself still reaches every server.
    pub fn drop_family(&self, family: Family) {
        let (program, sources) = match family {
            Family::Ipv4 => ("iptables", "10.0.0.0/25"),
            Family::Ipv6 => ("ip6tables", "::/0"),
        };
        let rule = ["-A", "INPUT", "-i", "eth0", "-p", "tcp", "-s", sources];
        for id in 1..=self.servers {
            let filter = ["netns", "exec", &self.of(id), program, "-w"];
            ip(&[&filter[..], &rule, &["-j", "DROP"]].concat()).unwrap();
        }
    }

    /// Drops all packets from `from` to `to`, but not those in the opposite direction.
    pub fn cut(&self, from: usize, to: usize) {
        let source = self.address(from).to_string();
        self.filter(to, &["-A", "INPUT", "-s", &source, "-j", "DROP"]);
    }

    /// Makes the switch drop the packets of exactly these pairs of sender and receiver. All links
    /// change in one atomic step. This needs `nft`, and is independent of the other filters.
    pub fn set_cuts(&self, cuts: &[(usize, usize)]) {
        let mut script = "add table bridge cuts; flush table bridge cuts; \
            add chain bridge cuts forward { type filter hook forward priority 0; };"
            .to_owned();
        for (from, to) in cuts {
            let (from, to) = (self.address(*from), self.address(*to));
            script += &format!("add rule bridge cuts forward ip saddr {from} ip daddr {to} drop;");
        }
        ip(&["netns", "exec", &self.name("switch"), "nft", &script]).unwrap();
    }

    /// Partitions the network: drops all packets between the two sides.
    pub fn part(&self, one: &[usize], other: &[usize]) {
        for a in one {
            for b in other {
                self.cut(*a, *b);
                self.cut(*b, *a);
            }
        }
    }

    /// Drops all packets to and from `id`, including those of clients.
    pub fn isolate(&self, id: usize) {
        self.filter(id, &["-A", "INPUT", "-j", "DROP"]);
        self.filter(id, &["-A", "OUTPUT", "-j", "DROP"]);
    }

    /// Removes the filters of `id` alone, which ends its [isolation](Self::isolate) in one step.
    pub fn rejoin(&self, id: usize) {
        self.filter(id, &["-F"]);
    }

    /// Drops `percent` percent of the packets that `id` receives.
    pub fn lose(&self, id: usize, percent: u32) {
        let share = format!("0.{percent:02}");
        let at_random = [
            "-m",
            "statistic",
            "--mode",
            "random",
            "--probability",
            &share,
        ];
        self.filter(
            id,
            &[&["-A", "INPUT"], &at_random[..], &["-j", "DROP"]].concat(),
        );
    }

    /// Drops all packets from `id` that are longer than `bytes`, like an MTU black hole.
    pub fn shorten(&self, id: usize, bytes: u32) {
        let lengths = format!("{}:65535", bytes + 1);
        let longer = ["-m", "length", "--length", &lengths];
        self.filter(
            id,
            &[&["-A", "OUTPUT"], &longer[..], &["-j", "DROP"]].concat(),
        );
    }

    /// Delays all packets from `id` by `millis` milliseconds, with 50 % jitter.
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not support netem.
    pub fn delay(&self, id: usize, millis: u32) -> Result<(), String> {
        let (delay, jitter) = (format!("{millis}ms"), format!("{}ms", millis / 2));
        let namespace = self.of(id);
        let qdisc = ["-n", &namespace, "qdisc", "replace", "dev", "eth0", "root"];
        run(
            "tc",
            &[&qdisc[..], &["netem", "delay", &delay, &jitter]].concat(),
        )
    }

    /// Removes all partitions, packet loss and delays.
    pub fn heal(&self) {
        for id in 1..=self.servers {
            self.rejoin(id);
            // Fails if there is nothing to remove.
            let _ = run(
                "tc",
                &["-n", &self.of(id), "qdisc", "del", "dev", "eth0", "root"],
            );
        }
    }

    fn filter(&self, id: usize, rule: &[&str]) {
        self.try_filter(id, rule).unwrap();
    }

    fn try_filter(&self, id: usize, rule: &[&str]) -> Result<(), String> {
        let namespace = self.of(id);
        ip(&[&["netns", "exec", &namespace, "iptables", "-w"], rule].concat())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = enter(&self.outside);
        for id in 1..=self.servers {
            let _ = ip(&["netns", "del", &self.of(id)]);
        }
        let _ = ip(&["netns", "del", &self.name("switch")]);
    }
}

fn enter(namespace: &File) -> Result<(), String> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .map_err(|error| format!("cannot enter network namespace: {error}"))
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    run("ip", arguments)
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let command = || format!("{program} {}", arguments.join(" "));
    let output = Command::new(program)
        .args(arguments)
        .output()
        .map_err(|error| format!("{}: {error}", command()))?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr);
    Err(format!("{}: {}", command(), reason.trim()))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;

    /// Binds a listener in the namespace of server `id`, standing in for its process.
    fn listen(network: &Network, id: usize) -> TcpListener {
        let name = network.of(id);
        let address = SocketAddr::new(network.address(id), 2181);
        std::thread::spawn(move || {
            enter(&File::open(Path::new("/run/netns").join(name)).unwrap()).unwrap();
            TcpListener::bind(address).unwrap()
        })
        .join()
        .unwrap()
    }

    #[test]
    fn a_cut_is_one_way_and_heals() {
        let Some(network) = crate::or_skip("netns", Network::new(2)) else {
            return;
        };
        let listener = listen(&network, 1);
        let address = listener.local_addr().unwrap();
        let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(300));
        assert!(connect().is_ok(), "the switch reaches every server");
        let from_two = || {
            let name = network.of(2);
            std::thread::spawn(move || {
                enter(&File::open(Path::new("/run/netns").join(name)).unwrap()).unwrap();
                TcpStream::connect_timeout(&address, Duration::from_millis(300))
            })
            .join()
            .unwrap()
            .map(drop)
            .map_err(|error| error.kind())
        };
        assert_eq!(from_two(), Ok(()));
        network.cut(2, 1);
        assert_eq!(from_two(), Err(ErrorKind::TimedOut));
        assert!(connect().is_ok(), "other links are unaffected");
        network.heal();
        network.cut(1, 2);
        assert_eq!(
            from_two(),
            Err(ErrorKind::TimedOut),
            "the response is dropped"
        );
        network.heal();
        assert_eq!(from_two(), Ok(()));
    }
}
