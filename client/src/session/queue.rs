//! The commands that wait to be sent, and the session's credentials.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use bytes::Bytes;
use quorate_proto::{ErrorCode, OpCode, xid};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::error::Error;
use crate::metrics::Metrics;
use crate::session::command::{Command, Credential};
use crate::session::connection::Connection;
use crate::session::request::{Failure, Request, Response};
use crate::watch::registry::Registry;

/// A credential, and the caller that waits for the server's response to it.
struct Auth {
    credential: Credential,
    respond: Option<oneshot::Sender<Result<Response, Failure>>>,
}

/// The sending end of a session's command channel.
pub(crate) struct CommandSender {
    channel: mpsc::Sender<Command>,
    backlog_len: Arc<AtomicUsize>,
}

impl CommandSender {
    /// Queues a command, unless the queue is full or closed.
    pub(crate) fn try_send(&self, command: Command) -> Result<(), TrySendError<()>> {
        let permit = self.channel.try_reserve()?;
        if self.channel.capacity() < self.backlog_len.load(Relaxed) {
            return Err(TrySendError::Full(()));
        }
        permit.send(command);
        Ok(())
    }
}

/// The receiving end of a session's command channel.
pub(super) struct CommandQueue {
    channel: mpsc::Receiver<Command>,
    /// Commands that were taken from the channel while there was no connection.
    backlog: VecDeque<Command>,
    /// Lets the sender count the backlog against the channel's capacity.
    backlog_len: Arc<AtomicUsize>,
    /// The commands to send next. They precede the backlog.
    batch: Vec<Command>,
    /// The credentials to send on every connection. Responses refer to them by index.
    auths: Vec<Auth>,
}

impl CommandQueue {
    pub(super) fn new(capacity: usize, credentials: Vec<Credential>) -> (CommandSender, Self) {
        let (sender, channel) = mpsc::channel(capacity);
        let sender = CommandSender {
            channel: sender,
            backlog_len: Arc::default(),
        };
        let auths = credentials.into_iter().map(|credential| Auth {
            credential,
            respond: None,
        });
        let queue = CommandQueue {
            channel,
            backlog: VecDeque::new(),
            backlog_len: Arc::clone(&sender.backlog_len),
            batch: Vec::new(),
            auths: auths.collect(),
        };
        (sender, queue)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batch.is_empty() && self.backlog.is_empty() && self.channel.is_empty()
    }

    /// Rejects new commands. Those already queued are still sent.
    pub(super) fn close(&mut self) {
        self.channel.close();
    }

    /// Fills the batch with up to `limit` commands if it is empty, and returns its length. Returns
    /// 0 once the queue is closed and drained.
    pub(super) fn poll_batch(&mut self, cx: &mut Context<'_>, limit: usize) -> Poll<usize> {
        if self.batch.is_empty() && !self.backlog.is_empty() {
            self.batch_backlog(limit);
        }
        if self.batch.is_empty() {
            self.channel.poll_recv_many(cx, &mut self.batch, limit)
        } else {
            Poll::Ready(self.batch.len())
        }
    }

    /// Moves up to `limit` commands from the backlog to the batch.
    fn batch_backlog(&mut self, limit: usize) {
        let count = limit.min(self.backlog.len());
        self.batch.extend(self.backlog.drain(..count));
        self.backlog_len.store(self.backlog.len(), Relaxed);
    }

    /// Discards the abandoned requests, so that they do not accumulate during an outage. The other
    /// commands keep their order.
    pub(super) fn discard_abandoned(&mut self) {
        let mut commands = Vec::from(std::mem::take(&mut self.backlog));
        for _ in 0..self.channel.len() {
            commands.extend(self.channel.try_recv());
            self.backlog_len.store(commands.len(), Relaxed);
        }
        commands.retain(|command| !matches!(command, Command::Request(it) if it.is_abandoned()));
        // A later read may rely on a sync whose reply was dropped, but one of a series suffices.
        commands.dedup_by(|next, previous| is_dropped_sync(previous) && is_dropped_sync(next));
        self.backlog_len.store(commands.len(), Relaxed);
        self.backlog = commands.into();
    }

