//! Limits and quotas on clients (spec: server semantics, section 5).

use quorate_proto::jute::Decode;
use quorate_proto::{
    Acl, AuthPacket, CreateRequest, ErrorCode, MultiOp, MultiRequest, OpCode, Perms, SaslToken,
    SetAclRequest, SetWatches, WatchRequest, xid,
};
use quorate_testkit::process::word;
use quorate_testkit::raw::{
    Message, Nothing, RawClient, mortal, read, request, set, watched, znode,
};
use quorate_testkit::{PATIENCE, wait_until};

use super::{
    OK, any, await_metric, connect, create_with_quota, metric, mine, rejects_handshake, server,
    server_and_client,
};

#[test]
fn max_client_cnxns_limits_connections_per_address() {
    let (_server, address) = server(|config| config.max_client_cnxns = Some(2));
    let first = connect(address);
    let mut second = connect(address);
    let mut third = RawClient::open(address).unwrap();
    assert_eq!(third.message(), Message::Closed);
    drop(first);
    second.sync();
    wait_until("room for another", || !rejects_handshake(address, 0));
}

#[test]
fn four_letter_words_work_at_the_connection_limit() {
    let (_server, address) = server(|config| config.max_cnxns = Some(2));
    let _clients = [connect(address), connect(address)];
    assert_eq!(word(address, "ruok").unwrap(), "imok");
    assert_eq!(metric(address, "zk_num_alive_connections"), 3);
    let _silent: Vec<_> = (0..300).map(|_| RawClient::open(address)).collect();
    assert_eq!(word(address, "ruok").unwrap(), "imok");
    assert!(rejects_handshake(address, 0));
}

#[test]
fn connection_throttle_limits_new_sessions() {
    let (_server, address) = server(|config| {
        config.connection_throttle_tokens = 2;
        config.connection_throttle_fill_time = PATIENCE * 10;
    });
    let mut clients = [connect(address), connect(address)];
    assert!(rejects_handshake(address, 0));
    clients.iter_mut().for_each(RawClient::sync);
}

#[test]
fn memory_limit_rejects_growing_writes() {
    let (_server, mut client) = server_and_client(|config| config.memory_limit = Some(100_000));
    assert_eq!(client.create("/small", b"", 0), OK);
    assert_eq!(client.create("/large", &[7; 90_000], 0), OK);
    assert_eq!(client.set("/small", &[7; 10_000]), OK);
    for _ in 0..2 {
        assert_eq!(client.create("/more", b"", 0), ErrorCode::QUOTA_EXCEEDED);
        let longer = client.set("/small", &[7; 10_001]);
        assert_eq!(longer, ErrorCode::QUOTA_EXCEEDED);
    }
    assert_eq!(client.set("/small", &[8; 10_000]), OK);
    assert_eq!(client.delete("/large"), OK);
    assert_eq!(client.create("/more", b"", 0), OK);
}

#[test]
fn memory_limit_applies_to_watches() {
    let (_server, address) = server(|config| config.memory_limit = Some(1_000_000));
    let path = |n| format!("/{n}{}", "x".repeat(100_000));
    let mut greedy = connect(address);
    let watch = |client: &mut RawClient, n| client.ask(OpCode::Exists, &watched(&path(n)));
    let refused = (0..100).find(|n| watch(&mut greedy, *n) != ErrorCode::NO_NODE);
    assert_eq!(refused, Some(5));
    for op in [OpCode::Exists, OpCode::GetData, OpCode::GetChildren] {
        let err = greedy.ask(op, &watched("/"));
        assert_eq!(err, ErrorCode::QUOTA_EXCEEDED, "{op:?}");
        assert_eq!(greedy.ask(op, &read("/")), OK, "{op:?}");
    }
    let everything = WatchRequest { path: "/", kind: 1 };
    let err = greedy.ask(OpCode::AddWatch, &everything);
    assert_eq!(err, ErrorCode::QUOTA_EXCEEDED);
    let mut modest = connect(address);
    assert_eq!(modest.ask(OpCode::GetData, &watched("/")), OK);
    let again = SetWatches {
        relative_zxid: i64::MAX,
        data: vec!["/"],
        exist: Vec::new(),
        child: Vec::new(),
    };
    let mut both = request(xid::SET_WATCHES, OpCode::SetWatches, &again);
    both.extend(request(1, OpCode::GetData, &read("/")));
    greedy.send(&both).unwrap();
    assert_eq!(greedy.message(), Message::Closed);
    let mut next = connect(address);
    assert_eq!(watch(&mut next, 0), ErrorCode::NO_NODE);
    modest.sync();
}

