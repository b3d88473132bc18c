//! Reads Java key stores (JKS).
//!
//! All numbers are big-endian. A `utf` is a string with a 2-byte length prefix, and a `blob` is a
//! byte string with a 4-byte length prefix.
//!
//! ```text
//! magic: u32  version: u32 = 2  entries: u32
//!   key:          1: u32  alias: utf  created: i64  key: blob  certificates: u32  [ "X.509": utf  blob ]
//!   certificate:  2: u32  alias: utf  created: i64  "X.509": utf  blob
//! SHA-1 of the password, a constant, and everything before: 20 bytes
//! ```

use pkcs8::der::asn1::{AnyRef, OctetStringRef};
use pkcs8::der::{Decode, Reader, SliceReader};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha1::{Digest, Sha1};

use super::contents::Store;

/// The first bytes of a file in this format.
pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];

const KEY: u32 = 1;
const CERTIFICATE: u32 = 2;
const DIGEST_BYTES: usize = 20;

/// Reads a store. As in Java, its integrity is not checked without a password.
pub(super) fn read(data: &[u8], password: &str) -> Result<Store, &'static str> {
    let damaged = "the file is truncated";
    let (content, digest) = data.split_last_chunk::<DIGEST_BYTES>().ok_or(damaged)?;
    let password: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    if !password.is_empty() {
        let found = Sha1::new()
            .chain_update(&password)
            .chain_update("Mighty Aphrodite")
            .chain_update(content);
        if found.finalize()[..] != digest[..] {
            return Err("the password is wrong, or the file is corrupt");
        }
    }
    let mut rest = content.get(MAGIC.len()..).ok_or(damaged)?;
    let input = &mut rest;
    if number(input) != Some(2) {
        return Err("only JKS version 2 is supported");
    }
    let mut store = Store::default();
    for _ in 0..number(input).ok_or(damaged)? {
        read_entry(input, &password, &mut store).ok_or(damaged)??;
    }
    Ok(store)
}

/// Adds the next entry to `store`. Returns `None` if it is incomplete.
fn read_entry(
    input: &mut &[u8],
    password: &[u8],
    store: &mut Store,
) -> Option<Result<(), &'static str>> {
    let kind = number(input)?;
    text(input)?;
    input.split_off(..size_of::<i64>())?;
    match kind {
        KEY => {
            let key = blob(input)?;
            let certificates = (0..number(input)?).map(|_| certificate(input));
            let chain: Vec<_> = certificates.collect::<Option<_>>()?;
            let Some(key) = decrypt(key, password) else {
                return Some(Err("the password does not decrypt the private key"));
            };
            store.certificates.extend(chain.iter().cloned());
            let key = PrivatePkcs8KeyDer::from(key).into();
            store.keys.push((key, chain));
        }
        CERTIFICATE => {
            let certificate = certificate(input)?;
            store.trusted.push(certificate.clone());
            store.certificates.push(certificate);
        }
        _ => {
            return Some(Err(
                "the file has an entry that is neither a key nor a certificate",
            ));
        }
    }
    Some(Ok(()))
}

/// Decrypts a key. The keystream is a chain of digests, each over the password and the previous
/// digest, starting from a salt. Returns `None` if the password is wrong.
fn decrypt(key: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    // PKCS#8 `EncryptedPrivateKeyInfo`: the algorithm, which is always the same, and an octet
    // string.
    let content = SliceReader::new(key).ok()?.sequence(|info| {
        AnyRef::decode(info)?;
        <&OctetStringRef>::decode(info)
    });
    let content = content.ok()?.as_bytes();
    let (salt, content) = content.split_first_chunk::<DIGEST_BYTES>()?;
    let (content, check) = content.split_last_chunk::<DIGEST_BYTES>()?;
    let mut digest = *salt;
    let mut plain = content.to_vec();
    for block in plain.chunks_mut(DIGEST_BYTES) {
        let next = Sha1::new().chain_update(password).chain_update(digest);
        digest = next.finalize().into();
        for (byte, mask) in block.iter_mut().zip(digest) {
            *byte ^= mask;
        }
    }
    let found = Sha1::new().chain_update(password).chain_update(&plain);
    (found.finalize()[..] == check[..]).then_some(plain)
}

fn certificate(input: &mut &[u8]) -> Option<CertificateDer<'static>> {
    text(input)?;
    Some(blob(input)?.to_vec().into())
}

fn number(input: &mut &[u8]) -> Option<u32> {
    let bytes = input.split_off(..size_of::<u32>())?;
    bytes.try_into().ok().map(u32::from_be_bytes)
}

fn blob<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = number(input)?;
    input.split_off(..usize::try_from(length).ok()?)
}

fn text<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.split_off(..size_of::<u16>())?;
    input.split_off(..usize::from(u16::from_be_bytes(length.try_into().ok()?)))
}
