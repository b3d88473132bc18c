//! The metrics (spec: metrics).

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quorate_proto::{ErrorCode, OpCode};
use quorate_server::config::FourLetterWords;
use quorate_server::{Ensemble, Server};
use quorate_testkit::process::word;
use quorate_testkit::raw::{RawClient, request, watched};
use quorate_testkit::tls::Authority;
use quorate_testkit::{eventually, manual, wait_until};

use super::{
    OK, RUNTIME, connect, create_with_quota, ensemble, metric, server, tolerant, tolerate_load,
};

/// Returns the value of the metric `name`, if it is present.
fn value(server: &Server, name: &str) -> Option<f64> {
    let text = server.metrics();
    let values = text.lines().filter_map(|line| line.strip_prefix(name));
    let value = values.filter_map(|value| value.strip_prefix(' ')).next()?;
    Some(value.parse().unwrap())
}

/// Waits until metrics have these values. A request may be counted shortly after its response.
fn await_values(server: &Server, expected: &[(&str, f64)]) {
    for (name, expected) in expected {
        wait_until(&format!("{name} is {expected}"), || {
            value(server, name) == Some(*expected)
        });
    }
}

#[test]
fn metrics_count_client_operations() {
    let (server, address) = server(|_| {});
    let [mut first, mut second] = [connect(address), connect(address)];
    assert_eq!(first.create("/a", b"data", 0), OK);
    first.call(OpCode::GetData, &watched("/a"));
    second.call(OpCode::GetData, &watched("/a"));
    assert_eq!(second.set("/a", b"more"), OK);
    assert_eq!(first.event().1, "/a");
    await_values(
        &server,
        &[
            ("connection_request_count", 2.0),
            ("connection_revalidate_count", 0.0),
            // Two sessions, the znode and its new data.
            ("updatelatency_count", 4.0),
            ("sync_processor_request_queued", 4.0),
            ("readlatency_count", 2.0),
            ("node_changed_watch_count_count", 1.0),
            ("node_changed_watch_count_sum", 2.0),
            // Two frames of a header, two numbers and a path.
            ("watch_bytes", 2.0 * (4.0 + 16.0 + 8.0 + 6.0)),
            ("packets_received", 6.0),
            ("packets_sent", 8.0),
            ("outstanding_requests", 0.0),
            ("connection_drop_count", 0.0),
            ("digest_mismatches_count", 0.0),
            ("op_count_create_session", 2.0),
            ("op_count_create", 1.0),
            ("op_count_get_data", 2.0),
            ("op_count_set_data", 1.0),
            ("op_count_exists", 0.0),
            ("op_count_total", 6.0),
            // The ZooKeeper 3.10 name.
            ("op_count_get_data_total", 2.0),
        ],
    );
    for name in ["bytes_received_count", "response_bytes", "fsynctime_count"] {
        assert!(value(&server, name).unwrap() > 0.0, "{name}");
    }
    assert_eq!(value(&server, "readlatency{quantile=\"0.99\",}"), Some(0.0));
    assert_eq!(second.event().1, "/a");
    // Pipelined reads of several kinds, and a write that fails.
    let requests = [
        request(1, OpCode::Exists, &watched("/a")),
        request(2, OpCode::Exists, &watched("/a")),
        request(3, OpCode::GetData, &watched("/a")),
        request(4, OpCode::Exists, &watched("/a")),
    ];
    second.send(&requests.concat()).unwrap();
    for xid in 1..=4 {
        assert_eq!(second.message().outcome(), (xid, OK));
    }
    assert_eq!(second.create("/a", b"", 0), ErrorCode::NODE_EXISTS);
    await_values(
        &server,
        &[
            ("op_count_exists", 3.0),
            ("op_count_get_data", 3.0),
            ("op_count_create", 1.0),
        ],
    );
    let session = first.session().clone();
    drop(first);
    await_values(&server, &[("connection_drop_count", 1.0)]);
    let _again = RawClient::resume(address, &session);
    await_values(&server, &[("connection_revalidate_count", 1.0)]);
}

