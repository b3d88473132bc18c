//! Runs the programs in `tests/system/foreign`, which drive a server through third-party clients.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use quorate_client::{Client, CreateMode};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use quorate_testkit::apache::Apache;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{Program, ServerProcess, Settings};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::soon;

/// Debian's directory for Java libraries.
const JARS: &str = "/usr/share/java";

/// Keeps the libraries' log out of a program's output.
const NO_LOG: &str = "-Dorg.slf4j.simpleLogger.defaultLogLevel=off";

/// Within a test, the optimizing compiler and a parallel collector cost more than they gain.
const SHORT_RUN: [&str; 2] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

/// The jars that a Curator program needs.
const CURATOR: [&str; 12] = [
    "zookeeper",
    "zookeeper-jute",
    "curator-recipes",
    "curator-framework",
    "curator-client",
    "curator-x-discovery",
    "jackson-annotations",
    "jackson-core",
    "jackson-databind",
    "guava",
    "slf4j-api",
    "slf4j-nop",
];

/// A file of `tests/system/foreign`.
pub fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("foreign")
        .join(name)
}

/// Returns a command that runs a kazoo script, with the interpreter in `QUORATE_PYTHON` if set.
pub fn python(name: &str) -> Command {
    let python = env::var_os("QUORATE_PYTHON").unwrap_or_else(|| "python3".into());
    let mut command = Command::new(python);
    // Keep Python from writing bytecode next to the script.
    command
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .arg(script(name));
    command
}

/// Returns a command that runs a class of Apache ZooKeeper, from `QUORATE_APACHE_CLASSPATH` or else
/// from these jars of Debian.
pub fn java(jars: &[&str]) -> Command {
    let mut java = Command::new("java");
    let jars = env::var("QUORATE_APACHE_CLASSPATH").unwrap_or_else(|_| class_path(jars));
    // The tests' servers listen on 127.0.0.1. Apache's shell picks any address of `localhost`, and
    // fails its command if that one refuses the connection.
    java.arg("-Djava.net.preferIPv4Stack=true");
    java.args(SHORT_RUN).args([NO_LOG, "-cp", &jars]);
    java
}

/// A compiled Curator program.
#[derive(Debug)]
pub struct Curator {
    class: &'static str,
    home: TempDir,
}

impl Curator {
    /// Compiles the class from the source file of the same name.
    pub fn compile(class: &'static str) -> Self {
        Self::compile_file(class, &script(&format!("{class}.java")))
    }

    /// Compiles the class from `file`, which must be named after it.
    pub fn compile_file(class: &'static str, file: &Path) -> Self {
        let home = TempDir::new().unwrap();
        CommandOutput::succeed(
            Command::new("javac")
                .args(SHORT_RUN.map(|option| format!("-J{option}")))
                .args(["--release", "25", "-proc:none"])
                .args(["-cp", &class_path(&CURATOR), "-d"])
                .args([home.path(), file]),
        );
        Curator { class, home }
    }

    /// The command that runs it.
    pub fn command(&self) -> Command {
        self.java(&SHORT_RUN)
    }

    /// Returns a command for long runs, with full JIT optimization.
    pub fn optimised(&self) -> Command {
        self.java(&[])
    }

    /// Uses the libraries in `QUORATE_CURATOR_CLASSPATH`, or Debian's if that is unset.
    fn java(&self, options: &[&str]) -> Command {
        let libraries = env::var("QUORATE_CURATOR_CLASSPATH");
        let libraries = libraries.unwrap_or_else(|_| class_path(&CURATOR));
        let class_path = format!("{}:{libraries}", self.home.path().display());
        let mut command = Command::new("java");
        command
            .args(options)
            .args([NO_LOG, "-cp", &class_path, self.class]);
        command
    }
}

