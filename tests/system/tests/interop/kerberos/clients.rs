//! Logins on the client port.

use std::assert_matches;
use std::fs;
use std::time::Duration;

use quorate_client::{Client, Error, KerberosOptions};
use quorate_kerberos::MAX_TOKEN_BYTES;
use quorate_proto::jute::Decode;
use quorate_proto::{ErrorCode, OpCode, SaslToken};
use quorate_system_tests::foreign;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::raw::{Nothing, RawClient, read, request};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, until, wait_until};

use super::realm::{Ours, REALM, Realm, SERVICE, identity, in_realm, padded, run, shell};

fn start(realm: &Realm, settings: Settings) -> (ServerProcess, String) {
    let server = ServerProcess::start(Ours::plain(), realm.server(settings));
    let address = format!("localhost:{}", server.address().port());
    (server, address)
}

/// Sends a token, and returns the error code and the server's token.
fn send(client: &mut RawClient, token: &[u8]) -> (ErrorCode, Option<Vec<u8>>) {
    let (header, body) = client.call(OpCode::Sasl, &SaslToken { token: Some(token) });
    let reply = SaslToken::from_slice(&body).unwrap();
    (header.err, reply.token.map(<[u8]>::to_vec))
}

/// Asserts that the server rejects a token, closes the connection, and logs the reason.
#[track_caller]
fn assert_rejected(server: &ServerProcess, mut client: RawClient, token: &[u8], reason: &str) {
    assert_eq!(send(&mut client, token), (ErrorCode::AUTH_FAILED, None));
    assert_eq!(client.read_frame().unwrap(), None);
    let address = format!("{}", client.local_addr());
    let tells = |line: &str| line.contains(&address) && line.contains(reason);
    wait_until(reason, || server.log().lines().any(tells));
}

fn session(server: &ServerProcess) -> RawClient {
    RawClient::connect(server.address(), 40_000)
}

#[test]
fn java_client_kazoo_and_shell_log_in() {
    in_realm(async |realm| {
        let required = Settings::default().with("sessionRequireClientSASLAuth", true);
        let (_server, address) = start(realm, required);
        let jaas = format!("Client {{ {} }};", realm.module("alice"));
        let mut java = foreign::java(&["zookeeper", "slf4j-nop"]);
        for (key, file) in [
            ("auth.login.config", realm.write("client.jaas", &jaas)),
            ("krb5.conf", realm.path("krb5.conf")),
        ] {
            java.arg(format!("-Djava.security.{key}={}", file.display()));
        }
        java.arg("-Dzookeeper.sasl.client.canonicalize.hostname=false");
        java.args(["org.apache.zookeeper.ZooKeeperMain", "-server", &address]);
        let (created, output) = run(java.args(["create", "/java", "secret", "auth::cdrwa"]));
        assert!(created, "{output}");

        let jaas = realm.path("client.jaas");
        let option = format!("-Djava.security.auth.login.config={}", jaas.display());
        let (_, output) = run(shell(&address, "get /java").env("JVMFLAGS", option));
        assert_eq!(output, "secret\n");

        realm.kinit("alice");
        let (_, output) = run(foreign::python("kazoo_kerberos.py").args([&address, "/java"]));
        assert!(
            output.contains(&format!("secret alice@{REALM}\n")),
            "{output}"
        );
        let (_, output) = run(&mut shell(&address, "--kerberos get /java"));
        assert_eq!(output, "secret\n");

        realm.add("bob");
        let keytab = realm.keytab("bob").display().to_string();
        let as_bob = format!("--kerberos-principal bob --kerberos-keytab {keytab} get /java");
        let (_, output) = run(&mut shell(&address, &as_bob));
        assert!(output.contains("Insufficient permission"), "{output}");
    });
}

