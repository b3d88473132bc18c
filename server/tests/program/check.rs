//! `quorate-server check`: findings and their remedies.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::{fs, thread};

use quorate_testkit::eventually;
use quorate_testkit::ports::free_port;
use quorate_testkit::program::CommandOutput;
use quorate_testkit::raw::framed;
use quorate_testkit::tls::Authority;

use super::{Checked, LIMITS, Site};

/// Three servers, none of which is running.
const THREE: &str = "server.1=127.0.0.1:2:3\nserver.2=127.0.0.1:4:5\nserver.3=127.0.0.1:6:7\n";

#[test]
fn check_warns_about_trust_stores_without_the_ca() {
    let (authority, other) = (Authority::new(), Authority::new());
    let own = authority.issue("127.0.0.1").both;
    let theirs = authority.issue("zk2").chain;
    let lines = format!(
        "secureClientPort=0\nssl.keyStore.location={0}\nssl.trustStore.location={1}\nsslQuorum=true\n\
         ssl.quorum.keyStore.location={0}\nssl.quorum.trustStore.location={2}\n{THREE}",
        own.display(),
        theirs.display(),
        other.file.display(),
    );
    Site::member(1, &lines)
        .run("check")
        .has_warning("client port certificate", "contains no CA")
        .has_warning("quorum certificate", "its CA is not in");
}

#[test]
fn check_rejects_a_quorum_certificate_that_peers_would_reject() {
    let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/certificates");
    let lines = format!(
        "sslQuorum=true\nssl.quorum.keyStore.location={fixtures}/sha1.pem\n\
         ssl.quorum.trustStore.location={fixtures}/trust.pem\n{THREE}"
    );
    Site::member(1, &lines)
        .run("check")
        .ends_with(1)
        .has_error("quorum certificate", "such as SHA-1");
}

#[test]
fn check_omits_the_options_of_other_processes() {
    let site = Site::new();
    let mut other = Command::new("sh");
    other.args(["-c", "read line", "-Dpassword=hunter2"]);
    let mut other = other.stdin(Stdio::piped()).spawn().unwrap();
    site.write("data/zookeeper_server.pid", &other.id().to_string());
    site.run("check")
        .has_warning("process", "another program (sh …)")
        .lacks("hunter2");
    drop(other.stdin.take());
    other.wait().unwrap();
}

#[test]
fn check_passes_for_a_new_server() {
    let site = Site::new();
    let said = site.run("check");
    said.ends_with(0)
        .has_ok("settings", "zoo.cfg: valid")
        .has_ok("process", "not running")
        .has_ok("dataDir", "will be created")
        .has_ok("dataDir space", "free")
        .has_ok("clientPort", "is free")
        .has_ok("clock", "")
        .has("0 errors");
    assert!(!site.data_dir().exists(), "check must change nothing");
}

#[test]
#[ignore = "slow"]
fn check_reports_invalid_and_risky_settings() {
    let said = Site::with("foo=1\nclientport=1\nnio.numWorkerThreads=2\n").run("check");
    said.ends_with(0)
        .has_warning("settings", "zoo.cfg:4: foo: unknown")
        .has_warning("settings", "did you mean clientPort?")
        .has_warning("settings", "nio.numWorkerThreads: known, but has no effect");
    let risks = "skipACL=yes\nmemoryLimit=512\nSASLAuthenticationProvider.superPassword=secret";
    let said = Site::with(risks).run("check");
    said.ends_with(0)
        .has_warning("SASL", "since 3.9.4")
        .has_warning("autopurge", "keep growing")
        .has_warning("skipACL", "every client can read")
        .has_warning("memoryLimit", "once the data tree reaches 512 bytes");
    let said = Site::with("tickTime=x\ninitLimit=-1\n").run("check");
    said.ends_with(1)
        .has_error("settings", "not a whole number")
        .has_error("settings", "must not be negative")
        .has("-> for example, tickTime=3000, in ms");
    Site::with("reconfigEnabled=yes\n")
        .run("check")
        .has_error("settings", "zoo.cfg:4: reconfigEnabled: invalid option")
        .has("-> write true or false");
    let site = Site::new();
    site.write("zoo.cfg", "clientPort=0\n");
    site.run("check")
        .ends_with(1)
        .has_error("settings", "dataDir is not set");
    site.write("zoo.cfg", "dataDir=data\nclientPort=0\n");
    site.run("check")
        .ends_with(0)
        .has_warning("settings", "data is relative");
    site.say("check ./none.cfg")
        .ends_with(1)
        .has_error("settings", "error processing ./none.cfg")
        .has("1 checked: 1 error, 0 warnings");
}

