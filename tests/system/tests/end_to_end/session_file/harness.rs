//! The server, the holders and the reapers of one test.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use quorate_client::{Client, ClientBuilder, Error, SessionId, TlsOptions};
use quorate_system_tests::setup::{tls_settings, users};
use quorate_testkit::apache::Apache;
use quorate_testkit::environment;
use quorate_testkit::ours::{Quorate, programs};
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{Program, ServerProcess, Settings, is_paused, signal};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::relay::Relay;
use quorate_testkit::tls::Authority;
use quorate_testkit::{soon, until};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// The server that all tests share.
static SERVER: LazyLock<Server> = LazyLock::new(Server::start);

struct Server {
    _process: ServerProcess,
    port: u16,
    secrets: Option<Secrets>,
}

/// What a client needs for a server that requires TLS and SASL.
struct Secrets {
    authority: Authority,
    certificate: PathBuf,
    _users: TempDir,
}

fn choice() -> String {
    env::var("QUORATE_SESSION_FILE_SERVER").unwrap_or_else(|_| "quorate".to_owned())
}

/// Returns the selected server implementation.
pub(super) fn program() -> Arc<dyn Program> {
    match choice().trim_end_matches("-secure") {
        "quorate" => Arc::new(Quorate::from_env()),
        "apache" => Arc::new(Apache::from_env()),
        other => panic!("QUORATE_SESSION_FILE_SERVER: unknown server {other}"),
    }
}

/// Returns settings under which no session expires during a test.
pub(super) fn patient(settings: Settings) -> Settings {
    settings.with("maxSessionTimeout", 600_000)
}

impl Server {
    fn start() -> Self {
        if choice().ends_with("-secure") {
            return Self::secure();
        }
        let process = ServerProcess::start(program(), patient(Settings::default()));
        Server {
            port: process.address().port(),
            _process: process,
            secrets: None,
        }
    }

    fn secure() -> Self {
        let port = free_port();
        let authority = Authority::new();
        let directory = tempfile::tempdir().unwrap();
        let mut settings = tls_settings(port, &authority.issue("localhost").both, &authority.file);
        for (key, value) in users(directory.path()).iter() {
            settings = settings.with(key, value);
        }
        let settings = settings.with_lines(
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
             authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n\
             sessionRequireClientSASLAuth=true\n\
             fips-mode=false",
        );
        Server {
            _process: ServerProcess::start(program(), patient(settings)),
            port,
            secrets: Some(Secrets {
                certificate: authority.issue("alice").both,
                authority,
                _users: directory,
            }),
        }
    }
}

/// A directory with a session file, and a lock that no other test uses.
pub(super) struct Bed {
    directory: TempDir,
    servers: String,
    secrets: Option<&'static Secrets>,
    lock: String,
    observer: Client,
}

impl Bed {
    pub(super) async fn new() -> Self {
        Self::at(
            format!("localhost:{}", SERVER.port),
            SERVER.secrets.as_ref(),
        )
        .await
    }

    /// Uses other servers, which require no authentication.
    pub(super) async fn on(servers: String) -> Self {
        Self::at(servers, None).await
    }

    async fn at(servers: String, secrets: Option<&'static Secrets>) -> Self {
        static LOCKS: AtomicUsize = AtomicUsize::new(0);
        Bed {
            directory: tempfile::tempdir().unwrap(),
            observer: builder(secrets).connect(&servers).await.unwrap(),
            lock: format!("/lock-{}", LOCKS.fetch_add(1, Ordering::Relaxed)),
            servers,
            secrets,
        }
    }

    pub(super) fn servers(&self) -> &str {
        &self.servers
    }

    /// Returns a relay to the server, and its address under the name in the server's certificate.
    pub(super) fn relay(&self) -> (Relay, String) {
        let relay = Relay::to(self.servers.replace("localhost", "127.0.0.1"));
        let address = relay.address().replace("127.0.0.1", "localhost");
        (relay, address)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn file(&self) -> PathBuf {
        self.path("session")
    }

    pub(super) fn builder(&self) -> ClientBuilder {
        builder(self.secrets)
    }

    pub(super) fn command(&self) -> Command {
        self.command_for(&self.servers, &self.file())
    }

    pub(super) fn command_for(&self, servers: &str, file: &Path) -> Command {
        let mut command = Command::from(environment::command(env!("CARGO_BIN_EXE_test-holder")));
        command.arg(servers).arg(file).arg(&self.lock);
        if let Some(secrets) = self.secrets {
            command.env("TLS_CA", &secrets.authority.file);
            command.env("TLS_CERT", &secrets.certificate);
            command.env("QUORATE_SASL_PASSWORD", "secret");
        }
        command
    }

    pub(super) fn start(&self, mut command: Command) -> Holder {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(Stdio::null());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        Holder {
            input: child.stdin.take().unwrap(),
            events: BufReader::new(child.stdout.take().unwrap()).lines(),
            child,
        }
    }

    /// Starts a holder with the default file, and waits until it has the lock.
    pub(super) async fn holder(&self) -> (Holder, SessionId) {
        self.holder_with(self.command()).await
    }

    pub(super) async fn holder_with(&self, command: Command) -> (Holder, SessionId) {
        let mut holder = self.start(command);
        holder.expect("connected").await;
        let session = holder.holding().await;
        (holder, session)
    }

    pub(super) fn reap(&self, options: &[&str]) -> Child {
        self.reap_command(options, &self.file()).spawn().unwrap()
    }

    pub(super) fn reap_command(&self, options: &[&str], file: &Path) -> Command {
        let mut command = Command::from(environment::command(programs().join("quorate-cli")));
        if let Some(secrets) = self.secrets {
            command.arg("--tls-ca").arg(&secrets.authority.file);
            command.arg("--tls-cert").arg(&secrets.certificate);
            command.args(["--sasl-user", "alice"]);
            command.env("QUORATE_SASL_PASSWORD", "secret");
        }
        let (timeouts, options): (Vec<&str>, Vec<&str>) =
            options.iter().partition(|it| it.starts_with("--timeout"));
        command.args(timeouts).arg("reap").args(options).arg(file);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true);
        command
    }