    /// Encodes the batch into the connection's output.
    pub(super) fn send_batch(&mut self, connection: &mut Connection, registry: &mut Registry) {
        // One barrier covers all reads that were issued before it is sent.
        let mut synced = false;
        for command in self.batch.drain(..) {
            match command {
                Command::Request(request) => {
                    if request.retraction.as_ref().is_some_and(|it| !it.try_send()) {
                        continue;
                    }
                    if request.synced && !synced {
                        connection.send_barrier();
                        synced = true;
                    }
                    connection.send(request, registry);
                }
                Command::Auth(credential, respond) => {
                    connection.send_auth(self.auths.len(), &credential);
                    self.auths.push(Auth {
                        credential,
                        respond: Some(respond),
                    });
                }
            }
        }
    }

    /// Makes requests that a server did not execute the next batch.
    pub(super) fn requeue(&mut self, requests: Vec<Request>) {
        self.batch = requests.into_iter().map(Command::Request).collect();
    }

    /// Fails the queued requests. Credentials are kept, because they are sent on every connection.
    pub(super) fn fail_requests(&mut self, mut failure: Failure, metrics: &Metrics) {
        self.batch_backlog(usize::MAX);
        let mut commands = std::mem::take(&mut self.batch);
        for _ in 0..self.channel.len() {
            commands.extend(self.channel.try_recv());
        }
        for command in commands {
            match command {
                Command::Request(request) => {
                    metrics.unanswered(request.operation);
                    let _ = request.respond.send(Err(failure.clone()));
                }
                Command::Auth(credential, respond) => {
                    // With this credential, the requests after it may succeed on a retry.
                    failure = Failure::Lost { sent: false };
                    self.auths.push(Auth {
                        credential,
                        respond: Some(respond),
                    });
                }
            }
        }
    }

    /// Closes the queue and fails every waiting caller with the error that ended the session.
    pub(super) fn fail_all(&mut self, error: &Error) {
        self.channel.close();
        self.batch_backlog(usize::MAX);
        let mut commands = std::mem::take(&mut self.batch);
        commands.extend(std::iter::from_fn(|| self.channel.try_recv().ok()));
        for command in commands {
            let (Command::Request(Request { respond, .. }) | Command::Auth(_, respond)) = command;
            let _ = respond.send(Err(Failure::Ended(error.clone())));
        }
        for respond in self.auths.drain(..).filter_map(|auth| auth.respond) {
            let _ = respond.send(Err(Failure::Ended(error.clone())));
        }
    }

    pub(super) fn credential(&self, index: usize) -> Option<&Credential> {
        self.auths.get(index).map(|auth| &auth.credential)
    }

    pub(super) fn credentials(&self) -> impl ExactSizeIterator<Item = &Credential> {
        self.auths.iter().map(|auth| &auth.credential)
    }

    /// Returns the credentials for the next session. One whose `add_auth` is still pending is left
    /// out, because that call fails with this session.
    pub(super) fn established_credentials(&self) -> Vec<Credential> {
        let established = self.auths.iter().filter(|auth| auth.respond.is_none());
        established.map(|auth| auth.credential.clone()).collect()
    }

    /// Passes the server's response to the caller that added the credential at `index`, if any.
    pub(super) fn complete_auth(&mut self, index: usize, code: ErrorCode) {
        if let Some(respond) = self
            .auths
            .get_mut(index)
            .and_then(|auth| auth.respond.take())
        {
            let _ = respond.send(Ok(Response {
                xid: xid::AUTH,
                zxid: 0,
                code,
                body: Bytes::new(),
            }));
        }
    }
}

fn is_dropped_sync(command: &Command) -> bool {
    matches!(command, Command::Request(it) if it.operation == OpCode::Sync && it.respond.is_closed())
}
