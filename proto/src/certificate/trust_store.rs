//! Trust stores, which may contain end-entity certificates as well as CAs.

use std::sync::Arc;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName, RootCertStore};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::constraints::{self, Violation};
use super::fields::Fields;
use super::rewritten::is_version_1;
use super::{Authorities, Shown, readable, to_rustls_error};

/// The trusted certificates. Only the CAs among them can vouch for other certificates.
#[derive(Debug)]
pub struct TrustStore {
    certificates: Vec<CertificateDer<'static>>,
    /// `webpki` treats every root as a CA, so a path to these admits only a certificate in the
    /// store.
    all: Authorities,
    issuers: Authorities,
}

impl TrustStore {
    /// Creates an empty store.
    pub fn new(algorithms: WebPkiSupportedAlgorithms) -> Self {
        let roots = Arc::new(RootCertStore::empty());
        let none = Authorities { roots, algorithms };
        TrustStore {
            certificates: Vec::new(),
            all: none.clone(),
            issuers: none,
        }
    }

    /// Adds a certificate.
    ///
    /// # Errors
    ///
    /// Fails if the certificate cannot be parsed.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), rustls::Error> {
        Arc::make_mut(&mut self.all.roots).add(certificate.as_ref().into())?;
        if is_version_1(&certificate) || Fields::of(&certificate).is_some_and(|it| it.is_issuer()) {
            Arc::make_mut(&mut self.issuers.roots).add(certificate.as_ref().into())?;
        }
        self.certificates.push(certificate);
        Ok(())
    }

    /// Verifies a peer's certificate, except for its host name. A certificate that is in the store
    /// itself is accepted unless it has expired or is revoked.
    ///
    /// # Errors
    ///
    /// Returns the reason for the rejection.
    pub fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        shown: Shown,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        check_revocation: impl Fn(&VerifiedPath<'_>) -> Result<(), CertificateError>,
    ) -> Result<(), CertificateError> {
        if self.certificates.iter().any(|it| **it == **end_entity) {
            let check = |path: &VerifiedPath<'_>, _: &[Fields<'_>]| check_revocation(path);
            return match self
                .all
                .find_path(end_entity, shown, intermediates, now, check)
            {
                revoked @ Err(CertificateError::Revoked) => revoked,
                _ => check_expiry(end_entity, now).map_err(to_rustls_error),
            };
        }
        let check = |path: &VerifiedPath<'_>, fields: &[Fields<'_>]| {
            constraints::check(fields, shown)?;
            check_revocation(path)
        };
        let is_signed_by_any = || {
            let all = &self.all;
            all.find_path(end_entity, shown, intermediates, now, |_, _| Ok(()))
                .is_ok()
        };
        match self
            .issuers
            .find_path(end_entity, shown, intermediates, now, check)
        {
            Err(CertificateError::UnknownIssuer) if is_signed_by_any() => {
                Err(Violation::TrustedIssuerIsNoCa.into())
            }
            verified => verified,
        }
    }

    /// Returns all certificates.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// Returns the subjects of all certificates.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.all.roots.subjects()
    }

    /// Returns the supported signature algorithms.
    pub fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.all.algorithms
    }
}

/// Rejects an expired certificate. `webpki` checks the validity period before anything else.
fn check_expiry(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), webpki::Error> {
    use webpki::Error::{BadDer, BadDerTime, CertExpired, InvalidCertValidity};
    let readable = readable(certificate);
    let parsed = EndEntityCert::try_from(&*readable)?;
    match parsed.verify_for_usage(&[], &[], &[], now, KeyUsage::client_auth(), None, None) {
        Err(error @ (CertExpired { .. } | InvalidCertValidity | BadDerTime | BadDer)) => Err(error),
        _ => Ok(()),
    }
}
