//! Third-party clients. Each runs the same script against Apache ZooKeeper and against our server,
//! and the two transcripts must match line by line.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Instant;

use quorate_system_tests::foreign::{self, java, script};
use quorate_testkit::PATIENCE;
use quorate_testkit::apache::Apache;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{Program, ServerProcess, Settings};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::relay::Relay;
use tempfile::TempDir;

/// The line that a script prints to request a server restart.
const RESTART: &str = "@restart";

#[test]
fn kazoo() {
    same_transcripts(|server| run(server, &mut foreign::python("kazoo_session.py"), "").transcript);
}

#[test]
fn c_client_transcripts_match() {
    let home = TempDir::new().unwrap();
    let program = home.path().join("c_session");
    CommandOutput::succeed(
        Command::new("cc")
            .args(["-std=gnu23", "-O1", "-Wall", "-Wextra", "-DTHREADED", "-o"])
            .args([&program, &script("c_session.c")])
            .arg("-lzookeeper_mt"),
    );
    same_transcripts(|server| run(server, &mut Command::new(&program), "").transcript);
}

#[test]
fn zk_cli() {
    let input = std::fs::read_to_string(script("zkcli_session.txt")).unwrap();
    same_transcripts(|server| {
        let mut command = java(&["zookeeper", "slf4j-nop"]);
        command.arg("org.apache.zookeeper.ZooKeeperMain");
        // Otherwise another thread can print the connection's event in the middle of a listing.
        command.args(["-waitforconnection", "-server"]);
        let told = run(server, &mut command, &input);
        shell_transcript(&told.transcript, &told.errors)
    });
}

#[test]
fn curator() {
    let program = foreign::Curator::compile("CuratorSession");
    same_transcripts(|server| run(server, &mut program.command(), "").transcript);
}

/// A server whose address is stable across restarts.
struct Peer {
    process: ServerProcess,
    relay: Relay,
}

impl Peer {
    fn start(program: impl Program + 'static, settings: Settings) -> Self {
        let process = ServerProcess::start(program, settings);
        let relay = Relay::to(process.address());
        Peer { process, relay }
    }

    fn restart(&mut self) {
        self.relay.cut();
        self.process.kill();
        self.process.restart();
        self.relay.lead_to(self.process.address());
    }
}

/// Runs `session` against both servers and compares the transcripts.
fn same_transcripts(session: impl Fn(&mut Peer) -> Vec<String>) {
    // Short ticks, so that sessions can expire within a second.
    let settings = Settings::default()
        .with("tickTime", 200)
        .with("maxSessionTimeout", 60_000)
        .with("extendedTypesEnabled", true)
        .with("enforceQuota", true);
    let mut apache = Peer::start(Apache::from_env(), settings.clone());
    let theirs = session(&mut apache);
    let mut quorate = Peer::start(Quorate::from_env(), settings);
    let ours = session(&mut quorate);
    let both = theirs.iter().zip(&ours);
    let at = both.take_while(|(theirs, ours)| theirs == ours).count();
    assert!(
        theirs == ours,
        "line {at} differs\n--- Apache ZooKeeper\n{}\n--- quorate-server\n{}\n--- its log\n{}",
        around(&theirs, at),
        around(&ours, at),
        quorate.process.log()
    );
}

/// Returns the lines around line `at`, with that line marked.
fn around(lines: &[String], at: usize) -> String {
    let from = at.saturating_sub(12);
    let shown = lines.iter().enumerate().skip(from).take(18);
    shown
        .map(|(n, line)| format!("{} {line}\n", if n == at { '>' } else { ' ' }))
        .collect()
}

/// The output of a client.
struct Told {
    transcript: Vec<String>,
    errors: Vec<String>,
}

/// Runs a script against the server to completion, and restarts the server on request.
fn run(server: &mut Peer, command: &mut Command, input: &str) -> Told {
    let home = TempDir::new().unwrap();
    let errors_path = home.path().join("stderr");
    let mut child = command
        .arg(server.relay.address())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(File::create(&errors_path).unwrap())
        .spawn()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).unwrap();
    let lines = lines_of(child.stdout.take().unwrap());
    let deadline = Instant::now() + PATIENCE;
    let mut transcript = Vec::new();
    let ended = loop {
        match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) if line == RESTART => {
                server.restart();
                stdin.write_all(b"done\n").unwrap();
            }
            Ok(line) => transcript.push(line),
            Err(RecvTimeoutError::Disconnected) => break true,
            Err(RecvTimeoutError::Timeout) => break false,
        }
    };
    if !ended {
        child.kill().unwrap();
    }
    let status = child.wait().unwrap();
    let errors = std::fs::read_to_string(&errors_path).unwrap();
    let (name, told) = (server.process.name(), transcript.join("\n"));
    let told = format!("{command:?} against {name}:\n{told}\n{errors}");
    assert!(ended, "not done in {PATIENCE:?}: {told}");
    assert!(status.success(), "{status}: {told}");
    Told {
        transcript,
        errors: errors.lines().map(str::to_owned).collect(),
    }
}

fn lines_of(output: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        lines.try_for_each(|line| sender.send(line))
    });
    receiver
}

/// Normalizes the output of `zkCli` so that it can be compared between servers.
///
/// Watch events and standard error are listed separately, because their order relative to the other
/// output is not deterministic.
fn shell_transcript(output: &[String], errors: &[String]) -> Vec<String> {
    let lines = output.iter().filter(|line| !line.trim().is_empty());
    let (events, results): (Vec<_>, Vec<_>) =
        lines.partition(|line| line.starts_with("WATCHER::") || line.starts_with("WatchedEvent"));
    let mut results: Vec<String> = results.into_iter().map(|line| masked(line)).collect();
    // The order of identities is unspecified.
    for identities in results.chunk_by_mut(|a, b| is_identity(a) && is_identity(b)) {
        identities.sort_unstable();
    }
    let mut transcript = vec!["== results".to_owned()];
    transcript.extend(results);
    transcript.push("== events".to_owned());
    // The client generates `Closed` itself, and `quit` may exit before it is printed.
    let is_reliable = |line: &&String| line.contains("state:") && !line.contains("state:Closed");
    transcript.extend(events.into_iter().filter(is_reliable).cloned());
    transcript.push("== errors".to_owned());
    transcript.extend(errors.iter().cloned());
    transcript
}

/// Returns whether this is a line of the `whoami` output.
fn is_identity(line: &str) -> bool {
    line.starts_with("ip: ") || line.starts_with("digest: ")
}

/// Masks the server-specific parts of a line of `zkCli` output.
fn masked(line: &str) -> String {
    if line.starts_with("Connecting to ") {
        return "Connecting".to_owned();
    }
    if let Some((key @ ("ctime" | "mtime"), time)) = line.split_once(" = ") {
        let never = time.ends_with("1970");
        return format!("{key} = {}", if never { "never" } else { "then" });
    }
    if let Some(("ephemeralOwner", owner)) = line.split_once(" = ") {
        let owner = if owner == "0x0" { "nobody" } else { "somebody" };
        return format!("ephemeralOwner = {owner}");
    }
    // The order of paths is unspecified.
    if let Some(list) = line
        .strip_prefix('[')
        .and_then(|line| line.strip_suffix(']'))
    {
        let mut names: Vec<&str> = list.split(", ").collect();
        names.sort_unstable();
        return format!("[{}]", names.join(", "));
    }
    line.to_owned()
}
