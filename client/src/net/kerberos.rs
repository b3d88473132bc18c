//! Kerberos authentication of a new connection (spec: client protocol, section 13).

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use quorate_kerberos::{Cause, Credentials, Initiation, Target, Tickets};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::connect_string::Server;
use crate::error::Error;
use crate::net::error::ConnectError;
use crate::net::sasl::{Rejection, call};
use crate::net::wire::Wire;

/// The client's Kerberos credentials, and the principal of the servers; see
/// [`ClientBuilder::sasl_kerberos`](crate::ClientBuilder::sasl_kerberos).
///
/// The realm and its KDC come from `/etc/krb5.conf`, or from the file in `KRB5_CONFIG`.
///
/// # Examples
///
/// ```no_run
/// # async fn demo() -> Result<(), quorate_client::Error> {
/// use quorate_client::{Client, KerberosOptions};
///
/// let kerberos = KerberosOptions::keytab("app@EXAMPLE.COM", "/etc/app.keytab");
/// let client = Client::builder()
///     .sasl_kerberos(kerberos)
///     .connect("zk1.example.com:2181,zk2.example.com:2181")
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct KerberosOptions {
    credentials: Credentials,
    service: String,
}

impl KerberosOptions {
    /// Authenticates as `principal` with its key in a keytab. The client obtains and renews its
    /// own tickets, and rereads the keytab each time.
    pub fn keytab(principal: impl Into<String>, keytab: impl Into<PathBuf>) -> Self {
        KerberosOptions::new(Credentials::Keytab {
            principal: Some(principal.into()),
            path: keytab.into(),
        })
    }

    /// Authenticates with the tickets that `kinit` has stored in the default cache, or in the one
    /// that `KRB5CCNAME` names. Another process must renew them.
    pub fn ticket_cache() -> Self {
        KerberosOptions::new(Credentials::Cache { name: None })
    }

    /// Like [`ticket_cache`](Self::ticket_cache), with the cache `name`, such as `FILE:/run/app.cc`.
    pub fn named_ticket_cache(name: impl Into<String>) -> Self {
        let name = Some(name.into());
        KerberosOptions::new(Credentials::Cache { name })
    }

    fn new(credentials: Credentials) -> Self {
        KerberosOptions {
            credentials,
            service: "zookeeper".to_owned(),
        }
    }

    /// Sets the principal of the servers. The default is `zookeeper`.
    ///
    /// A bare name stands for `NAME/HOST`, with each server's host name canonicalized as
    /// `krb5.conf` specifies. A principal such as `zk/_HOST@EXAMPLE.COM` is used as written, except
    /// that `_HOST` becomes the host name in the connect string.
    #[doc(alias("zookeeper.server.principal", "zookeeper.sasl.client.username"))]
    pub fn service(mut self, service: impl Into<String>) -> Self {
        self.service = service.into();
        self
    }
}

/// The tickets of a client, which all its sessions share.
#[derive(Debug)]
pub(crate) struct Kerberos {
    tickets: Tickets,
    service: String,
    has_logged_in: AtomicBool,
}

impl Kerberos {
    pub(crate) fn new(options: KerberosOptions) -> Self {
        Kerberos {
            tickets: Tickets::new(options.credentials),
            service: options.service,
            has_logged_in: AtomicBool::new(false),
        }
    }

    /// Keeps a ticket for each server, so that a failover does not depend on the KDC.
    pub(crate) fn keep_tickets(&self, servers: &[Server]) {
        let targets = servers.iter().map(|server| self.target(server));
        self.tickets.keep(targets);
    }

    fn target(&self, server: &Server) -> Target {
        Target::new(&self.service, &server.host)
    }

    /// Creates the first token. It precedes the connection, so that an attempt without a ticket
    /// leaves no session behind.
    pub(crate) async fn begin(
        &self,
        server: &Server,
        time_limit: Duration,
    ) -> Result<(Initiation, Vec<u8>), ConnectError> {
        let begun = self.tickets.log_in(&self.target(server), time_limit).await;
        begun.map_err(|error| self.failure(server, &error))
    }

    /// Authenticates a new connection, before any other request.
    pub(crate) async fn authenticate<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        server: &Server,
        wire: &mut Wire<S>,
        (initiation, mut token): (Initiation, Vec<u8>),
    ) -> Result<(), ConnectError> {
        let failed = |error| {
            // The ticket may be for a key that the server no longer has.
            self.tickets.renew(&self.target(server));
            self.failure(server, &error)
        };
        let rejected =
            |Rejection { report, .. }| failed(quorate_kerberos::Error::rejected(&report));
        let mut next = Some(initiation);
        let mut xid = 1;
        while let Some(initiation) = next {
            let challenge = call(wire, xid, &token).await?.map_err(rejected)?;
            (next, token) = initiation.step(challenge).await.map_err(failed)?;
            xid += 1;
        }
        call(wire, xid, &token).await?.map_err(rejected)?;
        self.has_logged_in.store(true, Relaxed);
        Ok(())
    }

    /// Classifies a failure. Settings that have worked before are not at fault, so the client then
    /// retries until a ticket is renewed or a key rotation is complete.
    fn failure(&self, server: &Server, error: &quorate_kerberos::Error) -> ConnectError {
        if !error.cause.is_transient() && !self.has_logged_in.load(Relaxed) {
            return ConnectError::Denied(Error::SaslFailed {
                server: server.to_string(),
                user: self.tickets.credentials().to_string(),
                reason: error.to_string(),
            });
        }
        let kind = match error.cause {
            // An interactive tool reports this at once.
            Cause::KdcUnreachable => ErrorKind::InvalidInput,
            _ => ErrorKind::PermissionDenied,
        };
        io::Error::new(kind, format!("Kerberos authentication failed: {error}")).into()
    }
}
