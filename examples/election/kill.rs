//! Kills a leader's process, with and without a session file, and times the failover.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_examples::{Failure, Servers};
use quorate_recipes::{Client, Election};

const PATH: &str = "/quorate/demo/killed";

/// Runs as a separate process: stands for election, and leads until it is killed or its input ends.
pub(crate) async fn lead(servers: &Servers, session_file: Option<PathBuf>) -> Result<(), Failure> {
    let mut builder = servers.builder();
    if let Some(file) = session_file {
        builder = builder.session_file(file);
    }
    let client = builder.connect(servers.addresses()).await?;
    let _leadership = Election::new(&client, PATH).campaign().await?;
    writeln!(io::stdout(), "leading")?;
    tokio::task::spawn_blocking(|| io::stdin().lines().count()).await?;
    Ok(())
}

/// Returns the failover times without and with a session file.
pub(crate) async fn compare(servers: &Servers) -> Result<(Duration, Duration), Failure> {
    let standby = servers.client().await?;
    let without = failover(servers, &standby, None).await?;
    let file = env::temp_dir().join(format!("quorate-election-{}.session", process::id()));
    let with = failover(servers, &standby, Some(&file)).await;
    // Platforms without session files have not created it.
    let _ = std::fs::remove_file(&file);
    Ok((without, with?))
}

/// Kills a leader, restarts it as a supervisor would, and returns when the standby has taken over.
async fn failover(
    servers: &Servers,
    standby: &Client,
    session_file: Option<&Path>,
) -> Result<Duration, Failure> {
    let mut leader = Process::start(servers, session_file)?;
    tokio::task::block_in_place(|| leader.wait_until_leading())?;
    let mut candidacy = Election::new(standby, PATH).stand();
    while Election::new(standby, PATH).candidates().await?.len() < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let killed = Instant::now();
    drop(leader);
    let mut restarted = Process::start(servers, session_file)?;
    // The candidacy keeps the leadership.
    drop(candidacy.leading().await?);
    let took = killed.elapsed();
    candidacy.resign().await?;
    tokio::task::block_in_place(|| restarted.stop())?;
    Ok(took)
}

/// A process that runs [`lead`]. Dropping it sends SIGKILL.
struct Process(Child);

impl Process {
    fn start(servers: &Servers, session_file: Option<&Path>) -> io::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["--lead", "--connect", servers.addresses()]);
        if let Some(file) = session_file {
            command.arg("--session-file").arg(file);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.spawn().map(Process)
    }

    fn wait_until_leading(&mut self) -> Result<(), Failure> {
        let output = self.0.stdout.as_mut().ok_or("the process has no output")?;
        let line = BufReader::new(output).lines().next();
        line.ok_or("the process has exited without leading")??;
        Ok(())
    }

    /// Lets the process lead, and then end in order, so that it leaves no session behind.
    fn stop(&mut self) -> Result<(), Failure> {
        self.wait_until_leading()?;
        // This closes its input.
        self.0.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
