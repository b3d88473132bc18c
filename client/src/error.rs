//! The client's errors, and whether a failed operation took effect.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::jute::DecodeError;
use quorate_proto::path::PathError;
use quorate_proto::{ErrorCode, OpCode, SessionId};
use thiserror::Error;

/// The error of an operation, a watch or a connection.
///
/// Whether an operation is safe to retry depends on its [`outcome`](Error::outcome), not on the
/// variant. The message includes that of the [`source`](std::error::Error::source), so print either
/// the message or the chain, not both.
///
/// # Examples
///
/// ```
/// use quorate_client::{Error, Outcome};
///
/// # fn handle(error: Error) {
/// match error {
///     Error::NoNode { path, .. } => println!("{path} is gone"),
///     error if error.outcome() == Outcome::Unknown => println!("check before retrying: {error}"),
///     error => println!("nothing was changed: {error}"),
/// }
/// # }
/// ```
#[doc(alias = "KeeperException")]
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum Error {
    /// The path is invalid; nothing was sent.
    #[error("invalid path: {0}")]
    InvalidPath(#[source] PathError),

    /// The connect string is invalid.
    #[error("invalid connect string {input:?}: {reason}")]
    InvalidConnectString {
        /// The string as given.
        input: String,
        /// The problem, and the expected format.
        reason: String,
    },

    /// The arguments contradict each other; nothing was sent.
    #[error("{path:?}: {reason}")]
    InvalidArgument {
        /// The znode.
        path: String,
        /// The problem.
        reason: &'static str,
    },

    /// The request exceeds the maximum size; nothing was sent.
    #[error(
        "{path:?}: a request of {size} bytes exceeds the limit of {max}; \
         store less in the znode, or raise jute.maxbuffer on the servers and `max_frame` here"
    )]
    TooLarge {
        /// The znode; in a transaction, that of the largest operation.
        path: String,
        /// The size of the request in bytes.
        size: usize,
        /// The maximum request size in bytes.
        max: usize,
    },

    /// The request queue is full; nothing was sent.
    #[error(
        "{path:?}: the request queue is full ({limit} requests); await replies before sending \
         more, or raise `max_queued`"
    )]
    QueueFull {
        /// The znode.
        path: String,
        /// The capacity of the queue.
        limit: usize,
    },

    /// The znode does not exist; for a create, its parent does not.
    #[doc(alias = "NoNodeException")]
    #[error("{path:?}: {}", absence(chroot.as_deref()))]
    NoNode {
        /// The znode.
        path: String,
        /// The client's chroot, if it is the chroot that does not exist.
        chroot: Option<String>,
    },

    /// The znode already exists.
    #[doc(alias = "NodeExistsException")]
    #[error("{path:?}: the znode already exists")]
    NodeExists {
        /// The znode.
        path: String,
    },

    /// The znode does not have the expected version.
    #[doc(alias = "BadVersionException")]
    #[error("{path:?}: the znode does not have the expected version; read it again")]
    BadVersion {
        /// The znode.
        path: String,
    },

    /// The znode has children and cannot be deleted.
    #[doc(alias = "NotEmptyException")]
    #[error("{path:?}: the znode has children; delete them first")]
    NotEmpty {
        /// The znode.
        path: String,
    },

    /// The ACL does not permit the operation.
    #[doc(alias = "NoAuthException")]
    #[error(
        "{path:?}: permission denied by the ACL; add this client's identity to it, or log in with `add_auth`"
    )]
    NoAuth {
        /// The znode.
        path: String,
    },

    /// A recipe cannot protect a new znode like an existing one, because the client may not read
    /// that znode's ACL, or the servers hide the hashes in it. Nothing was created.
    #[error(
        "{path:?}: a new znode would inherit this znode's ACL, which this client may not read in \
         full; grant it the permission `a` here, or set the client's `default_acl` or the `.acl` \
         of the recipe that gets the new znode"
    )]
    HiddenAcl {
        /// The existing znode.
        path: String,
    },

    /// The parent is ephemeral and cannot have children.
    #[error("{path:?}: the parent is ephemeral and cannot have children")]
    NoChildrenForEphemerals {
        /// The znode that was to be created.
        path: String,
    },

    /// The server rejected the ACL as invalid.
    #[error(
        "{path:?}: invalid ACL: it is empty or has more than 1,000 entries, uses a scheme that the \
         server does not know, or uses `auth` on an unauthenticated connection"
    )]
    InvalidAcl {
        /// The znode.
        path: String,
    },

    /// The server rejected the ACL that a new znode inherits from its ancestor, because it does not
    /// offer the scheme of an entry. Nothing was created.
    #[error(
        "{path:?}: a new znode would inherit {entries:?} from this znode's ACL, but the server does \
         not accept that scheme; enable it on the servers, remove the entry with `setAcl`, or set \
         the client's `default_acl` or the `.acl` of the recipe that gets the new znode"
    )]
    InheritedAcl {
        /// The ancestor.
        path: String,
        /// Its entries whose scheme is not built in, as `scheme:id`, separated by commas.
        entries: String,
    },

    /// The request would exceed a hard quota, or the server's `memoryLimit`.
    #[error("{path:?}: quota exceeded: a hard quota, or the server's memoryLimit")]
    QuotaExceeded {
        /// The znode.
        path: String,
    },

    /// The connected server is read-only because it is partitioned from its ensemble; nothing was
    /// sent.
    #[doc(alias = "NotReadOnlyException")]
    #[error("{path:?}: the server is read-only; wait for `State::Connected`")]
    ReadOnly {
        /// The znode.
        path: String,
    },

    /// The server rejected the operation for another reason.
    #[error("{}: {code}{}", describe(*operation, path), advice(*operation, *code))]
    Server {
        /// The operation.
        operation: OpCode,
        /// The znode; empty for operations without one.
        path: String,
        /// The server's error code.
        code: ErrorCode,
    },

    /// An operation of a transaction failed, so none was executed.
    #[error("operation {index} of the transaction failed: {source}")]
    Transaction {
        /// The zero-based index of the operation.
        index: usize,
        /// The error of that operation.
        source: Box<Error>,
    },

    /// The transaction committed, but the connected server applied only a prefix of its operations.
    /// That server's data has diverged from the rest of the ensemble.
    ///
    /// Apache ZooKeeper followers before 3.8.2 do this for creates whose result has a
    /// [stat](crate::TransactionResult::Created), if their leader runs a newer version.
    #[error(
        "the transaction committed, but the connected server applied only {executed} of its \
         {operations} operations and has diverged from its leader; upgrade that server, and \
         restart it without its old data"
    )]
    PartlyExecuted {
        /// The number of operations in the transaction.
        operations: usize,
        /// The number of results.
        executed: usize,
    },

    /// The operation succeeded, but its reply could not be decoded.
    #[error("{} succeeded, but its reply cannot be decoded: {source}", describe(*operation, path))]
    InvalidReply {
        /// The operation.
        operation: OpCode,
        /// The znode; empty for operations without one.
        path: String,
        /// The problem with the reply.
        source: DecodeError,
    },

    /// The operation succeeded, but its reply exceeds the client's size limit, as a list of
    /// millions of children can.
    #[error(
        "{}: a reply of {size} bytes exceeds the limit of {max}; raise `max_reply`, or spread the \
         znode's children over several parents",
        describe(*operation, path)
    )]
    ReplyTooLarge {
        /// The operation.
        operation: OpCode,
        /// The znode; empty for operations without one.
        path: String,
        /// The size of the reply in bytes.
        size: usize,
        /// The maximum reply size; see
        /// [`ClientBuilder::max_reply`](crate::ClientBuilder::max_reply).
        max: usize,
    },

    /// The connection was lost before the reply arrived. The session continues on another
    /// connection.
    ///
    /// With servers that [replay lost replies](crate::ClientBuilder::recover_lost_replies), this means either
    /// that the write was not executed or that no server could determine its outcome.
    #[doc(alias = "ConnectionLossException")]
    #[error("{}: the connection was lost {}", describe(*operation, path), loss(*operation, *.sent))]
    ConnectionLoss {
        /// The operation.
        operation: OpCode,
        /// The znode; empty for operations without one.
        path: String,
        /// Whether the request may have been executed. If `false`, it was not and never will be.
        sent: bool,
    },

    /// The session has expired, and its ephemeral znodes were deleted. Later requests use the [next
    /// session](crate#session-expiry), unless the handle or the client ends with this one. If the
    /// client had ephemeral znodes, this error also [fences](crate#fencing-after-session-expiry)
    /// the first write on each handle.
    #[doc(alias = "SessionExpiredException")]
    #[error("session {session} has expired, and its ephemeral znodes are gone")]
    SessionExpired {
        /// The session.
        session: SessionId,
    },

    /// The servers rejected a credential, which ends the client.
    #[doc(alias = "AuthFailedException")]
    #[error(
        "authentication failed: a server rejected a credential; create a new client with a valid \
         one"
    )]
    AuthFailed,

    /// SASL authentication failed, which ends the client.
    #[error(
        "SASL authentication with {server} as {user:?} failed: {reason}; create a new client once \
         that is fixed"
    )]
    SaslFailed {
        /// The server.
        server: String,
        /// The user.
        user: String,
        /// The cause.
        reason: String,
    },

    /// The client was closed or detached.
    #[error("the client is closed")]
    Closed,

    /// A TLS certificate or key file cannot be used; nothing was sent.
    #[error("cannot use {} for TLS: {reason}", file.display())]
    TlsFile {
        /// The file.
        file: PathBuf,
        /// The problem.
        reason: String,
    },

    /// No server could be reached within the connect timeout.
    #[error("cannot connect to {servers} within {within:?}; last error: {source}")]
    Connect {
        /// The servers that were tried.
        servers: String,
        /// How long they were tried.
        within: Duration,
        /// The last failure.
        source: Arc<io::Error>,
    },
}