#[test]
fn check_reports_unusable_directories() {
    let site = Site::new();
    site.write("data", "a file");
    site.run("check")
        .ends_with(1)
        .has_error("dataDir", "is not a directory");
    // Not even root can create a file there.
    let said = site.run("check --data-dir /proc/quorate");
    said.ends_with(1)
        .has_error("dataDir", "is not writable by this user");
    // No disk has twice this much space.
    let said = site.run("check --data-dir ./new --set preAllocSize=1000000000G");
    said.ends_with(1)
        .has_error("dataDir space", "less than twice preAllocSize");
}

#[test]
fn check_reports_misplaced_data_files() {
    let site = Site::new();
    site.write("data/version-2/log.1", "");
    site.write("log/version-2/snapshot.0", "");
    site.run("check --data-log-dir ./log")
        .ends_with(1)
        .has_error("data files", "but contains snapshots");
    fs::remove_file(site.path("log/version-2/snapshot.0")).unwrap();
    site.run("check --data-log-dir ./log")
        .ends_with(1)
        .has_error("data files", "dataDir contains transaction logs");
    let inner = site.data_dir().join("version-2");
    CommandOutput::by(site.command("check ./zoo.cfg --data-dir").arg(inner))
        .ends_with(1)
        .has_error("data files", "including log.1")
        .has("the parent directory of version-2");
}

#[test]
fn check_reads_data_written_by_apache() {
    let site = Site::new();
    site.copy_fixture("standalone-plain");
    site.run("check")
        .ends_with(0)
        .has_ok("data files", "recover to zxid 0x");
    site.copy_fixture("torn-tail-cut");
    site.run("check")
        .ends_with(0)
        .has_warning("data files", "when the server stopped");
    site.copy_fixture("crc-error");
    site.run("check")
        .ends_with(1)
        .has_error("data files", "a record was corrupted");
    site.run("start")
        .ends_with(1)
        .has("FAILED TO START")
        .has("a record was corrupted");
}

#[test]
fn check_reports_ports_that_cannot_be_bound() {
    let site = Site::new();
    let _taken = TcpListener::bind(("127.0.0.1", site.port)).unwrap();
    let pid = std::process::id();
    let taken = format!("port {} is in use by process {pid}", site.port);
    // The message truncates long command lines.
    let program: String = std::env::args().next().unwrap().chars().take(100).collect();
    site.run("check")
        .ends_with(1)
        .has_error("clientPort", &taken)
        .has_error("clientPort", &program)
        .has("-> choose another port, or stop that process if it is not needed");
    let said = site.run("check --client-port 0 --client-address 192.0.2.1");
    said.has_ok("clientPort", "picked at startup");
    let prometheus = "--set metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";
    for (port, others) in [
        ("admin.serverPort", ""),
        ("metricsProvider.httpPort", prometheus),
    ] {
        let set = format!("--set {port}={} {others}", site.port);
        let said = site.run(&format!("check --client-port 0 {set}"));
        said.ends_with(0).has_warning(port, "is in use by process");
    }
    let said = site.run("check --client-address 192.0.2.1");
    said.ends_with(1)
        .has_error("clientPort", "192.0.2.1 is not a local address");
}

#[test]
fn check_reports_port_conflicts_and_unknown_four_letter_words() {
    let site = Site::member(1, "4lw.commands.whitelist=rouk,mntr");
    let port = site.port;
    let lines =
        format!("server.1=127.0.0.1:2:{port}\nserver.2=127.0.0.1:4:5\nserver.3=127.0.0.1:4:6\n");
    site.add_settings(&lines);
    site.run("check")
        .ends_with(1)
        .has_error("the election port", "is also clientPort")
        .has_error("server.3", "127.0.0.1:4 is also the address of server 2")
        .has_warning(
            "4lw.commands.whitelist",
            "unknown four-letter word \"rouk\"",
        );
    let said = Site::with("clientPort=70000").run("check");
    said.ends_with(1)
        .has_error("settings", "port out of range")
        .lacks("not set");
    // The same port may be used on two addresses, such as an internal and an external one.
    for (address, collides) in [("127.0.0.2", false), ("127.0.0.1", true), ("0.0.0.0", true)] {
        let site = Site::new();
        let port = site.port;
        let secure = format!("secureClientPort={port}\nsecureClientPortAddress={address}\n");
        site.add_settings(&secure);
        let out = site.run("check").out;
        assert_eq!(out.contains("is also clientPort"), collides, "{out}");
    }
}

