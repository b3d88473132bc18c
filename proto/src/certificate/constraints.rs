//! The constraints on a certification path that Java enforces and `webpki` does not.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use thiserror::Error;

use super::fields::{ALTERNATIVE_NAMES, DNS, EMAIL, Fields, IP, KEY_USAGE};
use super::{Shown, policies};
use crate::der::{SEQUENCE, content_of, contents_of};
use crate::host_name::{is_dns_name, matches_label};

const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const DISTRIBUTION_POINTS: &[u8] = &[0x55, 29, 31];
const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];
const EMAIL_ADDRESS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];

/// The reason for rejecting a path.
#[derive(Debug, Error)]
pub(super) enum Violation {
    #[error("its key usage lacks digitalSignature")]
    KeyUsageLacksDigitalSignature,
    #[error("the key usage of an intermediate CA lacks keyCertSign")]
    IssuerLacksKeyCertSign,
    #[error(
        "its issuer is in the trust store, but lacks CA:TRUE or keyCertSign; if that issuer is \
         meant to be a CA, reissue it"
    )]
    TrustedIssuerIsNoCa,
    #[error("its Netscape certificate type is for another purpose")]
    WrongNetscapeType,
    #[error("a subject in its chain violates the name constraints of an intermediate CA")]
    SubjectOutsideNameConstraints,
    #[error("its chain has an empty subject without critical alternative names")]
    EmptySubject,
    #[error("its chain marks CRL distribution points as critical")]
    CriticalDistributionPoints,
    #[error(transparent)]
    Policy(policies::PolicyError),
}

impl From<Violation> for CertificateError {
    fn from(violation: Violation) -> Self {
        CertificateError::Other(OtherError(Arc::new(violation)))
    }
}

/// Checks a path that starts below the trust anchor and ends with the end entity.
pub(super) fn check(path: &[Fields<'_>], shown: Shown) -> Result<(), Violation> {
    for (depth, certificate) in path.iter().enumerate() {
        let is_end_entity = depth + 1 == path.len();
        if is_end_entity {
            check_purpose(certificate, shown)?;
        } else if !certificate.is_issuer() {
            return Err(Violation::IssuerLacksKeyCertSign);
        }
        if certificate.subject.is_empty() && !certificate.is_critical(ALTERNATIVE_NAMES) {
            return Err(Violation::EmptySubject);
        }
        if certificate.is_critical(DISTRIBUTION_POINTS) {
            return Err(Violation::CriticalDistributionPoints);
        }
        if is_end_entity || !certificate.is_self_issued() {
            check_subject(certificate, &path[..depth])?;
        }
    }
    policies::check(path).map_err(Violation::Policy)
}

fn check_purpose(end_entity: &Fields<'_>, shown: Shown) -> Result<(), Violation> {
    const DIGITAL_SIGNATURE: u8 = 0x80;
    let netscape_type = match shown {
        Shown::ByClient => 0x80,
        Shown::ByServer => 0x40,
    };
    if !end_entity.is_allowed(KEY_USAGE, DIGITAL_SIGNATURE) {
        return Err(Violation::KeyUsageLacksDigitalSignature);
    }
    if !end_entity.is_allowed(NETSCAPE_TYPE, netscape_type) {
        return Err(Violation::WrongNetscapeType);
    }
    Ok(())
}

/// Applies the name constraints of `issuers` to the subject. `webpki` checks the alternative names.
fn check_subject(certificate: &Fields<'_>, issuers: &[Fields<'_>]) -> Result<(), Violation> {
    const PERMITTED: u8 = 0xa0;
    const EXCLUDED: u8 = 0xa1;
    let names = names_in_subject(certificate);
    for issuer in issuers {
        let mut constraints = issuer
            .extension(NAME_CONSTRAINTS, SEQUENCE)
            .unwrap_or_default();
        let permitted = content_of(PERMITTED, &mut constraints).unwrap_or_default();
        let excluded = content_of(EXCLUDED, &mut constraints).unwrap_or_default();
        for (kind, name) in &names {
            let bases = |subtrees| {
                contents_of(SEQUENCE, subtrees)
                    .filter_map(|mut subtree| content_of(*kind, &mut subtree))
            };
            // `None` if no subtree is of this kind.
            let is_permitted = bases(permitted)
                .map(|base| is_within(*kind, name, base))
                .max();
            // An empty base excludes every host. It permits none, because Java rejects it.
            let is_excluded = bases(excluded).any(|base| {
                is_within(*kind, name, base)
                    || (*kind == DNS && (base.is_empty() || is_wildcard_for(name, base)))
            });
            if is_permitted == Some(false) || is_excluded {
                return Err(Violation::SubjectOutsideNameConstraints);
            }
        }
    }
    Ok(())
}

/// Returns the attributes of the subject that replace missing alternative names, as general names.
fn names_in_subject(certificate: &Fields<'_>) -> Vec<(u8, Vec<u8>)> {
    let host = certificate
        .common_name()
        .and_then(|name| match name.parse() {
            Ok(IpAddr::V4(address)) => Some((IP, address.octets().to_vec())),
            Ok(IpAddr::V6(address)) => Some((IP, address.octets().to_vec())),
            Err(_) => {
                is_dns_name(&name).then(|| (DNS, name.trim_end_matches('.').as_bytes().to_vec()))
            }
        });
    if certificate.extension(ALTERNATIVE_NAMES, SEQUENCE).is_none() {
        let addresses = certificate.attributes(EMAIL_ADDRESS);
        return addresses
            .map(|address| (EMAIL, address.into_bytes()))
            .chain(host)
            .collect();
    }
    Vec::from_iter(host.filter(|(kind, _)| !certificate.has_alternative(*kind)))
}

/// Returns whether the wildcards of a name can match a host in the subtree of `base`.
fn is_wildcard_for(name: &[u8], base: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name);
    let base = String::from_utf8_lossy(base);
    let mut patterns = name.rsplit('.');
    // A leading dot stands for any label.
    name.contains('*')
        && base.rsplit('.').all(|label| {
            patterns
                .next()
                .is_some_and(|pattern| label.is_empty() || matches_label(pattern, label))
        })
}

/// Returns whether a name is in the subtree of `base` (RFC 5280, section 4.2.1.10).
fn is_within(kind: u8, name: &[u8], base: &[u8]) -> bool {
    if kind == IP {
        let (network, mask) = base.split_at(base.len() / 2);
        let mut bytes = name.iter().zip(network).zip(mask);
        return name.len() == network.len()
            && bytes.all(|((byte, network), mask)| byte & mask == *network);
    }
    let (prefix, suffix) = name.split_at(name.len().saturating_sub(base.len()));
    let separator = if kind == EMAIL { b"@" } else { b"." };
    suffix.eq_ignore_ascii_case(base)
        && (prefix.is_empty() || prefix.ends_with(separator) || base.starts_with(b"."))
}
