//! The client over TLS, through a TLS-terminating relay in front of a real server. Each test
//! generates its certificates.

#![allow(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the test that called it"
)]

use std::assert_matches;
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::CreateMode::{Ephemeral, Persistent};
use quorate_client::rustls::pki_types::CertificateDer;
use quorate_client::rustls::pki_types::pem::PemObject;
use quorate_client::rustls::{ClientConfig, RootCertStore};
use quorate_client::{Client, ClientBuilder, Error, Outcome, State, TlsOptions};
use quorate_proto::jute::Encode;
use quorate_proto::{ConnectResponse, frame};
use quorate_server::{Ensemble, Server};
use quorate_testkit::relay::Relay;
use quorate_testkit::tls::Authority;
use quorate_testkit::{PATIENCE, soon};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

async fn server() -> (Server, SocketAddr) {
    let server = Server::builder().start().await.unwrap();
    let address = server.client_addr().unwrap();
    (server, address)
}

/// Starts a server behind a relay with a certificate for `name`. Also returns the CA that signed
/// it.
async fn secure(name: &str) -> (Server, Authority, Relay) {
    let (server, address) = server().await;
    let authority = Authority::new();
    let relay = Relay::with_tls(address, &authority.issue(name), None);
    (server, authority, relay)
}

fn builder(tls: TlsOptions) -> ClientBuilder {
    Client::builder().connect_timeout(PATIENCE).tls(tls)
}

/// Trusts only this CA.
fn trusted(authority: &Authority) -> TlsOptions {
    TlsOptions::ca_file(&authority.file)
}

async fn connect(relay: &Relay, tls: TlsOptions) -> Client {
    let connecting = builder(tls).connect(relay.address());
    soon("the connection", connecting).await.unwrap()
}

/// Returns the error message of a fail-fast connect.
async fn refusal(servers: &str, tls: TlsOptions) -> String {
    let builder = builder(tls).connect_timeout(PATIENCE * 2).fail_fast(true);
    let error = soon("the refusal", builder.connect(servers)).await;
    let error = error.unwrap_err();
    assert_matches!(error, Error::Connect { .. });
    error.to_string()
}

#[track_caller]
fn assert_says(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part:?} is not in {message:?}");
    }
}

#[tokio::test]
async fn tls_session_supports_all_operations() {
    let (_server, authority, relay) = secure("localhost").await;
    let client = connect(&relay, trusted(&authority)).await;
    // More than the TLS and socket buffers hold together, in both directions.
    let value = vec![7u8; 900_000];
    for i in 0..4 {
        client
            .create(&format!("/{i}"), &value, Persistent)
            .await
            .unwrap();
    }
    let reads: Vec<_> = (0..40)
        .map(|i| client.get_data(&format!("/{}", i % 4)))
        .collect();
    for read in reads {
        assert_eq!(soon("a large value", read).await.unwrap().0, value);
    }
    let small: Vec<_> = (0..2000)
        .map(|_| client.set_data("/0", "x", None))
        .collect();
    for reply in small {
        soon("a reply", reply).await.unwrap();
    }
    soon("the close", client.close()).await.unwrap();
}

#[tokio::test]
async fn tls_session_is_closed_at_runtime_shutdown() {
    closes_after_runtime_shutdown(false).await;
}

#[tokio::test]
async fn tls_session_is_closed_by_a_hold_that_outlives_the_runtime() {
    closes_after_runtime_shutdown(true).await;
}

async fn closes_after_runtime_shutdown(is_held: bool) {
    // Sessions last at least two ticks, which is longer than this test waits.
    let server = Server::builder().tick_time(PATIENCE);
    let server = server.start().await.unwrap();
    let address = server.client_addr().unwrap();
    let authority = Authority::new();
    let relay = Relay::with_tls(address, &authority.issue("localhost"), None);
    let observer = Client::connect(&address.to_string()).await.unwrap();
    let (servers, tls) = (relay.address().to_owned(), trusted(&authority));
    let program = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async move {
            let client = builder(tls).connect(&servers).await.unwrap();
            let created = client.create("/mine", "", Ephemeral).await;
            created.unwrap();
            let hold = is_held.then(|| client.hold_session());
            (client, hold)
        })
    });
    let (client, hold) = soon("the program", program).await.unwrap();
    if let Some(_hold) = hold {
        let ping = quorate_proto::OpCode::Ping;
        relay.until(|traffic| traffic.answers(ping) > 0).await;
        assert!(observer.exists("/mine").await.unwrap().is_some());
    }
    if let (Some(_), gone) = observer.exists_watched("/mine").await.unwrap() {
        soon("the end of the session", gone).await.unwrap();
    }
    assert_eq!(client.state(), State::Closed);
}

