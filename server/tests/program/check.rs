//! `quorate-server check`: what it finds, and what it says to do.

use std::fs::Permissions;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::{fs, thread};

use quorate_testkit::eventually;
use quorate_testkit::program::Said;
use quorate_testkit::tls::Authority;

use super::{Checked, Site};

#[test]
fn check_of_trust_stores() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (own, theirs) = (
        authority.issue("127.0.0.1").both,
        authority.issue("zk2").chain,
    );
    let lines = format!(
        "secureClientPort=0\nssl.keyStore.location={0}\nssl.trustStore.location={1}\nsslQuorum=true\n\
         ssl.quorum.keyStore.location={0}\nssl.quorum.trustStore.location={2}\ninitLimit=5\nsyncLimit=2\n\
         server.1=127.0.0.1:2:3\nserver.2=127.0.0.1:4:5\nserver.3=127.0.0.1:6:7\n",
        own.display(),
        theirs.display(),
        other.file.display(),
    );
    let site = Site::with(&lines);
    site.write("data/myid", "1\n");
    site.run(&["check"])
        .finds("warning", "certificate for clients", "has no authority")
        .finds(
            "warning",
            "certificate for servers",
            "its authority is not in",
        );
}

#[test]
fn check_of_a_new_server() {
    let site = Site::new();
    let said = site.run(&["check"]);
    said.ends_with(0)
        .finds("ok", "settings", "can be used")
        .finds("ok", "process", "no server runs")
        .finds("ok", "dataDir", "will be created")
        .finds("ok", "dataDir space", "free")
        .finds("ok", "clientPort", "is free")
        .finds("ok", "clock", "")
        .has("0 errors");
    assert!(!site.data().exists(), "check must change nothing");
}

#[test]
fn check_of_settings() {
    let said = Site::with("foo=1\nclientport=1\nnio.numWorkerThreads=2\n").run(&["check"]);
    said.ends_with(0)
        .finds("warning", "settings", "zoo.cfg:4: foo: unknown")
        .finds("warning", "settings", "did you mean clientPort?")
        .finds(
            "warning",
            "settings",
            "nio.numWorkerThreads: known, and has no effect",
        );
    let said = Site::with("skipACL=yes\nmemoryLimit=512\n").run(&["check"]);
    said.ends_with(0)
        .finds("warning", "skipACL", "every client may read")
        .finds("warning", "memoryLimit", "once the tree takes 512 bytes");
    let said = Site::with("tickTime=x\ninitLimit=-1\n").run(&["check"]);
    said.ends_with(1)
        .finds("error", "settings", "not a whole number")
        .finds("error", "settings", "must not be negative")
        .has("-> write it as in tickTime=3000, in ms");
    Site::with("reconfigEnabled=yes\n")
        .run(&["check"])
        .finds(
            "error",
            "settings",
            "zoo.cfg:4: reconfigEnabled: invalid option",
        )
        .has("-> write true or false");
    let site = Site::new();
    site.write("zoo.cfg", "clientPort=0\n");
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "settings", "dataDir is not set");
    site.write("zoo.cfg", "dataDir=data\nclientPort=0\n");
    site.run(&["check"])
        .ends_with(0)
        .finds("warning", "settings", "data is relative");
    Said::by(&mut site.command(&["check", "./none.cfg"]))
        .ends_with(1)
        .finds("error", "settings", "error processing ./none.cfg")
        .has("1 checked: 1 errors, 0 warnings");
}

#[test]
fn check_of_directories() {
    let site = Site::new();
    site.write("data", "a file");
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "dataDir", "is not a directory");
    // Nobody can create a file there, not even the superuser.
    let said = site.run(&["check", "--data-dir", "/proc/quorate"]);
    said.ends_with(1)
        .finds("error", "dataDir", "cannot be written by this user");
    // No disk holds twice as much as this.
    let said = site.run(&[
        "check",
        "--data-dir",
        "./new",
        "--set",
        "preAllocSize=1000000000G",
    ]);
    said.ends_with(1)
        .finds("error", "dataDir space", "less than two log files grow by");
}

