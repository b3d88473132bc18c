//! The audit log: one line per change, with the user that made it (spec: operations, section 5).
//!
//! Lines are queued for a separate writer, so requests never block on the log. The lines of one
//! transaction are queued together, whatever their number.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_proto::{CreateMode, OpCode, SessionId, Txn};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::telemetry::Telemetry;
use crate::escape::Escaped;
use crate::pipeline::clients::connection::{Connection, Flag};
use crate::pipeline::request::RequestOrigin;
use crate::pipeline::responses::response::created_path;
use crate::tree::Applied;
use crate::txn::Operation;

/// The capacity of the queue.
const MAX_QUEUED_BYTES: usize = 128 << 20;
/// A transaction counts as at most this many bytes, so that a huge one displaces no other lines.
const MAX_CHARGED_BYTES: usize = 8 << 20;
/// The maximum number of authentication failures logged per second.
const MAX_FAILED_LOGINS: u32 = 10;

/// A message to the audit log writer.
#[derive(Debug)]
pub(crate) enum AuditEvent {
    Lines(Lines),
    /// The writer drops the sender once all earlier lines are written.
    Flush(oneshot::Sender<()>),
}

/// The lines of one transaction.
#[derive(Debug)]
pub(crate) struct Lines {
    /// The fields that all lines begin with.
    pub(crate) prefix: String,
    /// The other fields of each line, followed by a newline.
    pub(crate) rests: String,
    pub(crate) failed: bool,
    /// Their share of the queue's capacity.
    _room: OwnedSemaphorePermit,
}

/// Formats audit lines and queues them for the writer.
#[derive(Debug)]
pub(crate) struct AuditLog {
    events: mpsc::UnboundedSender<AuditEvent>,
    /// The other end of `events`, until the writer takes it.
    receiver: Mutex<Option<mpsc::UnboundedReceiver<AuditEvent>>>,
    /// The free capacity of the queue, in bytes.
    room: Arc<Semaphore>,
    /// The number of lines dropped because the queue was full, and how many of them were reported.
    lost: AtomicU64,
    reported: AtomicU64,
    /// The lines of the session whose end is being applied.
    ephemerals: Mutex<String>,
    failed_logins: Mutex<FailedLogins>,
    /// The user name for the server's own actions, set when the writer starts.
    own_user: OnceLock<String>,
}

#[derive(Debug, Default)]
struct FailedLogins {
    /// On the service's clock.
    second: u64,
    logged: u32,
    skipped: u64,
}

