//! A Kerberos realm with its own KDC, and servers that use it.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, thread};

use quorate_client::{Client, ClientBuilder, KerberosOptions};
use quorate_kerberos::{Credentials, Initiation, Target, Tickets};
use quorate_testkit::environment;
use quorate_testkit::ours::{Quorate, programs};
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{Program, Running, Settings, Signal};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::{PATIENCE, skip, soon, wait_until};

pub(super) const REALM: &str = "QUORATE.TEST";
/// The principal of every server's client port.
pub(super) const SERVICE: &str = "zookeeper/localhost";

const KDC: &str = "/usr/sbin/krb5kdc";

/// Runs the current test in a process of its own, with a new realm. The Kerberos library takes its
/// configuration from the environment, which the tests in one process share.
pub(super) fn in_realm(test: impl AsyncFnOnce(&mut Realm)) {
    if let Some(home) = env::var_os(environment::REALM) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(test(&mut Realm::create(home.into())));
    }
    if !Path::new(KDC).exists() {
        return skip("kdc", "`.ci/run packages` installs it");
    }
    let home = tempfile::tempdir().unwrap();
    let mut process = Command::new(env::current_exe().unwrap());
    process
        .args(["--exact", thread::current().name().unwrap(), "--nocapture"])
        .env(environment::REALM, home.path())
        .env("KRB5_CONFIG", home.path().join("krb5.conf"))
        .env("KRB5_KDC_PROFILE", home.path().join("kdc.conf"))
        .env("KRB5CCNAME", home.path().join("tickets"))
        .env("KRB5_CLIENT_KTNAME", home.path().join("none"));
    let (passed, output) = run(&mut process);
    assert!(passed && output.contains("1 passed"), "{output}");
}

/// Runs a command, and returns whether it succeeded, and all its output.
pub(super) fn run(command: &mut Command) -> (bool, String) {
    let CommandOutput { code, out, err } = CommandOutput::by(command);
    (code == Some(0), out + &err)
}

/// A realm with the principals `alice` and [`SERVICE`].
pub(super) struct Realm {
    home: PathBuf,
    port: u16,
    kdc: Option<Running>,
}

impl Realm {
    fn create(home: PathBuf) -> Realm {
        let (port, kdc) = (free_port(), None);
        let mut realm = Realm { home, port, kdc };
        let home = realm.home.display();
        let libraries = format!(
            "[libdefaults]\n default_realm = {REALM}\n dns_lookup_kdc = false\n \
             dns_lookup_realm = false\n dns_canonicalize_hostname = false\n rdns = false\n \
             qualify_shortname = \"\"\n udp_preference_limit = 1\n\
             [realms]\n {REALM} = {{\n  kdc = 127.0.0.1:{port}\n }}\n"
        );
        realm.write("krb5.conf", &libraries);
        let kdc = format!(
            "[kdcdefaults]\n kdc_listen = \"\"\n kdc_tcp_listen = 127.0.0.1:{port}\n\
             [realms]\n {REALM} = {{\n  database_name = {home}/database\n  \
             key_stash_file = {home}/stash\n }}\n[logging]\n default = STDERR\n"
        );
        realm.write("kdc.conf", &kdc);
        CommandOutput::succeed(
            Command::new("/usr/sbin/kdb5_util").args(["create", "-s", "-P", "master"]),
        );
        realm.add("alice");
        realm.add(SERVICE);
        realm.start_kdc();
        realm
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) -> PathBuf {
        fs::write(self.path(name), text).unwrap();
        self.path(name)
    }

    /// Starts the KDC with an empty log.
    pub(super) fn start_kdc(&mut self) {
        let log = File::create(self.path("kdc.log")).unwrap();
        let kdc = Running::spawn(Command::new(KDC).arg("-n"), &self.home, log);
        self.kdc = Some(kdc);
        wait_until("the KDC listens", || {
            TcpStream::connect(("127.0.0.1", self.port)).is_ok()
        });
    }

    pub(super) fn kill_kdc(&mut self) {
        self.kdc = None;
    }

    /// Suspends the KDC, so that requests hang instead of failing.
    pub(super) fn suspend_kdc(&self) {
        self.kdc.as_ref().unwrap().signal(Signal::STOP);
    }

    /// Returns how many requests of a kind, `AS_REQ` or `TGS_REQ`, the running KDC has granted.
    pub(super) fn granted(&self, kind: &str) -> usize {
        let log = fs::read_to_string(self.path("kdc.log")).unwrap();
        let is_granted = |line: &&str| line.contains(kind) && line.contains("ISSUE");
        log.lines().filter(is_granted).count()
    }

    /// Runs a command of `kadmin`.
    pub(super) fn admin(&self, arguments: &[&str]) {
        CommandOutput::succeed(Command::new("/usr/sbin/kadmin.local").args(arguments));
    }

    /// Creates a principal and its keytab.
    pub(super) fn add(&self, principal: &str) {
        self.admin(&["addprinc", "-nokey", principal]);
        self.rotate(principal);
    }

