//! The AdminServer and the metrics port, over real sockets (spec: operations, section 3).

mod console;
mod private_paths;

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use quorate_proto::{CreateMode, ErrorCode};
use quorate_server::Server;
use quorate_server::config::{ClientAuth, Config, Secret, Source};
use quorate_testkit::damage::damaged;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::word;
use quorate_testkit::raw::{Message, RawClient, Session};
use quorate_testkit::tls::{self, Authority, Certificate};
use quorate_testkit::{PATIENCE, eventually, wait_until};
use serde_json::Value;

use super::{OK, RUNTIME, answer_to, connect, create_ephemeral, server};

/// The superuser, `user1:12345`.
const SUPER: &str = "user1:+owfoSBn/am19roBPzR1/MfCblE=";
const OPERATOR: &str = "Authorization: digest user1:12345\r\n";

/// Starts a server with an admin port, on which `snapshot` and `restore` are enabled.
fn server_with_admin(change: impl FnOnce(&mut Config)) -> (Server, SocketAddr, SocketAddr) {
    let (server, clients) = server(|config| {
        config.admin_enabled = true;
        config.admin_port = Some(0);
        config.admin_snapshot_enabled = true;
        config.admin_restore_enabled = true;
        config.admin_rate_limit = Duration::ZERO;
        config.super_digest = Some(Secret::new(SUPER));
        change(config);
    });
    let admin = server.admin_addr().unwrap();
    (server, clients, admin)
}

/// An HTTP response.
struct Answer {
    status: u16,
    /// In lower case.
    head: String,
    body: Vec<u8>,
}

impl Answer {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Checks the status.
    #[track_caller]
    fn is(&self, status: u16) -> &Self {
        let body = String::from_utf8_lossy(&self.body);
        assert_eq!(self.status, status, "{body}");
        self
    }

    /// Checks the value of a header.
    #[track_caller]
    fn with(&self, name: &str, value: &str) -> &Self {
        assert_eq!(self.header(name), Some(value), "{}", self.head);
        self
    }

    /// Checks that the body contains `phrase`.
    #[track_caller]
    fn has(&self, phrase: &str) -> &Self {
        assert!(self.text().contains(phrase), "{}", self.text());
        self
    }
}

/// Sends raw bytes, and returns the response; `None` if the connection is closed without one.
fn exchange(address: SocketAddr, request: &[u8]) -> Option<Answer> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    // The server may reject the request early and close the connection.
    let _ = stream.write_all(request);
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    }
    let end = answer.windows(4).position(|end| end == b"\r\n\r\n")?;
    let head = String::from_utf8(answer[..end].to_vec()).unwrap();
    let mut answer = Answer {
        status: head[9..12].parse().unwrap(),
        head: head.to_lowercase(),
        body: answer[end + 4..].to_vec(),
    };
    if answer.header("transfer-encoding") == Some("chunked") {
        answer.body = joined(&answer.body);
    }
    Some(answer)
}

/// Decodes a chunked body.
fn joined(mut chunks: &[u8]) -> Vec<u8> {
    let mut whole = Vec::new();
    loop {
        let end = chunks.windows(2).position(|end| end == b"\r\n").unwrap();
        let length = std::str::from_utf8(&chunks[..end]).unwrap();
        let length = usize::from_str_radix(length, 16).unwrap();
        if length == 0 {
            return whole;
        }
        whole.extend_from_slice(&chunks[end + 2..][..length]);
        chunks = &chunks[end + 2 + length + 2..];
    }
}

fn ask(address: SocketAddr, method: &str, path: &str, headers: &str, body: &[u8]) -> Answer {
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nContent-Length: {length}\r\n{headers}\r\n");
    exchange(address, &[head.as_bytes(), body].concat()).unwrap()
}

fn get(address: SocketAddr, path: &str) -> Answer {
    ask(address, "GET", path, "", b"")
}

fn get_as_operator(address: SocketAddr, path: &str) -> Answer {
    ask(address, "GET", path, OPERATOR, b"")
}

fn restore(address: SocketAddr, backup: &[u8]) -> Answer {
    ask(address, "POST", "/commands/restore", OPERATOR, backup)
}

/// Returns the names of an object's top-level fields, which are printed one per line.
fn fields(answer: &Answer) -> Vec<&str> {
    let lines = answer.text().lines();
    let names = lines.filter_map(|line| line.strip_prefix("  \"")?.split('"').next());
    names.collect()
}