#[test]
fn large_requests_share_a_size_limit() {
    let (_server, address) = server(|config| {
        config.large_request_threshold = Some(100_000);
        config.large_request_max_bytes = 500_000;
    });
    let mut client = connect(address);
    for _ in 0..3 {
        assert_eq!(client.create("/large", &[7; 400_000], 0), OK);
        assert_eq!(client.delete("/large"), OK);
    }
    let larger = request(1, OpCode::Create, &znode("/larger", &[7; 600_000], 0));
    let mut stranger = connect(address);
    stranger.send(&larger[..50_000]).unwrap();
    assert_eq!(stranger.message(), Message::Closed);
    client.sync();
}

#[test]
fn outstanding_request_limit_starves_no_client() {
    let (_server, address) = server(|config| config.global_outstanding_limit = 1);
    let mut clients = [(); 5].map(|()| connect(address));
    for (n, client) in clients.iter_mut().enumerate() {
        let path = format!("/n{n}");
        let create = request(1, OpCode::Create, &znode(&path, b"", 0));
        let set = request(2, OpCode::SetData, &set(&path, b"x")).repeat(50);
        client.send(&[create, set].concat()).unwrap();
    }
    for client in &mut clients {
        assert_eq!(client.message().outcome(), (1, OK));
        for _ in 0..50 {
            assert_eq!(client.message().outcome(), (2, OK));
        }
    }
    await_metric(address, "zk_outstanding_requests", 0);
}

#[test]
fn enforced_authentication_rejects_unauthenticated_clients() {
    let (_server, address) = server(|config| {
        config.enforce_auth_enabled = true;
        config.enforce_auth_schemes = vec!["digest".to_owned()];
    });
    let mut stranger = connect(address);
    stranger.post(3, OpCode::Ping, &Nothing);
    let refused = (3, ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH);
    assert_eq!(stranger.message().outcome(), refused);
    assert_eq!(stranger.message(), Message::Closed);
    // An unauthenticated client can still close its session.
    let mut stranger = connect(address);
    stranger.post(4, OpCode::CloseSession, &Nothing);
    assert_eq!(stranger.message().outcome(), (4, OK));
    let mut known = connect(address);
    assert_eq!(known.authenticate("digest", b"u:p"), OK);
    known.sync();
}

#[test]
fn failed_authentication_closes_the_connection() {
    let (_server, address) = server(|_| {});
    for scheme in ["unheard", "sasl", "world", "super"] {
        let mut client = connect(address);
        let err = client.authenticate(scheme, b"u:p");
        assert_eq!(err, ErrorCode::AUTH_FAILED, "{scheme}");
        assert_eq!(client.message(), Message::Closed);
    }
}

#[test]
fn sasl_fails_if_it_is_not_configured() {
    let (_server, mut client) = server_and_client(|_| {});
    let token = SaslToken { token: Some(b"") };
    for expected in [OK, ErrorCode::AUTH_FAILED] {
        let (header, body) = client.call(OpCode::Sasl, &token);
        assert_eq!(header.err, expected);
        assert_eq!(SaslToken::from_slice(&body).unwrap().token, None);
    }
    assert_eq!(client.message(), Message::Closed);
}

#[test]
fn identities_per_connection_are_bounded() {
    let (_server, mut client) = server_and_client(|_| {});
    let mut accepted = 0;
    loop {
        let credential = format!("{}{accepted}:p", "u".repeat(10_000));
        match client.authenticate("digest", credential.as_bytes()) {
            OK => accepted += 1,
            err => break assert_eq!(err, ErrorCode::AUTH_FAILED),
        }
        assert!(accepted < 1000, "ten megabytes of identities are kept");
    }
    assert_eq!(client.message(), Message::Closed);
}