#[test]
fn check_lets_the_hosts_of_a_line_share_ports_unless_they_are_one_address() {
    let (quorum, election) = (free_port(), free_port());
    // The resolver reads `127.1` as 127.0.0.1, but to the server it is a name.
    for (second_host, setting, collides) in [
        ("127.2", "", false),
        ("127.0.0.1", "", true),
        ("127.0.0.1", "quorumListenOnAllIPs=true", false),
    ] {
        let line = format!("127.1:{quorum}:{election}|{second_host}:{quorum}:{election}");
        let lines = THREE.replace("127.0.0.1:2:3", &line);
        let site = Site::member(1, &format!("multiAddress.enabled=true\n{lines}{setting}"));
        let out = site.run("check").out;
        let conflict = format!("{quorum} is also the quorum port");
        assert_eq!(out.contains(&conflict), collides, "{out}");
    }
}

#[test]
fn check_validates_myid() {
    let site = Site::with(&format!("{LIMITS}{THREE}"));
    site.run("check")
        .ends_with(1)
        .has_error("settings", "myid file is missing");
    // One of these lines belongs to this server, and contains its client port.
    let ports_in_lines = format!(
        "dataDir={}\n{LIMITS}server.1=127.0.0.1:2:3;2181\nserver.2=127.0.0.1:4:5;2182\n",
        site.data_dir().display()
    );
    site.write("new.cfg", &ports_in_lines);
    let said = site.say("check ./new.cfg");
    said.ends_with(1)
        .has_error("settings", "myid file is missing")
        .lacks("add clientPort")
        .lacks("start that server");
    for (id, why) in [
        ("9\n", "My id 9 not in the peer list"),
        ("two\n", "is not a number"),
    ] {
        site.write("data/myid", id);
        site.run("check").ends_with(1).has_error("settings", why);
    }
    site.write("data/myid", "2\n");
    site.run("check")
        .has_ok("myid", "this is server 2, with 2 other members")
        .has_warning("unanimousBootstrap", "would vote with an empty database")
        .has("add unanimousBootstrap=true")
        .has_warning("server.1", "cannot reach");
    let _other = TcpListener::bind(("127.0.0.1", site.port)).unwrap();
    site.run("check").has("check the id in this server's myid");
}

#[test]
fn check_reports_settings_that_a_peer_version_does_not_support() {
    let site = Site::member(1, "");
    let [(port, listener)] = ports();
    let (known, users) = (site.read("zoo.cfg"), site.write_users("alice:secret\n"));
    let lines = format!(
        "server.1=127.0.0.1:2:3\nserver.2=127.0.0.1:4:5;127.0.0.1:{port}\nserver.3=127.0.0.1:6:7"
    );
    serve_version(listener, "3.9.6-1a2b, built on 2026-08-01\nMode: follower");
    site.write("zoo.cfg", &format!("{known}{lines}\n"));
    site.run("check").lacks("3.9.6");
    site.write("zoo.cfg", &format!("{known}{lines};;2281\n{users}\n"));
    let said = site.run("check");
    said.has_warning("server.2", "3.9.6-1a2b, which by default rejects")
        .has_error("server.2", "3.9.6-1a2b, which cannot parse");
}

/// Responds to every four-letter word like an Apache ZooKeeper server of this version.
fn serve_version(listener: TcpListener, version: &str) {
    let answer = format!("Zookeeper version: {version}\n");
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            stream.read_exact(&mut [0; 4]).unwrap();
            stream.write_all(answer.as_bytes()).unwrap();
        }
    });
}

/// Mocks the election port of server `sid`, the leader of an ensemble with this configuration.
fn mock_leader(listener: TcpListener, sid: i64, config: &str) {
    let mut vote = vote_without_config(sid, 2);
    vote.extend(framed(config.as_bytes()));
    // No proposed configuration, and the features of a Quorate server.
    vote.extend(framed(b""));
    vote.extend(3_u32.to_be_bytes());
    serve_vote(listener, sid, &vote);
}

/// Encodes a leader's vote up to the format field, where a version 3.4 vote (format 1) ends.
fn vote_without_config(sid: i64, format: i32) -> Vec<u8> {
    let mut vote = Vec::new();
    vote.extend(2_i32.to_be_bytes());
    vote.extend(sid.to_be_bytes());
    vote.extend([0; 24]);
    vote.extend(format.to_be_bytes());
    vote
}