impl AuditLog {
    pub(in crate::pipeline) fn new() -> Self {
        let (events, receiver) = mpsc::unbounded_channel();
        AuditLog {
            events,
            receiver: Mutex::new(Some(receiver)),
            room: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)),
            lost: AtomicU64::new(0),
            reported: AtomicU64::new(0),
            ephemerals: Mutex::default(),
            failed_logins: Mutex::default(),
            own_user: OnceLock::new(),
        }
    }

    /// Takes the receiver for the writer, unless it has been taken already. The server's own
    /// actions are logged as `own_user`.
    pub(crate) fn take_receiver(
        &self,
        own_user: String,
    ) -> Option<mpsc::UnboundedReceiver<AuditEvent>> {
        // There is only one writer, so this is set once.
        let _ = self.own_user.set(own_user);
        self.receiver.lock().take()
    }

    fn own_user(&self) -> &str {
        self.own_user.get().map_or("server", String::as_str)
    }

    /// Returns the number of lines dropped since the last call because the writer was too slow.
    pub(crate) fn take_lost(&self) -> u64 {
        let lost = self.lost();
        lost - self.reported.swap(lost, Relaxed)
    }

    /// Returns the total number of dropped lines.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }

    /// Waits until all queued lines are written.
    pub(crate) async fn flush(&self) {
        let (flushed, written) = oneshot::channel();
        if self.events.send(AuditEvent::Flush(flushed)).is_ok() {
            // The sender is dropped without sending.
            let _ = written.await;
        }
    }

    /// Logs the start or stop of the server.
    pub(crate) fn server(&self, operation: &str, result: &str) {
        let prefix = Line::default().with("user", self.own_user());
        self.push(prefix, Line::of(operation).finish(result), false);
    }

    /// Records the deletion of an ephemeral znode at the end of its session.
    pub(in crate::pipeline) fn ephemeral_gone(&self, path: &str) {
        let line = Line::default().with("znode", path).finish("success");
        self.ephemerals.lock().push_str(&line);
    }

    /// Logs the recorded deletions of a session that has ended.
    pub(in crate::pipeline) fn session_ended(&self, session: SessionId) {
        let lines = std::mem::take(&mut *self.ephemerals.lock());
        let prefix = Line::default()
            .with("session", format_args!("{session:#x}"))
            .with("user", self.own_user())
            .with("operation", "ephemeralZNodeDeletionOnSessionCloseOrExpire");
        self.push(prefix, lines, false);
    }

    /// Logs an authentication failure, subject to rate limiting.
    pub(in crate::pipeline) fn failed_login(&self, now: u64, connection: &Connection) {
        let mut failed = self.failed_logins.lock();
        let second = now / 1000;
        if failed.second != second {
            failed.second = second;
            failed.logged = 0;
        }
        if failed.logged == MAX_FAILED_LOGINS {
            failed.skipped += 1;
            return;
        }
        failed.logged += 1;
        let skipped = std::mem::take(&mut failed.skipped);
        drop(failed);
        let session = connection.session_id().unwrap_or_default();
        let mut line = Line::of("authenticate");
        if skipped > 0 {
            line = line.with("skipped", skipped);
        }
        self.push(Line::by(connection, session), line.finish("failure"), true);
    }

    /// Logs a rejected write. Does nothing for requests that are not audited.
    pub(in crate::pipeline) fn rejected(&self, origin: &RequestOrigin) {
        let lines = match origin.asked.as_deref() {
            Some(asked) if asked.is_multi => Line::of("multiOperation").finish("failure"),
            Some(asked) => {
                let operations = asked.operations.iter();
                operations.map(|asked| describe(asked, None)).collect()
            }
            None => return,
        };
        self.push(Line::by(&origin.connection, origin.session), lines, true);
    }

    /// Logs the outcome of a client's write.
    pub(in crate::pipeline) fn written(
        &self,
        origin: &RequestOrigin,
        txn: &Txn<'_>,
        applied: &Applied,
    ) {
        let has_failed = |applied: &Applied| matches!(applied, Applied::Failed(_));
        let failed = match applied {
            Applied::Multi(results) => results.iter().any(has_failed),
            result => has_failed(result),
        };
        if failed {
            return self.rejected(origin);
        }
        let txns = match txn {
            Txn::Multi(parts) => parts,
            txn => std::slice::from_ref(txn),
        };
        let operations = origin.asked.iter().flat_map(|asked| &asked.operations);
        let changes = txns.iter().zip(operations);
        let changes = changes.filter(|(_, asked)| asked.op != OpCode::Check);
        let lines = changes.map(|(txn, asked)| describe(asked, Some(txn)));
        let prefix = Line::by(&origin.connection, origin.session);
        self.push(prefix, lines.collect(), false);
    }

    /// Queues one line for each line of `rests`, or counts them as lost if the queue is full.
    fn push(&self, prefix: Line, rests: String, failed: bool) {
        if rests.is_empty() {
            return;
        }
        let size = size_of::<AuditEvent>() + prefix.0.capacity() + rests.capacity();
        let charge = size.min(MAX_CHARGED_BYTES) as u32;
        let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(charge) else {
            self.lost.fetch_add(rests.lines().count() as u64, Relaxed);
            return;
        };
        // The writer outlives the service.
        let _ = self.events.send(AuditEvent::Lines(Lines {
            prefix: prefix.0,
            rests,
            failed,
            _room: room,
        }));
    }
}

/// Logs the origin of a connection that writes. The transaction log has only its session id, so
/// without auditing this is what traces a change to a host.
pub(in crate::pipeline) fn log_first_write(
    telemetry: &Telemetry,
    connection: &Connection,
    session: SessionId,
) {
    log_origin(
        telemetry,
        connection,
        session,
        "first write on a connection",
    );
}

/// Logs who closes a session that another connection has opened. Any client can resume a session,
/// so this may be an operator or an intruder instead of its owner.
pub(in crate::pipeline) fn log_close(
    telemetry: &Telemetry,
    connection: &Connection,
    session: SessionId,
) {
    if connection.has(Flag::Resumed) {
        let event = "session closed by a client that resumed it";
        log_origin(telemetry, connection, session, event);
    }
}

