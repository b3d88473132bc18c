//! TLS and SASL on our server, for clients and between ensemble members.

use std::assert_matches;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use quorate_client::CreateMode::Persistent;
use quorate_client::{
    Acl, Client, ClientBuilder, CreateOptions, Error, Membership, Perms, TlsOptions,
};
use quorate_system_tests::setup::{known, tls_settings, users};
use quorate_system_tests::workload::connect_string;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{ServerProcess, word};
use quorate_testkit::raw::{self, RawClient};
use quorate_testkit::tls::{Authority, Certificate, client_hello};
use quorate_testkit::{eventually, soon, until};
use socket2::{Domain, Socket, Type};

fn builder() -> ClientBuilder {
    Client::builder().connect_timeout(Duration::from_secs(10))
}

/// Starts a server, and returns it with its TLS port.
fn server(certificate: &Path, authority: &Path) -> (ServerProcess, u16) {
    let port = free_port();
    let settings = tls_settings(port, certificate, authority)
        .with("client.portUnification", true)
        .with("X509AuthenticationProvider.superUser", "CN=root");
    (ServerProcess::start(Quorate::from_env(), settings), port)
}

#[tokio::test]
async fn client_certificates_determine_identity() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (server, port) = server(&authority.issue("localhost").both, &authority.file);
    let secure = format!("localhost:{port}");
    let either = format!("localhost:{}", server.address().port());
    let alice = builder().tls(known(&authority, "alice")).connect(&secure);
    let alice = soon("alice", alice).await.unwrap();
    let identities = alice.who_am_i().await.unwrap();
    let own = identities.iter().find(|id| id.scheme == "x509").unwrap();
    let acl = [Acl::new(Perms::ALL, "x509", &own.user)];
    let only_alice = CreateOptions::new(Persistent).acl(&acl);
    // Larger than a TLS record or a socket buffer.
    let value = vec![7; 700_000];
    alice.create("/alice", &value, only_alice).await.unwrap();
    let reads = join_all((0..20).map(|_| alice.get_data("/alice"))).await;
    assert!(reads.into_iter().all(|read| read.unwrap().0 == value));

    // The unified port accepts bob with TLS, and carol without.
    let bob = builder().tls(known(&authority, "bob")).connect(&either);
    let carol = builder().connect(&either);
    for client in [soon("bob", bob).await, soon("carol", carol).await] {
        let read = client.unwrap().get_data("/alice").await;
        let read = read.map(|(data, _)| data.len());
        assert_matches!(read.unwrap_err(), Error::NoAuth { .. });
    }

    let refusals = [
        (TlsOptions::ca_file(&authority.file), "client certificate"),
        (
            known(&other, "mallory").and_ca_file(&authority.file),
            "client certificate",
        ),
        (TlsOptions::ca_file(&other.file), "add the CA"),
    ];
    join_all(refusals.map(async |(tls, reason)| {
        let refused = soon("a refusal", builder().tls(tls).connect(&secure)).await;
        let message = refused.unwrap_err().to_string();
        assert!(message.contains(reason), "{message}");
    }))
    .await;
    alice.get_data("/alice").await.unwrap();
}

#[tokio::test]
async fn resume_without_a_required_certificate_leaves_the_session_alone() {
    let authority = Authority::new();
    let own = authority.issue("localhost").both;
    let settings = tls_settings(free_port(), &own, &authority.file)
        .with("client.portUnification", true)
        .with("enforce.auth.enabled", true)
        .with("enforce.auth.schemes", "x509");
    let server = ServerProcess::start(Quorate::from_env(), settings);
    let address = format!("localhost:{}", server.address().port());
    let alice = builder().tls(known(&authority, "alice"));
    let owner = alice.clone().connect(&address).await.unwrap();
    let session = owner.session().unwrap();
    let stolen = raw::Session {
        id: session.id().0,
        password: session.id().password().to_vec(),
        timeout: 10_000,
    };
    let mut stranger = RawClient::open(server.address()).unwrap();
    assert!(stranger.handshake(&stolen, 0).is_none());
    let monitor = word(server.address(), "mntr").unwrap();
    assert!(monitor.contains("zk_connection_revalidate_count\t0\n"));

    let detached = owner.detach().await.unwrap();
    let resumed = alice.session(detached).connect(&address).await.unwrap();
    assert_eq!(resumed.session().unwrap().id(), session.id());
}