#[test]
fn check_of_files_in_the_wrong_place() {
    let site = Site::new();
    site.write("data/version-2/log.1", "");
    site.write("log/version-2/snapshot.0", "");
    site.run(&["check", "--data-log-dir", "./log"])
        .ends_with(1)
        .finds("error", "data files", "dataLogDir holds snapshots");
    fs::remove_file(site.path("log/version-2/snapshot.0")).unwrap();
    site.run(&["check", "--data-log-dir", "./log"])
        .ends_with(1)
        .finds("error", "data files", "dataDir holds transaction logs");
    let inner = site.data().join("version-2");
    site.run(&["check", "--data-dir", inner.to_str().unwrap()])
        .ends_with(1)
        .finds("error", "data files", "log.1 among them")
        .has("the directory above version-2");
}

#[test]
fn check_of_data_that_apache_wrote() {
    let site = Site::new();
    site.copy_fixture("standalone-plain");
    site.run(&["check"])
        .ends_with(0)
        .finds("ok", "data files", "lead to zxid 0x");
    site.copy_fixture("torn-tail-cut");
    site.run(&["check"])
        .ends_with(0)
        .finds("warning", "data files", "when the server stopped");
    site.copy_fixture("crc-error");
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "data files", "a record was damaged");
    site.run(&["start"])
        .ends_with(1)
        .has("FAILED TO START")
        .has("a record was damaged");
}

#[test]
fn check_of_a_taken_port() {
    let site = Site::new();
    let _taken = TcpListener::bind(("127.0.0.1", site.port)).unwrap();
    let pid = std::process::id();
    site.run(&["check"])
        .ends_with(1)
        .finds(
            "error",
            "clientPort",
            &format!("port {} is taken by process {pid}", site.port),
        )
        .finds("error", "clientPort", "program")
        .has("-> choose another port; or end that process, if nobody needs it");
    let said = site.run(&[
        "check",
        "--client-port",
        "0",
        "--client-address",
        "192.0.2.1",
    ]);
    said.finds("ok", "clientPort", "chosen by the system");
    for (port, others) in [
        ("admin.serverPort", &[][..]),
        (
            "metricsProvider.httpPort",
            &[
                "--set",
                "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
            ],
        ),
    ] {
        let set = format!("{port}={}", site.port);
        let said = site.run(&[&["check", "--client-port", "0", "--set", &set], others].concat());
        said.ends_with(0)
            .finds("warning", port, "is taken by process");
    }
    let said = site.run(&["check", "--client-address", "192.0.2.1"]);
    said.ends_with(1).finds(
        "error",
        "clientPort",
        "192.0.2.1 is no address of this machine",
    );
}

#[test]
fn check_of_ports_and_words_that_collide_or_do_not_exist() {
    let site = Site::with("");
    let lines = format!(
        "4lw.commands.whitelist=rouk,mntr\ninitLimit=5\nsyncLimit=2\nserver.1=127.0.0.1:2:{}\n\
         server.2=127.0.0.1:4:5\nserver.3=127.0.0.1:4:6\n",
        site.port
    );
    let known = fs::read_to_string(site.path("zoo.cfg")).unwrap();
    site.write("zoo.cfg", &format!("{known}{lines}"));
    site.write("data/myid", "1\n");
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "the election port", "is clientPort, too")
        .finds(
            "error",
            "server.3",
            "127.0.0.1:4 is the address of server 2, too",
        )
        .finds(
            "warning",
            "4lw.commands.whitelist",
            "\"rouk\" is no four-letter word",
        );
    let said = Site::with("clientPort=70000").run(&["check"]);
    said.ends_with(1)
        .finds("error", "settings", "port out of range");
    assert!(!said.out.contains("not set"), "{}", said.out);
    // One address may be for those within, and another for all others.
    for (address, collides) in [("127.0.0.2", false), ("127.0.0.1", true), ("0.0.0.0", true)] {
        let site = Site::with("");
        let known = fs::read_to_string(site.path("zoo.cfg")).unwrap();
        let secure = format!(
            "secureClientPort={}\nsecureClientPortAddress={address}\n",
            site.port
        );
        site.write("zoo.cfg", &format!("{known}{secure}"));
        let said = site.run(&["check"]);
        assert_eq!(
            said.out.contains("is clientPort, too"),
            collides,
            "{}",
            said.out
        );
    }
}

