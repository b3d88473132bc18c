//! Decides whether a script or a paste continues after a command.

use clap::Args;
use quorate_client::Error;

use crate::commands::dispatch::ZKCLI_COMMANDS;
use crate::output::result::Failure;
use crate::shell::unwritten::Unwritten;

/// The options that choose a [`StopAt`].
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Continues a script after every failure, like zkCli.sh. Its last command sets the exit code.
    #[arg(long, conflicts_with = "stop_on_error")]
    keep_going: bool,
    /// Stops a script at every failure, even if a znode is only missing or already present.
    #[arg(long)]
    stop_on_error: bool,
}

impl StopArgs {
    pub(crate) fn at(&self) -> StopAt {
        match (self.keep_going, self.stop_on_error) {
            (true, _) => StopAt::Nothing,
            (_, true) => StopAt::AnyFailure,
            _ => StopAt::UnusualFailure,
        }
    }
}

/// The failures that stop a script or a paste.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopAt {
    /// `--keep-going`.
    Nothing,
    /// The default: all but the [routine](Outcome::RoutineFailure) ones.
    UnusualFailure,
    /// `--stop-on-error`.
    AnyFailure,
}

/// The end of a message about a stop.
pub(super) const REMEDY: &str = "--keep-going continues after failures";

impl StopAt {
    /// Returns the record of failed writes with which a script or a paste starts.
    pub(super) fn unwritten(self) -> Unwritten {
        match self {
            StopAt::Nothing => Unwritten::default(),
            _ => Unwritten::enforced(),
        }
    }

    pub(super) fn stops(self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Success => false,
            Outcome::RoutineFailure => self == StopAt::AnyFailure,
            Outcome::Failure => self != StopAt::Nothing,
        }
    }
}

/// How a line has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Success,
    /// A command of `zkCli.sh` has found a znode missing or already present. Scripts for that shell
    /// have no conditions, so they create and delete without looking first.
    RoutineFailure,
    Failure,
}

impl Outcome {
    /// Classifies a failure of the command `name`.
    pub(super) fn of(name: &str, failure: &Failure) -> Self {
        let is_routine = match failure {
            Failure::Misspelt { failure, .. } => return Outcome::of(name, failure),
            // The two names differ for `redo`, and for the steps of a transfer.
            Failure::Operation {
                command,
                source: Error::NoNode { .. } | Error::NodeExists { .. },
            } => [name, command].iter().all(|it| ZKCLI_COMMANDS.contains(it)),
            Failure::NoQuota(_) => name == "listquota",
            _ => false,
        };
        if is_routine {
            Outcome::RoutineFailure
        } else {
            Outcome::Failure
        }
    }
}