#[test]
fn admin_commands_have_the_same_fields_as_apache() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let mut client = connect(clients);
    create_ephemeral(&mut client, "/e");
    for (names, expected) in [
        (
            "configuration conf config",
            "client_port data_dir data_log_dir tick_time max_client_cnxns \
          min_session_timeout max_session_timeout server_id client_port_listen_backlog",
        ),
        ("connections cons", "connections secure_connections"),
        ("connection_stat_reset crst", ""),
        ("stat_reset srst", ""),
        ("observer_connection_stat_reset orst", ""),
        ("dirs", "datadir_size logdir_size"),
        (
            "dump",
            "expiry_time_to_session_ids session_id_to_ephemeral_paths",
        ),
        ("get_trace_mask gtmk", "tracemask"),
        ("hash", "digests"),
        ("initial_configuration icfg", "initial_configuration"),
        ("is_read_only isro", "read_only"),
        ("last_snapshot lsnp", "zxid timestamp"),
        ("observers obsr", "synced_observers observers"),
        ("ruok", ""),
        (
            "server_stats srvr",
            "version read_only server_stats client_response node_count",
        ),
        (
            "stats stat",
            "version read_only server_stats client_response node_count connections \
          secure_connections",
        ),
        ("voting_view", "current_config"),
        ("watches wchc", "session_id_to_watched_paths"),
        ("watches_by_path wchp", "path_to_session_ids"),
        (
            "watch_summary wchs",
            "num_connections num_paths num_total_watches",
        ),
        ("zabstate", "voting zabstate"),
    ] {
        for name in names.split(' ') {
            let answer = get(admin, &format!("/commands/{name}"));
            answer.is(200).with("content-type", "application/json");
            let mut expected: Vec<_> = expected.split_whitespace().collect();
            expected.extend(["command", "error"]);
            assert_eq!(fields(&answer), expected, "{name}");
            let main = names.split(' ').next().unwrap();
            let end = format!("  \"command\" : \"{main}\",\n  \"error\" : null\n}}");
            assert!(answer.text().ends_with(&end), "{}", answer.text());
        }
    }
    let connections = get(admin, "/commands/connections").json();
    let connection = connections["connections"][0].as_object().unwrap();
    let expected = "remote_socket_address interest_ops outstanding_requests packets_received \
                    packets_sent session_id last_operation established session_timeout last_cxid \
                    last_zxid last_response_time last_latency min_latency avg_latency max_latency";
    for name in expected.split(' ') {
        assert!(connection.contains_key(name), "{name} in {connection:?}");
    }
    assert_eq!(connection["session_id"], client.session().id);
    let session = client.session().id.to_string();
    let dump = get(admin, "/commands/dump").json();
    assert_eq!(dump["session_id_to_ephemeral_paths"][&session][0], "/e");
    let monitor = get(admin, "/commands/monitor").json();
    assert_eq!(monitor["server_state"], "standalone");
    assert_eq!(monitor["ephemerals_count"], 1);
    let environment = get(admin, "/commands/envi").json();
    let free = environment["os.memory.free"].as_str().unwrap();
    assert!(free.ends_with("MB"), "{free}");
    let leader = get(admin, "/commands/leader").json();
    assert_eq!(leader["error"], "server is not initialized");
}

#[test]
fn admin_index_links_to_each_command() {
    let (_server, _, admin) = server_with_admin(|_| {});
    for path in ["/commands", "/commands/"] {
        let list = get(admin, path);
        let first = "<a href=\"/commands/configuration\">configuration</a>\n<br/>\n";
        assert!(list.text().starts_with(first), "{}", list.text());
        assert_eq!(list.text().lines().count(), 2 * 31);
    }
}

#[test]
fn invalid_admin_requests_get_helpful_errors() {
    let (_server, _, admin) = server_with_admin(|_| {});
    for name in ["Ruok", "ruok/", "%3Cscript%3E", "%22%0a"] {
        let answer = get(admin, &format!("/commands/{name}"));
        answer.is(200).with("content-type", "application/json");
        answer.with("x-content-type-options", "nosniff");
        assert_eq!(answer.json()["error"], format!("Unknown command: {name}"));
    }
    let mask = get(admin, "/commands/stmk?traceMask=x").json();
    assert_eq!(mask["error"], "traceMask is not a number: x");
    for (method, path, allowed) in [
        ("POST", "/commands/ruok", "get, head"),
        ("DELETE", "/commands", "get, head"),
        ("TRACE", "/health/ready", "get, head"),
        ("GET", "/commands/restore", "post"),
        ("GET", "/commands/shed", "post"),
    ] {
        let answer = ask(admin, method, path, "", b"");
        assert_eq!(answer.status, 405, "{path}");
        answer.with("allow", allowed);
    }
    for path in [
        "/",
        "/commandsx",
        "/console",
        "/console/data/znode",
        "/../etc/passwd",
        "*",
    ] {
        assert!(matches!(get(admin, path).status, 400 | 404), "{path}");
    }
    assert_eq!(ask(admin, "HEAD", "/commands/ruok", "", b"").body, b"");
}

