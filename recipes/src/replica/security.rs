//! The credentials of a replica's member and client.

#[cfg(feature = "tls")]
use std::path::PathBuf;

use quorate_client::ClientBuilder;
use quorate_server::config::Secret;
use quorate_server::replica::{Credentials, USER};

/// What a [`Replica`](crate::Replica) requires on its ports, and presents to the other replicas.
#[derive(Debug, Clone)]
pub struct Security(pub(super) Credentials);

impl Security {
    /// Requires a password that all replicas share. Other clients log in with it as the SASL user
    /// `app`. The traffic is not encrypted.
    pub fn password(password: impl AsRef<str>) -> Self {
        let own = Secret::new(password.as_ref());
        Security(Credentials::Password { own, other: None })
    }

    /// Like [`password`](Security::password), but also accepts a second password, so that rolling
    /// deploys can [change it](crate::guide#changing-the-password).
    pub fn changing_password(password: impl AsRef<str>, also_accepted: impl AsRef<str>) -> Self {
        let own = Secret::new(password.as_ref());
        let other = Some(Secret::new(also_accepted.as_ref()));
        Security(Credentials::Password { own, other })
    }

    /// Encrypts the traffic, and requires a certificate from the CA. The files are in PEM format.
    /// The certificate must name the replica's host, and be valid for servers and for clients.
    ///
    /// Every certificate of that CA gives full access, so use a CA only for this service.
    ///
    /// This needs the feature `tls`. An application that also uses rustls must then
    /// [install a default provider](quorate_client#tls-and-sasl).
    #[cfg(feature = "tls")]
    pub fn tls(
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        Security(Credentials::Tls {
            ca: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
        })
    }

    /// Requires nothing. Any host that reaches the ports can read and modify all data.
    pub fn none() -> Self {
        Security(Credentials::None)
    }

    pub(super) fn apply(&self, client: ClientBuilder) -> ClientBuilder {
        match &self.0 {
            Credentials::Password { own, .. } => client.sasl_digest_md5(USER, own.expose()),
            #[cfg(feature = "tls")]
            Credentials::Tls {
                ca,
                certificate,
                key,
            } => client
                .tls(quorate_client::TlsOptions::ca_file(ca).client_certificate(certificate, key)),
            _ => client,
        }
    }
}