/// A process that runs another library's recipes, controlled by line-based commands. It is killed
/// on drop.
#[derive(Debug)]
pub struct Foreigner {
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Foreigner {
    /// Starts it with a server and a path.
    pub async fn start(mut command: Command, address: &str, path: &str) -> Self {
        command.args([address, path]);
        let mut process = tokio::process::Command::from(command)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let input = process.stdin.take().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut foreigner = Foreigner {
            process,
            input,
            output,
        };
        assert_eq!(foreigner.told().await, "ready 0");
        foreigner
    }

    /// Sends a line.
    pub async fn tell(&mut self, line: &str) {
        let line = format!("{line}\n");
        self.input.write_all(line.as_bytes()).await.unwrap();
    }

    /// Reads the next line of output.
    pub async fn told(&mut self) -> String {
        let line = soon("a line", self.output.next_line()).await.unwrap();
        line.expect("the program has ended")
    }

    /// Sends a line, and returns the next line of output.
    pub async fn ask(&mut self, line: &str) -> String {
        self.tell(line).await;
        self.told().await
    }

    /// Kills the process without closing its session.
    pub async fn kill(&mut self) {
        self.process.kill().await.unwrap();
    }

    /// Splits the process into independently controlled participants, numbered from 0. The last one
    /// receives the reports of taken items.
    pub fn participants<const N: usize>(self) -> [Participant; N] {
        let Foreigner {
            process,
            input,
            mut output,
        } = self;
        let input = Arc::new(Mutex::new(input));
        let mut lines = Vec::new();
        let participants = std::array::from_fn(|number| {
            let (line, told) = unbounded_channel();
            lines.push(line);
            let input = Arc::clone(&input);
            Participant {
                number,
                input,
                told,
            }
        });
        tokio::spawn(async move {
            // The process is killed when this task ends.
            let _process = process;
            while let Ok(Some(line)) = output.next_line().await {
                let whom = addressee(&line).unwrap_or(N - 1);
                let _ = lines[whom].send(line);
            }
        });
        participants
    }
}

/// Returns the participant that a line belongs to. Reports of taken items carry no number.
fn addressee(line: &str) -> Option<usize> {
    let mut words = line.split([' ', ':']);
    match words.next()? {
        "took" => None,
        "failed" => words.next()?.parse().ok(),
        _ => words.next_back()?.parse().ok(),
    }
}

/// One participant of a [`Foreigner`].
#[derive(Debug)]
pub struct Participant {
    number: usize,
    input: Arc<Mutex<ChildStdin>>,
    told: UnboundedReceiver<String>,
}

impl Participant {
    /// Sends a command.
    pub async fn tell(&mut self, verb: &str) {
        let line = format!("{verb} {}\n", self.number);
        let mut input = self.input.lock().await;
        input.write_all(line.as_bytes()).await.unwrap();
    }

    /// Reads this participant's next line, without its number.
    pub async fn told(&mut self) -> String {
        let line = self.told.recv().await.expect("the program has ended");
        assert!(!line.starts_with("failed"), "{line}");
        let number = format!(" {}", self.number);
        line.trim_suffix(&number).to_owned()
    }

    /// Sends a command, and returns this participant's next line.
    pub async fn ask(&mut self, verb: &str) -> String {
        self.tell(verb).await;
        soon(verb, self.told()).await
    }
}

/// Runs a test on Apache ZooKeeper and on our server, each time with our client and a third-party
/// program on one path. Both servers delete empty containers every second.
pub async fn on_both_servers(
    program: impl Fn() -> Command,
    path: &str,
    test: impl AsyncFn(Client, Foreigner),
) {
    let settings = Settings::default()
        .with("tickTime", 200)
        .with("maxSessionTimeout", 60_000)
        .with("znode.container.checkIntervalMs", 1_000);
    let (apache, ours) = (Arc::new(Apache::from_env()), Arc::new(Quorate::from_env()));
    for server in [apache as Arc<dyn Program>, ours] {
        let server = ServerProcess::start(server, settings.clone());
        let address = server.address().to_string();
        let builder = Client::builder().session_timeout(Duration::from_secs(4));
        let client = builder.connect(&address).await.unwrap();
        let foreigner = Foreigner::start(program(), &address, path).await;
        test(client, foreigner).await;
    }
}

/// Waits until a znode has `number` children.
pub async fn children(client: &Client, path: &str, number: usize) {
    let mut changes = client.watch(path).await.unwrap();
    soon(&format!("{number} children"), async {
        while client.get_children(path).await.unwrap_or_default().len() != number {
            changes.next().await.unwrap().unwrap();
        }
    })
    .await;
}

/// Waits until the server has deleted every container that is currently empty.
pub async fn containers_are_removed(client: &Client) {
    // The second is deleted in a later sweep, so the sweep that deleted the first is complete.
    for path in ["/first", "/second"] {
        let child = format!("{path}/child");
        let container = client.create(path, "", CreateMode::Container);
        container.await.unwrap();
        client
            .create(&child, "", CreateMode::Ephemeral)
            .await
            .unwrap();
        let (_, gone) = client.exists_watched(path).await.unwrap();
        client.delete(&child, None).await.unwrap();
        soon("the end of a container", gone).await.unwrap();
    }
}

fn class_path(jars: &[&str]) -> String {
    let paths: Vec<String> = jars.iter().map(|jar| format!("{JARS}/{jar}.jar")).collect();
    paths.join(":")
}
