//! The result of reading a store, in any format.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The contents of a key store or trust store.
#[derive(Debug, Default)]
pub(super) struct Store {
    /// Private keys, each with its certificate chain.
    pub(super) keys: Vec<(PrivateKeyDer<'static>, Vec<CertificateDer<'static>>)>,
    /// All certificates, including those of the keys.
    pub(super) certificates: Vec<CertificateDer<'static>>,
}
