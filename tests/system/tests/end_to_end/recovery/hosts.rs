//! The hosts on which the procedures run.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_proto::ErrorCode;
use quorate_testkit::cluster::Cluster;
use quorate_testkit::ports::free_ports;
use quorate_testkit::process::Home;
use quorate_testkit::program::CommandOutput;
use quorate_testkit::raw::{LONG_SESSION, RawClient, Session};
use quorate_testkit::{eventually, manual, ours, wait_until};

/// Stand-ins for the commands of systemd.
const SYSTEMD: &str = r#"
systemctl() {
    [ "$1 $2" != "enable --now" ] || set -- start "$3"
    [ "$2" = quorate ] && quorate-server "$1" /etc/quorate/zoo.cfg
}
journalctl() { [ "$*" = "--unit quorate" ] && cat /var/lib/quorate/quorate-server.log; }
# A loop that waits for a state fails after a minute.
sleep() { ((SECONDS < 60)); command sleep 0.1; }
"#;

/// The hosts of an ensemble, in the layout of `quorate-server cluster`.
pub(super) struct Hosts {
    pub(super) root: Home,
    pub(super) ids: Vec<u16>,
    /// The first of the client ports, the quorum ports and the election ports.
    ports: [u16; 3],
}

impl Hosts {
    /// Configures `count` servers like the manual, with additional `settings`, and starts none.
    pub(super) fn new(count: u16, settings: &str) -> Self {
        let hosts = Hosts {
            root: Home::temporary(),
            ids: (1..=count).collect(),
            ports: [(); 3].map(|()| free_ports(count)),
        };
        let members: Vec<String> = hosts.ids.iter().map(|id| hosts.line(*id)).collect();
        let settings = Cluster::settings()
            .with_lines(&settings_of_the_manual())
            .with("tickTime", 1000)
            .with("initLimit", 30)
            // A member that has rejected its leader retries after this many ticks.
            .with("syncLimit", 5)
            .with("preAllocSize", 64)
            .with_lines(settings)
            .with_lines(&members.join("\n"));
        for id in 1..=count {
            hosts.home(id).set_id(id);
            hosts.home(id).write_zoo_cfg(settings.iter());
        }
        hosts
    }

    /// Returns a serving ensemble in which every server has `/before`.
    pub(super) fn running(count: u16, settings: &str) -> Self {
        let hosts = Hosts::new(count, settings);
        hosts.start(&hosts.ids);
        hosts.create(1, "/before");
        hosts.assert_have(&hosts.ids, "/before");
        hosts
    }

    pub(super) fn home(&self, id: u16) -> Home {
        self.root.below(&format!("quorate-cluster/server-{id}"))
    }