/// Sets a quota that allows no children, and tries to create one.
fn limit_znodes(client: &mut RawClient, path: &str) {
    create_with_quota(client, path, "count=-1,bytes=-1=;countHardLimit=1");
    let err = client.create(&format!("{path}/child"), b"", 0);
    assert_eq!(err, ErrorCode::QUOTA_EXCEEDED);
}

#[test]
fn quota_metrics_are_exported_per_namespace() {
    let (server, address) = server(|config| config.enforce_quota = true);
    let mut client = connect(address);
    limit_znodes(&mut client, "/a");
    limit_znodes(&mut client, "/b \"c\"");
    for (name, [a, b]) in [
        ("quota_count_limit_per_namespace", [1.0, 1.0]),
        ("quota_bytes_limit_per_namespace", [-1.0, -1.0]),
        ("quota_count_usage_per_namespace", [1.0, 1.0]),
        ("quota_bytes_usage_per_namespace", [0.0, 0.0]),
        ("quota_exceeded_error_per_namespace", [1.0, 1.0]),
    ] {
        assert_eq!(value(&server, &format!("{name}{{key=\"a\",}}")), Some(a));
        let escaped = format!("{name}{{key=\"b \\\"c\\\"\",}}");
        assert_eq!(value(&server, &escaped), Some(b));
        assert_eq!(metric(address, &format!("zk_a_{name}")), a as i64);
        let declaration = format!("# TYPE {name} ");
        assert_eq!(server.metrics().matches(&declaration).count(), 1);
    }
}

/// Exporters that forward `mntr` lines as metrics fail on unexpected non-numeric values.
#[test]
#[ignore = "slow"]
fn mntr_values_are_numeric_except_version_and_states() {
    let (ensemble, _) = ensemble(Ensemble::builder().configure(|config| {
        tolerate_load(config);
        config.four_letter_words = FourLetterWords::from_list("*");
    }));
    let (_, address) = address_of(&ensemble, true);
    // Write enough transactions for `hash` to list one.
    let mut client = connect(address);
    for n in 0..200 {
        assert_eq!(client.create(&format!("/{n}"), b"", 0), OK);
    }
    let mntr = word(address, "mntr").unwrap();
    let texts = mntr.lines().filter_map(|line| {
        let (name, value) = line.split_once('\t').unwrap();
        value.parse::<f64>().is_err().then_some(name)
    });
    let texts: Vec<&str> = texts.collect();
    assert_eq!(texts, ["zk_version", "zk_server_state", "zk_peer_state"]);
    for line in ["earlier_digest\t", "connection_drop_probability\t0.0\n"] {
        assert!(mntr.contains(&format!("\nzk_{line}")), "{mntr}");
    }
}

fn address_of(ensemble: &Ensemble, leads: bool) -> (&Server, SocketAddr) {
    let leader = RUNTIME.block_on(ensemble.settled()).unwrap();
    let mut ids = ensemble.ids().into_iter();
    let id = ids.find(|id| (*id == leader) == leads).unwrap();
    let server = ensemble.server(id).unwrap();
    (server, ensemble.client_addr(id).unwrap())
}

#[test]
fn quorum_metrics_count_proposals_and_commits() {
    let (ensemble, _) = ensemble(tolerant());
    let (leader, _) = address_of(&ensemble, true);
    let (follower, address) = address_of(&ensemble, false);
    let mut client = connect(address);
    assert_eq!(client.create("/a", b"data", 0), OK);
    client.sync();
    await_values(
        leader,
        &[
            ("proposal_count", 2.0),
            ("commit_count", 2.0),
            ("quorum_ack_latency_count", 2.0),
            ("synced_followers", 2.0),
            ("learners", 2.0),
            ("quorum_size", 3.0),
            ("learner_commit_received_count", 0.0),
        ],
    );
    await_values(
        follower,
        &[
            ("proposal_count", 0.0),
            ("learner_proposal_received_count", 2.0),
            ("learner_commit_received_count", 2.0),
            ("proposal_latency_count", 2.0),
            ("commit_propagation_latency_count", 2.0),
            ("propagation_latency_count", 2.0),
            ("follower_sync_time_count", 1.0),
            ("election_time_count", 1.0),
            ("looking_count", 1.0),
        ],
    );
    // Alerting rules identify the leader by this metric.
    assert!(value(leader, "leader_uptime").is_some());
    assert!(value(follower, "leader_uptime").is_none());
    let brought_up = ["snap_count", "diff_count"].map(|name| value(leader, name).unwrap());
    assert!(brought_up.iter().sum::<f64>() >= 2.0, "{brought_up:?}");
}

