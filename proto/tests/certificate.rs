//! Certificates that `rustls` does not support natively are still fully verified.

#![allow(
    clippy::unwrap_used,
    reason = "a test fails by panicking, in its helpers as well"
)]

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::certificate::{Authorities, Shown, identity, verify_host};
use quorate_testkit::damage::damaged;
use quorate_testkit::tls::{Authority, Certificate};
use rustls::CertificateError::{
    self, BadSignature, ExpiredContext, NotValidYetContext, UnknownIssuer,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{InconsistentKeys, RootCertStore};

fn der(file: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(file).unwrap()
}

/// Trusts only this CA.
fn trusting(authority: &Authority) -> Authorities {
    let mut roots = RootCertStore::empty();
    roots.add(der(&authority.file)).unwrap();
    Authorities {
        roots: Arc::new(roots),
        algorithms: quorate_proto::certificate::provider().signature_verification_algorithms,
    }
}

/// Verifies a v1 certificate with the given intermediates, both as a client and as a server.
fn verified_at(
    now: UnixTime,
    authority: &Authority,
    certificate: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
) -> Result<(), CertificateError> {
    let verify = |shown| {
        let verified = trusting(authority).verify(certificate, shown, others, now);
        verified.map_err(|error| match error {
            rustls::Error::InvalidCertificate(error) => error,
            other => panic!("{other}"),
        })
    };
    let verified = verify(Shown::ByClient);
    assert_eq!(verified.is_ok(), verify(Shown::ByServer).is_ok());
    verified
}

fn verified(authority: &Authority, certificate: &Certificate) -> Result<(), CertificateError> {
    verified_at(UnixTime::now(), authority, &der(&certificate.chain), &[])
}

#[test]
fn v1_signature_and_validity_period_are_verified() {
    let (authority, other) = (Authority::named("A"), Authority::new());
    let same_name = Authority::named("A");
    let certificate = authority.issue_version_1("zk1");
    assert_eq!(verified(&authority, &certificate), Ok(()));
    assert_matches!(verified(&other, &certificate), Err(UnknownIssuer));
    assert_matches!(verified(&same_name, &certificate), Err(BadSignature));
    let expired = authority.issue_expired_version_1("zk1");
    assert_matches!(verified(&authority, &expired), Err(ExpiredContext { .. }));
    let long_ago = UnixTime::since_unix_epoch(Duration::from_secs(1));
    let early = verified_at(long_ago, &authority, &der(&certificate.chain), &[]);
    assert_matches!(early, Err(NotValidYetContext { .. }));
}

#[test]
fn v1_chain_is_verified() {
    let authority = Authority::new();
    let deputy = authority.deputy("deputy");
    let certificate = der(&deputy.issue_version_1("zk1").chain);
    let now = UnixTime::now();
    let verified = |others: &[_]| verified_at(now, &authority, &certificate, others);
    assert_matches!(verified(&[]), Err(UnknownIssuer));
    assert_eq!(verified(&[der(&deputy.file)]), Ok(()));
    // An end-entity certificate must not be accepted as a CA.
    let impostor = Authority::named("zk2");
    let forged = der(&impostor.issue_version_1("zk1").chain);
    for above in [authority.issue("zk2"), authority.issue_version_1("zk2")] {
        let above = [der(&above.chain)];
        let verified = verified_at(now, &authority, &forged, &above);
        assert!(verified.is_err(), "{above:?}");
    }
}

/// The signature covers every byte.
#[test]
fn v1_certificate_is_rejected_after_any_modification() {
    let authority = Authority::new();
    let certificate = der(&authority.issue_version_1("zk1").chain);
    let authorities = trusting(&authority);
    damaged(&[certificate.to_vec()], |_, bytes| {
        let damaged = CertificateDer::from(bytes);
        let now = UnixTime::now();
        let verified = authorities.verify(&damaged, Shown::ByServer, &[], now);
        assert_eq!(verified.is_ok(), *bytes == *certificate, "{bytes:x?}");
    });
}

/// Re-encoding must not weaken the signature.
#[test]
fn ca_certificate_is_a_valid_end_entity_only_unmodified() {
    let authority = Authority::new();
    let certificate = der(&authority.deputy("zk1").file);
    let authorities = trusting(&authority);
    let verify =
        |bytes: &[u8]| authorities.verify(&bytes.into(), Shown::ByClient, &[], UnixTime::now());
    verify(&certificate).unwrap();
    damaged(&[certificate.to_vec()], |_, bytes| {
        assert_eq!(verify(bytes).is_ok(), *bytes == *certificate, "{bytes:x?}");
    });
}

#[test]
fn host_is_named_by_an_alternative_name_or_by_the_subject() {
    let authority = Authority::new();
    let name = |host| ServerName::try_from(host).unwrap();
    for (certificate, host, expected) in [
        (
            authority.issue_version_1("zk1.Example.org"),
            "zk1.example.org",
            true,
        ),
        (
            authority.issue_version_1("zk1.example.org"),
            "zk2.example.org",
            false,
        ),
        (
            authority.issue_version_1("*.example.org"),
            "zk1.example.org",
            true,
        ),
        (
            authority.issue_version_1("*.example.org"),
            "a.zk1.example.org",
            false,
        ),
        (authority.issue_version_1("*"), "zk1", false),
        (authority.issue_version_1("10.0.0.7"), "10.0.0.7", true),
        (authority.issue_version_1("10.0.0.7"), "10.0.0.8", false),
        (authority.issue_without_alternatives("zk1"), "zk1", true),
        (authority.issue("zk1"), "zk1", true),
        (authority.issue("zk1"), "zk2", false),
    ] {
        let certificate = der(&certificate.chain);
        let verified = verify_host(&certificate, &name(host));
        assert_eq!(verified.is_ok(), expected, "{host}");
    }
}

#[test]
fn key_must_match_its_certificate_in_any_version() {
    let authority = Authority::new();
    let provider = quorate_proto::certificate::provider();
    let identity = |chain: &Certificate, key: &Certificate| {
        let key = PrivateKeyDer::from_pem_file(&key.key).unwrap();
        identity(vec![der(&chain.chain)], key, &provider)
    };
    let (one, other) = (authority.issue_version_1("a"), authority.issue("a"));
    for certificate in [&one, &other] {
        assert!(identity(certificate, certificate).is_ok());
    }
    for (certificate, key) in [(&one, &other), (&other, &one)] {
        let error = identity(certificate, key).unwrap_err();
        assert_eq!(error, InconsistentKeys::KeyMismatch.into());
    }
}
