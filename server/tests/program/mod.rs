//! End-to-end tests of the `quorate-server` binary.

#![allow(
    clippy::unwrap_used,
    reason = "the helpers of a test fail it like the test itself"
)]

mod arenas;
mod backup_stream;
mod backups;
mod check;
mod copied_snapshot;
mod damage;
mod exclusion;
mod listeners;
mod logging;
mod migration;
mod space;
mod undo;
mod users;

use std::assert_matches;
use std::{
    fs::{self, Permissions},
    net::TcpListener,
    ops::Deref,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use quorate_proto::{
    Acl, ErrorCode, MultiOp, MultiRequest, OpCode, Perms, SetAclRequest, VersionRequest,
};
use quorate_testkit::ours::Quorate;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{Home, Host, Signal, is_paused, signal};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::raw::{LONG_SESSION, Nothing, RawClient, znode};
use quorate_testkit::tls::Authority;
use quorate_testkit::{files, wait_until};

use crate::PROGRAM;

/// The settings that an ensemble requires.
const LIMITS: &str = "initLimit=5\nsyncLimit=2\n";

/// A temporary directory with a `zoo.cfg`, in which commands run. Stops the server on drop.
struct Site {
    home: Home,
    port: u16,
}

/// Assertions on the output of `check`.
trait Checked {
    /// Returns the reported zxid to which the data recovers.
    fn end_of_data(&self) -> String;

    /// Asserts that a finding about `subject` has this level and contains `phrase`.
    fn finds(&self, level: &str, subject: &str, phrase: &str) -> &Self;

    /// Asserts that the output does not contain `phrase`.
    fn lacks(&self, phrase: &str) -> &Self;

    #[track_caller]
    fn has_ok(&self, subject: &str, phrase: &str) -> &Self {
        self.finds("ok", subject, phrase)
    }

    #[track_caller]
    fn has_warning(&self, subject: &str, phrase: &str) -> &Self {
        self.finds("warning", subject, phrase)
    }

    #[track_caller]
    fn has_error(&self, subject: &str, phrase: &str) -> &Self {
        self.finds("error", subject, phrase)
    }
}

impl Checked for CommandOutput {
    #[track_caller]
    fn end_of_data(&self) -> String {
        let (_, zxid) = self.out.split_once("recover to zxid ").unwrap();
        zxid.lines().next().unwrap().to_owned()
    }

    #[track_caller]
    fn finds(&self, level: &str, subject: &str, phrase: &str) -> &Self {
        let found = self.out.lines().any(|line| {
            let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
            first == level && rest.trim_start().starts_with(subject) && rest.contains(phrase)
        });
        assert!(
            found,
            "no {level} of {subject} with {phrase:?} in\n{}{}",
            self.out, self.err
        );
        self
    }

    #[track_caller]
    fn lacks(&self, phrase: &str) -> &Self {
        assert!(!self.out.contains(phrase), "{phrase:?} in\n{}", self.out);
        self
    }
}

impl Site {
    /// Configures a standalone server on a free port.
    fn new() -> Site {
        Site::with("")
    }

    /// Like `new`, with additional lines in `zoo.cfg`.
    fn with(lines: &str) -> Site {
        let (home, port) = (Home::temporary(), free_port());
        home.write_zoo_cfg([("clientPort", &*port.to_string())]);
        home.add_settings(&format!(
            "clientPortAddress=127.0.0.1\n{lines}\nadmin.serverPort=0"
        ));
        Site { home, port }
    }

    /// Configures member `id` of the ensemble that `lines` define.
    fn member(id: u8, lines: &str) -> Site {
        let site = Site::with(&format!("{LIMITS}{lines}"));
        site.set_id(id);
        site
    }

    /// Starts a standalone server in the background.
    #[track_caller]
    fn running() -> Site {
        let site = Site::new();
        site.run("start").ends_with(0);
        site
    }

    /// Writes a SASL users file with mode 0600, and returns the setting that refers to it.
    fn write_users(&self, text: &str) -> String {
        self.write("users", text);
        fs::set_permissions(self.path("users"), Permissions::from_mode(0o600)).unwrap();
        format!("sasl.users.path={}", self.path("users").display())
    }

    fn connect(&self) -> RawClient {
        RawClient::connect(([127, 0, 0, 1], self.port).into(), LONG_SESSION)
    }

    fn pid_file(&self) -> PathBuf {
        self.data_dir().join("zookeeper_server.pid")
    }

    fn pid(&self) -> u32 {
        self.read("data/zookeeper_server.pid").parse().unwrap()
    }

    /// Builds a command with the arguments in `line`.
    fn command(&self, line: &str) -> Command {
        self.home.command(PROGRAM, line)
    }

    /// Replaces the data with a fixture written by Apache ZooKeeper.
    fn copy_fixture(&self, name: &str) {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/apache-3.9.5");
        let from = fixtures.join(name).join("data/version-2");
        let to = self.data_dir().join("version-2");
        let _ = fs::remove_dir_all(&to);
        files::copy(&from, &to);
    }

    /// Returns the number of snapshots.
    fn snapshots(&self) -> usize {
        files::count(&self.data_dir().join("version-2"), "snapshot.")
    }

    /// Runs a command to completion.
    fn say(&self, line: &str) -> CommandOutput {
        CommandOutput::by(&mut self.command(line))
    }

    /// Runs a command on this `zoo.cfg` to completion.
    fn run(&self, line: &str) -> CommandOutput {
        self.say(&format!("{line} ./zoo.cfg"))
    }

    /// Runs a shell script, which has `quorate-server` in its `PATH`, to completion.
    fn script(&self, script: &str) -> CommandOutput {
        let programs = Path::new(PROGRAM).parent().unwrap();
        CommandOutput::by(&mut self.home.shell(programs, script))
    }

    /// Like `run`, with an environment variable.
    fn run_with(&self, variable: &str, value: &str, line: &str) -> CommandOutput {
        CommandOutput::by(self.command(line).arg("./zoo.cfg").env(variable, value))
    }

    /// Starts a server in the foreground, and waits until it is serving.
    fn foreground(&self, line: &str) -> Host {
        let mut server = Host::new(self.home.clone(), Quorate::at(PROGRAM));
        server.clear_log();
        server.spawn(&self.command(line));
        await_log(&mut server, "serving clients");
        server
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
        let text = self.run("stop").out;
        if !text.contains("STOPPED") && !text.contains("no zookeeper to stop") {
            eprintln!("a server may have been leaked: {text}");
        }
    }
}

fn await_log(server: &mut Host, phrase: &str) {
    server.await_ready(|server| server.log().contains(phrase));
}

/// Sends `signal`, asserts a graceful shutdown, and returns the complete log.
fn end(mut server: Host, signal: Signal) -> String {
    server.signal(signal);
    let status = server.wait();
    assert!(status.success(), "{status}");
    server.log()
}

/// Returns true if a process has exited, or is a zombie with no other threads.
fn gone(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.is_empty() || status.contains("\nState:\tZ") && status.contains("\nThreads:\t1")
}

#[test]
fn background_server_lifecycle() {
    let site = Site::new();
    site.run("status")
        .ends_with(1)
        .has("It is probably not running.");
    site.run("start")
        .ends_with(0)
        .has("Starting zookeeper ... STARTED")
        .has("Using config: ./zoo.cfg");
    let (pid, port) = (site.pid(), site.port);
    let found = format!("Client port found: {port}. Client address: 127.0.0.1. Client SSL: false.");
    site.run("status")
        .ends_with(0)
        .has(&found)
        .has("Mode: standalone");
    site.run("start")
        .ends_with(1)
        .has(&format!("already running as process {pid}."));
    site.say("start-foreground ./zoo.cfg")
        .ends_with(1)
        .has(&format!("already running as process {pid}"));
    assert_eq!(site.pid(), pid);
    site.run("check")
        .ends_with(0)
        .has_ok("process", &format!("running as process {pid}"))
        .has_ok("clientPort", &format!("served by process {pid}"));
    site.run("stop")
        .ends_with(0)
        .has("Stopping zookeeper ... STOPPED");
    assert!(gone(pid));
    assert!(!site.pid_file().exists());
    site.run("stop")
        .ends_with(0)
        .has("no zookeeper to stop (could not find file");
    site.say("stop ./mistyped.cfg")
        .ends_with(1)
        .has("error processing ./mistyped.cfg");
    let log = site.read("data/quorate-server.log");
    assert!(log.contains("SIGTERM") && log.contains("stopped"), "{log}");
}

#[test]
#[ignore = "slow"]
fn paused_server_is_reported_by_status_and_stop() {
    let site = Site::running();
    let pid = site.pid();
    signal(pid, Signal::STOP);
    wait_until("all threads are paused", || is_paused(pid));
    let status = site.run("status");
    let stop = site.run("stop");
    signal(pid, Signal::CONT);
    status.ends_with(1).has("no response within 5 s");
    stop.ends_with(1).has(&format!(
        "process {pid} is paused; resume it with `kill -CONT {pid}`"
    ));
}

#[test]
fn restart_replaces_the_process() {
    let site = Site::running();
    let first = site.pid();
    site.run("restart")
        .ends_with(0)
        .has("STOPPED")
        .has("STARTED");
    assert!(gone(first));
    assert_ne!(site.pid(), first);
    site.run("status").ends_with(0).has("Mode: standalone");
}

#[test]
fn start_warns_about_unknown_settings() {
    let site = Site::with("sslquorum=true");
    let started = site.run("start");
    started.ends_with(0).has("STARTED");
    let notice = "sslquorum: unknown, and has no effect; did you mean sslQuorum?";
    assert!(started.err.contains(notice), "{}", started.err);
}

#[test]
fn argument_before_the_command_is_rejected() {
    let site = Site::running();
    for (words, hint) in [
        ("clustr stop", "did you mean cluster?"),
        ("./other.cfg stop", "Arguments follow the command"),
    ] {
        let refused = site.run(words);
        refused.ends_with(2);
        assert!(refused.err.contains(hint), "{}", refused.err);
    }
    site.run("status").ends_with(0);
    site.run("stop").ends_with(0);
}

#[test]
fn restart_does_not_stop_a_server_that_could_not_start_again() {
    let site = Site::running();
    let (pid, authority) = (site.pid(), Authority::new());
    let zoo_cfg = site.read("zoo.cfg");
    let expired = authority.issue_expired("localhost").both;
    let users = site.write_users("alice");
    let secure = format!(
        "secureClientPort=0\nssl.clientAuth=none\nssl.keyStore.location={}",
        expired.display()
    );
    let elsewhere = format!("dataLogDir={}", site.path("log").display());
    site.connect().create("/logged", b"", 0);
    for (line, why) in [
        (
            "tickTime=abc",
            "zoo.cfg:6: tickTime: \"abc\" is not a whole number",
        ),
        (&users, "line 1 is not of the form USER:PASSWORD"),
        (&secure, "it has expired on"),
        ("sslQuorum=true", "ssl.quorum.keyStore.location"),
        (&elsewhere, "dataDir contains transaction logs"),
    ] {
        site.write("zoo.cfg", &format!("{zoo_cfg}{line}\n"));
        site.run("restart")
            .ends_with(1)
            .has("REFUSED")
            .has(why)
            .has("The server was not stopped");
        assert_eq!(site.pid(), pid);
        assert!(!gone(pid));
    }
    site.write("zoo.cfg", &zoo_cfg);
    site.write("data/version-2/snapshot.0", "damaged");
    site.run("restart")
        .ends_with(1)
        .has("no snapshot can be loaded");
    assert!(!gone(pid));
}

#[test]
fn start_failure_reports_the_cause() {
    let site = Site::new();
    let taken = TcpListener::bind(("127.0.0.1", site.port)).unwrap();
    site.run("start")
        .ends_with(1)
        .has("FAILED TO START")
        .has("ERROR")
        .has(&format!("127.0.0.1:{}", site.port));
    assert!(!site.pid_file().exists());
    drop(taken);
    Site::with("tickTime=0\n")
        .run("start")
        .ends_with(1)
        .has("FAILED TO START")
        .has("zoo.cfg:4: tickTime must be greater than 0")
        .has("Invalid config, exiting abnormally");
    let lines = "secureClientPort=0\nssl.clientAuth=none\nssl.keyStore.location=/none.pem";
    Site::with(lines)
        .run("start")
        .ends_with(1)
        .has("ssl.keyStore.location=/none.pem: No such file");
    site.write("zoo.cfg", "datadir=/tmp/none\nclientPort=0\n");
    let hint = "datadir is not a known key; write dataDir";
    site.run("start").ends_with(1).has(hint);
}

#[test]
fn invalid_configuration_exits_with_code_2() {
    Site::with("minSessionTimeout=9\nmaxSessionTimeout=8\n")
        .run("start-foreground")
        .ends_with(2)
        .has("must not be larger than")
        .has("Invalid config");
    Site::new()
        .say("./none.cfg")
        .ends_with(2)
        .has("error processing ./none.cfg");
}

#[test]
fn signals_stop_a_foreground_server() {
    for (signal, name) in [(Signal::TERM, "SIGTERM"), (Signal::INT, "SIGINT")] {
        let site = Site::new();
        let server = site.foreground("start-foreground ./zoo.cfg");
        assert!(site.pid_file().exists());
        let log = end(server, signal);
        assert!(log.contains(name), "{log}");
        assert!(!site.pid_file().exists());
    }
}

#[test]
fn sighup_logs_that_changes_need_a_restart() {
    let site = Site::new();
    let mut server = site.foreground("start-foreground ./zoo.cfg");
    server.signal(Signal::HUP);
    await_log(&mut server, "JAAS files need a restart");
    end(server, Signal::TERM);
}

#[test]
fn foreground_server_starts_without_a_subcommand() {
    let site = Site::new();
    let numbers = format!("{} ./data 2000 10 --client-address 127.0.0.1", site.port);
    let flags = "--data-dir ./data --client-port 0 --client-address 127.0.0.1";
    for (form, is_without_file) in [("./zoo.cfg", false), (&numbers, true), (flags, true)] {
        let log = end(site.foreground(form), Signal::TERM);
        assert_eq!(log.contains("settings=flags"), is_without_file, "{log}");
    }
}

#[test]
fn invalid_arguments_are_explained() {
    let site = Site::new();
    site.say("status ./mistyped.cfg")
        .ends_with(1)
        .has("error processing ./mistyped.cfg: No such file");
    site.say("strat zoo.cfg")
        .ends_with(2)
        .has("unrecognized subcommand 'strat'")
        .has("'start'");
    site.say("backup zoo.cfg")
        .ends_with(2)
        .has("give the backup directory before CONFIG");
    fs::create_dir(site.path("backups")).unwrap();
    let mut without_config = site.command("backup backups");
    CommandOutput::by(without_config.env("ZOOCFGDIR", site.path("none")))
        .ends_with(1)
        .has("none/zoo.cfg: No such file");
    site.say("restore backups ./zoo.cfg")
        .ends_with(1)
        .has("Is a directory (os error 21); specify a file, not a directory");
}

#[test]
fn stale_pid_file_does_not_block_commands() {
    let site = Site::running();
    let pid = site.pid();
    signal(pid, Signal::KILL);
    wait_until("the process exits", || gone(pid));
    site.run("check")
        .ends_with(0)
        .has_warning("process", "stale pid file");
    site.run("stop")
        .ends_with(0)
        .has("stale pid file")
        .has("has exited");
    // The pid of another program: this test.
    site.write("data/zookeeper_server.pid", &std::process::id().to_string());
    site.run("stop").ends_with(0).has("is another program");
    site.write("data/zookeeper_server.pid", &std::process::id().to_string());
    site.run("start").ends_with(0).has("STARTED");
    site.run("stop").ends_with(0).has("STOPPED");
}

#[test]
fn audit_log_records_user_and_operation() {
    let site = Site::with("audit.enable=true\n");
    let mut server = site.foreground("start-foreground ./zoo.cfg");
    let mut client = site.connect();
    assert_eq!(client.authenticate("digest", b"ann:secret"), ErrorCode::OK);
    client.create("/a", b"", 0);
    client.create("/a/n-", b"", 3);
    client.set("/none\tresult=success", b"");
    let acl = [
        Acl::new(Perms::ALL, "digest", "ann:hash"),
        Acl::new(Perms::READ, "world", "anyone"),
    ];
    let permit = SetAclRequest {
        path: "/a",
        acl: Some(acl.to_vec()),
        version: -1,
    };
    client.ask(OpCode::SetAcl, &permit);
    for path in ["/b", "/none/b"] {
        let ops = vec![
            MultiOp::Create(znode(path, b"", 4)),
            MultiOp::Delete(VersionRequest { path, version: -1 }),
        ];
        client.ask(OpCode::Multi, &MultiRequest { ops });
    }
    client.ask(OpCode::CloseSession, &Nothing);
    let mut stranger = site.connect();
    stranger.authenticate("unheard", b"");
    await_log(&mut server, "operation=authenticate");
    let log = end(server, Signal::TERM);
    let session = format!("session={:#x}\t", client.session().id);
    let lines = log.lines().filter_map(|line| line.split_once(" audit: "));
    let lines: Vec<String> = lines.map(|(_, line)| line.replace(&session, "")).collect();
    let own = Command::new("id").arg("-un").output().unwrap();
    let own = String::from_utf8(own.stdout).unwrap();
    let start = format!("user={}\toperation=serverStart\tresult=success", own.trim());
    assert_eq!(lines[0], start);
    let by = "user=127.0.0.1,ann\tip=127.0.0.1\toperation=";
    for (line, expected) in lines[1..].iter().zip([
        format!("{by}create\tznode=/a\tznode_type=persistent\tresult=success"),
        format!(
            "{by}create\tznode=/a/n-0000000000\tznode_type=ephemeral_sequential\tresult=success"
        ),
        format!("{by}setData\tznode=/none\\tresult=success\tresult=failure"),
        format!("{by}setAcl\tznode=/a\tacl=digest:ann:x:cdrwaworld:anyone:r\tresult=success"),
        format!("{by}create\tznode=/b\tznode_type=container\tresult=success"),
        format!("{by}delete\tznode=/b\tresult=success"),
        format!("{by}multiOperation\tresult=failure"),
    ]) {
        assert_eq!(*line, expected);
    }
    for (line, end) in lines[8..].iter().zip([
        "operation=ephemeralZNodeDeletionOnSessionCloseOrExpire\tznode=/a/n-0000000000\tresult=success",
        "operation=authenticate\tresult=failure",
        "operation=serverStop\tresult=invoked",
    ]) {
        assert!(line.ends_with(end), "{line}");
    }
    assert_eq!(lines.len(), 11, "{log}");
    assert!(!log.contains("secret"), "{log}");
}

#[test]
fn stop_ignores_the_server_in_a_copied_pid_file() {
    let site = Site::new();
    let elsewhere = format!("dataDir={}\n", site.path("other").display());
    site.write("other.cfg", &elsewhere);
    let apache_with = |settings: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", "read line", "QuorumPeerMain"]);
        command
            .arg(site.path(settings))
            .stdin(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut other = apache_with("other.cfg");
    site.write("data/zookeeper_server.pid", &other.id().to_string());
    site.run("stop")
        .ends_with(1)
        .has("is an Apache ZooKeeper server with a different data directory");
    assert_matches!(other.try_wait(), Ok(None));
    other.kill().unwrap();
    other.wait().unwrap();

    let mut own = apache_with("zoo.cfg");
    site.write("data/zookeeper_server.pid", &own.id().to_string());
    site.run("stop").has("Stopping zookeeper");
    own.wait().unwrap();
}

#[test]
fn pid_and_log_paths_follow_the_environment() {
    let site = Site::new();
    let (pid, logs) = (site.path("run/zk.pid"), site.path("logs"));
    let with_environment = |command: &str| {
        let mut command = site.command(&format!("{command} zoo.cfg"));
        command
            .env("ZOOPIDFILE", &pid)
            .env("ZOO_LOG_DIR", &logs)
            .env("ZOO_LOG_FILE", "zk.log");
        CommandOutput::by(command.env("ZOOCFGDIR", site.dir()))
    };
    with_environment("start").ends_with(0).has("STARTED");
    assert!(pid.is_file() && logs.join("zk.log").is_file());
    assert!(!site.pid_file().exists());
    with_environment("stop").ends_with(0).has("STOPPED");
    assert!(!pid.exists());
}

#[test]
fn data_directories_are_not_created_if_autocreate_is_off() {
    let site = Site::new();
    let forbidden = |command| site.run_with("ZOO_DATADIR_AUTOCREATE_DISABLE", "1", command);
    forbidden("check")
        .ends_with(1)
        .has_error("dataDir", "is missing, and datadir.autocreate is off");
    forbidden("start").ends_with(1).has("FAILED TO START");
    assert!(!site.data_dir().exists());
}

#[test]
fn standalone_server_does_not_start_after_data_loss() {
    let site = Site::with("db.autocreate=false\n");
    fs::create_dir(site.data_dir()).unwrap();
    site.run("check")
        .ends_with(1)
        .has_warning("dataDir", "counts as data loss")
        .has("put an empty file named initialize into dataDir");
    site.run("start")
        .ends_with(1)
        .has("the data directory is empty");
    site.write("data/initialize", "");
    site.run("check").ends_with(0);
    site.run("start").ends_with(0);
}

#[test]
fn purge_keeps_the_files_that_recovery_needs() {
    let site = Site::new();
    site.copy_fixture("standalone-plain");
    let before = site.run("check").end_of_data();
    let said = site.run("purge --keep 1");
    said.ends_with(0).has("removed ");
    assert_eq!(site.snapshots(), 3);
    assert_eq!(site.run("check").end_of_data(), before);
    site.run("purge").ends_with(0).has("0 files removed");
}

/// Many hosts restart more often than the purge interval.
#[test]
fn autopurge_runs_at_startup() {
    let site = Site::with("autopurge.purgeInterval=24");
    site.copy_fixture("standalone-plain");
    assert!(site.snapshots() > 3);
    site.run("start").ends_with(0);
    wait_until("old snapshots are gone", || site.snapshots() == 3);
}

#[test]
fn restore_replaces_the_data() {
    let site = Site::new();
    site.copy_fixture("standalone-plain");
    let before = site.run("check").end_of_data();
    let files = |directory: &str| fs::read_dir(site.path(directory)).unwrap().count();
    let snapshot = site.path("data/version-2/snapshot.0");
    fs::copy(snapshot, site.path("backup")).unwrap();
    let refused = site.run("restore ./zoo.cfg");
    refused.ends_with(1).has("nothing was changed");
    assert_eq!(site.run("check").end_of_data(), before);
    let restored = site.run("restore backup");
    restored.ends_with(0).has("the old data is in");
    // The snapshot, the high watermarks and the ensemble id.
    assert_eq!(files("data/version-2"), 3);
    // All of the old data was moved aside.
    assert_eq!(files("data/replaced"), 1);
    site.run("check").ends_with(0);
}

#[test]
#[ignore = "slow"]
fn restore_is_rejected_while_another_member_is_running() {
    let [quorum, election, theirs, port] = [(); 4].map(|()| free_port());
    let lines =
        format!("server.1=127.0.0.1:{quorum}:{election}\nserver.2=127.0.0.1:{theirs}:{port}\n");
    let (site, other) = (Site::member(1, &lines), Site::member(2, &lines));
    other.run("start").ends_with(0);
    site.copy_fixture("standalone-plain");
    let snapshot = site.path("data/version-2/snapshot.53");
    fs::copy(snapshot, site.path("backup")).unwrap();
    site.run("restore backup").ends_with(1).has(&format!(
        "nothing was changed: server 2 is running at 127.0.0.1:{port}"
    ));
    other.run("stop").ends_with(0);
    // A proxy accepts connections for the stopped server.
    let _proxy = TcpListener::bind(("127.0.0.1", port)).unwrap();
    site.run("restore backup")
        .ends_with(0)
        .has("restore the same file on all other members");
}

#[test]
fn explicit_epoch_of_a_restore_is_used_or_rejected() {
    let [quorum, election] = [(); 2].map(|()| free_port());
    let lines = format!("standaloneEnabled=false\nserver.1=127.0.0.1:{quorum}:{election}\n");
    let site = Site::member(1, &lines);
    site.copy_fixture("standalone-plain");
    fs::copy(site.path("data/version-2/snapshot.0"), site.path("backup")).unwrap();
    for _ in 0..2 {
        site.run("restore --epoch 700 backup")
            .ends_with(0)
            .has("--epoch 700:");
    }
    site.run("restore --epoch 699 backup")
        .ends_with(1)
        .has("must be greater than 700");
    site.run("start").ends_with(0);
    drop(site.connect());
    site.run("stop").ends_with(0);
    site.run("restore --epoch 700 backup")
        .ends_with(1)
        .has("must be greater than 701");
}

#[test]
fn restore_rejects_another_backup_than_the_first_server_has_restored() {
    let [quorum, election] = [(); 2].map(|()| free_port());
    let lines = format!("standaloneEnabled=false\nserver.1=127.0.0.1:{quorum}:{election}\n");
    let [first, second] = [(); 2].map(|()| Site::member(1, &lines));
    first.copy_fixture("standalone-plain");
    let stale = second.path("stale");
    fs::copy(first.path("data/version-2/snapshot.0"), stale).unwrap();
    first.run("backup backups").ends_with(0);
    let mut backups = fs::read_dir(first.path("backups")).unwrap();
    let backup = backups.next().unwrap().unwrap().path();
    for site in [&first, &second] {
        fs::copy(&backup, site.path("backup")).unwrap();
    }
    let restored = first.run("restore backup");
    let (_, rest) = restored.ends_with(0).out.split_once("--epoch ").unwrap();
    let (epoch, _) = rest.split_once(',').unwrap();
    second
        .run(&format!("restore --epoch {epoch} stale"))
        .ends_with(1)
        .has("nothing was changed: stale is not the backup that the first server has restored");
    second
        .run(&format!("restore --epoch {epoch} backup"))
        .ends_with(0)
        .has(epoch);
    second.run("restore --epoch 7:xyz backup").ends_with(2);
}

#[test]
fn help_settings_completions_and_man_pages_are_generated() {
    let site = Site::new();
    site.say("--help")
        .ends_with(0)
        .has("Examples:")
        .has("start-foreground")
        .has("ZOOPIDFILE");
    site.say("").ends_with(2).has("Usage:");
    site.say("--no-such-flag").ends_with(2);
    site.say("version")
        .ends_with(0)
        .has(env!("CARGO_PKG_VERSION"));
    site.say("settings snapcount")
        .ends_with(0)
        .has("snapCount = 100000")
        .has("-Dzookeeper.snapCount");
    CommandOutput::by(site.command("settings").arg("no such key")).ends_with(1);
    let everything = site.say("settings").out;
    assert!(everything.lines().count() > 100);
    site.say("completions bash")
        .ends_with(0)
        .has("start-foreground")
        .has("--data-dir");
    site.say("man .").ends_with(0);
    for page in ["quorate-server.1", "quorate-server-check.1"] {
        assert!(site.path(page).is_file(), "{page} is missing");
    }
}
