//! Matches a certificate against the address of a connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Certificate;
use crate::config::TlsSettings;

/// The timeout for a reverse lookup and its confirmation. Each takes 5 s longer for every name
/// server that is down.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a confirmed name is reused. It authorizes a peer, so it must not last indefinitely.
const NAME_LIFETIME: Duration = Duration::from_secs(30);

/// The recently confirmed names. If a connection times out during a slow lookup, the next one
/// finds the result here.
static CONFIRMED: Mutex<BTreeMap<IpAddr, (String, Instant)>> = Mutex::new(BTreeMap::new());

impl Certificate {
    /// Returns true if the certificate is valid for the name that `address` has in reverse DNS.
    /// That name must resolve to the address again, because the owner of an address controls its
    /// PTR record. Blocks.
    pub fn covers_name_of(&self, address: IpAddr) -> bool {
        dns_lookup::lookup_addr(&address).is_ok_and(|name| {
            let resolves = || (&*name, 0).to_socket_addrs().into_iter().flatten();
            let matches = self.covers(&name) && resolves().any(|found| found.ip() == address);
            if matches {
                let mut confirmed = CONFIRMED.lock();
                confirmed.retain(|_, (_, at)| at.elapsed() < NAME_LIFETIME);
                confirmed.insert(address, (name, Instant::now()));
            }
            matches
        })
    }

    /// Runs [`Certificate::covers_name_of`] on the blocking pool, with a timeout, unless a recently
    /// confirmed name matches.
    pub(crate) async fn matches_reverse_dns(&self, address: IpAddr) -> bool {
        let matches =
            |(name, at): &(String, Instant)| at.elapsed() < NAME_LIFETIME && self.covers(name);
        if CONFIRMED.lock().get(&address).is_some_and(matches) {
            return true;
        }
        let certificate = self.clone();
        let lookup = spawn_blocking(move || certificate.covers_name_of(address));
        matches!(timeout(LOOKUP_TIMEOUT, lookup).await, Ok(Ok(true)))
    }

    /// Checks that a client's certificate is valid for its address, if the settings require that.
    /// `localhost` names the loopback addresses without DNS (RFC 6761).
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::InvalidData`] if it is not.
    pub(crate) async fn verify_client_host(
        &self,
        settings: &TlsSettings,
        address: IpAddr,
    ) -> io::Result<()> {
        if !(settings.verify_host_name && settings.verify_client_host_name)
            || self.covers(&address.to_string())
            || address.to_canonical().is_loopback() && self.covers("localhost")
            || settings.allow_reverse_dns && self.matches_reverse_dns(address).await
        {
            return Ok(());
        }
        let reason = format!(
            "the certificate of {} is valid for {}, and not for {address}; reissue it, or see \
             ssl.allowReverseDnsLookup and ssl.clientHostnameVerification",
            self.subject,
            self.hosts.join(", "),
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}
