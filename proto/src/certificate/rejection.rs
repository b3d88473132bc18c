//! The messages for rejected certificates.

use rustls::CertificateError;

/// Describes why a certificate was rejected, as a phrase that follows "the certificate". The text
/// is stable, because callers use it to deduplicate log messages.
pub fn describe(error: &CertificateError) -> String {
    use CertificateError as E;
    let reason = match error {
        E::Expired | E::ExpiredContext { .. } => "has expired",
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "is not valid yet; check the clocks of both hosts"
        }
        E::UnknownIssuer => "is signed by a CA that is not in the trust store",
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "is for another purpose: clients need the extended key usage clientAuth, and servers \
             both serverAuth and clientAuth, which their intermediate CAs must allow"
        }
        E::BadSignature => {
            "has a signature that cannot be verified: the trust store has another CA of the same \
             name, or an RSA key is shorter than 2048 bits"
        }
        E::UnsupportedSignatureAlgorithmContext { .. } => {
            "or its chain has an unsupported signature, such as SHA-1, or RSA-PSS with a salt \
             that is not as long as the digest; reissue it with SHA-256, SHA-384 or SHA-512"
        }
        E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "or its chain has an unsupported key; use RSA, ECDSA with P-256, P-384 or P-521, or \
             Ed25519"
        }
        E::UnhandledCriticalExtension => {
            "or its chain has an unsupported critical extension; reissue it without that"
        }
        E::BadEncoding => "or its chain is malformed",
        E::Revoked => "is revoked, or its intermediate CA is",
        E::UnknownRevocationStatus => "has a CA whose CRL is missing; add it to crl.location",
        E::ExpiredRevocationList => "has a CA whose CRL has expired; renew the CRL",
        E::Other(other) => return describe_other(&*other.0),
        other => return format!("is invalid: {other}"),
    };
    reason.to_owned()
}

fn describe_other(error: &(dyn std::error::Error + 'static)) -> String {
    use webpki::Error as E;
    let reason = match error.downcast_ref() {
        Some(E::UnsupportedCriticalExtension) => {
            return describe(&CertificateError::UnhandledCriticalExtension);
        }
        Some(E::EndEntityUsedAsCa) => "is signed by a certificate that lacks CA:TRUE",
        Some(E::PathLenConstraintViolated) => "has more intermediate CAs than their pathlen allows",
        Some(E::NameConstraintViolation) => "has a name that its CA's name constraints exclude",
        Some(E::MalformedDnsIdentifier) => {
            "has a name that its CA's name constraints cannot be applied to"
        }
        _ => return format!("is invalid: {error}"),
    };
    reason.to_owned()
}
