//! `lock` and `elect`.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;

/// Spawns the binary without waiting for it to exit.
pub(super) fn spawn(cli: &Cli, args: &[&str]) -> tokio::process::Child {
    command(PROGRAM)
        .args(args)
        .env(
            "QUORATE_SERVER",
            cli.server.client_addr().unwrap().to_string(),
        )
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

pub(super) async fn end(child: tokio::process::Child) -> Ran {
    let output = timeout(DEADLINE, child.wait_with_output())
        .await
        .unwrap()
        .unwrap();
    Ran {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs a command that has a time limit, again if a busy server did not respond within it.
pub(super) async fn run_limited(cli: &Cli, args: &[&str]) -> Ran {
    let begun = Instant::now();
    loop {
        let ran = cli.run(args).await;
        let is_late = ran.err.contains("cannot connect") || ran.err.contains("do not respond");
        if ran.code != Some(125) || !is_late || begun.elapsed() > DEADLINE {
            return ran;
        }
    }
}

/// Waits until the znode has `number` children, and returns them.
pub(super) async fn children(client: &Client, path: &str, number: usize) -> Vec<String> {
    let begun = Instant::now();
    loop {
        match client.get_children(path).await {
            Ok(names) if names.len() == number => return names,
            _ => assert!(
                begun.elapsed() < DEADLINE,
                "{path} never has {number} children"
            ),
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_runs_the_command_and_returns_its_exit_code() {
    let cli = Cli::start().await;
    let command = "echo $QUORATE_PATH $QUORATE_FENCING_TOKEN; exit 7";
    for hold in ["lock", "elect"] {
        let path = format!("/{hold}/report");
        let ran = cli.run(&[hold, &path, "--", "sh", "-c", command]).await;
        assert_eq!(ran.code, Some(7), "{ran:?}");
        let (printed, token) = ran.out.trim().split_once(' ').unwrap();
        assert_eq!(printed, path);
        assert!(token.parse::<i64>().unwrap() > 0, "{ran:?}");
        for (code, command) in [
            (0, "true"),
            (127, "no-such-program"),
            (126, "/"),
            (137, "kill -9 $$"),
        ] {
            let ran = if command.starts_with("kill") {
                cli.run(&[hold, &path, "sh", "-c", command]).await
            } else {
                cli.run(&[hold, &path, command]).await
            };
            assert_eq!(ran.code, Some(code), "{command}: {ran:?}");
        }
    }
    // No znode is left behind.
    assert_eq!(cli.ok(&["ls", "/lock/report"]).await, "[]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_waiter_respects_its_time_limit() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    for hold in ["lock", "elect"] {
        let path = format!("/{hold}");
        let holder = spawn(&cli, &[hold, "--name", "the first", &path]);
        children(&client, &path, 1).await;
        // An attempt does not join the queue.
        let before = client.exists(&path).await.unwrap();
        run_limited(&cli, &[hold, "--try", &path, "true"]).await;
        assert_eq!(client.exists(&path).await.unwrap(), before);
        for patience in [&["--try"][..], &["--wait", "0.2"]] {
            let args = [&[hold], patience, &[&path, "--", "true"]].concat();
            let ran = run_limited(&cli, &args).await;
            assert_eq!(ran.code, Some(124), "{args:?}: {ran:?}");
            assert!(
                ran.err.contains("is held by the first"),
                "{args:?}: {ran:?}"
            );
        }
        // An interrupted waiter leaves the queue immediately.
        let waiting = spawn(&cli, &[hold, &path, "--", "true"]);
        children(&client, &path, 2).await;
        interrupt(&waiting);
        assert_eq!(end(waiting).await.code, Some(130));
        children(&client, &path, 1).await;
        // A holder without a command prints the token, and releases on an interrupt.
        interrupt(&holder);
        let ran = end(holder).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
        assert!(ran.out.trim().parse::<i64>().unwrap() > 0);
        assert_eq!(
            run_limited(&cli, &[hold, "--try", &path, "true"])
                .await
                .code,
            Some(0)
        );
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_attempt_waits_for_the_servers_with_waitforconnection() {
    let cli = Cli::start().await;
    let address = cli.server.client_addr().unwrap();
    let relay = quorate_testkit::relay::Relay::to(address);
    relay.cut();
    let line = format!(
        "--server {} --timeout 600s --waitforconnection lock --try /l true",
        relay.address()
    );
    let mut shell = spawn(&cli, &line.split(' ').collect::<Vec<_>>());
    let mut lines = BufReader::new(shell.stderr.take().unwrap()).lines();
    let note = timeout(DEADLINE, lines.next_line())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(note.contains("retrying for another 5"), "{note}");
    relay.lead_to(address);
    assert_eq!(end(shell).await.code, Some(0));
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_with_leave_running_is_released_while_a_daemon_runs() {
    let cli = Cli::start().await;
    let script = "sleep 600 >/dev/null 2>&1 & echo $!; exit 3";
    let ran = cli
        .run(&["lock", "-o", "/l", "--", "sh", "-c", script])
        .await;
    let daemon = Pid::from_raw(ran.out.trim().parse().unwrap()).unwrap();
    kill_process(daemon, Signal::KILL).expect("the daemon is still running");
    assert_eq!(ran.code, Some(3), "{ran:?}");
    assert_eq!(cli.ok(&["ls", "/l"]).await, "[]\n");
    cli.stop().await;
}

pub(super) fn interrupt(child: &tokio::process::Child) {
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    kill_process(pid.unwrap(), Signal::INT).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_loss_kills_the_command_and_its_descendants() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    // The shell and its child ignore the first signal.
    let command = "trap '' TERM; sleep 600 & echo $!; wait";
    let timeout = ["--timeout", "12s"];
    let mut holder = spawn(
        &cli,
        &[&timeout[..], &["lock", "/l", "--", "sh", "-c", command]].concat(),
    );
    let child = format!("/proc/{}", read_line(&mut holder).await);
    assert!(Path::new(&child).exists());
    let holders = children(&client, "/l", 1).await;
    client
        .delete(&format!("/l/{}", holders[0]), None)
        .await
        .unwrap();
    let ran = end(holder).await;
    assert_eq!(ran.code, Some(123), "{ran:?}");
    assert!(ran.err.contains("/l was lost"), "{ran:?}");
    let status = std::fs::read_to_string(format!("{child}/status")).unwrap_or_default();
    assert!(
        status.is_empty() || status.contains("State:\tZ"),
        "{status}"
    );
    cli.stop().await;
}

/// Starts a daemon that ignores SIGTERM, and prints the ids of the supervisor and the daemon.
const DAEMON: &str = r#"trap '' TERM; (setsid sh -c "echo $PPID \$\$; exec sleep 600" &)"#;

/// A running `lock /l`, whose command has printed two process ids.
struct Holder {
    child: tokio::process::Child,
    pid: Pid,
    supervisor: Pid,
    worker: Pid,
}

impl Holder {
    /// Starts it through `sh`, after the commands in `setup`, which may set the session `timeout`.
    async fn start(cli: &Cli, setup: &str, script: &str, stderr: Stdio) -> Self {
        let wrapper =
            format!("timeout=30s\n{setup}\nexec \"$0\" --timeout $timeout lock /l -- sh -c \"$1\"");
        let mut child = command("sh")
            .args(["-c", &wrapper, PROGRAM, script])
            .env(
                "QUORATE_SERVER",
                cli.server.client_addr().unwrap().to_string(),
            )
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let line = read_line(&mut child).await;
        let (supervisor, worker) = line.split_once(' ').unwrap();
        let pid = |text: &str| Pid::from_raw(text.parse().unwrap()).unwrap();
        Holder {
            pid: pid(&child.id().unwrap().to_string()),
            supervisor: pid(supervisor),
            worker: pid(worker),
            child,
        }
    }

    /// Asserts that the worker is gone by the time that the next holder runs.
    async fn is_succeeded_safely(&self, cli: &Cli) {
        let worker = format!("/proc/{}", self.worker);
        cli.ok(&["lock", "/l", "--", "test", "!", "-e", &worker])
            .await;
    }

    async fn code(mut self) -> Option<i32> {
        let status = timeout(DEADLINE, self.child.wait()).await;
        status.unwrap().unwrap().code()
    }
}

async fn read_line(child: &mut tokio::process::Child) -> String {
    let (out, mut line) = (child.stdout.as_mut().unwrap(), String::new());
    loop {
        match timeout(DEADLINE, out.read_u8()).await.unwrap().unwrap() {
            b'\n' => return line,
            byte => line.push(char::from(byte)),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_held_until_the_last_descendant_exits() {
    let cli = Cli::start().await;
    let script = format!("{DAEMON}; exit 7");
    let mut holder = Holder::start(&cli, "", &script, Stdio::piped()).await;
    let mut errors = BufReader::new(holder.child.stderr.take().unwrap()).lines();
    let note = timeout(DEADLINE, errors.next_line()).await.unwrap();
    let note = note.unwrap().unwrap();
    assert!(note.contains(&format!("[{}]", holder.worker)), "{note}");
    kill_process(holder.pid, Signal::TERM).unwrap();
    let ran = run_limited(&cli, &["lock", "--try", "/l", "true"]).await;
    assert_eq!(ran.code, Some(124), "{ran:?}");
    kill_process(holder.worker, Signal::KILL).unwrap();
    assert_eq!(holder.code().await, Some(7));
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lock_command_dies_with_the_holders_process_group() {
    let cli = Cli::start().await;
    // The second line is printed only after the supervisor has left the group.
    let script = format!("trap 'echo relayed' USR1; {DAEMON}; while :; do sleep 0.1; done");
    let mut holder = Holder::start(&cli, "timeout=12s", &script, Stdio::null()).await;
    kill_process(holder.pid, Signal::USR1).unwrap();
    assert_eq!(read_line(&mut holder.child).await, "relayed");
    kill_process_group(holder.pid, Signal::KILL).unwrap();
    holder.is_succeeded_safely(&cli).await;
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lock_command_dies_while_the_holder_is_stopped() {
    let cli = Cli::start().await;
    let holder = Holder::start(&cli, "timeout=12s", DAEMON, Stdio::null()).await;
    kill_process(holder.pid, Signal::STOP).unwrap();
    holder.is_succeeded_safely(&cli).await;
    kill_process(holder.pid, Signal::CONT).unwrap();
    assert_eq!(holder.code().await, Some(123));
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_command_dies_with_the_supervisor_but_inherited_children_do_not() {
    let cli = Cli::start().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let setup = format!("sleep 600 & echo $! > {}", file.path().display());
    let holder = Holder::start(&cli, &setup, DAEMON, Stdio::null()).await;
    kill_process(holder.supervisor, Signal::KILL).unwrap();
    holder.is_succeeded_safely(&cli).await;
    assert_eq!(holder.code().await, Some(125));
    let inherited = std::fs::read_to_string(file).unwrap();
    let inherited = Pid::from_raw(inherited.trim().parse().unwrap()).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{inherited}/status")).unwrap();
    assert!(!status.contains("State:\tZ"), "{status}");
    kill_process(inherited, Signal::KILL).unwrap();
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lock_loss_kills_the_command_if_stderr_is_full_or_blocked() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let (_unread, blocked) = UnixStream::pair().unwrap();
    blocked.set_nonblocking(true).unwrap();
    while (&blocked).write(&[0; 4096]).is_ok() {}
    blocked.set_nonblocking(false).unwrap();
    for setup in ["", "exec 2>/dev/full"] {
        let stderr = OwnedFd::from(blocked.try_clone().unwrap());
        let holder = Holder::start(&cli, setup, DAEMON, stderr.into()).await;
        let (worker, names) = (holder.worker, children(&client, "/l", 1).await);
        client
            .delete(&format!("/l/{}", names[0]), None)
            .await
            .unwrap();
        assert_eq!(holder.code().await, Some(123), "{setup}");
        assert!(test_kill_process(worker).is_err(), "{setup}");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_forwards_a_reload_to_the_command_alone_and_respects_nohup() {
    let cli = Cli::start().await;
    let script =
        "sleep 600 & trap 'echo reload; kill $!; wait $!; exit $?' USR1; echo $PPID $!; wait";
    let mut holder = Holder::start(&cli, "trap '' HUP", script, Stdio::null()).await;
    kill_process_group(holder.pid, Signal::HUP).unwrap();
    kill_process(holder.pid, Signal::USR1).unwrap();
    assert_eq!(read_line(&mut holder.child).await, "reload");
    // The subprocess lived until the command's own SIGTERM.
    assert_eq!(holder.code().await, Some(128 + libc::SIGTERM));
    cli.stop().await;
}

/// Prints the name of each signal, until SIGUSR2.
const REPORTER: &str = r#"trap "" TERM ALRM; sleep 600 &
for s in TERM ALRM USR1; do trap "echo $s" $s; done; trap "kill -9 $!; exit 0" USR2
echo $PPID $$; while :; do wait; done"#;

#[tokio::test(flavor = "multi_thread")]
async fn lock_delivers_a_signal_to_the_holder_or_its_group_once() {
    /// Signals are forwarded in order, so a duplicate would precede this one.
    async fn assert_no_more(holder: &mut Holder) {
        kill_process(holder.pid, Signal::USR1).unwrap();
        assert_eq!(read_line(&mut holder.child).await, "USR1");
    }

    let cli = Cli::start().await;
    for script in [REPORTER, &format!("exec setsid sh -c '{REPORTER}'")] {
        let mut holder = Holder::start(&cli, "", script, Stdio::null()).await;
        assert_no_more(&mut holder).await;
        for (signal, name) in [(Signal::TERM, "TERM"), (Signal::ALARM, "ALRM")] {
            for send in [kill_process_group, kill_process, kill_process_group] {
                send(holder.pid, signal).unwrap();
                assert_eq!(read_line(&mut holder.child).await, name);
                // A shell runs simultaneous traps in the order of their numbers.
                assert_no_more(&mut holder).await;
                assert_no_more(&mut holder).await;
            }
        }
        kill_process(holder.pid, Signal::USR2).unwrap();
        assert_eq!(holder.code().await, Some(0));
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lock_time_limit_admits_a_free_lock_and_includes_connecting() {
    let cli = Cli::start().await;
    for hold in ["lock", "elect"] {
        let ran = run_limited(&cli, &[hold, "--wait", "0", "/app/free", "true"]).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }
    cli.ok(&["create", "/app/config"]).await;
    let error = cli.fails(125, &["lock", "/app", "true"]).await;
    assert!(error.contains("no other purpose"), "{error}");
    // It accepts connections and never responds. The session timeout exceeds the deadline.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = silent.local_addr().unwrap().to_string();
    let args = [
        "--server",
        &server,
        "--timeout",
        "10m",
        "lock",
        "--try",
        "/l",
        "true",
    ];
    assert_eq!(run(&args, "").await.code, Some(125));
    // The silent server gets only its share of the limit, not of the session timeout.
    let both = format!("{server},{}", cli.server.client_addr().unwrap());
    let builder = Client::builder()
        .shuffle(false)
        .session_timeout(DEADLINE * 10);
    let connected = builder
        .connect_timeout(Duration::from_secs(20))
        .connect(&both);
    connected.await.unwrap();
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_on_a_path_with_other_children_suggests_a_path_of_its_own() {
    let cli = Cli::start().await;
    cli.ok(&["create", "-p", "/billing/invoices"]).await;
    let error = cli.fails(125, &["lock", "/billing", "--", "true"]).await;
    for phrase in ["invoices", "no other purpose"] {
        assert!(error.contains(phrase), "{error}");
    }
    assert_eq!(cli.ok(&["ls", "/billing"]).await, "[invoices]\n");
    cli.stop().await;
}
