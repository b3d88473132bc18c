//! Dynamic reconfiguration (spec: quorum protocol, section 9).

use quorate_proto::jute::Reader;
use quorate_proto::{ReconfigRequest, Stat};

use super::*;
use crate::config::{self, Config, Members};

const MEMBERS: &str = "server.1=a:1:2;3\nserver.2=b:1:2;3\nserver.3=c:1:2;3";

fn with_members(config: &mut Config) {
    let (members, version) = Members::read(MEMBERS).unwrap();
    let my_id = config.server_id();
    config.ensemble = Some(config::Ensemble::new(my_id, members).with_version(version));
    config.reconfig_enabled = true;
    config.skip_acl = true;
}

fn to_join(joining: &str, config_id: i64) -> ReconfigRequest<'_> {
    ReconfigRequest {
        joining: Some(joining),
        leaving: None,
        new_members: None,
        config_id,
    }
}

fn change(client: &mut RawClient, joining: &str, config_id: i64) -> (ErrorCode, String, i64) {
    let (header, body) = client.call(OpCode::Reconfig, &to_join(joining, config_id));
    if header.err != ErrorCode::OK {
        return (header.err, String::new(), 0);
    }
    let mut reader = Reader::new(&body);
    let data: &[u8] = reader.read().unwrap();
    let stat: Stat = reader.read().unwrap();
    assert_eq!(stat.version, -1);
    let text = String::from_utf8(data.to_vec()).unwrap();
    (header.err, text, stat.mzxid)
}

fn shown(client: &mut RawClient) -> String {
    let (err, data) = client.get("/zookeeper/config");
    assert_eq!(err, ErrorCode::OK);
    String::from_utf8(data).unwrap()
}

#[test]
fn reconfig_is_rejected_if_the_membership_is_newer_than_the_data() {
    let ensemble = Ensemble::led_with(3, |config| {
        with_members(config);
        config.ensemble.as_mut().unwrap().version = quorate_proto::Zxid::new(99, 1);
    });
    let (err, ..) = change(&mut ensemble.client(0), "server.2=d:1:2;3", -1);
    assert_eq!(err, ErrorCode::BAD_VERSION);
}

#[test]
fn reconfig_works_through_any_server() {
    let ensemble = Ensemble::led_with(3, with_members);
    let mut others = [0, 1, 2].map(|server| ensemble.client(server));
    for other in &mut others {
        assert!(shown(other).ends_with("\nversion=0"));
    }
    let mut version = 0;
    for server in 0..3 {
        let mut client = ensemble.client(server);
        let joining = format!("server.2=b{server}:1:2;3");
        let refused = change(&mut client, &joining, 99);
        assert_eq!(refused.0, ErrorCode::BAD_VERSION);
        let (err, text, zxid) = change(&mut client, &joining, version);
        assert_eq!(err, ErrorCode::OK);
        assert!(text.contains(&format!("server.2=b{server}:")), "{text}");
        assert!(text.ends_with(&format!("version={zxid:x}")), "{text}");
        version = zxid;
        ensemble.settle();
        for other in &mut others {
            assert_eq!(shown(other), text);
        }
        ensemble.assert_same_trees();
    }
}

#[test]
fn reconfig_reports_invalid_arguments_before_missing_permission() {
    let ensemble = Ensemble::led_with(3, |config| {
        with_members(config);
        config.skip_acl = false;
    });
    let mut unauthenticated = ensemble.client(0);
    for (joining, config_id, refusal) in [
        ("server.2=b:1:2;4", 99, ErrorCode::BAD_VERSION),
        ("some thing", -1, ErrorCode::BAD_ARGUMENTS),
        ("server.2=b:1:2;4", -1, ErrorCode::NO_AUTH),
    ] {
        let refused = change(&mut unauthenticated, joining, config_id);
        assert_eq!(refused.0, refusal, "{joining}");
    }
}

#[test]
fn reconfig_is_rejected_while_another_is_in_progress() {
    let ensemble = Ensemble::led_with(3, with_members);
    let mut clients = [0, 1].map(|server| ensemble.client(server));
    ensemble.hold();
    clients[0].post(1, OpCode::Reconfig, &to_join("server.3=x:1:2;3", -1));
    wait_until("proposed", || ensemble.held() > 0);
    clients[1].post(1, OpCode::Reconfig, &to_join("server.3=y:1:2;3", -1));
    wait_until("proposed", || ensemble.held() > 1);
    ensemble.release();
    assert_eq!(clients[0].message().outcome(), (1, ErrorCode::OK));
    let busy = (1, ErrorCode::RECONFIG_IN_PROGRESS);
    assert_eq!(clients[1].message().outcome(), busy);
}

/// Strict parsers expect a string.
#[cfg(feature = "http")]
#[test]
fn voting_view_shows_a_missing_client_address_as_empty() {
    let ensemble = Ensemble::with(1, |config| {
        with_members(config);
        let members = Members::read("server.1=a:1:2;3\nserver.2=b:1:2").unwrap().0;
        config.ensemble = Some(config::Ensemble::new(config.server_id(), members));
    });
    ensemble.elect(0);
    let view =
        crate::admin::commands::answer(&ensemble.services[0], "voting_view", &Default::default());
    let view: serde_json::Value = serde_json::from_str(&view.to_string()).unwrap();
    let addresses = ["1", "2"].map(|sid| &view["current_config"][sid]["client_address"]);
    assert_eq!(addresses, ["0.0.0.0:3", ""]);
}
