//! Reaching a server: host selection, backoff, DNS, TCP, TLS, the handshake, SASL and framing.

pub(crate) mod canary;
pub(crate) mod dial;
pub(crate) mod error;
mod evidence;
pub(crate) mod host_provider;
pub(crate) mod kerberos;
pub(crate) mod probe;
pub(crate) mod reconnect;
pub(crate) mod resolver;
pub(crate) mod sasl;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod transport;
pub(crate) mod wire;
