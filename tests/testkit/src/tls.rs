//! Test CAs and the certificate files that they issue.

#![allow(
    deprecated,
    reason = "newer versions of rustls deprecate the ring provider, and the builders that select it"
)]

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_proto::certificate::identity;
use quorate_proto::der::{self, BIT_STRING, SEQUENCE, content_of, element};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CrlDistributionPoint,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, SigningKey, date_time_ymd,
};
use tempfile::TempDir;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, StreamOwned,
};

use crate::PATIENCE;

/// A CA, with a directory for the certificates that it issues.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate.
    pub file: PathBuf,
    /// The CA certificate and key.
    pub own: PathBuf,
    directory: TempDir,
    issued: AtomicUsize,
}

/// The files of a certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The certificate.
    pub chain: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// Both in one file.
    pub both: PathBuf,
}

impl Certificate {
    fn read(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let chain = CertificateDer::pem_file_iter(&self.chain).unwrap();
        let key = PrivateKeyDer::from_pem_file(&self.key).unwrap();
        (chain.collect::<Result<_, _>>().unwrap(), key)
    }
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Authority {
    /// Creates a CA with a unique name.
    pub fn new() -> Self {
        static AUTHORITIES: AtomicUsize = AtomicUsize::new(0);
        let number = AUTHORITIES.fetch_add(1, Ordering::Relaxed);
        Authority::named(&format!("authority {number}"))
    }

    /// Creates a CA with the given name.
    pub fn named(name: &str) -> Self {
        Authority::made(name, CertificateParams::self_signed)
    }

    /// Creates an intermediate CA signed by this one.
    pub fn deputy(&self, name: &str) -> Self {
        Authority::made(name, |params, key| params.signed_by(key, &self.issuer))
    }

    /// Creates self-signed certificates for `name` that must not act as a CA: one without basic
    /// constraints, one with `CA:FALSE`, and one whose key usage lacks `keyCertSign`.
    pub fn unauthorized(name: &str) -> [Self; 3] {
        let ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let kinds = [
            (IsCa::NoCa, None),
            (IsCa::ExplicitNoCa, None),
            (ca, Some(KeyUsagePurpose::DigitalSignature)),
        ];
        kinds.map(|(is_ca, usage)| {
            Authority::made(name, |params, key| {
                let mut params = params.clone();
                params.is_ca = is_ca;
                params.key_usages.extend(usage);
                params.self_signed(key)
            })
        })
    }

    /// Returns the CA's own certificate and key, for use as an end entity.
    pub fn certificate(&self) -> Certificate {
        Certificate {
            chain: self.file.clone(),
            key: self.own.clone(),
            both: self.own.clone(),
        }
    }

    fn made(
        name: &str,
        certified: impl FnOnce(&CertificateParams, &KeyPair) -> Result<rcgen::Certificate, rcgen::Error>,
    ) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("ca.pem");
        let certificate = certified(&params, &key).unwrap().pem();
        fs::write(&file, &certificate).unwrap();
        let own = directory.path().join("own.pem");
        fs::write(&own, key.serialize_pem() + &certificate).unwrap();
        Authority {
            issuer: Issuer::new(params, key),
            file,
            own,
            directory,
            issued: AtomicUsize::new(0),
        }
    }

    /// Issues a certificate for a name or an address.
    pub fn issue(&self, name: &str) -> Certificate {
        self.sign(&params(name))
    }

    /// Issues an expired certificate.
    pub fn issue_expired(&self, name: &str) -> Certificate {
        self.sign(&expired(name))
    }

    /// Issues a certificate that is valid only for client authentication.
    pub fn issue_for_clients(&self, name: &str) -> Certificate {
        let mut params = params(name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&params)
    }

