//! TLS and SASL authentication between members.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::kerberos::{KerberosLogin, PeerAcceptor, PeerInitiator};
use super::sasl;
use crate::config::{ClientAuth, Config, SaslUsers, Secret, is_wildcard};
use crate::runtime::stream::{Security, Stream};
use crate::runtime::tls::{ClientCertPolicy, Tls, TlsError};
use crate::zab::{Membership, ServerId};

/// The advice for an incoming connection whose certificate names no host of the ensemble.
const UNKNOWN_HOST_ADVICE: &str = "that host is not a member, which is expected for a server that \
    is yet to be added, or was removed. Add it with `reconfig`, or stop it. After `recover`, set \
    ssl.quorum.clientHostnameVerification=false. Only if the server is a member under another \
    name, reissue its certificate";

/// The advice for an outgoing connection to a host that the peer's certificate does not name.
const WRONG_HOST_ADVICE: &str =
    "reissue it, or accept any host with ssl.quorum.hostnameVerification=false";

/// Secures the connections on the quorum and the election port.
#[derive(Debug, Default)]
pub(super) struct MemberSecurity {
    accepting: Security,
    /// The TLS context for outgoing connections, if they use TLS.
    connecting: Option<Arc<Tls>>,
    /// Whether an outgoing connection verifies the peer's host name.
    verifies_host: bool,
    /// Whether the certificate of an incoming connection must name a host of the ensemble.
    verifies_client_host: bool,
    /// Whether an IP address also matches its name in reverse DNS.
    allows_reverse_dns: bool,
    /// The handshake timeout.
    time_limit: Duration,
    /// The users accepted for SASL authentication.
    accepted: SaslUsers,
    /// Whether incoming connections must authenticate by SASL.
    requires_login: bool,
    /// The user name and password for outgoing connections, if they use SASL.
    login: Option<(String, Secret)>,
    /// Accepts Kerberos logins, if configured.
    acceptor: Option<PeerAcceptor>,
    /// Authenticates outgoing connections, if they use Kerberos.
    initiator: Option<PeerInitiator>,
    /// The hosts of all members.
    hosts: RwLock<Vec<String>>,
    /// Permanent connection errors by server, each kept until a connection to that server succeeds.
    /// The entry for this member's own ID affects all servers, and is kept until it has a leader.
    obstacles: Mutex<BTreeMap<ServerId, String>>,
    /// The servers that have completed the latest outgoing TLS handshake, and sent no vote since.
    unanswered_handshakes: Mutex<BTreeSet<ServerId>>,
}

impl MemberSecurity {
    /// Loads the certificates if TLS is enabled.
    ///
    /// # Errors
    ///
    /// Fails if the key store or trust store cannot be loaded.
    pub(super) fn new(config: &Config) -> Result<Self, TlsError> {
        let mut security = MemberSecurity {
            verifies_host: config.quorum_tls.verify_host_name,
            verifies_client_host: config.quorum_tls.verify_client_host_name
                && config.quorum_tls.verify_host_name
                && config.quorum_tls.client_auth == ClientAuth::Need,
            allows_reverse_dns: config.quorum_tls.allow_reverse_dns,
            time_limit: config.cnx_timeout,
            requires_login: config.quorum_server_requires_sasl,
            acceptor: PeerAcceptor::new(config),
            initiator: PeerInitiator::new(config),
            ..MemberSecurity::default()
        };
        if config.ssl_quorum || config.port_unification {
            let mut tls = Tls::load(&config.quorum_tls, "ssl.quorum.", ClientCertPolicy::Servers)?;
            if security.verifies_host {
                tls.set_hosts(own_hosts(config));
            }
            let tls = Arc::new(tls);
            security.connecting = config.ssl_quorum.then(|| Arc::clone(&tls));
            security.accepting = if config.port_unification {
                Security::Either(tls)
            } else {
                Security::Tls(tls)
            };
        }
        let logins = config.server_logins.clone();
        if config.quorum_sasl {
            security.accepted = logins.accepted;
        }
        if config.quorum_learner_requires_sasl {
            security.login = logins.own;
        }
        Ok(security)
    }

