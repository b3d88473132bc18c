//! The client's side of a login, which always requires mutual authentication.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::error::{Cause, Error};
use crate::gssapi::{self, Context, Credential, MemoryCache, Name, Usage};
use crate::pool::Pool;
use crate::{MAX_TOKEN_BYTES, NO_SECURITY_LAYER, keytab};

/// The threads for the steps of logins, which do not contact the KDC.
static LOGINS: Pool = Pool::new();

/// The source of an initiator's tickets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A key, with which the initiator obtains its own tickets.
    Keytab {
        /// The principal; `None` selects the first one in the keytab.
        principal: Option<String>,
        /// The keytab.
        path: PathBuf,
    },
    /// A ticket cache that `kinit` fills.
    Cache {
        /// The name of the cache; `None` selects the default.
        name: Option<String>,
    },
}

impl Credentials {
    /// Checks that the library loads, and that a keytab is readable. Does not contact the KDC.
    ///
    /// # Errors
    ///
    /// Fails if no ticket could be obtained.
    pub fn verify(&self) -> Result<(), Error> {
        gssapi::load()?;
        match self {
            Credentials::Keytab { path, .. } => keytab::name(path).map(drop),
            Credentials::Cache { .. } => Ok(()),
        }
    }

    fn acquire(&self) -> Result<(Credential, Option<MemoryCache>), Error> {
        gssapi::load()?;
        match self {
            Credentials::Keytab { principal, path } => {
                let keytab = keytab::name(path)?;
                let cache = MemoryCache::new();
                let principal = principal.as_deref();
                let acquire = |keys| {
                    let store = [
                        (c"client_keytab", keys),
                        (c"ccache", cache.name().to_owned()),
                    ];
                    Credential::acquire(principal, Usage::Initiate, &store)
                };
                let selected =
                    principal.and_then(|name| gssapi::with_keys_of(name, &keytab, acquire));
                match selected.unwrap_or_else(|| acquire(keytab)) {
                    Ok(credential) => Ok((credential, Some(cache))),
                    // Without a key, the library reports only that the cache is empty.
                    Err(error) if error.cause == Cause::NoTicket => {
                        let what = format!("{} has no key for this principal", path.display());
                        Err(Error::new(Cause::NoKey, what))
                    }
                    Err(error) => Err(error),
                }
            }
            Credentials::Cache { name } => {
                let store = name.clone().map(|name| (c"ccache", name));
                match Credential::acquire(None, Usage::Initiate, store.as_slice()) {
                    Ok(credential) => Ok((credential, None)),
                    Err(error) if error.cause == Cause::Other => {
                        Err(Error::new(Cause::NoTicket, error.what))
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }
}

/// Shows the principal, or where it comes from.
impl fmt::Display for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Credentials::Keytab {
                principal: Some(principal),
                ..
            } => f.write_str(principal),
            Credentials::Keytab { path, .. } => write!(f, "the principal in {}", path.display()),
            Credentials::Cache { name: Some(name) } => write!(f, "the principal in {name}"),
            Credentials::Cache { name: None } => f.write_str("the principal in the ticket cache"),
        }
    }
}

/// The service to authenticate to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Target {
    /// A principal, which is used as written.
    Principal(String),
    /// A service on a host, whose name is canonicalized as `krb5.conf` specifies.
    HostBased {
        /// The first component of the principal.
        service: String,
        /// The host name.
        host: String,
    },
}