/// A client that watches but does not read is disconnected before its events exhaust memory.
#[test]
#[ignore = "slow"]
fn unread_events_are_bounded() {
    // Keep sessions from expiring during the test.
    let (_server, address) = server(|config| {
        config.tick_time = PATIENCE;
        config.max_session_timeout = None;
    });
    let mut writer = connect(address);
    let path = format!("/{}", "n".repeat(500_000));
    assert_eq!(writer.create(&path, b"", 0), OK);
    let mut deaf = RawClient::connect(address, i32::MAX);
    let everything = WatchRequest { path: "/", kind: 1 };
    assert_eq!(deaf.ask(OpCode::AddWatch, &everything), OK);
    let mut written = 0;
    // The writer, the stalled watcher, and the `mntr` connection.
    while metric(address, "zk_num_alive_connections") == 3 {
        assert!(written < 300, "150 megabytes are kept");
        assert_eq!(writer.set(&path, b"x"), OK);
        written += 1;
    }
}

#[test]
fn multi_read_is_limited_in_operations_and_response_size() {
    let (_server, mut client) = server_and_client(|config| {
        config.multi_read_max_ops = Some(1000);
        config.multi_read_max_response_bytes = Some(2_000_000);
    });
    let large = vec![7; 600_000];
    assert_eq!(client.create("/large", &large, 0), OK);
    let reads = |path: &'static str, n: usize| MultiRequest {
        ops: vec![MultiOp::GetData(read(path)); n],
    };
    let (header, body) = client.call(OpCode::MultiRead, &reads("/large", 3));
    assert_eq!(header.err, OK);
    assert!(body.len() > 3 * large.len());
    assert_eq!(client.ask(OpCode::MultiRead, &reads("/", 1000)), OK);
    for request in [reads("/large", 4), reads("/", 1001)] {
        let err = client.ask(OpCode::MultiRead, &request);
        assert_eq!(err, ErrorCode::BAD_ARGUMENTS);
    }
    client.sync();
}

#[test]
fn eager_acl_check_rejects_writes_without_a_transaction() {
    let (_server, address) = server(|config| config.eager_acl_check = true);
    let (mut owner, mut stranger) = (connect(address), connect(address));
    assert_eq!(owner.authenticate("digest", b"ann:secret"), OK);
    let last = owner.call(OpCode::Create, &mine("/mine")).0.zxid;
    let open = SetAclRequest {
        path: "/mine",
        acl: Some(vec![Acl::world(Perms::ALL)]),
        version: -1,
    };
    let denied = [
        stranger.call(OpCode::Create, &znode("/mine/child", b"", 0)),
        stranger.call(OpCode::Delete, &any("/mine/child")),
        stranger.call(OpCode::SetData, &set("/mine", b"")),
        stranger.call(OpCode::SetAcl, &open),
    ];
    for (header, _) in denied {
        assert_eq!((header.err, header.zxid), (ErrorCode::NO_AUTH, last));
    }
    let (header, _) = stranger.call(OpCode::Create, &mine("/anonymous"));
    assert_eq!((header.err, header.zxid), (ErrorCode::INVALID_ACL, last));
    // A write sees the ACL that the write before it sets.
    let admin_only = CreateRequest {
        acl: Some(vec![Acl::world(Perms::ADMIN)]),
        ..znode("/locked", b"", 0)
    };
    assert_eq!(owner.ask(OpCode::Create, &admin_only), OK);
    let path = "/locked";
    let mut both = request(1, OpCode::SetAcl, &SetAclRequest { path, ..open });
    both.extend(request(2, OpCode::SetData, &set(path, b"")));
    owner.send(&both).unwrap();
    assert_eq!(owner.message().outcome(), (1, OK));
    assert_eq!(owner.message().outcome(), (2, OK));
}

#[test]
fn ensemble_scheme_disconnects_clients_of_another_ensemble() {
    let (_server, address) =
        server(|config| config.ensemble_auth_names = vec!["prod".into(), "blue".into()]);
    let mut client = connect(address);
    for name in ["blue", ""] {
        assert_eq!(client.authenticate("ensemble", name.as_bytes()), OK);
    }
    let err = client.ask(OpCode::Create, &mine("/n"));
    assert_eq!(err, ErrorCode::INVALID_ACL, "the name is not an identity");
    let other = AuthPacket {
        kind: 0,
        scheme: "ensemble",
        auth: Some(b"staging"),
    };
    let mut both = request(xid::AUTH, OpCode::Auth, &other);
    both.extend(request(1, OpCode::Create, &znode("/n", b"", 0)));
    client.send(&both).unwrap();
    assert_eq!(client.message(), Message::Closed);
    assert!(!connect(address).exists("/n"));
}

