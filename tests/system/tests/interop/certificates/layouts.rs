//! Compares which entries of a trust store our programs and Apache ZooKeeper trust.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_system_tests::foreign;
use quorate_testkit::environment;
use quorate_testkit::ours::{Quorate, programs};
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::program::CommandOutput;

use super::cases::{Case, pem};
use super::handshakes::{Stores, server_verdicts};
use super::template::Template;

/// Each CA with its issuer.
const AUTHORITIES: [(&str, &str); 3] = [
    ("company", "company"),
    ("team", "company"),
    ("clients", "clients"),
];

/// Each peer with its issuer.
const PEERS: [(&str, &str); 5] = [
    ("server", "team"),
    ("colleague", "team"),
    ("stranger", "company"),
    ("app", "clients"),
    ("selfsigned", "selfsigned"),
];

/// The stores that Apache ZooKeeper can use. The oracle creates missing files from their names.
const USABLE: [&str; 9] = [
    "identity.pem",
    "team+clients.jks",
    "team+clients.p12",
    "key-server+clients.jks",
    "key-server+clients.p12",
    "key-server+company.jks",
    "key-server+company.p12",
    "key-team+key-selfsigned+app.jks",
    "key-team+key-selfsigned+app.p12",
];

/// The stores without certificate entries, which only we can use, and the peers that we accept.
const ONLY_OURS: [(&str, &str); 4] = [
    ("key-server+key-selfsigned.jks", "server selfsigned"),
    ("key-server+key-selfsigned.p12", "server selfsigned"),
    ("openssl.p12", "server"),
    ("bundle.p12", "app"),
];

#[test]
fn server_and_shell_trust_the_same_store_entries_as_java() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let peers = issue(directory);
    let stores = Stores::write(directory, &peers);
    let ours = |file: &str| {
        let path = directory.join(file);
        let settings = [
            ("ssl.trustStore.location", path.to_str().unwrap()),
            ("ssl.trustStore.password", "secret"),
        ];
        let verdicts = PEERS
            .iter()
            .zip(server_verdicts(&stores, &settings, &peers));
        let accepted = verdicts.filter_map(|(peer, is_accepted)| is_accepted.then_some(peer.0));
        format!("{file}: {}", Vec::from_iter(accepted).join(" "))
    };

    export(
        directory,
        "-in identity.pem -certfile clients.crt -out openssl.p12",
    );
    export(directory, "-nokeys -in clients.crt -out bundle.p12");
    let files = [&USABLE[..], &ONLY_OURS.map(|store| store.0)].concat();
    let mut java = foreign::java(&["zookeeper", "slf4j-api", "slf4j-nop"]);
    java.current_dir(directory)
        .arg(foreign::script("StoreOracle.java"));
    let said = CommandOutput::by(java.args([files.join(","), PEERS.map(|peer| peer.0).join(",")]));
    let lines = Vec::from_iter(said.ends_with(0).out.lines());
    let (usable, unusable) = lines.split_at(USABLE.len());
    assert!(
        usable.contains(&"key-server+clients.p12: app"),
        "{lines:#?}"
    );
    assert_eq!(USABLE.map(ours), usable);
    assert_eq!(
        ONLY_OURS.map(|(file, _)| format!("{file}: unusable")),
        unusable
    );
    for (file, accepted) in ONLY_OURS {
        assert_eq!(ours(file), format!("{file}: {accepted}"));
    }
    assert_shell_reads_stores(directory);
}

/// Connects the shell with the stores that Java has written, to a server that requires its key.
fn assert_shell_reads_stores(directory: &Path) {
    let port = free_port();
    let identity = directory.join("identity.pem");
    let settings = Settings::default()
        .with("secureClientPort", port)
        .with("secureClientPortAddress", "127.0.0.1")
        .with("ssl.keyStore.location", identity.display())
        .with("ssl.trustStore.location", identity.display());
    let _server = ServerProcess::start(Quorate::from_env(), settings);
    fs::write(directory.join("password"), "secret\n").unwrap();
    let whoami = |store: &str, password: &str| {
        let properties = format!(
            "zookeeper.client.secure=true\nzookeeper.ssl.hostnameVerification=false\n\
             zookeeper.ssl.keyStore.location={store}\nzookeeper.ssl.keyStore.password={password}\n\
             zookeeper.ssl.trustStore.location={store}\nzookeeper.ssl.trustStore.passwordPath=password"
        );
        fs::write(directory.join("client"), properties).unwrap();
        let line = format!("-server 127.0.0.1:{port} -client-configuration client whoami");
        let mut shell = environment::command(programs().join("quorate-cli"));
        CommandOutput::by(shell.args(line.split(' ')).current_dir(directory))
    };
    for store in ["key-server+company.jks", "key-server+company.p12"] {
        whoami(store, "secret").ends_with(0).has("x509: O=server");
    }
    whoami("key-server+company.jks", "other")
        .ends_with(1)
        .has("the password is wrong");
    whoami("key-server+clients.jks", "secret")
        .ends_with(1)
        .has("add the CA");
}

/// Writes all chains and keys, and returns the peers.
fn issue(directory: &Path) -> Vec<Case> {
    let url = || "file:///unused".to_owned();
    let authorities =
        AUTHORITIES.map(|(name, _)| (name, Template::authority(name.to_owned(), url())));
    let mut templates = BTreeMap::from(authorities);
    templates.extend(PEERS.map(|(name, _)| (name, Template::end_entity(name.to_owned(), url()))));
    let file = |name| directory.join(format!("{name}.crt"));
    let key = |name| templates[name].key.serialize_der();
    for (name, issuer) in AUTHORITIES.into_iter().chain(PEERS) {
        let mut chain = pem(
            "CERTIFICATE",
            &templates[name].signed_by(&templates[issuer]),
        );
        if name != issuer {
            chain += &fs::read_to_string(file(issuer)).unwrap();
        }
        fs::write(file(name), chain).unwrap();
        fs::write(file(name).with_extension("der"), key(name)).unwrap();
    }
    let peers = PEERS.map(|(name, issuer)| Case {
        label: name.to_owned(),
        file: file(name),
        key: key(name),
        trusted: fs::read_to_string(file(issuer)).unwrap(),
        crls: String::new(),
    });
    peers.into()
}

/// Writes a PKCS12 file with OpenSSL, which marks no certificate as trusted.
fn export(directory: &Path, arguments: &str) {
    let mut openssl = Command::new("openssl");
    openssl.args(["pkcs12", "-export", "-passout", "pass:secret"]);
    CommandOutput::succeed(openssl.args(arguments.split(' ')).current_dir(directory));
}