/// Solr compares `followers` with the number of members that do not lead.
#[test]
fn followers_metric_includes_observers() {
    let (ensemble, _) = ensemble(tolerant().voters(2).observers(1));
    let (leader, _) = address_of(&ensemble, true);
    await_values(leader, &[("followers", 2.0), ("synced_followers", 1.0)]);
}

/// A leader and a TLS server together export all metrics. Their help texts must match the docs.
#[test]
fn every_metric_is_in_the_specification_and_in_the_manual() {
    let (ensemble, _) = ensemble(tolerant());
    let mut text = address_of(&ensemble, true).0.metrics();
    let authority = Authority::new();
    let (secured, address) = server(|config| {
        config.enforce_quota = true;
        config.audit_enabled = true;
        config.memory_limit = Some(1 << 30);
        config.secure_client_port = Some(0);
        config.client_tls.key_store = Some(authority.issue("localhost").both);
        config.client_tls.trust_store = Some(authority.file.clone());
    });
    limit_znodes(&mut connect(address), "/q");
    eventually("how long the certificate lasts", || {
        value(&secured, "certificate_seconds_left").filter(|left| *left > 0.0)
    });
    text.push_str(&secured.metrics());
    let mut lines = text.lines();
    let (mut there, mut names) = (BTreeSet::new(), BTreeSet::new());
    while let Some(line) = lines.next() {
        let Some(help) = line.strip_prefix("# HELP ") else {
            continue;
        };
        let (name, help) = help.split_once(' ').unwrap();
        // Skip the ZooKeeper 3.10 alias of a metric.
        let old = name.strip_suffix("_total");
        if old.is_some_and(|old| names.contains(old)) {
            continue;
        }
        let kind = lines.next().and_then(|line| line.rsplit(' ').next());
        there.insert(format!("| {name} | {} | {help} |", kind.unwrap()));
        names.insert(name.to_owned());
    }
    let said = manual::compatibility("Metrics").into_iter();
    let said = said.filter(|(_, said)| !said.starts_with("absent: "));
    assert_eq!(said.map(|(name, _)| name).collect::<BTreeSet<_>>(), names);
    let page = include_str!("../../../docs/spec/metrics.md");
    let (_, table) = page
        .split_once("| Name | Type | Meaning |\n|---|---|---|\n")
        .unwrap();
    let rows = table.lines().take_while(|line| line.starts_with('|'));
    let explained: BTreeSet<_> = rows.map(str::to_owned).collect();
    let missing: Vec<_> = there.difference(&explained).cloned().collect();
    let gone: Vec<_> = explained.difference(&there).cloned().collect();
    assert!(
        missing.is_empty() && gone.is_empty(),
        "docs/spec/metrics.md lacks:\n{}\nand has:\n{}",
        missing.join("\n"),
        gone.join("\n")
    );
}

#[test]
fn metrics_port_that_is_in_use_is_counted() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap();
    for (port, expected) in [(0, 0.0), (taken.port(), 1.0)] {
        let (running, _) = server(|config| {
            config.prometheus_enabled = true;
            config.metrics_address = Some(taken.ip());
            config.metrics_port = Some(port);
        });
        assert_eq!(value(&running, "unbound_metrics_ports"), Some(expected));
    }
}
