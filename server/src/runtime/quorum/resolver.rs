//! Resolves the host names of members, and falls back to their last known addresses, so that an
//! ensemble can elect a leader during a DNS outage.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::Mutex;
use quorate_proto::dial;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::MemberRuntime;
use crate::config::look_up;
use crate::log_relay;

/// How long a lookup may take before the last known addresses are used. A follower has little more
/// than a second to connect to a new leader.
const FALLBACK_DELAY: Duration = Duration::from_millis(100);
/// How often the names of all members are resolved in the background.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// How often that is retried for a name that has never resolved.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The resolver of this process, which uses the system's name service.
pub(crate) static SYSTEM: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|host| look_up(host, 0)));

/// Connects to a member, at its last known address if the name server is slow or fails. The `limit`
/// applies to the lookup, and again to the connection.
pub(crate) async fn connect(host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
    let addresses = SYSTEM.resolve(host, port, limit).await?;
    let (stream, _) = dial::connect(&addresses, limit).await?;
    Ok(stream)
}

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Runs at most one lookup per name at a time, and remembers the last successful result.
pub(crate) struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<HashMap<String, watch::Sender<Name>>>,
}

#[derive(Debug, Default)]
struct Name {
    /// The result of the last successful lookup, without ports.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed, if it did.
    error: Option<io::Error>,
    /// When the last lookup started.
    started: Option<Instant>,
    in_flight: bool,
}

impl Resolver {
    fn new(lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Resolver {
            lookup: Arc::new(lookup),
            names: Mutex::default(),
        }
    }

    /// Returns the addresses of `host`, at least one. The name is looked up on every call, because
    /// the member may have moved. Waits up to `limit` if no earlier result is known. Cancel safe.
    pub(crate) async fn resolve(
        &self,
        host: &str,
        port: u16,
        limit: Duration,
    ) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![(ip, port).into()]);
        }
        let mut name = self.start_lookup(host, |_| true);
        let limit = name.borrow().time_to_wait(limit);
        let _ = timeout(limit, name.wait_for(|name| !name.in_flight))
            .await
            .map(drop);
        let name = name.borrow();
        let mut addresses = name.addresses.clone();
        addresses
            .iter_mut()
            .for_each(|address| address.set_port(port));
        match &name.error {
            _ if !addresses.is_empty() => Ok(addresses),
            Some(error) if !name.in_flight => Err(io::Error::new(error.kind(), error.to_string())),
            _ => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("lookup of {host} timed out"),
            )),
        }
    }

    /// Returns the last known addresses of `host` without waiting, and refreshes them if necessary.
    pub(super) fn last_known(&self, host: &str) -> Vec<IpAddr> {
        if let Ok(ip) = host.parse() {
            return vec![ip];
        }
        let is_old = |started: Instant| started.elapsed() >= REFRESH_INTERVAL;
        let name = self.start_lookup(host, |name| name.started.is_none_or(is_old));
        name.borrow().addresses.iter().map(SocketAddr::ip).collect()
    }

    /// Starts a lookup if `host` has no known address or was last looked up long ago.
    fn refresh(&self, host: &str) {
        let is_old = |started: Instant| started.elapsed() >= REFRESH_INTERVAL;
        if host.parse::<IpAddr>().is_err() {
            self.start_lookup(host, |name| {
                name.addresses.is_empty() || name.started.is_none_or(is_old)
            });
        }
    }

    /// Starts a lookup if one `is_due` and none is in flight.
    fn start_lookup(&self, host: &str, is_due: impl Fn(&Name) -> bool) -> watch::Receiver<Name> {
        let name = self
            .names
            .lock()
            .entry(host.to_owned())
            .or_default()
            .clone();
        let starts = name.send_if_modified(|name| {
            let starts = !name.in_flight && is_due(name);
            if starts {
                name.in_flight = true;
                name.started = Some(Instant::now());
            }
            starts
        });
        if starts {
            let lookup = Arc::clone(&self.lookup);
            let owned = host.to_owned();
            let sender = name.clone();
            // Not Tokio's blocking pool: a runtime that shuts down would wait for a hung lookup.
            let spawned =
                thread::Builder::new()
                    .name("resolver".to_owned())
                    .spawn(log_relay::inherit(move || {
                        let result = lookup(&owned);
                        sender.send_modify(|name| name.finish(&owned, result));
                    }));
            if let Err(error) = spawned {
                name.send_modify(|name| name.finish(host, Err(error)));
            }
        }
        name.subscribe()
    }
}

