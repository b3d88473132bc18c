//! The result of reading a store, in any format.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The contents of a key store or trust store.
#[derive(Debug, Default)]
pub struct Store {
    /// Private keys, each with its certificate chain.
    pub keys: Vec<(PrivateKeyDer<'static>, Vec<CertificateDer<'static>>)>,
    /// All certificates, including those of the keys.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The certificate entries of a JKS or PKCS12 file, or all certificates of a PEM file.
    pub trusted: Vec<CertificateDer<'static>>,
}

impl Store {
    /// Returns the certificates to trust if this is a trust store (spec: operations, section 1.2).
    ///
    /// Apache ZooKeeper trusts only certificate entries, and cannot use a store that has none.
    pub fn into_authorities(self) -> Vec<CertificateDer<'static>> {
        if !self.trusted.is_empty() {
            return self.trusted;
        }
        // Members may share a self-signed key. A key's CAs also sign for other parties.
        let chains = self.keys.into_iter().map(|(_, chain)| chain);
        chains
            .filter_map(|chain| chain.into_iter().next())
            .collect()
    }
}
