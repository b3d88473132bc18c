//! Keeps two hosts with the same server id from replacing each other's quorum connections
//! (spec: quorum protocol, section 3).
//!
//! A claim ends with its connection, which the leader closes when it stops delivering packets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::refusal_log::RefusalLog;
use super::resolver;
use crate::config::HostPort;
use crate::zab::ServerId;

/// How long a connection waits for a name lookup, and for its predecessor to close.
/// The wait also limits the rate at which a rejected host retries.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Reserves a server id for the host of a connection, until it is dropped.
pub(super) type Claim = Arc<IpAddr>;

/// The hosts from which learners are connected.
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
        // Servers outside the configuration may share an id.
        if listed.is_empty() {
            return Some(claim);
        }
        let Err(holder) = self.try_claim(sid, &claim) else {
            return Some(claim);
        };
        if is_listed(*claim, listed).await {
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
                 whose connection has not timed out. If both are running, stop one. Then correct its \
                 myid, or give it a new directory if it is a replica"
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

async fn is_listed(ip: IpAddr, listed: Vec<HostPort>) -> bool {
    for HostPort { host, port, .. } in listed {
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
    use super::*;

    #[tokio::test]
    async fn connected_host_yields_only_to_itself_and_to_the_listed_host() {
        let claims = Claims::new();
        let listed = || vec![HostPort::new("127.0.0.1", 2888)];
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
