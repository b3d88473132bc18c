//! The audit log: who has changed what, a line for each change (spec: operations, section 5).
//!
//! Lines wait in a queue for whoever writes them, so that no request waits for the log.

use std::fmt::Write;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use quorate_proto::{CreateMode, OpCode, SessionId, Txn};
use tokio::sync::{mpsc, oneshot};

use super::request::RequestOrigin;
use super::{Connection, applier, auth};
use crate::tree::Applied;
use crate::txn::Operation;

/// Lines that may wait.
const MAX_WAITING: usize = 16 << 10;
/// Failed logins that are logged in a second.
const MAX_FAILED_LOGINS: u32 = 10;

/// What the writer of the log receives.
#[derive(Debug)]
pub(crate) enum AuditEvent {
    Line {
        text: String,
        failed: bool,
    },
    /// Everything before this is to be written before the sender is dropped.
    Flush(oneshot::Sender<()>),
}

/// Makes a line of each change, for whoever writes them.
#[derive(Debug)]
pub(crate) struct AuditLog {
    events: mpsc::Sender<AuditEvent>,
    /// Lines that found no room.
    lost: AtomicU64,
    failed_logins: Mutex<FailedLogins>,
    /// As whom the server itself acts, once somebody writes the log.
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
    /// Returns the log, and what is to be written.
    pub(super) fn new() -> (Self, mpsc::Receiver<AuditEvent>) {
        let (events, written) = mpsc::channel(MAX_WAITING);
        let log = AuditLog {
            events,
            lost: AtomicU64::new(0),
            failed_logins: Mutex::default(),
            own_user: OnceLock::new(),
        };
        (log, written)
    }

    /// Sets as whom the server itself acts.
    pub(super) fn set_own_user(&self, user: String) {
        // Whoever writes the log is there once.
        let _ = self.own_user.set(user);
    }

    fn own_user(&self) -> &str {
        self.own_user.get().map_or("server", String::as_str)
    }

    /// Returns how many lines were lost since the last call, because the writer is too slow.
    pub(crate) fn take_lost(&self) -> u64 {
        self.lost.swap(0, Relaxed)
    }

    /// Waits until everything is written.
    pub(crate) async fn flush(&self) {
        let (flushed, written) = oneshot::channel();
        if self.events.send(AuditEvent::Flush(flushed)).await.is_ok() {
            // It is dropped, not sent.
            let _ = written.await;
        }
    }

    /// Reports the start or the end of the server.
    pub(crate) fn server(&self, operation: &str, result: &str) {
        let mut line = Line::default();
        line.add("user", self.own_user());
        line.add("operation", operation);
        self.push(line, result);
    }

    /// Reports an ephemeral znode that has gone with its session.
    pub(super) fn ephemeral_gone(&self, session: SessionId, path: &str) {
        let mut line = Line::default();
        line.add("session", &format!("{session:#x}"));
        line.add("user", self.own_user());
        line.add("operation", "ephemeralZNodeDeletionOnSessionCloseOrExpire");
        line.add("znode", path);
        self.push(line, "success");
    }

    /// Reports a credential that has proved nothing, unless there are too many.
    pub(super) fn failed_login(&self, now: u64, connection: &Connection) {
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
        let mut line = Line::of(connection, session, "authenticate");
        if skipped > 0 {
            line.add("skipped", &skipped.to_string());
        }
        self.push(line, "failure");
    }

    /// Reports a write that was refused, if it is to be reported.
    pub(super) fn refused(&self, origin: &RequestOrigin) {
        match origin.asked.as_deref() {
            Some(asked) if asked.is_multi => {
                let line = Line::of(&origin.connection, origin.session, "multiOperation");
                self.push(line, "failure");
            }
            Some(asked) => {
                for operation in &asked.operations {
                    self.operation(origin, operation, None);
                }
            }
            None => {}
        }
    }

    /// Reports the outcome of a client's write.
    pub(super) fn written(&self, origin: &RequestOrigin, txn: &Txn<'_>, applied: &Applied) {
        let has_failed = |applied: &Applied| matches!(applied, Applied::Failed(_));
        let failed = match applied {
            Applied::Multi(results) => results.iter().any(has_failed),
            result => has_failed(result),
        };
        if failed {
            return self.refused(origin);
        }
        let txns = match txn {
            Txn::Multi(parts) => parts,
            txn => std::slice::from_ref(txn),
        };
        let operations = origin.asked.iter().flat_map(|asked| &asked.operations);
        for (txn, operation) in txns.iter().zip(operations) {
            if operation.op != OpCode::Check {
                self.operation(origin, operation, Some(txn));
            }
        }
    }

    /// Reports one operation, with its transaction if it was carried out.
    fn operation(&self, origin: &RequestOrigin, asked: &Operation, txn: Option<&Txn<'_>>) {
        let name = match asked.op {
            OpCode::Delete => "delete",
            OpCode::SetData => "setData",
            OpCode::SetAcl => "setAcl",
            OpCode::Reconfig => "reconfig",
            _ => "create",
        };
        let mut line = Line::of(&origin.connection, origin.session, name);
        // A sequential znode has got another name than it was asked for.
        let created = txn.and_then(applier::created_path);
        let path = created.unwrap_or(&asked.path);
        if txn.is_some() || asked.op != OpCode::Reconfig {
            line.add("znode", path);
        }
        if let Some(mode) = asked.mode {
            line.add("znode_type", &snake_case(mode));
        }
        if let Some(acl) = &asked.acl {
            line.add("acl", acl);
        }
        self.push(line, if txn.is_some() { "success" } else { "failure" });
    }

    fn push(&self, mut line: Line, result: &str) {
        line.add("result", result);
        let event = AuditEvent::Line {
            text: line.0,
            failed: result == "failure",
        };
        if self.events.try_send(event).is_err() {
            self.lost.fetch_add(1, Relaxed);
        }
    }
}

/// A line of the log: fields separated by tabs.
#[derive(Debug, Default)]
struct Line(String);

impl Line {
    fn of(connection: &Connection, session: SessionId, operation: &str) -> Self {
        let ids = connection.ids();
        let users = ids.iter().map(auth::user);
        let users: Vec<&str> = users.filter(|user| !user.is_empty()).collect();
        let mut line = Line::default();
        line.add("session", &format!("{session:#x}"));
        line.add("user", &users.join(","));
        line.add("ip", &connection.address().ip().to_string());
        line.add("operation", operation);
        line
    }

    /// Adds a field. Nobody can forge others by what is in it.
    fn add(&mut self, name: &str, value: &str) {
        if !self.0.is_empty() {
            self.0.push('\t');
        }
        self.0.push_str(name);
        self.0.push('=');
        for char in value.chars() {
            if char.is_control() {
                // Writing to a string does not fail.
                let _ = write!(self.0, "{}", char.escape_default());
            } else {
                self.0.push(char);
            }
        }
    }
}

/// Returns the name of a mode as in `persistent_sequential`.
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
    fn a_field_cannot_forge_others() {
        let mut line = Line::default();
        line.add("znode", "/a\tresult=success\nsession=0x1\u{85}Jörg");
        line.add("result", "failure");
        let expected = "znode=/a\\tresult=success\\nsession=0x1\\u{85}Jörg\tresult=failure";
        assert_eq!(line.0, expected);
    }

    #[test]
    fn modes_are_named_as_everywhere() {
        let name = snake_case(CreateMode::PersistentSequentialWithTtl);
        assert_eq!(name, "persistent_sequential_with_ttl");
    }
}