impl From<PathError> for Error {
    fn from(error: PathError) -> Self {
        Error::InvalidPath(error)
    }
}

fn absence(chroot: Option<&str>) -> String {
    match chroot {
        Some(chroot) => format!(
            "the client's chroot {chroot:?} does not exist; create it with a client without a chroot"
        ),
        None => "the znode does not exist (for a create: its parent)".into(),
    }
}

/// Formats an operation and its path, if it has one, for the start of a message.
fn describe(operation: OpCode, path: &str) -> String {
    match path {
        "" => format!("{operation:?}"),
        path => format!("{operation:?} of {path:?}"),
    }
}

/// Returns the remedy for an error code that is not self-explanatory.
fn advice(operation: OpCode, code: ErrorCode) -> &'static str {
    match (operation, code) {
        (OpCode::AddWatch, ErrorCode::UNIMPLEMENTED) => {
            "; persistent watches, and the caches that rely on them, require ZooKeeper 3.6 or \
             later"
        }
        _ => "",
    }
}

fn loss(operation: OpCode, sent: bool) -> &'static str {
    if operation == OpCode::CloseSession {
        "before a server confirmed the close, so the session's ephemeral znodes may remain until \
         it expires"
    } else if sent {
        "before the reply arrived, so it may or may not have been executed"
    } else {
        "before the request was executed, and it never will be"
    }
}