#[tokio::test]
async fn certificate_may_name_an_ip_address() {
    let (_server, authority, relay) = secure("127.0.0.1").await;
    let numeric = relay.address().replace("localhost", "127.0.0.1");
    let client = soon(
        "the connection",
        builder(trusted(&authority)).connect(&numeric),
    )
    .await;
    client.unwrap().exists("/").await.unwrap();
    let message = refusal(relay.address(), trusted(&authority)).await;
    assert_says(&message, &[relay.address(), "not valid for name"]);
}

/// Java's client accepts such certificates too.
#[tokio::test]
async fn certificate_may_name_the_host_only_in_its_subject() {
    let (_server, address) = server().await;
    let authority = Authority::new();
    for issue in [
        Authority::issue_version_1,
        Authority::issue_without_alternatives,
    ] {
        let relay = Relay::with_tls(address, &issue(&authority, "localhost"), None);
        let client = connect(&relay, trusted(&authority)).await;
        client.exists("/").await.unwrap();
        let relay = Relay::with_tls(address, &issue(&authority, "zk1.example.org"), None);
        let message = refusal(relay.address(), trusted(&authority)).await;
        assert_says(&message, &[relay.address(), "not valid for name"]);
        let any_host = trusted(&authority).verify_host_name(false);
        connect(&relay, any_host).await.exists("/").await.unwrap();
    }
}

#[tokio::test]
async fn client_certificate_is_presented_when_required() {
    let (_server, address) = server().await;
    let (authority, clients) = (Authority::new(), Authority::new());
    let relay = Relay::with_tls(address, &authority.issue("localhost"), Some(&clients));
    let known = clients.issue("alice");
    let tls = trusted(&authority);
    let client = connect(
        &relay,
        tls.clone().client_certificate(&known.chain, &known.key),
    )
    .await;
    client.exists("/").await.unwrap();

    let advice = "the server requires a valid client certificate from a CA that it trusts";
    let message = refusal(relay.address(), tls.clone()).await;
    assert_says(&message, &[relay.address(), advice]);
    let unknown = authority.issue("mallory");
    let tls = tls.client_certificate(&unknown.chain, &unknown.key);
    assert_says(
        &refusal(relay.address(), tls).await,
        &[relay.address(), advice],
    );
}

#[tokio::test]
async fn trusted_end_entity_cannot_issue_certificates() {
    let (_server, address) = server().await;
    for host in Authority::unauthorized("localhost") {
        let pinned = Relay::with_tls(address, &host.certificate(), None);
        connect(&pinned, trusted(&host))
            .await
            .exists("/")
            .await
            .unwrap();
        let forged = Relay::with_tls(address, &host.issue("localhost"), None);
        assert_says(
            &refusal(forged.address(), trusted(&host)).await,
            &["lacks CA:TRUE or keyCertSign", "reissue it"],
        );
    }
}

#[tokio::test]
async fn certificate_must_be_signed_by_a_trusted_ca() {
    let (_server, address) = server().await;
    let (authority, other) = (Authority::named("A"), Authority::named("B"));
    let relay = Relay::with_tls(address, &authority.issue("localhost"), None);
    let same_name = Authority::named("A");
    let any_host = trusted(&other).verify_host_name(false);
    for (tls, reason) in [
        (trusted(&other), "UnknownIssuer"),
        (trusted(&same_name), "BadSignature"),
        (any_host, "UnknownIssuer"),
    ] {
        let message = refusal(relay.address(), tls).await;
        assert_says(&message, &[relay.address(), reason, "add the CA"]);
    }
    let both = trusted(&other).and_ca_file(&authority.file);
    connect(&relay, both).await.exists("/").await.unwrap();
}

#[tokio::test]
async fn host_name_is_verified_by_default() {
    let (_server, authority, relay) = secure("zk1.example.org").await;
    let says = [relay.address(), "not valid for name", "verify_host_name"];
    assert_says(&refusal(relay.address(), trusted(&authority)).await, &says);
    let any_name = trusted(&authority).verify_host_name(false);
    connect(&relay, any_name).await.exists("/").await.unwrap();
}

#[tokio::test]
async fn certificate_is_rejected_after_expiry() {
    let (_server, address) = server().await;
    let authority = Authority::new();
    let relay = Relay::with_tls(address, &authority.issue_expired("localhost"), None);
    for tls in [
        trusted(&authority),
        trusted(&authority).verify_host_name(false),
    ] {
        let message = refusal(relay.address(), tls).await;
        assert_says(&message, &[relay.address(), "expired", "renew"]);
    }
}