/// `openssl x509 -req` generates such certificates if no extensions are requested.
#[tokio::test]
async fn v1_certificates_are_validated_like_others() {
    let (authority, other) = (Authority::new(), Authority::new());
    let own = authority.issue_version_1("localhost").both;
    let (_server, port) = server(&own, &authority.file);
    let servers = format!("localhost:{port}");
    let connect = async |certificate: Certificate| {
        let tls = TlsOptions::ca_file(&authority.file);
        let tls = tls.client_certificate(&certificate.chain, &certificate.key);
        soon("an outcome", builder().tls(tls).connect(&servers)).await
    };
    let root = connect(authority.issue_version_1("root")).await.unwrap();
    let identities = root.who_am_i().await.unwrap();
    assert!(identities.iter().any(|id| id.scheme == "super"));
    let strangers = [
        other.issue_version_1("root"),
        authority.issue_expired_version_1("root"),
    ];
    for refused in join_all(strangers.map(connect)).await {
        let message = refused.unwrap_err().to_string();
        assert!(message.contains("client certificate"), "{message}");
    }
}

#[tokio::test]
async fn certificates_are_reloaded_without_a_restart() {
    let (old, new) = (Authority::new(), Authority::new());
    let directory = tempfile::tempdir().unwrap();
    let [own, trusted] = ["own.pem", "trusted.pem"].map(|name| directory.path().join(name));
    fs::copy(old.issue("localhost").both, &own).unwrap();
    fs::copy(&old.file, &trusted).unwrap();
    let (server, port) = server(&own, &trusted);
    let servers = format!("localhost:{port}");
    let before = builder().tls(known(&old, "before")).connect(&servers);
    let before = soon("the old one", before).await.unwrap();

    // The server ignores an invalid file and keeps its current certificate.
    fs::write(&own, "no certificate").unwrap();
    fs::copy(&new.file, &trusted).unwrap();
    fs::copy(new.issue("localhost").both, &own).unwrap();
    let after = known(&new, "after");
    until("the new certificate is in use", async || {
        let client = Client::builder()
            .tls(after.clone())
            .connect_timeout(Duration::from_millis(500))
            .connect(&servers);
        client.await.is_ok()
    })
    .await;
    before.exists("/").await.unwrap();

    fs::copy(new.issue_expired("localhost").both, &own).unwrap();
    until(
        "the server tells that its certificate is of no use",
        async || server.log().contains("it has expired on 2020-02-01"),
    )
    .await;
}

#[test]
fn unusable_certificates_prevent_startup() {
    let authority = Authority::new();
    let Certificate { chain, key, both } = authority.issue("localhost");
    let strange = authority.issue("localhost").key;
    let mixed = authority.file.with_file_name("mixed.pem");
    let text = [fs::read(&strange).unwrap(), fs::read(&chain).unwrap()].concat();
    fs::write(&mixed, text).unwrap();
    let missing = authority.file.with_file_name("missing.pem");
    for (own, trusted, reason) in [
        (&missing, &authority.file, "No such file"),
        (&chain, &authority.file, "no private key"),
        (&key, &authority.file, "no certificate"),
        (
            &mixed,
            &authority.file,
            "does not match the first certificate",
        ),
        (&both, &key, "no CA certificate"),
    ] {
        let settings = tls_settings(free_port(), own, trusted);
        let mut server = ServerProcess::prepare(Quorate::from_env(), settings);
        let (_, log) = server.fails_to_start();
        assert!(log.contains(reason), "{reason}: {log}");
    }
}