/// Responds to every election connection with `vote`.
fn serve_vote(listener: TcpListener, sid: i64, vote: &[u8]) {
    let frame = framed(vote);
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

/// Binds ports for mock peers. Dropping a listener frees its port.
fn ports<const N: usize>() -> [(u16, TcpListener); N] {
    [(); N].map(|()| {
        let port = free_port();
        (port, TcpListener::bind(("127.0.0.1", port)).unwrap())
    })
}

#[test]
fn check_probes_peers() {
    let [own, quorum, good, silent] = ports();
    let list = format!(
        "server.1=127.0.0.1:1:{}\nserver.2=127.0.0.1:{}:{}\nserver.3=127.0.0.1:1:{}\nserver.4=nowhere.invalid:1:2\n",
        own.0, quorum.0, good.0, silent.0
    );
    let site = Site::member(1, &list);
    mock_leader(good.1, 2, &list);
    drop((own.1, silent.1));
    let said = site.run("check");
    said.has_warning("settings", "4 voters tolerate no more failures")
        .has_ok("server.1 election port", "is free")
        .has_ok("server.2", "127.0.0.1 is LEADING")
        .has_warning("server.3", "cannot reach")
        .has_warning("server.4", "cannot resolve host \"nowhere.invalid\"")
        .lacks("server list differs")
        .lacks("share the id");
}

#[test]
fn check_reports_peer_versions() {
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
    let site = Site::member(1, &list);
    serve_vote(old.1, 2, &vote_without_config(2, 1));
    mock_leader(newer.1, 3, &list);
    serve_version(client.1, "3.4.14-4c25, built on a day");
    serve_version(newer_client.1, "3.8.0-5a02, built on a day");
    drop(own.1);
    let said = site.run("check");
    said.has_ok("server.2", "is LEADING, version 3.4.14")
        .has_warning("server.2", "runs version 3.4.14")
        .has_ok("server.3", "is LEADING, version 3.8.0")
        .lacks("cannot parse");
}

#[test]
#[ignore = "slow"]
fn check_inspects_a_running_ensemble() {
    let line = |sid| format!("server.{sid}=127.0.0.1:{}:{}\n", free_port(), free_port());
    let lines = [1, 2, 3].map(line).concat();
    let sites = [1, 2, 3].map(|sid| Site::member(sid, &format!("{lines}leaderSilenceLimit=0")));
    for site in &sites {
        site.run("start").ends_with(0);
    }
    let said = eventually("a leader", || {
        let said = sites[0].run("check");
        let settled =
            said.out.contains("127.0.0.1 is LEADING") || said.out.contains("is following server");
        (settled && !said.out.contains("is LOOKING")).then_some(said)
    });
    said.ends_with(0)
        .has_ok("server.1 election port", "is served by process")
        .has_ok("server.2", "  127.0.0.1 ")
        .has_ok("server.3", "  127.0.0.1 ");
    let authority = Authority::new();
    let own = authority.issue("127.0.0.1").both;
    let stores = ["keyStore", "trustStore"]
        .map(|store| format!("--set ssl.quorum.{store}.location={}", own.display()));
    let with_tls = sites[0].run(&format!("check --set sslQuorum=true {}", stores.join(" ")));
    with_tls.has_warning("server.2", "one side uses TLS, and the other does not");
    let differing = lines.replace("server.2=127.0.0.1", "server.2=localhost");
    let known = sites[0].read("zoo.cfg");
    sites[0].write("zoo.cfg", &known.replace(&lines, &differing));
    sites[0]
        .run("check")
        .ends_with(1)
        .has_error("server.3", "its server list differs");
    for site in &sites[1..] {
        site.run("stop").ends_with(0);
    }
    eventually("no leader", || {
        let said = sites[0].run("check");
        let refusal = "is not currently serving requests";
        said.out.contains(refusal).then(|| {
            said.has_warning("process", refusal);
        })
    });
    let status = sites[0].run("status");
    status
        .ends_with(1)
        .has("The server is running but not serving.");
}

#[test]
fn check_reports_peers_with_conflicting_configurations() {
    let [own, other, stranger, shut] = ports();
    let list = |third: &str| {
        format!(
            "server.1=127.0.0.1:1:{}\nserver.2=127.0.0.1:{}:{}\n{third}",
            own.0, shut.0, other.0
        )
    };
    let here = list(&format!("server.3=127.0.0.1:1:{}\n", stranger.0));
    let site = Site::member(1, &here);
    mock_leader(other.1, 1, &list("server.4=h:1:2\n"));
    thread::spawn(move || {
        for stream in stranger.1.incoming() {
            stream.unwrap().write_all(b"HTTP/1.1 400\r\n\r\n").unwrap();
        }
    });
    drop((own.1, shut.1));
    site.run("check")
        .ends_with(1)
        .has_error("server.2", "reports id 1")
        .has_error("myid", "this server and the server at 127.0.0.1")
        .has_error(
            "server.2",
            "server.3 is missing there; server.4 is missing here",
        )
        .has("forward their ports unchanged, and set quorumListenOnAllIPs=true")
        .has_error("server.2", "its quorum port")
        .has_warning("server.3", "does not speak the election protocol");
}

#[test]
fn check_reports_own_address_that_peers_cannot_reach() {
    let check = |host: &str| {
        let others = "server.2=h2.invalid:1:2\nserver.3=h3.invalid:1:2\n";
        Site::member(1, &format!("server.1={host}:1:2\n{others}")).run("check")
    };
    check("localhost")
        .ends_with(1)
        .has_error("server.1", "which other servers cannot reach");
    check("192.0.2.3")
        .ends_with(1)
        .has_error("server.1 election port", "192.0.2.3 is not a local address")
        .has("keep the public address, and set quorumListenOnAllIPs=true");
}

#[test]
fn check_recognizes_a_standalone_server() {
    // `cluster start --nodes 1` creates such a server.
    let site = Site::new();
    site.write("data/myid", "1\n");
    site.run("check")
        .has_ok("myid", "this server is standalone");
    let site = Site::with("server.1=127.0.0.1:1:2\n");
    site.run("check")
        .has_warning("settings", "it runs standalone");
}

#[test]
fn jvm_options_are_read_from_the_environment() {
    let site = Site::new();
    let flags = "-Dzookeeper.snapCount=many -Xmx1g";
    for variable in ["SERVER_JVMFLAGS", "KAFKA_OPTS"] {
        site.run_with(variable, flags, "check")
            .ends_with(1)
            .has_error("settings", &format!("environment variable {variable}"))
            .has_warning("settings", "JVM options have no effect: -Xmx1g");
    }
}

/// The environment scripts of `zkServer.sh` are found regardless of how the configuration is named.
#[test]
fn java_env_applies_to_every_form_of_config_argument() {
    let site = Site::new();
    let demand =
        "export JVMFLAGS=\"-Xmx1g -Dzookeeper.sessionRequireClientSASLAuth=true $JVMFLAGS\"";
    site.write("java.env", demand);
    let directory = site.dir().to_str().unwrap();
    let refusal = "java.env:1: sessionRequireClientSASLAuth: SASL authentication is required";
    for target in [
        &["./zoo.cfg"][..],
        &["."],
        &[directory],
        &["--config", directory],
    ] {
        let said = CommandOutput::by(site.command("check").args(target));
        said.ends_with(1).has_error("settings", refusal);
    }
    for start in ["start", "start-foreground"] {
        let said = site.run(start);
        assert_ne!(said.code, Some(0));
        said.has(refusal);
    }
}

#[test]
fn jvm_option_that_needs_shell_expansion_is_an_error() {
    let site = Site::new();
    site.write(
        "zookeeper-env.sh",
        "export ZOOPIDFILE=/run/zk.pid\nexport JAVA_HOME=$(readlink -f /usr/lib/jvm/default)\n\
         export SERVER_JVMFLAGS=\"-Xmx$(nproc)g\"",
    );
    site.run("check")
        .ends_with(0)
        .has_warning("settings", "zookeeper-env.sh:1: ZOOPIDFILE");
    site.write("java.env", "\nJVMFLAGS=\"-Dzookeeper.skipACL=$(cat acl)\"");
    site.run("check").ends_with(1).has_error(
        "settings",
        "java.env:2: the option -Dzookeeper.skipACL=… needs shell expansion",
    );
}

#[test]
fn start_warns_about_a_missing_client_port() {
    let site = Site::new();
    let settings = format!(
        "dataDir={}\nadmin.serverPort=0\n",
        site.data_dir().display()
    );
    site.write("zoo.cfg", &settings);
    site.run("start")
        .ends_with(0)
        .has("clients cannot connect: clientPort is not set");
}
