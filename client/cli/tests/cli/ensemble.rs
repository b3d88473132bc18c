//! `top` and `doctor` against ensembles.

use std::io::{Read, Write};

use quorate_client::{Acl, CreateMode, Perms};
use quorate_server::Ensemble;
use quorate_server::config::{Config, FourLetterWords};
use quorate_testkit::process::word;
use quorate_testkit::relay::Relay;
use quorate_testkit::tls::Authority;

use super::*;

/// Starts an ensemble that responds to all four-letter words, and does not take a stalled machine
/// for a failed peer.
async fn talkative() -> Ensemble {
    start(|config| {
        config.four_letter_words = FourLetterWords::All;
        config.leader_silence_limit = Duration::ZERO;
        (config.init_limit, config.sync_limit) = (60, 60);
    })
    .await
}

async fn start(configure: fn(&mut Config)) -> Ensemble {
    let ensemble = Ensemble::builder()
        .configure(configure)
        .start()
        .await
        .unwrap();
    ensemble.settled().await.unwrap();
    ensemble
}

/// Reruns the command until its result matches, because servers take time to detect failures.
pub(super) async fn until(args: &[&str], expected: impl Fn(&Ran) -> bool) {
    let begun = Instant::now();
    loop {
        let ran = run(args, "").await;
        if expected(&ran) {
            return;
        }
        assert!(begun.elapsed() < DEADLINE, "{args:?}: {ran:?}");
    }
}

/// Returns whether `doctor` names the missing one of three servers and warns that no other may
/// fail.
fn lacks_one(ran: &Ran, missing: &str) -> bool {
    let is_last = ran.out.contains("2 of 3 voters are left: one more failure");
    ran.code == Some(1) && ran.out.contains(missing) && is_last
}