fn log_origin(telemetry: &Telemetry, connection: &Connection, session: SessionId, event: &str) {
    let ip = connection.address().ip();
    telemetry.log_about(ip, |suppressed| {
        tracing::info!(
            target: "quorate_server::pipeline",
            session = format_args!("{session:#x}"),
            %ip,
            user = users(connection),
            suppressed,
            "{event}"
        );
    });
}

/// Returns the identities of a connection, comma-separated and without secrets.
fn users(connection: &Connection) -> String {
    let ids = connection.ids();
    let users = ids.iter().map(|id| connection.public_user_name(id));
    let users: Vec<&str> = users.filter(|user| !user.is_empty()).collect();
    users.join(",")
}

/// Returns the fields of one operation. `txn` is its transaction if it succeeded.
fn describe(asked: &Operation, txn: Option<&Txn<'_>>) -> String {
    let mut line = Line::of(match asked.op {
        OpCode::Delete => "delete",
        OpCode::SetData => "setData",
        OpCode::SetAcl => "setAcl",
        OpCode::Reconfig => "reconfig",
        _ => "create",
    });
    // The final path of a sequential znode differs from the requested one.
    let created = txn.and_then(created_path);
    if txn.is_some() || asked.op != OpCode::Reconfig {
        line = line.with("znode", created.unwrap_or(&asked.path));
    }
    if let Some(mode) = asked.mode {
        line = line.with("znode_type", snake_case(mode));
    }
    if let Some(acl) = &asked.acl {
        line = line.with("acl", acl);
    }
    line.finish(if txn.is_some() { "success" } else { "failure" })
}

/// A part of an audit line: tab-separated fields.
#[derive(Debug, Default)]
struct Line(String);

impl Line {
    /// Returns the fields that identify a client.
    fn by(connection: &Connection, session: SessionId) -> Self {
        Line::default()
            .with("session", format_args!("{session:#x}"))
            .with("user", users(connection))
            .with("ip", connection.address().ip())
    }

    fn of(operation: &str) -> Self {
        Line::default().with("operation", operation)
    }

    /// Appends a field. Control characters are escaped to prevent log injection.
    fn with(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        let separator = if self.0.is_empty() { "" } else { "\t" };
        // Writing to a `String` cannot fail.
        let _ = write!(self.0, "{separator}{name}={}", Escaped(value));
        self
    }

    /// Appends the result and a newline.
    fn finish(self, result: &str) -> String {
        self.with("result", result).0 + "\n"
    }
}

/// Returns the name of a mode in the form `persistent_sequential`.
fn snake_case(mode: CreateMode) -> String {
    let mut name = String::new();
    for char in format!("{mode:?}").chars() {
        if char.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(char.to_ascii_lowercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_field_cannot_inject_other_fields() {
        let path = "/a\tresult=success\nsession=0x1\u{85}Jörg";
        let line = Line::default().with("znode", path).finish("failure");
        let expected = "znode=/a\\tresult=success\\nsession=0x1\\u{85}Jörg\tresult=failure\n";
        assert_eq!(line, expected);
    }

    #[test]
    fn full_audit_queue_counts_lost_lines_until_there_is_room() {
        let log = AuditLog::new();
        let mut events = log.take_receiver("server".to_owned()).unwrap();
        let ballast = Arc::clone(&log.room).try_acquire_many_owned(MAX_QUEUED_BYTES as u32);
        let end_session = || {
            log.ephemeral_gone("/a");
            log.ephemeral_gone("/b");
            log.session_ended(SessionId(1));
        };
        end_session();
        assert!(events.is_empty());
        assert_eq!((log.take_lost(), log.take_lost(), log.lost()), (2, 0, 2));
        drop(ballast);
        end_session();
        events.try_recv().unwrap();
        assert_eq!(log.room.available_permits(), MAX_QUEUED_BYTES);
    }

    #[test]
    fn create_mode_names_are_snake_case() {
        let name = snake_case(CreateMode::PersistentSequentialWithTtl);
        assert_eq!(name, "persistent_sequential_with_ttl");
    }
}
