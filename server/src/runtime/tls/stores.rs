//! Reads certificates and keys from PEM, PKCS12 and JKS files. The format is detected from the
//! content.

use std::fs;
use std::path::Path;

use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, Pkcs12Archive, Pkcs12ImportPolicy};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::store_contents::Store;
use super::{TlsError, jks, pem};
use crate::config::Secret;
use crate::properties;

/// A store's file and password.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoreFile<'a> {
    /// The prefix of its settings, such as `ssl.keyStore`.
    pub(super) keys: &'a str,
    pub(super) path: &'a Path,
    pub(super) password: Option<&'a Secret>,
    pub(super) password_file: Option<&'a Path>,
}

const NO_PKCS12: &str = "cannot read the file as PKCS12: the password is wrong, or the file is corrupt or in another \
     format, such as BCFKS (convert it with keytool -importkeystore)";

impl StoreFile<'_> {
    /// Reads the first key and its certificates. With a `key_file`, the key comes from there.
    pub(super) fn read_identity(
        self,
        key_file: Option<&Path>,
    ) -> Result<(PrivateKeyDer<'static>, Vec<CertificateDer<'static>>), TlsError> {
        let Store {
            mut keys,
            certificates,
            ..
        } = self.read()?;
        if let Some(file) = key_file {
            return Ok((self.read_key(file)?, certificates));
        }
        if keys.len() > 1 {
            tracing::warn!(file = %self.path.display(), "key store has several keys; using the first");
        }
        if keys.is_empty() {
            return Err(self.unusable(
                "the file has no private key; add it to this file, or name its file in \
                 keyStore.keyPath",
            ));
        }
        Ok(keys.swap_remove(0))
    }

    /// Reads the private key in a separate PEM file.
    fn read_key(self, file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
        let at = format!("{}.keyPath={}", self.keys, file.display());
        let data = fs::read(file).map_err(|error| TlsError::new(&at, error.to_string()))?;
        let store = pem::read(&data, &self.password()?);
        let store = store.map_err(|reason| TlsError::new(&at, reason))?;
        let key = store.keys.into_iter().next().map(|(key, _)| key);
        key.ok_or_else(|| TlsError::new(at, "the file has no private key"))
    }

    /// Reads the trusted certificates.
    pub(super) fn read_authorities(self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let certificates = self.read()?.into_authorities();
        if certificates.is_empty() {
            return Err(self.unusable("the file has no CA certificate"));
        }
        Ok(certificates)
    }

    fn read(self) -> Result<Store, TlsError> {
        let data = fs::read(self.path).map_err(|error| self.unusable(error.to_string()))?;
        let read = read_store(&data, &self.password()?);
        read.map_err(|reason| self.unusable(reason))
    }

    /// Returns an error that names the file and its setting.
    pub(super) fn unusable(self, reason: impl Into<String>) -> TlsError {
        let at = format!("{}.location={}", self.keys, self.path.display());
        TlsError::new(at, reason)
    }

    fn password(self) -> Result<String, TlsError> {
        let Some(file) = self.password_file else {
            return Ok(self.password.map_or("", Secret::expose).to_owned());
        };
        let text = fs::read(file).map(properties::decode).map_err(|error| {
            let at = format!("{}.passwordPath={}", self.keys, file.display());
            TlsError::new(at, error.to_string())
        })?;
        Ok(text.trim_end_matches(['\r', '\n']).to_owned())
    }
}

/// The first byte of PKCS12 and BCFKS.
const DER_SEQUENCE: u8 = 0x30;

fn read_store(data: &[u8], password: &str) -> Result<Store, String> {
    if data.starts_with(&jks::MAGIC) {
        jks::read(data, password).map_err(str::to_owned)
    } else if data.first() == Some(&DER_SEQUENCE) {
        read_pkcs12(data, password)
    } else {
        pem::read(data, password)
    }
}

fn contains(data: &[u8], part: &[u8]) -> bool {
    data.windows(part.len()).any(|bytes| bytes == part)
}

/// The OID of scrypt, whose memory use is controlled by the file. Java and OpenSSL do not use it in
/// PKCS12.
const SCRYPT: &[u8] = b"\x2b\x06\x01\x04\x01\xda\x47\x04\x0b";

