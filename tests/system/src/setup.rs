//! Setup shared by tests and benchmarks.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_proto::{ErrorCode, OpCode};
use quorate_server::config::Config;
use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::raw::{RawClient, Session, watched};

/// Returns the ids of all servers but these.
pub fn others(cluster: &Cluster, these: &[usize]) -> Vec<usize> {
    let mut ids = cluster.ids();
    ids.retain(|id| !these.contains(id));
    ids
}

/// Keeps a busy machine from counting as a fault in an in-process ensemble.
pub fn tolerate_load(config: &mut Config) {
    config.leader_silence_limit = Duration::ZERO;
    (config.init_limit, config.sync_limit) = (40, 40);
}

/// Returns a connect request frame for a new session; `timeout` is in milliseconds.
pub fn handshake(timeout: i32) -> Vec<u8> {
    Session::new(timeout).request(0, false)
}

/// Returns the settings for a server with a TLS port.
pub fn tls_settings(port: u16, key_store: &Path, trust_store: &Path) -> Settings {
    Settings::default()
        .with("secureClientPort", port)
        .with("ssl.keyStore.location", key_store.display())
        .with("ssl.trustStore.location", trust_store.display())
}

/// Returns TLS options that trust a CA and present a certificate issued by it.
#[cfg(feature = "tls")]
pub fn known(
    authority: &quorate_testkit::tls::Authority,
    name: &str,
) -> quorate_client::TlsOptions {
    let own = authority.issue(name).both;
    quorate_client::TlsOptions::ca_file(&authority.file).client_certificate(&own, &own)
}

/// Writes the passwords of alice and bob to a directory, and returns the settings that use them.
pub fn users(directory: &Path) -> Settings {
    let jaas = directory.join("jaas.conf");
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
    let users = r#"user_alice="secret" user_bob="a\"b,c=d""#;
    fs::write(&jaas, format!("Server {{ {module} required {users}; }};")).unwrap();
    Settings::default().with("java.security.auth.login.config", jaas.display())
}

/// Opens two sessions, which create a persistent and an ephemeral znode and watch three paths.
pub fn populate(server: &ServerProcess) -> [RawClient; 2] {
    const EPHEMERAL: i32 = 1;
    let mut clients = [10_000, 30_000].map(|timeout| RawClient::connect(server.address(), timeout));
    let [first, second] = &mut clients;
    assert_eq!(first.create("/a", b"data", 0), ErrorCode::OK);
    assert_eq!(first.create("/a/e", b"", EPHEMERAL), ErrorCode::OK);
    first.call(OpCode::GetData, &watched("/a"));
    first.call(OpCode::GetChildren, &watched("/a"));
    first.call(OpCode::Exists, &watched("/none"));
    second.call(OpCode::GetData, &watched("/a"));
    clients
}