#[test]
fn idle_and_oversized_admin_requests_do_not_affect_others() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let oversized = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(1 << 20));
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "X: y\r\n".repeat(1000));
    for request in [oversized.as_bytes(), many.as_bytes()] {
        let answer = exchange(admin, request);
        assert!(answer.is_none_or(|answer| answer.status == 431));
    }
    for request in [
        "\0\0\0\x2d\0\0\0\0",
        "ruok",
        "GET\r\n\r\n",
        "\x16\x03\x01\0",
    ] {
        let mut stream = TcpStream::connect(admin).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
    }
    let _strangers = crowd(admin);
    assert_eq!(get(admin, "/health/ready").text(), "ready\n");
    let lost = get(admin, "/health");
    lost.is(404).has("/health/ready and /health/live");
    connect(clients).sync();
}

/// Opens more connections than the limit, each with half a request.
fn crowd(admin: SocketAddr) -> Vec<TcpStream> {
    let one = |_| {
        let mut stream = TcpStream::connect(admin).unwrap();
        let _ = stream.write_all(b"GET /commands/ruok HTTP/1.1\r\nHost:");
        stream
    };
    (0..200).map(one).collect()
}

#[test]
fn authenticated_admin_connection_is_not_evicted() {
    let (_server, _, admin) = server_with_admin(|_| {});
    let mut operator = TcpStream::connect(admin).unwrap();
    operator.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!(
        "POST /commands/restore HTTP/1.1\r\n{OPERATOR}Content-Length: 8\r\nExpect: 100-continue\r\n\r\n"
    );
    operator.write_all(head.as_bytes()).unwrap();
    // The server sends this once the request is authenticated.
    let expected = b"HTTP/1.1 100 Continue\r\n\r\n";
    let mut answer = [0; 25];
    operator.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, expected);
    let _strangers = crowd(admin);
    get(admin, "/health/live").is(200);
    let answer = answer_to(&mut operator, "nonsense").unwrap();
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
}

#[test]
fn host_header_check_prevents_dns_rebinding() {
    let change = |config: &mut Config| config.admin_allowed_hosts = vec!["zk.example".to_owned()];
    let (_server, _, admin) = server_with_admin(change);
    for (host, status) in [
        ("localhost:8080", 200),
        ("LocalHost", 200),
        ("127.0.0.1:8080", 200),
        ("[::1]:8080", 200),
        ("zk.example", 200),
        ("page.example:8080", 421),
        ("localhost.page.example", 421),
        ("127.0.0.1.page.example", 421),
        ("localhost:80@page.example", 421),
        ("page.example/", 421),
    ] {
        let host = format!("Host: {host}\r\n");
        let answer = ask(admin, "GET", "/commands/conf", &host, b"");
        assert_eq!(answer.status, status, "{host}");
    }
    let everywhere =
        |config: &mut Config| config.admin_address = Some(Ipv4Addr::UNSPECIFIED.into());
    let (_server, _, admin) = server_with_admin(everywhere);
    ask(admin, "GET", "/commands/conf", "Host: zk1\r\n", b"").is(200);
}

#[test]
fn admin_commands_that_change_state_reject_other_origins() {
    const BROWSER: &str = "User-Agent: Mozilla/5.0\r\nAccept-Language: en\r\n";
    let (_server, clients, admin) = server_with_admin(|_| {});
    connect(clients).sync();
    let send = |method, name: &str, headers: &str| {
        let headers = format!("Host: localhost:1\r\n{OPERATOR}{headers}");
        ask(admin, method, &format!("/commands/{name}"), &headers, b"")
    };
    for headers in [
        "Sec-Fetch-Site: cross-site\r\n",
        "Sec-Fetch-Site: same-site\r\n",
        "Origin: http://localhost:2\r\n",
        "Origin: null\r\n",
        "Referer: http://page.example/localhost:1/\r\n",
        BROWSER,
    ] {
        for name in ["stat_reset", "srst", "crst", "orst", "stmk", "snap"] {
            send("GET", name, headers).is(403).has("cross-site");
            send("HEAD", name, headers).is(403);
        }
        for name in ["restore", "shed"] {
            send("POST", name, headers).is(403).has("cross-site");
        }
        let monitor = send("GET", "mntr", headers).is(200).json();
        assert_ne!(monitor["packets_received"], 0, "{headers}");
    }
    for headers in [
        "",
        "User-Agent: Mozilla/5.0 PowerShell/7.4\r\n",
        "Sec-Fetch-Site: none\r\n",
        // Through a proxy that rewrites `Host`.
        "Sec-Fetch-Site: same-origin\r\nOrigin: https://zk.example\r\n",
        &format!("{BROWSER}Referer: http://localhost:1/commands\r\n"),
    ] {
        send("GET", "stat_reset", headers).is(200);
    }
}

