//! Keeps two hosts with the same server id from replacing each other's connections
//! (spec: quorum protocol, section 3).

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::refusal_log::RefusalLog;
use super::resolver;
use crate::config::HostPort;
use crate::zab::ServerId;

/// How long a connection waits for a name lookup, and for its predecessor to close.
/// The wait also limits the rate at which a rejected host retries.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// How long a host may take to respond. This allows for one retransmission.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Reserves a server id for the host of a connection, until it is dropped.
pub(super) type Claim = Arc<IpAddr>;

/// The hosts from which members are connected to one port.
#[derive(Debug)]
pub(super) struct Claims {
    holders: Mutex<BTreeMap<ServerId, Weak<IpAddr>>>,
    refusals: RefusalLog<ServerId>,
    replacements: RefusalLog<ServerId>,
}

impl Claims {
    pub(super) fn new() -> Self {
        Claims {
            holders: Mutex::default(),
            refusals: RefusalLog::new(),
            replacements: RefusalLog::new(),
        }
    }

    /// Admits a connection of server `sid`, whose `server` line has the addresses `listed`. Returns
    /// `None` if it comes from another address, and a different host is connected with that id.
    pub(super) async fn admit(
        &self,
        sid: ServerId,
        from: IpAddr,
        listed: Vec<HostPort>,
    ) -> Option<Claim> {
        let claim = Arc::new(from.to_canonical());
        // Servers outside the configuration, such as probes, may share an id.
        let Some(port) = listed.first().map(|address| address.port) else {
            return Some(claim);
        };
        let Err(holder) = self.try_claim(sid, &claim) else {
            return Some(claim);
        };
        if is_listed(*claim, listed).await || !responds(holder, port).await {
            if self.replacements.is_new(*claim, sid) {
                tracing::warn!("server {sid} has connected from {claim}, replacing {holder}");
            }
            self.holders.lock().insert(sid, Arc::downgrade(&claim));
            return Some(claim);
        }
        sleep(GRACE_PERIOD).await;
        let Err(holder) = self.try_claim(sid, &claim) else {
            return Some(claim);
        };
        if self.refusals.is_new(*claim, sid) {
            tracing::error!(
                "connection refused: duplicate server id {sid}: {claim} uses the same id as {holder}, \
                 which is still connected. Stop the host that was replaced, or correct its myid"
            );
        }
        None
    }

    /// Records a claim, or returns the other host that holds the id.
    fn try_claim(&self, sid: ServerId, claim: &Claim) -> Result<(), IpAddr> {
        let mut holders = self.holders.lock();
        let holder = holders.entry(sid).or_default();
        if let Some(other) = holder.upgrade().filter(|other| other != claim) {
            return Err(*other);
        }
        *holder = Arc::downgrade(claim);
        Ok(())
    }
}

/// Returns whether a host is up. Its connections stay open for a while after it has lost power.
async fn responds(host: IpAddr, port: u16) -> bool {
    match timeout(PROBE_TIMEOUT, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

async fn is_listed(ip: IpAddr, listed: Vec<HostPort>) -> bool {
    for HostPort { host, port } in listed {
        let found = resolver::SYSTEM.resolve(&host, port, GRACE_PERIOD).await;
        if found
            .iter()
            .flatten()
            .any(|it| it.ip().to_canonical() == ip)
        {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn unresponsive_host_loses_its_claim() {
        // With a full backlog, the kernel ignores further connections.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let _queued = TcpStream::connect(address).await.unwrap();
        let claims = Claims::new();
        let listed = vec![HostPort::new("127.0.0.1", address.port())];
        let _old = claims
            .admit(ServerId(3), address.ip(), listed.clone())
            .await
            .unwrap();
        let moved = claims.admit(ServerId(3), [127, 0, 0, 2].into(), listed);
        assert!(moved.await.is_some());
    }

    #[tokio::test]
    async fn connected_host_yields_only_to_itself_and_to_the_listed_host() {
        let claims = Claims::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let listed = || vec![HostPort::new("127.0.0.1", port)];
        let admit = |host| claims.admit(ServerId(3), IpAddr::from([127, 0, 0, host]), listed());
        let _first = admit(2).await.unwrap();
        let _again = admit(2).await.unwrap();
        assert_eq!(admit(3).await, None);
        let replacement = admit(1).await.unwrap();
        assert_eq!(admit(2).await, None);
        drop(replacement);
        assert!(admit(2).await.is_some());
    }
}