/// The server's certificate request lists so many CAs that it does not fit in the socket buffer.
#[tokio::test]
async fn stalled_tls_handshake_does_not_block_other_clients() {
    let authority = Authority::new();
    let many = authority.file.with_file_name("many.pem");
    let others = (0..250).map(|n| Authority::named(&format!("{n:0200}")));
    let files = others.map(|other| fs::read_to_string(&other.file).unwrap());
    let own = fs::read_to_string(&authority.file).unwrap();
    fs::write(&many, own + &files.collect::<String>()).unwrap();
    let (server, port) = server(&authority.issue("localhost").both, &many);
    let strangers: Vec<Socket> = (0..8)
        .map(|_| {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.set_tcp_mss(88).unwrap();
            socket.set_recv_buffer_size(2048).unwrap();
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            socket.connect(&address.into()).unwrap();
            socket.send(&client_hello()).unwrap();
            socket
        })
        .collect();
    let servers = server.address().to_string();
    let plain = soon("a client", builder().connect(&servers)).await.unwrap();
    for _ in 0..100 {
        soon("an answer", plain.exists("/")).await.unwrap();
    }
    drop(strangers);
}

#[tokio::test]
async fn sasl_authenticates_users_by_password() {
    let directory = tempfile::tempdir().unwrap();
    let settings = users(directory.path()).with("superUser", "bob");
    let server = ServerProcess::start(Quorate::from_env(), settings);
    let servers = server.address().to_string();
    let login = async |user, password| {
        let client = builder().sasl_digest_md5(user, password);
        soon(user, client.connect(&servers)).await
    };
    let alice = login("alice", "secret").await.unwrap();
    let acl = [Acl::new(Perms::ALL, "sasl", "alice")];
    let only_alice = CreateOptions::new(Persistent).acl(&acl);
    alice.create("/alice", "mine", only_alice).await.unwrap();
    alice.get_data("/alice").await.unwrap();
    let stranger = builder().connect(&servers).await.unwrap();
    let refused = stranger.get_data("/alice").await.unwrap_err();
    assert_matches!(refused, Error::NoAuth { .. });
    // The super user.
    let bob = login("bob", "a\"b,c=d").await.unwrap();
    bob.get_data("/alice").await.unwrap();
    for (user, password) in [("alice", "wrong"), ("carol", "no password")] {
        let refused = login(user, password).await.unwrap_err();
        assert_matches!(refused, Error::SaslFailed { .. });
    }
}

#[tokio::test]
async fn required_sasl_rejects_unauthenticated_clients() {
    let directory = tempfile::tempdir().unwrap();
    let settings = users(directory.path()).with("sessionRequireClientSASLAuth", true);
    let server = ServerProcess::start(Quorate::from_env(), settings);
    let servers = server.address().to_string();
    let stranger = builder().connect_lazy(&servers).unwrap();
    soon("a refusal", stranger.exists("/")).await.unwrap_err();
    let alice = builder().sasl_digest_md5("alice", "secret");
    let alice = soon("alice", alice.connect(&servers)).await.unwrap();
    alice.exists("/").await.unwrap();
}

fn host(cluster: &Cluster, id: usize) -> String {
    cluster.quorum_address(id).ip().to_string()
}

fn secure(cluster: &mut Cluster, id: usize, certificate: &Certificate, authority: &Authority) {
    let (own, trusted) = (certificate.both.display(), authority.file.display());
    cluster.set(id, "ssl.quorum.keyStore.location", own);
    cluster.set(id, "ssl.quorum.trustStore.location", trusted);
}

/// Waits until one of these servers has logged a reason.
fn logged(cluster: &Cluster, ids: &[usize], reason: &str) {
    let has_logged = |id: &&usize| cluster.log(**id).contains(reason);
    eventually(reason, || ids.iter().find(has_logged));
}

