//! The SASL mechanism GSSAPI (RFC 4752), on the system's MIT Kerberos library, which is loaded on
//! first use (spec: client protocol, section 13). This crate is internal and has no stable API.
//!
//! ```text
//! Initiation                                Acceptance
//!   ─── AP-REQ: ticket and authenticator ───►
//!   ◄── AP-REP ──────────────────────────────   only with mutual authentication
//!   ─── an empty token ─────────────────────►   only with mutual authentication
//!   ◄── wrapped offer of security layers ────
//!   ─── wrapped choice ─────────────────────►
//! ```
//!
//! The library's calls block, so the async functions run them on a bounded [`Pool`] of threads.
//! [`Tickets`] fetches tickets in the background, so that a login does not depend on the KDC.

mod accept;
mod environment;
mod error;
mod gssapi;
mod initiate;
mod keytab;
mod platform;
mod pool;
mod tickets;

pub use accept::{Acceptance, Acceptor, Peer, Step};
pub use environment::use_configuration;
pub use error::{Cause, Error};
pub use gssapi::default_realm;
pub use initiate::{Credentials, Initiation, Target};
pub use pool::Pool;
pub use tickets::Tickets;

/// The maximum token size. Tickets from Active Directory list the user's groups, and can have tens
/// of kilobytes.
pub const MAX_TOKEN_BYTES: usize = 64 << 10;

/// The bit that stands for no security layer, in an offer or a choice.
const NO_SECURITY_LAYER: u8 = 1;

/// Returns true if this is the first token of GSSAPI, which has the ASN.1 tag `[APPLICATION 0]`.
pub fn is_initial_token(token: &[u8]) -> bool {
    token.first() == Some(&0x60)
}