/// Whether a failed operation took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The operation changed nothing. This is always the outcome of a read.
    DidNotHappen,
    /// The operation took effect, but its result is unknown.
    Happened,
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

impl Error {
    /// Returns whether the operation took effect despite the error.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::InvalidReply { operation, .. } | Error::ReplyTooLarge { operation, .. }
                if is_read(*operation) =>
            {
                Outcome::DidNotHappen
            }
            Error::ReplyTooLarge { .. }
            | Error::InvalidReply { .. }
            | Error::PartlyExecuted { .. } => Outcome::Happened,
            Error::ConnectionLoss {
                operation, sent, ..
            } if *sent && !is_read(*operation) => Outcome::Unknown,
            Error::Server {
                operation, code, ..
            } if !is_read(*operation) && !is_rejection(*code) => Outcome::Unknown,
            _ => Outcome::DidNotHappen,
        }
    }

    /// Returns whether the operation may succeed if it is retried on this client. Whether a retry
    /// is safe depends on its [`outcome`](Error::outcome).
    #[doc(alias = "is_retryable")]
    pub fn is_transient(&self) -> bool {
        match self {
            Error::ConnectionLoss { .. } | Error::QueueFull { .. } | Error::ReadOnly { .. } => true,
            Error::Server { code, .. } => matches!(
                *code,
                ErrorCode::THROTTLED_OP | ErrorCode::OPERATION_TIMEOUT | ErrorCode::SESSION_MOVED
            ),
            Error::Transaction { source, .. } => source.is_transient(),
            _ => false,
        }
    }

    /// Returns whether the error is transient and the operation is known to have had no effect.
    pub(crate) fn permits_retry(&self) -> bool {
        self.is_transient() && self.outcome() == Outcome::DidNotHappen
    }

    /// Returns whether the session has ended. Except after
    /// [`SessionExpired`](Error::SessionExpired), every later operation on this client fails too.
    pub fn is_session_over(&self) -> bool {
        matches!(
            self,
            Error::SessionExpired { .. }
                | Error::AuthFailed
                | Error::SaslFailed { .. }
                | Error::Closed
        )
    }

    /// Returns the protocol's code for this error; `None` if the error did not come from a server.
    pub fn code(&self) -> Option<ErrorCode> {
        Some(match self {
            Error::NoNode { .. } => ErrorCode::NO_NODE,
            Error::NodeExists { .. } => ErrorCode::NODE_EXISTS,
            Error::BadVersion { .. } => ErrorCode::BAD_VERSION,
            Error::NotEmpty { .. } => ErrorCode::NOT_EMPTY,
            Error::NoAuth { .. } | Error::HiddenAcl { .. } => ErrorCode::NO_AUTH,
            Error::NoChildrenForEphemerals { .. } => ErrorCode::NO_CHILDREN_FOR_EPHEMERALS,
            Error::InvalidAcl { .. } | Error::InheritedAcl { .. } => ErrorCode::INVALID_ACL,
            Error::QuotaExceeded { .. } => ErrorCode::QUOTA_EXCEEDED,
            Error::ReadOnly { .. } => ErrorCode::NOT_READ_ONLY,
            Error::Server { code, .. } => *code,
            Error::Transaction { source, .. } => return source.code(),
            Error::ConnectionLoss { .. } => ErrorCode::CONNECTION_LOSS,
            Error::SessionExpired { .. } => ErrorCode::SESSION_EXPIRED,
            Error::AuthFailed | Error::SaslFailed { .. } => ErrorCode::AUTH_FAILED,
            _ => return None,
        })
    }

    /// Returns the error for a code other than [`ErrorCode::OK`].
    pub(crate) fn from_code(
        code: ErrorCode,
        operation: OpCode,
        path: &str,
        session: SessionId,
    ) -> Error {
        let path = path.to_owned();
        match code {
            ErrorCode::NO_NODE => Error::NoNode { path, chroot: None },
            ErrorCode::NODE_EXISTS => Error::NodeExists { path },
            ErrorCode::BAD_VERSION => Error::BadVersion { path },
            ErrorCode::NOT_EMPTY => Error::NotEmpty { path },
            ErrorCode::NO_AUTH => Error::NoAuth { path },
            ErrorCode::NO_CHILDREN_FOR_EPHEMERALS => Error::NoChildrenForEphemerals { path },
            ErrorCode::INVALID_ACL => Error::InvalidAcl { path },
            ErrorCode::QUOTA_EXCEEDED => Error::QuotaExceeded { path },
            ErrorCode::NOT_READ_ONLY => Error::ReadOnly { path },
            ErrorCode::SESSION_EXPIRED => Error::SessionExpired { session },
            ErrorCode::AUTH_FAILED => Error::AuthFailed,
            code => Error::Server {
                operation,
                path,
                code,
            },
        }
    }
}

