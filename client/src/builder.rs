//! Configuring and connecting a client.

use std::future::pending;
use std::io::{self, Write};
use std::mem::take;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::{Acl, frame, path};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::connect_string::ConnectString;
use crate::create::DefaultAcl;
use crate::error::Error;
use crate::host::Host;
use crate::membership;
use crate::net::kerberos::{Kerberos, KerberosOptions};
use crate::net::sasl::DigestMd5;
#[cfg(feature = "tls")]
use crate::net::tls::{Tls, TlsOptions};
use crate::net::transport::Security;
use crate::net::wire::MAX_REPLY_BYTES;
use crate::retry::RetryPolicy;
use crate::session::command::Credential;
use crate::session::driver::Driver;
use crate::session::file::Access;
use crate::session::file::owner::{Claim, SessionFile};
use crate::session::identities::Identities;
use crate::session::renewal::{Scope, SessionRenewer};
use crate::session::shared::{Common, Settings};
use crate::session::status::{Session, Status};

/// The longest session timeout that the protocol can express: 31 bits of milliseconds.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// The longest time for which a client delays its own session to close its predecessor's.
const MAX_PREDECESSOR_WAIT: Duration = Duration::from_secs(2);

/// Configures a [`Client`]. The defaults suit most applications.
///
/// # Examples
///
/// ```no_run
/// # async fn demo() -> Result<(), quorate_client::Error> {
/// use std::time::Duration;
/// use quorate_client::Client;
///
/// let client = Client::builder()
///     .session_timeout(Duration::from_secs(12))
///     .credential("digest", "alice:secret")
///     .connect("zk1:2181,zk2:2181,zk3:2181/app")
///     .await?;
/// # Ok(())
/// # }
/// ```
#[doc(alias("ZKClientConfig", "CuratorFrameworkFactory"))]
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientBuilder {
    session_timeout: Duration,
    guard_margin: Option<Duration>,
    connect_timeout: Option<Duration>,
    fail_fast: bool,
    session: Option<Session>,
    pub(crate) session_file: Option<PathBuf>,
    credentials: Vec<Credential>,
    default_acl: DefaultAcl,
    chroot: Option<String>,
    read_only: bool,
    shuffle: bool,
    follow_membership: bool,
    renew_session: bool,
    recover_lost_replies: bool,
    retry: RetryPolicy,
    max_frame: usize,
    max_reply: usize,
    max_queued: usize,
    security: Security,
    kerberos: Option<KerberosOptions>,
    /// Defaults to the runtime of the caller.
    host: Option<Host>,
}

/// Creating a client.
impl Client {
    /// Connects with the default settings; see [`ClientBuilder::connect`].
    ///
    /// # Errors
    ///
    /// The same as [`ClientBuilder::connect`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future closes the session.
    pub async fn connect(servers: &str) -> Result<Client, Error> {
        Client::builder().connect(servers).await
    }

    /// Returns a builder for configuring a client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        ClientBuilder {
            session_timeout: Duration::from_secs(30),
            guard_margin: None,
            connect_timeout: None,
            fail_fast: false,
            session: None,
            session_file: None,
            credentials: Vec::new(),
            default_acl: DefaultAcl::default(),
            chroot: None,
            read_only: false,
            shuffle: true,
            follow_membership: false,
            renew_session: true,
            recover_lost_replies: true,
            retry: RetryPolicy::default(),
            max_frame: frame::DEFAULT_MAX_FRAME,
            max_reply: MAX_REPLY_BYTES,
            max_queued: 16 * 1024,
            security: Security::default(),
            kerberos: None,
            host: None,
        }
    }
}

