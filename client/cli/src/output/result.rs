//! The result of a command: its output or its failure.

use std::fmt;
use std::io;

use quorate_client::{Error, ErrorCode, path};
use quorate_proto::path::PathError;
use serde_json::{Value, json};
use thiserror::Error as ThisError;

use crate::syntax::args::ArgsError;
use crate::syntax::quote::suggest;
use crate::syntax::tokenize::Unclosed;

/// The result of a command.
#[derive(Debug, Default)]
pub(crate) struct CommandOutput {
    /// Text for standard output. Znode data is printed unchanged.
    pub(crate) out: Vec<u8>,
    /// Text for standard error, where zkCli reports created znodes.
    pub(crate) note: String,
    /// The result as JSON.
    pub(crate) json: Value,
}

impl CommandOutput {
    /// Creates a result with text and JSON.
    pub(crate) fn new(out: impl Into<Vec<u8>>, json: Value) -> Self {
        CommandOutput {
            out: out.into(),
            note: String::new(),
            json,
        }
    }

    /// Creates a result without text.
    pub(crate) fn quiet(json: Value) -> Self {
        CommandOutput::new("", json)
    }

    /// Adds a line for standard error.
    pub(crate) fn with_note(mut self, note: &str) -> Self {
        self.note = format!("{note}\n");
        self
    }

    /// Returns the result of a command that continues after errors. It succeeds only if `failures`
    /// is empty; otherwise `summary` describes how much was done.
    pub(crate) fn with_failures(
        self,
        failures: Vec<Failure>,
        summary: impl FnOnce() -> String,
    ) -> Result<Self, Failure> {
        if failures.is_empty() {
            return Ok(self);
        }
        Err(self.partial(failures, summary()))
    }

    /// Turns the result into a failure whose output is still printed.
    pub(crate) fn failing(self, summary: String) -> Failure {
        self.partial(Vec::new(), summary)
    }

    fn partial(self, failures: Vec<Failure>, summary: String) -> Failure {
        Failure::Partial(Box::new(Partial {
            output: self,
            failures,
            summary,
        }))
    }
}

/// The result of a command that was only partly successful.
#[derive(Debug)]
pub(crate) struct Partial {
    /// The successful part.
    pub(crate) output: CommandOutput,
    failures: Vec<Failure>,
    summary: String,
}

impl fmt::Display for Partial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for failure in &self.failures {
            writeln!(f, "{failure}")?;
        }
        f.write_str(&self.summary)
    }
}