#[test]
fn admin_responses_hide_passwords() {
    let (_server, _, admin) = server_with_admin(|_| {});
    for name in [
        "initial_configuration",
        "system_properties",
        "configuration",
        "environment",
    ] {
        let answer = get(admin, &format!("/commands/{name}"));
        assert!(!answer.text().contains("+owfoSBn"), "{name}");
    }
    let properties = get(admin, "/commands/sysp").json();
    let hidden = &properties["zookeeper.DigestAuthenticationProvider.superDigest"];
    assert_eq!(hidden, "(hidden)");
}

#[test]
fn readiness_requires_a_quorum() {
    let (server, _, admin) = server_with_admin(|_| {});
    get(admin, "/health/ready").is(200);
    get(admin, "/health/live").is(200);
    drop(server);

    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("zoo.cfg"), directory.path());
    std::fs::write(data.join("myid"), "1").unwrap();
    let (data, quorum, election) = (data.display(), free_port(), free_port());
    let text = format!(
        "dataDir={data}\ninitLimit=5\nsyncLimit=2\ntickTime=500\nadmin.serverPort=0\n\
         server.1=127.0.0.1:{quorum}:{election}\nserver.2=127.0.0.1:1:2\nserver.3=127.0.0.1:1:2\n"
    );
    std::fs::write(&file, text).unwrap();
    let config = Source::file(&file).load().unwrap().config;
    assert_eq!(config.admin_address, Some(Ipv4Addr::LOCALHOST.into()));
    let alone = RUNTIME.block_on(Server::start(config)).unwrap();
    let admin = alone.admin_addr().unwrap();
    let ready = get(admin, "/health/ready");
    assert_eq!((ready.status, ready.text()), (503, "not ready: looking\n"));
    get(admin, "/health/live").is(200);
    let error = "This ZooKeeper instance is not currently serving requests";
    assert_eq!(get(admin, "/commands/ruok").json()["error"], error);
    assert!(get(admin, "/commands/zabstate").json()["error"].is_null());
}

#[test]
fn snapshot_command_requires_an_explicit_grant() {
    let (_server, _, admin) = server_with_admin(|_| {});
    let path = "/commands/snapshot";
    for (header, status, error) in [
        ("", 401, "Auth info is missing for the command"),
        (
            "Authorization: Basic dXNlcjE6MTIzNDU=\r\n",
            401,
            "Not authenticated",
        ),
        ("Authorization: world anyone\r\n", 401, "Not authenticated"),
        ("Authorization: x509\r\n", 401, "Not authenticated"),
        ("Authorization: ip\r\n", 403, "Not authorized"),
        // The root's ACL allows `world:anyone`, but does not name this user.
        ("Authorization: digest a:b\r\n", 403, "Not authorized"),
    ] {
        let answer = ask(admin, "GET", path, header, b"");
        assert_eq!(answer.is(status).json()["error"], error);
    }
    get_as_operator(admin, path).is(200);
}

/// Every request gets a response, and never a 500.
#[test]
#[ignore = "slow"]
fn malformed_admin_requests_get_a_response() {
    let (_server, _, admin) = server_with_admin(|config| {
        config.admin_console_enabled = true;
        config.admin_idle_timeout = Duration::from_secs(1);
    });
    let requests = [
        "GET /commands/snapshot?streaming=false HTTP/1.1\r\nAuthorization: digest user1:12345",
        "POST /commands/restore HTTP/1.1\r\nAuthorization: digest user1:12345\r\nContent-Length: 0",
        "GET /commands/set_trace_mask?traceMask=7 HTTP/1.0\r\nHost: localhost:8080",
        "GET /commands/watches_by_path HTTP/1.1\r\nHost: [::1]\r\nConnection: close",
        "GET /console/data/znode?path=%2Fzookeeper&after=quota HTTP/1.1\r\nAuthorization: digest user1:12345",
        "GET /console/data/recipes?path=/ HTTP/1.1\r\nAuthorization: digest user1:12345",
        "GET /console/data/sessions?after=0x10 HTTP/1.1\r\nAuthorization: digest user1:12345",
        "GET /console/data/session?id=0x10&after=/ HTTP/1.1\r\nAuthorization: digest user1:12345",
        "GET /console/data/branch?path=/&count=7 HTTP/1.1\r\nAuthorization: digest user1:12345",
        "HEAD /health/ready HTTP/1.1\r\nAccept: */*",
    ];
    damaged(&requests.map(Vec::from), |_, request| {
        // Terminate the head, or the server would wait for the rest.
        let request = [request, b"\r\nEnd: 1\r\n\r\n"].concat();
        let answer = exchange(admin, &request);
        let status = answer.map(|answer| answer.status);
        let text = String::from_utf8_lossy(&request);
        assert!(
            status.is_some_and(|status| status != 500),
            "{status:?} to {text:?}"
        );
    });
}

