//! Certificates with one key usage each, from two CAs. Apache ZooKeeper supports them since 3.10.

use std::fs;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Client, TlsOptions};
use quorate_system_tests::differential::rules::Version;
use quorate_system_tests::differential::run::{Kind, version};
use quorate_testkit::apache::Apache;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::skip;
use quorate_testkit::tls::{Authority, Certificate};

use crate::mixed::migrate_and_roll_back;

/// The two CAs, and a server's certificate from each.
struct Site {
    hosts: Authority,
    users: Authority,
    incoming: Certificate,
    outgoing: Certificate,
}

impl Site {
    fn new() -> Self {
        let (hosts, users) = (Authority::new(), Authority::new());
        Site {
            incoming: hosts.issue_for_servers("127.0.0.1"),
            outgoing: users.issue_for_clients("127.0.0.1"),
            hosts,
            users,
        }
    }

    /// Replaces the incoming certificate. Connections to any loopback address come from 127.0.0.1.
    fn listen_on(&self, host: &str) {
        fs::copy(self.hosts.issue_for_servers(host).both, &self.incoming.both).unwrap();
    }

    /// Adds the four stores with this prefix.
    fn with_stores(&self, settings: Settings, prefix: &str) -> Settings {
        let stores = [
            ("keyStore", &self.incoming.both),
            ("trustStore", &self.hosts.file),
            ("client.keyStore", &self.outgoing.both),
            ("server.trustStore", &self.users.file),
        ];
        stores
            .into_iter()
            .fold(settings, |settings, (store, file)| {
                settings.with(&format!("{prefix}{store}.location"), file.display())
            })
    }
}

/// Returns whether the reference has the separate stores, and otherwise reports a skipped test.
fn has_reference() -> bool {
    let reference = version(&Kind::Apache(Apache::from_env()));
    let is_recent = reference >= Version(3, 10, 0);
    if !is_recent {
        let advice = "set QUORATE_APACHE_CLASSPATH=DIR/* to the jars of 3.10 or later";
        skip(
            "zookeeper",
            format!("the reference is version {reference}; {advice}"),
        );
    }
    is_recent
}

#[test]
fn ensemble_forms_migrates_and_rolls_back() {
    if !has_reference() {
        return;
    }
    let site = Site::new();
    let settings = site.with_stores(Cluster::settings(), "ssl.quorum.");
    let seats = Seat::voters(3, Apache::from_env);
    let cluster = Cluster::prepare(seats, settings.with("sslQuorum", true));
    site.listen_on(&cluster.addresses()[0].ip().to_string());
    migrate_and_roll_back(cluster);
}

#[tokio::test]
async fn both_servers_admit_only_the_clients_of_the_separate_trust_store() {
    if !has_reference() {
        return;
    }
    let site = Site::new();
    let Site { hosts, users, .. } = &site;
    let settings = |port| {
        let netty = "org.apache.zookeeper.server.NettyServerCnxnFactory";
        let settings = site.with_stores(Settings::default(), "ssl.");
        settings
            .with("secureClientPort", port)
            .with("serverCnxnFactory", netty)
    };
    let ports = [free_port(), free_port()];
    let _apache = ServerProcess::start(Apache::from_env(), settings(ports[0]));
    let _ours = ServerProcess::start(Quorate::from_env(), settings(ports[1]));
    let clients = [
        (users.issue_for_clients("app"), true),
        (users.issue("both usages"), true),
        (users.issue_for_servers("server"), false),
        (hosts.issue_for_clients("other CA"), false),
    ];
    let cases = ports
        .iter()
        .flat_map(|port| clients.iter().map(move |it| (port, it)));
    let attempts = cases.map(async |(port, (own, is_admitted))| {
        let tls = TlsOptions::ca_file(&hosts.file).client_certificate(&own.both, &own.both);
        let builder = Client::builder().connect_timeout(Duration::from_secs(15));
        let connected = builder.tls(tls).connect(&format!("127.0.0.1:{port}")).await;
        assert_eq!(connected.is_ok(), *is_admitted, "{own:?}: {connected:?}");
    });
    join_all(attempts).await;
}
