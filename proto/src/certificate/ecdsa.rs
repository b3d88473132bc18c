//! The parts of ECDSA that `ring` lacks: the curve P-521, signatures over SHA-512, and private keys
//! that omit their public key, as those from Java's `keytool` do.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{SignatureAlgorithm, SignatureScheme};
use sha2::{Digest, Sha256, Sha384, Sha512};

use crate::der::{
    BIT_STRING, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, content_of, element,
};

/// Returns the `ring` provider of `rustls`, extended by ECDSA with P-521 or SHA-512 and by EC
/// private keys that omit their public key.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &Keys,
        ..ring_provider()
    }
}

#[allow(
    deprecated,
    reason = "newer versions of rustls deprecate it, because it has no post-quantum algorithms"
)]
fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    type Algorithm = &'static dyn SignatureVerificationAlgorithm;
    let ring = ring_provider().signature_verification_algorithms;
    let mut mapping = ring.mapping.to_vec();
    mapping.push((P521_SCHEME, &[]));
    // In TLS 1.2 a scheme fixes only the digest, not the curve.
    for (scheme, algorithms) in &mut mapping {
        let added = ADDED.iter().filter(|added| added.1.scheme() == *scheme);
        let added = added.map(|added| added as Algorithm);
        let all: Vec<Algorithm> = algorithms.iter().copied().chain(added).collect();
        *algorithms = all.leak();
    }
    let added = ADDED.iter().map(|added| added as Algorithm);
    let all: Vec<Algorithm> = ring.all.iter().copied().chain(added).collect();
    WebPkiSupportedAlgorithms {
        all: all.leak(),
        mapping: mapping.leak(),
    }
});

const P521_SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// TLS 1.3 uses only the first algorithm of a scheme, so P-521 precedes the other curves.
static ADDED: [Ecdsa; 5] = [
    Ecdsa(Curve::P521, Hash::Sha512),
    Ecdsa(Curve::P521, Hash::Sha384),
    Ecdsa(Curve::P521, Hash::Sha256),
    Ecdsa(Curve::P384, Hash::Sha512),
    Ecdsa(Curve::P256, Hash::Sha512),
];

#[derive(Debug, Clone, Copy)]
enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    /// Returns the algorithm identifier of its keys, which ends with the curve's OID.
    fn id(self) -> AlgorithmIdentifier {
        match self {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    fn scheme(self) -> SignatureScheme {
        match self {
            Hash::Sha256 => SignatureScheme::ECDSA_NISTP256_SHA256,
            Hash::Sha384 => SignatureScheme::ECDSA_NISTP384_SHA384,
            Hash::Sha512 => P521_SCHEME,
        }
    }
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let digest = match self.1 {
            Hash::Sha256 => Sha256::digest(message).to_vec(),
            Hash::Sha384 => Sha384::digest(message).to_vec(),
            Hash::Sha512 => Sha512::digest(message).to_vec(),
        };
        macro_rules! verify {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(public_key).and_then(|key| {
                    key.verify_prehash(&digest, &$curve::ecdsa::Signature::from_der(signature)?)
                })
            };
        }
        let verified = match self.0 {
            Curve::P256 => verify!(p256),
            Curve::P384 => verify!(p384),
            Curve::P521 => verify!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// Loads private keys.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(
        &self,
        key: PrivateKeyDer<'static>,
    ) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        let loaded = ring::sign::any_supported_type(&key).ok();
        loaded.or_else(|| load_ec_key(&key)).ok_or_else(|| {
            let reason = "the private key is corrupt or of an unsupported type; use RSA with 2048 \
                 to 4096 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";
            rustls::Error::General(reason.to_owned())
        })
    }
}

/// The tags of the optional fields of an `ECPrivateKey` (RFC 5915).
const PARAMETERS: u8 = 0xa0;
const PUBLIC_KEY: u8 = 0xa1;

fn load_ec_key(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let (curve, scalar) = parse_ec_key(key)?;
    macro_rules! with_public_key {
        ($curve:ident) => {{
            let key = $curve::ecdsa::SigningKey::from_slice(scalar).ok()?;
            let public = key.verifying_key().to_sec1_point(false);
            load_with_ring(&key.to_bytes(), public.as_bytes())
        }};
    }
    match curve {
        Curve::P256 => with_public_key!(p256),
        Curve::P384 => with_public_key!(p384),
        Curve::P521 => {
            let key = p521::ecdsa::SigningKey::from_slice(scalar).ok()?;
            Some(Arc::new(P521Key(Arc::new(key))))
        }
    }
}

/// Returns the curve and the private scalar of a key in PKCS#8 or SEC1 format.
fn parse_ec_key<'a>(key: &'a PrivateKeyDer<'_>) -> Option<(Curve, &'a [u8])> {
    let mut fields = content_of(SEQUENCE, &mut key.secret_der())?;
    content_of(INTEGER, &mut fields)?;
    // PKCS#8 names the curve here, and wraps a SEC1 key.
    let algorithm = content_of(SEQUENCE, &mut fields);
    if algorithm.is_some() {
        fields = content_of(SEQUENCE, &mut content_of(OCTET_STRING, &mut fields)?)?;
        content_of(INTEGER, &mut fields)?;
    }
    let scalar = content_of(OCTET_STRING, &mut fields)?;
    let parameters = match algorithm {
        Some(mut algorithm) => content_of(OBJECT_IDENTIFIER, &mut algorithm).map(|_| algorithm),
        None => content_of(PARAMETERS, &mut fields),
    };
    let name = element(
        OBJECT_IDENTIFIER,
        &[content_of(OBJECT_IDENTIFIER, &mut parameters?)?],
    );
    let mut curves = [Curve::P256, Curve::P384, Curve::P521].into_iter();
    Some((curves.find(|curve| curve.id().ends_with(&name))?, scalar))
}

fn load_with_ring(scalar: &[u8], public_key: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let public_key = element(PUBLIC_KEY, &[&element(BIT_STRING, &[&[0], public_key])]);
    let scalar = element(OCTET_STRING, &[scalar]);
    let key = element(SEQUENCE, &[&[INTEGER, 1, 1], &scalar, &public_key]);
    ring::sign::any_ecdsa_type(&PrivateKeyDer::Sec1(key.into())).ok()
}

#[derive(Debug, Clone)]
struct P521Key(Arc<p521::ecdsa::SigningKey>);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let signer = || Box::new(self.clone()) as Box<dyn Signer>;
        offered.contains(&P521_SCHEME).then(signer)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&Curve::P521.id(), point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signed: Result<p521::ecdsa::DerSignature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|_| rustls::Error::General("signing failed".to_owned()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        P521_SCHEME
    }
}
