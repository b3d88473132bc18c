//! `quorate-server cluster`, driven as its users drive it: whole ensembles of processes.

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
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

use quorate_proto::{ErrorCode, OpCode, ReconfigRequest};
use quorate_testkit::eventually;
use quorate_testkit::ports::{free_port, free_ports};
use quorate_testkit::program::Said;
use quorate_testkit::raw::RawClient;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// A directory with an ensemble in `zk`. Whatever still runs at the end is ended.
struct Site {
    dir: TempDir,
    ports: [String; 3],
}

/// The cells of the table that `status` prints, without its heading.
fn rows(said: &Said) -> Vec<Vec<&str>> {
    let rows = said.out.lines().skip(1);
    let rows = rows.filter(|line| !line.contains(" serve"));
    rows.map(|row| {
        let cells = row.split("  ").map(str::trim);
        cells.filter(|cell| !cell.is_empty()).collect()
    })
    .collect()
}

/// Returns the flags for ports of up to `nodes` servers, which stay theirs while they are down.
fn port_flags(nodes: u16) -> [String; 3] {
    ["client", "quorum", "election"].map(|kind| format!("--{kind}-port={}", free_ports(nodes)))
}

impl Site {
    fn new() -> Site {
        Site {
            dir: TempDir::new().unwrap(),
            ports: port_flags(5),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, arguments: &[&str]) -> Said {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-server"));
        for variable in [
            "RUST_LOG",
            "JVMFLAGS",
            "SERVER_JVMFLAGS",
            "ZOOCFGDIR",
            "ZOOCFG",
        ] {
            command.env_remove(variable);
        }
        command.current_dir(self.dir.path()).args(arguments);
        // A single place for the files of one server must not become that of all.
        command
            .env("ZOOPIDFILE", self.path("pid"))
            .env("ZOO_LOG_DIR", self.path("logs"));
        Said::by(&mut command)
    }

    fn cluster(&self, action: &str, arguments: &[&str]) -> Said {
        self.command(&[&["cluster", action, "--dir", "zk"], arguments].concat())
    }

    fn ports(&self) -> [&str; 3] {
        self.ports.each_ref().map(String::as_str)
    }

    /// Starts so many servers on the ports of this site.
    fn start(&self, nodes: &str) -> Said {
        self.cluster("start", &[&["--nodes", nodes], &self.ports()[..]].concat())
    }

    fn zoo_cfg(&self, id: i64) -> String {
        fs::read_to_string(self.path(&format!("zk/server-{id}/zoo.cfg"))).unwrap()
    }

    /// A program in the place of ssh: each host is a directory of this machine.
    fn fake_ssh(&self) -> PathBuf {
        let path = self.path("ssh");
        let bin = Path::new(env!("CARGO_BIN_EXE_quorate-server"))
            .parent()
            .unwrap();
        // A host that is down keeps ssh waiting for minutes unless it is told otherwise.
        let script = format!(
            "#!/bin/sh\nset -e\nunset ZOOPIDFILE ZOO_LOG_DIR\nPATH={}:$PATH\ncd {}\n\
             while [ $1 = -o ]; do options=\"$options $2\"; shift 2; done\n\
             if [ -e down-$1 ]; then\n\
             case $options in *ConnectTimeout=*) ;; *) sleep 600;; esac\n\
             echo \"connect to host $1: timed out\" >&2\nexit 255\nfi\n\
             mkdir -p $1\ncd $1\nshift\nexec sh -c \"$*\"\n",
            bin.display(),
            self.dir.path().display(),
        );
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if self.path("pid").exists() {
            self.command(&["stop", "other/zoo.cfg"]);
        }
        let ssh = self.path("ssh");
        let said = self.cluster("stop", &["--ssh", &ssh.display().to_string()]);
        let nothing = said.err.contains("there is no ensemble");
        if said.code != Some(0) && !nothing {
            eprintln!("servers may be left over: {said:?}");
        }
    }
}

#[test]
fn an_ensemble_of_one() {
    let site = Site::new();
    let said = site.start("1");
    said.ends_with(0)
        .has("server 1 started")
        .has("it serves after")
        .has("connect to 127.0.0.1:");
    let said = site.cluster("status", &[]);
    said.ends_with(0).has("1 of 1 servers serve");
    assert_eq!(rows(&said)[0][..2], ["1", "standalone"]);
    // Each server is one like any other.
    site.command(&["status", "zk/server-1/zoo.cfg"])
        .ends_with(0)
        .has("Mode: standalone");
    assert!(site.path("zk/server-1/data/quorate-server.log").is_file());
    site.start("1").ends_with(0).has("server 1 runs already");
    site.cluster("restart", &[])
        .ends_with(0)
        .has("server 1 restarted")
        .has("in step after");
    let said_again = site.cluster("status", &[]);
    assert_eq!(rows(&said)[0][2], rows(&said_again)[0][2]);
    assert_ne!(
        rows(&said)[0].last(),
        rows(&said_again)[0].last(),
        "the process is another"
    );
    site.cluster("stop", &[])
        .ends_with(0)
        .has("server 1 stopped");
    site.cluster("status", &[])
        .ends_with(1)
        .has("not running")
        .has("0 of 1 servers serve");
    site.cluster("stop", &[])
        .ends_with(0)
        .has("server 1 does not run");
}

#[test]
fn the_system_can_choose_the_ports() {
    let site = Site::new();
    // On an address of their own, nobody takes them between the choice and the start.
    let any = "--host=127.0.0.10 --client-port=0 --quorum-port=0 --election-port=0";
    site.cluster("start", &any.split(' ').collect::<Vec<_>>())
        .ends_with(0)
        .has("connect to 127.0.0.10:");
    site.cluster("status", &[])
        .ends_with(0)
        .has("3 of 3 servers serve");
}

#[test]
fn a_configuration_that_was_edited_is_kept() {
    let site = Site::new();
    site.start("1")
        .ends_with(0)
        .has("wrote zk/server-1/zoo.cfg");
    site.cluster("stop", &[]).ends_with(0);
    let text = format!("{}snapcount=777\n", site.zoo_cfg(1));
    fs::write(site.path("zk/server-1/zoo.cfg"), &text).unwrap();
    let said = site.start("1");
    said.ends_with(0)
        .has("snapcount: unknown, and has no effect; did you mean snapCount?");
    assert!(!said.out.contains("wrote"), "{}", said.out);
    assert_eq!(site.zoo_cfg(1), text);
    site.cluster("start", &["--nodes", "3"])
        .ends_with(1)
        .has("holds an ensemble of 1, not of 3");
}

#[test]
fn a_restart_stops_no_server_that_would_not_come_back() {
    let site = Site::new();
    site.start("1").ends_with(0);
    let text = format!("{}tickTime=abc\n", site.zoo_cfg(1));
    fs::write(site.path("zk/server-1/zoo.cfg"), text).unwrap();
    site.cluster("restart", &[])
        .ends_with(1)
        .has("server 1 is not restarted")
        .has("left as it is");
    site.cluster("status", &[])
        .ends_with(0)
        .has("1 of 1 servers serve");
}

#[test]
fn a_restart_stops_no_server_if_another_would_not_come_back() {
    let site = Site::new();
    site.start("3").ends_with(0);
    // The last that would have its turn.
    let leader: i64 = leader_of(&site.cluster("status", &[])).parse().unwrap();
    let (file, text) = (
        site.path(&format!("zk/server-{leader}/zoo.cfg")),
        site.zoo_cfg(leader),
    );
    let port = |id: i64| format!(";127.0.0.1:{}\n", client_ports(&site)[id as usize - 1]);
    let (own, taken) = (port(leader), port(leader % 3 + 1));
    for (wrong, why) in [
        (format!("{text}snapCount=abc\n"), "snapCount"),
        (text.replace(&own, &taken), "is taken by process"),
        (
            format!("{text}server.4=127.0.0.1:1:2\nserver.5=127.0.0.1:1:2\n"),
            "is the address of server 4, too",
        ),
    ] {
        fs::write(&file, wrong).unwrap();
        let said = site.cluster("restart", &[]);
        said.ends_with(1)
            .has(&format!("server {leader} is not restarted"))
            .has(why);
        assert!(ids_of(&said, "restarted").is_empty(), "{}", said.out);
    }
}

#[test]
fn a_restart_does_not_take_the_quorum_away() {
    let site = Site::new();
    site.start("3").ends_with(0);
    let pid_file = "zk/server-3/data/zookeeper_server.pid";
    let stop = ["stop", "--pid-file", pid_file, "zk/server-3/zoo.cfg"];
    site.command(&stop).ends_with(0);
    // As if somebody else looked after it.
    fs::rename(site.path("zk/server-3"), site.path("elsewhere")).unwrap();
    site.cluster("status", &[])
        .ends_with(1)
        .has("3   not reached")
        .has("2 of 3 servers serve");
    let said = site.cluster("restart", &[]);
    said.ends_with(1)
        .has("the ensemble would stop serving, because it lacks server 3 already");
    assert!(ids_of(&said, "restarted").is_empty(), "{}", said.out);
    client(&site, 1).create("/served", b"", 0);
    fs::rename(site.path("elsewhere"), site.path("zk/server-3")).unwrap();
    site.cluster("start", &[]).ends_with(0);
    site.cluster("restart", &[]).ends_with(0);
}

/// Lets a superuser, whose password is "secret", change the members.
const RECONFIG: [&str; 4] = [
    "--set",
    "reconfigEnabled=true",
    "--set",
    "DigestAuthenticationProvider.superDigest=super:lK75jTNcA+U9vtVEw5vB51mj/w4=",
];

/// Removes a server from the ensemble of this client.
fn remove_from(mut client: RawClient, id: &str) {
    client.authenticate("digest", b"super:secret");
    let removal = ReconfigRequest {
        joining: None,
        leaving: Some(id),
        new_members: None,
        config_id: -1,
    };
    assert_eq!(client.ask(OpCode::Reconfig, &removal), ErrorCode::OK);
}

#[test]
fn a_server_that_was_removed_from_the_ensemble_is_left_alone() {
    let site = Site::new();
    let started = site.cluster(
        "start",
        &[&["--nodes", "4"], &RECONFIG[..], &site.ports()].concat(),
    );
    started.ends_with(0);
    remove_from(client(&site, 1), "4");
    let advice = "server 4 does not belong to the ensemble any more, and is left alone: end it by \
                  `quorate-server stop zk/server-4/zoo.cfg`, and move zk/server-4 away";
    eventually("the new members in all files", || {
        let said = site.cluster("status", &[]);
        said.out.contains("3 of 3 servers serve").then(|| {
            said.ends_with(0).has("4   removed, runs").has(advice);
        })
    });
    let said = site.cluster("restart", &[]);
    let mut restarted = ids_of(said.ends_with(0).has(advice), "restarted");
    restarted.sort();
    assert_eq!(restarted, ["1", "2", "3"]);
}

#[test]
fn a_server_without_its_pid_file_does_not_count_as_stopped() {
    let site = Site::new();
    site.start("1").ends_with(0);
    let file = site.path("zk/server-1/data/zookeeper_server.pid");
    let (pid, away) = (fs::read_to_string(&file).unwrap(), site.path("pid"));
    fs::rename(&file, &away).unwrap();
    site.cluster("stop", &[])
        .ends_with(1)
        .has("server 1 is not stopped")
        .has(&format!("end process {}", pid.trim()));
    fs::rename(away, file).unwrap();
    site.cluster("stop", &[]).ends_with(0);
}

#[test]
fn a_restart_begins_with_the_servers_that_do_not_serve() {
    let site = Site::new();
    site.start("3").ends_with(0);
    // It looks for the others where they are not.
    let (file, text) = (site.path("zk/server-2/zoo.cfg"), site.zoo_cfg(2));
    let elsewhere = |line: &str| match line.strip_prefix("server.") {
        Some(rest) if !rest.starts_with("2=") => {
            let [quorum, election] = [0; 2].map(|_| free_port());
            let (id, (_, client)) = (&rest[..1], rest.split_once(';').unwrap());
            format!("server.{id}=127.0.0.1:{quorum}:{election};{client}\n")
        }
        _ => format!("{line}\n"),
    };
    fs::write(&file, text.lines().map(elsewhere).collect::<String>()).unwrap();
    site.cluster("restart", &["--wait", "2"])
        .ends_with(1)
        .has("server 2 runs and does not serve");
    fs::write(&file, text).unwrap();
    let said = site.cluster("restart", &[]);
    let restarted = ids_of(said.ends_with(0), "restarted");
    assert_eq!((restarted.len(), restarted[0].as_str()), (3, "2"));
    leader_of(site.cluster("status", &[]).ends_with(0));
}

#[test]
fn a_server_does_not_start_under_the_number_of_another() {
    let site = Site::new();
    site.start("3").ends_with(0);
    site.command(&[
        "stop",
        "--pid-file",
        "zk/server-1/data/zookeeper_server.pid",
        "zk/server-1/zoo.cfg",
    ])
    .ends_with(0);
    let my_id = site.path("zk/server-1/data/myid");
    fs::write(&my_id, "3\n").unwrap();
    let wrong = "says \"3\", but the directory server-1 belongs to server 1";
    site.cluster("start", &[]).ends_with(1).has(wrong);
    site.cluster("status", &[])
        .ends_with(1)
        .has(wrong)
        .has("2 of 3 servers serve");
    fs::write(&my_id, "1\n").unwrap();
    site.cluster("start", &[]).ends_with(0);
}

#[test]
fn a_paused_server_is_told() {
    let site = Site::new();
    site.start("1").ends_with(0);
    let pid = fs::read_to_string(site.path("zk/server-1/data/zookeeper_server.pid"));
    let pid = pid.unwrap().parse().unwrap();
    let signal = |signal| kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    signal(Signal::STOP);
    let said = site.cluster("start", &[]);
    signal(Signal::CONT);
    said.ends_with(1).has(&format!(
        "server 1 cannot be asked: it is paused, and `kill -CONT {pid}` lets it go on"
    ));
}

#[test]
fn a_restart_applies_another_client_port() {
    let site = Site::new();
    site.start("3").ends_with(0);
    let (old, ports) = (client_ports(&site), [(); 3].map(|()| free_port()));
    for id in 1..=3 {
        let text = old
            .iter()
            .zip(ports)
            .fold(site.zoo_cfg(id), |text, (old, new)| {
                text.replace(
                    &format!(";127.0.0.1:{old}\n"),
                    &format!(";127.0.0.1:{new}\n"),
                )
            });
        fs::write(site.path(&format!("zk/server-{id}/zoo.cfg")), text).unwrap();
    }
    let outdated = "server 3 serves, not on the port in its zoo.cfg";
    let said = site.cluster("status", &[]);
    let leader = leader_of(said.ends_with(0).has(outdated));
    site.command(&[
        "status",
        "zk/server-3/zoo.cfg",
        "--pid-file",
        "zk/server-3/data/zookeeper_server.pid",
    ])
    .ends_with(0)
    .has("a restart applies them")
    .has("Mode: ");
    let restarted = site.cluster("restart", &[]);
    let restarted = ids_of(restarted.ends_with(0), "restarted");
    assert_eq!((restarted.len(), restarted.last()), (3, Some(&leader)));
    let said = site.cluster("status", &[]);
    assert!(!said.ends_with(0).out.contains("zoo.cfg"), "{}", said.out);
    assert_eq!(client_ports(&site), ports);
}

#[test]
fn settings_are_written_into_files_that_lack_them() {
    let site = Site::new();
    let start = |more: &[&str]| site.cluster("start", &[&["--nodes", "3"], more].concat());
    let set = ["--set", "tickTime=500", "--set", "snapCount=777"];
    start(&[&set, &site.ports()[..]].concat()).ends_with(0);
    let text = site.zoo_cfg(3);
    assert!(
        text.contains("\ntickTime=500\n") && text.contains("\nsnapCount=777\n"),
        "{text}"
    );
    assert!(!text.contains("tickTime=2000"), "{text}");
    // The same again is no contradiction.
    start(&[&set, &site.ports()[..]].concat())
        .ends_with(0)
        .has("server 3 runs already");
    // What would keep the servers from their next start is refused.
    start(&["--set", "sslQuorum=true"])
        .ends_with(1)
        .has("ssl.quorum.keyStore.location is not set");
    assert_eq!(site.zoo_cfg(3), text);

    // A script may say the same at each start, whatever is in the files by now.
    site.cluster("stop", &["--client-port", "1"])
        .ends_with(0)
        .has("--client-port has no effect here");
    let later = ["--set", "snapCount=888", "--set", "commitLogCount=600"];
    start(&[&later, &["--client-port", "1"][..]].concat())
        .ends_with(0)
        .has("--client-port 1 has no effect")
        .has("--set snapCount=888 has no effect: zk/server-1/zoo.cfg has snapCount=777")
        .has("added to zk/server-3/zoo.cfg");
    assert_eq!(site.zoo_cfg(3), text + "commitLogCount=600\n");
    site.cluster("status", &["--set", "snapCount=888"])
        .ends_with(0)
        .has("--set has no effect here");
}

#[test]
fn a_server_that_does_not_start_says_why() {
    let site = Site::new();
    site.start("1").ends_with(0);
    site.cluster("stop", &[]).ends_with(0);
    let text = format!("{}tickTime=0\n", site.zoo_cfg(1));
    fs::write(site.path("zk/server-1/zoo.cfg"), text).unwrap();
    site.cluster("start", &[])
        .ends_with(1)
        .has("server 1 is not started: exit status: 1")
        .has("tickTime must be more than 0");
}

#[test]
fn what_cannot_be_is_refused() {
    let site = Site::new();
    for action in ["stop", "restart", "status"] {
        site.cluster(action, &[])
            .ends_with(1)
            .has("there is no ensemble in zk");
    }
    site.cluster("start", &["--data-dir", "d", "--pid-file", "p"])
        .ends_with(1)
        .has("--data-dir, --pid-file would be the same for all servers");
    site.cluster("start", &["--set", "dataDir=d"])
        .ends_with(1)
        .has("dataDir would be the same for all servers");
    site.cluster("start", &["--client-port", "0", "--hosts", "a,b"])
        .ends_with(1)
        .has("possible on this host only");
    site.cluster("start", &["--nodes", "0"]).ends_with(2);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    site.cluster("start", &["--client-port", &port])
        .ends_with(1)
        .has(&format!(
            "the client port {port} of server 1 is taken by process"
        ));
    assert!(!site.path("zk").exists(), "what is refused leaves nothing");
}

#[test]
fn a_host_that_cannot_be_reached_is_named() {
    let site = Site::new();
    site.cluster("start", &["--hosts", "zk1,zk2", "--ssh", "false"])
        .ends_with(1)
        .has("false zk1: `mkdir -p zk/server-1");
    site.cluster("start", &["--hosts", "zk1", "--ssh", "/none/ssh"])
        .ends_with(1)
        .has("see --ssh");
    assert!(!site.path("zk").exists(), "what is refused leaves nothing");
}

#[test]
fn a_server_on_another_host() {
    let site = Site::new();
    let (ssh, host) = (site.fake_ssh().display().to_string(), "127.0.0.9");
    let port = free_port().to_string();
    let there = ["--ssh", &ssh];
    site.cluster(
        "start",
        &[&there[..], &["--hosts", host, "--client-port", &port]].concat(),
    )
    .ends_with(0)
    .has("server 1 started")
    .has(&format!("connect to {host}:{port}"));
    let copy = site.path("127.0.0.9/zk/server-1/zoo.cfg");
    assert_eq!(fs::read_to_string(copy).unwrap(), site.zoo_cfg(1));
    assert!(site.path("127.0.0.9/zk/server-1/data/version-2").is_dir());
    let said = site.cluster("status", &there);
    said.ends_with(0);
    let pid = fs::read_to_string(site.path("127.0.0.9/zk/server-1/data/zookeeper_server.pid"));
    assert_eq!(rows(&said)[0].last().unwrap(), &pid.unwrap());
    let other = free_port().to_string();
    let text = site.zoo_cfg(1).replace(
        &format!("clientPort={port}"),
        &format!("clientPort={other}"),
    );
    fs::write(site.path("zk/server-1/zoo.cfg"), text).unwrap();
    site.cluster("restart", &there)
        .ends_with(0)
        .has("server 1 restarted");
    site.cluster("status", &there)
        .ends_with(0)
        .has(&format!("{host}:{other}"));
    site.cluster("stop", &there)
        .ends_with(0)
        .has("server 1 stopped");
}

/// The ids in lines such as `server 2 stopped`, in the order in which they are told.
fn ids_of(said: &Said, done: &str) -> Vec<String> {
    let line = |line: &str| {
        let id = line.strip_prefix("server ")?.strip_suffix(done)?;
        Some(id.trim().to_owned())
    };
    said.out.lines().filter_map(line).collect()
}

/// The id of the server that leads.
fn leader_of(status: &Said) -> String {
    let rows = rows(status);
    let leads: Vec<_> = rows.iter().filter(|row| row[1] == "leader").collect();
    assert_eq!(leads.len(), 1, "{}", status.out);
    assert_eq!(
        rows.iter().filter(|row| row[1] == "follower").count(),
        rows.len() - 1,
        "{}",
        status.out
    );
    leads[0][0].to_owned()
}

#[test]
fn an_ensemble_of_three_is_started_restarted_and_stopped_with_its_leader_last() {
    let site = Site::new();
    let said = site.start("3");
    said.ends_with(0).has("connect to 127.0.0.1:");
    let before = site.cluster("status", &[]);
    before.ends_with(0).has("3 of 3 servers serve");
    let leader = leader_of(&before);
    said.has(&format!("server {leader} leads, and all serve, after"));
    site.command(&["status", &format!("zk/server-{leader}/zoo.cfg")])
        .ends_with(0)
        .has("Mode: leader");

    for id in 1..=3 {
        let log = fs::read_to_string(site.path(&format!("zk/server-{id}/data/quorate-server.log")));
        let told = if id.to_string() == leader {
            "this server leads".to_owned()
        } else {
            format!("this server has a leader leader={leader}")
        };
        assert!(log.unwrap().contains(&told), "server {id}: {told}");
    }

    let said = site.cluster("restart", &[]);
    said.ends_with(0);
    let restarted = ids_of(&said, "restarted");
    assert_eq!((restarted.len(), restarted.last()), (3, Some(&leader)));
    let after = site.cluster("status", &[]);
    let leader = leader_of(&after);
    for (before, after) in rows(&before).iter().zip(rows(&after)) {
        assert_eq!(before[2], after[2], "clients find it where it was");
        assert_ne!(before.last(), after.last(), "the process is another");
    }

    // What has asked for votes before the restart is no member.
    for id in 1..=3 {
        let log = fs::read_to_string(site.path(&format!("zk/server-{id}/data/quorate-server.log")));
        let log = log.unwrap();
        assert!(log.contains("connected for elections server="), "{log}");
        assert!(!log.contains("for elections server=0"), "{log}");
    }

    let stopped = ids_of(site.cluster("stop", &[]).ends_with(0), "stopped");
    assert_eq!((stopped.len(), stopped.last()), (3, Some(&leader)));
    site.cluster("status", &[])
        .ends_with(1)
        .has("0 of 3 servers serve");
}

#[test]
fn a_server_that_was_killed_is_told_and_started_again() {
    let site = Site::new();
    site.start("3").ends_with(0);
    let status = site.cluster("status", &[]);
    let leader = leader_of(&status);
    let row = rows(&status)
        .into_iter()
        .find(|row| row[0] == leader)
        .unwrap();
    let pid: i32 = row.last().unwrap().parse().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    let said = site.cluster("start", &[]);
    said.ends_with(0);
    assert_eq!(ids_of(&said, "started"), [leader]);
    assert_eq!(ids_of(&said, "runs already").len(), 2);
    leader_of(site.cluster("status", &[]).ends_with(0));
}

#[test]
fn servers_on_three_hosts() {
    let site = Site::new();
    let hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
    let ports = [(); 3].map(|()| free_port().to_string());
    let ssh = site.fake_ssh().display().to_string();
    let there = ["--ssh", &ssh];
    let ports = [
        "--client-port",
        &ports[0],
        "--quorum-port",
        &ports[1],
        "--election-port",
        &ports[2],
    ];
    let hosts = ["--hosts", &hosts.join(",")];
    site.cluster("start", &[&there[..], &hosts, &ports].concat())
        .ends_with(0)
        .has("leads, and all serve");
    leader_of(site.cluster("status", &there).ends_with(0));
    let taken = site.cluster("backup", &[&there[..], &["backups"]].concat());
    assert_eq!(taken.ends_with(0).out.matches("has this data").count(), 3);
    site.cluster("restore", &[&there[..], &[&backup(&taken)]].concat())
        .ends_with(0)
        .has("server 3 restored");
    assert_eq!(
        ids_of(site.cluster("restart", &there).ends_with(0), "restarted").len(),
        3
    );
    assert_eq!(
        ids_of(site.cluster("stop", &there).ends_with(0), "stopped").len(),
        3
    );
}

#[test]
fn a_host_that_is_down_keeps_nobody_waiting() {
    let site = Site::new();
    let hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
    let [clients, quorum, election] = [(); 3].map(|()| free_port().to_string());
    let ssh = site.fake_ssh().display().to_string();
    let there = ["--ssh", &ssh];
    let ports = [
        "--client-port",
        &clients,
        "--quorum-port",
        &quorum,
        "--election-port",
        &election,
    ];
    let hosts = ["--hosts", &hosts.join(",")];
    site.cluster("start", &[&there[..], &hosts, &ports].concat())
        .ends_with(0);
    let pid = site.path("127.0.0.3/zk/server-2/data/zookeeper_server.pid");
    let pid: i32 = fs::read_to_string(pid).unwrap().parse().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    let down = site.path("down-127.0.0.3");
    fs::write(&down, "").unwrap();
    eventually("the others go on", || {
        let said = site.cluster("status", &there);
        said.out.contains("2 of 3 servers serve").then(|| {
            said.ends_with(1)
                .has("2   not reached")
                .has("connect to host 127.0.0.3: timed out");
        })
    });
    let said = site.cluster("restart", &there);
    said.ends_with(1)
        .has("server 2 is not restarted")
        .has("timed out");
    assert!(ids_of(&said, "restarted").is_empty(), "{}", said.out);
    let said = site.cluster("stop", &there);
    said.ends_with(1).has("server 2 is not stopped");
    assert_eq!(ids_of(&said, "stopped").len(), 2);
    fs::remove_file(down).unwrap();
    site.cluster("start", &there).ends_with(0);
}

#[test]
fn members_that_were_removed_on_other_hosts_do_not_come_back() {
    let site = Site::new();
    let hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
    let [clients, quorum, election] = [(); 3].map(|()| free_port().to_string());
    let ssh = site.fake_ssh().display().to_string();
    let there = ["--ssh", &ssh];
    let ports = [
        "--client-port",
        &clients,
        "--quorum-port",
        &quorum,
        "--election-port",
        &election,
    ];
    let hosts = ["--hosts", &hosts.join(","), "--set", "admin.serverPort=0"];
    site.cluster("start", &[&there[..], &hosts, &ports, &RECONFIG].concat())
        .ends_with(0);
    let address = format!("127.0.0.2:{clients}").parse().unwrap();
    remove_from(RawClient::connect(address, 10_000), "3");
    eventually("the new members", || {
        let said = site.cluster("status", &there);
        said.out.contains("2 of 2 servers serve").then_some(())
    });
    site.cluster("stop", &there).ends_with(0);
    let said = site.cluster("start", &there);
    said.ends_with(0)
        .has("server 3 does not belong to the ensemble any more");
    assert_eq!(ids_of(&said, "started"), ["1", "2"]);
    site.cluster("status", &there)
        .ends_with(0)
        .has("2 of 2 servers serve");
}

/// The ports on which `status` says that clients are served.
fn client_ports(site: &Site) -> Vec<u16> {
    let said = site.cluster("status", &[]);
    let rows = rows(&said).into_iter();
    rows.map(|row| row[2].rsplit_once(':').unwrap().1.parse().unwrap())
        .collect()
}

/// A client of the server `id`.
fn client(site: &Site, id: usize) -> RawClient {
    let status = site.cluster("status", &[]);
    let address = rows(&status)[id - 1][2].parse().unwrap();
    RawClient::connect(address, 10_000)
}

/// The file that `cluster backup` says it has written.
fn backup(said: &Said) -> String {
    let line = said.out.lines().find(|line| line.starts_with("backups/"));
    let (file, _) = line.unwrap().split_once(": ").unwrap();
    file.to_owned()
}