impl Name {
    /// Returns how much longer a caller waits for the lookup in flight.
    fn time_to_wait(&self, limit: Duration) -> Duration {
        match self.started {
            Some(started) if !self.addresses.is_empty() => {
                FALLBACK_DELAY.saturating_sub(started.elapsed()).min(limit)
            }
            _ => limit,
        }
    }

    fn finish(&mut self, host: &str, result: io::Result<Vec<SocketAddr>>) {
        self.in_flight = false;
        let error = match result {
            Ok(addresses) if !addresses.is_empty() => {
                self.addresses = addresses;
                self.error = None;
                return;
            }
            Ok(_) => io::ErrorKind::NotFound.into(),
            Err(error) => error,
        };
        if let (Some(address), None) = (self.addresses.first(), &self.error) {
            let address = address.ip();
            tracing::warn!(host, %address, %error, "cannot resolve a member; using its last known address");
        }
        self.error = Some(error);
    }
}

impl MemberRuntime {
    /// Keeps an address known for every member. A follower may never have dialled the member that
    /// becomes its next leader.
    pub(super) async fn refresh_addresses(self: Arc<Self>) {
        loop {
            for config in self.member.configs() {
                let members = config.members.servers.values();
                for address in members.flat_map(|member| &member.addresses) {
                    SYSTEM.refresh(&address.host);
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use quorate_testkit::{PATIENCE, soon, until};

    use super::*;

    type Reply = io::Result<Vec<SocketAddr>>;

    /// Returns a resolver whose lookups each block until a reply is sent.
    fn scripted() -> (Resolver, mpsc::Sender<Reply>) {
        let (replies, next) = mpsc::channel();
        let next = Mutex::new(next);
        let ended = |_| Err(io::ErrorKind::BrokenPipe.into());
        (
            Resolver::new(move |_| next.lock().recv().unwrap_or_else(ended)),
            replies,
        )
    }

    fn at(host: u8, port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, host], port).into()]
    }

    #[tokio::test]
    async fn failed_lookup_falls_back_until_the_name_resolves_again() {
        let (resolver, replies) = scripted();
        let resolve = || resolver.resolve("zk1", 7, PATIENCE);
        replies.send(Err(io::ErrorKind::NotFound.into())).unwrap();
        assert_eq!(resolve().await.unwrap_err().kind(), io::ErrorKind::NotFound);
        replies.send(Ok(at(1, 0))).unwrap();
        assert_eq!(resolve().await.unwrap(), at(1, 7));
        replies.send(Err(io::ErrorKind::NotFound.into())).unwrap();
        assert_eq!(resolve().await.unwrap(), at(1, 7));
        replies.send(Ok(at(2, 0))).unwrap();
        until("the new address", async || {
            resolve().await.unwrap() == at(2, 7)
        })
        .await;
    }

    #[tokio::test]
    async fn hung_lookup_falls_back_to_an_address_resolved_in_the_background() {
        let (resolver, replies) = scripted();
        replies.send(Ok(at(1, 0))).unwrap();
        resolver.refresh("zk1");
        let is_known = || !resolver.names.lock()["zk1"].borrow().addresses.is_empty();
        until("the first lookup", async || is_known()).await;
        let resolved = resolver.resolve("zk1", 7, Duration::from_secs(3600));
        assert_eq!(soon("the fallback", resolved).await.unwrap(), at(1, 7));
    }

    #[tokio::test]
    async fn hung_lookup_of_an_unknown_name_times_out() {
        let (resolver, _replies) = scripted();
        let resolved = resolver.resolve("zk1", 7, Duration::from_millis(10)).await;
        assert_eq!(resolved.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