#[test]
fn identity_follows_the_rules_and_passwords_share_the_port() {
    in_realm(async |realm| {
        let users = realm.write("users", "carol:secret\n");
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(&users, private).unwrap();
        let rules = "RULE:[2:$1@$0](hbase@.*)s/.*/storage/ DEFAULT";
        let settings = Settings::default()
            .with("sasl.users.path", users.display())
            .with("security.auth_to_local", rules)
            .with("kerberos.removeHostFromPrincipal", true)
            .with("kerberos.removeRealmFromPrincipal", true);
        let (_server, address) = start(realm, settings);
        for (principal, name) in [("hbase/worker", "storage"), ("hdfs/worker", "hdfs")] {
            realm.add(principal);
            let client = realm.client(principal).connect(&address).await.unwrap();
            assert_eq!(identity(&client).await, name);
        }
        let carol = Client::builder().sasl_digest_md5("carol", "secret");
        let carol = carol.connect(&address).await.unwrap();
        assert_eq!(identity(&carol).await, "carol");
    });
}

#[test]
fn keytab_may_differ_in_case_and_version_but_not_in_principal() {
    in_realm(async |realm| {
        let keytab = realm.keytab(SERVICE);
        let mut bytes = fs::read(&keytab).unwrap();
        while let Some(at) = bytes.windows(9).position(|part| part == b"localhost") {
            bytes[at..at + 9].make_ascii_uppercase();
        }
        fs::write(&keytab, bytes).unwrap();
        realm.admin(&["modprinc", "-kvno", "9", SERVICE]);
        realm.add("HTTP/localhost");
        realm.admin(&["ktadd", "-k", keytab.to_str().unwrap(), "HTTP/localhost"]);

        let (server, address) = start(realm, Settings::default());
        for principal in ["alice", SERVICE] {
            let client = realm.client(principal).connect(&address).await.unwrap();
            assert_eq!(identity(&client).await, format!("{principal}@{REALM}"));
        }
        let (_, token) = realm.begin("alice", "HTTP/localhost").await;
        assert_rejected(&server, session(&server), &token, "wrong service principal");
    });
}

#[test]
fn default_realm_is_that_of_java_or_prevents_startup() {
    in_realm(async |realm| {
        let settings = |conf: &str, option: &str| {
            realm
                .server(Settings::default())
                .with("kerberos.removeRealmFromPrincipal", true)
                .with(
                    "java.security.krb5.conf",
                    realm.write("own.conf", conf).display(),
                )
                .with("java.security.krb5.realm", option)
        };
        let conf = format!("[libdefaults]\n default_realm = {REALM}\n");
        for (conf, option, expected) in [
            ("", REALM, "alice"),
            (&format!(" {conf}"), "", "alice"),
            (&conf, "ELSEWHERE", &format!("alice@{REALM}")),
        ] {
            let server = ServerProcess::start(Ours::plain(), settings(conf, option));
            let address = server.address().to_string();
            let client = realm.client("alice").connect(&address).await.unwrap();
            assert_eq!(identity(&client).await, expected, "{conf}");
        }
        let (_, log) = ServerProcess::prepare(Ours::plain(), settings("", "")).fails_to_start();
        assert!(log.contains("needs a default realm"), "{log}");
    });
}

#[test]
fn invalid_token_fails_only_its_connection() {
    in_realm(async |realm| {
        let (server, address) = start(realm, Settings::default());
        let bystander = realm.client("alice").connect(&address).await.unwrap();
        let (initiation, token) = realm.begin("alice", SERVICE).await;
        let mut corrupt = realm.begin("alice", SERVICE).await.1;
        *corrupt.last_mut().unwrap() ^= 1;
        let largest = padded(&realm.begin("alice", SERVICE).await.1, MAX_TOKEN_BYTES);
        assert_eq!(send(&mut session(&server), &largest).0, ErrorCode::OK);
        let mut first = session(&server);
        let (_, reply) = send(&mut first, &token);
        for (token, reason) in [
            (&b""[..], "not a GSSAPI token"),
            (&b"nonsense"[..], "not a GSSAPI token"),
            (&b"\x60\x84\x7f\xff\xff\xff"[..], "invalid token"),
            (&token[..token.len() / 2], "invalid token"),
            (&corrupt[..], "Kerberos authentication failed"),
            (&token[..], "replayed token"),
            (&vec![0x60; MAX_TOKEN_BYTES + 1][..], "exceed the limit"),
        ] {
            assert_rejected(&server, session(&server), token, reason);
        }

        // A valid ticket without the last step gives no identity.
        let (initiation, empty) = initiation.step(reply.unwrap()).await.unwrap();
        let (_, offer) = send(&mut first, &empty);
        let (_, mut choice) = initiation.unwrap().step(offer.unwrap()).await.unwrap();
        let (_, identities) = first.call(OpCode::WhoAmI, &Nothing);
        assert!(!String::from_utf8_lossy(&identities).contains("alice"));
        *choice.last_mut().unwrap() ^= 1;
        assert_rejected(&server, first, &choice, "invalid token");

        assert_eq!(identity(&bystander).await, format!("alice@{REALM}"));
        let late = ServerProcess::start(Ours::with_clock("+3d"), realm.server(Settings::default()));
        assert_rejected(&late, session(&late), &token, "expired ticket");
    });
}