    /// Returns the TLS context, if TLS is enabled.
    pub(super) fn tls(&self) -> Option<&Arc<Tls>> {
        self.accepting.tls()
    }

    /// Records whether a member has completed a TLS handshake that no vote has followed.
    pub(super) fn note_handshake(&self, sid: ServerId, is_unanswered: bool) {
        let mut unanswered = self.unanswered_handshakes.lock();
        if is_unanswered {
            unanswered.insert(sid);
        } else {
            unanswered.remove(&sid);
        }
    }

    /// Returns whether a member has completed a TLS handshake that no vote has followed.
    pub(super) fn has_unanswered_handshake(&self, sid: ServerId) -> bool {
        self.unanswered_handshakes.lock().contains(&sid)
    }

    /// Records a permanent connection error for a member. Returns true if it is new.
    pub(super) fn note_obstacle(&self, sid: ServerId, reason: &str) -> bool {
        let before = self.obstacles.lock().insert(sid, reason.to_owned());
        before.as_deref() != Some(reason)
    }

    /// Clears a member's connection error.
    pub(super) fn forget_obstacle(&self, sid: ServerId) {
        self.obstacles.lock().remove(&sid);
    }

    /// Returns one line for each permanent connection error.
    pub(super) fn obstacles(&self) -> Vec<String> {
        let fault = self.tls().and_then(|tls| tls.fault());
        let fault =
            fault.map(|fault| format!("peers will reject this server's certificate: {fault}"));
        let obstacles = self.obstacles.lock();
        let others = obstacles
            .iter()
            .map(|(sid, reason)| format!("server {sid}: {reason}"));
        fault.into_iter().chain(others).collect()
    }

    /// Updates the known hosts from these configurations.
    pub(super) fn set_members(&self, members: &[Arc<Membership>]) {
        let servers = members
            .iter()
            .flat_map(|config| config.members.servers.values());
        let addresses = servers.flat_map(|server| &server.addresses);
        let hosts: BTreeSet<String> = addresses.map(|address| address.host.clone()).collect();
        *self.hosts.write() = hosts.into_iter().collect();
        if let Some(initiator) = &self.initiator {
            initiator.set_members(members);
        }
    }

    /// Performs the TLS handshake of an incoming connection, if required.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails, or the certificate does not belong to a member.
    pub(super) async fn accept(&self, tcp: TcpStream, address: SocketAddr) -> io::Result<Stream> {
        let stream = timeout(self.time_limit, self.accepting.accept(tcp)).await??;
        if self.verifies_client_host && stream.is_secured() {
            let mut hosts = self.hosts.read().clone();
            let address = address.ip().to_canonical();
            hosts.push(address.to_string());
            let reverse = self.allows_reverse_dns.then_some(address);
            check(&stream, &hosts, reverse, UNKNOWN_HOST_ADVICE).await?;
        }
        Ok(stream)
    }

    /// Performs the TLS handshake of an outgoing connection, if required.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails, or the certificate is not valid for `host`.
    pub(super) async fn connect(&self, tcp: TcpStream, host: &str) -> io::Result<Stream> {
        let Some(tls) = &self.connecting else {
            return Ok(tcp.into());
        };
        let stream = timeout(self.time_limit, Stream::secured(tcp, tls.connect(host)?)).await??;
        if self.verifies_host {
            let hosts = [host.to_owned()];
            let reverse = host.parse().ok().filter(|_| self.allows_reverse_dns);
            check(&stream, &hosts, reverse, WRONG_HOST_ADVICE).await?;
        }
        Ok(stream)
    }

