//! Resolves the host names of servers, and remembers their addresses for when the name server is
//! slow or fails (spec: client behaviour, section 1).

use std::collections::BTreeMap;
use std::future::pending;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::connect_string::Server;

/// How long a lookup may take before the last known addresses are used.
const FALLBACK_DELAY: Duration = Duration::from_millis(100);
/// How long a name without known addresses may keep the client from servers that have some.
const SKIP_DELAY: Duration = Duration::from_millis(500);

/// The names that this process uses. Sharing them bounds the threads that a name server can block.
static NAMES: Mutex<BTreeMap<String, Weak<Name>>> = Mutex::new(BTreeMap::new());

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A host name or an IP address. All values for one name share one lookup at a time, and its last
/// successful result, which is forgotten when the last value is dropped.
#[derive(Clone)]
pub struct HostName(Arc<Name>);

struct Name {
    host: String,
    lookup: Box<Lookup>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The result of the last successful lookup, without ports.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed, if it did.
    error: Option<Arc<io::Error>>,
    /// When the lookup in flight started.
    started: Option<Instant>,
}

impl HostName {
    /// Returns the name, without looking it up.
    pub fn new(host: &str) -> Self {
        let system = |host: &str| Ok((host, 0).to_socket_addrs()?.collect());
        Self::with_lookup(host, Box::new(system))
    }

    fn with_lookup(host: &str, lookup: Box<Lookup>) -> Self {
        let mut names = NAMES.lock();
        if let Some(name) = names.get(host).and_then(Weak::upgrade) {
            return HostName(name);
        }
        let name = Arc::new(Name {
            host: host.to_owned(),
            lookup,
            state: watch::Sender::default(),
        });
        names.retain(|_, name| name.strong_count() > 0);
        names.insert(host.to_owned(), Arc::downgrade(&name));
        HostName(name)
    }

    /// Looks the name up, and returns its addresses, or the last known ones if the lookup is slow
    /// or fails. The lookup continues if the future is dropped.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the lookup fails and no address is known.
    pub async fn resolve(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.start_lookup();
        let started = self.0.state.borrow().started;
        match started {
            Some(started) if self.has_addresses() => {
                let limit = FALLBACK_DELAY.saturating_sub(started.elapsed());
                let _ = timeout(limit, self.lookup_finished()).await;
            }
            _ => self.lookup_finished().await,
        }
        self.0.state.borrow().result(port)
    }

    /// Starts a lookup unless one is in flight.
    fn start_lookup(&self) {
        if let Ok(ip) = self.0.host.parse::<IpAddr>() {
            return self.finish_lookup(Ok(vec![(ip, 0).into()]));
        }
        let starts = self.0.state.send_if_modified(|state| {
            let starts = state.started.is_none();
            state.started.get_or_insert_with(Instant::now);
            starts
        });
        if starts {
            let name = self.clone();
            // Not Tokio's blocking pool: a runtime that shuts down would wait for a hung lookup.
            let spawned = thread::Builder::new()
                .name("quorate-resolver".to_owned())
                .spawn(move || name.finish_lookup((name.0.lookup)(&name.0.host)));
            if let Err(error) = spawned {
                self.finish_lookup(Err(error));
            }
        }
    }

    fn finish_lookup(&self, result: io::Result<Vec<SocketAddr>>) {
        if let Err(error) = &result
            && self.has_addresses()
            && self.0.state.borrow().error.is_none()
        {
            warn!(host = self.0.host, %error, "cannot resolve a server; using its last known addresses");
        }
        self.0.state.send_modify(|state| {
            state.started = None;
            match result {
                Ok(addresses) => {
                    state.addresses = addresses;
                    state.error = None;
                }
                Err(error) => state.error = Some(Arc::new(error)),
            }
        });
    }

    /// Waits for the lookup in flight, but not for one that another caller starts later.
    async fn lookup_finished(&self) {
        let started = self.0.state.borrow().started;
        if started.is_some() {
            self.wait_until(|state| state.started != started).await;
        }
    }

    async fn wait_until(&self, holds: impl FnMut(&State) -> bool) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.state.subscribe().wait_for(holds).await;
    }

    fn has_addresses(&self) -> bool {
        self.0.state.borrow().has_addresses()
    }
}

impl State {
    fn has_addresses(&self) -> bool {
        !self.addresses.is_empty()
    }

    fn result(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Some(error) = self.error.as_ref().filter(|_| !self.has_addresses()) {
            // The standard library has no `ErrorKind` for resolver failures.
            return Err(io::Error::new(io::ErrorKind::NotFound, Arc::clone(error)));
        }
        let mut addresses = self.addresses.clone();
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }
}

/// The names in a server list. Holding them keeps their addresses known.
#[derive(Clone, Default)]
pub(crate) struct ServerNames(Arc<[HostName]>);

impl ServerNames {
    /// Starts to look up all names, so that a failover does not depend on the name server.
    pub(crate) fn look_up(servers: &[Server]) -> Self {
        let names = servers.iter().map(|server| HostName::new(&server.host));
        ServerNames(names.inspect(HostName::start_lookup).collect())
    }

    /// Completes when the client should stop waiting for a lookup, and try a server whose address
    /// it knows.
    pub(crate) async fn time_to_skip(&self) {
        let names = self.0.iter();
        let mut known: FuturesUnordered<_> = names
            .map(|name| name.wait_until(State::has_addresses))
            .collect();
        known.next().await;
        sleep(SKIP_DELAY).await;
    }