#[test]
fn check_of_myid() {
    let lines = "initLimit=5\nsyncLimit=2\nserver.1=127.0.0.1:2:3\nserver.2=127.0.0.1:4:5\nserver.3=127.0.0.1:6:7\n";
    let site = Site::with(lines);
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "settings", "myid file is missing");
    // One of the lines is that of this server, and has its port for clients.
    let ports_in_lines = format!(
        "dataDir={}\ninitLimit=5\nsyncLimit=2\nserver.1=127.0.0.1:2:3;2181\nserver.2=127.0.0.1:4:5;2182\n",
        site.data().display()
    );
    site.write("new.cfg", &ports_in_lines);
    let said = Said::by(&mut site.command(&["check", "./new.cfg"]));
    said.ends_with(1)
        .finds("error", "settings", "myid file is missing");
    for misleading in ["add clientPort", "start that server"] {
        assert!(!said.out.contains(misleading), "{}", said.out);
    }
    site.write("data/myid", "9\n");
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "settings", "My id 9 not in the peer list");
    site.write("data/myid", "two\n");
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "settings", "is not a number");
    site.write("data/myid", "2\n");
    site.run(&["check"])
        .finds("ok", "myid", "this is server 2 beside 2 others")
        .finds("warning", "db.autocreate", "would vote with an empty tree")
        .finds("warning", "server.1", "cannot be reached");
    let _other = TcpListener::bind(("127.0.0.1", site.port)).unwrap();
    site.run(&["check"]).has("see that myid has the number");
}

#[test]
fn check_of_servers_of_other_versions() {
    let site = Site::new();
    let [(port, listener)] = ports();
    site.write("users", "alice:secret\n");
    fs::set_permissions(site.path("users"), Permissions::from_mode(0o600)).unwrap();
    site.write("data/myid", "1\n");
    let known = fs::read_to_string(site.path("zoo.cfg")).unwrap();
    let lines = format!(
        "initLimit=5\nsyncLimit=2\nserver.1=127.0.0.1:2:3\nserver.2=127.0.0.1:4:5;127.0.0.1:{port}\n\
         server.3=127.0.0.1:6:7"
    );
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            stream.read_exact(&mut [0; 4]).unwrap();
            let answer = b"Zookeeper version: 3.9.6-1a2b, built on 2026-08-01\nMode: follower\n";
            stream.write_all(answer).unwrap();
        }
    });
    site.write("zoo.cfg", &format!("{known}{lines}\n"));
    assert!(!site.run(&["check"]).out.contains("3.9.6"));
    let users = format!("sasl.users.path={}\n", site.path("users").display());
    site.write("zoo.cfg", &format!("{known}{lines};;2281\n{users}"));
    let said = site.run(&["check"]);
    said.finds(
        "warning",
        "server.2",
        "3.9.6-1a2b, which by default refuses",
    )
    .finds("error", "server.2", "3.9.6-1a2b, which cannot read");
}

/// What another server says on its election port, to whoever asks: that it is `sid`, and that it
/// leads an ensemble of this configuration.
fn another_server(listener: TcpListener, sid: i64, config: &str) {
    let mut vote = vote_without_config(sid, 2);
    vote.extend(u32::try_from(config.len()).unwrap().to_be_bytes());
    vote.extend(config.as_bytes());
    answer_with(listener, sid, vote);
}

/// The vote of a leader; that of version 3.4 ends with its format, 1.
fn vote_without_config(sid: i64, format: i32) -> Vec<u8> {
    let mut vote = Vec::new();
    vote.extend(2_i32.to_be_bytes());
    vote.extend(sid.to_be_bytes());
    vote.extend([0; 24]);
    vote.extend(format.to_be_bytes());
    vote
}

