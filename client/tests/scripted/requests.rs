//! The request that each operation sends, and how it decodes the reply.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use quorate_client::CreateMode::{
    Container, Ephemeral, EphemeralSequential, Persistent, PersistentSequential, PersistentWithTtl,
};
use quorate_client::{
    Acl, CreateOptions, Data, Error, Outcome, Perms, ReadResult, RetryPolicy, TransactionResult,
};
use quorate_proto::{
    ClientInfo, Create2Response, CreateRequest, CreateResponse, CreateTtlRequest, ErrorCode,
    GetAclResponse, GetAllChildrenNumberResponse, GetChildren2Response, GetChildrenResponse,
    GetDataResponse, GetEphemeralsResponse, MultiOp, MultiRequest, MultiResponse, MultiResult,
    OpCode, PathRecord, SetAclRequest, SetDataRequest, Stat, StatResponse, VersionRequest,
    WatchedRequest, WhoAmIResponse,
};
use quorate_testkit::raw::Nothing;
use quorate_testkit::{becomes, soon};

use super::network::client_builder;
use super::server::{LONG, Server, connect_with, connected, connected_to_app, stat};

const STAT: Stat = Stat {
    czxid: 1,
    mzxid: 2,
    ctime: 3,
    mtime: 4,
    version: 5,
    cversion: 6,
    aversion: 7,
    ephemeral_owner: 8,
    data_length: 9,
    num_children: 10,
    pzxid: 11,
};