#[test]
fn request_behind_a_token_waits_for_its_verification() {
    in_realm(async |realm| {
        let lenient = Settings::default().with("allowSaslFailedClients", true);
        let (server, _) = start(realm, lenient);
        let mut client = session(&server);
        let token = Some(&b"\x60nonsense"[..]);
        let login = request(1, OpCode::Sasl, &SaslToken { token });
        let requests = [login, request(2, OpCode::Exists, &read("/"))];
        client.send(&requests.concat()).unwrap();
        for xid in [1, 2] {
            assert_eq!(client.message().outcome(), (xid, ErrorCode::OK));
        }
        wait_until("the warning", || {
            server.log().contains("continuing unauthenticated")
        });
    });
}

#[test]
fn login_has_a_deadline() {
    in_realm(async |realm| {
        let limit = Duration::from_secs(3);
        let settings = Settings::default().with("nio.sessionlessCnxnTimeout", limit.as_millis());
        let (server, _) = start(realm, settings);
        let (_, token) = realm.begin("alice", SERVICE).await;
        let mut client = session(&server);
        assert_eq!(send(&mut client, &token).0, ErrorCode::OK);
        tokio::time::sleep(limit).await;
        assert_rejected(&server, client, &[], "did not finish within");
    });
}

#[test]
fn client_recovers_from_an_expired_cache_and_a_replaced_key() {
    in_realm(async |realm| {
        let (server, _) = start(realm, Settings::default());
        let relay = Relay::to(server.address());
        let cached = || {
            let kerberos = KerberosOptions::ticket_cache().service(SERVICE);
            Client::builder().sasl_kerberos(kerberos)
        };
        let refused = soon("an outcome", cached().connect(relay.address())).await;
        assert_matches!(&refused, Err(Error::SaslFailed { reason, .. }) if reason.contains("kinit"));

        // The server loses the key of the ticket that the client holds.
        let client = realm
            .client("alice")
            .connect(relay.address())
            .await
            .unwrap();
        let session = client.session().unwrap().id();
        realm.rotate(SERVICE);
        realm.remove_old_keys(SERVICE);
        relay.cut();
        relay.lead_to(server.address());
        wait_until("the rejection", || {
            server.log().contains("missing key version")
        });
        assert_eq!(identity(&client).await, format!("alice@{REALM}"));
        assert_eq!(client.session().unwrap().id(), session);

        realm.limit_tickets(5);
        let client = soon("a login within the lifetime of a ticket", async {
            loop {
                realm.kinit("alice");
                if let Ok(client) = cached().connect(relay.address()).await {
                    break client;
                }
            }
        })
        .await;
        relay.cut();
        until("the cache expires", async || {
            let failure = client.last_failure().map(|failure| failure.to_string());
            failure.is_some_and(|failure| failure.contains("run kinit"))
        })
        .await;
        relay.lead_to(server.address());
        realm.limit_tickets(3600);
        realm.kinit("alice");
        assert_eq!(identity(&client).await, format!("alice@{REALM}"));
    });
}
