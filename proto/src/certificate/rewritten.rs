//! Re-encodes certificates that Java accepts into an equivalent form that `webpki` accepts.
//!
//! | Certificate | Re-encoded as |
//! |---|---|
//! | X.509 v1, whose fields are a prefix of those of v3 | v3 without extensions |
//! | an end entity with `CA:TRUE` | without basic constraints, so that it cannot act as a CA |
//! | extended key usage `anyExtendedKeyUsage` | without that extension, which means the same |
//! | critical policy extensions | without them, because policies are checked separately |
//!
//! The result is verified as usual, except that its signature is verified against the original
//! bytes.

use std::fmt;

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use super::fields::{BASIC_CONSTRAINTS, EXTENSIONS, Extension, VERSION, is_true};
use super::policies::{
    CERTIFICATE_POLICIES, INHIBIT_ANY_POLICY, POLICY_CONSTRAINTS, POLICY_MAPPINGS,
};
use crate::der::{self, INTEGER, OBJECT_IDENTIFIER, SEQUENCE, content_of, contents_of, element};

/// The encoded version field of a v3 certificate. Versions are zero-based.
const VERSION_3: [u8; 5] = [VERSION, 3, INTEGER, 1, 2];

const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const ANY_EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37, 0];

/// The position of a certificate in a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    EndEntity,
    Intermediate,
}

/// A re-encoded certificate.
pub(super) struct Rewritten {
    pub(super) certificate: CertificateDer<'static>,
    /// The `TBSCertificate` as re-encoded in `certificate`.
    content: Vec<u8>,
    /// The original `TBSCertificate`, which the signature covers.
    signed: Vec<u8>,
}

impl Rewritten {
    /// Returns `None` if the certificate is malformed or needs no change.
    pub(super) fn new(certificate: &[u8], position: Position) -> Option<Self> {
        let (signed, signature) = der::split_signed(certificate)?;
        let fields = content_of(SEQUENCE, &mut &*signed)?;
        let content = if is_version_1(certificate) {
            element(SEQUENCE, &[&VERSION_3, fields])
        } else {
            without_obstacles(fields, position)?
        };
        // The signature does not cover the outer encoding.
        (element(SEQUENCE, &[signed, signature]) == certificate).then(|| Rewritten {
            certificate: element(SEQUENCE, &[&content, signature]).into(),
            signed: signed.to_vec(),
            content,
        })
    }
}

/// Returns whether a certificate starts with its serial number, and not with a version field.
pub(super) fn is_version_1(mut certificate: &[u8]) -> bool {
    let parts = content_of(SEQUENCE, &mut certificate);
    let fields = parts.and_then(|mut parts| content_of(SEQUENCE, &mut parts));
    fields.is_some_and(|fields| fields.first() == Some(&INTEGER))
}

/// Encodes a `TBSCertificate` without the extensions that `webpki` would reject. Returns `None` if
/// it has none.
fn without_obstacles(fields: &[u8], position: Position) -> Option<Vec<u8>> {
    let mut rest = fields;
    while *rest.first()? != EXTENSIONS {
        der::next(&mut rest)?;
    }
    let before = &fields[..fields.len() - rest.len()];
    let all = content_of(SEQUENCE, &mut content_of(EXTENSIONS, &mut rest)?)?;
    let mut kept = Vec::new();
    let mut unread = all;
    while !unread.is_empty() {
        let start = unread;
        if !is_obstacle(&Extension::next(&mut unread)?, position)? {
            kept.extend_from_slice(&start[..start.len() - unread.len()]);
        }
    }
    (kept.len() < all.len()).then(|| {
        let extensions = element(EXTENSIONS, &[&element(SEQUENCE, &[&kept])]);
        element(SEQUENCE, &[before, &extensions, rest])
    })
}

/// Returns whether an extension has to be removed, or `None` if it is malformed.
fn is_obstacle(extension: &Extension<'_>, position: Position) -> Option<bool> {
    let mut value = extension.value;
    Some(match extension.id {
        BASIC_CONSTRAINTS => {
            position == Position::EndEntity && is_true(&mut content_of(SEQUENCE, &mut value)?)
        }
        EXTENDED_KEY_USAGE => contents_of(OBJECT_IDENTIFIER, content_of(SEQUENCE, &mut value)?)
            .any(|usage| usage == ANY_EXTENDED_KEY_USAGE),
        CERTIFICATE_POLICIES | POLICY_MAPPINGS | POLICY_CONSTRAINTS | INHIBIT_ANY_POLICY => {
            extension.is_critical
        }
        _ => false,
    })
}

/// Returns the bytes that the issuer has signed, for a `TBSCertificate` that may be re-encoded.
pub(super) fn original<'a>(rewritten: &'a [Rewritten], content: &'a [u8]) -> &'a [u8] {
    let found = rewritten.iter().find(|one| one.content == content);
    found.map_or(content, |one| &one.signed)
}

/// Verifies the signatures of re-encoded certificates against their original bytes.
pub(super) struct OriginalBytesVerifier<'a> {
    pub(super) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(super) rewritten: &'a [Rewritten],
}

impl fmt::Debug for OriginalBytesVerifier<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.algorithm.fmt(f)
    }
}

impl SignatureVerificationAlgorithm for OriginalBytesVerifier<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = original(self.rewritten, message);
        self.algorithm
            .verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