#[tokio::test(flavor = "multi_thread")]
async fn top_shows_each_server_and_the_busiest_clients() {
    let ensemble = talkative().await;
    let leader = ensemble
        .client_addr(ensemble.leader().await.unwrap())
        .unwrap();
    let client = Client::connect(&leader.to_string()).await.unwrap();
    client
        .create("/a", "", CreateMode::Persistent)
        .await
        .unwrap();
    let busy = tokio::spawn(async move {
        loop {
            client.get_data("/a").await.unwrap();
        }
    });
    // One server is enough to discover the others.
    let leader = leader.to_string();
    let shows_roles = |ran: &Ran| {
        let servers: Vec<&str> = ran.out.lines().skip(1).take(3).collect();
        ran.code == Some(0)
            && servers[0].starts_with(&leader)
            && servers[0].contains(" leader ")
            && servers[1..].iter().all(|line| line.contains(" follower "))
    };
    until(&["--server", &leader, "top"], shows_roles).await;
    let shows_clients = |ran: &Ran| {
        let shown: Value = serde_json::from_str(&ran.out).unwrap();
        let requests = shown["servers"][0]["requests_per_second"].as_f64();
        requests > Some(0.0) && shown["clients"][0]["last_operation"] == "GETD"
    };
    let json = ["--server", &leader, "--output", "json", "top", "--once"];
    until(&json, shows_clients).await;
    busy.abort();
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn top_does_not_widen_the_other_rows_for_the_error_of_a_stopped_server() {
    let ensemble = talkative().await;
    let stopped = format!("127.0.0.1:{}", quorate_testkit::ports::free_port());
    let servers = format!("{},{stopped}", ensemble.connect_string());
    let is_narrow = |ran: &Ran| {
        let is_error = |row: &str| row.starts_with(&stopped) && row.contains("unreachable");
        ran.out.lines().any(is_error) && ran.out.contains("  ROLE      REQ/S")
    };
    until(&["--server", &servers, "top", "--once"], is_narrow).await;
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn top_ranks_clients_by_bytes_and_names_their_user_and_path() {
    let ensemble = talkative().await;
    let servers = ensemble.connect_string();
    let heavy = Client::connect(&servers).await.unwrap();
    heavy.add_auth("digest", "ann:secret").await.unwrap();
    let data = vec![7_u8; 500_000];
    let large = heavy.create("/large", &data[..], CreateMode::Persistent);
    large.await.unwrap();
    let light = Client::connect(&servers).await.unwrap();
    let busy = tokio::spawn(async move {
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(50));
        loop {
            pace.tick().await;
            heavy.get_data("/large").await.unwrap();
            for _ in 0..3 {
                light.get_data("/zookeeper").await.unwrap();
            }
        }
    });
    let blames_ann = |ran: &Ran| {
        let shown: Value = serde_json::from_str(&ran.out).unwrap();
        let first = &shown["clients"][0];
        first["identities"][0] == "digest:ann"
            && first["bytes_sent_per_second"].as_u64() > Some(100_000)
            && shown["hot_paths"][0]["path"] == "/large"
    };
    let json = ["--server", &servers, "--output", "json", "top"];
    until(&json, blames_ann).await;
    busy.abort();
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn top_shows_the_paths_that_its_login_may_list() {
    let cli = Cli::start_with(|config| {
        config.four_letter_words = FourLetterWords::All;
        config.sasl_users.add("ann", "secret");
    })
    .await;
    let address = cli.server.client_addr().unwrap().to_string();
    let ann = Client::builder().sasl_digest_md5("ann", "secret");
    let ann = ann.default_acl([Acl::new(Perms::ALL, "sasl", "ann")]);
    let ann = ann.connect(&address).await.unwrap();
    // Requests of this size are always sampled.
    let data = vec![7_u8; 100_000];
    for path in ["/private", "/private/name"] {
        let created = ann.create(path, &data[..], CreateMode::Persistent);
        created.await.unwrap();
    }
    let top = async |login: &[&str]| {
        ann.get_data("/private/name").await.unwrap();
        let args = [&["--server", &address], login, &["top"]].concat();
        let ran = run_with_variables(&args, "", &[("QUORATE_SASL_PASSWORD", "secret")]).await;
        ran.out + &ran.err
    };
    let shown = top(&["--sasl-user", "ann"]).await;
    assert!(shown.contains("/private/name"), "{shown}");
    assert!(!shown.contains("hidden"), "{shown}");
    let shown = top(&[]).await;
    assert!(shown.contains("/private/..."), "{shown}");
    assert!(shown.contains("hidden from you; log in"), "{shown}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn top_counts_a_server_with_two_addresses_once() {
    let only_srvr = start(|config| config.four_letter_words = FourLetterWords::from_list("srvr"));
    let ensembles = [talkative().await, only_srvr.await];
    for ensemble in ensembles {
        let relay = Relay::to(ensemble.client_addr(ensemble.ids()[1]).unwrap());
        let address = relay.address();
        let has_each_once = |ran: &Ran| {
            let shown: Value = serde_json::from_str(&ran.out).unwrap();
            let rows = shown["servers"].as_array().unwrap().iter();
            rows.map(|row| row["id"].as_i64()).eq([2, 1, 3].map(Some))
        };
        until(
            &["--server", address, "--output", "json", "top"],
            has_each_once,
        )
        .await;
        ensemble.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn top_shows_the_servers_of_two_ensembles_with_the_same_ids() {
    let whitelists: [fn(&mut Config); 2] = [
        |config| config.four_letter_words = FourLetterWords::from_list("srvr"),
        |config| config.four_letter_words = FourLetterWords::from_list("*"),
    ];
    for whitelist in whitelists {
        let ensembles = [start(whitelist).await, start(whitelist).await];
        let servers = ensembles.each_ref().map(Ensemble::connect_string).join(",");
        let has_six_rows = |ran: &Ran| {
            let shown: Value = serde_json::from_str(&ran.out).unwrap();
            shown["servers"].as_array().unwrap().len() == 6
        };
        until(
            &["--server", &servers, "--output", "json", "top"],
            has_six_rows,
        )
        .await;
        for ensemble in ensembles {
            ensemble.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn top_sums_the_connections_of_a_reconnect_loop() {
    let ensemble = talkative().await;
    let servers = ensemble.connect_string();
    let reconnect = async {
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(20));
        loop {
            pace.tick().await;
            let client = Client::connect(&servers).await.unwrap();
            client.close().await.unwrap();
        }
    };
    let blames_the_host = |ran: &Ran| {
        let shown: Value = serde_json::from_str(&ran.out).unwrap();
        let first = &shown["clients"][0];
        first["client"] == "127.0.0.1:0" && first["last_operation"] == "RECONNECT"
    };
    let json = ["--server", &servers, "--output", "json", "top"];
    tokio::select! {
        () = until(&json, blames_the_host) => {}
        () = reconnect => {}
    }
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn closesession_needs_the_login_that_the_server_requires() {
    let mut config = Config::temporary().unwrap();
    config.enforce_auth_enabled = true;
    config.enforce_auth_schemes = vec!["digest".into()];
    let server = Server::start(config).await.unwrap();
    let address = server.client_addr().unwrap().to_string();
    let cli = Cli { server };
    let builder = Client::builder().credential("digest", "ann:secret");
    let owner = builder.clone().connect(&address).await.unwrap();
    let observer = builder.connect(&address).await.unwrap();
    let created = owner.create("/held", "", CreateMode::Ephemeral);
    created.await.unwrap();
    let stat = owner.exists("/held").await.unwrap().unwrap();
    let session = format!("{:#x}", stat.ephemeral_owner);
    let printed = cli.fails(1, &["closesession", &session]).await;
    assert!(printed.contains("--sasl-user"), "{printed}");
    assert!(observer.exists("/held").await.unwrap().is_some());
    let script = format!("addauth digest bob:secret\nclosesession {session}\n");
    let ran = cli.run_with_input(&[], &script).await;
    assert!(ran.out.contains("Closed 0x"), "{ran:?}");
    observer.sync("/").await.unwrap();
    assert!(observer.exists("/held").await.unwrap().is_none());
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closesession_ends_the_session_of_a_connected_client() {
    let ensemble = talkative().await;
    let servers = ensemble.connect_string();
    let (owner, observer) = (Client::connect(&servers), Client::connect(&servers));
    let (owner, observer) = (owner.await.unwrap(), observer.await.unwrap());
    let created = owner.create("/held", "", CreateMode::Ephemeral);
    created.await.unwrap();
    let stat = owner.exists("/held").await.unwrap().unwrap();
    let session = format!("{:#x}", stat.ephemeral_owner);
    let close = async |id: &str| run(&["--server", &servers, "closesession", id], "").await;
    let ran = close(&session).await;
    assert_eq!(ran.out, format!("Closed {session}\n"), "{ran:?}");
    observer.sync("/").await.unwrap();
    assert!(observer.exists("/held").await.unwrap().is_none());
    for (id, error) in [(&*session, "no session"), ("held", "invalid session id")] {
        let ran = close(id).await;
        assert!(ran.code == Some(1) && ran.err.contains(error), "{ran:?}");
    }
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_reports_servers_that_are_down() {
    let mut ensemble = talkative().await;
    let all = ensemble.connect_string();
    // All four-letter words are allowed, so there are no notes. A busy machine may cause warnings.
    let is_healthy = |ran: &Ran| ran.out.contains("0 errors") && !ran.out.contains("NOTE");
    until(&["--server", &all, "doctor"], is_healthy).await;

    // A wrong address does not count as a failed voter.
    let wrong = format!("127.0.0.1:1,{}", all.split(',').next().unwrap());
    until(&["--server", &wrong, "doctor"], |ran| {
        ran.out.contains("ERROR    127.0.0.1:1 is unreachable") && !ran.out.contains("voters")
    })
    .await;

    let leader = ensemble.leader().await.unwrap();
    let follower = ensemble.ids().into_iter().find(|id| *id != leader).unwrap();
    let gone = ensemble.client_addr(follower).unwrap();
    ensemble.kill(follower).await;
    let asked = ensemble.client_addr(leader).unwrap().to_string();
    let missing = format!("ERROR    {gone} is unreachable");
    until(&["--server", &asked, "doctor"], |ran| {
        lacks_one(ran, &missing)
    })
    .await;

    ensemble.kill(leader).await;
    let says_so = |ran: &Ran| ran.code == Some(1) && ran.out.contains("there is no quorum");
    until(&["--server", &all, "--output", "json", "doctor"], says_so).await;
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_discovers_members_through_a_server_without_a_leader() {
    // Only the default timeouts detect a partition quickly.
    let ensemble = start(|config| config.four_letter_words = FourLetterWords::All).await;
    let alone = ensemble.ids()[0];
    let address = ensemble.client_addr(alone).unwrap().to_string();
    ensemble.partition(&[&[alone], &ensemble.ids()[1..]]);
    until(&["--server", &address, "doctor"], |ran| {
        let is_told = ran
            .out
            .contains(&format!("ERROR    {address} has no leader"));
        let asks_all = lacks_one(ran, &address);
        assert!(!ran.out.contains("there is no quorum"), "{ran:?}");
        is_told && asks_all
    })
    .await;
    ensemble.shutdown().await.unwrap();

    // This server does not report the other members.
    let ran = run(&["--server", &address, "doctor"], "").await;
    let only = format!("ERROR    none of the probed servers is serving: {address}");
    assert!(ran.code == Some(1) && ran.out.contains(&only), "{ran:?}");
    assert!(!ran.out.contains("there is no quorum"), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_requests_the_tls_ports() {
    let ensemble = talkative().await;
    let authority = Authority::new();
    let server = ensemble.client_addr(ensemble.ids()[0]).unwrap();
    let secure = Relay::with_tls(server, &authority.issue("localhost"), None);
    let ca = authority.file.to_str().unwrap();
    let ran = run(
        &["--server", secure.address(), "--tls-ca", ca, "doctor"],
        "",
    )
    .await;
    let lacks = "the configuration lacks the TLS port of 1, 2, 3";
    assert!(ran.code == Some(1) && ran.out.contains(lacks), "{ran:?}");
    ensemble.shutdown().await.unwrap();
}

/// Writes to the data of a stopped member by running it standalone, as release 0.9 permits.
async fn write_alone(version_2: &str) {
    let data = Path::new(version_2).parent().unwrap();
    std::fs::remove_file(data.join("members.dynamic.id")).unwrap();
    // That release also leaves the ensemble id unchanged.
    let id_file = Path::new(version_2).join("ensembleId");
    let id = std::fs::read(&id_file).unwrap();
    let mut config = Config::temporary().unwrap();
    config.data_dir = data.to_owned();
    // With digests in the log, the next leader would detect the divergence and send snapshots.
    config.digest_enabled = false;
    let alone = Server::start(config).await.unwrap();
    let address = alone.client_addr().unwrap().to_string();
    create(&address, &["/b", "/c", "/d", "/e", "/f", "/g", "/h"]).await;
    alone.shutdown().await.unwrap();
    std::fs::write(id_file, id).unwrap();
}

async fn create(servers: &str, znodes: &[&str]) {
    let client = Client::connect(servers).await.unwrap();
    for znode in znodes {
        let created = client.create(znode, "", CreateMode::Persistent).await;
        created.unwrap();
    }
    client.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_trusts_the_majority_over_the_leader() {
    let mut ensemble = talkative().await;
    let all = ensemble.connect_string();
    let (ids, leader) = (ensemble.ids(), ensemble.leader().await.unwrap());
    let odd = *ids.iter().find(|id| **id != leader).unwrap();
    let address = ensemble.client_addr(odd).unwrap();
    let conf = word(address, "conf").unwrap();
    let mut settings = conf.lines().filter_map(|line| line.split_once('='));
    let (_, version_2) = settings.find(|(key, _)| *key == "dataDir").unwrap();
    create(&address.to_string(), &["/a"]).await;
    ensemble.stop(odd).await.unwrap();
    let client = Client::connect(&all).await.unwrap();
    let write = || client.create("/committed", "", CreateMode::Persistent);
    write().await.unwrap();
    // A failed request has no digest either, so the next leader cannot tell it from its own record.
    write().await.unwrap_err();
    for id in &ids {
        ensemble.kill(*id).await;
    }
    drop(client);
    write_alone(version_2).await;
    for id in &ids {
        ensemble.restart(*id).await.unwrap();
    }
    assert_eq!(ensemble.settled().await.unwrap(), odd);

    let wrong = format!("the data of {address} differs from that of the majority");
    until(&["--server", &all, "doctor"], |ran| {
        ran.out.matches("the data of").count() == 1 && ran.out.contains(&wrong)
    })
    .await;

    // One server with two addresses is not a majority.
    let local = format!("localhost:{}", address.port());
    let twice = format!(
        "{local},{address},{}",
        ensemble.client_addr(leader).unwrap()
    );
    until(&["--server", &twice, "doctor"], |ran| {
        ran.out.contains("no majority agrees")
    })
    .await;

    // The two that are left have different data.
    ensemble.kill(leader).await;
    until(&["--server", &all, "doctor"], |ran| {
        ran.out.contains("no majority agrees")
    })
    .await;

    // The suggested remedy is sufficient.
    ensemble.restart(leader).await.unwrap();
    ensemble.settled().await.unwrap();
    until(&["--server", &all, "doctor"], |ran| {
        let advice = ["may have the only copy", "move `version-2` in its dataDir"];
        ran.out.contains(&wrong) && advice.iter().all(|part| ran.out.contains(part))
    })
    .await;
    ensemble.stop(odd).await.unwrap();
    std::fs::rename(version_2, format!("{version_2}.old")).unwrap();
    ensemble.restart(odd).await.unwrap();
    until(&["--server", &all, "doctor"], |ran| {
        ran.out.contains("0 errors")
    })
    .await;
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_a_voter_that_outweighs_the_others() {
    // A server without a leader. Port 1 rejects connections, so server 3 is down.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let conf = format!(
        "serverId=1\nserver.1=127.0.0.1:1:{0}\nserver.2=127.0.0.1:1:{0}\nserver.3=127.0.0.1:1:1\n\
         group.1=1:2:3\nweight.3=10\n",
        address.port()
    );
    serve_conf(listener, conf);
    let ran = run(&["--server", &address.to_string(), "doctor"], "").await;
    let expected = "there is no weighted quorum without server 3";
    assert!(ran.out.contains(expected), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_does_not_report_members_with_private_names_as_down() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // A name with an empty label fails without a DNS query.
    let lines = (1..=3).map(|id| format!("server.{id}=zoo{id}..invalid:1:2;2181\n"));
    serve_conf(listener, lines.collect());
    let ran = run(&["--server", &address, "doctor"], "").await;
    assert!(ran.out.contains("this host cannot resolve zoo1"), "{ran:?}");
    assert!(!ran.out.contains("unreachable"), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_an_open_config_acl_with_the_command_that_repairs_it() {
    const CONFIG: &str = "/zookeeper/config";
    let data = tempfile::tempdir().unwrap();
    // Without ACL checks, the test needs no superuser to change the default ACL.
    let start = |skip_acl| {
        Cli::start_with({
            let data = data.path().to_owned();
            move |config| (config.data_dir, config.skip_acl) = (data, skip_acl)
        })
    };
    let advice = async |cli: &Cli| {
        let server = format!("{}/app", cli.server.client_addr().unwrap());
        let ran = run(&["--server", &server, "doctor"], "").await;
        assert!(ran.out.contains(" about "), "{ran:?}");
        let mut lines = ran.out.lines().skip_while(|line| !line.contains(CONFIG));
        assert!(lines.next()?.starts_with("ERROR"), "{ran:?}");
        assert_eq!(ran.code, Some(1));
        lines.next().map(str::to_owned)
    };

    let cli = start(true).await;
    cli.ok(&["create", "/app"]).await;
    for (acl, needs_superuser) in [
        ("world:anyone:r,ip:10.0.0.1:cdrwa", None),
        ("world:anyone:rw", Some(true)),
        ("world:anyone:ra", Some(false)),
    ] {
        cli.ok(&["setAcl", CONFIG, acl]).await;
        let names_superuser = advice(&cli).await.map(|it| it.contains("superuser"));
        assert_eq!(names_superuser, needs_superuser, "{acl}");
    }
    cli.ok(&["setAcl", CONFIG, "world:anyone:cdrwa"]).await;
    cli.stop().await;

    let cli = start(false).await;
    let printed = advice(&cli).await.unwrap();
    let command = printed.split('`').nth(1).unwrap();
    let ran = run(&Vec::from_iter(command.split(' ').skip(1)), "").await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(advice(&cli).await, None);
    cli.stop().await;
}

/// Responds to four-letter words like a server without a leader.
fn serve_conf(listener: std::net::TcpListener, conf: String) {
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, mut word) = (stream.unwrap(), [0; 4]);
            let _ = match stream.read_exact(&mut word).map(|()| &word) {
                Ok(b"conf") => stream.write_all(conf.as_bytes()),
                _ => stream.write_all(b"This ZooKeeper instance is not currently serving requests"),
            };
        }
    });
}

/// Responds to four-letter words like a server whose disk is full and whose metrics port is taken.
fn full_server() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, mut word) = (stream.unwrap(), [0; 4]);
            let answer: &[u8] = match stream.read_exact(&mut word).map(|()| &word) {
                Ok(b"srvr") => b"Mode: standalone\n",
                Ok(b"mntr") => {
                    b"zk_disk_free_bytes\t4096\nzk_corrupt_log_files\t1\n\
                      zk_unbound_metrics_ports\t1\n\
                      zk_tree_memory_bytes\t500\nzk_tree_memory_limit_bytes\t500\n"
                }
                _ => b"",
            };
            let _ = stream.write_all(answer);
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_reports_full_disk_and_memory_a_corrupt_log_and_an_unbound_metrics_port() {
    let server = full_server();
    let ran = run(&["--server", &server, "doctor"], "").await;
    for expected in [
        format!("WARNING  the disk of {server} has 0 MiB left"),
        format!("{server} has a corrupt record in its transaction log"),
        format!("ERROR    {server} uses 100 % of its memoryLimit"),
        format!("WARNING  {server} failed to bind its metrics port"),
    ] {
        assert!(ran.out.contains(&expected), "{expected}: {ran:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_lists_the_checks_that_it_skipped() {
    let cli = Cli::start().await;
    let printed = cli.ok(&["doctor"]).await;
    let address = cli.server.client_addr().unwrap();
    assert!(printed.starts_with("NOTE     not checked: "), "{printed}");
    for word in ["mntr", "cons", "conf"] {
        assert!(
            printed.contains(&format!("(`{word}` of {address})")),
            "{printed}"
        );
    }
    assert!(
        printed.ends_with(&format!("0 errors and 0 warnings about {address}\n")),
        "{printed}"
    );
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_members_without_a_client_address() {
    let without_client_ports = |config: &mut Config| {
        let members = &mut config.ensemble.as_mut().unwrap().members;
        for member in members.servers.values_mut() {
            member.client = None;
        }
    };
    let builder = Ensemble::builder().configure(without_client_ports);
    let mut ensemble = builder.start().await.unwrap();
    ensemble.settled().await.unwrap();
    let all = ensemble.connect_string();
    let leader = ensemble.leader().await.unwrap();
    let asked = ensemble.client_addr(leader).unwrap().to_string();
    let unasked = "the configuration lacks the client port of";
    let says_so = |ran: &Ran| ran.code == Some(1) && ran.out.contains(unasked);
    until(&["--server", &asked, "doctor"], says_so).await;
    until(&["--server", &all, "doctor"], |ran| {
        !ran.out.contains(unasked)
    })
    .await;

    // Its client address is unknown, and the leader allows only `srvr`.
    let gone = ensemble.ids().into_iter().find(|id| *id != leader).unwrap();
    ensemble.kill(gone).await;
    let missing = format!("ERROR    server {gone} is unreachable on its election port");
    until(&["--server", &asked, "doctor"], |ran| {
        lacks_one(ran, &missing)
    })
    .await;
    ensemble.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_checks_certificates() {
    let cli = Cli::start().await;
    let address = cli.server.client_addr().unwrap();
    let authority = Authority::new();
    let ca = authority.file.to_str().unwrap();
    let other = Relay::with_tls(address, &authority.issue("zk1"), None);
    let ran = run(&["--server", other.address(), "--tls-ca", ca, "doctor"], "").await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.out.contains("not valid for name"), "{ran:?}");

    // A server that rejects this client may still serve others.
    let (server, clients) = (authority.issue("localhost"), Authority::new());
    let strict = Relay::with_tls(address, &server, Some(&clients));
    let own = clients.issue_expired("alice").both;
    let own = own.to_str().unwrap();
    let secure = [
        "--tls-ca",
        ca,
        "--tls-cert",
        own,
        "--tls-key",
        own,
        "doctor",
    ];
    let ran = run(&[&["--server", strict.address()], &secure[..]].concat(), "").await;
    assert!(ran.out.contains("rejects this client"), "{ran:?}");
    assert!(!ran.out.contains("no quorum"), "{ran:?}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_checks_quorum_certificates() {
    let authority = Authority::new();
    let mut config = Config::temporary().unwrap();
    config.four_letter_words = FourLetterWords::All;
    config.secure_client_port = Some(0);
    config.client_tls.key_store = Some(authority.issue_expired("localhost").both);
    config.client_tls.trust_store = Some(authority.file.clone());
    let server = Server::start(config).await.unwrap();
    let address = server.client_addr().unwrap().to_string();
    let expired = format!("ERROR    a certificate of {address} expired ");
    until(&["--server", &address, "doctor"], |ran| {
        ran.code == Some(1) && ran.out.contains(&expired)
    })
    .await;
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_skips_unresponsive_servers() {
    let cli = Cli::start().await;
    // They accept connections but never respond, like paused processes.
    let paused = [(); 4].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let paused = paused
        .each_ref()
        .map(|one| one.local_addr().unwrap().to_string());
    let address = cli.server.client_addr().unwrap();
    let servers = format!("{},{address}", paused.join(","));
    let ran = run(&["--server", &servers, "doctor"], "").await;
    assert!(ran.out.contains("no response within"), "{ran:?}");
    assert!(!ran.out.contains("cannot discover"), "{ran:?}");
    cli.stop().await;
}
