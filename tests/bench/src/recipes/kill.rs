//! The time from `kill -9` of a leader's process until its standby leads.

use std::io::stdin;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures::future::join;
use quorate_recipes::{Client, Election};
use quorate_system_tests::foreign::{Curator, Foreigner};
use tokio::time::sleep;

use super::workload::{ELECTION, Recipes, SETTLE};
use super::{etcd, ours};

/// The leader's session timeout, or the time to live of its lease. `CuratorBenchmark.java` has the same.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of the process that is killed.
#[derive(Debug, Args)]
pub(crate) struct Victim {
    library: Library,
    server: SocketAddr,
    /// Its session file. etcd has no use for it.
    file: PathBuf,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Library {
    Ours,
    Etcd,
}

impl Victim {
    /// Leads until the process is killed, or its input ends.
    #[tokio::main]
    pub(crate) async fn lead(self) {
        let wait = || {
            println!("ready 0");
            stdin().lines().count();
        };
        match self.library {
            Library::Ours => {
                let builder = Client::builder().session_timeout(TIMEOUT);
                let builder = builder.session_file(self.file);
                let client = builder.connect(&self.server.to_string()).await.unwrap();
                let _leadership = Election::new(&client, ELECTION).campaign().await.unwrap();
                wait();
            }
            Library::Etcd => {
                let session = etcd::Session::with_lease(self.server, TIMEOUT.as_secs()).await;
                session.campaign().await;
                wait();
            }
        }
    }
}

/// Measures our election, with a session file and `quorate-cli reap`.
pub(super) async fn ours(servers: &[SocketAddr], cli: &Path) -> Duration {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("session");
    let victim = start_victim("ours", servers[0], &file).await;
    let mut reap = quorate_testkit::environment::command(cli);
    let mut reaper = reap
        .arg("reap")
        .arg(&file)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let took = succeed::<ours::Session>(victim, servers[1]).await;
    assert!(reaper.wait().unwrap().success());
    took
}

pub(super) async fn etcd(servers: &[SocketAddr]) -> Duration {
    let victim = start_victim("etcd", servers[0], Path::new("-")).await;
    succeed::<etcd::Session>(victim, servers[1]).await
}

/// Measures Curator's election. `standby` runs `CuratorBenchmark.java`.
pub(super) async fn curator(classes: &Curator, server: &str, standby: &mut Foreigner) -> Duration {
    let mut victim = Foreigner::start(classes.command(), server, "/recipes").await;
    assert_eq!(victim.ask("lead").await, "leading");
    standby.tell("succeed").await;
    sleep(SETTLE).await;
    let began = Instant::now();
    victim.kill().await;
    assert_eq!(standby.told().await, "leading");
    began.elapsed()
}

async fn start_victim(library: &str, server: SocketAddr, file: &Path) -> Foreigner {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["victim", library]);
    Foreigner::start(command, &server.to_string(), file.to_str().unwrap()).await
}

async fn succeed<S: Recipes>(mut victim: Foreigner, server: SocketAddr) -> Duration {
    let standby = S::connect(server).await;
    let kill = async {
        sleep(SETTLE).await;
        let began = Instant::now();
        victim.kill().await;
        began
    };
    let succession = async { (standby.campaign().await, Instant::now()) };
    let (began, ((), ended)) = join(kill, succession).await;
    assert!(
        ended > began,
        "the standby led before the leader was killed"
    );
    standby.close().await;
    ended - began
}