    /// Issues a certificate that is valid only for server authentication.
    pub fn issue_for_servers(&self, name: &str) -> Certificate {
        let mut params = params(name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(&params)
    }

    /// Issues a certificate without subject alternative names.
    pub fn issue_without_alternatives(&self, name: &str) -> Certificate {
        let mut params = params(name);
        params.subject_alt_names.clear();
        self.sign(&params)
    }

    /// Issues a certificate whose distribution point is a new, empty CRL. Returns its file too.
    pub fn issue_with_crl(&self, name: &str) -> (Certificate, PathBuf) {
        let file = self.directory.path().join(format!("{name}.crl"));
        self.write_crl(&file, &[]);
        let mut params = params(name);
        params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
        params.crl_distribution_points = vec![CrlDistributionPoint {
            uris: vec![format!("file://{}", file.display())],
        }];
        (self.sign(&params), file)
    }

    /// Writes a CRL that revokes the certificates of [`Self::issue_with_crl`] with these names.
    pub fn write_crl(&self, file: &Path, names: &[&str]) {
        let issued = date_time_ymd(2020, 1, 1);
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: SerialNumber::from_slice(name.as_bytes()),
            revocation_time: issued,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: issued,
            next_update: date_time_ymd(2120, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        fs::write(file, list.signed_by(&self.issuer).unwrap().der()).unwrap();
    }

    /// Issues an X.509 v1 certificate, as `openssl x509 -req` does.
    pub fn issue_version_1(&self, name: &str) -> Certificate {
        self.sign_version_1(&params(name))
    }

    /// Issues an expired X.509 v1 certificate.
    pub fn issue_expired_version_1(&self, name: &str) -> Certificate {
        self.sign_version_1(&expired(name))
    }

    fn sign(&self, params: &CertificateParams) -> Certificate {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        self.write(&chain, &key)
    }

    fn sign_version_1(&self, params: &CertificateParams) -> Certificate {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let certificate = STANDARD.encode(version_1(certificate.der(), self.issuer.key()));
        let kind = "CERTIFICATE-----";
        self.write(
            &format!("-----BEGIN {kind}\n{certificate}\n-----END {kind}\n"),
            &key,
        )
    }

    /// Writes a certificate and its key into files.
    fn write(&self, chain: &str, key: &KeyPair) -> Certificate {
        let key = key.serialize_pem();
        let number = self.issued.fetch_add(1, Ordering::Relaxed);
        let file = |kind, text: &str| {
            let file = self.directory.path().join(format!("{number}.{kind}"));
            fs::write(&file, text).unwrap();
            file
        };
        Certificate {
            chain: file("pem", chain),
            key: file("key", &key),
            both: file("both.pem", &format!("{key}{chain}")),
        }
    }
}

/// Connects to a server that has a certificate for `localhost` from the given CA, optionally with a
/// client certificate.
pub fn connect(
    address: SocketAddr,
    authority: &Authority,
    shown: Option<&Certificate>,
) -> StreamOwned<ClientConnection, TcpStream> {
    let mut roots = RootCertStore::empty();
    let certificate = CertificateDer::from_pem_file(&authority.file).unwrap();
    roots.add(certificate).unwrap();
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let config = match shown {
        Some(shown) => {
            let (chain, key) = shown.read();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
        None => builder.with_no_client_auth(),
    };
    let name = "localhost".try_into().unwrap();
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    StreamOwned::new(
        ClientConnection::new(Arc::new(config), name).unwrap(),
        stream,
    )
}

/// Returns a TLS ClientHello.
pub fn client_hello() -> Vec<u8> {
    let config = ClientConfig::builder()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let name = "localhost".try_into().unwrap();
    let mut client = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();
    hello
}

/// Returns certificate parameters for a host name or an address, which is also the common name.
fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn expired(name: &str) -> CertificateParams {
    let mut params = params(name);
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2020, 2, 1);
    params
}

/// Strips the fields that X.509 v1 lacks, and signs the certificate again.
fn version_1(certificate: &[u8], signer: &KeyPair) -> Vec<u8> {
    let mut parts = content_of(SEQUENCE, &mut &*certificate).unwrap();
    let mut fields = content_of(SEQUENCE, &mut parts).unwrap();
    let algorithm = content_of(SEQUENCE, &mut parts).unwrap();
    // The version precedes these fields, and the extensions follow them.
    der::next(&mut fields).unwrap();
    let mut extensions = fields;
    for _ in 0..6 {
        der::next(&mut extensions).unwrap();
    }
    let content = element(SEQUENCE, &[fields.strip_suffix(extensions).unwrap()]);
    let signature = signer.sign(&content).unwrap();
    let (algorithm, signature) = (
        element(SEQUENCE, &[algorithm]),
        element(BIT_STRING, &[&[0], &signature]),
    );
    element(SEQUENCE, &[&content, &algorithm, &signature])
}

/// Returns an acceptor. With a CA, it requires client certificates signed by that CA.
pub(crate) fn acceptor(certificate: &Certificate, clients: Option<&Authority>) -> TlsAcceptor {
    let (chain, key) = certificate.read();
    let builder = match clients {
        None => ServerConfig::builder().with_no_client_auth(),
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            let certificate = CertificateDer::from_pem_file(&authority.file).unwrap();
            roots.add(certificate).unwrap();
            let verifier = WebPkiClientVerifier::builder(Arc::new(roots)).build();
            ServerConfig::builder().with_client_cert_verifier(verifier.unwrap())
        }
    };
    let identity = identity(chain, key, &ring::default_provider()).unwrap();
    TlsAcceptor::from(Arc::new(builder.with_cert_resolver(identity)))
}