/// Rolls out settings while the ensemble keeps serving, with one rolling restart per step.
fn bring_in<const N: usize>(mut cluster: Cluster, keys: [&str; N], steps: &[[bool; N]]) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let servers = connect_string(&cluster.addresses());
    let client = runtime.block_on(builder().connect(&servers)).unwrap();
    for step in steps {
        for id in cluster.ids() {
            for (key, value) in keys.iter().zip(step) {
                cluster.set(id, key, value);
            }
            cluster.stop(id);
            cluster.start_all();
            let write = client.retry(|| client.set_data("/", "x", None));
            runtime.block_on(soon("a write", write)).unwrap();
        }
    }
}

#[test]
fn quorum_tls_is_enabled_by_rolling_restart() {
    let authority = Authority::new();
    let mut cluster = Cluster::start(Seat::voters(3, Quorate::from_env), Cluster::settings());
    for id in cluster.ids() {
        let host = host(&cluster, id);
        let certificate = match id {
            1 => authority.issue_version_1(&host),
            _ => authority.issue(&host),
        };
        secure(&mut cluster, id, &certificate, &authority);
    }
    let steps = [[false, true], [true, true], [true, false]];
    bring_in(cluster, ["sslQuorum", "portUnification"], &steps);
}

/// Writes the quorum password to a file that only its owner can read.
fn password(directory: &Path, password: &str) -> PathBuf {
    let path = directory.join(password);
    fs::write(&path, format!("{password}\n")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

const SASL_KEYS: [&str; 3] = [
    "quorum.auth.enableSasl",
    "quorum.auth.learnerRequireSasl",
    "quorum.auth.serverRequireSasl",
];

#[test]
fn quorum_sasl_is_enabled_by_rolling_restart() {
    let directory = tempfile::tempdir().unwrap();
    let settings = Cluster::settings().with("quorum.auth.user", "zk").with(
        "quorum.auth.passwordPath",
        password(directory.path(), "secret").display(),
    );
    let mut seats = Seat::voters(3, Quorate::from_env);
    seats.insert(0, Seat::observer(Quorate::from_env()));
    let cluster = Cluster::start(seats, settings);
    let steps = [[true, false, false], [true, true, false], [true; 3]];
    bring_in(cluster, SASL_KEYS, &steps);
}

#[test]
fn quorum_sasl_rejects_a_server_without_the_password() {
    let (authority, directory) = (Authority::new(), tempfile::tempdir().unwrap());
    let right = password(directory.path(), "right-password");
    let wrong = password(directory.path(), "wrong-password");
    let settings = SASL_KEYS.iter().fold(Cluster::settings(), |settings, key| {
        settings.with(key, true)
    });
    let settings = settings
        .with("quorum.auth.user", "zk")
        .with("sslQuorum", true);
    let mut cluster = Cluster::prepare(Seat::voters(3, Quorate::from_env), settings);
    for id in cluster.ids() {
        let certificate = authority.issue(&host(&cluster, id));
        secure(&mut cluster, id, &certificate, &authority);
        let file = if id == 2 { &wrong } else { &right };
        cluster.set(id, "quorum.auth.passwordPath", file.display());
    }
    [1, 3].into_iter().for_each(|id| cluster.restart(id));
    let leader = cluster.settle_among(&[1, 3]);
    cluster.restart(2);
    let refused = "the user name or password is wrong";
    // Each server accepts connections from some peers and initiates connections to others.
    for (id, reason) in [
        (1, refused),
        (2, refused),
        (2, "the peer rejected the user"),
    ] {
        logged(&cluster, &[id], reason);
    }
    assert_eq!(cluster.role(2), None);
    assert_eq!(cluster.settle_among(&[1, 3]), leader);
    for id in cluster.ids() {
        let log = cluster.log(id);
        assert!(log.matches(refused).count() <= 1, "{log}");
        assert!(
            !log.contains("-password\n") && !log.contains("response="),
            "{log}"
        );
    }
    cluster.stop(2);
    cluster.set(2, "quorum.auth.passwordPath", right.display());
    cluster.start_all();
}

#[tokio::test]
async fn tls_port_stays_open_when_the_client_port_moves() {
    let authority = Authority::new();
    let seats = Seat::voters(1, Quorate::from_env);
    let settings = Cluster::settings()
        .with("standaloneEnabled", false)
        .with("reconfigEnabled", true)
        .with("skipACL", "yes");
    let mut cluster = Cluster::prepare(seats, settings);
    let port = free_port();
    let own = authority.issue("localhost").both;
    cluster.set(1, "secureClientPort", port);
    cluster.set(1, "ssl.keyStore.location", own.display());
    cluster.set(1, "ssl.trustStore.location", authority.file.display());
    cluster.start_all();
    let connect = async || {
        let client = builder().tls(known(&authority, "alice"));
        soon("a client", client.connect(&format!("localhost:{port}"))).await
    };
    let before = connect().await.unwrap();
    let (quorum, election) = (cluster.quorum_address(1), cluster.election_address(1));
    let number = cluster.address(1).port();
    let moved = format!("server.1={quorum}:{};127.0.0.1:{number}", election.port());
    let change = Membership::Change {
        joining: Some(&moved),
        leaving: None,
    };
    soon("the change", before.reconfig(change, None))
        .await
        .unwrap();
    let there = format!("127.0.0.1:{number}");
    soon("a client there", builder().connect(&there))
        .await
        .unwrap();
    connect().await.unwrap();
}

/// `openssl req -x509` generates such a certificate, and many small ensembles use one.
#[test]
fn quorum_tls_accepts_a_shared_self_signed_certificate() {
    let authority = Authority::new();
    let mut cluster = Cluster::prepare(Seat::voters(3, Quorate::from_env), Cluster::settings());
    for id in cluster.ids() {
        for store in ["keyStore", "trustStore"] {
            let key = format!("ssl.quorum.{store}.location");
            cluster.set(id, &key, authority.own.display());
        }
        cluster.set(id, "ssl.quorum.hostnameVerification", false);
        cluster.set(id, "sslQuorum", true);
    }
    cluster.start_all();
}

#[test]
fn quorum_tls_rejects_a_server_without_a_valid_certificate() {
    let (authority, other) = (Authority::new(), Authority::new());
    let mut cluster = Cluster::prepare(Seat::voters(3, Quorate::from_env), Cluster::settings());
    for id in cluster.ids() {
        let host = match id {
            3 => "elsewhere".to_owned(),
            _ => host(&cluster, id),
        };
        secure(&mut cluster, id, &authority.issue(&host), &authority);
        cluster.set(id, "sslQuorum", true);
    }
    [1, 2].into_iter().for_each(|id| cluster.restart(id));
    let leader = cluster.settle_among(&[1, 2]);
    cluster.restart(3);
    let refused = |cluster: &Cluster, logs: &[usize], reason: &str| {
        logged(cluster, logs, reason);
        assert_eq!(cluster.role(3), None);
        assert_eq!(cluster.settle_among(&[1, 2]), leader);
    };
    refused(&cluster, &[1, 2], "valid for elsewhere");
    let reason = "peers will reject this server's certificate: it is valid for elsewhere";
    refused(&cluster, &[3], reason);
    cluster.kill(3);
    let strange = other.issue(&host(&cluster, 3));
    secure(&mut cluster, 3, &strange, &other);
    cluster.restart(3);
    let reason = "is signed by a CA that is not in the trust store";
    refused(&cluster, &[3], reason);
    cluster.kill(3);
    let expired = authority.issue_expired(&host(&cluster, 3));
    secure(&mut cluster, 3, &expired, &authority);
    cluster.restart(3);
    refused(&cluster, &[1, 2], "the peer's certificate has expired");
    refused(&cluster, &[3], "it has expired on 2020-02-01");
    let reason = "the peer reports that this server's certificate has expired";
    refused(&cluster, &[3], reason);
    let said = word(cluster.address(3), "srvr").unwrap();
    assert!(said.contains("has expired"), "{said}");
}