    /// Returns whether a session holds the lock, or waits for it.
    pub(super) async fn has_lock_node(&self, session: SessionId) -> bool {
        let client = &self.observer;
        let owners = async || {
            client.sync("/").await?;
            let mut owners = Vec::new();
            let names = match client.get_children(&self.lock).await {
                Err(Error::NoNode { .. }) => Vec::new(),
                names => names?,
            };
            for name in names {
                let stat = client.exists(&format!("{}/{name}", self.lock)).await?;
                owners.extend(stat.map(|stat| stat.ephemeral_owner));
            }
            Ok(owners)
        };
        let owners = client.retry_idempotent(owners).await.unwrap();
        owners.contains(&session.0)
    }

    pub(super) async fn until_closed(&self, session: SessionId) {
        until("the close", async || !self.has_lock_node(session).await).await;
    }

    /// Requires that a client with this file cannot connect, because its owner is alive.
    pub(super) async fn expect_in_use(&self, file: &Path) {
        let mut command = self.command_for(&self.servers, file);
        command.env("CONNECT_TIMEOUT", "300");
        let mut rival = self.start(command);
        let error = rival.expect("failed").await;
        assert!(error.contains(file.to_str().unwrap()), "{error}");
    }

    /// Requires that neither `reap` nor a client with this file closes `session`.
    pub(super) async fn expect_no_proof(&self, file: &Path, session: SessionId) -> CommandOutput {
        let reaped = exit_of(self.reap_command(&[], file).spawn().unwrap()).await;
        let builder = self.builder().session_file(file);
        let client = builder.connect(&self.servers).await.unwrap();
        client.close().await.unwrap();
        assert!(self.has_lock_node(session).await);
        reaped
    }
}

fn builder(secrets: Option<&Secrets>) -> ClientBuilder {
    let Some(secrets) = secrets else {
        return Client::builder();
    };
    let own = &secrets.certificate;
    let tls = TlsOptions::ca_file(&secrets.authority.file).client_certificate(own, own);
    Client::builder()
        .tls(tls)
        .sasl_digest_md5("alice", "secret")
}

/// A process of `test-holder`.
pub(super) struct Holder {
    child: Child,
    input: ChildStdin,
    events: Lines<BufReader<ChildStdout>>,
}

impl Holder {
    /// Waits for the next event. This is cancel safe.
    pub(super) async fn event(&mut self) -> String {
        let event = self.events.next_line().await.unwrap();
        event.expect("the holder has exited")
    }

    /// Requires that the next event is `name`, and returns the rest of its line.
    pub(super) async fn expect(&mut self, name: &str) -> String {
        let event = soon(name, self.event()).await;
        let rest = event.strip_prefix(name);
        rest.unwrap_or_else(|| panic!("{event:?} is not {name}"))
            .trim()
            .to_owned()
    }

    pub(super) async fn holding(&mut self) -> SessionId {
        SessionId::parse(&self.expect("holding").await).unwrap()
    }

    pub(super) async fn order(&mut self, command: &str, response: &str) {
        let line = format!("{command}\n");
        self.input.write_all(line.as_bytes()).await.unwrap();
        self.expect(response).await;
    }

    pub(super) async fn pause(&self) {
        let pid = self.child.id().unwrap();
        signal(pid, Signal::STOP);
        until("the pause", async || is_paused(pid)).await;
    }

    pub(super) fn resume(&self) {
        signal(self.child.id().unwrap(), Signal::CONT);
    }

    /// Kills the process. Returns its input, which keeps a forked child alive.
    pub(super) async fn kill(mut self) -> ChildStdin {
        self.child.kill().await.unwrap();
        self.input
    }

    /// Kills the process, and returns the events that have not been read.
    pub(super) async fn kill_and_drain(mut self) -> Vec<String> {
        self.child.kill().await.unwrap();
        let mut events = Vec::new();
        while let Some(event) = self.events.next_line().await.unwrap() {
            events.push(event);
        }
        events
    }
}

pub(super) fn terminate(child: &Child) {
    signal(child.id().unwrap(), Signal::TERM);
}

pub(super) async fn exit_of(child: Child) -> CommandOutput {
    soon("an exit", child.wait_with_output())
        .await
        .unwrap()
        .into()
}