    /// Completes with a server's addresses if the lookup in flight shows that they are no longer
    /// the `old` ones.
    pub(crate) async fn moved(
        &self,
        server: &Server,
        old: &[Option<SocketAddr>],
    ) -> Vec<SocketAddr> {
        if let Some(name) = self.0.iter().find(|name| name.0.host == server.host) {
            name.lookup_finished().await;
            let new = name
                .0
                .state
                .borrow()
                .result(server.port)
                .unwrap_or_default();
            if new.len() != old.len() || new.iter().any(|new| !old.contains(&Some(*new))) {
                return new;
            }
        }
        pending().await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use quorate_proto::ErrorCode;
    use quorate_testkit::soon;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::Client;

    type Reply = io::Result<Vec<SocketAddr>>;

    /// Registers a name whose lookups each block until a reply is sent.
    fn scripted(host: &str) -> (HostName, mpsc::Sender<Reply>) {
        let (replies, next) = mpsc::channel();
        let next = Mutex::new(next);
        let ended = |_| Err(io::ErrorKind::BrokenPipe.into());
        let lookup = move |_: &str| next.lock().recv().unwrap_or_else(ended);
        (HostName::with_lookup(host, Box::new(lookup)), replies)
    }

    fn at(host: u8, port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, host], port).into()]
    }

    async fn listen() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    /// Starts a client that tries the servers in order, and whose attempts never time out.
    fn connect(servers: &str) -> Client {
        let builder = Client::builder().session_timeout(Duration::from_secs(3600));
        builder.shuffle(false).connect_lazy(servers).unwrap()
    }

    #[tokio::test]
    async fn abandoned_lookup_serves_later_callers_while_the_name_server_hangs_or_fails() {
        let (name, replies) = scripted("slow.test");
        timeout(Duration::ZERO, name.resolve(7)).await.unwrap_err();
        replies.send(Ok(at(1, 0))).unwrap();
        soon("the lookup", name.lookup_finished()).await;
        assert_eq!(
            soon("the fallback", name.resolve(7)).await.unwrap(),
            at(1, 7)
        );
        drop(replies);
        soon("the failure", name.lookup_finished()).await;
        assert_eq!(name.resolve(7).await.unwrap(), at(1, 7));
    }

    #[tokio::test]
    async fn client_fails_over_to_a_name_that_it_resolved_in_advance() {
        let ((first, one), (second, two)) = (listen().await, listen().await);
        let (name, replies) = scripted("spare.test");
        replies.send(Ok(at(1, 0))).unwrap();
        let _client = connect(&format!("127.0.0.1:{one},spare.test:{two}"));
        soon("the lookup", name.wait_until(State::has_addresses)).await;
        drop(name);
        drop(soon("the first server", first.accept()).await);
        soon("the second server", second.accept()).await.unwrap();
    }

    #[tokio::test]
    async fn client_skips_a_hung_lookup_for_a_known_address() {
        let (listener, port) = listen().await;
        let _hung = scripted("hung.test");
        let _client = connect(&format!("hung.test:{port},127.0.0.1:{port}"));
        soon("the known server", listener.accept()).await.unwrap();
    }

    /// Grants a session of an hour, and responds to every request that its znode does not exist.
    async fn serve(stream: &mut TcpStream) -> io::Result<()> {
        let read = async |stream: &mut TcpStream| {
            let mut frame = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut frame).await.map(|_| frame)
        };
        read(stream).await?;
        // The length, the protocol version, the timeout, the session id, and the password's length.
        let fields = [36, 0, 3_600_000, 0, 1, 16].map(i32::to_be_bytes);
        stream.write_all(fields.as_flattened()).await?;
        stream.write_all(&[0; 16]).await?;
        loop {
            let xid = i32::from_be_bytes(*read(stream).await?.first_chunk().unwrap());
            // The length, the xid, the zxid, and the error.
            let fields = [16, xid, 0, 1, ErrorCode::NO_NODE.0].map(i32::to_be_bytes);
            stream.write_all(fields.as_flattened()).await?;
        }
    }

    #[tokio::test]
    async fn client_retries_the_address_of_a_lost_connection_last() {
        // The client shuffles the addresses, so a single attempt could be right by chance.
        for attempt in 0..16 {
            let (first, port) = listen().await;
            let host = format!("both-{attempt}.test");
            let second = TcpListener::bind(at(2, port)[0]).await.unwrap();
            let both = |_: &str| Ok([at(1, 0), at(2, 0)].concat());
            let _name = HostName::with_lookup(&host, Box::new(both));
            let client = connect(&format!("{host}:{port}"));
            let accept = async || {
                tokio::select! {
                    accepted = first.accept() => accepted.unwrap().0,
                    accepted = second.accept() => accepted.unwrap().0,
                }
            };
            let mut lost = soon("a connection", accept()).await;
            tokio::select! {
                ended = serve(&mut lost) => panic!("the connection has ended: {ended:?}"),
                found = soon("a response", client.exists("/a")) => assert_eq!(found.unwrap(), None),
            }
            let address = lost.local_addr().unwrap();
            drop(lost);
            let next = soon("the next connection", accept()).await;
            assert_ne!(next.local_addr().unwrap(), address);
        }
    }

    #[tokio::test]
    async fn client_leaves_an_unresponsive_address_when_a_slow_lookup_replaces_it() {
        let (old, port) = listen().await;
        let new = TcpListener::bind(at(2, port)[0]).await.unwrap();
        let (_name, replies) = scripted("moved.test");
        replies.send(Ok(at(1, 0))).unwrap();
        let _client = connect(&format!("moved.test:{port}"));
        drop(soon("the first attempt", old.accept()).await);
        let _unanswered = soon("the fallback", old.accept()).await;
        replies.send(Ok(at(2, 0))).unwrap();
        soon("the new address", new.accept()).await.unwrap();
    }
}