#[tokio::test]
async fn tls_mismatch_between_client_and_server_is_explained() {
    let (_server, address) = server().await;
    let authority = Authority::new();
    let plain = format!("localhost:{}", address.port());
    let message = refusal(&plain, trusted(&authority)).await;
    assert_says(
        &message,
        &[&plain, "does not speak TLS", "secureClientPort"],
    );

    let relay = Relay::with_tls(address, &authority.issue("localhost"), None);
    for (servers, says) in [
        (relay.address(), "speaks TLS"),
        ("no-such-host.invalid:2181", "lookup"),
    ] {
        let connecting = Client::builder()
            .connect_timeout(PATIENCE * 2)
            .fail_fast(true)
            .connect(servers);
        let error = soon("the refusal", connecting).await.unwrap_err();
        assert_says(&error.to_string(), &[servers, says]);
    }
}

#[tokio::test]
async fn tls_handshake_stall_fails_over_to_the_next_server() {
    let (_server, authority, relay) = secure("localhost").await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = silent.local_addr().unwrap().port();
    let servers = format!("localhost:{port},{}", relay.address());
    let builder = Client::builder().tls(trusted(&authority)).shuffle(false);
    let connecting = builder
        .session_timeout(Duration::from_secs(4))
        .connect_timeout(PATIENCE)
        .connect(&servers);
    let client = soon("the connection", connecting).await.unwrap();
    client.exists("/").await.unwrap();
    let (_stream, _) = soon("the first attempt", silent.accept()).await.unwrap();
}

#[tokio::test]
async fn tls_session_fails_over_to_another_server() {
    let (_server, address) = server().await;
    let authority = Authority::new();
    let certificate = authority.issue("localhost");
    let first = Relay::with_tls(address, &certificate, None);
    let second = Relay::with_tls(address, &certificate, None);
    let servers = format!("{},{}", first.address(), second.address());
    let builder = builder(trusted(&authority)).shuffle(false);
    let client = soon("the connection", builder.connect(&servers))
        .await
        .unwrap();
    let session = client.session().unwrap().id();
    client.create("/e", "", Ephemeral).await.unwrap();
    let mut states = client.watch_state();
    first.cut();
    let lost = states.wait_for(|state| *state == State::Disconnected);
    soon("the loss", lost).await.unwrap();
    soon("the next connection", client.connected())
        .await
        .unwrap();
    assert!(client.exists("/e").await.unwrap().is_some());
    assert_eq!(client.session().unwrap().id(), session);
}

/// If the configuration lists TLS ports, the client follows those and not the plaintext ports.
#[tokio::test]
async fn follow_membership_uses_the_tls_ports() {
    let anybody_describes = Ensemble::builder().configure(|config| {
        crate::tolerate_stalls(config);
        config.skip_acl = true;
    });
    let ensemble = anybody_describes.start().await.unwrap();
    let authority = Authority::new();
    let certificate = authority.issue("localhost");
    let mut relays = Vec::new();
    for id in ensemble.ids() {
        let address = ensemble.client_addr(id).unwrap();
        relays.push((id, Relay::with_tls(address, &certificate, None)));
    }
    let following = builder(trusted(&authority)).follow_membership(true);
    let connecting = following.connect(relays[0].1.address());
    let client = soon("the connection", connecting).await.unwrap();
    let session = client.session().unwrap().id();
    client.create("/e", "", Ephemeral).await.unwrap();

    let operator = Client::connect(&ensemble.connect_string()).await.unwrap();
    for (id, relay) in &relays[1..] {
        let members = ensemble.ids().into_iter().map(|other| {
            let line = ensemble.member_line(other).unwrap();
            let secure = (other == *id).then(|| format!(";{}", relay.address()));
            format!("{line}{}\n", secure.unwrap_or_default())
        });
        let members: String = members.collect();
        let description = format!("{members}version={:x}00000000", id.0);
        operator
            .set_data("/zookeeper/config", &description, None)
            .await
            .unwrap();
        let server = relay.address().replace("localhost", "127.0.0.1");
        let moved = async {
            while client.server_addr().map(|found| found.to_string()) != Some(server.clone()) {
                assert!(client.exists("/e").await.unwrap().is_some());
            }
        };
        soon("the move", moved).await;
        assert!(client.exists("/e").await.unwrap().is_some());
        assert_eq!(client.session().unwrap().id(), session);
    }
}

