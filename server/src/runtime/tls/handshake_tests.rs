//! Handshakes with the certificates that `tests/fixtures/certificates/generate.sh` has generated.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use quorate_testkit::tls::{Authority, Certificate};
use tokio::net::{TcpListener, TcpStream};

use super::{ClientCertPolicy, Tls, own_certificate};
use crate::config::{Config, Secret, TlsSettings};
use crate::runtime::stream::Stream;

fn fixture(name: &str) -> PathBuf {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/certificates");
    fixtures.join(name)
}

fn settings(name: &str) -> TlsSettings {
    let mut settings = Config::new("").quorum_tls;
    settings.key_store = Some(fixture(&format!("{name}.pem")));
    settings.trust_store = Some(fixture("trust.pem"));
    settings
}

/// Returns the first error of the server or else the client, if there is one.
async fn rejection(server: &TlsSettings, client: &TlsSettings) -> Option<String> {
    let load = |settings| Tls::load(settings, "ssl.", ClientCertPolicy::Servers).unwrap();
    let (server, client) = (load(server), load(client));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let outgoing = TcpStream::connect(listener.local_addr().unwrap()).await;
    let (incoming, _) = listener.accept().await.unwrap();
    let (accepted, connected) = tokio::join!(
        Stream::secured(incoming, server.accept().unwrap()),
        Stream::secured(outgoing.unwrap(), client.connect("localhost").unwrap()),
    );
    accepted.and(connected).err().map(|error| error.to_string())
}

#[tokio::test]
async fn certificates_that_java_accepts_work_on_both_ends() {
    for name in ["p521", "p256-sha512", "p384-sha512", "extensions"] {
        for version in ["TLSv1.2", "TLSv1.3"] {
            let mut settings = settings(name);
            settings.protocol = Some(version.to_owned());
            let rejection = rejection(&settings, &settings).await;
            assert_eq!(rejection, None, "{name} {version}");
        }
    }
}

#[tokio::test]
async fn rejected_certificates_are_explained_to_both_ends() {
    for (name, reason) in [("sha1", "such as SHA-1"), ("revoked", "is revoked")] {
        let (mut server, mut client) = (settings("plain"), settings(name));
        server.crl_file = Some(fixture("current.crl"));
        client.crl_file = server.crl_file.clone();
        let own = own_certificate(&client, "ssl.").unwrap().rejection;
        for said in [own, rejection(&server, &client).await] {
            assert!(said.as_ref().unwrap().contains(reason), "{said:?}");
        }
    }
    for (name, reason) in [("critical", "critical extension"), ("rsa1024", "2048")] {
        let error = own_certificate(&settings(name), "ssl.").unwrap_err();
        assert!(error.reason.contains(reason), "{error}");
    }
}

/// Returns a file with the contents of two fixtures.
fn concatenated(names: [&str; 2]) -> tempfile::NamedTempFile {
    let contents = names.map(|name| fs::read(fixture(name)).unwrap());
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, contents.concat()).unwrap();
    file
}

#[tokio::test]
async fn revoked_certificate_is_rejected_even_if_it_is_in_the_trust_store() {
    let trust_store = concatenated(["trust.pem", "revoked.pem"]);
    let mut server = settings("plain");
    server.trust_store = Some(trust_store.path().into());
    assert_eq!(rejection(&server, &settings("revoked")).await, None);
    server.crl_file = Some(fixture("current.crl"));
    let said = rejection(&server, &settings("revoked")).await;
    assert!(said.as_ref().unwrap().contains("is revoked"), "{said:?}");
}

#[test]
fn newest_crl_of_a_ca_applies_wherever_it_is_in_the_file() {
    // The expired list has the higher number.
    for order in [
        ["current.crl", "expired.crl"],
        ["expired.crl", "current.crl"],
    ] {
        let lists = concatenated(order);
        let mut settings = settings("plain");
        settings.crl_file = Some(lists.path().into());
        settings.require_crl = true;
        let said = own_certificate(&settings, "ssl.").unwrap().rejection;
        let said = said.unwrap_or_default();
        assert!(said.contains("CRL has expired"), "{order:?}: {said}");
    }
}