/// Answers with a vote whoever asks.
fn answer_with(listener: TcpListener, sid: i64, vote: Vec<u8>) {
    let mut frame = u32::try_from(vote.len()).unwrap().to_be_bytes().to_vec();
    frame.extend(vote);
    let mut greeting = (-65536_i64).to_be_bytes().to_vec();
    greeting.extend(sid.to_be_bytes());
    greeting.extend([0, 0, 0, 3]);
    greeting.extend(b"h:1");
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut head = [0; 20];
            stream.read_exact(&mut head).unwrap();
            let mut address = vec![0; usize::from(head[19])];
            stream.read_exact(&mut address).unwrap();
            let mut back = TcpStream::connect(String::from_utf8(address).unwrap()).unwrap();
            back.write_all(&greeting).unwrap();
            back.read_exact(&mut head).unwrap();
            back.write_all(&frame).unwrap();
        }
    });
}

/// Ports for other servers; those that are taken out answer, the others are free.
fn ports<const N: usize>() -> [(u16, TcpListener); N] {
    [(); N].map(|()| {
        let port = quorate_testkit::ports::free_port();
        (port, TcpListener::bind(("127.0.0.1", port)).unwrap())
    })
}

#[test]
fn check_of_other_servers() {
    let [own, quorum, good, silent] = ports();
    let list = format!(
        "server.1=127.0.0.1:1:{}\nserver.2=127.0.0.1:{}:{}\nserver.3=127.0.0.1:1:{}\nserver.4=nowhere.invalid:1:2\n",
        own.0, quorum.0, good.0, silent.0
    );
    let site = Site::with(&format!("initLimit=5\nsyncLimit=2\n{list}"));
    site.write("data/myid", "1\n");
    another_server(good.1, 2, &list);
    drop((own.1, silent.1));
    let said = site.run(&["check"]);
    said.finds("warning", "settings", "4 voters survive no more failures")
        .finds("ok", "server.1 election port", "is free")
        .finds("ok", "server.2", "127.0.0.1 leads")
        .finds("warning", "server.3", "cannot be reached")
        .finds("warning", "server.4", "\"nowhere.invalid\" has no address");
    assert!(!said.out.contains("another:"), "{}", said.out);
    assert!(!said.out.contains("have the id"), "{}", said.out);
}

#[test]
fn check_of_members_of_other_versions() {
    let [own, quorum, old, client, newer, newer_client] = ports();
    let list = format!(
        "server.1=127.0.0.1:1:{}\nserver.2=127.0.0.1:{quorum}:{};{}\nserver.3=127.0.0.1:{quorum}:{};{}\n",
        own.0,
        old.0,
        client.0,
        newer.0,
        newer_client.0,
        quorum = quorum.0,
    );
    let site = Site::with(&format!("initLimit=5\nsyncLimit=2\n{list}"));
    site.write("data/myid", "1\n");
    answer_with(old.1, 2, vote_without_config(2, 1));
    another_server(newer.1, 3, &list);
    for (listener, version) in [(client.1, "3.4.14-4c25"), (newer_client.1, "3.8.0-5a02")] {
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                stream.read_exact(&mut [0; 4]).unwrap();
                let answer = format!("Zookeeper version: {version}, built on a day\n");
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
    }
    drop(own.1);
    let said = site.run(&["check"]);
    said.finds("ok", "server.2", "leads, version 3.4.14")
        .finds("warning", "server.2", "it runs version 3.4.14")
        .finds("ok", "server.3", "leads, version 3.8.0");
    assert!(!said.out.contains("cannot be read"), "{}", said.out);
}

