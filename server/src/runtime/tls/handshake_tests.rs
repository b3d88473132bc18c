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

fn load(settings: &TlsSettings) -> Tls {
    Tls::load(settings, "ssl.", ClientCertPolicy::Servers).unwrap()
}

async fn rejection(server: &TlsSettings, client: &TlsSettings) -> Option<String> {
    handshake(&load(server), &load(client)).await
}

/// Returns the first error of the server or else the client, if there is one.
async fn handshake(server: &Tls, client: &Tls) -> Option<String> {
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

/// Returns the settings of a peer with this certificate that trusts `authority`.
fn trusting(authority: &Authority, certificate: &Certificate) -> TlsSettings {
    let mut settings = Config::new("").quorum_tls;
    settings.key_store = Some(certificate.both.clone());
    settings.trust_store = Some(authority.file.clone());
    settings
}

/// Returns the settings of a server that follows distribution points, and its own CRL file.
fn following_crls(authority: &Authority) -> (TlsSettings, PathBuf) {
    let (certificate, crl) = authority.issue_with_crl("localhost");
    let mut settings = trusting(authority, &certificate);
    settings.require_crl = true;
    (settings, crl)
}

async fn assert_rejects(server: &TlsSettings, client: &TlsSettings, reason: &str) {
    let said = rejection(server, client).await;
    assert!(said.as_ref().unwrap().contains(reason), "{said:?}");
}

#[tokio::test]
async fn certificate_is_checked_against_the_crl_file_that_it_names() {
    let authority = Authority::new();
    let (server, _) = following_crls(&authority);
    let (certificate, crl) = authority.issue_with_crl("client");
    let client = trusting(&authority, &certificate);
    assert_eq!(rejection(&server, &client).await, None);
    authority.write_crl(&crl, &["client"]);
    assert_rejects(&server, &client, "is revoked").await;
    fs::remove_file(&crl).unwrap();
    assert_rejects(&server, &client, "client.crl, which cannot be read").await;
    fs::create_dir(&crl).unwrap();
    assert_rejects(&server, &client, "not a regular file").await;
}

#[tokio::test]
async fn trusted_end_entity_cannot_issue_certificates() {
    for user in Authority::unauthorized("localhost") {
        let pinned = trusting(&user, &user.certificate());
        assert_eq!(rejection(&pinned, &pinned).await, None);
        let forged = trusting(&user, &user.issue("admin"));
        assert_rejects(&pinned, &forged, "lacks CA:TRUE").await;
        let own = own_certificate(&forged, "ssl.").unwrap().rejection;
        assert!(own.as_ref().unwrap().contains("lacks CA:TRUE"), "{own:?}");
    }
}

#[tokio::test]
async fn untrusted_certificate_selects_no_crl_file() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let (server, _) = following_crls(&authority);
    let (certificate, crl) = stranger.issue_with_crl("client");
    // If the server tried to read it, the error would be about the CRL.
    fs::remove_file(crl).unwrap();
    let client = trusting(&authority, &certificate);
    assert_rejects(&server, &client, "not in the trust store").await;
}

#[tokio::test]
async fn named_crl_file_cannot_undo_a_known_revocation() {
    let authority = Authority::new();
    let (mut server, own_crl) = following_crls(&authority);
    let (certificate, crl) = authority.issue_with_crl("client");
    let client = trusting(&authority, &certificate);
    authority.write_crl(&own_crl, &["client"]);
    assert_rejects(&server, &client, "is revoked").await;

    // A certificate in the trust store is forgiven every error but its revocation.
    let trusted = [&authority.file, &certificate.chain].map(|file| fs::read(file).unwrap());
    let trust_store = tempfile::NamedTempFile::new().unwrap();
    fs::write(&trust_store, trusted.concat()).unwrap();
    server.trust_store = Some(trust_store.path().into());
    fs::remove_file(crl).unwrap();
    assert_rejects(&server, &client, "is revoked").await;
}

#[tokio::test]
async fn revoked_client_cannot_resume_its_tls_session() {
    let authority = Authority::new();
    let (server, _) = following_crls(&authority);
    let (certificate, crl) = authority.issue_with_crl("client");
    let mut client = trusting(&authority, &certificate);
    // In this version, the client can resume a session without having read from it.
    client.protocol = Some("TLSv1.2".to_owned());
    let (server, client) = (load(&server), load(&client));
    assert_eq!(handshake(&server, &client).await, None);
    authority.write_crl(&crl, &["client"]);
    let said = handshake(&server, &client).await;
    assert!(said.as_ref().unwrap().contains("is revoked"), "{said:?}");
}

#[test]
fn huge_file_is_rejected_with_its_limit() {
    let huge = tempfile::NamedTempFile::new().unwrap();
    huge.as_file().set_len(200 << 20).unwrap();
    let files: [fn(&mut TlsSettings) -> &mut Option<PathBuf>; 5] = [
        |it| &mut it.key_store,
        |it| &mut it.key_file,
        |it| &mut it.key_store_password_file,
        |it| &mut it.trust_store,
        |it| &mut it.crl_file,
    ];
    for file in files {
        let mut settings = settings("plain");
        *file(&mut settings) = Some(huge.path().to_owned());
        let loaded = Tls::load(&settings, "ssl.", ClientCertPolicy::Servers);
        let error = loaded.err().unwrap();
        assert!(error.reason.contains("file is larger than"), "{error}");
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

#[tokio::test]
async fn each_direction_uses_and_reloads_its_own_stores() {
    use quorate_testkit::tls::Authority;

    let (hosts, users) = (Authority::new(), Authority::new());
    let mut member = Config::new("").quorum_tls;
    member.key_store = Some(hosts.issue_for_servers("localhost").both);
    member.trust_store = Some(hosts.file.clone());
    member.client_key_store = Some(users.issue_for_clients("localhost").both);
    member.server_trust_store = Some(users.file.clone());
    assert_eq!(load(&member).fault(), None);
    assert_eq!(rejection(&member, &member).await, None);

    let mut swapped = member.clone();
    swapped.client_key_store = Some(hosts.issue_for_clients("other").both);
    assert!(rejection(&member, &swapped).await.is_some());
    swapped = member.clone();
    swapped.key_store = Some(users.issue("host").both);
    assert!(rejection(&swapped, &member).await.is_some());
    swapped.client_key_store = member.key_store.clone();
    assert!(
        load(&swapped)
            .fault()
            .unwrap()
            .ends_with("usage clientAuth")
    );

    let (server, client) = (std::sync::Arc::new(load(&member)), load(&member));
    tokio::spawn(std::sync::Arc::clone(&server).reload_on_change(std::sync::Arc::default()));
    fs::copy(&hosts.file, &users.file).unwrap();
    let is_rejected = async || handshake(&server, &client).await.is_some();
    quorate_testkit::until("the new trust store", is_rejected).await;
}
