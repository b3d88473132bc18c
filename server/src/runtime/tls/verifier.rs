//! Verifies the certificates of clients and peers, except for their host names.

use quorate_proto::certificate::{Shown, TrustStore, readable};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use super::certificate;
use super::revocation::{RevocationLists, UnusableList};
use crate::config::ClientAuth;

/// Verifies the issuer, validity period, key usage and revocation status of a certificate. Both
/// ends check the host name afterwards, with [`Certificate::covers`](super::Certificate::covers).
#[derive(Debug)]
pub(super) struct Verifier {
    /// Its own certificates need no chain, but can be revoked.
    pub(super) trust_store: TrustStore,
    /// The subjects of the CAs, which help a client to select its certificate.
    pub(super) subjects: Vec<DistinguishedName>,
    pub(super) revocation: RevocationLists,
    pub(super) client_auth: ClientAuth,
    /// Whether a client's certificate must also be valid for servers.
    pub(super) admits_only_servers: bool,
}

impl Verifier {
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        shown: Shown,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let store = &self.trust_store;
        let is_pinned = store.certificates().iter().any(|it| **it == **end_entity);
        Ok(store.verify(end_entity, shown, intermediates, now, |path| {
            self.revocation
                .check(path, is_pinned, store.algorithms(), now)
        })?)
    }
}

/// Implements the methods that both verifier traits have.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = self.trust_store.algorithms();
            verify_tls12_signature(message, &readable(certificate), signature, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = self.trust_store.algorithms();
            verify_tls13_signature(message, &readable(certificate), signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.trust_store.algorithms().supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.client_auth != ClientAuth::None
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Need
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, Shown::ByClient, intermediates, now)?;
        let is_server = || certificate::read(end_entity).is_some_and(|found| found.for_servers);
        if self.admits_only_servers && !is_server() {
            return Err(CertificateError::InvalidPurpose.into());
        }
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, Shown::ByServer, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// Describes why a certificate was rejected, as a phrase that follows "the certificate".
pub(super) fn describe(error: &CertificateError) -> String {
    match error {
        CertificateError::Other(other) if other.0.is::<UnusableList>() => other.0.to_string(),
        error => quorate_proto::certificate::describe(error),
    }
}
