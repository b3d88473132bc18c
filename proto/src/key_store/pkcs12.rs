//! Reads PKCS12 files.

use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, Pkcs12Archive, Pkcs12ImportPolicy};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use super::contents::Store;
use crate::der::SEQUENCE;

const NO_PKCS12: &str = "cannot read the file as PKCS12: the password is wrong, or the file is corrupt or in another \
     format, such as BCFKS (convert it with keytool -importkeystore)";

const BER: &str = "the file is in BER encoding, as Bouncy Castle writes it, and only DER is \
     supported; convert it with keytool -importkeystore";

/// The start of a sequence of indefinite length, which DER forbids.
const BER_SEQUENCE: [u8; 2] = [SEQUENCE, 0x80];

/// The OID of scrypt, whose memory use is controlled by the file. Java and OpenSSL do not use it in
/// PKCS12.
pub(super) const SCRYPT: &[u8] = b"\x2b\x06\x01\x04\x01\xda\x47\x04\x0b";

pub(super) fn read(data: &[u8], password: &str) -> Result<Store, String> {
    if data.windows(SCRYPT.len()).any(|bytes| bytes == SCRYPT) {
        return Err(
            "the file is encrypted with scrypt, which is not supported in PKCS12".to_owned(),
        );
    }
    let unreadable = |error: p12_keystore::error::Error| {
        if data.starts_with(&BER_SEQUENCE) {
            BER.to_owned()
        } else {
            format!("{NO_PKCS12}: {error}")
        }
    };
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
