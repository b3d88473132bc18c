//! `quorate-cli`: a shell, single commands and a load generator for ZooKeeper servers.

mod bench;
mod commands;
mod connect;
mod lock;
mod output;
mod platform;
mod reap;
mod repl;
mod shell;
mod syntax;
mod transfer;

use std::env;
use std::error::Error;
use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate_client::Client;
use tokio::runtime::{self, Runtime};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::commands::dispatch;
use crate::connect::profile::Profile;
use crate::connect::secure::SecureArgs;
use crate::connect::wait::Settings;
use crate::lock::{Contest, LockArgs};
use crate::output::console::{BackgroundLog, Console, OutputFormat, note};
use crate::platform::SupervisorArgs;
use crate::reap::ReapArgs;
use crate::repl::{interactive, script};
use crate::shell::Shell;
use crate::syntax::{duration, tokenize};

/// A command-line client for Quorate and other ZooKeeper servers.
///
/// Runs the given command. Without one, starts an interactive shell with editing, history and
/// completion, or reads one command per line from standard input if that is not a terminal.
#[derive(Debug, Parser)]
#[command(name = "quorate-cli", version, disable_help_subcommand = true)]
struct Options {
    /// Servers to connect to, with an optional chroot. Alias: -server [default: $QUORATE_SERVER, or
    /// localhost:2181]
    #[arg(long, global = true, value_name = "HOST:PORT[,…][/CHROOT]")]
    server: Option<String>,
    /// Connection profile from ~/.config/quorate/profiles.toml [default: $QUORATE_PROFILE, unless
    /// --server is given]
    #[arg(long, global = true, value_name = "NAME")]
    profile: Option<String>,
    /// Session timeout to request, in milliseconds or with a unit, as in 10s. Alias: -timeout
    /// [default: 30000]
    #[arg(long, value_name = "MS", value_parser = duration::millis)]
    timeout: Option<u32>,
    /// Allows a read-only server that is partitioned from its ensemble.
    #[arg(short, long)]
    read_only: bool,
    /// Waits up to --timeout for servers that are not running yet, as scripts always do. Alias:
    /// -waitforconnection
    #[arg(long, action = ArgAction::SetTrue)]
    waitforconnection: bool,
    /// Stops a script at the first command that fails, and exits with its code.
    #[arg(long)]
    stop_on_error: bool,
    /// Output format.
    #[arg(long, global = true, value_enum, value_name = "FORMAT", default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    #[command(flatten)]
    secure: SecureArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

/// The default of `--timeout`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

impl Options {
    /// Fills in missing options from the environment, the profile and the client configuration
    /// file.
    fn complete(&mut self) -> Result<(), String> {
        let set = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let elsewhere = || set("QUORATE_PROFILE").filter(|_| self.server.is_none());
        let profile = self.profile.clone().or_else(elsewhere);
        let profile = profile.as_deref().map(Profile::named).transpose()?;
        let profile = profile.unwrap_or_default();
        let server = self.server.take().or_else(|| profile.server.clone());
        self.server = server.or_else(|| set("QUORATE_SERVER"));
        self.timeout = self.timeout.or(profile.timeout);
        self.secure.complete(profile)
    }

