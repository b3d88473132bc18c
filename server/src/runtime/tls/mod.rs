//! TLS for the client, quorum and HTTP ports: certificates, keys and peer identity.

#[cfg(feature = "tls")]
mod certificate;
#[cfg(feature = "tls")]
mod context;
#[cfg(feature = "tls")]
mod crl;
#[cfg(not(feature = "tls"))]
mod disabled;
mod error;
#[cfg(feature = "tls")]
#[cfg(test)]
mod handshake_tests;
mod host_name;
mod identity;
#[cfg(feature = "tls")]
mod revocation;
#[cfg(feature = "tls")]
mod session;
#[cfg(feature = "tls")]
mod stores;
#[cfg(feature = "tls")]
mod verifier;

use crate::config::TlsSettings;

#[cfg(not(feature = "tls"))]
pub(crate) use self::disabled::{Session, Tls};
pub use self::error::TlsError;
#[cfg(any(feature = "tls", feature = "program"))]
pub(crate) use self::identity::Usage;
pub use self::identity::{Certificate, ValidityProblem};
pub(crate) use self::identity::{CertificateEnds, ClientCertPolicy, OwnCertificate};
#[cfg(feature = "tls")]
pub(crate) use self::{context::Tls, session::Session};

/// Loads the files named by the settings with this prefix, and returns this server's certificate for
/// incoming connections.
///
/// # Errors
///
/// Fails if the settings or the files are invalid.
pub fn own_certificate(
    settings: &TlsSettings,
    prefix: &'static str,
) -> Result<Certificate, TlsError> {
    Ok(own_certificates(settings, prefix)?
        .swap_remove(0)
        .certificate)
}

/// Like [`own_certificate`], but also returns a separate certificate for outgoing connections.
pub(crate) fn own_certificates(
    settings: &TlsSettings,
    prefix: &'static str,
) -> Result<Vec<OwnCertificate>, TlsError> {
    Tls::load(settings, prefix, ClientCertPolicy::Clients).map(|tls| tls.certificates())
}
