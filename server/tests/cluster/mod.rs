//! End-to-end tests of `quorate-server cluster`, on ensembles of real processes.

#![allow(
    clippy::unwrap_used,
    reason = "the helpers of a test fail it like the test itself"
)]

mod backups;
mod lost_data;
mod tls;

use std::{
    fs,
    net::TcpListener,
    ops::Deref,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use quorate_proto::{ErrorCode, OpCode};
use quorate_testkit::eventually;
use quorate_testkit::ports::{free_port, free_ports};
use quorate_testkit::process::{Home, Signal, signal};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::raw::{LONG_SESSION, RawClient, reconfig};
use rustix::io::Errno;

use crate::PROGRAM;

/// Files in the directory of each server.
const PID_FILE: &str = "data/zookeeper_server.pid";
const LOG: &str = "data/quorate-server.log";

/// Keeps a busy machine from causing an election.
const TOLERANT: &str = "--set leaderSilenceLimit=0";

/// A temporary directory with an ensemble in `zk`. Stops the servers on drop.
struct Site {
    home: Home,
    /// The flags of a first start: [`TOLERANT`], and reserved ports for up to five servers.
    flags: String,
}

/// Returns the cells of the `status` table, without its heading and the remarks below it.
fn rows(said: &CommandOutput) -> Vec<Vec<&str>> {
    let rows = said.out.lines().skip(1);
    let rows = rows.filter(|line| !line.starts_with("server ") && !line.contains(" serve"));
    rows.map(|row| {
        let cells = row.split("  ").map(str::trim);
        cells.filter(|cell| !cell.is_empty()).collect()
    })
    .collect()
}

impl Site {
    fn new() -> Site {
        let flag = |kind| format!("--{kind}-port={}", free_ports(5));
        let ports = ["client", "quorum", "election"].map(flag).join(" ");
        Site {
            home: Home::temporary(),
            flags: format!("{TOLERANT} {ports}"),
        }
    }

    /// Starts an ensemble of `nodes` servers.
    #[track_caller]
    fn running(nodes: u16) -> Site {
        let site = Site::new();
        site.start(nodes).ends_with(0);
        site
    }

    /// Returns the directory of server `id`.
    fn server(&self, id: usize) -> Home {
        self.below(&format!("zk/server-{id}"))
    }

    /// Runs `quorate-server` with the arguments in `line`.
    fn command(&self, line: &str) -> CommandOutput {
        let mut command = self.home.command(PROGRAM, line);
        // These single-server variables must not be applied to all servers.
        command
            .env("ZOOPIDFILE", self.path("pid"))
            .env("ZOO_LOG_DIR", self.path("logs"));
        CommandOutput::by(&mut command)
    }

    /// Runs `cluster` on the ensemble in `zk`. `line` starts with the subcommand.
    fn cluster(&self, line: &str) -> CommandOutput {
        self.command(&format!("cluster {line} --dir zk"))
    }

    /// Like `cluster`, for remote servers.
    fn over_ssh(&self, line: &str) -> CommandOutput {
        self.cluster(&format!("{line} --ssh ./ssh"))
    }

    /// Starts `nodes` servers on the reserved ports.
    fn start(&self, nodes: u16) -> CommandOutput {
        self.cluster(&format!("start --nodes {nodes} {}", self.flags))
    }

    /// Runs a single-server command on server `id`.
    fn on_server(&self, id: usize, action: &str) -> CommandOutput {
        let dir = format!("zk/server-{id}");
        self.command(&format!(
            "{action} --pid-file {dir}/{PID_FILE} {dir}/zoo.cfg"
        ))
    }

    /// Asserts that `status` reports `serving` of `all` servers serving, and returns its output.
    #[track_caller]
    fn assert_serving(&self, serving: usize, all: usize) -> CommandOutput {
        let said = self.cluster("status");
        let summary = format!("{serving} of {all} servers serving");
        said.ends_with(i32::from(serving < all)).has(&summary);
        said
    }

    /// Takes a backup, and returns its file.
    #[track_caller]
    fn back_up(&self) -> String {
        backup(self.cluster("backup backups").ends_with(0))
    }

    fn restore(&self, backup: &str) -> CommandOutput {
        self.cluster(&format!("restore {backup}"))
    }

    /// Installs a fake ssh, for which each host is a local directory.
    fn fake_ssh(&self) {
        let path = self.path("ssh");
        let bin = Path::new(PROGRAM).parent().unwrap();
        // Without ConnectTimeout, ssh waits minutes for a host that is down.
        let script = format!(
            "#!/bin/sh\nset -e\nunset ZOOPIDFILE ZOO_LOG_DIR\nPATH='{}':$PATH\ncd '{}'\n\
             while [ $1 = -o ]; do options=\"$options $2\"; shift 2; done\n\
             if [ -e down-$1 ]; then\n\
             case $options in *ConnectTimeout=*) ;; *) sleep 600;; esac\n\
             echo \"connect to host $1: timed out\" >&2\nexit 255\nfi\n\
             mkdir -p $1\ncd $1\nshift\nexec sh -c \"$*\"\n",
            bin.display(),
            self.dir().display(),
        );
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Starts one server on each of three hosts. Returns the output and the client port.
    fn start_on_three_hosts(&self, flags: &str) -> (CommandOutput, u16) {
        self.fake_ssh();
        let [clients, quorum, election] = [(); 3].map(|()| free_port());
        let said = self.over_ssh(&format!(
            "start --hosts 127.0.0.2,127.0.0.3,127.0.0.4 --client-port {clients} \
             --quorum-port {quorum} --election-port {election} {TOLERANT} {flags}"
        ));
        (said, clients)
    }
}

impl Deref for Site {
    type Target = Home;

    fn deref(&self) -> &Home {
        &self.home
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if self.path("pid").exists() {
            self.command("stop other/zoo.cfg");
        }
        let said = self.over_ssh("stop");
        let nothing = said.err.contains("no ensemble found");
        if said.code != Some(0) && !nothing {
            eprintln!("servers may have been leaked: {said:?}");
        }
    }
}

#[test]
fn single_server_cluster_lifecycle() {
    let site = Site::new();
    let said = site.start(1);
    said.ends_with(0)
        .has("server 1 started")
        .has("serving after")
        .has("connect to 127.0.0.1:");
    let said = site.assert_serving(1, 1);
    assert_eq!(rows(&said)[0][..2], ["1", "standalone"]);
    // The single-server commands work on each server.
    site.command("status zk/server-1/zoo.cfg")
        .ends_with(0)
        .has("Mode: standalone");
    assert!(site.server(1).path(LOG).is_file());
    site.start(1)
        .ends_with(0)
        .has("server 1 is already running");
    site.cluster("restart")
        .ends_with(0)
        .has("server 1 restarted")
        .has("synced after");
    let said_again = site.cluster("status");
    assert_restarted_in_place(&said, &said_again);
    site.cluster("stop").ends_with(0).has("server 1 stopped");
    site.assert_serving(0, 1).has("not running");
    site.cluster("stop")
        .ends_with(0)
        .has("server 1 is not running");
}

#[test]
fn port_zero_picks_free_ports() {
    let site = Site::new();
    // A dedicated address keeps other tests from taking the ports before the servers bind them.
    site.cluster("start --host=127.0.0.10 --client-port=0 --quorum-port=0 --election-port=0")
        .ends_with(0)
        .has("connect to 127.0.0.10:");
    site.assert_serving(3, 3);
}

#[test]
fn edited_configuration_is_preserved() {
    let site = Site::new();
    site.start(1).ends_with(0).has("wrote zk/server-1/zoo.cfg");
    let generated = site.server(1).read("zoo.cfg");
    assert!(generated.contains("\nautopurge.purgeInterval=24\n"));
    site.cluster("stop").ends_with(0);
    let text = site.server(1).add_settings("snapcount=777") + "snapcount=777\n";
    let said = site.start(1);
    said.ends_with(0)
        .has("snapcount: unknown, and has no effect; did you mean snapCount?");
    assert!(!said.out.contains("wrote"), "{}", said.out);
    assert_eq!(site.server(1).read("zoo.cfg"), text);
    site.cluster("start --nodes 3")
        .ends_with(1)
        .has("contains an ensemble of 1, not of 3");
}

#[test]
fn restart_does_not_stop_a_server_that_could_not_start_again() {
    let site = Site::running(1);
    site.server(1).add_settings("tickTime=abc");
    site.cluster("restart")
        .ends_with(1)
        .has("server 1 was not restarted")
        .has("The server was not stopped");
    site.assert_serving(1, 1);
}

#[test]
#[ignore = "slow"]
fn restart_stops_no_server_if_any_could_not_start_again() {
    let site = Site::running(3);
    // The leader would be restarted last.
    let leader = leader_of(&site.cluster("status"));
    let text = site.server(leader).read("zoo.cfg");
    let port = |id: usize| format!(";127.0.0.1:{}\n", client_ports(&site)[id - 1]);
    let (own, taken) = (port(leader), port(leader % 3 + 1));
    for (wrong, why) in [
        (format!("{text}snapCount=abc\n"), "snapCount"),
        (text.replace(&own, &taken), "is in use by process"),
        (
            format!("{text}server.4=127.0.0.1:1:2\nserver.5=127.0.0.1:1:2\n"),
            "is also the address of server 4",
        ),
    ] {
        site.server(leader).write("zoo.cfg", &wrong);
        let said = site.cluster("restart");
        said.ends_with(1)
            .has(&format!("server {leader} was not restarted"))
            .has(why);
        assert!(ids_of(&said, "restarted").is_empty(), "{}", said.out);
    }
}

#[test]
#[ignore = "slow"]
fn restart_preserves_the_quorum() {
    let site = Site::running(3);
    site.on_server(3, "stop").ends_with(0);
    // Simulate a member that is managed elsewhere.
    fs::rename(site.path("zk/server-3"), site.path("elsewhere")).unwrap();
    site.assert_serving(2, 3).has("3   not reached");
    let said = site.cluster("restart");
    said.ends_with(1)
        .has("stopping this server would lose the quorum; already down: server 3");
    assert!(ids_of(&said, "restarted").is_empty(), "{}", said.out);
    client(&site, 1).create("/served", b"", 0);
    fs::rename(site.path("elsewhere"), site.path("zk/server-3")).unwrap();
    site.cluster("start").ends_with(0);
    site.cluster("restart").ends_with(0);
}

#[test]
#[ignore = "slow"]
fn restart_rejects_a_quorum_password_that_would_drop_a_member() {
    let site = Site::running(3);
    site.cluster("stop").ends_with(0);
    let jaas = site.path("jaas");
    let set_password = |password: &str| {
        let text = format!(
            "QuorumServer {{ M required user_zk={password}; }};
             QuorumLearner {{ M required username=zk password={password}; }};"
        );
        fs::write(&jaas, text).unwrap();
    };
    set_password("old");
    for id in 1..=3 {
        site.server(id).add_settings(&format!(
            "quorum.auth.enableSasl=true\nquorum.auth.learnerRequireSasl=true\n\
             quorum.auth.serverRequireSasl=true\njava.security.auth.login.config={}",
            jaas.display()
        ));
    }
    site.cluster("start").ends_with(0);
    set_password("new");
    site.on_server(1, "restart")
        .ends_with(1)
        .has("could not rejoin");

    // Server 1 then accepts the new password, but is outside the quorum.
    site.on_server(1, "stop").ends_with(0);
    site.on_server(1, "start").ends_with(0);
    site.assert_serving(2, 3);
    site.on_server(2, "restart")
        .ends_with(1)
        .has("would lose the quorum");
}

/// Enables reconfiguration by a superuser with the password "secret".
const RECONFIG: &str = "--set reconfigEnabled=true \
    --set DigestAuthenticationProvider.superDigest=super:lK75jTNcA+U9vtVEw5vB51mj/w4=";

/// Removes a server from the ensemble of this client.
fn remove_from(mut client: RawClient, id: &str) {
    client.authenticate("digest", b"super:secret");
    let removal = reconfig(None, Some(id));
    assert_eq!(client.ask(OpCode::Reconfig, &removal), ErrorCode::OK);
}

#[test]
#[ignore = "slow"]
fn removed_server_is_skipped() {
    let site = Site::new();
    let started = site.cluster(&format!("start --nodes 4 {RECONFIG} {}", site.flags));
    started.ends_with(0);
    remove_from(client(&site, 1), "4");
    let advice = "server 4 is no longer a member and was skipped: stop it with \
                  `quorate-server stop zk/server-4/zoo.cfg`, and move zk/server-4 away";
    let said = wait_for_output("3 of 3 servers serving", || site.cluster("status"));
    said.ends_with(0).has("4   removed, runs").has(advice);
    let said = site.cluster("restart");
    let mut restarted = ids_of(said.ends_with(0).has(advice), "restarted");
    restarted.sort_unstable();
    assert_eq!(restarted, [1, 2, 3]);
}

#[test]
fn stop_fails_for_a_running_server_without_a_pid_file() {
    let site = Site::running(1);
    let file = site.server(1).path(PID_FILE);
    let (pid, away) = (fs::read_to_string(&file).unwrap(), site.path("pid"));
    fs::rename(&file, &away).unwrap();
    site.cluster("stop")
        .ends_with(1)
        .has("server 1 was not stopped")
        .has(&format!("stop process {}", pid.trim()));
    fs::rename(away, file).unwrap();
    site.cluster("stop").ends_with(0);
}

#[test]
#[ignore = "slow"]
fn restart_begins_with_servers_that_are_not_serving() {
    let site = Site::running(3);
    // Give server 2 wrong addresses for its peers.
    let text = site.server(2).read("zoo.cfg");
    let elsewhere = |line: &str| match line.strip_prefix("server.") {
        Some(rest) if !rest.starts_with("2=") => {
            let [quorum, election] = [0; 2].map(|_| free_port());
            let (id, (_, client)) = (&rest[..1], rest.split_once(';').unwrap());
            format!("server.{id}=127.0.0.1:{quorum}:{election};{client}\n")
        }
        _ => format!("{line}\n"),
    };
    let astray: String = text.lines().map(elsewhere).collect();
    site.server(2).write("zoo.cfg", &astray);
    site.cluster("restart --wait 2")
        .ends_with(1)
        .has("server 2 is running but not serving");
    site.server(2).write("zoo.cfg", &text);
    let said = site.cluster("restart");
    let restarted = ids_of(said.ends_with(0), "restarted");
    assert_eq!((restarted.len(), restarted[0]), (3, 2));
    leader_of(site.cluster("status").ends_with(0));
}

#[test]
fn start_rejects_the_myid_of_another_server() {
    let site = Site::running(3);
    site.on_server(1, "stop").ends_with(0);
    site.server(1).write("data/myid", "3\n");
    let wrong = "contains \"3\", but the directory server-1 belongs to server 1";
    site.cluster("start").ends_with(1).has(wrong);
    site.assert_serving(2, 3).has(wrong);
    site.server(1).write("data/myid", "1\n");
    site.cluster("start").ends_with(0);
}

#[test]
fn paused_server_is_reported() {
    let site = Site::running(1);
    let pid = site.server(1).read(PID_FILE).parse().unwrap();
    signal(pid, Signal::STOP);
    let said = site.cluster("start");
    signal(pid, Signal::CONT);
    said.ends_with(1).has(&format!(
        "cannot query server 1: it is paused; resume it with `kill -CONT {pid}`"
    ));
}

#[test]
#[ignore = "slow"]
fn restart_applies_a_changed_client_port() {
    let site = Site::running(3);
    let (old, ports) = (client_ports(&site), [(); 3].map(|()| free_port()));
    let ending = |port: u16| format!(";127.0.0.1:{port}\n");
    for id in 1..=3 {
        let mut text = site.server(id).read("zoo.cfg");
        for (old, new) in old.iter().zip(ports) {
            text = text.replace(&ending(*old), &ending(new));
        }
        site.server(id).write("zoo.cfg", &text);
    }
    let outdated = "server 3 is serving, but not on the port in its zoo.cfg";
    let said = site.cluster("status");
    let leader = leader_of(said.ends_with(0).has(outdated));
    site.on_server(3, "status")
        .ends_with(0)
        .has("restart to apply it")
        .has("Mode: ");
    let restarted = site.cluster("restart");
    let restarted = ids_of(restarted.ends_with(0), "restarted");
    assert_eq!((restarted.len(), restarted.last()), (3, Some(&leader)));
    let said = site.cluster("status");
    assert!(!said.ends_with(0).out.contains("zoo.cfg"), "{}", said.out);
    assert_eq!(client_ports(&site), ports);
}

#[test]
fn settings_are_written_into_files_that_lack_them() {
    let site = Site::new();
    let start = |flags: &str| site.cluster(&format!("start --nodes 3 {flags}"));
    let first = format!("--set tickTime=500 --set snapCount=777 {}", site.flags);
    start(&first).ends_with(0);
    let text = site.server(3).read("zoo.cfg");
    assert!(text.contains("\ntickTime=500\n"), "{text}");
    assert!(text.contains("\nsnapCount=777\n"), "{text}");
    assert!(!text.contains("tickTime=2000"), "{text}");
    // Repeating the same settings is not a conflict.
    start(&first)
        .ends_with(0)
        .has("server 3 is already running");
    // A setting that would prevent the next start is rejected.
    start("--set sslQuorum=true")
        .ends_with(1)
        .has("ssl.quorum.keyStore.location is not set");
    assert_eq!(site.server(3).read("zoo.cfg"), text);

    // A script may pass the same flags on every start, even after the files were edited.
    site.cluster("stop --client-port 1")
        .ends_with(0)
        .has("--client-port has no effect here");
    start("--set snapCount=888 --set commitLogCount=600 --client-port 1")
        .ends_with(0)
        .has("--client-port 1 has no effect")
        .has("--set snapCount=888 has no effect: zk/server-1/zoo.cfg has snapCount=777")
        .has("added the --set values to zk/server-3/zoo.cfg");
    assert_eq!(
        site.server(3).read("zoo.cfg"),
        text + "commitLogCount=600\n"
    );
    site.cluster("status --set snapCount=888")
        .ends_with(0)
        .has("--set has no effect here");
}

#[test]
fn start_failure_reports_the_cause() {
    let site = Site::running(1);
    site.cluster("stop").ends_with(0);
    site.server(1).add_settings("tickTime=0");
    site.cluster("start")
        .ends_with(1)
        .has("server 1 was not started: exit status: 1")
        .has("tickTime must be greater than 0");
}

#[test]
fn invalid_cluster_arguments_are_rejected() {
    let site = Site::new();
    for action in ["stop", "restart", "status"] {
        site.cluster(action)
            .ends_with(1)
            .has("no ensemble found in zk");
    }
    site.cluster("start --data-dir d --pid-file p")
        .ends_with(1)
        .has("--data-dir, --pid-file would be the same for all servers");
    site.cluster("start --set dataDir=d --set dataLogDir")
        .ends_with(1)
        .has("dataDir, dataLogDir would be the same for all servers");
    site.cluster("start --client-port 0 --hosts a,b")
        .ends_with(1)
        .has("only supported for local servers");
    site.cluster("start --nodes 0").ends_with(2);
    // The message names the listeners on all addresses, so no other test may get this port.
    let port = free_port();
    let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let why = format!("the client port {port} of server 1 is in use by process");
    let said = site.cluster(&format!("start --client-port {port}"));
    said.ends_with(1).has(&why);
    assert!(
        !site.path("zk").exists(),
        "a rejected command must create nothing"
    );
}

#[test]
fn ssh_failure_names_the_host() {
    let site = Site::new();
    site.cluster("start --hosts zk1,zk2 --ssh false")
        .ends_with(1)
        .has("false zk1: `mkdir -p zk/server-1");
    site.cluster("start --hosts zk1 --ssh /none/ssh")
        .ends_with(1)
        .has("see --ssh");
    assert!(
        !site.path("zk").exists(),
        "a rejected command must create nothing"
    );
}

#[test]
#[ignore = "slow"]
fn remote_server_lifecycle() {
    let site = Site::new();
    site.fake_ssh();
    let (host, port) = ("127.0.0.9", free_port());
    site.over_ssh(&format!("start --hosts {host} --client-port {port}"))
        .ends_with(0)
        .has("server 1 started")
        .has(&format!("connect to {host}:{port}"));
    let copy = site.path("127.0.0.9/zk/server-1/zoo.cfg");
    assert_eq!(
        fs::read_to_string(copy).unwrap(),
        site.server(1).read("zoo.cfg")
    );
    assert!(site.path("127.0.0.9/zk/server-1/data/version-2").is_dir());
    let said = site.over_ssh("status");
    said.ends_with(0);
    let pid = fs::read_to_string(site.path("127.0.0.9/zk/server-1/data/zookeeper_server.pid"));
    assert_eq!(rows(&said)[0].last().unwrap(), &pid.unwrap());
    let other = free_port();
    let [old, new] = [port, other].map(|port| format!("clientPort={port}"));
    site.server(1).write(
        "zoo.cfg",
        &site.server(1).read("zoo.cfg").replace(&old, &new),
    );
    site.over_ssh("restart")
        .ends_with(0)
        .has("server 1 restarted");
    site.over_ssh("status")
        .ends_with(0)
        .has(&format!("{host}:{other}"));
    site.over_ssh("stop").ends_with(0).has("server 1 stopped");
}

/// Returns the ids in lines such as `server 2 stopped`, in output order.
fn ids_of(said: &CommandOutput, done: &str) -> Vec<usize> {
    let line = |line: &str| {
        let id = line.strip_prefix("server ")?.strip_suffix(done)?;
        Some(id.trim().parse::<usize>().unwrap())
    };
    said.out.lines().filter_map(line).collect()
}

/// Returns the leader's id.
fn leader_of(status: &CommandOutput) -> usize {
    let mut others = rows(status);
    others.retain(|row| row[1] != "follower");
    let roles: Vec<_> = others.iter().map(|row| row[1]).collect();
    assert_eq!(roles, ["leader"], "{}", status.out);
    others[0][0].parse().unwrap()
}

/// Compares the `status` output from before and after a restart.
#[track_caller]
fn assert_restarted_in_place(before: &CommandOutput, after: &CommandOutput) {
    let (before, after) = (rows(before), rows(after));
    assert_eq!(before.len(), after.len());
    for (before, after) in before.iter().zip(after) {
        assert_eq!(before[2], after[2], "the client address must not change");
        assert_ne!(before.last(), after.last(), "the pid must change");
    }
}

/// Repeats a command until it prints `phrase`.
fn wait_for_output(phrase: &str, command: impl Fn() -> CommandOutput) -> CommandOutput {
    eventually(phrase, || {
        Some(command()).filter(|said| said.out.contains(phrase))
    })
}

#[test]
#[ignore = "slow"]
fn ensemble_restarts_and_stops_its_leader_last() {
    let site = Site::new();
    let said = site.start(3);
    said.ends_with(0).has("connect to 127.0.0.1:");
    let before = site.assert_serving(3, 3);
    let leader = leader_of(&before);
    said.has("all servers are serving after")
        .has(&format!("server {leader} is the leader"));
    site.command(&format!("status zk/server-{leader}/zoo.cfg"))
        .ends_with(0)
        .has("Mode: leader");

    for id in 1..=3 {
        let told = if id == leader {
            "LEADING: this server leads".to_owned()
        } else {
            format!("FOLLOWING: synchronized with the leader leader={leader}")
        };
        assert!(
            site.server(id).read(LOG).contains(&told),
            "server {id}: {told}"
        );
    }

    let said = site.cluster("restart");
    said.ends_with(0);
    let restarted = ids_of(&said, "restarted");
    assert_eq!((restarted.len(), restarted.last()), (3, Some(&leader)));
    let after = site.cluster("status");
    let leader = leader_of(&after);
    assert_restarted_in_place(&before, &after);

    // The probe that requested votes before the restart must not be logged as a member.
    for id in 1..=3 {
        let log = site.server(id).read(LOG);
        assert!(
            log.contains("election connection established server="),
            "{log}"
        );
        assert!(
            !log.contains("established server=0") && !log.contains("election port server=0"),
            "{log}"
        );
    }

    let stopped = ids_of(site.cluster("stop").ends_with(0), "stopped");
    assert_eq!((stopped.len(), stopped.last()), (3, Some(&leader)));
    site.assert_serving(0, 3);
}

#[test]
fn start_relaunches_only_the_killed_server() {
    let site = Site::running(3);
    let status = site.cluster("status");
    let leader = leader_of(&status);
    let pid = rows(&status)[leader - 1].last().unwrap().parse();
    signal(pid.unwrap(), Signal::KILL);
    let said = site.cluster("start");
    said.ends_with(0);
    assert_eq!(ids_of(&said, "started"), [leader]);
    assert_eq!(ids_of(&said, "is already running").len(), 2);
    leader_of(site.cluster("status").ends_with(0));
}

#[test]
#[ignore = "slow"]
fn remote_ensemble_lifecycle() {
    let site = Site::new();
    let (said, _) = site.start_on_three_hosts("");
    said.ends_with(0).has("all servers are serving");
    leader_of(site.over_ssh("status").ends_with(0));
    let taken = site.over_ssh("backup backups");
    assert_eq!(taken.ends_with(0).out.matches("has this data").count(), 3);
    site.over_ssh(&format!("restore {}", backup(&taken)))
        .ends_with(0)
        .has("server 3 restored");
    for (action, done) in [("restart", "restarted"), ("stop", "stopped")] {
        assert_eq!(ids_of(site.over_ssh(action).ends_with(0), done).len(), 3);
    }
}

#[test]
#[ignore = "slow"]
fn unreachable_host_does_not_block_commands() {
    let site = Site::new();
    site.start_on_three_hosts("").0.ends_with(0);
    let pid = site.below("127.0.0.3/zk/server-2").read(PID_FILE);
    signal(pid.parse().unwrap(), Signal::KILL);
    let down = site.path("down-127.0.0.3");
    fs::write(&down, "").unwrap();
    wait_for_output("2 of 3 servers serving", || site.over_ssh("status"))
        .ends_with(1)
        .has("2   not reached")
        .has("connect to host 127.0.0.3: timed out");
    let said = site.over_ssh("restart");
    said.ends_with(1)
        .has("server 2 was not restarted")
        .has("timed out");
    assert!(ids_of(&said, "restarted").is_empty(), "{}", said.out);
    let said = site.over_ssh("stop");
    said.ends_with(1).has("server 2 was not stopped");
    assert_eq!(ids_of(&said, "stopped").len(), 2);
    fs::remove_file(down).unwrap();
    site.over_ssh("start").ends_with(0);
}

#[test]
#[ignore = "slow"]
fn removed_remote_member_is_not_started_again() {
    let site = Site::new();
    let flags = format!("--set admin.serverPort=0 {RECONFIG}");
    let (said, clients) = site.start_on_three_hosts(&flags);
    said.ends_with(0);
    let address = format!("127.0.0.2:{clients}").parse().unwrap();
    remove_from(RawClient::connect(address, LONG_SESSION), "3");
    wait_for_output("2 of 2 servers serving", || site.over_ssh("status"));
    site.over_ssh("stop").ends_with(0);
    let said = site.over_ssh("start");
    said.ends_with(0).has("server 3 is no longer a member");
    assert_eq!(ids_of(&said, "started"), [1, 2]);
    site.over_ssh("status")
        .ends_with(0)
        .has("2 of 2 servers serving");
}

/// Returns the client ports that `status` reports.
fn client_ports(site: &Site) -> Vec<u16> {
    let said = site.cluster("status");
    let rows = rows(&said).into_iter();
    rows.map(|row| row[2].rsplit_once(':').unwrap().1.parse().unwrap())
        .collect()
}

/// Connects a client to server `id`.
fn client(site: &Site, id: usize) -> RawClient {
    let status = site.cluster("status");
    let address = rows(&status)[id - 1][2].parse().unwrap();
    RawClient::connect(address, LONG_SESSION)
}

/// Returns the file name that `cluster backup` printed.
fn backup(said: &CommandOutput) -> String {
    let line = said.out.lines().find(|line| line.starts_with("backups/"));
    let (file, _) = line.unwrap().split_once(": ").unwrap();
    file.to_owned()
}

#[test]
fn start_reports_consoles_and_ports_that_are_taken() {
    let site = Site::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = [
        "admin.console.enabled=true",
        "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
        "metricsProvider.httpHost=127.0.0.1",
        &format!(
            "metricsProvider.httpPort={}",
            taken.local_addr().unwrap().port()
        ),
    ];
    let settings = settings.join(" --set ");
    let console = "server 1 has its web console at http://127.0.0.1:";
    site.cluster(&format!("start --nodes 1 {} --set {settings}", site.flags))
        .has("set metricsProvider.httpPort to a free port")
        .has(console);
    site.cluster("status").ends_with(0).has(console);
}

#[test]
fn host_or_directory_with_a_leading_dash_is_not_an_option() {
    let site = Site::new();
    site.over_ssh("start --hosts=-V")
        .ends_with(2)
        .has("without a leading dash");
    let started = site.command(&format!("cluster start --nodes 1 --dir=-x {}", site.flags));
    let stopped = site.command("cluster stop --dir=-x");
    started.ends_with(0);
    stopped.ends_with(0);
}

#[test]
fn set_needs_no_support_for_fsync_but_fails_on_its_other_errors() {
    let site = Site::running(1);
    site.write("fsync.c", include_str!("failing_fsync.c"));
    CommandOutput::succeed(&mut site.home.command("cc", "-shared -fPIC fsync.c -o fsync.so"));
    for (error, setting, is_applied) in [
        (Errno::IO, "snapCount=777", false),
        (Errno::INVAL, "snapCount=777", true),
        (Errno::OPNOTSUPP, "commitLogCount=600", true),
    ] {
        site.cluster("stop").ends_with(0);
        let line = format!("cluster start --dir zk --set {setting}");
        let mut start = site.home.command(PROGRAM, &line);
        start.env("LD_PRELOAD", site.path("fsync.so"));
        start.env("FSYNC_ERROR", error.raw_os_error().to_string());
        CommandOutput::by(&mut start).ends_with((!is_applied).into());
        assert_eq!(site.server(1).read("zoo.cfg").contains(setting), is_applied);
    }
}