#[test]
fn check_of_an_ensemble_that_runs() {
    let ports = ports::<6>();
    let lines: Vec<String> = ports
        .chunks(2)
        .zip(1..)
        .map(|(pair, sid)| format!("server.{sid}=127.0.0.1:{}:{}\n", pair[0].0, pair[1].0))
        .collect();
    let lines = format!("initLimit=5\nsyncLimit=2\n{}", lines.concat());
    let sites = [1, 2, 3].map(|sid| {
        let site = Site::with(&lines);
        site.write("data/myid", &format!("{sid}\n"));
        site
    });
    drop(ports);
    for site in &sites {
        site.run(&["start"]).ends_with(0);
    }
    let said = eventually("a leader", || {
        let said = sites[0].run(&["check"]);
        let settled = said.out.contains("127.0.0.1 leads") || said.out.contains("follows server");
        (settled && !said.out.contains("looks for a leader")).then_some(said)
    });
    said.ends_with(0)
        .finds("ok", "server.1 election port", "is served by process")
        .finds("ok", "server.2", "  127.0.0.1 ")
        .finds("ok", "server.3", "  127.0.0.1 ");
    let authority = Authority::new();
    let own = authority.issue("127.0.0.1").both;
    let stores = ["keyStore", "trustStore"]
        .map(|store| format!("ssl.quorum.{store}.location={}", own.display()));
    let with_tls = [
        "--set",
        "sslQuorum=true",
        "--set",
        &stores[0],
        "--set",
        &stores[1],
    ];
    sites[0].run(&[&["check"], &with_tls[..]].concat()).finds(
        "warning",
        "server.2",
        "one side uses TLS, and the other does not",
    );
    let differing = lines.replace("server.2=127.0.0.1", "server.2=localhost");
    let known = fs::read_to_string(sites[0].dir.path().join("zoo.cfg")).unwrap();
    sites[0].write("zoo.cfg", &known.replace(&lines, &differing));
    sites[0].run(&["check"]).ends_with(1).finds(
        "error",
        "server.3",
        "its list of servers is another",
    );
    for site in &sites[1..] {
        site.run(&["stop"]).ends_with(0);
    }
    eventually("no leader", || {
        let said = sites[0].run(&["check"]);
        let refusal = "is not currently serving requests";
        said.out.contains(refusal).then(|| {
            said.finds("warning", "process", refusal);
        })
    });
    let status = sites[0].run(&["status"]);
    status.ends_with(1).has("It runs, but does not serve.");
}

#[test]
fn check_of_servers_that_disagree() {
    let [own, other, stranger, shut] = ports();
    let list = |third: &str| {
        format!(
            "server.1=127.0.0.1:1:{}\nserver.2=127.0.0.1:{}:{}\n{third}",
            own.0, shut.0, other.0
        )
    };
    let here = list(&format!("server.3=127.0.0.1:1:{}\n", stranger.0));
    let site = Site::with(&format!("initLimit=5\nsyncLimit=2\n{here}"));
    site.write("data/myid", "1\n");
    another_server(other.1, 1, &list("server.4=h:1:2\n"));
    thread::spawn(move || {
        for stream in stranger.1.incoming() {
            stream.unwrap().write_all(b"HTTP/1.1 400\r\n\r\n").unwrap();
        }
    });
    drop((own.1, shut.1));
    site.run(&["check"])
        .ends_with(1)
        .finds("error", "server.2", "says that it is server 1")
        .finds("error", "myid", "this server and the one at 127.0.0.1")
        .finds(
            "error",
            "server.2",
            "server.3 is missing there; server.4 is missing here",
        )
        .finds("error", "server.2", "its quorum port")
        .finds("warning", "server.3", "does not answer as a server");
}

#[test]
fn check_of_names() {
    let lines = "initLimit=5\nsyncLimit=2\nserver.1=localhost:1:2\nserver.2=h2.invalid:1:2\nserver.3=h3.invalid:1:2\n";
    let site = Site::with(lines);
    site.write("data/myid", "1\n");
    site.run(&["check"]).ends_with(1).finds(
        "error",
        "server.1",
        "where no other server reaches it",
    );
    let site = Site::with(&lines.replace("localhost", "192.0.2.3"));
    site.write("data/myid", "1\n");
    site.run(&["check"]).ends_with(1).finds(
        "error",
        "server.1 election port",
        "192.0.2.3 is no address of this machine",
    );
}

