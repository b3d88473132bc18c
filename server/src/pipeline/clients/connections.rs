//! The registry of client connections, indexed by id, session and address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use hashbrown::HashMap;
use parking_lot::Mutex;
use quorate_proto::SessionId;
use tokio::sync::Notify;

use super::connection::{Connection, Flag};
use super::ports::ClientPort;
use crate::clock::Clock;
use crate::config::Config;

/// All open connections.
#[derive(Debug)]
pub(crate) struct Connections {
    next_id: AtomicU64,
    open: Mutex<OpenConnections>,
    /// Notified whenever a connection closes.
    closed: Notify,
    /// The connection limits of each port: per client address, and in total.
    max_per_address: Option<u32>,
    max_total: Option<u32>,
    /// The server-wide count of requests that are queued or not yet applied.
    outstanding: Arc<AtomicI64>,
    clock: Clock,
}

#[derive(Debug, Default)]
struct OpenConnections {
    by_id: HashMap<u64, Arc<Connection>>,
    by_session: HashMap<SessionId, u64>,
    /// Connection counts for the limits, per address and in total. Each port is limited separately.
    by_address: HashMap<(ClientPort, IpAddr), u32>,
    totals: [u32; 2],
}

impl Connections {
    /// Creates the registry, whose connections count their requests in `outstanding`.
    pub(in crate::pipeline) fn new(
        config: &Config,
        clock: Clock,
        outstanding: Arc<AtomicI64>,
    ) -> Self {
        Connections {
            next_id: AtomicU64::new(0),
            open: Mutex::default(),
            closed: Notify::new(),
            max_per_address: config.max_client_cnxns,
            max_total: config.max_cnxns,
            outstanding,
            clock,
        }
    }

    /// Creates a connection without registering it.
    pub(in crate::pipeline) fn create(&self, id: u64, address: SocketAddr) -> Connection {
        let mut connection = Connection::new(id, address, self.clock.time_of_day());
        connection.outstanding = Arc::clone(&self.outstanding);
        connection
    }

    /// Registers an accepted connection. Beyond the limits, or if the process `lacks_descriptors`,
    /// it may only send a four-letter word, so that a full server can still be monitored.
    pub(in crate::pipeline) fn add(
        &self,
        address: SocketAddr,
        port: ClientPort,
        lacks_descriptors: bool,
    ) -> Arc<Connection> {
        let id = self.next_id.fetch_add(1, Relaxed);
        let mut connection = self.create(id, address);
        connection.port = port;
        let mut open = self.open.lock();
        let client = (port, address.ip());
        let of_client = open.by_address.get(&client).map_or(0, |count| *count);
        let is_full = |most: Option<u32>, count| most.is_some_and(|most| most > 0 && count >= most);
        connection.is_for_words = lacks_descriptors
            || is_full(self.max_per_address, of_client)
            || is_full(self.max_total, open.totals[port as usize]);
        if !connection.is_for_words {
            *open.by_address.entry(client).or_default() += 1;
            open.totals[port as usize] += 1;
        }
        let connection = Arc::new(connection);
        open.by_id.insert(id, Arc::clone(&connection));
        connection
    }

    /// Removes a closed connection. Returns its session, unless that already has a newer
    /// connection.
    pub(in crate::pipeline) fn remove(&self, connection: &Connection) -> Option<SessionId> {
        let mut open = self.open.lock();
        open.by_id.remove(&connection.id())?;
        if !connection.is_for_words {
            open.totals[connection.port as usize] -= 1;
            let client = (connection.port, connection.address().ip());
            if let Some(count) = open.by_address.get_mut(&client) {
                *count -= 1;
                if *count == 0 {
                    open.by_address.remove(&client);
                }
            }
        }
        let session = connection.attached();
        let session = session.filter(|id| open.by_session.get(id) == Some(&connection.id()));
        if let Some(session) = session {
            open.by_session.remove(&session);
        }
        drop(open);
        self.closed.notify_waiters();
        session
    }

    /// Attaches `connection` to the session, and closes the session's previous connection.
    pub(in crate::pipeline) fn attach(&self, session: SessionId, connection: &Connection) {
        connection.attach(session);
        let mut open = self.open.lock();
        let before = open.by_session.insert(session, connection.id());
        if let Some(before) = before.and_then(|id| open.by_id.get(&id)) {
            before.close();
        }
    }