impl ClientBuilder {
    /// Sets the session timeout to request. The default is 30 s.
    ///
    /// Servers clamp it, by default to between 2 and 20 ticks; [`Client::session`] returns the
    /// negotiated value. A short timeout detects a crashed client sooner, but a slow client may
    /// lose its session.
    ///
    /// Locks and leadership need a timeout of at least two server ticks on Quorate, and six on Apache
    /// ZooKeeper, which is usually 12 s. With less, two clients can briefly hold the same lock.
    #[doc(alias = "sessionTimeout")]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout.min(MAX_SESSION_TIMEOUT);
        self
    }

    /// Sets the time that a holder has to stop: the guard of a lock or leadership is lost this long
    /// before the ensemble can expire the session. The default is a fifth of the negotiated session
    /// timeout. The client limits the margin to between 1 % and 40 % of that timeout, so
    /// [`Duration::ZERO`] and [`Duration::MAX`] select those bounds.
    ///
    /// A guard survives a stall of 80 % of the timeout, less the margin.
    ///
    /// Apache ZooKeeper does not report renewals, so the client must assume the
    /// longest possible tick, and a guard survives a stall of less than half of the timeout. With a
    /// timeout of at least five ticks, that assumption already leaves a holder a fifth of the timeout
    /// to stop, so the client does not subtract the default margin again. It does subtract a margin
    /// that you set. With the largest, no guard is granted there unless the round trip to the leader
    /// is below a fortieth of the timeout.
    pub fn guard_margin(mut self, margin: Duration) -> Self {
        self.guard_margin = Some(margin);
        self
    }

    /// Sets how long [`connect`](Self::connect) tries to reach a server. The default is the session
    /// timeout. The servers share this time, so that an unresponsive one cannot use it up.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = Some(timeout);
        self
    }

    /// Sets whether [`connect`](Self::connect) returns as soon as every server has failed
    /// permanently: its host name does not resolve, its certificate is rejected, or its port speaks
    /// another protocol.
    ///
    /// This is meant for interactive tools. The default is `false`, because DNS records may appear
    /// and certificates may be replaced while the client retries.
    pub fn fail_fast(mut self, fail: bool) -> Self {
        self.fail_fast = fail;
        self
    }

    /// Resumes a session from [`Client::session`] or [`Client::detach`] instead of creating one.
    ///
    /// The session keeps its ephemeral znodes, but not its watches or credentials. Any other client
    /// that still uses the session loses its connection. A longer
    /// [`session_timeout`](Self::session_timeout) than the session's applies only to later
    /// sessions. So does a shorter one, except on Apache ZooKeeper.
    ///
    /// Locks and other recipe state held through the session cannot be taken over.
    /// [`detach`](Client::detach) releases them. If the previous client did not detach, waiters
    /// stay blocked until the session ends.
    ///
    /// If the previous client had a [session file](Self::session_file) and did not detach, use the
    /// same file. Otherwise the next process that obtains that file closes the session.
    pub fn session(mut self, session: Session) -> Self {
        self.session = Some(session);
        self
    }

    /// Records the client's session in a file, so that its locks pass on in milliseconds if the process
    /// is killed, and not after the session timeout.
    ///
    /// The client holds an exclusive lock on the file until it is closed or dropped. The next holder
    /// of that lock knows that the client is gone, and closes its session. That is a new client with the
    /// same file, before it connects, or `quorate-cli reap`. A paused process keeps its session. If the
    /// owner is still running, [`connect`](Self::connect) waits for it until the connect timeout.
    ///
    /// Child processes and requests to other systems can outlive a killed process, and they no longer
    /// have the session timeout in which to end. Protect those systems with fencing tokens.
    ///
    /// Give each client its own file, in an existing directory on a local disk. It holds the session's
    /// password, so only its owner can read it. [`detach`](Client::detach) deletes it. To pass
    /// the session to a client that has another file or none, you must detach.
    ///
    /// The client logs a warning and leaves the session to expire if the file is a copy, dates from
    /// before a reboot, belongs to another user, or cannot be written. It does the same on platforms
    /// other than Linux.
    pub fn session_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.session_file = Some(path.into());
        self
    }

    /// Adds a credential, which is sent first on every connection. May be called more than once.
    #[doc(alias = "addAuthInfo")]
    pub fn credential(mut self, scheme: impl Into<String>, data: impl Into<Vec<u8>>) -> Self {
        self.credentials.push(Credential {
            scheme: scheme.into(),
            data: data.into(),
        });
        self
    }

    /// Sets the ACL for every create and every recipe of this client that names none.
    ///
    /// By default, [`Client::create`] uses the [open ACL](crate::OPEN_ACL), and the recipes of a client
    /// with an identity read the ACL of a new znode's nearest ancestor, to protect it alike.
    #[doc(alias("aclProvider", "ACLProvider"))]
    pub fn default_acl(mut self, acl: impl Into<Vec<Acl<'static>>>) -> Self {
        self.default_acl = DefaultAcl(Some(acl.into()));
        self
    }

    /// Authenticates every connection as `user` with the SASL mechanism DIGEST-MD5.
    ///
    /// The password is never sent, and the server must prove that it knows the password too. The
    /// connection itself is not encrypted; use TLS for that.
    ///
    /// The resulting identity is `sasl:user`. If every server rejects it, the client ends with
    /// [`Error::SaslFailed`] in [`State::AuthFailed`](crate::State::AuthFailed).
    pub fn sasl_digest_md5(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.security.sasl = Some(DigestMd5 {
            user: user.into(),
            password: password.into(),
        });
        self.kerberos = None;
        self
    }

    /// Authenticates every connection with Kerberos (the SASL mechanism GSSAPI) instead of a
    /// password; see [`KerberosOptions`]. The server must prove its identity too. The connection
    /// itself is not encrypted; use TLS for that.
    ///
    /// The client keeps a ticket for every server and renews it in the background, so a failover
    /// does not wait for the KDC.
    ///
    /// If the first login fails on every server, the client ends with [`Error::SaslFailed`], unless
    /// the KDC is merely unreachable. After one successful login it retries every failure, such as
    /// an expired ticket cache; [`Client::last_failure`] returns the reason.
    ///
    /// This loads MIT Kerberos 1.18 or later at run time. Without that library, and always on macOS
    /// and Windows, the login fails with an error that says so.
    #[doc(alias = "GSSAPI")]
    pub fn sasl_kerberos(mut self, options: KerberosOptions) -> Self {
        self.kerberos = Some(options);
        self.security.sasl = None;
        self
    }

    /// Secures every connection with TLS; see [`TlsOptions`]. Requires the `tls` feature.
    #[doc(alias = "ssl")]
    #[cfg(feature = "tls")]
    pub fn tls(mut self, options: TlsOptions) -> Self {
        self.security.tls = Some(Tls::Files(options));
        self
    }

    /// Secures every connection with a [`rustls`](crate::rustls) configuration, for keys that are
    /// not in files, session resumption or custom verification. Requires the `tls` feature.
    #[cfg(feature = "tls")]
    pub fn tls_config(mut self, config: Arc<crate::rustls::ClientConfig>) -> Self {
        self.security.tls = Some(Tls::Config(config));
        self
    }

    /// Sets the chroot, relative to the one in the connect string, if any. The znode must already
    /// exist, or be created by a client without this chroot.
    #[doc(alias = "namespace")]
    pub fn chroot(mut self, path: impl Into<String>) -> Self {
        self.chroot = Some(path.into());
        self
    }

    /// Sets whether the client may use a read-only server, which is partitioned from its ensemble,
    /// until it finds a read-write one. The default is `false`.
    ///
    /// In [`State::ConnectedReadOnly`](crate::State::ConnectedReadOnly), writes fail immediately
    /// with [`Error::ReadOnly`]. A read-only server creates a local session that the ensemble does
    /// not know; the first read-write server replaces it with a regular one. A regular session
    /// never moves to a read-only server, which cannot determine whether it has expired.
    ///
    /// In the background, the client probes the servers in turn for one that accepts writes, with a
    /// delay that grows from 100 ms to one minute.
    #[doc(alias = "canBeReadOnly")]
    pub fn read_only(mut self, allowed: bool) -> Self {
        self.read_only = allowed;
        self
    }

    /// Sets whether to try the servers in random order, which spreads clients across them. The
    /// default is `true`.
    pub fn shuffle(mut self, shuffle: bool) -> Self {
        self.shuffle = shuffle;
        self
    }

    /// Sets whether to update the server list after each reconfiguration of the ensemble, as
    /// [`Client::update_servers`] does. The default is `false`.
    ///
    /// The ensemble's configuration must include the client addresses, as in
    /// `server.1=zk1:2888:3888;2181`, and they must be reachable from this client. A configuration
    /// without them leaves the list unchanged.
    ///
    /// A TLS client also needs the secure port, as in `server.1=zk1:2888:3888;2181;2281`. Servers
    /// before 3.10 do not publish it, so with them the client keeps its list.
    #[doc(alias = "EnsembleTracker")]
    pub fn follow_membership(mut self, follow: bool) -> Self {
        self.follow_membership = follow;
        self
    }

    /// Sets whether the client opens a new session when one expires. The default is `true`.
    ///
    /// If `false`, the client ends with its first session, and every later request fails with
    /// [`Error::SessionExpired`].
    pub fn renew_session(mut self, renew: bool) -> Self {
        self.renew_session = renew;
        self
    }

    /// Sets whether to recover lost replies: a write whose reply is lost then waits for the next
    /// server to report its outcome. The default is `true`.
    ///
    /// Only Quorate servers support this. While no server is reachable, the write waits like [other
    /// requests](Client#connection-loss), for up to two session timeouts.
    ///
    /// If `false`, and on other servers, the write fails immediately with
    /// [`Error::ConnectionLoss`], and its outcome is [unknown](crate::Outcome::Unknown).
    pub fn recover_lost_replies(mut self, recover: bool) -> Self {
        self.recover_lost_replies = recover;
        self
    }

    /// Sets the policy of [`Client::retry`] and [`Client::retry_idempotent`].
    pub fn retry_policy(mut self, policy: RetryPolicy) -> Self {
        self.retry = policy;
        self
    }

    /// Sets the maximum request size in bytes. The default is 1,048,575, the same as the servers'
    /// `jute.maxbuffer`. A server closes the connection if it receives a larger request.
    #[doc(alias = "jute.maxbuffer")]
    pub fn max_frame(mut self, bytes: usize) -> Self {
        self.max_frame = bytes;
        self
    }

    /// Sets the maximum reply size in bytes. The default is 64 MiB. A larger reply is discarded,
    /// and its request fails with [`Error::ReplyTooLarge`].
    pub fn max_reply(mut self, bytes: usize) -> Self {
        self.max_reply = bytes;
        self
    }

    /// Sets how many requests may be queued for sending; the same number may be in flight. The
    /// default is 16,384. Further requests fail with [`Error::QueueFull`].
    pub fn max_queued(mut self, requests: usize) -> Self {
        self.max_queued = requests.max(1);
        self
    }

    /// Runs the client in a simulated world.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn world(mut self, world: Arc<dyn crate::simulation::World>) -> Self {
        self.security.world = Some(Arc::clone(&world));
        self.host = Some(Host::Simulated(world));
        self
    }

    /// Connects to the first server that responds.
    ///
    /// `servers` is `host:port[,host:port…][/chroot]`; the port defaults to 2181.
    ///
    /// Failed attempts are logged. If no `tracing` subscriber is installed, the reason for the
    /// delay is written to standard error after two seconds instead, unless
    /// [`fail_fast`](Self::fail_fast) is set.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidConnectString`] or [`Error::InvalidPath`] if the connect string or the
    ///   chroot is invalid.
    /// - [`Error::TlsFile`] if a certificate or key cannot be loaded.
    /// - [`Error::Connect`] if no server responds within the connect timeout, or if the
    ///   [session file](Self::session_file) stays locked for that long.
    /// - [`Error::SessionExpired`] if the session has already expired, and it was either resumed or
    ///   is not [renewed](Self::renew_session).
    /// - [`Error::AuthFailed`] or [`Error::SaslFailed`] if the servers reject a credential.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future closes the session.
    pub async fn connect(self, servers: &str) -> Result<Client, Error> {
        let within = self.connect_timeout.unwrap_or(self.session_timeout);
        let fail_fast = self.fail_fast;
        let begun = Instant::now();
        let is_simulated = !matches!(self.host, None | Some(Host::Runtime(_)));
        let accepts_any_session = self.renew_session && self.session.is_none();
        let (client, status) = self.start(servers)?;
        let mut states = status.subscribe();
        let connected = states.wait_for(|state| state.is_connected() || state.is_over());
        // The borrow of the state must end here, because `end` reads it again.
        let connected = tokio::select! {
            biased;
            state = connected => Some(state.is_ok_and(|state| state.is_connected())),
            () = status.permanent_failure.notified(), if fail_fast => None,
            () = sleep(within) => None,
            never = warn_without_subscriber(servers, &status, within), if !(fail_fast || is_simulated) => match never {},
        };
        match connected {
            Some(true) => {}
            Some(false) => match status.end() {
                // The first connection ended before this task could observe it.
                Error::SessionExpired { .. } if accepts_any_session => {}
                error => return Err(error),
            },
            None => {
                if let Some(auth_failure) = status.auth_failure() {
                    return Err(auth_failure);
                }
                let late = || Arc::new(io::Error::from(io::ErrorKind::TimedOut));
                let passed = Duration::from_millis(begun.elapsed().as_millis() as u64);
                return Err(Error::Connect {
                    servers: servers.to_owned(),
                    within: passed.min(within),
                    source: status.last_failure().unwrap_or_else(late),
                });
            }
        }
        Ok(client)
    }

    /// Returns a client immediately. It connects in the background, retrying indefinitely, and
    /// requests are queued until it is connected.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidConnectString`] or [`Error::InvalidPath`] if the connect string or the
    ///   chroot is invalid.
    /// - [`Error::TlsFile`] if a certificate or key cannot be loaded.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn connect_lazy(self, servers: &str) -> Result<Client, Error> {
        self.start(servers).map(|(client, _)| client)
    }

    /// Checks the TLS files, and takes all that authenticates the client.
    pub(crate) fn take_access(&mut self) -> Result<Access, Error> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.security.tls {
            tls.check()?;
        }
        let mut security = take(&mut self.security);
        security.kerberos = self.kerberos.take().map(Kerberos::new).map(Arc::new);
        let credentials = take(&mut self.credentials);
        Ok(Access {
            security,
            credentials,
        })
    }

    fn start(mut self, servers: &str) -> Result<(Client, Arc<Status>), Error> {
        let ConnectString {
            mut servers,
            mut chroot,
        } = servers.parse()?;
        if let Some(inner) = &self.chroot {
            path::validate(inner)?;
            chroot = chroot.enter(inner);
        }
        let access = self.take_access()?;
        if self.shuffle {
            fastrand::shuffle(&mut servers);
        }
        let host = self
            .host
            .unwrap_or_else(|| Host::Runtime(Handle::current()));
        let session_file = self.session_file.map(|path| {
            let connect_timeout = self.connect_timeout.unwrap_or(self.session_timeout);
            let claim = Claim {
                host: host.clone(),
                access: access.clone(),
                servers: servers.clone(),
                resumed: self.session.as_ref().map(Session::id),
                patience: MAX_PREDECESSOR_WAIT.min(connect_timeout / 4),
            };
            SessionFile::new(path, claim)
        });
        let identities = Identities::new(access.security.has_login(), &access.credentials);
        let settings = Settings {
            servers,
            timeout: self.session_timeout,
            guard_margin: self.guard_margin,
            connect_timeout: self
                .connect_timeout
                .filter(|limit| *limit < self.session_timeout),
            read_only: self.read_only,
            credentials: access.credentials,
            saved: self.session,
            max_in_flight: self.max_queued,
            max_reply: self.max_reply,
            recover_lost_replies: self.recover_lost_replies,
            security: access.security,
        };
        let common = Common {
            host,
            retry: self.retry,
            max_frame: self.max_frame,
            max_queued: self.max_queued,
            shuffle: self.shuffle,
            follow_membership: self
                .follow_membership
                .then_some(|shared, secure| Box::pin(membership::follow(shared, secure))),
            default_acl: self.default_acl,
            identities: identities.into(),
            attachments: Default::default(),
            detaching: Default::default(),
            session_file,
        };
        let (shared, mut driver) = Driver::new(Arc::new(common), settings);
        let status = Arc::clone(&shared.status);
        let scope = if self.renew_session {
            let renewer = SessionRenewer::new(Arc::clone(&shared));
            driver.set_renewer(&renewer);
            Scope::Renewing(renewer)
        } else {
            Scope::Session(Arc::clone(&shared))
        };
        driver.start(&shared);
        Ok((Client::new(scope, chroot), status))
    }
}

/// Reports a slow connect on standard error if the application has no `tracing` subscriber.
async fn warn_without_subscriber(servers: &str, status: &Status, within: Duration) -> ! {
    const SOON: Duration = Duration::from_secs(2);
    let soon = SOON.min(within / 2);
    sleep(soon).await;
    if !tracing::dispatcher::has_been_set() {
        let reason = status.last_failure().map_or_else(
            || "no response yet".to_owned(),
            |failure| failure.to_string(),
        );
        let left = (within - soon).as_secs_f64();
        // A failed write to standard error cannot be reported anywhere.
        let _ = writeln!(
            io::stderr(),
            "cannot connect to {servers} after {soon:?}: {reason}; retrying for another {left:.1} \
             s. Check that a server is running there, or run `quorate-cli --server {servers} \
             doctor`"
        );
    }
    pending().await
}