    /// Creates the next version of a key, and appends it to the keytab.
    pub(super) fn rotate(&self, principal: &str) {
        let keytab = self.keytab(principal);
        self.admin(&["ktadd", "-k", keytab.to_str().unwrap(), principal]);
    }

    /// Removes all but the newest version of a key from the keytab.
    pub(super) fn remove_old_keys(&self, principal: &str) {
        let keytab = self.keytab(principal);
        self.admin(&["ktremove", "-k", keytab.to_str().unwrap(), principal, "old"]);
    }

    /// Limits the lifetime of all tickets that are issued from now on.
    pub(super) fn limit_tickets(&self, seconds: u64) {
        let (lifetime, krbtgt) = (format!("{seconds}s"), format!("krbtgt/{REALM}"));
        self.admin(&["modprinc", "-maxlife", &lifetime, &krbtgt]);
    }

    pub(super) fn keytab(&self, principal: &str) -> PathBuf {
        self.path(&format!("{}.keytab", principal.replace('/', "-")))
    }

    /// Fills the default ticket cache.
    pub(super) fn kinit(&self, principal: &str) {
        let mut kinit = Command::new("kinit");
        CommandOutput::succeed(kinit.arg("-kt").arg(self.keytab(principal)).arg(principal));
    }

    /// Returns a JAAS login module for a principal.
    pub(super) fn module(&self, principal: &str) -> String {
        format!(
            "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true \
             keyTab=\"{}\" principal=\"{principal}@{REALM}\";",
            self.keytab(principal).display()
        )
    }

    /// Adds the settings with which a server accepts Kerberos logins from clients.
    pub(super) fn server(&self, settings: Settings) -> Settings {
        let jaas = format!("Server {{ {} }};", self.module(SERVICE));
        let jaas = self.write("server.jaas", &jaas);
        let provider = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
        settings
            .with("authProvider.1", provider)
            .with("java.security.auth.login.config", jaas.display())
            .with("java.security.krb5.conf", self.path("krb5.conf").display())
    }

    /// Returns a builder for a client that logs in with a keytab.
    pub(super) fn client(&self, principal: &str) -> ClientBuilder {
        let kerberos = KerberosOptions::keytab(principal, self.keytab(principal));
        let builder = Client::builder().session_timeout(PATIENCE);
        builder.sasl_kerberos(kerberos.service(SERVICE))
    }

    /// Begins a login for a test that sends the tokens itself.
    pub(super) async fn begin(&self, principal: &str, service: &str) -> (Initiation, Vec<u8>) {
        let tickets = Tickets::new(Credentials::Keytab {
            principal: Some(principal.to_owned()),
            path: self.keytab(principal),
        });
        let target = Target::Principal(service.to_owned());
        tickets.log_in(&target, PATIENCE).await.unwrap()
    }
}

/// Extends a first token to `size` bytes, like one from Active Directory. It remains valid, because
/// the library ignores the bytes after the AP-REQ.
pub(super) fn padded(token: &[u8], size: usize) -> Vec<u8> {
    assert_eq!(token[..2], [0x60, 0x82], "a length of two bytes");
    let mut token = token.to_vec();
    token.resize(size, 0);
    token[2..4].copy_from_slice(&u16::try_from(size - 4).unwrap().to_be_bytes());
    token
}

/// Returns the client's `sasl` identity.
pub(super) async fn identity(client: &Client) -> String {
    let identities = client.retry_idempotent(|| client.who_am_i());
    let identities = soon("the identities", identities).await.unwrap();
    let sasl = identities.into_iter().find(|id| id.scheme == "sasl");
    sasl.unwrap().user
}

/// Returns a command that runs the shell.
pub(super) fn shell(servers: &str, arguments: &str) -> Command {
    let mut shell = environment::command(programs().join("quorate-cli"));
    shell.args(["--server", servers]).args(arguments.split(' '));
    shell
}

/// Our server with these environment variables. It finds the realm only through its settings.
pub(super) struct Ours(pub(super) Vec<(&'static str, &'static str)>);

impl Ours {
    pub(super) fn plain() -> Self {
        Ours(Vec::new())
    }

    /// A server whose clock is off by `offset`, such as `+10m`.
    pub(super) fn with_clock(offset: &'static str) -> Self {
        Ours(vec![
            ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
            ("FAKETIME", offset),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ])
    }

    pub(super) fn subcommand(&self, name: &str, zoo_cfg: &Path) -> Command {
        let mut command = environment::command("env");
        command.arg("KRB5_CONFIG=/dev/null");
        // Only the server gets the variables, and not the shell that supervises it.
        command.args(self.0.iter().map(|(key, value)| format!("{key}={value}")));
        command.arg(Quorate::from_env().path());
        command.arg(name).arg(zoo_cfg);
        command
    }
}

impl Program for Ours {
    fn name(&self) -> String {
        Quorate::from_env().name()
    }

    fn command(&self, zoo_cfg: &Path, _: &Settings) -> Command {
        self.subcommand("start-foreground", zoo_cfg)
    }
}