#[test]
fn check_of_a_server_that_stands_alone() {
    // `cluster start --nodes 1` makes one like this.
    let site = Site::new();
    site.write("data/myid", "1\n");
    site.run(&["check"])
        .finds("ok", "myid", "this one stands alone");
    let site = Site::with("server.1=127.0.0.1:1:2\n");
    site.run(&["check"])
        .finds("warning", "settings", "it stands alone");
}

#[test]
fn jvm_options_in_the_environment_count() {
    let site = Site::new();
    let mut command = site.command(&["check", "./zoo.cfg"]);
    command.env("SERVER_JVMFLAGS", "-Dzookeeper.snapCount=many -Xmx1g");
    Said::by(&mut command)
        .ends_with(1)
        .finds("error", "settings", "environment variable SERVER_JVMFLAGS")
        .finds(
            "warning",
            "settings",
            "options for a JVM have no effect: -Xmx1g",
        );
}

/// Options in the files of variables that `zkServer.sh` reads, whichever way the settings are named.
#[test]
fn a_demand_in_java_env_counts_everywhere() {
    let site = Site::new();
    let demand =
        "export JVMFLAGS=\"-Xmx1g -Dzookeeper.sessionRequireClientSASLAuth=true $JVMFLAGS\"";
    site.write("java.env", demand);
    let directory = site.dir.path().to_str().unwrap();
    let refusal = "java.env:1: sessionRequireClientSASLAuth: clients have to authenticate by SASL";
    for target in ["./zoo.cfg", ".", directory] {
        let said = Said::by(&mut site.command(&["check", target]));
        said.ends_with(1).finds("error", "settings", refusal);
    }
    let said = Said::by(&mut site.command(&["check", "--config", directory]));
    said.ends_with(1).finds("error", "settings", refusal);
    for start in ["start", "start-foreground"] {
        let said = site.run(&[start]);
        assert_ne!(said.code, Some(0));
        said.has(refusal);
    }
}

#[test]
fn what_only_a_shell_can_tell_keeps_a_server_from_starting() {
    let site = Site::new();
    site.write(
        "zookeeper-env.sh",
        "export ZOOPIDFILE=/run/zk.pid\nexport JAVA_HOME=$(readlink -f /usr/lib/jvm/default)\n\
         export SERVER_JVMFLAGS=\"-Xmx$(nproc)g\"",
    );
    site.run(&["check"]).ends_with(0).finds(
        "warning",
        "settings",
        "zookeeper-env.sh:1: ZOOPIDFILE",
    );
    site.write("java.env", "\nJVMFLAGS=\"-Dzookeeper.skipACL=$(cat acl)\"");
    site.run(&["check"]).ends_with(1).finds(
        "error",
        "settings",
        "java.env:2: only a shell can tell",
    );
}

#[test]
fn the_options_of_kafka_count() {
    let site = Site::new();
    let mut command = site.command(&["check", "./zoo.cfg"]);
    command.env("KAFKA_OPTS", "-Dzookeeper.snapCount=many");
    Said::by(&mut command).ends_with(1).finds(
        "error",
        "settings",
        "environment variable KAFKA_OPTS",
    );
}

#[test]
fn who_starts_a_server_without_a_port_for_clients_is_told() {
    let site = Site::new();
    let data = site.data();
    site.write(
        "zoo.cfg",
        &format!("dataDir={}\nadmin.serverPort=0\n", data.display()),
    );
    site.run(&["start"])
        .ends_with(0)
        .has("clients cannot connect: clientPort is not set");
}

#[test]
fn check_tells_who_cannot_log_in_by_sasl() {
    let site = Site::with("SASLAuthenticationProvider.superPassword=secret");
    site.run(&["check"])
        .ends_with(0)
        .finds("warning", "SASL", "from 3.9.4 on");
}