#[test]
fn restore_durably_replaces_all_data() {
    let data = tempfile::tempdir().unwrap();
    let keep = |config: &mut Config| config.data_dir = data.path().to_owned();
    let (server, clients, admin) = server_with_admin(keep);
    let mut client = connect(clients);
    assert_eq!(client.create("/kept", b"old", 0), OK);
    let backup = get_as_operator(admin, "/commands/snapshot");
    backup
        .with("content-type", "application/octet-stream")
        .with("snapshot_size", &backup.body.len().to_string())
        .with("last_zxid", "0x2");
    let quiet = get_as_operator(admin, "/commands/snap?streaming=false");
    assert_eq!(fields(&quiet), ["command", "error"]);

    let mut later = connect(clients);
    assert_eq!(later.set("/kept", b"new"), OK);
    assert_eq!(later.create("/later", b"", 0), OK);
    for damaged in [&backup.body[..backup.body.len() / 2], b"nonsense", b""] {
        restore(admin, damaged).is(400);
    }
    later.sync();
    let restored = restore(admin, &backup.body).is(200).json();
    // The epoch exceeds any that clients could have seen on an earlier restore of this backup.
    let begins = restored["last_zxid"].as_i64().unwrap();
    assert!(begins >> 32 > 400_000, "{begins:#x}");
    assert_eq!(later.message(), Message::Closed);
    let replaced = restored["replaced"].as_str().unwrap();

    // Both sessions have ended, although the first is in the backup.
    for session in [client.session(), later.session()] {
        let refused = RawClient::resume(clients, session);
        assert_eq!(*refused.session(), Session::new(0));
    }
    let mut client = connect(clients);
    assert!(client.exists("/kept") && !client.exists("/later"));
    assert_eq!(client.create("/after", b"", 0), OK);
    RUNTIME.block_on(server.shutdown()).unwrap();

    let (server, clients, admin) = server_with_admin(keep);
    let mut client = connect(clients);
    assert!(client.exists("/kept") && client.exists("/after") && !client.exists("/later"));
    // The replaced data can be restored in the same way.
    restore(admin, &std::fs::read(replaced).unwrap()).is(200);
    let mut client = connect(clients);
    assert!(client.exists("/later") && !client.exists("/after"));
    drop(server);
}

/// A failed backup may be retried, and two operators may each take one.
#[test]
fn restore_is_rate_limited_but_snapshot_is_not() {
    let (_server, _, admin) = server_with_admin(|config| config.admin_rate_limit = PATIENCE * 60);
    let take = || get_as_operator(admin, "/commands/snapshot");
    let backups = [take(), take()];
    assert_eq!(backups.each_ref().map(|backup| backup.status), [200, 200]);
    restore(admin, b"not a snapshot").is(400);
    restore(admin, &backups[0].body).is(200);
    wait_until("it serves again", || {
        get(admin, "/health/ready").status == 200
    });
    restore(admin, &backups[1].body).is(429);
    let metrics = get(admin, "/commands/monitor").json();
    for (name, count) in [
        ("snapshot_error_count", 0),
        ("restore_error_count", 1),
        ("restore_rate_limited_count", 1),
        ("cnt_restore_time", 1),
    ] {
        assert_eq!(metrics[name], count, "{name}");
    }
    assert!(metrics["cnt_snapshottime"].as_u64() >= Some(2), "{metrics}");
}

#[test]
fn snapshot_and_restore_are_disabled_by_default() {
    let (server, _) = server(|config| {
        config.admin_enabled = true;
        config.admin_port = Some(0);
        config.super_digest = Some(Secret::new(SUPER));
    });
    let admin = server.admin_addr().unwrap();
    let snapshot = get_as_operator(admin, "/commands/snapshot");
    snapshot.is(503).has("admin.snapshot.enabled=true");
    let restored = restore(admin, b"");
    restored.is(503).has("admin.restore.enabled=true");
}

