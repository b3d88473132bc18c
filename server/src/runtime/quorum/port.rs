//! The quorum port: incoming connections from learners, and outgoing connections to the leader.
//!
//! A host that loses power or a hung process never resets its connections, so every wait for
//! another server has a timeout:
//!
//! | Wait | Timeout |
//! |---|---|
//! | for a connection | `cnxTimeout` |
//! | for a packet | `initLimit` or `syncLimit`, enforced by the [`QuorumPeer`](crate::zab::QuorumPeer) |
//! | for snapshot data, or for send buffer space | [`LinkSocket::time_limit`] |
//! | for the peer to close a link that was closed here | [`CLOSE_TIMEOUT`] |
//! | for a TCP acknowledgement | [`tcp::adjust`](super::tcp::adjust), also on election ports |

use std::future::pending;
use std::io;
use std::net::{Ipv6Addr, Shutdown, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::link::LinkSocket;
use super::security::{PreparedLogin, is_permanent};
use super::{MemberLink, MemberRuntime, tcp};
use crate::member::{Flushed, Inbox, LinkEnd, LinkError, Progress};
use crate::runtime::clients::ConnectionKind;
use crate::runtime::handshake_limit::HandshakeSlot;
use crate::runtime::listener::Listener;
use crate::runtime::stream::Stream;
use crate::zab::{self, Input, Link, ServerId};

/// The timeout for flushing a closing link.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the peer is notified that reading is paused.
const BUSY_INTERVAL: Duration = Duration::from_millis(zab::BUSY_INTERVAL);
/// The size limit for the identities in a forwarded request. Quorate limits the identities of a
/// client, but Apache ZooKeeper does not.
const MAX_IDENTITY_BYTES: usize = 8 << 20;

impl MemberRuntime {
    /// Accepts connections for as long as the member runs.
    pub(super) async fn accept(self: Arc<Self>, listener: Listener) {
        loop {
            let (stream, address) = listener.accept().await;
            if !ConnectionKind::Member.has_room(&stream) {
                if self.refusals.is_new(address.ip(), "too many") {
                    tracing::warn!(
                        %address,
                        "connection refused on the quorum port: too many open files (ulimit -n)"
                    );
                }
                continue;
            }
            let place = self.unidentified.add();
            let link = Link(self.next_link.fetch_add(1, Relaxed));
            let this = Arc::clone(&self);
            self.spawn(async move {
                let secured = tokio::select! {
                    secured = this.secure(stream, address) => secured,
                    () = place.lost() => return,
                };
                match secured {
                    Ok(stream) => {
                        let link = this.link_on(stream, link, address);
                        this.run(link, Some(place)).await;
                    }
                    Err(error) => this.refuse(address, &error),
                }
            });
        }
    }

    /// Performs the TLS handshake and SASL authentication of an incoming connection.
    async fn secure(&self, stream: TcpStream, address: SocketAddr) -> io::Result<Stream> {
        let mut stream = self.security.accept(stream, address).await?;
        let config = &self.service.config;
        let silence = config.tick_time * config.init_limit;
        let me = config.server_id();
        self.security.admit(&mut stream, silence, me).await?;
        Ok(stream)
    }

    fn refuse(&self, address: SocketAddr, error: &io::Error) {
        let (kind, reason) = match error.kind() {
            // A reachability probe, such as `quorate-server check`, or an abandoned login.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionAborted => {
                return tracing::debug!(%address, "quorum connection closed before the handshake");
            }
            // An unauthenticated peer could vary the error text to flood the log.
            io::ErrorKind::PermissionDenied => ("login".to_owned(), "SASL authentication failed"),
            _ => (error.to_string(), "handshake failed"),
        };
        if self.refusals.is_new(address.ip(), kind) {
            tracing::warn!(%address, %error, "connection refused on the quorum port: {reason}");
        }
    }

    /// Creates a link on an incoming or outgoing connection.
    fn link_on(&self, stream: Stream, link: Link, address: SocketAddr) -> Arc<MemberLink> {
        let config = &self.service.config;
        let time_limit = config.tick_time * config.init_limit.max(config.sync_limit);
        let socket = LinkSocket::new(stream, address, time_limit, self.faults.clone());
        LinkEnd::new(link, socket)
    }

    /// Spawns a task that connects to a member's quorum port and serves the link.
    pub(super) fn connect(self: &Arc<Self>, link: Link, to: ServerId) {
        let this = Arc::clone(self);
        self.spawn(async move {
            match this.dial(to).await {
                Ok((stream, address)) => {
                    let link = this.link_on(stream, link, address);
                    link.identify(to);
                    this.run(link, None).await;
                }
                Err(error) => {
                    tracing::info!(server = %to, %error, "failed to connect to the leader");
                    this.member.closed(&this, link);
                }
            }
        });
    }

    /// Connects to a server.
    async fn dial(&self, to: ServerId) -> io::Result<(Stream, SocketAddr)> {
        self.faults.connect(to).await;
        let prepare =
            |host: String| async move { self.security.prepare_login(Some(to), &host).await };
        let handshake = |host, login, stream| self.handshake(host, login, stream);
        let addresses = self.addresses_of(to);
        let address = addresses.first().map(ToString::to_string);
        let time_limit = self.service.config.cnx_timeout;
        let dialed = tcp::dial(addresses, time_limit, prepare, handshake).await;
        // The error concerns the server, whichever of its addresses has responded.
        let any = Ipv6Addr::UNSPECIFIED.into();
        if let Err(error) = &dialed
            && is_permanent(error)
            && self.refusals.is_new(any, format!("{to}: {error}"))
        {
            tracing::warn!(server = %to, address, %error, "handshake with the leader failed");
        }
        dialed
    }

    /// Secures and authenticates a connection to the server `host`.
    async fn handshake(
        &self,
        host: String,
        login: PreparedLogin<'_>,
        stream: TcpStream,
    ) -> io::Result<Stream> {
        let mut stream = self.security.connect(stream, &host).await?;
        login.run(&mut stream).await?;
        Ok(stream)
    }

    /// Serves a link until it closes. An accepted link holds the handshake slot `unidentified`
    /// until it has sent its server ID.
    pub(super) async fn run(
        self: Arc<Self>,
        link: Arc<MemberLink>,
        unidentified: Option<HandshakeSlot>,
    ) {
        if unidentified.is_some() {
            self.member.accepted(&self, Arc::clone(&link));
        } else {
            self.member.connected(&self, Arc::clone(&link));
        }
        if self.member.is_stopped() {
            // The link was added after shutdown had closed the others.
            link.socket.abort();
        }
        let address = link.socket.address;
        let end = tokio::select! {
            read = self.read(&link, unidentified) => read,
            sent = self.send_rest(&link) => sent,
        };
        match end {
            Ok(()) => tracing::debug!(%address, "quorum connection closed"),
            // With TLS 1.3, a rejected client certificate is only reported after the handshake.
            Err(LinkError::Io(error))
                if is_permanent(&error)
                    && self.refusals.is_new(address.ip(), error.to_string()) =>
            {
                tracing::warn!(%address, %error, "quorum connection failed");
            }
            Err(LinkError::Io(error)) => {
                tracing::debug!(%address, %error, "quorum connection lost");
            }
            Err(fault) => {
                if self.is_of_member(&link) || self.refusals.is_new(address.ip(), fault.kind()) {
                    tracing::warn!(
                        %address, error = %fault, "closing quorum connection after a protocol error"
                    );
                }
            }
        }
        // A task may still be sending a snapshot on it.
        link.socket.abort();
        self.member.closed(&self, link.id);
        self.close_cursor(link.id);
    }

    /// Flushes deferred writes until the link is closing.
    async fn send_rest(self: &Arc<Self>, link: &MemberLink) -> Result<(), LinkError> {
        loop {
            link.wait_to_flush().await?;
            // The reading task detects a close, after it has read the peer's remaining data.
            self.member.send_rest(self, link);
            if link.is_closing() {
                return finish_sending(link).await;
            }
        }
    }

    async fn read(
        self: &Arc<Self>,
        link: &MemberLink,
        mut unidentified: Option<HandshakeSlot>,
    ) -> Result<(), LinkError> {
        let mut inbox = match &unidentified {
            Some(_) => Inbox::from_learner(self.service.config.longest_txn() + MAX_IDENTITY_BYTES),
            None => Inbox::from_leader(),
        };
        let mut _claim = None;
        loop {
            let more = match &unidentified {
                None => link.read(&mut inbox).await?,
                Some(place) => tokio::select! {
                    more = link.read(&mut inbox) => more?,
                    () = place.lost() => false,
                },
            };
            if !more {
                return Ok(());
            }
            if let Some((sid, ensemble_id)) = inbox.peek_learner_ids() {
                let from = link.socket.address.ip();
                let listed = self.addresses_of(sid);
                if self.election.foreign().note_learner(sid, from, ensemble_id) {
                    return Ok(());
                }
                let Some(claim) = self.claims.admit(sid, from, listed).await else {
                    return Ok(());
                };
                _claim = Some(claim);
            }
            let mut progress = self.member.received(self, link, &mut inbox)?;
            while progress == Progress::Installing {
                self.wait_until_installed(link.id).await;
                progress = self.member.received(self, link, &mut inbox)?;
            }
            if progress == Progress::Heard {
                drop(unidentified.take());
                self.wait_for_room(link.id).await?;
            }
        }
    }

    /// Waits until the disk and the applier have room for more transactions. Fails if a member
    /// that serves clients waits longer than [`Self::stall_limit`], because their reads are stale.
    async fn wait_for_room(self: &Arc<Self>, link: Link) -> io::Result<()> {
        let mut waited = Duration::ZERO;
        let mut room = pin!(async {
            self.io.disk.wait_for_room().await;
            self.service.apply_queue.wait_for_room().await;
        });
        while timeout(BUSY_INTERVAL, &mut room).await.is_err() {
            waited += BUSY_INTERVAL;
            if waited > self.stall_limit() && self.member.peer().is_serving() {
                tracing::warn!(
                    "closing quorum connection: this server has not logged and applied \
                     its backlog within six times syncLimit; check its disk and CPU"
                );
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.member.handle(self, Input::Busy { link });
        }
        Ok(())
    }

    /// Waits until the snapshot received on a link is installed, or the member stops.
    async fn wait_until_installed(&self, link: Link) {
        loop {
            let installed = self.installed.notified();
            if !self.member.is_installing(link) {
                return;
            }
            installed.await;
        }
    }
}

/// Flushes a closing link and waits, with a timeout, for the peer to close it. Closing with unread
/// input would reset the connection and lose the flushed data.
async fn finish_sending(link: &MemberLink) -> Result<(), LinkError> {
    let stream = &link.socket.stream;
    let part = async {
        while link.flush_now() != Flushed::Closed {
            stream.ready(Interest::WRITABLE).await?;
        }
        SockRef::from(stream.tcp()).shutdown(Shutdown::Write)?;
        pending().await
    };
    timeout(CLOSE_TIMEOUT, part).await.unwrap_or(Ok(()))
}
