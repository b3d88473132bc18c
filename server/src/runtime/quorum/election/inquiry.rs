//! The connections on which replicas ask for each other's status (spec: replicas, section 2). They
//! use the election port, with its TLS and SASL.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::dial;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::SASL_START_TIMEOUT;
use super::initial_message::InitialMessage;
use crate::config::{Config, HostPort};
use crate::replica::{Address, Replies, Reply, Status};
use crate::runtime::handshake_limit::HandshakeLimit;
use crate::runtime::listener::Listener;
use crate::runtime::quorum::resolver::SYSTEM;
use crate::runtime::quorum::security::MemberSecurity;
use crate::runtime::stream::Stream;
use crate::runtime::tls::TlsError;
use crate::zab::ServerId;

/// The server id in the initial message of an inquiry.
pub(super) const INQUIRER: ServerId = ServerId(i64::MAX - 2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for the handshakes, the question and the answer together.
pub(crate) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// An authenticated connection from a replica.
#[derive(Debug)]
pub(crate) struct Inquiry(pub(super) Stream);

impl Inquiry {
    /// Reads the address of the replica that asks.
    pub(crate) async fn asker(&mut self) -> io::Result<Address> {
        receive(&mut self.0)
            .await?
            .parse()
            .map_err(io::Error::other)
    }

    pub(crate) async fn answer(mut self, status: &Status) -> io::Result<()> {
        send(&mut self.0, &status.to_string()).await
    }
}

/// A replica's address and credentials.
#[derive(Debug, Clone)]
pub(crate) struct Inquirer {
    pub(super) own: Address,
    pub(super) security: Arc<MemberSecurity>,
}

impl Inquirer {
    /// Loads the credentials of a replica that has no member yet. This blocks.
    pub(crate) fn new(own: Address, config: &Config) -> Result<Self, TlsError> {
        let security = Arc::new(MemberSecurity::new(config)?);
        Ok(Inquirer { own, security })
    }

    /// Asks these replicas concurrently.
    pub(crate) async fn ask_all(&self, replicas: Vec<Address>) -> Replies {
        let mut inquiries = JoinSet::new();
        for replica in replicas {
            let this = self.clone();
            inquiries.spawn(async move {
                let reply = this.ask(&replica).await;
                (replica, reply)
            });
        }
        let mut replies = Replies::new();
        while let Some(finished) = inquiries.join_next().await {
            replies.extend(finished.ok());
        }
        replies
    }

    async fn ask(&self, replica: &Address) -> Reply {
        let HostPort { host, port, .. } = replica.election_address();
        let Ok(addresses) = SYSTEM.resolve(&host, port, CONNECT_TIMEOUT).await else {
            return Reply::Unreachable("its name does not resolve".to_owned());
        };
        let tcp = match dial::connect(&addresses, CONNECT_TIMEOUT).await {
            Ok((tcp, _)) => tcp,
            Err(failures) => return Reply::Unreachable(failures.into_error().to_string()),
        };
        match timeout(EXCHANGE_TIMEOUT, self.exchange(tcp, replica.host())).await {
            Ok(Ok(status)) if status.address == *replica => Reply::Status(status),
            Ok(Ok(status)) => Reply::Misdirected(status.address),
            Ok(Err(error)) => Reply::Unusable(error.to_string()),
            Err(_) => Reply::Unusable("timed out".to_owned()),
        }
    }

    async fn exchange(&self, tcp: TcpStream, host: &str) -> io::Result<Status> {
        tcp.set_nodelay(true)?;
        let login = self.security.prepare_login(Some(INQUIRER), host).await?;
        let mut stream = self.security.connect(tcp, host).await?;
        let greeting = InitialMessage {
            sid: INQUIRER,
            addresses: vec![HostPort::new("0.0.0.0", 0)],
        };
        stream.write_all(&greeting.encode(false)).await?;
        login.run(&mut stream).await?;
        send(&mut stream, &self.own.to_string()).await?;
        receive(&mut stream)
            .await?
            .parse()
            .map_err(io::Error::other)
    }

    /// Answers every inquiry with `status`, in place of a member that has not started yet.
    pub(crate) async fn stand_in(&self, listener: Listener, status: Status) -> ! {
        let limit = Arc::<HandshakeLimit>::default();
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            let (tcp, from) = listener.accept().await;
            let place = limit.add();
            let answer = self.clone().answer(tcp, from, status.clone());
            connections.spawn(async move {
                // The asker reports a failure.
                tokio::select! {
                    _ = timeout(EXCHANGE_TIMEOUT, answer) => {}
                    () = place.lost() => {}
                }
            });
        }
    }

    async fn answer(self, tcp: TcpStream, from: SocketAddr, status: Status) -> io::Result<()> {
        let mut stream = self.security.accept(tcp, from).await?;
        let greeting = InitialMessage::read(&mut stream).await;
        if !greeting.is_ok_and(|it| it.sid == INQUIRER) {
            return Ok(());
        }
        self.security
            .admit(&mut stream, SASL_START_TIMEOUT, INQUIRER)
            .await?;
        let mut inquiry = Inquiry(stream);
        inquiry.asker().await?;
        inquiry.answer(&status).await
    }
}

async fn send(stream: &mut Stream, text: &str) -> io::Result<()> {
    let length = u16::try_from(text.len()).map_err(io::Error::other)?;
    let message = [&length.to_be_bytes(), text.as_bytes()].concat();
    stream.write_all(&message).await?;
    stream.flush().await
}

async fn receive(stream: &mut Stream) -> io::Result<String> {
    let length = stream.read_u16().await?;
    let mut text = String::new();
    if stream.take(length.into()).read_to_string(&mut text).await? < length.into() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(text)
}