#[test]
fn slow_fsyncs_are_counted() {
    let always = |config: &mut Config| config.fsync_warning_threshold = Duration::ZERO;
    let (_server, clients, admin) = server_with_admin(always);
    assert_eq!(connect(clients).create("/a", b"", 0), OK);
    let stats = get(admin, "/commands/server_stats").json();
    let count = &stats["server_stats"]["fsync_threshold_exceed_count"];
    assert!(count.as_u64().unwrap() > 0, "{stats}");
}

#[test]
fn shed_connections_closes_the_requested_percentage() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let connected: Vec<RawClient> = (0..10).map(|_| connect(clients)).collect();
    let count = || {
        let connections = get(admin, "/commands/connections").json();
        connections["connections"].as_array().unwrap().len()
    };
    let shed = |headers, body: &str| {
        let path = "/commands/shed_connections";
        ask(admin, "POST", path, headers, body.as_bytes())
    };
    shed("", r#"{"percentage": 30}"#).is(401);
    for wrong in ["", "{}", r#"{"percentage": 101}"#, &" ".repeat(1 << 20)] {
        shed(OPERATOR, wrong).is(400);
    }
    for (percentage, leaving, left) in [(0, 0, 10), (30, 3, 7), (100, 7, 0)] {
        let answer = shed(OPERATOR, &format!(r#"{{"percentage": {percentage}}}"#));
        let names = "connections_shed percentage_requested command error";
        assert_eq!(fields(&answer).join(" "), names);
        assert_eq!(answer.json()["connections_shed"], leaving);
        assert_eq!(answer.json()["percentage_requested"], percentage);
        wait_until("they are gone", || count() == left);
    }
    for client in connected {
        let session = client.session();
        let again = RawClient::resume(clients, session);
        assert_eq!(again.session().id, session.id, "the session survives");
    }
}

#[test]
fn load_reports_bytes_users_and_hot_paths() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let mut client = connect(clients);
    assert_eq!(client.authenticate("digest", b"ann:secret"), OK);
    assert_eq!(client.create("/large", &[7; 100_000], 0), OK);
    for _ in 0..3 {
        assert_eq!(client.get("/large").0, OK);
    }
    // Bytes are counted after they are written, and so before the next response.
    client.sync();
    let load = get(admin, "/commands/load").json();
    let connection = &load["connections"][0];
    assert_eq!(connection["client"], client.local_addr().to_string());
    assert_eq!(connection["session"], format!("{:#x}", client.session().id));
    assert_eq!(connection["identities"], serde_json::json!(["digest:ann"]));
    let kilobytes = |key: &str| connection[key].as_u64().unwrap() / 1000;
    assert_eq!(["bytes_received", "bytes_sent"].map(kilobytes), [100, 300]);
    assert_eq!(load["hot_paths"][0]["path"], "/large", "{load}");
}

#[test]
fn close_session_needs_authorization_and_deletes_the_ephemerals() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let (mut owner, mut other) = (connect(clients), connect(clients));
    create_ephemeral(&mut owner, "/held");
    let close = |headers, id: &str| {
        let path = format!("/commands/close_session?session={id}");
        ask(admin, "POST", &path, headers, b"")
    };
    let session = format!("{:#x}", owner.session().id);
    close("", &session).is(401);
    close("Authorization: digest ann:secret\r\n", &session).is(403);
    close(OPERATOR, "held").is(400);
    assert!(other.exists("/held"));
    close(OPERATOR, &session).is(200).has(&session);
    assert!(!other.exists("/held"));
    assert_eq!(owner.message(), Message::Closed);
    close(OPERATOR, &session).is(404);
}

#[test]
fn scrapes_get_the_last_known_state_of_a_stalled_volume() {
    let mut data_dir = PathBuf::new();
    let (server, clients, admin) = server_with_admin(|config| {
        config.prometheus_enabled = true;
        config.metrics_address = Some(Ipv4Addr::LOCALHOST.into());
        config.metrics_port = Some(0);
        data_dir.clone_from(&config.data_dir);
    });
    let dirs = || word(clients, "dirs").unwrap();
    let before = eventually("a size", || Some(dirs()).filter(|it| !it.contains(" 0\n")));
    // Each measurement opens this file, and opening a pipe blocks until it has a writer.
    let pipe = data_dir.join("diverged");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(connect(clients).create("/n", b"", 0), OK);

    assert_eq!(dirs(), before);
    assert!(word(clients, "mntr").unwrap().contains("disk_free_bytes"));
    assert!(word(clients, "conf").unwrap().contains("dataDirSize="));
    get(admin, "/commands/server_stats").is(200);
    let metrics = get(server.metrics_addr().unwrap(), "/metrics");
    assert!(metrics.text().contains("\ndisk_free_bytes "));
    assert!(server.metrics().contains("\ndisk_free_bytes "));

    let _writer = File::options().write(true).open(&pipe).unwrap();
    fs::remove_file(&pipe).unwrap();
    wait_until("the size of the new log", || dirs() != before);
}