    /// Authenticates an incoming connection to the server `me`, if SASL is required or the peer
    /// starts it. If SASL is optional, a peer that sends nothing within `silence` is admitted
    /// without it.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::PermissionDenied`] if authentication fails, and
    /// [`io::ErrorKind::ConnectionAborted`] if the peer abandons it.
    pub(super) async fn admit(
        &self,
        stream: &mut Stream,
        silence: Duration,
        me: ServerId,
    ) -> io::Result<()> {
        if self.accepted.is_empty() && self.acceptor.is_none() {
            return Ok(());
        }
        let first = if self.requires_login {
            timeout(self.time_limit, stream.peek()).await??
        } else {
            let first = timeout(silence, stream.peek()).await;
            first.unwrap_or(Ok(None))?
        };
        if first == Some(sasl::FIRST_BYTE) {
            let outcome = timeout(self.time_limit, self.authenticate(stream, me)).await?;
            return outcome.map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe => io::ErrorKind::ConnectionAborted.into(),
                _ => error,
            });
        }
        if self.requires_login {
            let reason = "the peer does not authenticate; set quorum.auth.learnerRequireSasl=true \
                          on it, or its password if it is a replica";
            return Err(match first {
                Some(_) => sasl::denied(reason),
                None => io::Error::new(io::ErrorKind::UnexpectedEof, reason),
            });
        }
        Ok(())
    }

    /// Performs the SASL exchange of an incoming connection. Its first token selects the mechanism.
    async fn authenticate(&self, stream: &mut Stream, me: ServerId) -> io::Result<()> {
        let limit = match self.acceptor {
            Some(_) => quorate_kerberos::MAX_TOKEN_BYTES,
            None => sasl::MAX_TOKEN_BYTES,
        };
        let (_, token) = sasl::receive_up_to(stream, limit).await?;
        let is_kerberos = quorate_kerberos::is_initial_token(&token) || self.accepted.is_empty();
        match self.acceptor.as_ref().filter(|_| is_kerberos) {
            Some(acceptor) => acceptor.admit(stream, token, &self.hosts).await,
            None => sasl::admit(stream, &self.accepted, me).await,
        }
    }

    /// Prepares the login to the member `to`, or to an unknown one, on `host`. Call it before
    /// connecting: the peer takes a connection that ends without a token for a misconfiguration.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::PermissionDenied`] if there is no Kerberos ticket.
    pub(super) async fn prepare_login(
        &self,
        to: Option<ServerId>,
        host: &str,
    ) -> io::Result<PreparedLogin<'_>> {
        let mut kerberos = None;
        if let Some(initiator) = &self.initiator {
            // Half of the connection timeout expires first, so that the error names the KDC.
            kerberos = Some(initiator.begin(to, host, self.time_limit / 2).await?);
        }
        Ok(PreparedLogin {
            security: self,
            to,
            kerberos,
        })
    }
}

/// The authentication of one outgoing connection.
pub(super) struct PreparedLogin<'a> {
    security: &'a MemberSecurity,
    to: Option<ServerId>,
    kerberos: Option<KerberosLogin<'a>>,
}

impl PreparedLogin<'_> {
    /// Authenticates the connection, if this server is configured to.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::PermissionDenied`] if either side fails to authenticate.
    pub(super) async fn run(self, stream: &mut Stream) -> io::Result<()> {
        let time_limit = self.security.time_limit;
        match (self.kerberos, &self.security.login) {
            (Some(kerberos), _) => timeout(time_limit, kerberos.run(stream)).await?,
            (None, Some(login)) => {
                timeout(time_limit, sasl::log_in(stream, login, self.to)).await?
            }
            (None, None) => Ok(()),
        }
    }
}

/// Returns the non-wildcard hosts in this server's entry.
fn own_hosts(config: &Config) -> Vec<String> {
    let own = config.own_member();
    let addresses = own.into_iter().flat_map(|own| &own.addresses);
    let hosts = addresses.map(|address| address.host.clone());
    hosts.filter(|host| !is_wildcard(host)).collect()
}

/// Returns true for errors that a retry cannot fix, such as a bad certificate or password.
pub(super) fn is_permanent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied
    )
}

/// Checks that the peer's certificate is valid for one of the hosts, or for the name of the address
/// `reverse`. The error ends with `advice`.
async fn check(
    stream: &Stream,
    hosts: &[String],
    reverse: Option<IpAddr>,
    advice: &str,
) -> io::Result<()> {
    let Some(peer) = stream.peer() else {
        let reason = "the peer's certificate cannot be parsed";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    };
    if hosts.iter().any(|host| peer.covers(host)) {
        return Ok(());
    }
    if let Some(address) = reverse
        && peer.matches_reverse_dns(address).await
    {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "the certificate of {} is valid for {}, and not for {}; {advice}",
            peer.subject,
            peer.hosts.join(", "),
            hosts.join(", "),
        ),
    ))
}