/// Otherwise a client would mistake any unnamed ensemble for the one that it expects.
#[test]
fn ensemble_scheme_fails_unless_it_is_configured() {
    let (_server, mut client) = server_and_client(|_| {});
    let err = client.authenticate("ensemble", b"prod");
    assert_eq!(err, ErrorCode::AUTH_FAILED);
}

#[test]
fn delete_container_from_a_client_closes_the_connection_without_a_reply() {
    let (_server, mut client) = server_and_client(|_| {});
    client.post(1, OpCode::DeleteContainer, &any("/zookeeper"));
    assert_eq!(client.message(), Message::Closed);
}

#[test]
#[ignore = "slow"]
fn large_multi_is_atomic() {
    let (_server, address) = server(|_| {});
    let mut client = connect(address);
    assert_eq!(client.create("/n", b"", 0), OK);
    let paths: Vec<String> = (0..10_000).map(|n| format!("/n/{n}")).collect();
    let mut ops: Vec<MultiOp<'_>> = paths
        .iter()
        .map(|path| MultiOp::Create(znode(path, b"", 0)))
        .collect();
    ops.push(MultiOp::SetData(set("/nowhere", b"")));
    let err = client.ask(OpCode::Multi, &MultiRequest { ops: ops.clone() });
    assert_eq!(err, OK, "the failure is in the results");
    assert!(!client.exists("/n/0"));
    ops.pop();
    client.call(OpCode::Multi, &MultiRequest { ops });
    assert!(client.exists("/n/9999"));
    assert_eq!(metric(address, "zk_digest_mismatches_count"), 0);
}

#[test]
fn extreme_ttls_and_quotas_do_not_overflow() {
    let (_server, mut client) = server_and_client(|config| {
        config.extended_types_enabled = true;
        config.enforce_quota = true;
    });
    for ttl in [i64::MIN, -1, 0, 1 << 40, i64::MAX] {
        let err = client.ask(OpCode::CreateTtl, &mortal("/ttl", b"", 5, ttl));
        assert_eq!(err, ErrorCode::BAD_ARGUMENTS, "{ttl}");
    }
    let extremes = format!("count={0},bytes={0}=;countHardLimit={0}", i64::MAX);
    create_with_quota(&mut client, "/q", &extremes);
    let usage = "/zookeeper/quota/q/zookeeper_stats";
    for extreme in [i64::MAX, i64::MIN] {
        let forged = format!("count={extreme},bytes={extreme}");
        assert_eq!(client.set(usage, forged.as_bytes()), OK);
        client.create("/q/child", b"data", 0);
        client.delete("/q/child");
    }
    client.sync();
}

#[test]
fn quotas_are_enforced_and_freed() {
    let (_server, mut client) = server_and_client(|config| config.enforce_quota = true);
    let limits = "count=-1,bytes=-1=;byteHardLimit=10;countHardLimit=2";
    create_with_quota(&mut client, "/q", limits);
    assert_eq!(client.create("/q/a", b"12345", 0), OK);
    assert_eq!(client.create("/q/b", b"", 0), ErrorCode::QUOTA_EXCEEDED);
    let long = b"12345678901";
    assert_eq!(client.set("/q/a", long), ErrorCode::QUOTA_EXCEEDED);
    assert_eq!(client.delete("/q/a"), OK);
    assert_eq!(client.create("/q/b", b"", 0), OK);
}

/// A frame that arrives in many pieces is reassembled.
#[test]
fn frame_may_arrive_byte_by_byte() {
    let (_server, mut client) = server_and_client(|_| {});
    let bytes = request(1, OpCode::Create, &znode("/n", &[7; 5000], 0));
    for byte in bytes {
        client.send(&[byte]).unwrap();
    }
    assert_eq!(client.message().outcome(), (1, OK));
}

#[test]
#[ignore = "slow"]
fn deeply_pipelined_reads_all_get_responses() {
    let (_server, mut client) = server_and_client(|_| {});
    let reads = request(1, OpCode::GetData, &watched("/zookeeper")).repeat(10_000);
    for _ in 0..10 {
        client.send(&reads).unwrap();
        for _ in 0..10_000 {
            assert_eq!(client.message().outcome(), (1, OK));
        }
    }
}
