//! TLS settings. The same keys exist as `ssl.K` for clients and `ssl.quorum.K` for peers, and a
//! subset exists for the Prometheus port.

use std::path::PathBuf;

use super::types::{ClientAuth, Secret};

/// The TLS settings of one kind of port.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsSettings {
    /// The file with this server's certificate and private key.
    pub key_store: Option<PathBuf>,
    /// A PEM file with the private key, if `key_store` has only the certificates.
    pub key_file: Option<PathBuf>,
    /// The password of the key store and its private key.
    pub key_store_password: Option<Secret>,
    /// A file with the key store password. Overrides `key_store_password`.
    pub key_store_password_file: Option<PathBuf>,
    /// The file with the CAs that sign the remote side's certificate.
    pub trust_store: Option<PathBuf>,
    /// The password of the trust store.
    pub trust_store_password: Option<Secret>,
    /// A file with the trust store password. Overrides `trust_store_password`.
    pub trust_store_password_file: Option<PathBuf>,
    /// The file with the certificate and private key for outgoing connections, instead of `key_store`.
    pub client_key_store: Option<PathBuf>,
    /// A PEM file with the private key, if `client_key_store` has only the certificates.
    pub client_key_file: Option<PathBuf>,
    /// The password of `client_key_store` and its private key.
    pub client_key_store_password: Option<Secret>,
    /// A file with that password. Overrides `client_key_store_password`.
    pub client_key_store_password_file: Option<PathBuf>,
    /// The file with the CAs for incoming connections, instead of `trust_store`.
    pub server_trust_store: Option<PathBuf>,
    /// The password of `server_trust_store`.
    pub server_trust_store_password: Option<Secret>,
    /// A file with that password. Overrides `server_trust_store_password`.
    pub server_trust_store_password_file: Option<PathBuf>,
    /// The only enabled TLS version, such as `TLSv1.2`.
    pub protocol: Option<String>,
    /// The enabled TLS versions. Overrides `protocol`; if both are unset, TLS 1.2 and 1.3.
    pub enabled_protocols: Vec<String>,
    /// The enabled cipher suites, in order of preference; all if empty.
    pub cipher_suites: Vec<String>,
    /// Whether a client certificate is required.
    pub client_auth: ClientAuth,
    /// Whether a server's certificate must match its host name.
    pub verify_host_name: bool,
    /// Whether a client's certificate must match its host name.
    pub verify_client_host_name: bool,
    /// Whether an IP address also matches the name that it has in reverse DNS.
    pub allow_reverse_dns: bool,
    /// A file with certificate revocation lists.
    pub crl_file: Option<PathBuf>,
    /// Whether a certificate is rejected unless each of its CAs has a current revocation list.
    pub require_crl: bool,
}

impl TlsSettings {
    /// Returns true if the stores that a TLS port needs are configured.
    pub(crate) fn suffices(&self) -> bool {
        self.key_store.is_some() && !self.lacks_trust_store()
    }

    /// Returns true if client certificates are requested but no trust store is configured.
    pub(crate) fn lacks_trust_store(&self) -> bool {
        self.trust_store.is_none()
            && self.server_trust_store.is_none()
            && self.client_auth != ClientAuth::None
    }

    /// Returns true if the two directions have different stores, so that each certificate may have
    /// a single key usage.
    #[cfg(feature = "tls")]
    pub(crate) fn separates_directions(&self) -> bool {
        self.client_key_store.is_some() || self.server_trust_store.is_some()
    }

    /// Returns the defaults. Client host names are verified only between `members`.
    pub(super) fn new(members: bool) -> Self {
        TlsSettings {
            key_store: None,
            key_file: None,
            key_store_password: None,
            key_store_password_file: None,
            trust_store: None,
            trust_store_password: None,
            trust_store_password_file: None,
            client_key_store: None,
            client_key_file: None,
            client_key_store_password: None,
            client_key_store_password_file: None,
            server_trust_store: None,
            server_trust_store_password: None,
            server_trust_store_password_file: None,
            protocol: None,
            enabled_protocols: Vec::new(),
            cipher_suites: Vec::new(),
            client_auth: ClientAuth::Need,
            verify_host_name: true,
            verify_client_host_name: members,
            allow_reverse_dns: false,
            crl_file: None,
            require_crl: false,
        }
    }
}
