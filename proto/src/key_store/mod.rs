//! Parses PEM, PKCS12 and JKS stores, for the server and the shell. Not a stable API.

mod contents;
mod jks;
pub mod pem;
mod pkcs12;

pub use self::contents::Store;
use crate::der::SEQUENCE;
use crate::java::properties;

/// Parses a store, whose format is detected from the content (spec: operations, section 1.2).
///
/// # Errors
///
/// Returns the reason and its remedy if the store is corrupt or unsupported, or if the password is
/// wrong.
pub fn read(data: &[u8], password: &str) -> Result<Store, String> {
    if data.starts_with(&jks::MAGIC) {
        jks::read(data, password).map_err(str::to_owned)
    } else if data.first() == Some(&SEQUENCE) {
        pkcs12::read(data, password)
    } else {
        pem::read(data, password)
    }
}

/// Returns the password in the content of a `passwordPath` file.
pub fn password(content: Vec<u8>) -> String {
    properties::decode(content)
        .trim_end_matches(['\r', '\n'])
        .to_owned()
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
    use pkcs8::der::asn1::{AnyRef, OctetString};
    use pkcs8::der::{Decode, Encode, Reader, SecretDocument, SliceReader};
    use pkcs8::pkcs5::{pbes2, scrypt};
    use pkcs8::{EncryptedPrivateKeyInfoOwned, LineEnding};
    use quorate_testkit::damage::damaged;
    use quorate_testkit::tls::Authority;

    use super::pkcs12::SCRYPT;
    use super::*;

    const PASSWORD: &str = "secret";

    /// Encodes an encrypted key with its encryption parameters.
    fn document(scheme: pbes2::Parameters, encrypted: &[u8]) -> SecretDocument {
        let key = EncryptedPrivateKeyInfoOwned {
            encryption_algorithm: scheme.into(),
            encrypted_data: OctetString::new(encrypted).unwrap(),
        };
        SecretDocument::encode_msg(&key).unwrap()
    }

    /// Returns the error for an undecryptable key with this encryption.
    fn refusal(scheme: pkcs8::pkcs5::Result<pbes2::Parameters>) -> String {
        let key = document(scheme.unwrap(), &[7; 32]);
        let key = key.to_pem("ENCRYPTED PRIVATE KEY", LineEnding::LF).unwrap();
        pem::read(key.as_bytes(), PASSWORD).unwrap_err()
    }

    #[test]
    fn key_derivation_cost_is_bounded() {
        let scrypt = |cost, rounds| {
            let parameters = scrypt::Params::new(cost, 8, rounds).unwrap();
            pbes2::Parameters::generate_scrypt_aes256cbc(parameters, &[7; 16], [7; 16])
        };
        let pbkdf2 =
            |rounds| pbes2::Parameters::generate_pbkdf2_sha256_aes256cbc(rounds, &[7; 16], [7; 16]);
        for cheap in [scrypt(4, 1), pbkdf2(2048)] {
            let said = refusal(cheap);
            assert!(!said.contains("too much work"), "{said}");
        }
        for dear in [
            scrypt(20, 1),
            scrypt(40, 1),
            scrypt(14, 1 << 14),
            pbkdf2(100_000_000),
        ] {
            let said = refusal(dear);
            assert!(said.contains("too much work"), "{said}");
        }
        let pkcs12 = sequence(&[&[2, 1, 3][..], SCRYPT].concat());
        let said = read(&pkcs12, PASSWORD).unwrap_err();
        assert!(said.contains("scrypt"), "{said}");
    }

    #[test]
    fn ber_encoding_is_not_blamed_on_the_password() {
        let error = read(&[SEQUENCE, 0x80, 2, 1, 3, 0, 0], PASSWORD).unwrap_err();
        assert!(
            error.contains("BER") && !error.contains("password"),
            "{error}"
        );
    }

    /// Writes a key and its certificate as PKCS12.
    fn pkcs12(key: &[u8], certificate: &[u8]) -> Vec<u8> {
        let chain = [Certificate::from_der(certificate).unwrap()];
        let chain = PrivateKeyChain::new("1", PrivateKey::from_der(key).unwrap(), chain);
        let mut store = KeyStore::new();
        store.add_entry("key", KeyStoreEntry::PrivateKeyChain(chain));
        let writer = store.writer(PASSWORD).encryption_iterations(1);
        writer.mac_iterations(1).write().unwrap()
    }

    /// Removes the MAC from a PKCS12 store.
    fn unprotected(pkcs12: &[u8]) -> Vec<u8> {
        let parts = SliceReader::new(pkcs12).unwrap().sequence(|parts| {
            let (version, content) = (AnyRef::decode(parts)?, AnyRef::decode(parts)?);
            AnyRef::decode(parts)?;
            Ok::<_, pkcs8::der::Error>([version.to_der()?, content.to_der()?].concat())
        });
        sequence(&parts.unwrap())
    }

    fn sequence(content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).unwrap().to_be_bytes();
        [&[SEQUENCE, 0x82], &length[..], content].concat()
    }

    /// Writes a certificate and a key as JKS, whose integrity is not checked without a password.
    fn jks(key: &[u8], certificate: &[u8]) -> Vec<u8> {
        let number = |number: usize| u32::try_from(number).unwrap().to_be_bytes();
        let certificate = [b"\0\x05X.509", &number(certificate.len())[..], certificate].concat();
        let name = [&b"\0\x01a"[..], &[0; 8]].concat();
        let key = OctetString::new(key).unwrap().to_der().unwrap();
        let key = sequence(&[&[SEQUENCE, 0], &key[..]].concat());
        [
            &jks::MAGIC[..],
            &number(2),
            &number(2),
            &number(2),
            &name,
            &certificate,
            &number(1),
            &name,
            &number(key.len()),
            &key,
            &number(1),
            &certificate,
            &[0; 20],
        ]
        .concat()
    }

    #[test]
    fn corrupt_stores_never_panic() {
        let authority = Authority::new();
        let pem = std::fs::read(authority.issue("zk1").both).unwrap();
        let (key, chain) = pem::read(&pem, "").unwrap().keys.swap_remove(0);
        let (key, certificate) = (key.secret_der(), &chain[0]);
        let scheme = pbes2::Parameters::generate_pbkdf2_sha256_aes256cbc(1, &[7; 16], [7; 16]);
        let scheme = scheme.unwrap();
        let encrypted = scheme.encrypt(PASSWORD, key).unwrap();
        let pkcs12 = pkcs12(key, certificate);
        let samples = [
            document(scheme, &encrypted).as_bytes().to_vec(),
            jks(key, certificate),
            unprotected(&pkcs12),
            pkcs12,
            pem,
        ];
        let parse = |sample: usize, bytes: &[u8]| match sample {
            0 => {
                let text = STANDARD.encode(bytes).into_bytes();
                let lines: Vec<&str> = text.chunks(64).flat_map(str::from_utf8).collect();
                let name = "ENCRYPTED PRIVATE KEY-----";
                let pem = format!("-----BEGIN {name}\n{}\n-----END {name}\n", lines.join("\n"));
                read(pem.as_bytes(), PASSWORD)
            }
            1 => read(bytes, ""),
            _ => read(bytes, PASSWORD),
        };
        for (sample, bytes) in samples.iter().enumerate() {
            let found = parse(sample, bytes);
            // No password decrypts the key in the JKS sample.
            assert_eq!(found.is_ok(), sample != 1, "{sample}: {found:?}");
        }
        damaged(&samples, |sample, bytes| {
            let found = parse(sample, bytes).unwrap_or_default();
            for certificate in found.certificates {
                crate::certificate::hosts(&certificate);
            }
        });
    }
}