    fn servers(&self) -> &str {
        self.server.as_deref().unwrap_or("localhost:2181")
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    Bench(bench::BenchArgs),
    /// Runs a command while holding a lock.
    #[command(after_help = lock::HELP)]
    Lock(LockArgs),
    /// Runs a command while holding leadership in an election.
    #[command(after_help = lock::HELP)]
    Elect(LockArgs),
    /// Waits until the owner of a session file has ended, and closes its session.
    #[command(after_help = reap::HELP)]
    Reap(ReapArgs),
    /// Prints a completion script for a shell such as bash.
    Completions {
        #[arg(value_name = "SHELL")]
        shell: clap_complete::Shell,
    },
    /// Prints the znode paths that complete a command line, for the bash completion script.
    #[command(hide = true)]
    Paths {
        line: String,
    },
    /// Writes the manual pages into a directory such as /usr/share/man/man1, for packages.
    #[command(hide = true)]
    Man {
        dir: PathBuf,
    },
    /// Supervises the command of `lock` or `elect`.
    #[command(hide = true)]
    Supervise(SupervisorArgs),
    /// A command of the shell.
    #[command(external_subcommand)]
    Shell(Vec<String>),
}

const EXAMPLES: &str = "\
Examples:
  quorate-cli                                   interactive shell on localhost:2181
  quorate-cli --server zk1:2181,zk2:2181/app    on an ensemble, with the chroot /app
  quorate-cli create /greeting hello
  quorate-cli create -p -f app.json /app/config data from a file, with missing parents
  quorate-cli get /greeting
  quorate-cli --output json get -s /greeting    machine-readable output
  quorate-cli < commands.txt                    run a script
  quorate-cli --server zk1:2281 --tls-ca ca.pem ls /
  quorate-cli export /app app.jsonl             back up; `import app.jsonl` restores
  quorate-cli copy zk1:2181/app zk2:2181/app    copy between ensembles
  quorate-cli watch -d /app                     stream changes until Ctrl-C
  quorate-cli top                               live server activity
  quorate-cli doctor                            health check
  quorate-cli lock /locks/report -- ./report.sh run under a lock; see lock --help
  quorate-cli reap --follow /run/app/session    pass on the locks of a process that dies
  quorate-cli bench --reads 90                  load test; see bench --help

Exit codes: 0 success, 1 the command failed or is invalid, 127 unknown command.
A script exits with the code of its last command; see --stop-on-error. `lock` and `elect` have
additional codes.
";

/// Parses the arguments of the process, runs the command and returns its exit code.
#[doc(hidden)]
pub fn main() -> ExitCode {
    let mut options = match parse(env::args_os()) {
        Ok(options) => options,
        Err(error) => error.exit(),
    };
    // These commands do not connect, so they need no settings.
    if !matches!(
        options.command,
        Some(Command::Supervise(_) | Command::Completions { .. } | Command::Man { .. })
    ) && let Err(error) = options.complete()
    {
        note(format_args!("quorate-cli: {error}"));
        return ExitCode::FAILURE;
    }
    log(options.command.as_ref());
    let result = match &options.command {
        Some(Command::Bench(args)) => bench(args, &options),
        Some(Command::Completions { shell }) => print_completions(*shell),
        Some(Command::Paths { line }) => print_paths(line),
        Some(Command::Man { dir }) => clap_mangen::generate_to(program(), dir)
            .map(|()| ExitCode::SUCCESS)
            .map_err(|error| format!("{}: {error}", dir.display()).into()),
        Some(Command::Lock(args)) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(lock::run(shell, "lock", args, Contest::lock))?)
        }),
        Some(Command::Elect(args)) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(lock::run(shell, "elect", args, Contest::election))?)
        }),
        Some(Command::Reap(args)) => with_shell(&options, |shell, runtime| {
            let limit = shell.settings.connect_timeout;
            runtime.block_on(reap::run(args, shell.builder(), limit, &shell.console))
        }),
        Some(Command::Supervise(args)) => platform::supervise(args)
            .map(|()| ExitCode::SUCCESS)
            .map_err(Into::into),
        Some(Command::Shell(words)) => with_shell(&options, |shell, runtime| {
            Ok(runtime.block_on(script::run_one_shot(shell, words.clone()))?)
        }),
        None if io::stdin().is_terminal() => with_shell(&options, |shell, runtime| {
            Ok(interactive::run(shell, runtime, options.stop_on_error)?)
        }),
        None => with_shell(&options, |shell, runtime| {
            Ok(script::run_stdin(shell, runtime, options.stop_on_error)?)
        }),
    };
    match result {
        Ok(code) => code,
        // The reader of the output has closed it.
        Err(error) if is_broken_pipe(&*error) => ExitCode::SUCCESS,
        Err(error) => {
            note(format_args!("quorate-cli: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Logs to standard error, filtered by `RUST_LOG`, such as `quorate_client=debug`. The default is
/// to log the client's warnings.
fn log(command: Option<&Command>) {
    let is_interactive = command.is_none() && io::stdin().is_terminal();
    let writer = match command {
        // A blocked log must not stall the session that holds a lock.
        Some(Command::Lock(_) | Command::Elect(_)) => BoxMakeWriter::new(|| BackgroundLog),
        _ => BoxMakeWriter::new(io::stderr),
    };
    let filter = match EnvFilter::try_from_default_env() {
        Ok(filter) => filter,
        // The prompt shows the state of the connection, and log lines would disturb it.
        Err(_) if is_interactive => return,
        // The shell reports connection failures itself.
        Err(_) => EnvFilter::new(
            "quorate_client=warn,quorate_client::session::driver=error,\
             quorate_client::session::connector=error",
        ),
    };
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .log_internal_errors(false)
        .with_writer(writer)
        .with_ansi(io::stderr().is_terminal() && platform::enable_escape_sequences())
        .init();
}

/// Returns the command-line definition, with help text that lists the shell commands.
fn program() -> clap::Command {
    Options::command().after_help(format!(
        "{EXAMPLES}\nShell commands:\n\n{}",
        dispatch::overview()
    ))
}

/// Parses the command line, accepting zkCli's options before the command, and long options anywhere.
fn parse(args: impl Iterator<Item = OsString>) -> Result<Options, clap::Error> {
    let mut args: Vec<OsString> = with_long_options(args).collect();
    // Errors are left to the second pass, since an option may require one after the command.
    let first = Options::command()
        .ignore_errors(true)
        .try_get_matches_from(&args);
    if let Ok(first) = first
        && let Some((name, rest)) = first.subcommand()
        && dispatch::find(name).is_some()
    {
        let length = 1 + rest.get_raw("").map_or(0, Iterator::count);
        let command = args.split_off(args.len() - length);
        args.extend(with_options_first(command));
    }
    Options::from_arg_matches(&program().try_get_matches_from(args)?)
}

/// Moves the program's long options in front of a shell command.
fn with_options_first(command: Vec<OsString>) -> Vec<OsString> {
    let mut options = Vec::new();
    let mut rest = Vec::new();
    let mut words = command.into_iter();
    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        let name = text
            .strip_prefix("--")
            .and_then(|text| text.split('=').next());
        if text == "--" {
            rest.push(word);
            rest.extend(words.by_ref());
        } else if let Some(has_value) = name.and_then(takes_value) {
            let value =
                (has_value && !text.contains('=')).then(|| words.next().unwrap_or_default());
            options.push(word);
            options.extend(value);
        } else {
            rest.push(word);
        }
    }
    options.extend(rest);
    options
}

fn print_completions(shell: clap_complete::Shell) -> Result<ExitCode, Box<dyn Error>> {
    let commands =
        dispatch::all().map(|command| clap::Command::new(command.name).about(command.about));
    let mut program = program().subcommands(commands);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "quorate-cli", &mut script);
    let script = String::from_utf8(script)?;
    io::stdout().write_all(completing(&script).as_bytes())?;
    if shell == clap_complete::Shell::Bash {
        io::stdout().write_all(PATHS_FOR_BASH.as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Completes znode paths from the server, and delegates everything else to clap's completion.
const PATHS_FOR_BASH: &str = r#"
_quorate-cli-with-paths() {
    if [[ ${COMP_WORDS[COMP_CWORD]} == /* ]]; then
        mapfile -t COMPREPLY < <(quorate-cli paths "${COMP_LINE:0:COMP_POINT}" 2>/dev/null)
        if ((${#COMPREPLY[@]})); then
            # Bash inserts completions as they are, and names may contain ; or $(.
            mapfile -t COMPREPLY < <(printf '%q\n' "${COMPREPLY[@]}")
            compopt -o nospace
            return
        fi
    fi
    _quorate__cli "$@"
}
complete -F _quorate-cli-with-paths -o nosort -o bashdefault -o default quorate-cli
"#;

/// Prints the znode paths that complete the last word of `line`, if that is a shell command.
fn print_paths(line: &str) -> Result<ExitCode, Box<dyn Error>> {
    /// Short, because completion blocks the user's typing.
    const TIMEOUT: Duration = Duration::from_secs(1);
    let prefix = tokenize::unfinished(line);
    let words = tokenize::split(&line[..prefix.start])?;
    let words = words.iter().map(String::as_str).chain(["/"]);
    let mut options = parse(words.map(OsString::from))?;
    let is_znode = match &options.command {
        Some(Command::Shell(_)) => true,
        Some(Command::Lock(args) | Command::Elect(args)) => args.has_no_command(),
        // For example, the value of an option.
        _ => false,
    };
    if !is_znode {
        return Ok(ExitCode::FAILURE);
    }
    options.complete()?;
    // The session timeout also limits the wait for a KDC.
    options.timeout = Some((2 * TIMEOUT).as_millis().try_into()?);
    with_shell(&options, |shell, runtime| {
        let found = runtime.block_on(tokio::time::timeout(TIMEOUT, shell.paths(prefix.text)));
        for path in found.unwrap_or_default() {
            writeln!(io::stdout(), "{path}")?;
        }
        Ok(())
    })
}

/// Works around a bug in clap_complete's bash script, which spells a binary name with a hyphen in
/// two different ways (clap-rs/clap#6421).
fn completing(script: &str) -> String {
    script.replace("quorate__subcmd__cli", "quorate__cli")
}

/// Accepts zkCli's options, which have a single dash.
fn with_long_options(args: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    const SINGLE_DASH: [&str; 4] = [
        "-server",
        "-timeout",
        "-waitforconnection",
        "-client-configuration",
    ];
    let mut in_front = true;
    let mut is_value = true;
    args.map(move |arg| {
        let text = arg.to_str().unwrap_or_default();
        let spelt_out = in_front && SINGLE_DASH.contains(&text);
        in_front &= is_value || text.starts_with('-');
        is_value = in_front
            && text.starts_with('-')
            && takes_value(text.trim_start_matches('-')) == Some(true);
        if spelt_out {
            let mut long = OsString::from("-");
            long.push(arg);
            return long;
        }
        arg
    })
}

/// Returns whether the long option with this name takes a value; `None` if there is no such option.
fn takes_value(name: &str) -> Option<bool> {
    let program = Options::command();
    let mut options = program.get_arguments();
    let option = options.find(|option| option.get_long() == Some(name))?;
    Some(option.get_action().takes_values())
}

fn bench(args: &bench::BenchArgs, options: &Options) -> Result<ExitCode, Box<dyn Error>> {
    platform::check_available("bench")?;
    let mut out = io::stdout().lock();
    let tls = options.secure.tls_only()?;
    bench::run(
        args,
        options.servers(),
        tls.as_ref(),
        options.output,
        &mut out,
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a function with a shell, and closes the session afterwards.
fn with_shell(
    options: &Options,
    body: impl FnOnce(&mut Shell, &Runtime) -> Result<(), Box<dyn Error>>,
) -> Result<ExitCode, Box<dyn Error>> {
    // The second thread keeps the session alive while the main thread waits for a line.
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let session_timeout = options.timeout.map_or(SESSION_TIMEOUT, |timeout| {
        Duration::from_millis(timeout.into())
    });
    let client = Client::builder()
        .renew_session(false)
        .fail_fast(true)
        // Operators must be able to list and delete a directory of any size.
        .max_reply(usize::MAX)
        .max_frame(options.secure.max_frame())
        .session_timeout(session_timeout)
        .read_only(options.read_only);
    let mut secure = options.secure.clone();
    runtime.block_on(secure.drop_unusable_login(options.servers(), session_timeout / 2));
    let (client, login_hint) = secure.apply(client)?;
    let settings = Settings {
        servers: options.servers().to_owned(),
        session_timeout,
        connect_timeout: session_timeout,
        tls: secure.tls(),
        uses_kerberos: secure.uses_kerberos(),
        // An interactive user can start the missing server, so fail early.
        waits: options.waitforconnection || !io::stderr().is_terminal(),
        connects_first: options.waitforconnection,
        login_hint,
        max_frame: secure.max_frame(),
        client,
    };
    let _context = runtime.enter();
    let mut shell = Shell::new(settings, Console::new(options.output));
    let result = body(&mut shell, &runtime);
    runtime.block_on(shell.close());
    result?;
    Ok(ExitCode::from(shell.exit_code))
}

fn is_broken_pipe(error: &(dyn Error + 'static)) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Options {
        let words = std::iter::once("quorate-cli").chain(line.split_whitespace());
        parse(words.map(OsString::from)).unwrap()
    }

    #[test]
    fn options_accept_zkcli_spelling() {
        for line in [
            "-server a:1/x -timeout 9 -r ls -R /",
            "--server a:1/x --timeout 9 --read-only ls -R /",
            "-waitforconnection --timeout=9 -r --server=a:1/x ls -R /",
        ] {
            let options = parsed(line);
            assert_eq!(options.servers(), "a:1/x", "{line}");
            assert_eq!(options.timeout, Some(9));
            assert!(options.read_only);
            let Some(Command::Shell(words)) = options.command else {
                panic!("{line}")
            };
            assert_eq!(words, ["ls", "-R", "/"]);
        }
    }

    #[test]
    fn options_accept_a_java_client_configuration() {
        let options = parsed("-client-configuration client.properties ls /");
        assert!(matches!(options.command, Some(Command::Shell(_))));
        assert!(options.secure.tls().is_none(), "not read yet");
    }

    #[test]
    fn long_options_may_follow_the_command() {
        let options = parsed(
            "--tls-any-host set --server a:1 /a --timeout=2s --tls-ca ca --read-only -- --output",
        );
        assert_eq!((options.servers(), options.timeout), ("a:1", Some(2000)));
        assert!(options.read_only && options.secure.tls().is_some());
        let Some(Command::Shell(words)) = options.command else {
            panic!("{options:?}")
        };
        assert_eq!(words, ["set", "/a", "--", "--output"]);
    }

    #[test]
    fn short_options_after_the_command_belong_to_the_command() {
        let options = parsed("--tls-ca ca.pem -timeout 5 ls -server");
        assert_eq!(options.timeout, Some(5));
        assert!(options.secure.tls().is_some());
        let options = parsed("--output json create /server -server");
        assert_eq!(options.output, OutputFormat::Json);
        let Some(Command::Shell(words)) = options.command else {
            panic!("{options:?}")
        };
        assert_eq!(words, ["create", "/server", "-server"]);
        assert!(parsed("-server h:1").command.is_none());
        assert!(matches!(
            parsed("bench --server h:1 --depth 1").command,
            Some(Command::Bench(_))
        ));
    }
}
