//! The arguments of `lock` and `elect`.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::time::Duration;

use clap::Args;
use quorate_client::__private::process_name;
use quorate_proto::duration;
use quorate_proto::recipes::Kind;
use quorate_recipes::Layout;

/// The time that the servers get to respond, even if the time limit is shorter. The limit is for
/// other holders: a limit of zero acquires a free lock.
pub(super) const RESPONSE_TIME: Duration = Duration::from_secs(3);

pub(crate) const HELP: &str = "\
The lock or leadership is held until the command and all processes that it started have exited. If
the servers stop confirming the session, or if quorate-cli is killed or stopped, they get SIGTERM
and then SIGKILL before another client can acquire it. Signals are forwarded to the command. Its
environment has
  QUORATE_FENCING_TOKEN  a number that increases with each holder. Pass it to the resource that the
                         command writes to, which should reject a token lower than the last one.
                         That suits only exclusive holders: those of --read and --permits overlap
  QUORATE_PATH           PATH
  QUORATE_HOLDERS        the znodes of this and the enclosing holders, for a nested lock

The exit code is the command's, 128 plus the signal number if a signal killed it, or
  123  the lock or leadership was lost, and the command was terminated
  124  another client held it, with --try or until --wait timed out
  125  no server was available, a server rejected the request, supervision failed, or the
       command would have waited for an enclosing lock
  126  the command cannot be executed
  127  the command was not found

Without a command, prints the fencing token and holds until Ctrl-C. Not available on Windows.";

/// The options that choose the recipe of `lock`. Without one, it uses the exclusive lock.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct RecipeArgs {
    /// Takes a read/write lock for reading, together with other readers
    #[arg(long)]
    read: bool,
    /// Takes a read/write lock for writing, alone
    #[arg(long)]
    write: bool,
    /// Takes one permit of a semaphore that has N. All of its clients must use the same number
    #[arg(long, value_name = "N")]
    permits: Option<NonZeroUsize>,
}

impl RecipeArgs {
    pub(crate) fn resource(&self) -> Resource {
        match self.permits {
            Some(permits) => Resource::Permit(permits.get()),
            None if self.read => Resource::Read,
            None if self.write => Resource::Write,
            None => Resource::Lock,
        }
    }
}

/// What a command holds while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource {
    Lock,
    Leadership,
    Read,
    Write,
    /// One of this many permits.
    Permit(usize),
}

impl Resource {
    /// Returns the recipe that grants it.
    pub(super) fn kind(self) -> Kind {
        match self {
            Resource::Lock => Kind::LOCK,
            Resource::Leadership => Kind::ELECTION,
            Resource::Read | Resource::Write => Kind::RW_LOCK,
            Resource::Permit(_) => Kind::SEMAPHORE,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// The path of the lock or election, such as /locks/report
    pub(super) path: String,
    /// Gives up after this time, in seconds or with a unit, as in 2m. It includes the time to
    /// connect unless --waitforconnection is given
    #[arg(long, value_name = "DURATION", value_parser = duration::seconds)]
    wait: Option<Duration>,
    /// Gives up immediately instead of waiting for another holder
    #[arg(long = "try", conflicts_with = "wait")]
    at_once: bool,
    /// The holder's name as other clients see it [default: HOST:PID]
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Interoperates with kazoo instead of Curator
    #[arg(long)]
    kazoo: bool,
    /// Releases as soon as the command exits, and leaves its background processes running, like
    /// flock -o
    #[arg(short = 'o', long)]
    pub(super) leave_running: bool,
    /// The command to run
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    pub(super) command: Vec<OsString>,
}

impl LockArgs {
    /// Returns whether there is no command.
    pub(crate) fn has_no_command(&self) -> bool {
        self.command.is_empty()
    }

    /// Returns how long to wait for another holder; `None` without a limit.
    pub(super) fn time_limit(&self) -> Option<Duration> {
        self.wait.or(self.at_once.then_some(Duration::ZERO))
    }

    pub(super) fn holder(&self) -> &str {
        self.name.as_deref().unwrap_or(process_name())
    }

    pub(super) fn layout(&self) -> Layout {
        if self.kazoo {
            Layout::Kazoo
        } else {
            Layout::Curator
        }
    }
}