    /// Closes the local connection, if any, of a session that has ended or moved. Replies that are
    /// ready are still sent.
    pub(crate) fn close_session(&self, session: SessionId) {
        let mut open = self.open.lock();
        let id = open.by_session.remove(&session);
        if let Some(connection) = id.and_then(|id| open.by_id.get(&id)) {
            connection.close();
        }
    }

    /// Returns the number of connections that have a session, which excludes four-letter words.
    #[cfg(feature = "http")]
    pub(crate) fn client_count(&self) -> usize {
        self.open.lock().by_session.len()
    }

    /// Returns whether the session has a connection on this server.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        self.open.lock().by_session.contains_key(&session)
    }

    /// Returns the client's address, if the session has a connection on this server.
    pub(in crate::pipeline) fn address_of(&self, session: SessionId) -> Option<SocketAddr> {
        let open = self.open.lock();
        Some(open.by_id.get(open.by_session.get(&session)?)?.address())
    }

    /// Marks a session's connection as abandoned because the log shows its client at another
    /// server. A connection that is still in its handshake is exempt: the transaction predates it.
    pub(crate) fn supersede(&self, session: SessionId) {
        let open = self.open.lock();
        let connection = open.by_session.get(&session);
        let connection = connection.and_then(|id| open.by_id.get(id));
        if let Some(connection) = connection.filter(|connection| connection.has(Flag::Admitted)) {
            connection.set(Flag::Abandoned);
        }
    }

    /// Calls `act` for each connection.
    pub(crate) fn for_each(&self, act: impl Fn(&Connection)) {
        let open = self.open.lock();
        open.by_id.values().for_each(|connection| act(connection));
    }

    /// Closes the connections for which `which` returns true.
    pub(crate) fn close_if(&self, which: impl Fn(&Connection) -> bool) {
        self.for_each(|connection| {
            if which(connection) {
                connection.close();
            }
        });
    }

    /// Returns the given percentage of the connections that have a session, chosen arbitrarily by
    /// hash order.
    #[cfg(feature = "http")]
    pub(crate) fn share(&self, percentage: usize) -> Vec<Arc<Connection>> {
        let open = self.open.lock();
        let connections = open.by_id.values().filter(|one| one.session().is_some());
        let count = (connections.clone().count() * percentage + 50) / 100;
        connections.take(count).cloned().collect()
    }

    /// Returns all connections, in no particular order.
    pub(crate) fn all(&self) -> Vec<Arc<Connection>> {
        self.open.lock().by_id.values().cloned().collect()
    }

    /// Aborts a connection, discarding its unsent output.
    pub(in crate::pipeline) fn discard(&self, id: u64) {
        let open = self.open.lock();
        if let Some(connection) = open.by_id.get(&id) {
            connection.discard();
        }
    }

    /// Aborts the connections with the largest backlogs until the total unread output is at most
    /// `most` bytes.
    pub(in crate::pipeline) fn shed_unread(&self, most: usize) {
        let connections = self.all().into_iter();
        let connections = connections.map(|connection| (connection.backlog(), connection));
        let mut behind: Vec<_> = connections.filter(|(unread, _)| *unread > 0).collect();
        let mut total: usize = behind.iter().map(|(unread, _)| unread).sum();
        if total <= most {
            return;
        }
        behind.sort_by_key(|(unread, _)| *unread);
        while total > most
            && let Some((unread, connection)) = behind.pop()
        {
            total -= unread;
            if !connection.has(Flag::Discarded) {
                tracing::warn!(
                    address = %connection.address(), unread,
                    "closing connection: client does not read its responses"
                );
                connection.discard();
            }
        }
    }

    /// Waits until there are no connections. Cancel safe.
    pub(crate) async fn wait_until_closed(&self) {
        loop {
            let closed = self.closed.notified();
            if self.len() == 0 {
                return;
            }
            closed.await;
        }
    }

    /// Returns the number of connections.
    pub(crate) fn len(&self) -> usize {
        self.open.lock().by_id.len()
    }
}
