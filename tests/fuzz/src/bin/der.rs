//! Certificate chains: concatenated DER elements, of which the last is trusted.
#![no_main]

use std::time::Duration;

use quorate_proto::certificate::{Shown, TrustStore, common_name, verify_host};
use quorate_proto::der;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    UnixTime, alg_id,
};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (mut unread, mut chain) = (input, Vec::new());
    while let Some((tag, content)) = der::next(&mut unread) {
        let encoded = der::element(tag, &[content]);
        assert_eq!(der::next(&mut &encoded[..]), Some((tag, content)));
        chain.push(CertificateDer::from(encoded));
    }
    let (Some((leaf, others)), Some(root)) = (chain.split_first(), chain.last()) else {
        return;
    };
    common_name(leaf);
    let _ = verify_host(leaf, &"zk.a.test".try_into().unwrap());
    let mut store = TrustStore::new(WebPkiSupportedAlgorithms {
        all: &[&AnySignature],
        mapping: &[],
    });
    let _ = store.add(root.clone());
    let now = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
    let _ = store.verify(leaf, Shown::ByClient, others, now, |_| Ok(()));
});

/// Accepts every signature, so that mutated certificates reach the later checks.
#[derive(Debug)]
struct AnySignature;

impl SignatureVerificationAlgorithm for AnySignature {
    fn verify_signature(&self, _: &[u8], _: &[u8], _: &[u8]) -> Result<(), InvalidSignature> {
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P256
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA256
    }
}
