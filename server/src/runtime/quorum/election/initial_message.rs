//! The first message on an election connection: the sender's server ID and addresses.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::config::{HostPort, is_wildcard};
use crate::zab::ServerId;
use crate::zab::election::BadNotification;

/// The first bytes of a TLS handshake.
const TLS_HANDSHAKE: [u8; 2] = [0x16, 0x03];
/// The protocol version with one address.
const ONE_ADDRESS: i64 = -65536;
/// The protocol version with several addresses.
const ADDRESSES: i64 = -65535;
/// The size limit for the address list.
const MAX_ADDRESSES_BYTES: i32 = 2048;
/// The ID of observers without a server ID, which cannot be connected to.
const ANONYMOUS: ServerId = ServerId(i64::MAX);

/// The first message on a connection. See the [module](self).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InitialMessage {
    pub(super) sid: ServerId,
    /// Empty if the server does not know or send them.
    pub(super) addresses: Vec<HostPort>,
}

/// The reason for rejecting an election connection.
#[derive(Debug, Error)]
pub(super) enum Refusal {
    #[error(
        "the peer does not speak the election protocol ({0}); is it a client or a port scanner?"
    )]
    Garbage(String),
    #[error("TLS handshake failed: {0}")]
    Insecure(#[source] io::Error),
    #[error("SASL authentication failed: {0}")]
    Stranger(#[source] io::Error),
    #[error(
        "the peer authenticates by SASL, but this server does not; set \
         quorum.auth.enableSasl=true on all servers before quorum.auth.learnerRequireSasl=true, \
         or give all replicas a password"
    )]
    UnexpectedLogin,
    #[error(
        "the peer uses TLS, but this server does not; set portUnification=true on all servers \
         before sslQuorum=true, or give all replicas a certificate"
    )]
    UnexpectedTls,
    #[error("timed out waiting for the peer's server ID")]
    Silent,
    #[error("connection closed before the peer sent its server ID: {0}")]
    Broken(#[from] io::Error),
    #[error(
        "the peer claims this server's ID {0}; two servers have the same number in their myid file"
    )]
    OwnId(ServerId),
    #[error("the peer is an observer without a server ID; give it a server.N line and a myid file")]
    Anonymous,
    #[error("too many connections, or too many open files (ulimit -n)")]
    TooMany,
    #[error("protocol error: {0}")]
    Vote(BadNotification),
}

impl Refusal {
    /// Returns true if the peer closed the connection before it identified itself. A server does
    /// that when it stops or when this server has connected to it first, and so does a TCP probe.
    pub(super) fn is_abandoned(&self) -> bool {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        matches!(self, Refusal::Broken(error) | Refusal::Insecure(error)
            if matches!(error.kind(), UnexpectedEof | ConnectionReset))
    }
}

impl InitialMessage {
    pub(super) fn encode(&self, multi_address: bool) -> Bytes {
        let shown = if multi_address { usize::MAX } else { 1 };
        let addresses = self.addresses.iter().take(shown);
        let text: Vec<String> = addresses.map(HostPort::to_string).collect();
        let text = text.join("|");
        let mut bytes = BytesMut::with_capacity(20 + text.len());
        bytes.put_i64(if multi_address {
            ADDRESSES
        } else {
            ONE_ADDRESS
        });
        bytes.put_i64(self.sid.0);
        bytes.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
        bytes.put_slice(text.as_bytes());
        bytes.freeze()
    }

    pub(super) async fn read(input: &mut (impl AsyncRead + Unpin)) -> Result<Self, Refusal> {
        let first = input.read_i64().await?;
        if first.to_be_bytes().starts_with(&TLS_HANDSHAKE) {
            return Err(Refusal::UnexpectedTls);
        }
        if first >= 0 {
            // Servers before 3.5 send only their ID.
            return InitialMessage::of(ServerId(first), Vec::new());
        }
        if first != ONE_ADDRESS && first != ADDRESSES {
            let what = format!("unknown protocol version {first}");
            return Err(Refusal::Garbage(what));
        }
        let sid = ServerId(input.read_i64().await?);
        let length = input.read_i32().await?;
        if !(1..=MAX_ADDRESSES_BYTES).contains(&length) {
            let what = format!("invalid address length {length}");
            return Err(Refusal::Garbage(what));
        }
        let mut text = vec![0; usize::try_from(length).unwrap_or(0)];
        input.read_exact(&mut text).await?;
        let text = String::from_utf8(text)
            .map_err(|_| Refusal::Garbage("address is not valid UTF-8".to_owned()))?;
        let addresses = text.split('|').map(parse_address);
        let mut addresses = addresses.collect::<Result<Vec<_>, _>>()?;
        addresses.retain(|address| !is_wildcard(&address.host));
        InitialMessage::of(sid, addresses)
    }

    fn of(sid: ServerId, addresses: Vec<HostPort>) -> Result<Self, Refusal> {
        match sid {
            ANONYMOUS => Err(Refusal::Anonymous),
            _ => Ok(InitialMessage { sid, addresses }),
        }
    }
}

fn parse_address(text: &str) -> Result<HostPort, Refusal> {
    let bad = || Refusal::Garbage(format!("invalid host:port {text:?}"));
    let (host, port) = text.rsplit_once(':').ok_or_else(bad)?;
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host = bare.unwrap_or(host);
    if host.is_empty() {
        return Err(bad());
    }
    Ok(HostPort::new(host, port.parse().map_err(|_| bad())?))
}
