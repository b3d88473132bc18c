//! `quorate-cli` against an embedded server: one-shot commands, scripts and the benchmark.

#![allow(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the test that called it"
)]

mod connecting;
mod directories;
mod ensemble;
mod input;
mod large;
mod lock;
mod lock_recipes;
mod mixtures;
mod operating;
mod recipes;
mod scripts;
mod terminal;
mod tls;
mod transfer;
mod transfer_safety;
mod watch;

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_server::Server;
use quorate_server::config::{Config, FourLetterWords};
use quorate_testkit::environment;
use quorate_testkit::ports::free_port;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::timeout;

/// Longer than any run of the binary takes.
const DEADLINE: Duration = Duration::from_secs(60);

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate-cli");

/// Returns a command without the caller's variables.
fn command(program: &str) -> Command {
    environment::command(program).into()
}

/// A server, and the binary that is run against it.
struct Cli {
    server: Server,
}

/// The exit code and output of a run.
#[derive(Debug)]
struct Ran {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Cli {
    async fn start() -> Cli {
        Cli::start_with(|_| {}).await
    }

    /// Starts a server that a later call with the same arguments restarts.
    async fn start_at(data: &Path, port: u16) -> Cli {
        Cli::start_with(|config| {
            config.data_dir = data.to_owned();
            config.client_port = Some(port);
        })
        .await
    }

    async fn start_with(change: impl FnOnce(&mut Config)) -> Cli {
        let mut config = Config::temporary().unwrap();
        // Tests list the empty container of a released lock, however long they have taken.
        config.container_check_interval = Duration::from_hours(24);
        change(&mut config);
        let server = Server::start(config).await.unwrap();
        Cli { server }
    }

    async fn client(&self) -> Client {
        let address = self.server.client_addr().unwrap();
        Client::connect(&address.to_string()).await.unwrap()
    }

    /// Runs the binary with these arguments and this standard input.
    async fn run_with_input(&self, args: &[&str], input: &str) -> Ran {
        let address = self.server.client_addr().unwrap().to_string();
        run(&[&["-server", &address], args].concat(), input).await
    }

    async fn run(&self, args: &[&str]) -> Ran {
        self.run_with_input(args, "").await
    }

    /// Runs a command that must succeed, and returns its standard output.
    async fn ok(&self, args: &[&str]) -> String {
        let ran = self.run(args).await;
        assert_eq!(ran.code, Some(0), "{args:?}: {ran:?}");
        ran.out
    }

    /// Runs a command that must fail with `code`, and returns its standard error.
    async fn fails(&self, code: i32, args: &[&str]) -> String {
        let ran = self.run(args).await;
        assert_eq!(ran.code, Some(code), "{args:?}: {ran:?}");
        assert_eq!(ran.out, "", "{args:?}");
        ran.err
    }

    async fn json(&self, args: &[&str]) -> Value {
        let out = self.run(&[&["--output", "json"], args].concat()).await.out;
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{args:?}: {error}: {out}"))
    }