#[tokio::test]
async fn unusable_tls_files_are_reported_immediately() {
    let authority = Authority::new();
    let (one, other) = (authority.issue("a"), authority.issue("b"));
    let garbage = authority.file.with_file_name("garbage.pem");
    fs::write(
        &garbage,
        "-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n",
    )
    .unwrap();
    let absent = authority.file.with_file_name("absent.pem");
    let huge = authority.file.with_file_name("huge.pem");
    fs::File::create(&huge).unwrap().set_len(5 << 20).unwrap();
    let trusted = || trusted(&authority);
    for (tls, file, reason) in [
        (TlsOptions::ca_file(&huge), &huge, "larger than"),
        (
            trusted().client_certificate(&one.chain, &huge),
            &huge,
            "larger than",
        ),
        (TlsOptions::ca_file(&absent), &absent, "No such file"),
        (
            TlsOptions::ca_file(&one.key),
            &one.key,
            "contains no certificate in PEM",
        ),
        (trusted().and_ca_file(&garbage), &garbage, "it is corrupt"),
        (
            trusted().client_certificate(&absent, &one.key),
            &absent,
            "No such file",
        ),
        (
            trusted().client_certificate(&one.chain, &absent),
            &absent,
            "No such file",
        ),
        (
            trusted().client_certificate(&one.chain, &one.chain),
            &one.chain,
            "contains no unencrypted private key",
        ),
        (
            trusted().client_certificate(&one.chain, &other.key),
            &other.key,
            "key does not match",
        ),
    ] {
        let error = Client::builder()
            .tls(tls)
            .connect_lazy("localhost:1")
            .unwrap_err();
        assert_eq!(error.outcome(), Outcome::DidNotHappen);
        let Error::TlsFile { file: named, .. } = &error else {
            panic!("{error}")
        };
        assert_eq!(named, file);
        assert_says(&error.to_string(), &[&file.display().to_string(), reason]);
    }
}

#[tokio::test]
async fn certificate_can_be_rotated_while_the_client_runs() {
    let (_server, address) = server().await;
    let (authority, clients, renewed) = (Authority::new(), Authority::new(), Authority::new());
    let certificate = authority.issue("localhost");
    let first = Relay::with_tls(address, &certificate, Some(&clients));
    let second = Relay::with_tls(address, &certificate, Some(&renewed));
    let mine = clients.issue("alice");
    let tls = trusted(&authority).client_certificate(&mine.chain, &mine.key);
    let servers = format!("{},{}", first.address(), second.address());
    let builder = builder(tls).shuffle(false);
    let client = soon("the connection", builder.connect(&servers))
        .await
        .unwrap();
    let new = renewed.issue("alice");
    fs::copy(&new.key, &mine.key).unwrap();
    fs::copy(&new.chain, &mine.chain).unwrap();
    first.cut();
    soon(
        "a reply of the second server",
        client.retry(|| client.exists("/")),
    )
    .await
    .unwrap();
}

#[tokio::test]
async fn rustls_config_can_replace_the_files() {
    let (_server, authority, relay) = secure("localhost").await;
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(&authority.file).unwrap())
        .unwrap();
    let config = ClientConfig::builder_with_provider(quorate_proto::certificate::provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let builder = Client::builder().tls_config(Arc::new(config));
    let client = soon("the connection", builder.connect(relay.address()))
        .await
        .unwrap();
    client.exists("/").await.unwrap();
}

#[tokio::test]
async fn read_write_server_is_probed_over_tls() {
    let authority = Authority::new();
    let certificate = authority.issue("localhost");
    // Plays a server that is partitioned from its ensemble.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let reader = Relay::with_tls(address, &certificate, None);
    let (_server, address) = server().await;
    let writer = Relay::with_tls(address, &certificate, None);
    let servers = format!("{},{}", reader.address(), writer.address());
    let builder = builder(trusted(&authority)).read_only(true).shuffle(false);
    let serving = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = [0; 49];
        stream.read_exact(&mut request).await.unwrap();
        let response = ConnectResponse {
            protocol_version: 0,
            timeout: 10_000,
            session_id: 7,
            password: Some(&[0; 16]),
            read_only: Some(true),
        };
        let mut out = Vec::new();
        frame::write(&mut out, |out| response.encode(out));
        stream.write_all(&out).await.unwrap();
        stream
    };
    let (client, _stream) = soon("the first connection", async {
        tokio::join!(builder.connect(&servers), serving)
    })
    .await;
    let client = client.unwrap();
    let mut states = client.watch_state();
    let found = states.wait_for(|state| *state == State::Connected);
    soon("a read-write server", found).await.unwrap();
    client.create("/a", "", Persistent).await.unwrap();
}