/// Returns whether an operation changes no znode, and so is always safe to retry.
pub(crate) fn is_read(operation: OpCode) -> bool {
    operation.is_repeatable()
}

/// Returns whether the code means that the server did not execute the request. Unknown codes
/// guarantee nothing.
fn is_rejection(code: ErrorCode) -> bool {
    code.name().is_some()
        && !matches!(
            code,
            ErrorCode::SYSTEM_ERROR
                | ErrorCode::DATA_INCONSISTENCY
                | ErrorCode::CONNECTION_LOSS
                | ErrorCode::OPERATION_TIMEOUT
                | ErrorCode::REQUEST_TIMEOUT
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(operation: OpCode, code: i32) -> Outcome {
        let session = SessionId::default();
        Error::from_code(ErrorCode(code), operation, "/a", session).outcome()
    }

    fn loss(operation: OpCode, sent: bool) -> Outcome {
        let path = String::from("/a");
        Error::ConnectionLoss {
            operation,
            path,
            sent,
        }
        .outcome()
    }

    #[test]
    fn outcome_is_unknown_only_for_a_sent_write() {
        assert_eq!(loss(OpCode::SetData, true), Outcome::Unknown);
        assert_eq!(loss(OpCode::Multi, true), Outcome::Unknown);
        assert_eq!(loss(OpCode::SetData, false), Outcome::DidNotHappen);
        assert_eq!(loss(OpCode::GetData, true), Outcome::DidNotHappen);
        assert_eq!(loss(OpCode::Sync, true), Outcome::DidNotHappen);
    }

    #[test]
    fn outcome_is_known_for_rejections_but_not_for_unknown_codes() {
        for code in [-2, -5, -6, -8, -101, -103, -110, -112, -119, -125, -127] {
            assert_eq!(
                server(OpCode::Create2, code),
                Outcome::DidNotHappen,
                "{code}"
            );
        }
        for code in [-1, -7, -126, -5000] {
            assert_eq!(server(OpCode::Create2, code), Outcome::Unknown, "{code}");
            assert_eq!(
                server(OpCode::GetData, code),
                Outcome::DidNotHappen,
                "{code}"
            );
        }
    }

    #[test]
    fn error_cause_appears_in_the_message_and_the_source_chain() {
        let cause = || Arc::new(io::Error::other("a dead cable"));
        let connect = Error::Connect {
            servers: "a:2181".into(),
            within: Duration::from_secs(1),
            source: cause(),
        };
        let invalid = quorate_proto::path::validate("a").unwrap_err();
        for (error, cause) in [
            (connect, cause().to_string()),
            (Error::from(invalid.clone()), invalid.to_string()),
        ] {
            let text = error.to_string();
            assert_eq!(text.matches(&cause).count(), 1, "{text}");
            let source = std::error::Error::source(&error).map(ToString::to_string);
            assert_eq!(source, Some(cause));
        }
    }

    #[test]
    fn outcome_of_a_write_with_an_undecodable_reply_is_happened() {
        let error = Error::InvalidReply {
            operation: OpCode::SetData,
            path: "/a".into(),
            source: DecodeError::InvalidUtf8,
        };
        assert_eq!(error.outcome(), Outcome::Happened);
    }
}