#[test]
fn prometheus_port_serves_the_metrics() {
    let (server, _) = server(|config| {
        config.prometheus_enabled = true;
        config.metrics_address = Some(Ipv4Addr::LOCALHOST.into());
        config.metrics_port = Some(0);
    });
    let address = server.metrics_addr().unwrap();
    get(address, "/metrics")
        .with("content-type", "text/plain; version=0.0.4; charset=utf-8")
        .has("\nznode_count ");
    let selected = get(address, "/metrics?name[]=znode_count&name%5b%5d=uptime");
    let selected = selected.text();
    let samples = selected.lines().filter(|line| !line.starts_with('#'));
    assert_eq!(samples.count(), 2, "{selected}");
    get(address, "/commands/ruok").is(404);
    ask(address, "TRACE", "/metrics", "", b"").is(405);
}

#[test]
fn https_metrics_require_a_client_certificate() {
    let (authority, other) = (Authority::new(), Authority::new());
    let secured = |change: fn(&mut Config)| {
        let (server, _) = server(|config| {
            config.prometheus_enabled = true;
            config.metrics_address = Some(Ipv4Addr::LOCALHOST.into());
            config.metrics_port = None;
            config.secure_metrics_port = Some(0);
            config.metrics_tls.key_store = Some(authority.issue("localhost").both);
            config.metrics_tls.trust_store = Some(authority.file.clone());
            change(config);
        });
        let address = server.secure_metrics_addr().unwrap();
        (server, address)
    };
    let get_over_tls = |address, shown: Option<&Certificate>| {
        let mut stream = tls::connect(address, &authority, shown);
        answer_to(&mut stream, "GET /metrics HTTP/1.1\r\n\r\n")
    };
    let (server, address) = secured(|_| {});
    assert_eq!(server.metrics_addr(), None);
    let shown = authority.issue("prometheus");
    let answer = get_over_tls(address, Some(&shown)).unwrap();
    assert!(answer.contains("\nznode_count "), "{answer}");
    assert!(answer.contains("strict-transport-security"), "{answer}");
    for strange in [None, Some(&other.issue("prometheus"))] {
        get_over_tls(address, strange).unwrap_err();
    }
    assert!(exchange(address, b"GET /metrics HTTP/1.1\r\n\r\n").is_none());

    // One port for plaintext and TLS, without client authentication.
    let (server, address) = secured(|config| {
        let port = Some(free_port());
        (config.metrics_port, config.secure_metrics_port) = (port, port);
        config.metrics_tls.client_auth = ClientAuth::None;
    });
    assert_eq!(server.metrics_addr(), Some(address));
    assert!(get_over_tls(address, None).is_ok());
    get(address, "/metrics").is(200);
}

#[test]
fn admin_port_uses_the_quorum_tls_settings() {
    let authority = Authority::new();
    for version in ["TLSv1.2", "TLSv1.3"] {
        let (_server, _, admin) = server_with_admin(|config| {
            config.admin_force_https = true;
            config.quorum_tls.key_store = Some(authority.issue("localhost").both);
            config.quorum_tls.enabled_protocols = vec![version.to_owned()];
        });
        let mut stream = tls::connect(admin, &authority, None);
        let request = "GET /commands/ruok HTTP/1.1\r\nHost: localhost\r\n\r\n";
        let answer = answer_to(&mut stream, request).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        let spoken = format!("{:?}", stream.conn.protocol_version().unwrap());
        assert_eq!(spoken, version.replace('.', "_"));
    }
}

