//! Replicas of the example's service, on named hosts that are network namespaces.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use quorate_testkit::network::Network;
use quorate_testkit::process::{Home, Signal, signal, word};
use quorate_testkit::{PATIENCE, eventually, or_skip, wait_until};

pub(super) const MANIFEST: &str = include_str!("../../../../../examples/embedded/kubernetes.yaml");
pub(super) const PASSWORD: &str = "secret";
pub(super) const NAMESPACE: &str = "default";
const HOSTS: usize = 5;

/// Returns the value that follows these keys in the manifest, each after the previous one.
pub(super) fn manifest(keys: &[&str]) -> &'static str {
    let rest = keys
        .iter()
        .fold(MANIFEST, |rest, key| rest.split_once(key).expect(key).1);
    rest.lines().next().unwrap().trim()
}

/// Returns the names that Kubernetes gives to these pods of the manifest.
pub(super) fn names(hosts: &[usize]) -> String {
    let set = manifest(&["kind: StatefulSet", "name:"]);
    let service = manifest(&["serviceName:"]);
    Vec::from_iter(
        hosts
            .iter()
            .map(|host| format!("{set}-{host}.{service}.{NAMESPACE}.svc")),
    )
    .join(",")
}

/// An acknowledged run of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    token: i64,
    count: i64,
    at: Instant,
}

pub(super) struct Site {
    /// The process and the list of each running replica.
    running: BTreeMap<usize, (Child, Vec<usize>)>,
    runs: Arc<Mutex<Vec<Run>>>,
    /// The end of the last reported period.
    reported: Instant,
    pub(super) home: Home,
    pub(super) network: Network,
}

impl Site {
    pub(super) fn new() -> Option<Site> {
        let site = Site {
            running: BTreeMap::new(),
            runs: Arc::default(),
            reported: Instant::now(),
            home: Home::temporary(),
            network: or_skip("netns", Network::new(HOSTS))?,
        };
        site.home
            .write("nsswitch.conf", "passwd: files\nhosts: files\n");
        site.publish_names();
        Some(site)
    }

    pub(super) fn publish_names(&self) {
        let line = |host| {
            let name = names(&[host]);
            let mut lines = format!("{} {name}\n", self.address(host, 0).ip());
            if self.network.is_dual_stack() {
                lines += &format!("{} {name}\n", self.network.ipv6_address(host + 1));
            }
            lines
        };
        self.home
            .write("hosts", &String::from_iter((0..HOSTS).map(line)));
    }

    pub(super) fn address(&self, host: usize, port: u16) -> SocketAddr {
        (self.network.address(host + 1), port).into()
    }

    pub(super) fn start(&mut self, hosts: &[usize], list: &[usize]) {
        for &host in hosts {
            let path = self.home.path(&format!("{host}.log"));
            let log = File::options().create(true).append(true).open(path);
            self.start_with_log(host, list, log.unwrap().into());
        }
    }