/// Why a command failed.
#[derive(Debug, ThisError)]
pub(crate) enum Failure {
    #[error("unknown command {name:?}{} (`help` lists all commands)", suggestion(*.similar))]
    UnknownCommand {
        name: String,
        similar: Option<&'static str>,
    },
    #[error("{0}")]
    Line(#[from] Unclosed),
    #[error("{command}: {source}\nusage: {command} {usage}")]
    Usage {
        command: &'static str,
        usage: &'static str,
        source: ArgsError,
    },
    #[error("{}", explain(command, source))]
    Operation {
        command: &'static str,
        source: Error,
    },
    #[error("not connected; use `connect [HOST:PORT]`")]
    NotConnected,
    #[error("{0}")]
    Refused(String),
    #[error("quota for {0} does not exist.")]
    NoQuota(String),
    /// No server is available, or the servers keep closing the connection.
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Partial(Box<Partial>),
    /// A path is probably misspelt.
    #[error("{failure}{}", suggest(nearest, |it| format!(" (did you mean {it}?)")))]
    Misspelt {
        failure: Box<Failure>,
        nearest: String,
    },
    /// Standard output cannot be written.
    #[error("{0}")]
    Output(#[from] io::Error),
    /// The children of a znode could not be listed.
    #[error("cannot list the children of {path}: {}", explain("ls", source))]
    Unlisted { path: String, source: Error },
    /// Invalid arguments; becomes [`Failure::Usage`].
    #[error("{0}")]
    Args(#[from] ArgsError),
    /// An error of the client; becomes [`Failure::Operation`].
    #[error("{0}")]
    Client(#[from] Error),
}

/// The remedy for data that exceeds the shell's limit.
pub(crate) const RAISE_MAX_FRAME: &str = "if the servers have a higher jute.maxbuffer, give it to \
    the shell too, with CLIENT_JVMFLAGS=-Djute.maxbuffer=BYTES";

/// The exit codes for scripts: success, failure, unknown command.
pub(crate) const SUCCESS: u8 = 0;
const FAILURE: u8 = 1;
const NOT_FOUND: u8 = 127;

impl Failure {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Failure::UnknownCommand { .. } => NOT_FOUND,
            _ => FAILURE,
        }
    }

    /// Returns the failure as JSON, with the protocol's name and code for the error if it has them.
    pub(crate) fn json(&self) -> Value {
        let (kind, code) = match self {
            Failure::UnknownCommand { .. } => ("UNKNOWN_COMMAND", None),
            Failure::Line(_) | Failure::Usage { .. } | Failure::Args(_) => ("USAGE", None),
            Failure::NotConnected => ("NOT_CONNECTED", None),
            Failure::Refused(_) | Failure::NoQuota(_) | Failure::Output(_) => ("REFUSED", None),
            Failure::Unreachable(_) => ("CLIENT", None),
            Failure::Misspelt { failure, .. } => {
                let mut json = failure.json();
                json["message"] = self.to_string().into();
                return json;
            }
            Failure::Partial(partial) => {
                let failures: Vec<Value> = partial.failures.iter().map(Failure::json).collect();
                return json!({
                    "kind": "PARTIAL",
                    "code": null,
                    "message": partial.summary,
                    "failures": failures,
                });
            }
            Failure::Client(source)
            | Failure::Operation { source, .. }
            | Failure::Unlisted { source, .. } => match source.code() {
                Some(code) => (code.name().unwrap_or("UNKNOWN"), Some(code.0)),
                None => ("CLIENT", None),
            },
        };
        json!({ "kind": kind, "code": code, "message": self.to_string() })
    }
}

fn suggestion(similar: Option<&str>) -> String {
    similar.map_or_default(|name| format!("; did you mean {name:?}?"))
}

fn did_you_mean(path: &str) -> String {
    suggest(path, |it| format!(": did you mean {it}?"))
}

/// Formats an error with zkCli's wording, which scripts may match on, followed by a remedy.
fn explain(command: &str, error: &Error) -> String {
    // For these commands, the error concerns the parent.
    let above = matches!(command, "create" | "delete");
    match error {
        Error::NoNode {
            path,
            chroot: Some(chroot),
        } => format!(
            "Node does not exist: {path} (the chroot {chroot} is missing; connect without it to \
             create it)"
        ),
        Error::NoNode { path, .. } if command == "create" => {
            let parent = path::parent(path).unwrap_or("/");
            format!("Node does not exist: {path} (create its parent {parent} first, or add -p)")
        }
        Error::NoNode { path, .. } => format!("Node does not exist: {path}"),
        Error::NodeExists { path } => {
            let hint = suggest(path, |it| format!(" (`set {it} DATA` changes its data)"));
            format!("Node already exists: {path}{hint}")
        }
        Error::BadVersion { path } => {
            let hint = suggest(path, |it| {
                format!(" (`get -s {it}` shows the current version)")
            });
            format!("version No is not valid : {path}{hint}")
        }
        Error::NotEmpty { path } => {
            let hint = suggest(path, |it| {
                format!(" (`deleteall {it}` deletes its children too)")
            });
            format!("Node not empty: {path}{hint}")
        }
        Error::NoAuth { path } => {
            let guarded = path::parent(path).filter(|_| above).unwrap_or(path);
            let hint = suggest(guarded, |it| format!("`getAcl {it}` shows the ACL, "));
            format!("Insufficient permission : {path} ({hint}`addauth` adds a credential)")
        }
        Error::HiddenAcl { path } => format!(
            "Insufficient permission : {path} (new znodes below it inherit its ACL, which this \
             session may not read in full; log in as a user with the permission `a` there, or \
             create each missing znode with an ACL of its own)"
        ),
        Error::NoChildrenForEphemerals { path } => {
            format!("Ephemerals cannot have children: {path}")
        }
        Error::InvalidAcl { path } => format!(
            "Acl is not valid : {path} (an ACL has at most 1,000 entries; `auth` needs a \
             credential, which `addauth` adds; `digest` needs user:hash; `sasl` needs servers with \
             SASL users or Kerberos; `x509` needs servers with client TLS)"
        ),
        Error::TooLarge { path, size, max } => format!(
            "{path:?}: a request of {size} bytes exceeds the limit of {max}; {RAISE_MAX_FRAME}"
        ),
        Error::InvalidPath(PathError::Relative { path }) => {
            format!("{error}{}", did_you_mean(&format!("/{path}")))
        }
        Error::InvalidPath(PathError::TrailingSlash { path }) => {
            format!("{error}{}", did_you_mean(path.trim_end_matches('/')))
        }
        Error::Server { code, .. } => match advice(command, *code) {
            Some(advice) => format!("{error} ({advice})"),
            None => error.to_string(),
        },
        error if error.is_session_over() => {
            format!("{error} (`connect` opens a new session)")
        }
        error => error.to_string(),
    }
}

/// Returns the remedy for a server error that has no `Error` variant of its own.
fn advice(command: &str, code: ErrorCode) -> Option<&'static str> {
    Some(match (command, code) {
        ("create", ErrorCode::UNIMPLEMENTED) => {
            "TTL znodes require extendedTypesEnabled=true on the servers; containers and TTL \
             znodes are unavailable while any server runs version 3.4"
        }
        ("reconfig", ErrorCode::UNIMPLEMENTED) => {
            "reconfiguration requires an ensemble in which no server runs version 3.4"
        }
        ("reconfig", ErrorCode::RECONFIG_DISABLED) => "set reconfigEnabled=true on the servers",
        ("reconfig", ErrorCode::BAD_ARGUMENTS) => {
            "every server needs unique addresses, and two voters must remain unless \
             standaloneEnabled=false; -add also needs a client port, so if the current lines have \
             none, give all lines to -file or -members instead"
        }
        ("reconfig", ErrorCode::NEW_CONFIG_NO_QUORUM) => {
            "start the stopped members, or remove a failed one in the same change; with quorum TLS, \
             a new server does not count, because it cannot connect until it is a member"
        }
        (_, ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH) => {
            "the servers require authentication: start the shell with --kerberos, --sasl-user or \
             --tls-cert, or run `addauth digest USER:PASSWORD` first if they accept digests"
        }
        _ => return None,
    })
}