#[test]
fn console_shows_recipes_to_authorized_users() {
    let (_server, clients, admin) = server_with_admin(|config| config.admin_console_enabled = true);
    let mut client = connect(clients);
    assert_eq!(client.create("/locks", b"", 0), OK);
    let ephemeral = CreateMode::EphemeralSequential.number();
    let uuid = "/locks/_c_5f7a4f3c-0d52-4b5e-9f0a-3d7d1f1f2a10-lock-";
    for note in ["<b>first</b>", "second"] {
        assert_eq!(client.create(uuid, note.as_bytes(), ephemeral), OK);
    }
    let page = get(admin, "/console");
    page.with("content-type", "text/html; charset=utf-8");
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.contains("default-src 'none'"), "{policy}");
    let show = |what: &str| get_as_operator(admin, &format!("/console/data/{what}"));
    get(admin, "/console/data/recipes").is(401);
    let recipes = show("recipes").json();
    let lock = &recipes["recipes"][0];
    assert_eq!(lock["kind"], "Lock");
    assert_eq!(lock["path"], "/locks");
    assert_eq!(lock["holders"][0]["note"], "<b>first</b>");
    assert_eq!(lock["waiting"], 1);
    assert_eq!(lock["line"][0]["note"], "second");
    let session = format!("{:#x}", client.session().id);
    assert_eq!(lock["holders"][0]["session"], *session);
    assert_eq!(show("sessions").json()["sessions"][0]["id"], *session);
    assert_eq!(show("ensemble").json()["server"]["mode"], "standalone");
    assert_eq!(show("znode?path=%2Flocks").json()["total"], 2);
    show("znode?path=/none").is(404);
}

/// Sends a request with the operator's credential and these headers.
fn send(admin: SocketAddr, method: &str, what: &str, headers: &str, data: &[u8]) -> Answer {
    let path = format!("/console/data/znode?{what}");
    let head = format!("{OPERATOR}{headers}");
    ask(admin, method, &path, &head, data)
}

#[test]
fn console_creates_updates_and_deletes_znodes() {
    let (_server, clients, admin) = server_with_admin(|config| config.admin_console_enabled = true);
    let mut client = connect(clients);
    let change = |method: &str, what: &str, data: &[u8]| send(admin, method, what, "", data);
    change("POST", "path=/a%20b", b"one").is(200);
    change("PUT", "path=/a%20b&version=0", b"two").is(200);
    assert_eq!(client.get("/a b"), (OK, b"two".to_vec()));
    for (method, what, status, why) in [
        ("PUT", "path=/a%20b&version=0", 409, "was modified since"),
        ("PUT", "path=/a%20b", 400, "parameter: version"),
        ("POST", "path=/a%20b", 409, "already exists"),
        ("POST", "path=/none/a", 404, "parent znode does not exist"),
        ("POST", "path=a", 400, "invalid path"),
        ("DELETE", "path=/none&version=0", 404, "no longer exists"),
    ] {
        change(method, what, b"x").is(status).has(why);
    }
    change("POST", "path=%2F1+%2B+1", b"sum").is(200);
    assert_eq!(client.get("/1 + 1"), (OK, b"sum".to_vec()));
    change("POST", "path=/own&acl=own", b"").is(200);
    assert_eq!(client.get("/own").0, ErrorCode::NO_AUTH);
    change("DELETE", "path=/a%20b&version=1", b"").is(200);
    assert_eq!(client.get("/a b").0, ErrorCode::NO_NODE);
    // Each write used its own session, which is closed again.
    let sessions = get(admin, "/commands/monitor").json()["global_sessions"].clone();
    assert_eq!(sessions, 1);
}

#[test]
fn console_rejects_cross_site_writes() {
    let (_server, clients, admin) = server_with_admin(|config| config.admin_console_enabled = true);
    for headers in [
        "Origin: https://evil.example\r\n",
        "Origin: null\r\n",
        "Sec-Fetch-Site: cross-site\r\n",
        "Sec-Fetch-Site: same-site\r\n",
    ] {
        let answer = send(admin, "POST", "path=/a", headers, b"");
        assert_eq!(answer.status, 403, "{headers}{}", answer.text());
    }
    // A cross-site request with the credential header would need a successful CORS preflight.
    let asked = ask(admin, "OPTIONS", "/console/data/znode", "", b"");
    assert_eq!(asked.is(405).header("access-control-allow-origin"), None);
    ask(admin, "POST", "/console/data/znode?path=/a", "", b"").is(401);
    assert_eq!(connect(clients).get("/a").0, ErrorCode::NO_NODE);
}

#[test]
fn root_path_redirects_to_the_console_or_names_its_setting() {
    let (_server, _, admin) = server_with_admin(|config| config.admin_console_enabled = true);
    get(admin, "/").is(303).with("location", "/console");
    let (_server, _, admin) = server_with_admin(|_| {});
    get(admin, "/console").has("admin.console.enabled=true");
}

#[test]
fn admin_port_in_use_does_not_prevent_serving_clients() {
    let (first, _, admin) = server_with_admin(|_| {});
    let (second, clients) = server(|config| {
        config.admin_enabled = true;
        config.admin_port = Some(admin.port());
    });
    assert_eq!(second.admin_addr(), None);
    connect(clients).sync();
    drop(first);
    eventually("the port is closed", || TcpStream::connect(admin).err());
}