fn read_pkcs12(data: &[u8], password: &str) -> Result<Store, String> {
    if contains(data, SCRYPT) {
        return Err(
            "the file is encrypted with scrypt, which is not supported in PKCS12".to_owned(),
        );
    }
    let unreadable = |error: p12_keystore::error::Error| format!("{NO_PKCS12}: {error}");
    let archive = Pkcs12Archive::from_pkcs12(data, password).map_err(unreadable)?;
    let der = |certificate: &Certificate| CertificateDer::from(certificate.as_der().to_vec());
    // Java marks its certificate entries. `openssl pkcs12 -nokeys` writes a list without marks.
    let is_plain_list = archive.keys.is_empty() && !archive.certs.iter().any(|bag| bag.trusted);
    let trusted = archive
        .certs
        .iter()
        .filter(|bag| bag.trusted || is_plain_list);
    let mut store = Store {
        keys: Vec::new(),
        certificates: archive.certs.iter().map(|bag| der(&bag.cert)).collect(),
        trusted: trusted.map(|bag| der(&bag.cert)).collect(),
    };
    if archive.keys.is_empty() {
        return Ok(store);
    }
    let linked = KeyStore::from_pkcs12(data, password, Pkcs12ImportPolicy::Strict);
    for (_, entry) in linked.map_err(unreadable)?.entries() {
        if let KeyStoreEntry::PrivateKeyChain(entry) = entry {
            let key = PrivatePkcs8KeyDer::from(entry.key().as_der().to_vec());
            let chain = Vec::from_iter(entry.certs().iter().map(der));
            store.keys.push((key.into(), chain));
        }
    }
    Ok(store)
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use p12_keystore::{PrivateKey, PrivateKeyChain};
    use pkcs8::der::asn1::{AnyRef, OctetString};
    use pkcs8::der::{Decode, Encode, Reader, SecretDocument, SliceReader};
    use pkcs8::pkcs5::{pbes2, scrypt};
    use pkcs8::{EncryptedPrivateKeyInfoOwned, LineEnding};
    use quorate_testkit::damage::damaged;
    use quorate_testkit::tls::Authority;

    use super::super::certificate;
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
        let said = read_store(&pkcs12, PASSWORD).unwrap_err();
        assert!(said.contains("scrypt"), "{said}");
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
        [&[DER_SEQUENCE, 0x82], &length[..], content].concat()
    }

    /// Writes a certificate and a key as JKS, whose integrity is not checked without a password.
    fn jks(key: &[u8], certificate: &[u8]) -> Vec<u8> {
        let number = |number: usize| u32::try_from(number).unwrap().to_be_bytes();
        let certificate = [b"\0\x05X.509", &number(certificate.len())[..], certificate].concat();
        let name = [&b"\0\x01a"[..], &[0; 8]].concat();
        let key = OctetString::new(key).unwrap().to_der().unwrap();
        let key = sequence(&[&[DER_SEQUENCE, 0], &key[..]].concat());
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
        let pem = fs::read(authority.issue("zk1").both).unwrap();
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
        let read = |sample: usize, bytes: &[u8]| match sample {
            0 => {
                let text = STANDARD.encode(bytes).into_bytes();
                let lines: Vec<&str> = text.chunks(64).flat_map(str::from_utf8).collect();
                let name = "ENCRYPTED PRIVATE KEY-----";
                let pem = format!("-----BEGIN {name}\n{}\n-----END {name}\n", lines.join("\n"));
                read_store(pem.as_bytes(), PASSWORD)
            }
            1 => read_store(bytes, ""),
            _ => read_store(bytes, PASSWORD),
        };
        for (sample, bytes) in samples.iter().enumerate() {
            let found = read(sample, bytes);
            // No password decrypts the key in the JKS sample.
            assert_eq!(found.is_ok(), sample != 1, "{sample}: {found:?}");
        }
        damaged(&samples, |sample, bytes| {
            let found = read(sample, bytes).unwrap_or_default();
            for certificate in found.certificates {
                let _ = certificate::read(&certificate);
            }
        });
    }
}
