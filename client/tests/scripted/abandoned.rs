//! Requests that are abandoned while the client has no connection.

use std::assert_matches;
use std::time::Duration;

use quorate_client::__private::{Retraction, create_retractable};
use quorate_client::CreateMode::{Container, Ephemeral, Persistent};
use quorate_client::{Acl, CreateOptions, Error, Membership, Perms, State};
use quorate_proto::OpCode;
use quorate_testkit::becomes;

use super::network::client_builder;
use super::server::{LONG, Server, connect_with, connected};

#[tokio::test(start_paused = true)]
async fn outage_discards_only_dropped_reads_and_retracted_creates() {
    let (server, client, peer) = connected().await;
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let create = |path| {
        let retraction = Retraction::default();
        drop(create_retractable(
            &client,
            path,
            b"",
            Ephemeral.into(),
            &retraction,
        ));
        retraction
    };
    let kept = create("/kept");
    for _ in 0..3 {
        assert!(create("/retracted").try_retract());
        drop(client.sync("/"));
        drop(client.get_children("/dropped"));
    }
    let _read = client.get_data("/awaited");
    drop(client.delete("/dropped", None));

    let mut peer = server.serve(LONG).await;
    assert_eq!(peer.expect(OpCode::Create2).await.path(), "/kept");
    for operation in [OpCode::Sync, OpCode::GetData, OpCode::Delete] {
        peer.expect(operation).await;
    }
    assert!(!kept.try_retract());
}

#[tokio::test(start_paused = true)]
async fn outage_keeps_dropped_writes_of_every_kind() {
    let (server, client, peer) = connected().await;
    drop(peer);
    let attempt = server.accept().await;
    let expiring = CreateOptions::new(Persistent).ttl(Duration::from_secs(60));
    drop(client.create("/a", "", Persistent));
    drop(client.create("/b", "", Container));
    drop(client.create("/c", "", expiring));
    drop(client.set_data("/a", "1", None));
    drop(client.set_acl("/a", &[Acl::new(Perms::READ, "auth", "")], None));
    drop(client.delete("/a", None));
    drop(client.transaction().delete("/b", None).commit());
    drop(client.reconfig(Membership::Replace("server.1=a:1:2;3"), None));
    // A batch of reads is discarded like any other read.
    drop(client.multi_read().get_data("/a").send());
    let _last = client.exists("/awaited");
    drop(attempt);

    let mut peer = server.serve(LONG).await;
    for operation in [
        OpCode::Create2,
        OpCode::CreateContainer,
        OpCode::CreateTtl,
        OpCode::SetData,
        OpCode::SetAcl,
        OpCode::Delete,
        OpCode::Multi,
        OpCode::Reconfig,
        OpCode::Exists,
    ] {
        peer.expect(operation).await;
    }
}

#[tokio::test(start_paused = true)]
async fn queue_limit_counts_only_awaited_reads_after_a_failed_attempt() {
    let server = Server::start();
    let (client, peer) = connect_with(client_builder().max_queued(2), &server, "", LONG).await;
    drop(peer);
    let attempt = server.accept().await;
    let _first = client.exists("/first");
    drop(client.exists("/dropped"));
    drop(attempt);

    let mut peer = server.accept().await;
    let _second = client.exists("/second");
    assert_matches!(client.exists("/third").await, Err(Error::QueueFull { .. }));
    peer.hello().await;
    peer.welcome(LONG).await;
    for path in ["/first", "/second"] {
        assert_eq!(peer.expect(OpCode::Exists).await.path(), path);
    }
}
