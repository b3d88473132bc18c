//! What a replica reveals to a connection without credentials.

use quorate_server::ask_with_tls;
use quorate_testkit::raw::RawClient;

use super::*;

/// Creates `/private` with a quota, whose metrics are named after it.
async fn create_with_quota(client: &Client) {
    for (path, data) in [
        ("/private", ""),
        ("/zookeeper/quota/private", ""),
        ("/zookeeper/quota/private/zookeeper_limits", "count=9"),
        ("/zookeeper/quota/private/zookeeper_stats", ""),
    ] {
        let created = client.create(path, data, CreateMode::Persistent);
        created.await.unwrap();
    }
}

#[tokio::test]
async fn secured_replica_shows_paths_and_sessions_only_to_certificates() {
    let authority = Authority::new();
    let own = authority.issue("127.0.0.1");
    let mut operator = Config::new("unused");
    operator.client_tls.key_store = Some(own.both.clone());
    operator.client_tls.trust_store = Some(authority.file.clone());
    let tls = Security::tls(&authority.file, &own.chain, &own.key);
    for (security, is_open, has_tls) in [
        (Security::none(), true, false),
        (Security::password("secret"), false, false),
        (tls, false, true),
    ] {
        let service = Service::new(1, security);
        let replica = service.start(0).await;
        create_with_quota(replica.client()).await;
        assert!(replica.metrics().contains("private"));
        let session = replica.client().session().unwrap().id().to_string();
        let address = service.client_address(0);
        let ask = |name| word(address.parse().unwrap(), name).unwrap();
        assert!(ask("srvr").contains("Mode: ") && ask("mntr").contains("zk_znode_count"));
        assert_eq!(ask("mntr").contains("private"), is_open);
        assert_eq!(ask("cons").contains(&session), is_open);
        assert_eq!(ask("load").contains(&session), is_open);
        if has_tls {
            let top = format!("quorate-cli --server {address} top");
            let shown = run(&service.home, &top);
            shown.ends_with(0).has("with a client certificate");
            let cons = ask_with_tls(&operator, address.parse().unwrap(), "cons");
            assert!(cons.await.unwrap().contains(&session));
        }
    }
}

/// Whoever knows the id of a session can resume it, before any login.
#[tokio::test]
async fn stranger_cannot_derive_other_session_ids_from_its_own() {
    let service = Service::new(1, Security::password("secret"));
    let replica = service.start(0).await;
    let address = service.client_address(0).parse().unwrap();
    let strangers = [(); 2].map(|()| RawClient::connect(address, 10_000).session().id);
    let owner = replica.client().session().unwrap().id().0;
    for (one, other) in [(owner, strangers[0]), (strangers[0], strangers[1])] {
        assert_eq!(one >> 56, other >> 56, "both name the server");
        assert!(one.abs_diff(other) > 1 << 28, "{one:#x} and {other:#x}");
    }
}
