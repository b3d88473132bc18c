//! The most common beginner mistakes produce an error with the cause and the remedy, well before
//! any timeout.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_testkit::ours;
use quorate_testkit::ports::{free_port, free_ports};
use quorate_testkit::process::Home;
use quorate_testkit::program::CommandOutput;

/// Shorter than a command's connect timeout.
const SOON: Duration = Duration::from_secs(25);

/// A shell environment with its own directory and the binaries in `PATH`.
struct Terminal(Home);

impl Terminal {
    /// Returns a shell command that runs `line` with standard output and standard error merged.
    fn command(&self, line: &str) -> Command {
        let script = format!("exec 2>&1; {line}");
        let mut shell = self.0.shell(&ours::programs(), &script);
        shell.stdout(Stdio::piped());
        shell
    }

    /// Runs a line that has to succeed.
    #[track_caller]
    fn run(&self, line: &str) {
        CommandOutput::by(&mut self.command(line)).ends_with(0);
    }

    /// Asserts that the output of `line` contains all `phrases`, and then kills the command.
    fn answers(&self, mistake: &str, line: &str, phrases: &[&str]) {
        let begun = Instant::now();
        let mut child = self.command(line).spawn().unwrap();
        let mut said = String::new();
        for text in BufReader::new(child.stdout.take().unwrap()).lines() {
            said += &(text.unwrap() + "\n");
            if phrases.iter().all(|phrase| said.contains(phrase)) {
                break;
            }
        }
        let took = begun.elapsed();
        // The command may still be trying to connect.
        let _ = child.kill();
        child.wait().unwrap();
        for phrase in phrases {
            assert!(
                said.contains(phrase),
                "{mistake}: {phrase:?} is not in\n{said}"
            );
        }
        assert!(took < SOON, "{mistake}: {took:?}");
    }

    /// Returns the address that the server with this data directory logged for `what`.
    fn logged(&self, data_dir: &str, what: &str) -> String {
        let log = self.0.below(data_dir).read("quorate-server.log");
        let (_, rest) = log.split_once(&format!("serving {what} address=")).unwrap();
        let address = rest.split_whitespace().next().unwrap();
        address.replace("[::]", "127.0.0.1")
    }
}

#[test]
fn common_mistakes_print_the_remedy() {
    let terminal = Terminal(Home::temporary());
    let alone = "--data-dir alone --client-port 0 --set admin.serverPort=0";
    terminal.run(&format!("quorate-server start {alone}"));
    let [clients, operators] =
        ["clients", "admin requests"].map(|what| terminal.logged("alone", what));
    let (_, port) = clients.rsplit_once(':').unwrap();
    terminal.run(&format!(
        "quorate-cli --server {clients} create /greeting hello"
    ));
    let [serving, quorum, election] = [3; 3].map(free_ports);
    terminal.run(&format!(
        "quorate-server cluster start --client-port {serving} --quorum-port {quorum} --election-port {election} \
         --set admin.enableServer=false && quorate-server stop quorate-cluster/server-2/zoo.cfg && \
         quorate-server stop quorate-cluster/server-3/zoo.cfg",
    ));
    let widowed = terminal.logged("quorate-cluster/server-1/data", "clients");
    let nobody = free_port();
    let asks = |server: &str, rest: &str| format!("quorate-cli --server {server} {rest}");
    for (mistake, line, phrases) in [
        (
            "the port for operators",
            asks(&operators, "ls /"),
            &["speaks HTTP on this port", "clientPort"][..],
        ),
        (
            "no server",
            asks(&format!("127.0.0.1:{nobody}"), "ls /"),
            &["nothing is listening", "quorate-server cluster start"],
        ),
        (
            "a typo in a command",
            asks(&clients, "gte /greeting"),
            &["unknown command \"gte\"; did you mean \"get\"?"],
        ),
        (
            "a typo in a command of the server",
            "quorate-server strat".to_owned(),
            &["did you mean `quorate-server start`?"],
        ),
        (
            "a typo in a key",
            "quorate-server settings tikTime".to_owned(),
            &["did you mean tickTime?"],
        ),
        (
            "a typo in a path",
            asks(&clients, "get /greting"),
            &["does not exist: /greting", "did you mean /greeting?"],
        ),
        (
            "no quorum",
            asks(&widowed, "ls /"),
            &[
                "no leader",
                "A majority of the servers",
                "quorate-cli doctor",
            ],
        ),
        (
            "the wrong directory",
            "mkdir -p elsewhere; cd elsewhere; quorate-server cluster status".to_owned(),
            &[
                "no ensemble found in quorate-cluster",
                "choose another directory with --dir",
            ],
        ),
        (
            "the wrong directory, beside settings in a default one",
            "mkdir -p other/conf; cd other; touch conf/zoo.cfg; quorate-server status zoo.cfg"
                .to_owned(),
            &["conf/zoo.cfg", "zoo.cfg not found in the current directory"],
        ),
        (
            "the doctor at a port for servers",
            asks(&format!("127.0.0.1:{election}"), "doctor"),
            &["does not speak the client protocol", "clientPort"],
        ),
        (
            "no quorum, to the end",
            asks(
                &format!("{widowed},127.0.0.1:{nobody}"),
                "--timeout 1000 ls / 2>&1 | sed -n '/last error/,$p'",
            ),
            &["too few voters are reachable", "A majority of the servers"],
        ),
        (
            "a typo in a port",
            "echo clientPort=12x03 > bad.cfg; quorate-server status ./bad.cfg".to_owned(),
            &["bad.cfg:1: clientPort", "is not a whole number"],
        ),
        (
            "a taken port",
            format!(
                "quorate-server start --data-dir other --client-port {port} --set admin.enableServer=false"
            ),
            &[
                "FAILED TO START",
                "Address already in use",
                "another server",
            ],
        ),
        (
            "a missing password",
            asks(&clients, "--sasl-user alice ls /"),
            &[
                "QUORATE_SASL_PASSWORD",
                "set it, or use --sasl-password-file",
            ],
        ),
        (
            "Ctrl-C while a lock is held",
            format!(
                "export QUORATE_SERVER={clients}; set -m; quorate-cli lock /report sleep 600 & \
                 until quorate-cli ls /report | grep -q lock; do :; done; kill -INT -- -$!; wait; \
                 quorate-cli lock --try /report echo free again"
            ),
            &["free again"],
        ),
    ] {
        terminal.answers(mistake, &line, phrases);
    }
    terminal.run("quorate-server stop --data-dir alone; quorate-server cluster stop");
}