    pub(super) fn address(&self, id: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[0] + id - 1).into()
    }

    pub(super) fn line(&self, id: u16) -> String {
        let [_, quorum, election] = self.ports.map(|first| first + id - 1);
        format!(
            "server.{id}=127.0.0.1:{quorum}:{election};{}",
            self.address(id)
        )
    }

    /// Runs a script in `dir`, with the data directory and the client port of server `id`.
    pub(super) fn run_in(&self, dir: &Home, id: u16, script: &str) -> CommandOutput {
        let home = self.home(id);
        let script = format!("set -e\n{SYSTEMD}{script}");
        let script = script.replace("/etc/quorate", home.dir().to_str().unwrap());
        let script = script.replace("/var/lib/quorate", home.data_dir().to_str().unwrap());
        let mut shell = dir.shell(&ours::programs(), &script);
        CommandOutput::by(shell.env("QUORATE_SERVER", self.address(id).to_string()))
    }

    pub(super) fn run(&self, id: u16, script: &str) -> CommandOutput {
        self.run_in(&self.home(id), id, script)
    }

    /// Runs a script that has to succeed on each of these hosts in turn.
    #[track_caller]
    pub(super) fn on(&self, ids: &[u16], script: &str) {
        for id in ids {
            self.run(*id, script).ends_with(0);
        }
    }

    #[track_caller]
    pub(super) fn start(&self, ids: &[u16]) {
        self.on(ids, "quorate-server start zoo.cfg");
    }

    #[track_caller]
    pub(super) fn stop(&self, ids: &[u16]) {
        self.on(ids, "quorate-server stop zoo.cfg");
    }

    /// Waits until a command prints `text`.
    pub(super) fn await_output(&self, id: u16, command: &str, text: &str) {
        let what = format!("`{command}` on server {id} prints {text:?}");
        wait_until(&what, || self.run(id, command).out.contains(text));
    }

    /// Returns the ensemble id that `status` prints.
    #[track_caller]
    pub(super) fn ensemble_id(&self, id: u16) -> String {
        let said = self.run(id, "quorate-server status zoo.cfg");
        let mut lines = said.out.lines();
        let found = lines.find_map(|line| line.strip_prefix("Ensemble id: "));
        found.expect("status prints the id").to_owned()
    }

    /// Waits until a server serves, and connects to it.
    pub(super) fn client(&self, id: u16) -> RawClient {
        let session = Session::new(LONG_SESSION);
        eventually(&format!("server {id} serves"), || {
            let is_serving = self.run(id, "quorate-server status zoo.cfg").code == Some(0);
            is_serving.then(|| RawClient::attach(self.address(id), &session))?
        })
    }

    #[track_caller]
    pub(super) fn create(&self, id: u16, path: &str) {
        assert_eq!(self.client(id).create(path, b"", 0), ErrorCode::OK);
    }

    pub(super) fn has(&self, id: u16, path: &str) -> bool {
        let mut client = self.client(id);
        client.sync();
        client.exists(path)
    }

    #[track_caller]
    pub(super) fn assert_have(&self, ids: &[u16], path: &str) {
        for id in ids {
            assert!(self.has(*id, path), "server {id} lacks {path}");
        }
    }

    /// Checks that a server has kept and reported one copy, with `path`. Returns its file name.
    #[track_caller]
    pub(super) fn assert_copy_has(&self, id: u16, path: &str) -> String {
        let dump = "quorate-server snapshot dump /var/lib/quorate/replaced/*";
        self.run(id, dump).ends_with(0).has(path);
        let name = self
            .run(id, "ls /var/lib/quorate/replaced")
            .out
            .trim()
            .to_owned();
        self.run(id, "quorate-server check zoo.cfg")
            .has(&format!("{name} contains committed data"));
        let report = format!("{} has set aside committed data", self.address(id));
        self.run(id, "quorate-cli doctor").ends_with(1).has(&report);
        name
    }

    /// Makes server 1 standalone, and creates `/alone` on it. Returns the ensemble's `zoo.cfg`.
    pub(super) fn run_first_alone(&self) -> String {
        let ensemble = self.home(1).read("zoo.cfg");
        self.on(&[1], "sed -i '/^server\\.[^1]/d' zoo.cfg");
        self.start(&[1]);
        self.create(1, "/alone");
        ensemble
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for id in &self.ids {
            let stopped = self.run(*id, "quorate-server stop --data-dir /var/lib/quorate");
            if std::thread::panicking() {
                let log = self.run(*id, "tail -n 30 /var/lib/quorate/quorate-server.log");
                eprintln!("server {id}: {}{}", log.out, stopped.err);
            }
        }
    }
}

/// Returns the manual's `zoo.cfg`, without its paths and addresses.
fn settings_of_the_manual() -> String {
    let page = manual::page("installation");
    let example = page
        .split("```")
        .find_map(|block| block.strip_prefix("properties\n"))
        .unwrap();
    let lines = example
        .lines()
        .filter(|line| !line.starts_with("dataDir") && !line.starts_with("server."));
    Vec::from_iter(lines).join("\n")
}