#[test]
fn missing_or_expired_crl_matters_only_if_required() {
    for (name, list, reason) in [
        ("plain", "expired.crl", "CRL has expired"),
        ("p384-sha512", "current.crl", "CRL is missing"),
    ] {
        let mut settings = settings(name);
        settings.crl_file = Some(fixture(list));
        assert_eq!(own_certificate(&settings, "ssl.").unwrap().rejection, None);
        settings.require_crl = true;
        let said = own_certificate(&settings, "ssl.").unwrap().rejection;
        assert!(said.as_ref().unwrap().contains(reason), "{said:?}");
        for unusable in [None, Some(fixture("trust.pem"))] {
            settings.crl_file = unusable;
            let error = own_certificate(&settings, "ssl.").unwrap_err();
            assert!(error.at.starts_with("ssl.crl"), "{error}");
        }
    }
}

#[tokio::test]
async fn certificate_is_checked_against_the_crl_file_that_it_names() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let using = |certificate: Certificate| {
        let mut settings = Config::new("").quorum_tls;
        settings.key_store = Some(certificate.both);
        settings.trust_store = Some(authority.file.clone());
        settings
    };
    let mut server = using(authority.issue_with_crl("localhost", false).0);
    server.require_crl = true;
    let (valid, crl) = authority.issue_with_crl("valid", false);
    let valid = using(valid);
    assert_eq!(rejection(&server, &valid).await, None);

    fs::remove_file(crl).unwrap();
    let revoked = using(authority.issue_with_crl("revoked", true).0);
    let (foreign, crl) = stranger.issue_with_crl("foreign", false);
    // If the server tried to read it, the error would be about the CRL.
    fs::remove_file(crl).unwrap();
    for (client, reason) in [
        (valid, "CRL is missing"),
        (revoked, "is revoked"),
        (using(foreign), "not in the trust store"),
    ] {
        let said = rejection(&server, &client).await;
        assert!(said.as_ref().unwrap().contains(reason), "{said:?}");
    }
}

#[test]
fn separate_key_file_is_read_in_every_encoding() {
    let mut settings = settings("plain");
    settings.key_store = Some(fixture("plain.crt"));
    settings.key_store_password = Some(Secret::new("secret"));
    for key in ["no-public.key", "pkcs12-3des.key", "pkcs5-3des.key"] {
        settings.key_file = Some(fixture(key));
        own_certificate(&settings, "ssl.").unwrap();
    }
    settings.key_file = Some(fixture("p521.pem"));
    let error = own_certificate(&settings, "ssl.").unwrap_err();
    assert!(error.reason.contains("does not match"), "{error}");
}

#[test]
fn pem_file_may_be_indented_and_concatenated() {
    let untidy = |name| {
        let text = fs::read_to_string(fixture(name)).unwrap();
        text.trim().replace('\n', " \r\n  ")
    };
    let both = untidy("pkcs12-3des.key") + &untidy("plain.crt");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        [b"# caf\xe9\n\xef\xbb\xbf", both.as_bytes()].concat(),
    )
    .unwrap();
    let mut settings = settings("plain");
    settings.key_store = Some(file.path().into());
    settings.key_store_password = Some(Secret::new("secret"));
    own_certificate(&settings, "ssl.").unwrap();
}

#[tokio::test]
async fn localhost_matches_only_a_loopback_address() {
    let settings = settings("plain");
    let mut certificate = own_certificate(&settings, "ssl.").unwrap();
    let (local, remote) = (Ipv4Addr::LOCALHOST.into(), [192, 0, 2, 1].into());
    let verified = certificate.verify_client_host(&settings, local).await;
    verified.unwrap();
    let verified = certificate.verify_client_host(&settings, remote).await;
    assert!(verified.unwrap_err().to_string().contains("192.0.2.1"));
    certificate.hosts = vec!["zk1.invalid".to_owned()];
    let verified = certificate.verify_client_host(&settings, local).await;
    verified.unwrap_err();
}

#[tokio::test]
async fn address_matches_its_name_in_reverse_dns() {
    let address = Ipv4Addr::LOCALHOST.into();
    let mut certificate = own_certificate(&settings("plain"), "ssl.").unwrap();
    certificate.hosts = vec![dns_lookup::lookup_addr(&address).unwrap()];
    assert!(certificate.matches_reverse_dns(address).await);
    certificate.hosts = vec!["zk1.invalid".to_owned()];
    assert!(!certificate.matches_reverse_dns(address).await);
}
