//! The options and subcommands of the program, and their help text.

use std::env;
use std::path::PathBuf;

use clap::{ArgAction, CommandFactory, Parser, Subcommand};

use crate::bench;
use crate::commands::dispatch;
use crate::connect::profile::Profile;
use crate::connect::secure::SecureArgs;
use crate::lock::{self, LockArgs, RecipeArgs};
use crate::output::console::OutputFormat;
use crate::platform::SupervisorArgs;
use crate::reap::{self, ReapArgs};
use crate::repl::stop::StopArgs;
use crate::syntax::duration;

/// A command-line client for Quorate and other ZooKeeper servers.
///
/// Runs the given command. Without one, starts an interactive shell with editing, history and
/// completion, or reads one command per line from standard input if that is not a terminal.
#[derive(Debug, Parser)]
#[command(name = "quorate-cli", version, disable_help_subcommand = true)]
pub(crate) struct Options {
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
    #[arg(long, value_name = "DURATION", value_parser = duration::millis)]
    pub(crate) timeout: Option<u32>,
    /// Allows a read-only server that is partitioned from its ensemble.
    #[arg(short, long)]
    pub(crate) read_only: bool,
    /// Waits up to --timeout for servers that are not running yet, as scripts always do. Alias:
    /// -waitforconnection
    #[arg(long, action = ArgAction::SetTrue)]
    pub(crate) waitforconnection: bool,
    #[command(flatten)]
    pub(crate) stop: StopArgs,
    /// Output format.
    #[arg(long, global = true, value_enum, value_name = "FORMAT", default_value_t = OutputFormat::Text)]
    pub(crate) output: OutputFormat,
    #[command(flatten)]
    pub(crate) secure: SecureArgs,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

impl Options {
    /// Fills in missing options from the environment, the profile and the client configuration
    /// file.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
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

    pub(crate) fn servers(&self) -> &str {
        self.server.as_deref().unwrap_or("localhost:2181")
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Bench(bench::BenchArgs),
    /// Runs a command while holding a lock, or a permit of a semaphore.
    #[command(after_help = lock::HELP)]
    Lock {
        #[command(flatten)]
        recipe: RecipeArgs,
        #[command(flatten)]
        args: LockArgs,
    },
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
A script stops at its first failure, unless a command of zkCli.sh only finds a znode missing or
already present. After a failed write, it also stops before it deletes another znode. It exits with
the code of the last command that it has run. `lock` and `elect` have additional codes.
";

/// Returns the command-line definition, with help text that lists the shell commands.
pub(crate) fn program() -> clap::Command {
    Options::command().after_help(format!(
        "{EXAMPLES}\nShell commands:\n\n{}",
        dispatch::overview()
    ))
}