#[tokio::test(start_paused = true)]
async fn create_encodes_every_mode() {
    let (_server, client, mut peer) = connected_to_app().await;
    let acl = [Acl::new(Perms::READ, "auth", "")];
    let minute = Duration::from_secs(60);
    let options = |mode| CreateOptions::new(mode);
    let cases = [
        (OpCode::Create2, 0, options(Persistent)),
        (OpCode::Create2, 1, options(Ephemeral)),
        (OpCode::Create2, 2, options(PersistentSequential)),
        (OpCode::Create2, 3, options(EphemeralSequential)),
        (OpCode::CreateContainer, 4, options(Container)),
        (OpCode::CreateTtl, 5, options(Persistent).ttl(minute)),
        (OpCode::CreateTtl, 5, options(PersistentWithTtl).ttl(minute)),
        (
            OpCode::CreateTtl,
            6,
            options(PersistentSequential).ttl(minute),
        ),
    ];
    for (op, flags, options) in cases {
        let reply = client.create("/a", "data", options.acl(&acl));
        let request = peer.expect(op).await;
        let created: CreateRequest<'_> = request.decode();
        assert_eq!((created.path, created.flags), ("/app/a", flags));
        assert_eq!(created.data, Some(&b"data"[..]));
        assert_eq!(created.acl.as_deref(), Some(&acl[..]));
        if op == OpCode::CreateTtl {
            assert_eq!(request.decode::<CreateTtlRequest<'_>>().ttl, 60_000);
        }
        let path = "/app/a0000000001";
        peer.ok(&request, &Create2Response { path, stat: STAT })
            .await;
        let created = soon("the reply", reply).await.unwrap();
        assert_eq!(
            (created.path.as_str(), created.stat),
            ("/a0000000001", STAT)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn null_and_empty_data_are_distinct() {
    let (_server, client, mut peer) = connected().await;
    for data in [None, Some(&b""[..]), Some(&b"x"[..])] {
        let set = client.set_data("/a", data, 3);
        let request = peer.expect(OpCode::SetData).await;
        let sent: SetDataRequest<'_> = request.decode();
        assert_eq!((sent.path, sent.data, sent.version), ("/a", data, 3));
        peer.ok(&request, &StatResponse { stat: STAT }).await;
        assert_eq!(soon("set", set).await.unwrap(), STAT);

        let (exact, plain) = (client.get_data_or_null("/a"), client.get_data("/a"));
        for _ in 0..2 {
            peer.answer(OpCode::GetData, &GetDataResponse { data, stat: STAT })
                .await;
        }
        assert_eq!(soon("get", exact).await.unwrap().0.as_deref(), data);
        let plain = soon("get", plain).await.unwrap().0;
        assert_eq!(&plain[..], data.unwrap_or_default());
    }
    let null = client.create("/a", Data::NULL, Persistent);
    let request = peer.expect(OpCode::Create2).await;
    assert_eq!(request.decode::<CreateRequest<'_>>().data, None);
    drop(null);
}

#[tokio::test(start_paused = true)]
async fn remaining_operations_are_encoded_and_decoded() {
    let (_server, client, mut peer) = connected_to_app().await;

    let reply = client.delete("/a", None);
    let request = peer.expect(OpCode::Delete).await;
    let sent: VersionRequest<'_> = request.decode();
    assert_eq!((sent.path, sent.version), ("/app/a", -1));
    peer.ok(&request, &Nothing).await;
    soon("delete", reply).await.unwrap();

    let reply = client.delete("/", 0);
    let request = peer.expect(OpCode::Delete).await;
    assert_eq!(request.path(), "/", "a chroot cannot delete its own root");
    peer.refuse(&request, ErrorCode::BAD_ARGUMENTS).await;
    let error = soon("delete", reply).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::BAD_ARGUMENTS));

    let reply = client.exists("/");
    let request = peer.expect(OpCode::Exists).await;
    let sent: WatchedRequest<'_> = request.decode();
    assert_eq!((sent.path, sent.watch), ("/app", false));
    peer.ok(&request, &StatResponse { stat: STAT }).await;
    assert_eq!(soon("exists", reply).await.unwrap(), Some(STAT));

    let acl = vec![Acl::world(Perms::ALL)];
    let reply = client.get_acl("/a");
    let request = peer.expect(OpCode::GetAcl).await;
    let body = GetAclResponse {
        acl: acl.clone(),
        stat: STAT,
    };
    peer.ok(&request, &body).await;
    assert_eq!(soon("getACL", reply).await.unwrap(), (acl.clone(), STAT));

    let reply = client.set_acl("/a", &acl, 7);
    let request = peer.expect(OpCode::SetAcl).await;
    let sent: SetAclRequest<'_> = request.decode();
    assert_eq!(
        (sent.path, sent.acl, sent.version),
        ("/app/a", Some(acl), 7)
    );
    peer.ok(&request, &StatResponse { stat: STAT }).await;
    assert_eq!(soon("setACL", reply).await.unwrap(), STAT);

    let children = vec!["x", "y"];
    let reply = client.get_children("/a");
    let request = peer.expect(OpCode::GetChildren).await;
    let body = GetChildrenResponse {
        children: children.clone(),
    };
    peer.ok(&request, &body).await;
    assert_eq!(soon("getChildren", reply).await.unwrap(), children);

    let reply = client.get_children_and_stat("/a");
    let request = peer.expect(OpCode::GetChildren2).await;
    let body = GetChildren2Response {
        children: children.clone(),
        stat: STAT,
    };
    peer.ok(&request, &body).await;
    let (names, stat) = soon("getChildren2", reply).await.unwrap();
    assert_eq!((names, stat), (vec!["x".into(), "y".into()], STAT));

    let reply = client.get_all_children_number("/a");
    let request = peer.expect(OpCode::GetAllChildrenNumber).await;
    assert_eq!(request.path(), "/app/a");
    peer.ok(&request, &GetAllChildrenNumberResponse { total: 4 })
        .await;
    assert_eq!(soon("the number", reply).await.unwrap(), 4);

    let reply = client.get_ephemerals("/");
    let request = peer.expect(OpCode::GetEphemerals).await;
    assert_eq!(request.path(), "/app");
    let body = GetEphemeralsResponse {
        paths: vec!["/app", "/app/a/b", "/apple"],
    };
    peer.ok(&request, &body).await;
    assert_eq!(soon("ephemerals", reply).await.unwrap(), ["/", "/a/b"]);

    let reply = client.sync("/a");
    peer.answer(OpCode::Sync, &PathRecord { path: "/app/a" })
        .await;
    soon("sync", reply).await.unwrap();

    let reply = client.who_am_i();
    let request = peer.expect(OpCode::WhoAmI).await;
    assert!(request.body.is_empty());
    let (scheme, user) = ("ip", "127.0.0.1");
    let infos = vec![ClientInfo { scheme, user }];
    peer.ok(&request, &WhoAmIResponse { infos }).await;
    let identities = soon("whoAmI", reply).await.unwrap();
    let told = identities.iter().map(|id| (&*id.scheme, &*id.user));
    assert_eq!(told.collect::<Vec<_>>(), [(scheme, user)]);

    let reply = client.get_config();
    let request = peer.expect(OpCode::GetData).await;
    assert_eq!(request.path(), "/zookeeper/config");
    let data = Some(&b"server.1=h:2888:3888:participant;2181\nversion=1f"[..]);
    peer.ok(&request, &GetDataResponse { data, stat: STAT })
        .await;
    let config = soon("getConfig", reply).await.unwrap();
    assert_eq!(config.version, 0x1f);
    assert_eq!(config.connect_string().as_deref(), Some("h:2181"));
}

#[tokio::test(start_paused = true)]
async fn errors_name_the_path_relative_to_the_chroot() {
    let (_server, client, mut peer) = connected_to_app().await;
    for code in ErrorCode::ALL.iter().skip(1) {
        let reply = client.set_data("/a", "", None);
        peer.deny(OpCode::SetData, *code).await;
        let error = soon("the error", reply).await.unwrap_err();
        assert_eq!(error.code(), Some(*code));
        if !error.is_session_over() {
            assert!(error.to_string().contains("\"/a\""), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_not_sent() {
    let server = Server::start();
    let builder = client_builder().max_frame(1000);
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    let ttl = Duration::from_secs(1);
    let refused = [
        client.create("a", "", Persistent).await.unwrap_err(),
        client.create("/a/", "", Persistent).await.unwrap_err(),
        client
            .create("/a", "", PersistentWithTtl)
            .await
            .unwrap_err(),
        client
            .create("/a", "", CreateOptions::new(Ephemeral).ttl(ttl))
            .await
            .unwrap_err(),
        client.get_data("/a//b").await.unwrap_err(),
        client.exists_watched("").await.unwrap_err(),
        client.watch("/..").await.unwrap_err(),
        client.get_ephemerals("a").await.unwrap_err(),
        client.set_data("/a", &[0; 1000], None).await.unwrap_err(),
        client
            .transaction()
            .delete("x", None)
            .commit()
            .await
            .unwrap_err(),
        client.multi_read().get_data("x").send().await.unwrap_err(),
    ];
    for error in refused {
        assert_eq!(error.outcome(), Outcome::DidNotHappen, "{error}");
        assert!(!error.is_transient(), "{error}");
    }
    // The sequence number can be the whole name.
    let reply = client.create("/a/", "", PersistentSequential);
    assert_eq!(peer.expect(OpCode::Create2).await.path(), "/a/");
    drop(reply);
}

#[tokio::test(start_paused = true)]
async fn queue_limit_rejects_requests_until_there_is_room() {
    let server = Server::start();
    let builder = client_builder().max_queued(2);
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    let exists = |n: usize| (0..n).map(|_| client.exists("/a")).collect::<Vec<_>>();
    // Two are in flight, which is the limit; two more may be queued.
    let sent = exists(2);
    let (first, _second) = (peer.request().await, peer.request().await);
    let waiting = exists(2);
    let error = client.exists("/a").await.unwrap_err();
    assert_matches!(error, Error::QueueFull { limit: 2, .. });
    assert!(error.is_transient());
    assert_eq!(error.outcome(), Outcome::DidNotHappen);

    peer.refuse(&first, ErrorCode::NO_NODE).await;
    peer.expect(OpCode::Exists).await;
    let another = client.exists("/a");
    drop((sent, waiting, another));
}

#[tokio::test(start_paused = true)]
async fn transaction_is_sent_as_one_request() {
    let (_server, client, mut peer) = connected_to_app().await;
    let commit = client
        .transaction()
        .check("/c", 4)
        .create("/n-", "1", EphemeralSequential)
        .create("/k", "", Container)
        .set_data("/s", "2", None)
        .delete("/d", 0)
        .commit();
    let request = peer.expect(OpCode::Multi).await;
    let sent: MultiRequest<'_> = request.decode();
    let paths: Vec<_> = sent.ops.iter().map(op_and_path).collect();
    assert_eq!(
        paths,
        [
            (OpCode::Check, "/app/c"),
            (OpCode::Create2, "/app/n-"),
            (OpCode::CreateContainer, "/app/k"),
            (OpCode::SetData, "/app/s"),
            (OpCode::Delete, "/app/d"),
        ]
    );
    let body = MultiResponse {
        results: vec![
            MultiResult::Check,
            // Servers before 3.9 respond like this.
            MultiResult::Create(CreateResponse { path: "/app/n-1" }),
            MultiResult::Create2(Create2Response {
                path: "/app/k",
                stat: STAT,
            }),
            MultiResult::SetData(StatResponse { stat: STAT }),
            MultiResult::Delete,
        ],
    };
    peer.ok(&request, &body).await;
    let created = |path: &str, stat| TransactionResult::Created {
        path: path.into(),
        stat,
    };
    assert_eq!(
        soon("the results", commit).await.unwrap(),
        [
            TransactionResult::Checked,
            created("/n-1", None),
            created("/k", Some(STAT)),
            TransactionResult::DataSet(STAT),
            TransactionResult::Deleted,
        ]
    );
}

fn op_and_path<'a>(op: &MultiOp<'a>) -> (OpCode, &'a str) {
    let path = match op {
        MultiOp::Create(r) | MultiOp::Create2(r) | MultiOp::CreateContainer(r) => r.path,
        MultiOp::CreateTtl(r) => r.path,
        MultiOp::Delete(r) | MultiOp::Check(r) => r.path,
        MultiOp::SetData(r) => r.path,
        MultiOp::GetData(r) | MultiOp::GetChildren(r) => r.path,
    };
    (op.op(), path)
}

#[tokio::test(start_paused = true)]
async fn transaction_error_names_the_failed_operation() {
    let (_server, client, mut peer) = connected_to_app().await;
    let commit = client
        .transaction()
        .delete("/a", None)
        .check("/b", 1)
        .delete("/c", None)
        .commit();
    let request = peer.expect(OpCode::Multi).await;
    let results = [
        ErrorCode::OK,
        ErrorCode::BAD_VERSION,
        ErrorCode::RUNTIME_INCONSISTENCY,
    ];
    let results = results.into_iter().map(MultiResult::Error).collect();
    peer.ok(&request, &MultiResponse { results }).await;
    let error = soon("the error", commit).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::DidNotHappen);
    assert_eq!(error.code(), Some(ErrorCode::BAD_VERSION));
    let Error::Transaction { index: 1, source } = error else {
        panic!("{error}");
    };
    assert_matches!(&*source, Error::BadVersion { path } if path == "/b");
}

/// Older Apache ZooKeeper followers stop in the middle of a transaction that they cannot parse.
#[tokio::test(start_paused = true)]
async fn transaction_with_too_few_results_fails() {
    let (_server, client, mut peer) = connected().await;
    let writes = client.transaction().set_data("/a", "1", None);
    let commit = writes
        .create("/a/b", "", Persistent)
        .delete("/c", None)
        .commit();
    let request = peer.expect(OpCode::Multi).await;
    let results = vec![MultiResult::SetData(StatResponse { stat: STAT })];
    peer.ok(&request, &MultiResponse { results }).await;
    let error = soon("the error", commit).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Happened);
    assert_matches!(
        error,
        Error::PartlyExecuted {
            operations: 3,
            executed: 1
        }
    );
    let reading = client.multi_read().get_data("/a").get_data("/b").send();
    let request = peer.expect(OpCode::MultiRead).await;
    let results = vec![MultiResult::Error(ErrorCode::NO_NODE)];
    peer.ok(&request, &MultiResponse { results }).await;
    let error = soon("the error", reading).await.unwrap_err();
    assert_matches!(error, Error::InvalidReply { .. });
}

#[tokio::test(start_paused = true)]
async fn transaction_with_a_lost_reply_has_an_unknown_outcome() {
    let (_server, client, mut peer) = connected().await;
    let commit = client.transaction().delete("/a", None).commit();
    peer.expect(OpCode::Multi).await;
    drop(peer);
    let error = soon("the error", commit).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn multi_read_results_fail_independently() {
    let (_server, client, mut peer) = connected_to_app().await;
    let reading = client
        .multi_read()
        .get_data("/a")
        .get_children("/b")
        .get_data("/c")
        .send();
    let request = peer.expect(OpCode::MultiRead).await;
    let sent: MultiRequest<'_> = request.decode();
    let paths: Vec<_> = sent.ops.iter().map(|op| op_and_path(op).1).collect();
    assert_eq!(paths, ["/app/a", "/app/b", "/app/c"]);
    let body = MultiResponse {
        results: vec![
            MultiResult::GetData(GetDataResponse {
                data: None,
                stat: STAT,
            }),
            MultiResult::GetChildren(GetChildrenResponse {
                children: vec!["x"],
            }),
            MultiResult::Error(ErrorCode::NO_NODE),
        ],
    };
    peer.ok(&request, &body).await;
    let results = soon("the results", reading).await.unwrap();
    let data = ReadResult::Data {
        data: None,
        stat: STAT,
    };
    assert_eq!(*results[0].as_ref().unwrap(), data);
    let children = ReadResult::Children(vec!["x".into()]);
    assert_eq!(*results[1].as_ref().unwrap(), children);
    assert_matches!(&results[2], Err(Error::NoNode { path, .. }) if path == "/c");
}

#[tokio::test(start_paused = true)]
async fn undecodable_reply_has_its_own_error() {
    let (_server, client, mut peer) = connected().await;
    let write = client.set_data("/a", "", None);
    let after = client.exists("/a");
    peer.answer(OpCode::SetData, &Nothing).await;
    let error = soon("the error", write).await.unwrap_err();
    assert_matches!(error, Error::InvalidReply { .. });
    assert_eq!(error.outcome(), Outcome::Happened);
    peer.deny(OpCode::Exists, ErrorCode::NO_NODE).await;
    assert_eq!(soon("the next", after).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn request_order_follows_the_calls_even_if_replies_are_dropped() {
    let (_server, client, mut peer) = connected().await;
    let first = client.set_data("/1", "", None);
    let second = client.set_data("/2", "", None);
    drop(client.set_data("/3", "", None));
    let commit = client.transaction().delete("/4", None).commit();
    let sync = client.clone().sync("/5");
    // Await them in a different order than they were issued.
    let awaiting = async { tokio::join!(sync, commit, second, first) };
    let serving = async {
        let mut paths = Vec::new();
        for _ in 0..5 {
            let request = peer.request().await;
            if request.op == OpCode::Multi {
                let results = vec![MultiResult::Delete];
                peer.ok(&request, &MultiResponse { results }).await;
                paths.push("/4".into());
            } else {
                peer.ok(&request, &StatResponse { stat: STAT }).await;
                paths.push(request.path().to_owned());
            }
        }
        paths
    };
    let (replies, paths) = tokio::join!(awaiting, serving);
    assert_eq!(paths, ["/1", "/2", "/3", "/4", "/5"]);
    assert!(replies.0.is_ok() && replies.1.is_ok());
    assert!(replies.2.is_ok() && replies.3.is_ok());
}

#[tokio::test(start_paused = true)]
async fn retry_repeats_reads_but_not_writes_with_an_unknown_outcome() {
    let server = Server::start();
    let policy = RetryPolicy::default().first_pause(Duration::from_millis(1));
    let builder = client_builder().retry_policy(policy);
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;

    let reading = client.retry(|| client.exists("/a"));
    let serving = async {
        peer.expect(OpCode::Exists).await;
        drop(peer);
        let mut peer = server.serve(LONG).await;
        peer.deny(OpCode::Exists, ErrorCode::NO_NODE).await;
        peer
    };
    let (found, mut peer) = tokio::join!(reading, serving);
    assert_eq!(found.unwrap(), None);

    let writing = client.retry(|| client.set_data("/a", "", None));
    let serving = async {
        peer.expect(OpCode::SetData).await;
        drop(peer);
        server.serve(LONG).await
    };
    let (written, mut peer) = tokio::join!(writing, serving);
    assert_eq!(written.unwrap_err().outcome(), Outcome::Unknown);
    becomes(client.watch_state(), quorate_client::State::Connected).await;

    let writing = client.retry_idempotent(|| client.set_data("/a", "", None));
    let serving = async {
        peer.expect(OpCode::SetData).await;
        drop(peer);
        let mut peer = server.serve(LONG).await;
        peer.answer(OpCode::SetData, &StatResponse { stat: STAT })
            .await;
        peer
    };
    let (written, _peer) = tokio::join!(writing, serving);
    assert_eq!(written.unwrap(), STAT);
}

#[tokio::test(start_paused = true)]
async fn missing_credential_is_reported() {
    const HOUR: Duration = Duration::from_secs(3600);
    let server = Server::start();
    let (client, mut peer) = connect_with(client_builder(), &server, "", HOUR).await;
    let demanded = ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH;
    // The server rejects the first request and closes the connection.
    let query = peer.query().await;
    let created = client.create("/a", "", Persistent);
    let request = peer.any_request().await.unwrap();
    assert_eq!(request.op, OpCode::Create2);
    peer.refuse(&query, demanded).await;
    drop(peer);
    let error = soon("the reason", created).await.unwrap_err();
    assert_eq!(error.code(), Some(demanded), "{error}");
    assert_eq!(error.outcome(), Outcome::DidNotHappen);
    assert!(!error.is_transient());

    // A credential that is too late for one connection is sent first on the next.
    let mut peer = server.serve(HOUR).await;
    let query = peer.query().await;
    let authenticated = client.add_auth("digest", "me:secret");
    let created = client.create("/a", "", Persistent);
    for op in [OpCode::Auth, OpCode::Create2] {
        assert_eq!(peer.any_request().await.unwrap().op, op);
    }
    peer.refuse(&query, demanded).await;
    drop(peer);
    let error = soon("the loss", created).await.unwrap_err();
    assert!(error.is_transient(), "{error}");
    assert_eq!(error.outcome(), Outcome::DidNotHappen);
    let mut peer = server.serve(HOUR).await;
    peer.answer(OpCode::Auth, &Nothing).await;
    soon("the credential", authenticated).await.unwrap();
    drop(peer);

    // The server may still accept `closeSession` if that is the first request. If it does not, the
    // client tries no other server.
    let closed = client.close();
    let mut peer = server.serve(HOUR).await;
    peer.answer(OpCode::Auth, &Nothing).await;
    let request = peer.any_request().await.unwrap();
    assert_eq!(request.op, OpCode::CloseSession);
    peer.refuse(&request, demanded).await;
    drop(peer);
    soon("the end", closed).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn requests_rejected_for_a_missing_credential_are_resent_to_another_server() {
    let (strict, lenient) = (Server::start(), Server::start());
    let servers = format!("{},{}", strict.address(), lenient.address());
    let client = client_builder().shuffle(false).connect_lazy(&servers);
    let client = client.unwrap();
    let created = client.create("/a", "", Persistent);
    let read = client.get_children("/");
    let mut peer = strict.serve(LONG).await;
    let query = peer.query().await;
    let demanded = ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH;
    peer.refuse(&query, demanded).await;
    drop(peer);
    let mut peer = lenient.serve(LONG).await;
    let request = peer.expect(OpCode::Create2).await;
    let (path, stat) = ("/a", Stat::default());
    peer.ok(&request, &Create2Response { path, stat }).await;
    assert_eq!(soon("the znode", created).await.unwrap().path, "/a");
    let children = vec!["a"];
    peer.answer(OpCode::GetChildren, &GetChildrenResponse { children })
        .await;
    assert_eq!(soon("the names", read).await.unwrap(), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn missing_certificate_is_reported_if_the_next_server_rejects_the_resume() {
    let (first, second) = (Server::start(), Server::start());
    let servers = format!("{},{}", first.address(), second.address());
    let client = client_builder().shuffle(false).connect_lazy(&servers);
    let client = client.unwrap();
    let created = client.create("/a", "", Persistent);
    let mut peer = first.serve(LONG).await;
    let query = peer.query().await;
    let demanded = ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH;
    peer.refuse(&query, demanded).await;
    drop(peer);
    second.accept().await.hello().await;
    let error = soon("the reason", created).await.unwrap_err();
    assert_eq!(error.code(), Some(demanded), "{error}");
}

#[tokio::test(start_paused = true)]
async fn oversized_reply_fails_only_its_request() {
    let server = Server::start();
    let builder = client_builder().max_reply(1000);
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    let (long, next) = (client.get_children("/long"), client.exists("/next"));
    let name = "x".repeat(2000);
    let children = vec![name.as_str()];
    peer.answer(OpCode::GetChildren, &GetChildrenResponse { children })
        .await;
    let error = soon("the error", long).await.unwrap_err();
    assert_matches!(&error, Error::ReplyTooLarge { path, max: 1000, size, .. } if path == "/long" && *size > 2000);
    assert!(!error.is_transient() && error.to_string().contains("max_reply"));
    peer.deny(OpCode::Exists, ErrorCode::NO_NODE).await;
    assert_eq!(soon("the next", next).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn background_delete_is_ordered_at_the_call() {
    let (_server, client, mut peer) = connected().await;
    client.delete_in_background("/lock");
    let pending = client.exists("/lock");
    peer.expect(OpCode::Delete).await;
    peer.expect(OpCode::Exists).await;
    drop(pending);
}

#[tokio::test(start_paused = true)]
async fn create_sends_the_given_acl_and_mode() {
    let (_server, client, mut peer) = connected().await;
    let pending = client.create("/a", b"", EphemeralSequential);
    let request = peer.expect(OpCode::Create2).await;
    let record: CreateRequest<'_> = request.decode();
    assert_eq!(
        (record.path, record.data, record.flags),
        ("/a", Some(&b""[..]), 3)
    );
    assert_eq!(record.acl.as_deref(), Some(quorate_client::OPEN_ACL));
    assert!(pending.now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn eager_rejection_of_a_write_may_overtake_earlier_replies() {
    let (_server, client, mut peer) = connected().await;
    let allowed = client.set_data("/a", "", None);
    let forbidden = client.set_data("/b", "", None);
    let first = peer.expect(OpCode::SetData).await;
    let second = peer.expect(OpCode::SetData).await;
    peer.reply(&second, 0, ErrorCode::NO_AUTH, &Nothing).await;
    peer.ok(&first, &stat()).await;
    let rejected = soon("the rejection", forbidden).await;
    assert_matches!(rejected, Err(Error::NoAuth { .. }));
    soon("the earlier write", allowed).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn oversized_transaction_names_its_largest_operation() {
    let (_server, client, _peer) = connected_to_app().await;
    let transaction = client
        .transaction()
        .check("/before", None)
        .set_data("/large", &vec![0; 2 << 20], None)
        .set_data("/after", "small", None);
    let error = transaction.commit().await.unwrap_err();
    assert_matches!(&error, Error::TooLarge { path, .. } if path == "/large");
}
