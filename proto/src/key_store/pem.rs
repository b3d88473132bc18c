//! Reads certificates and keys in PEM format.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use p12_keystore::Pkcs12Archive;
use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::pkcs5::{EncryptionScheme, pbes2::Kdf};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::contents::Store;
use crate::der::{INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, content_of, element};

/// Removes what editors and `cat` add: byte order marks, indentation, and a missing line break
/// between two files.
pub fn normalize(data: &[u8]) -> String {
    let text = String::from_utf8_lossy(data).replace('\u{feff}', "");
    let text = text.replace("----------", "-----\n-----");
    let lines = text.split(['\r', '\n']).map(str::trim);
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// Reads all certificates, and the first key.
pub fn read(data: &[u8], password: &str) -> Result<Store, String> {
    /// The header of keys in OpenSSL's legacy (pre-PKCS#8) encryption.
    const OLD_ENCRYPTION: &str = "Proc-Type: 4,ENCRYPTED";
    let text = normalize(data);
    if text.contains(OLD_ENCRYPTION) {
        let reason = "the key uses an unsupported legacy encryption; convert it with openssl pkcs8 \
             -topk8 -in OLD -out NEW";
        return Err(reason.to_owned());
    }
    let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
    let certificates = certificates.collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| format!("the file is corrupt: {error}"))?;
    let key = match encrypted_key(&text) {
        Some(section) => Some(decrypt(section, password)?),
        None => PrivateKeyDer::from_pem_slice(text.as_bytes()).ok(),
    };
    if certificates.is_empty() && key.is_none() {
        return Err("the file is neither PEM nor PKCS12 nor JKS".to_owned());
    }
    let chain = certificates.clone();
    Ok(Store {
        keys: key.map(|key| (key, chain)).into_iter().collect(),
        trusted: certificates.clone(),
        certificates,
    })
}

/// Returns the Base64 text of an encrypted key, if there is one.
fn encrypted_key(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("-----BEGIN ENCRYPTED PRIVATE KEY-----")?;
    Some(rest.split_once("-----END ENCRYPTED PRIVATE KEY-----")?.0)
}

const TOO_MUCH_WORK: &str =
    "the key takes too much work to decrypt; re-encrypt it with fewer rounds";

fn decrypt(section: &str, password: &str) -> Result<PrivateKeyDer<'static>, String> {
    let encrypted = STANDARD.decode(section.replace('\n', ""));
    let encrypted = encrypted.map_err(|_| "the encrypted key is not valid Base64")?;
    let key = match pkcs12_rounds(&encrypted) {
        Some(rounds) if rounds.len() > 3 => Err(TOO_MUCH_WORK.to_owned()),
        Some(_) => decrypt_pkcs12(&encrypted, password),
        None => decrypt_pkcs5(&encrypted, password),
    };
    let key = key.map_err(|error| {
        format!(
            "the password does not decrypt the private key, or its encryption is not supported: \
             {error}"
        )
    })?;
    Ok(PrivatePkcs8KeyDer::from(key).into())
}

fn decrypt_pkcs5(encrypted: &[u8], password: &str) -> Result<Vec<u8>, String> {
    let key = EncryptedPrivateKeyInfoRef::try_from(encrypted).map_err(|error| error.to_string())?;
    if !is_affordable(&key.encryption_algorithm) {
        return Err(TOO_MUCH_WORK.to_owned());
    }
    let key = key.decrypt(password).map_err(|error| error.to_string())?;
    Ok(key.as_bytes().to_vec())
}

/// Returns the encoded iteration count if the key uses a scheme of PKCS#12, such as PBE-SHA1-3DES.
fn pkcs12_rounds(mut encrypted: &[u8]) -> Option<&[u8]> {
    const SCHEMES: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x01";
    let mut algorithm = content_of(SEQUENCE, &mut content_of(SEQUENCE, &mut encrypted)?)?;
    content_of(OBJECT_IDENTIFIER, &mut algorithm)?.strip_prefix(SCHEMES)?;
    let mut parameters = content_of(SEQUENCE, &mut algorithm)?;
    content_of(OCTET_STRING, &mut parameters)?;
    content_of(INTEGER, &mut parameters)
}

/// Decrypts a key by wrapping it in an archive, which is the only input that the PKCS#12 library
/// accepts.
fn decrypt_pkcs12(encrypted: &[u8], password: &str) -> Result<Vec<u8>, String> {
    const DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    const SHROUDED_KEY_BAG: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";
    const EXPLICIT: u8 = 0xa0;
    let typed = |kind: &[u8], value: &[u8]| {
        let kind = element(OBJECT_IDENTIFIER, &[kind]);
        element(SEQUENCE, &[&kind, &element(EXPLICIT, &[value])])
    };
    let list = |item: &[u8]| typed(DATA, &element(OCTET_STRING, &[&element(SEQUENCE, &[item])]));
    let safes = list(&list(&typed(SHROUDED_KEY_BAG, encrypted)));
    let archive = element(SEQUENCE, &[&[INTEGER, 1, 3], &safes]);
    let archive = Pkcs12Archive::from_pkcs12(&archive, password);
    let archive = archive.map_err(|error| error.to_string())?;
    let bag = archive.keys.first().ok_or("the key is corrupt")?;
    Ok(bag.key.as_der().to_vec())
}

/// Returns true if the key derivation cost is bounded: a file must not exhaust memory or stall
/// startup.
fn is_affordable(encryption: &EncryptionScheme) -> bool {
    const MAX_ROUNDS: u32 = 10_000_000;
    const MAX_BYTES: u64 = 1 << 30;
    let EncryptionScheme::Pbes2(parameters) = encryption else {
        return true;
    };
    match &parameters.kdf {
        Kdf::Pbkdf2(pbkdf2) => pbkdf2.iteration_count <= MAX_ROUNDS,
        Kdf::Scrypt(scrypt) => {
            let block = 128 * u64::from(scrypt.block_size);
            let rounds = u64::from(scrypt.parallelization);
            let bytes = block.saturating_mul(scrypt.cost_parameter);
            bytes.saturating_mul(rounds) < MAX_BYTES
        }
        _ => true,
    }
}