    async fn stop(self) {
        self.server.shutdown().await.unwrap();
    }
}

async fn run(args: &[&str], input: &str) -> Ran {
    run_with_variables(args, input, &[]).await
}

async fn run_with_variables(args: &[&str], input: &str, variables: &[(&str, &str)]) -> Ran {
    let mut child = command(PROGRAM)
        .args(args)
        .envs(variables.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).await.unwrap();
    drop(stdin);
    let output: Output = timeout(DEADLINE, child.wait_with_output())
        .await
        .unwrap_or_else(|_| panic!("{args:?} takes longer than {DEADLINE:?}"))
        .unwrap();
    Ran {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_credential_is_explained() {
    let mut config = Config::temporary().unwrap();
    config.enforce_auth_enabled = true;
    config.enforce_auth_schemes = vec!["digest".into()];
    config.four_letter_words = FourLetterWords::All;
    let server = Server::start(config).await.unwrap();
    let cli = Cli { server };
    let ran = cli.run(&["ls", "/"]).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.err.contains("`addauth digest USER:"), "{ran:?}");
    assert!(ran.err.contains("--sasl-user"), "{ran:?}");
    let ran = cli.run(&["doctor"]).await;
    let printed = "WARNING  cannot discover the other members of the ensemble";
    assert!(ran.out.contains(printed), "{ran:?}");
    assert_eq!(ran.code, Some(1), "{ran:?}");
    let script = "addauth digest me:secret\nls /\n";
    let ran = cli.run_with_input(&[], script).await;
    assert!(ran.out.contains("[zookeeper]\n"), "{ran:?}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn help_is_available_for_every_command() {
    let explained = run(&["doctor", "--help"], "").await;
    assert_eq!(explained.code, Some(0), "{explained:?}");
    assert_eq!(explained.out, run(&["help", "doctor"], "").await.out);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_shot_commands_print_like_zkcli() {
    let cli = Cli::start().await;
    let created = cli.run(&["create", "/a", "two words"]).await;
    assert_eq!(
        (created.out.as_str(), created.err.as_str()),
        ("", "Created /a\n")
    );
    assert_eq!(cli.ok(&["get", "/a"]).await, "two words\n");
    assert_eq!(cli.ok(&["get", "-b", "/a"]).await, "dHdvIHdvcmRz\n");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[a, zookeeper]\n");
    assert_eq!(cli.ok(&["create", "/a/null"]).await, "");
    assert_eq!(cli.ok(&["get", "/a/null"]).await, "null\n");
    assert_eq!(cli.ok(&["set", "/a", "v1", "-v", "0"]).await, "");
    assert_eq!(cli.ok(&["getAcl", "/a"]).await, "'world,'anyone\n: cdrwa\n");
    assert_eq!(cli.ok(&["getAllChildrenNumber", "/a"]).await, "1\n");
    assert_eq!(cli.ok(&["sync", "/a"]).await, "Sync is OK\n");
    assert!(
        cli.ok(&["whoami"])
            .await
            .starts_with("Auth scheme: User\nip: 127.0.0.1")
    );

    let stat = cli.ok(&["stat", "/a"]).await;
    let fields: Vec<&str> = stat
        .lines()
        .map(|l| l.split(" = ").next().unwrap())
        .collect();
    assert_eq!(
        fields.join(" "),
        "cZxid ctime mZxid mtime pZxid cversion dataVersion aclVersion ephemeralOwner dataLength \
         numChildren"
    );
    assert!(stat.contains("dataVersion = 1\n"), "{stat}");
    assert_eq!(cli.ok(&["get", "-s", "/a"]).await, format!("v1\n{stat}"));
    assert_eq!(cli.ok(&["delete", "/a/null"]).await, "");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_name_a_remedy_and_set_the_exit_code() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/a", "x"]).await;
    cli.ok(&["create", "/a/b", "x"]).await;
    for (args, says) in [
        (&["get", "/none"][..], "Node does not exist: /none"),
        (
            &["create", "/none/b"],
            "create its parent /none first, or add -p",
        ),
        (&["create", "/a"], "Node already exists: /a (`set /a DATA`"),
        (&["delete", "/a"], "Node not empty: /a (`deleteall /a`"),
        (
            &["set", "/a", "y", "-v", "7"],
            "version No is not valid : /a (`get -s /a`",
        ),
        (&["get", "a"], "must start with '/'"),
        (&["get"], "usage: get [-s]"),
        (&["get", "-q", "/a"], "unknown flag -q"),
        (&["set", "/a", "y", "-v", "x"], "invalid value \"x\" for -v"),
        (&["create", "/c", "x", "world:anyone"], "scheme:id:perms"),
        (
            &["create", "-c", "-e", "/c"],
            "-c and -e are mutually exclusive",
        ),
        (&["setquota", "-n", "0", "/a"], "a number of znodes above 0"),
        (&["listquota", "/a"], "quota for /a does not exist."),
    ] {
        let printed = cli.fails(1, args).await;
        assert!(printed.contains(says), "{args:?}: {printed}");
    }
    let printed = cli.fails(127, &["gte", "/a"]).await;
    assert!(printed.contains("unknown command \"gte\""), "{printed}");
    assert!(cli.fails(127, &["getacl"]).await.contains("\"getAcl\"?"));
    cli.ok(&["create", "/greeting", "x"]).await;
    cli.ok(&["create", "/greeting/to", "x"]).await;
    for (missing, meant) in [("/greting", "/greeting"), ("/greetings/to", "/greeting/to")] {
        let printed = cli.fails(1, &["get", missing]).await;
        assert!(
            printed.contains(&format!("did you mean {meant}?")),
            "{printed}"
        );
    }
    let printed = cli.fails(1, &["get", "greeting"]).await;
    assert!(printed.contains("did you mean /greeting?"), "{printed}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn connection_refused_is_explained() {
    let address = format!("127.0.0.1:{}", free_port());
    let ran = run(&["--server", &address, "--timeout", "6s", "ls", "/"], "").await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    // The cause is printed early, not only after the timeout.
    assert!(ran.err.contains("retrying"), "{ran:?}");
    assert!(ran.err.contains("; last error: "), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cd_sets_the_base_of_relative_paths_in_scripts() {
    let cli = Cli::start().await;
    let script = "create /app\ncd /app\ncreate a 1\ncreate a/b 2\nget a\ncd a\nls\ncd ..\npwd\ntree\nget ../app/a/b\n";
    let ran = cli.run_with_input(&[], script).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(ran.out, "1\n[b]\n/app\n/app\n└── a\n    └── b\n2\n");
    cli.stop().await;
}

/// Compiles `slow_clock.c` into the file `library`.
async fn compile_slow_clock(library: &Path) {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/slow_clock.c");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", source, "-o"]).arg(library);
    assert!(cc.status().await.unwrap().success());
}

/// Returns bash's completions for a line. Completion gives up after a second, which a busy machine
/// can exceed, so it runs with the library `slow_clock`.
async fn completions(line: &str, slow_clock: &Path) -> String {
    let path = environment::path_with(Path::new(PROGRAM).parent().unwrap());
    let script = "source <(quorate-cli completions bash); COMP_LINE=$1; COMP_POINT=${#1}; \
                  read -ra COMP_WORDS <<<\"$1\"; [[ $1 == *' ' ]] && COMP_WORDS+=(''); \
                  COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); COMPREPLY=(); \
                  _quorate-cli-with-paths quorate-cli \"${COMP_WORDS[-1]}\" \"${COMP_WORDS[-2]}\" 2>/dev/null; \
                  echo \"${COMPREPLY[*]}\"";
    let output = command("bash")
        .args(["-c", script, "bash", line])
        .env("PATH", path)
        // `LD_PRELOAD` cannot hold a path with a space.
        .env("LD_LIBRARY_PATH", slow_clock.parent().unwrap())
        .env("LD_PRELOAD", slow_clock.file_name().unwrap())
        .output();
    let output = timeout(DEADLINE, output).await.unwrap().unwrap();
    String::from_utf8(output.stdout)
        .unwrap()
        .trim_end()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn bash_completes_options_and_znode_paths() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let slow_clock = directory.path().join("slow_clock.so");
    compile_slow_clock(&slow_clock).await;
    let completions = async |line: &str| completions(line, &slow_clock).await;
    // The server's clock is not slowed down, so its tick must lengthen the short sessions.
    let cli = Cli::start_with(|config| config.tick_time = DEADLINE).await;
    cli.run_with_input(
        &[],
        "create /app\ncreate /app/a\ncreate /app/ab\ncreate /app/b\n",
    )
    .await;
    let server = cli.server.client_addr().unwrap();
    let get = format!("quorate-cli --server {server} get /ap");
    assert_eq!(completions(&get).await, "/app");
    assert_eq!(completions(&format!("{get}p/a")).await, "/app/a /app/ab");
    assert_eq!(
        completions(&format!("quorate-cli --server {server} lock /app/b")).await,
        "/app/b"
    );
    cli.ok(&["create", "/app/c;$(d)"]).await;
    assert_eq!(completions(&format!("{get}p/c")).await, r"/app/c\;\$\(d\)");
    assert_eq!(completions("quorate-cli bench --rea").await, "--reads");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn session_scoped_effects_get_a_note_in_one_shot_mode() {
    let cli = Cli::start().await;
    for args in [
        &["create", "-e", "/e"][..],
        &["get", "-w", "/"],
        &["addWatch", "/"],
    ] {
        let ran = cli.run(args).await;
        assert!(ran.err.contains("note: the "), "{args:?}: {ran:?}");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_come_from_the_environment_and_profiles() {
    let cli = Cli::start().await;
    let server = cli.server.client_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("profiles.toml");
    std::fs::write(&file, format!("[here]\nserver = \"{server}\"\n")).unwrap();
    let run = async |args: &[&str], environment: &[(&str, &str)]| {
        let output = command(PROGRAM)
            .args(args)
            .env("QUORATE_PROFILES", &file)
            .envs(environment.iter().copied())
            .output();
        let output = timeout(DEADLINE, output).await.unwrap().unwrap();
        String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap()
    };
    let root = "[zookeeper]\n";
    assert_eq!(run(&["--profile", "here", "ls", "/"], &[]).await, root);
    assert_eq!(
        run(&["ls", "/"], &[("QUORATE_PROFILE", "here")]).await,
        root
    );
    assert_eq!(
        run(&["ls", "/"], &[("QUORATE_SERVER", &server)]).await,
        root
    );
    let printed = run(&["--profile", "there", "ls", "/"], &[]).await;
    assert!(
        printed.contains("unknown profile \"there\"; available: here"),
        "{printed}"
    );
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn script_prints_events_and_exits_with_the_code_of_its_last_command() {
    let cli = Cli::start().await;
    let script = "create /a 'first data'\n\
                  get -w /a\n\
                  \n\
                  set /a second\n\
                  sync /a\n\
                  create -s /a/n-\n\
                  create -e /a/mine\n\
                  getEphemerals\n\
                  redo 1\n\
                  get /none\n\
                  quit\n\
                  get /never-run\n";
    let ran = cli.run_with_input(&[], script).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert_eq!(
        ran.err,
        "Created /a\nCreated /a/n-0000000000\nCreated /a/mine\nNode does not exist: /none\n"
    );
    // The event is asynchronous, so it may be printed before or after a result.
    let event =
        "\nWATCHER::\n\nWatchedEvent state:SyncConnected type:NodeDataChanged path:/a zxid: ";
    let at = ran.out.find(event).unwrap_or_else(|| panic!("{ran:?}"));
    let rest = &ran.out[at + event.len()..];
    let behind = rest.split_once('\n').unwrap().1;
    let answers = format!("{}{behind}", &ran.out[..at]);
    assert_eq!(answers, "first data\nSync is OK\n[/a/mine]\nsecond\n");
    // Only an interactive shell prints session state changes.
    let address = cli.server.client_addr().unwrap();
    let ran = cli
        .run_with_input(&[], &format!("connect {address}\nsync /a\n"))
        .await;
    assert_eq!(ran.out, "Sync is OK\n", "{ran:?}");
    // The script's session has ended, which deleted its ephemeral znode.
    assert_eq!(cli.ok(&["ls", "/a"]).await, "[n-0000000000]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_output_is_machine_readable() {
    let cli = Cli::start().await;
    assert_eq!(cli.json(&["create", "/a", "text"]).await["path"], "/a");
    let got = cli.json(&["get", "/a"]).await;
    assert_eq!(
        (&got["data"], &got["stat"]["version"]),
        (&"text".into(), &0.into())
    );
    cli.ok(&["set", "-b", "/a", "/w=="]).await;
    assert_eq!(cli.json(&["get", "/a"]).await["data_base64"], "/w==");
    assert_eq!(
        cli.json(&["ls", "/a"]).await["children"],
        Value::Array(vec![])
    );
    let failed = cli.json(&["get", "/none"]).await;
    assert_eq!(failed["error"]["kind"], "NO_NODE");
    assert_eq!(failed["error"]["code"], -101);
    assert_eq!(
        cli.json(&["nonsense"]).await["error"]["kind"],
        "UNKNOWN_COMMAND"
    );
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subtrees_are_listed_and_deleted() {
    let cli = Cli::start().await;
    let script = "create /t\ncreate /t/a\ncreate /t/a/b\ncreate /t/a-b\ncreate /t/c\n";
    cli.run_with_input(&[], script).await;
    assert_eq!(
        cli.ok(&["ls", "-R", "/t"]).await,
        "/t\n/t/a\n/t/a/b\n/t/a-b\n/t/c\n"
    );
    cli.ok(&["setAcl", "-R", "/t", "world:anyone:cdra"]).await;
    assert_eq!(
        cli.ok(&["getAcl", "/t/a/b"]).await,
        "'world,'anyone\n: cdra\n"
    );
    assert!(
        cli.fails(1, &["set", "/t/c", "x"])
            .await
            .starts_with("Insufficient permission")
    );
    assert_eq!(cli.json(&["deleteall", "/t"]).await["deleted"], 5);
    cli.fails(1, &["get", "/t"]).await;
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subtree_commands_continue_past_a_protected_znode() {
    let cli = Cli::start().await;
    let nobody = "digest:nobody:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=:cdrwa";
    let script = format!(
        "create /t\ncreate /t/a\ncreate /t/b\ncreate /t/b/x\ncreate /t/c\nsetAcl /t/b {nobody}\n"
    );
    cli.run_with_input(&[], &script).await;

    let ran = cli.run(&["ls", "-R", "/t"]).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert_eq!(ran.out, "/t\n/t/a\n/t/b\n/t/c\n");
    assert!(
        ran.err.contains("cannot list the children of /t/b"),
        "{ran:?}"
    );
    let listed = cli.json(&["ls", "-R", "/t"]).await;
    assert_eq!(listed["paths"].as_array().unwrap().len(), 4);
    assert_eq!(listed["error"]["failures"][0]["kind"], "NO_AUTH");

    let printed = cli
        .fails(1, &["setAcl", "-R", "/t", "world:anyone:cdr"])
        .await;
    assert!(printed.starts_with("Insufficient permission : /t/b "));
    assert!(
        printed.ends_with("set the ACL of 3 of 4 znodes\n"),
        "{printed}"
    );
    assert_eq!(cli.ok(&["getAcl", "/t/c"]).await, "'world,'anyone\n: cdr\n");

    // Its ancestors remain only because of it, so they are not reported.
    let printed = cli.fails(1, &["deleteall", "/t"]).await;
    assert_eq!(printed.lines().count(), 2, "{printed}");
    assert!(printed.starts_with("cannot list the children of /t/b"));
    assert!(printed.ends_with("deleted 2 of 4 znodes\n"), "{printed}");
    assert_eq!(cli.ok(&["ls", "/t"]).await, "[b]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_tree_changes_require_the_root_flag() {
    let cli = Cli::start().await;
    let script = "create /app\ncreate /app/a\ncreate /app/a/b\ncreate /other\n";
    cli.run_with_input(&[], script).await;
    for args in [
        &["deleteall", "/"][..],
        &["setAcl", "-R", "/", "world:anyone:r"],
    ] {
        let printed = cli.fails(1, args).await;
        assert!(printed.contains("add -root"), "{printed}");
    }
    assert_eq!(cli.ok(&["ls", "/"]).await, "[app, other, zookeeper]\n");

    let app = format!("{}/app", cli.server.client_addr().unwrap());
    let ran = run(&["--server", &app, "deleteall", "/"], "").await;
    assert!(ran.err.contains("chroot /app; add -root"), "{ran:?}");
    let ran = run(&["--server", &app, "deleteall", "-root", "/"], "").await;
    assert_eq!((ran.code, ran.err.as_str()), (Some(0), ""), "{ran:?}");
    assert_eq!(cli.ok(&["ls", "/app"]).await, "[]\n");
    assert_eq!(cli.ok(&["deleteall", "/", "-root"]).await, "");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[zookeeper]\n");

    let ran = run(&["--server", &app, "create", "/a"], "").await;
    assert!(ran.err.contains("the chroot /app is missing"), "{ran:?}");
    let ran = run(&["--server", &app, "stat", "/"], "").await;
    assert!(ran.err.contains("the chroot /app is missing"), "{ran:?}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_changes_in_one_transaction_that_repairs_a_missing_half() {
    let cli = Cli::start_with(|config| config.enforce_quota = true).await;
    let client = cli.client().await;
    let quotas = async || client.exists("/zookeeper/quota").await.unwrap().unwrap();
    for lost in ["stats", "limits"] {
        let path = format!("/a/{lost}");
        let half = format!("/zookeeper/quota{path}/zookeeper_{lost}");
        cli.ok(&["create", "-p", &path]).await;
        cli.ok(&["setquota", "-N", "2", &path]).await;
        let created = client.exists(&half).await.unwrap().unwrap().czxid;
        assert_eq!(created, quotas().await.pzxid);

        cli.ok(&["delete", &half]).await;
        cli.ok(&["create", &format!("{path}/uncounted")]).await;
        cli.ok(&["setquota", "-N", "2", &path]).await;
        cli.fails(1, &["create", &format!("{path}/third")]).await;

        cli.ok(&["delete", &half]).await;
        cli.ok(&["delquota", &path]).await;
        assert_eq!(quotas().await.num_children, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_are_set_listed_and_removed() {
    let cli = Cli::start().await;
    cli.run_with_input(&[], "create /q\ncreate /q/below x\n")
        .await;
    cli.ok(&["setquota", "-n", "5", "/q"]).await;
    assert_eq!(
        cli.ok(&["listquota", "/q"]).await,
        "Output quota for /q count=5,bytes=-1=;byteHardLimit=-1;countHardLimit=-1\n\
         Output stat for /q count=2,bytes=1\n"
    );
    let printed = cli.fails(1, &["setquota", "-n", "5", "/q/below"]).await;
    assert!(
        printed.contains("has a parent /q which has a quota"),
        "{printed}"
    );
    cli.ok(&["setquota", "-B", "9", "/q"]).await;
    cli.ok(&["delquota", "-n", "/q"]).await;
    let limits = cli.json(&["listquota", "/q"]).await;
    assert_eq!(limits["limits"]["count"], Value::Null);
    assert_eq!(limits["limits"]["hard_bytes"], 9);
    cli.ok(&["delquota", "/q"]).await;
    assert_eq!(
        cli.ok(&["delquota", "/q"]).await,
        "Quota does not exist for /q\n"
    );
    assert_eq!(cli.ok(&["ls", "/zookeeper/quota"]).await, "[]\n");
    cli.stop().await;
}

#[tokio::test]
async fn completions_and_man_pages_list_the_commands() {
    let completions = run(&["completions", "bash"], "").await.out;
    for word in ["--server", "bench", "getAcl"] {
        assert!(completions.contains(word), "{word}: {completions}");
    }
    let directory = tempfile::tempdir().unwrap();
    let ran = run(&["man", directory.path().to_str().unwrap()], "").await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let page = std::fs::read_to_string(directory.path().join("quorate-cli.1")).unwrap();
    assert!(page.contains("getAcl"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn bench_measures_and_cleans_up() {
    let cli = Cli::start().await;
    let mix = [
        "bench",
        "--reads",
        "50",
        "--nodes",
        "1500",
        "--value-size",
        "100",
    ];
    let brief = [
        "--connections",
        "3",
        "--depth",
        "4",
        "--duration",
        "1",
        "--warmup",
        "0",
    ];
    let pid = std::process::id().to_string();
    let measured = cli
        .json(&[&mix[..], &brief, &["--server-pid", &pid]].concat())
        .await;
    assert_eq!(measured["errors"], serde_json::json!({}));
    assert_eq!(measured["lost_connections"], serde_json::json!([]));
    for kind in ["reads", "writes"] {
        assert!(measured[kind]["count"].as_u64().unwrap() > 0, "{measured}");
        assert!(measured[kind]["p50_us"].as_f64() <= measured[kind]["max_us"].as_f64());
    }
    assert!(
        measured["server_processes"][0]["resident_after"]
            .as_u64()
            .unwrap()
            > 0
    );

    let told = cli
        .json(&["bench", "--watchers", "20", "--duration", "1"])
        .await;
    assert_eq!(told["watchers"], 20);
    assert!(told["rounds"].as_u64().unwrap() > 0);

    assert_eq!(cli.ok(&["ls", "/"]).await, "[zookeeper]\n");
    let kept = cli
        .json(&["bench", "--create", "1234", "--value-size", "10", "--keep"])
        .await;
    let root = kept["kept"].as_str().unwrap();
    // Two folders beside the znodes.
    assert_eq!(cli.ok(&["getAllChildrenNumber", root]).await, "1236\n");
    cli.stop().await;
}

/// Waits until a benchmark overwrites its first znode, which only the measurement phase does.
async fn bench_writes(cli: &Cli) {
    let observer = cli.client().await;
    let version = async || {
        let mut roots = observer.get_children("/").await.unwrap();
        roots.retain(|name| name != "zookeeper");
        let stat = observer.exists(&format!("/{}/000000/000", roots.first()?));
        Some(stat.await.unwrap()?.version)
    };
    let before = version().await.unwrap_or(0);
    quorate_testkit::until("a write", async || version().await > Some(before)).await;
    observer.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_survives_a_server_restart() {
    let (data, port) = (tempfile::TempDir::new().unwrap(), free_port());
    let cli = Cli::start_at(data.path(), port).await;
    let line = "--output json bench --connections 3 --depth 4 --reads 50 --nodes 10 \
                --value-size 9 --duration 600 --warmup 0";
    let bench = lock::spawn(&cli, &line.split(' ').collect::<Vec<_>>());
    bench_writes(&cli).await;
    cli.stop().await;
    let stopped = Instant::now();
    let cli = Cli::start_at(data.path(), port).await;
    let away = stopped.elapsed();
    bench_writes(&cli).await;
    lock::interrupt(&bench);
    let ran = lock::end(bench).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let measured: Value = serde_json::from_str(&ran.out).unwrap();
    // Every session survived, so the cleanup removed all znodes of the run.
    assert_eq!(measured["errors"], serde_json::json!({}), "{measured}");
    assert_eq!(
        measured["lost_connections"].as_array().unwrap().len(),
        3,
        "{measured}"
    );
    assert!(
        measured["writes"]["count"].as_u64().unwrap() > 0,
        "{measured}"
    );
    let gap = measured["longest_write_gap_ms"].as_f64().unwrap();
    assert!(gap > away.as_secs_f64() * 1e3, "{away:?}: {measured}");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[zookeeper]\n");
    cli.stop().await;
}

#[tokio::test]
async fn sasl_password_comes_from_a_file_or_the_environment_and_is_not_printed() {
    let cli = Cli::start().await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    std::fs::write(&file, "secret\n").unwrap();
    let file = file.to_str().unwrap();
    let user = ["--sasl-user", "alice"];
    // The server has no users, so it rejects every login.
    let printed = cli
        .fails(
            1,
            &[&user[..], &["--sasl-password-file", file, "ls", "/"]].concat(),
        )
        .await;
    assert!(
        printed.contains("as \"alice\"") && !printed.contains("secret"),
        "{printed}"
    );
    let printed = cli.fails(1, &[&user[..], &["ls", "/"]].concat()).await;
    assert!(printed.contains("QUORATE_SASL_PASSWORD"), "{printed}");
    let absent = [
        &user[..],
        &["--sasl-password-file", "/no/such/file", "ls", "/"],
    ]
    .concat();
    let printed = cli.fails(1, &absent).await;
    assert!(printed.contains("/no/such/file"), "{printed}");
    let printed = cli.fails(1, &[&user[..], &["bench"]].concat()).await;
    assert!(printed.contains("does not support SASL"), "{printed}");
    cli.stop().await;
}
