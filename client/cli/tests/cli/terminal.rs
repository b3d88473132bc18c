//! The binary on a pseudo-terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::sync::mpsc::{Receiver, channel};

use rustix::fs::{Mode, OFlags};
use rustix::process::{ioctl_tiocsctty, setsid};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Action, tcflow};
use tempfile::TempDir;

use super::*;

/// A bash script that has a controlling terminal, and the binary in its `PATH`.
struct Terminal {
    child: std::process::Child,
    keyboard: File,
    /// Once every descriptor of this end is closed, a read of the other end can fail before it has
    /// returned the script's last output.
    slave: OwnedFd,
    output: Receiver<Vec<u8>>,
    /// The output after the last match.
    unread: String,
    home: TempDir,
}

impl Terminal {
    fn start(cli: &Cli, script: &str) -> Self {
        let master =
            openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let slave = rustix::fs::open(name, flags, Mode::empty()).unwrap();
        let home = TempDir::new().unwrap();
        let mut command = environment::command("bash");
        command
            .args(["-c", script])
            .current_dir(&home)
            .env(
                "PATH",
                environment::path_with(Path::new(PROGRAM).parent().unwrap()),
            )
            .env(
                "QUORATE_SERVER",
                cli.server.client_addr().unwrap().to_string(),
            )
            .env("XDG_STATE_HOME", home.path())
            .env("TERM", "xterm")
            .stdin(slave.try_clone().unwrap())
            .stdout(slave.try_clone().unwrap())
            .stderr(slave.try_clone().unwrap());
        #[allow(unsafe_code, reason = "only the child itself can acquire a terminal")]
        // SAFETY: the closure only makes async-signal-safe calls.
        unsafe {
            command.pre_exec(|| {
                // The test runner may ignore them.
                libc::signal(libc::SIGINT, libc::SIG_DFL);
                libc::signal(libc::SIGTSTP, libc::SIG_DFL);
                setsid()?;
                Ok(ioctl_tiocsctty(rustix::stdio::stdin())?)
            });
        }
        let child = command.spawn().unwrap();
        let keyboard = File::from(master);
        let mut screen = keyboard.try_clone().unwrap();
        let (sender, output) = channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = screen.read(&mut buffer) {
                let _ = sender.send(buffer[..length].to_vec());
            }
        });
        Terminal {
            child,
            keyboard,
            slave,
            output,
            unread: String::new(),
            home,
        }
    }

    fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for `text`, and returns the output before it.
    #[track_caller]
    fn shows(&mut self, text: &str) -> String {
        loop {
            if let Some((before, after)) = self.unread.clone().split_once(text) {
                after.clone_into(&mut self.unread);
                return before.to_owned();
            }
            let Ok(more) = self.output.recv_timeout(DEADLINE) else {
                panic!("{text:?} is not in {:?}", self.unread);
            };
            self.unread += &String::from_utf8_lossy(&more);
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shell_runs_pasted_and_typed_ahead_lines() {
    let cli = Cli::start().await;
    let mut terminal = Terminal::start(&cli, "exec quorate-cli");
    terminal.shows(") 0] ");
    terminal.press("\x1b[200~create /a\r# it's a comment\rcreate /b 'x\ry'\x1b[201~\r");
    terminal.shows(") 2] ");
    terminal.press("create /c\rcreate /d\rcreate /e\r");
    terminal.shows("Created /e");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[a, b, c, d, e, zookeeper]\n");
    assert_eq!(cli.ok(&["get", "/b"]).await, "x\ny\n");
    drop(terminal);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn typed_cd_accepts_a_trailing_slash_and_no_path() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/app"]).await;
    let mut terminal = Terminal::start(&cli, "exec quorate-cli");
    terminal.shows(") 0] ");
    terminal.press("cd app/\rcreate a\rcd\rcreate b\r");
    terminal.shows("Created /b");
    assert_eq!(cli.ok(&["ls", "/app"]).await, "[a]\n");
    drop(terminal);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_skips_the_rest_of_a_paste_and_the_history_keeps_no_password() {
    let cli = Cli::start().await;
    let mut terminal = Terminal::start(&cli, "quorate-cli; echo finished; read");
    terminal.shows(") 0] ");
    terminal.press("\x1b[200~get /none\rcreate /a\raddAuth digest a:pw\rdelete /a\x1b[201~\r");
    terminal.shows("skipped the rest of the paste");
    terminal.shows(") 3] ");
    terminal.press("quit\r");
    terminal.shows("finished");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[a, zookeeper]\n");
    let file = terminal.home.path().join("quorate/cli-history");
    let history = std::fs::read_to_string(file).unwrap();
    assert!(history.ends_with("create /a\nquit\n"), "{history}");
    drop(terminal);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shell_keeps_its_exit_code_if_it_cannot_save_its_history() {
    let cli = Cli::start().await;
    // Unlike a missing permission, this also stops root.
    let script = "XDG_STATE_HOME=/dev/null quorate-cli; echo \"exit code $?.\"";
    let mut terminal = Terminal::start(&cli, script);
    terminal.shows(") 0] ");
    terminal.press("quit\r");
    terminal.shows("cannot save the history in /dev/null/quorate/cli-history: ");
    terminal.shows("exit code 0.");
    drop(terminal);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_cannot_inject_escape_sequences() {
    let cli = Cli::start().await;
    let mut terminal = Terminal::start(&cli, "read; quorate-cli import export; echo finished");
    let export = "{\"quorate_export\":1,\"path\":\"/z\"}\n{\"\\u001b[2J\":1}\n";
    std::fs::write(terminal.home.path().join("export"), export).unwrap();
    terminal.press("\r");
    let shown = terminal.shows("finished");
    assert!(
        shown.contains("\\u{1b}[2J") && !shown.contains('\x1b'),
        "{shown:?}"
    );
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn password_prompt_hides_the_input_and_restores_the_echo() {
    let cli = Cli::start().await;
    let script = "for n in 1 2; do quorate-cli --sasl-user alice version; echo code $?; done; read";
    let mut terminal = Terminal::start(&cli, script);
    terminal.shows("Password for alice: ");
    terminal.press("secret\r");
    assert!(!terminal.shows("code 0").contains("secret"));
    terminal.shows("Password for alice: ");
    terminal.press("sec\x03");
    terminal.shows("code 1");
    terminal.press("visible");
    terminal.shows("visible");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_command_reads_the_terminal_and_obeys_job_control() {
    let cli = Cli::start().await;
    let script = "set -m; quorate-cli lock /l -- sh -c 'echo ready; read a; echo got $a' \n\
                  echo suspended; fg >/dev/null; echo code $?";
    let mut terminal = Terminal::start(&cli, script);
    terminal.shows("ready");
    terminal.press("\x1a");
    terminal.shows("suspended");
    terminal.press("input\r");
    terminal.shows("got input");
    terminal.shows("code 0");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_ends_a_loop_on_ctrl_c() {
    use std::os::unix::process::ExitStatusExt;

    let cli = Cli::start().await;
    let start = || {
        // The command is out of the terminal's reach.
        let command = "setsid sh -c 'echo running; exec sleep 600'";
        Terminal::start(
            &cli,
            &format!("for n in 1 2; do quorate-cli lock /l -- {command}; done"),
        )
    };
    let mut holder = start();
    holder.shows("running");
    let mut waiter = start();
    waiter.shows("waiting for /l");
    for terminal in [&mut waiter, &mut holder] {
        terminal.press("\x03");
        let begun = Instant::now();
        while terminal.child.try_wait().unwrap().is_none() {
            assert!(begun.elapsed() < DEADLINE, "the loop continues");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(terminal.child.wait().unwrap().signal(), Some(libc::SIGINT));
    }
    assert_eq!(cli.ok(&["ls", "/l"]).await, "[]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_subtree_commands_show_their_progress() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/a"]).await;
    let relay = quorate_testkit::relay::Relay::to(cli.server.client_addr().unwrap());
    let script = format!("exec quorate-cli --server {}", relay.address());
    let mut terminal = Terminal::start(&cli, &script);
    terminal.shows("(CONNECTED) 0] ");
    for (number, line, step) in [
        (1, "export /a file", "Exporting znodes ("),
        (2, "import file /b", "Writing znodes ("),
        (3, "deleteall /b", "Listing znodes ("),
    ] {
        relay.freeze();
        terminal.press(&format!("{line}\r"));
        terminal.shows(step);
        relay.heal();
        // The line is erased.
        terminal.shows("     \r");
        terminal.shows(&format!(") {number}] "));
    }
    drop(terminal);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_terminal_does_not_stop_a_command_that_shows_progress() {
    let cli = Cli::start().await;
    cli.ok(&["create", "-p", "/a/b"]).await;
    let client = cli.client().await;
    let relay = quorate_testkit::relay::Relay::to(cli.server.client_addr().unwrap());
    let script = format!("exec quorate-cli --server {}", relay.address());
    let mut terminal = Terminal::start(&cli, &script);
    terminal.shows("(CONNECTED) 0] ");
    relay.freeze();
    terminal.press("deleteall /a\r");
    terminal.shows("Listing znodes (");
    tcflow(&terminal.slave, Action::OOff).unwrap();
    // The next update of the line blocks, which no other process can observe.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let (_, deleted) = client.exists_watched("/a/b").await.unwrap();
    relay.heal();
    timeout(DEADLINE, deleted).await.unwrap().unwrap();
    tcflow(&terminal.slave, Action::OOn).unwrap();
    terminal.shows(") 1] ");
    drop(terminal);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_in_the_background_shows_no_progress() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/a"]).await;
    // Both jobs wait for their pipes: the export for a reader, and the import for its second line.
    let script = "set -m; mkfifo unread; quorate-cli export /a file; \
                  quorate-cli export /a unread & trap 'kill -9 %1' EXIT; \
                  (head -n 1 file; read -r) | quorate-cli import /dev/stdin /b";
    let mut terminal = Terminal::start(&cli, script);
    let before = terminal.shows("(3 s)");
    assert!(before.contains("Writing znodes"), "{before}");
    assert!(!before.contains("Exporting"), "{before}");
    terminal.press("\r");
    terminal.child.wait().unwrap();
    cli.stop().await;
}
