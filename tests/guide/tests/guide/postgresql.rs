//! A temporary PostgreSQL server on loopback, and connections to it.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_testkit::process::{Home, Running, Signal};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::{PATIENCE, or_skip, ports::free_port, wait_until};
use rustix::process::geteuid;
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::{Client, NoTls, types::FromSqlOwned};

/// The user and group id of the server if the test runs as root, which PostgreSQL rejects.
const NOBODY: u32 = 65534;

/// A server that stops when it is dropped.
pub(crate) struct Postgresql {
    process: Running,
    port: u16,
    home: Home,
}

impl Postgresql {
    /// Starts an empty server, or reports the test as skipped if PostgreSQL is not installed.
    pub(crate) fn start() -> Option<Self> {
        let programs = or_skip("postgresql", find_programs())?;
        let home = Home::temporary();
        initialize(&home, &programs);
        let port = free_port();
        // With `statement_timeout`, a statement that hangs fails its test.
        let options = format!(
            "-D database -h 127.0.0.1 -p {port} --unix_socket_directories= --fsync=off \
             --statement_timeout={}s",
            PATIENCE.as_secs()
        );
        let command = unprivileged(&home, &programs.join("postgres"), &options);
        let log = File::create(home.path("log")).unwrap();
        let mut process = Running::spawn(&command, home.dir(), log);
        wait_until("PostgreSQL starts", || {
            assert!(!process.has_ended(), "{}", home.read("log"));
            home.read("log").contains("ready to accept connections")
        });
        Some(Postgresql {
            process,
            port,
            home,
        })
    }

    /// Returns a URL whose connections have `name` as their `application_name`.
    pub(crate) fn url(&self, name: &str) -> String {
        let (password, port) = (self.home.read("password"), self.port);
        format!("postgresql://guide:{password}@127.0.0.1:{port}/postgres?application_name={name}")
    }

    pub(crate) fn connect(&self) -> Connection {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let url = self.url("test");
        let connecting = tokio_postgres::connect(&url, NoTls);
        let (client, connection) = runtime.block_on(connecting).unwrap();
        runtime.spawn(connection);
        Connection { client, runtime }
    }
}

impl Drop for Postgresql {
    fn drop(&mut self) {
        // SIGKILL would leak the server's shared memory.
        if !self.process.has_ended() {
            self.process.signal(Signal::QUIT);
        }
        wait_until("PostgreSQL exits", || self.process.has_ended());
    }
}

/// A blocking connection, whose statements must succeed.
pub(crate) struct Connection {
    client: Client,
    runtime: Runtime,
}

impl Connection {
    pub(crate) fn run(&self, statements: &str) {
        let running = self.client.batch_execute(statements);
        self.runtime.block_on(running).expect(statements);
    }

    /// Returns the first column of a query's result.
    pub(crate) fn column<T: FromSqlOwned>(&self, query: &str) -> Vec<T> {
        let rows = self.runtime.block_on(self.client.query(query, &[]));
        rows.expect(query).iter().map(|row| row.get(0)).collect()
    }
}

/// Returns the directory of the server's programs, which Debian keeps out of `PATH`.
fn find_programs() -> Result<PathBuf, &'static str> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    versions
        .map(|version| version.unwrap().path().join("bin"))
        .filter(|programs| programs.join("postgres").exists())
        .max()
        .ok_or("/usr/lib/postgresql has no server; run `.ci/run postgresql`")
}

/// Creates the server's files. A random password keeps out the other users of this machine.
fn initialize(home: &Home, programs: &Path) {
    let password = fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap();
    fs::set_permissions(home.dir(), Permissions::from_mode(0o700)).unwrap();
    home.write("password", password.trim_end());
    if geteuid().is_root() {
        chown(home.dir(), Some(NOBODY), None).unwrap();
        chown(home.path("password"), Some(NOBODY), None).unwrap();
    }
    let options =
        "--username=guide --pwfile=password --auth=scram-sha-256 --no-locale --no-sync database";
    CommandOutput::succeed(&mut unprivileged(home, &programs.join("initdb"), options));
}

fn unprivileged(home: &Home, program: &Path, options: &str) -> Command {
    if !geteuid().is_root() {
        return home.command(program, options);
    }
    let user = format!("--reuid={NOBODY} --regid={NOBODY} --clear-groups");
    let mut command = home.command("setpriv", &user);
    command.arg(program).args(options.split_whitespace());
    command
}