impl Target {
    /// Returns the target on `host`. `service` is either a bare service name, or a principal in
    /// which `_HOST` after the slash stands for the host name in lower case.
    pub fn new(service: &str, host: &str) -> Self {
        let host = host.to_ascii_lowercase();
        if !service.contains(['/', '@']) {
            let service = service.to_owned();
            return Target::HostBased { service, host };
        }
        Target::Principal(match service.split_once("/_HOST") {
            Some((name, realm)) if realm.is_empty() || realm.starts_with('@') => {
                format!("{name}/{host}{realm}")
            }
            _ => service.to_owned(),
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Principal(principal) => f.write_str(principal),
            Target::HostBased { service, host } => write!(f, "{service}/{host}"),
        }
    }
}

/// A ticket for one service. Each has its own credential, because the library locks a credential
/// while it waits for the KDC.
pub(crate) struct Ticket {
    credential: Credential,
    target: Name,
    /// A wall-clock time, because the monotonic clock stops while the machine is suspended.
    expires: SystemTime,
    /// Declared after `credential`, which refers to it.
    _cache: Option<MemoryCache>,
}

impl Ticket {
    /// Obtains a ticket from the KDC, or from the cache of `kinit`. Blocks.
    pub(crate) fn fetch(credentials: &Credentials, target: &Target) -> Result<Ticket, Error> {
        let (credential, cache) = credentials.acquire()?;
        let target = match target {
            Target::Principal(principal) => Name::principal(principal)?,
            Target::HostBased { service, host } => Name::host_based(service, host)?,
        };
        // Creating a token caches the service ticket, and reveals its lifetime.
        let now = SystemTime::now();
        let initiated = Context::new()?.initiate(&credential, &target, None);
        let (_, lifetime) = initiated.map_err(|error| match (error.cause, credentials) {
            (Cause::Expired, Credentials::Cache { .. }) => {
                Error::new(Cause::NoTicket, "the tickets in the cache have expired")
            }
            _ => error,
        })?;
        Ok(Ticket {
            credential,
            target,
            // The library rounds the current time down to a second.
            expires: now + lifetime.saturating_sub(Duration::from_secs(1)),
            _cache: cache,
        })
    }

    /// Returns the remaining lifetime, or `None` if the ticket has expired.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        self.expires.duration_since(SystemTime::now()).ok()
    }
}

/// A login in progress.
pub struct Initiation {
    ticket: Arc<Ticket>,
    context: Context,
    /// Whether the acceptor has proven its identity.
    is_established: bool,
}

impl Initiation {
    /// Begins a login, and returns its first token.
    pub(crate) async fn begin(ticket: Arc<Ticket>) -> Result<(Self, Vec<u8>), Error> {
        let begin = move || {
            let mut context = Context::new()?;
            let (token, _) = context.initiate(&ticket.credential, &ticket.target, None)?;
            let initiation = Initiation {
                ticket,
                context,
                is_established: false,
            };
            Ok((initiation, token))
        };
        LOGINS.run(begin).await
    }

    /// Processes the acceptor's token. Returns the next stage, or `None` after the last one, and
    /// the token to send.
    ///
    /// # Errors
    ///
    /// Fails if the acceptor does not prove its identity, or requires a security layer.
    pub async fn step(self, token: Vec<u8>) -> Result<(Option<Self>, Vec<u8>), Error> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(Error::new(
                Cause::BadToken,
                "the server's token is too long",
            ));
        }
        LOGINS.run(move || self.advance(&token)).await
    }

    fn advance(mut self, token: &[u8]) -> Result<(Option<Self>, Vec<u8>), Error> {
        if !self.is_established {
            if !crate::is_initial_token(token) {
                // No token, or a challenge of DIGEST-MD5.
                return Err(Error::rejected(&[]));
            }
            let Ticket {
                credential, target, ..
            } = &*self.ticket;
            let (response, _) = self.context.initiate(credential, target, Some(token))?;
            self.is_established = true;
            return Ok((Some(self), response));
        }
        let offer = self.context.verify(token)?;
        if !matches!(offer[..], [layers, _, _, _] if layers & NO_SECURITY_LAYER != 0) {
            let what = "the server requires a SASL security layer, which is not supported";
            return Err(Error::new(Cause::BadToken, what));
        }
        // Apache ZooKeeper requires a peer's authorization ID to equal its principal.
        let principal = self.context.initiator()?;
        let choice = [&[NO_SECURITY_LAYER, 0, 0, 0], principal.as_bytes()].concat();
        Ok((None, self.context.wrap(&choice)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_placeholder_is_replaced_only_as_a_whole_component() {
        for (service, principal) in [
            ("zk/_HOST", "zk/a.example"),
            ("zk/_HOST@R", "zk/a.example@R"),
            ("zk/_HOSTS", "zk/_HOSTS"),
            ("zk/other", "zk/other"),
            ("zk@R", "zk@R"),
        ] {
            let expected = Target::Principal(principal.to_owned());
            assert_eq!(Target::new(service, "A.example"), expected);
        }
        assert!(matches!(Target::new("zk", "a"), Target::HostBased { .. }));
    }
}
