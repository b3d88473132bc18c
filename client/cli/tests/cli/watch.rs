//! `watch`, which runs until it is interrupted.

use quorate_client::CreateMode;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::*;

/// A running `watch`.
struct Watch {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Watch {
    /// Spawns the binary, and waits until the watch is set.
    async fn start(cli: &Cli, args: &[&str]) -> Self {
        let address = cli.server.client_addr().unwrap().to_string();
        let mut child = command(PROGRAM)
            .args([&["--server", &address], args].concat())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let printed = BufReader::new(child.stderr.take().unwrap()).lines();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut watch = Watch { child, lines };
        let mut printed = printed;
        let begun = timeout(DEADLINE, printed.next_line())
            .await
            .unwrap()
            .unwrap();
        assert!(
            begun
                .as_ref()
                .is_some_and(|line| line.starts_with("Watching")),
            "{begun:?}"
        );
        // Drain standard error, so that later log lines do not block or fail.
        tokio::spawn(async move { while let Ok(Some(_)) = printed.next_line().await {} });
        watch.child.stdin.take();
        watch
    }

    async fn line(&mut self) -> String {
        let line = timeout(DEADLINE, self.lines.next_line()).await.unwrap();
        line.unwrap().unwrap()
    }

    /// Returns the next line without its time.
    async fn change(&mut self) -> String {
        let line = self.line().await;
        line.splitn(3, ' ').nth(2).unwrap_or_default().to_owned()
    }

    /// Sends SIGINT, and waits for the process to exit.
    async fn interrupt(mut self) {
        let pid = i32::try_from(self.child.id().unwrap()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::INT).unwrap();
        let code = timeout(DEADLINE, self.child.wait()).await.unwrap().unwrap();
        assert_eq!(code.code(), Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_prints_changes_across_a_restart() {
    let (data, port) = (TempDir::new().unwrap(), free_port());
    let cli = Cli::start_at(data.path(), port).await;
    let client = cli.client().await;
    let mut watch = Watch::start(&cli, &["watch", "-d", "/a"]).await;
    client
        .create("/other", "", CreateMode::Persistent)
        .await
        .unwrap();
    client
        .create("/a", "one\ntwo", CreateMode::Persistent)
        .await
        .unwrap();
    assert_eq!(watch.change().await, "created /a \"one\\ntwo\"");
    client
        .create("/a/b", None, CreateMode::Persistent)
        .await
        .unwrap();
    assert_eq!(watch.change().await, "created /a/b null");
    client.close().await.unwrap();

    cli.stop().await;
    let cli = Cli::start_at(data.path(), port).await;
    let client = cli.client().await;
    client.delete("/a/b", None).await.unwrap();
    assert_eq!(watch.change().await, "deleted /a/b");
    watch.interrupt().await;
    client.close().await.unwrap();
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_prints_json_lines() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let mut watch = Watch::start(&cli, &["--output", "json", "watch", "/"]).await;
    client
        .create("/a", "x", CreateMode::Persistent)
        .await
        .unwrap();
    let line: Value = serde_json::from_str(&watch.line().await).unwrap();
    assert_eq!(line["event"]["type"], "NodeCreated");
    assert_eq!(
        (&line["event"]["path"], &line["data"]),
        (&"/a".into(), &Value::Null)
    );
    watch.interrupt().await;
    client.close().await.unwrap();
    cli.stop().await;
}