    pub(super) fn start_with_log(&mut self, host: usize, list: &[usize], log: Stdio) {
        let script = "mount --bind hosts /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && exec \"$0\"";
        let mut shell = Command::new("sh");
        shell.args(["-c", script, env!("CARGO_BIN_EXE_test-replica")]);
        let mut command = self.network.inside(host + 1, &shell);
        for (name, value) in [
            ("HOSTS", names(list)),
            ("DATA", format!("data-{host}")),
            ("PASSWORD", PASSWORD.to_owned()),
        ] {
            assert!(MANIFEST.contains(&format!("- name: {name}\n")));
            command.env(name, value);
        }
        // A listed replica finds its own entry.
        if !list.contains(&host) {
            command.env("ADDRESS", names(&[host]));
        }
        command.current_dir(self.home.dir()).env("NO_COLOR", "1");
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let runs = Arc::clone(&self.runs);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let number = |at| line.split(' ').nth(at).unwrap().parse().unwrap();
                runs.lock().unwrap().push(Run {
                    token: number(4),
                    count: number(1),
                    at: Instant::now(),
                });
            }
        });
        assert!(self.running.insert(host, (child, list.to_vec())).is_none());
    }

    pub(super) fn stop(&mut self, hosts: &[usize]) {
        for host in hosts {
            let (child, _) = self.running.get_mut(host).unwrap();
            signal(child.id(), Signal::TERM);
            let status = eventually("the exit", || child.try_wait().unwrap());
            assert!(status.success(), "replica {host}: {status}");
            self.running.remove(host);
        }
    }

    /// Kills a replica, and returns its list.
    pub(super) fn kill(&mut self, host: usize) -> Vec<usize> {
        let (mut child, list) = self.running.remove(&host).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        list
    }

    /// Restarts replicas one at a time, each once all are ready, as a StatefulSet does.
    pub(super) fn roll(&mut self, order: &[usize], list: &[usize]) {
        for &host in order {
            self.await_readiness();
            self.stop(&[host]);
            self.start(&[host], list);
        }
        self.await_readiness();
    }

    /// Kills and restarts the replica whose member leads.
    pub(super) fn crash_leader(&mut self) {
        let leads = |host: &usize| self.ask(*host, "srvr").contains("Mode: leader");
        let leader = eventually("a leader", || self.running.keys().copied().find(leads));
        let list = self.kill(leader);
        self.start(&[leader], &list);
    }

    /// Waits until the manifest's probe succeeds on all replicas, and the job runs.
    pub(super) fn await_readiness(&self) {
        let path = manifest(&["readinessProbe", "path:"]);
        let is_ready = |host: &usize| self.get(*host, path).is_ok_and(|it| it.contains(" 200 "));
        wait_until("readiness", || self.running.keys().all(is_ready));
        self.await_job();
    }

    pub(super) fn await_job(&self) {
        let count = || self.runs.lock().unwrap().len();
        let enough = count() + 3;
        wait_until("the job", || count() >= enough);
    }

    pub(super) fn await_voters(&self, hosts: &[usize]) {
        wait_until("the voters", || {
            hosts.iter().all(|it| self.voters(*it) == hosts)
        });
    }

    fn voters(&self, host: usize) -> Vec<usize> {
        let conf = self.ask(host, "conf");
        let votes =
            |it: &usize| conf.contains(&format!("={}:2888:3888:participant", names(&[*it])));
        (0..HOSTS).filter(votes).collect()
    }

    pub(super) fn await_log(&self, host: usize, text: &str) {
        wait_until(text, || {
            self.home.read(&format!("{host}.log")).contains(text)
        });
    }

    /// Checks that no run was lost or overlapped a later leadership, and prints the longest pause.
    pub(super) fn check_runs(&mut self, period: &str) {
        self.await_job();
        let mut runs = self.runs.lock().unwrap().clone();
        runs.sort();
        let mut pause = Duration::ZERO;
        for pair in runs.windows(2) {
            assert!(pair[0].count < pair[1].count, "{pair:?}");
            if pair[1].at > self.reported {
                pause = pause.max(pair[1].at.duration_since(pair[0].at));
            }
        }
        eprintln!("{period}: at most {pause:.2?} between two runs");
        self.reported = Instant::now();
    }

    fn ask(&self, host: usize, command: &str) -> String {
        word(self.address(host, 2181), command).unwrap_or_default()
    }

    fn get(&self, host: usize, path: &str) -> io::Result<String> {
        let port = manifest(&["readinessProbe", "port:"]).parse().unwrap();
        let mut stream = TcpStream::connect(self.address(host, port))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for host in Vec::from_iter(self.running.keys().copied()) {
            self.kill(host);
            if thread::panicking()
                && let Ok(log) = std::fs::read_to_string(self.home.path(&format!("{host}.log")))
            {
                let lines = Vec::from_iter(log.lines());
                eprintln!(
                    "replica {host}:\n{}",
                    lines[lines.len().saturating_sub(25)..].join("\n")
                );
            }
        }
    }
}
