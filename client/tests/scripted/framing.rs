//! Fragmented, unexpected and malformed frames.

use std::assert_matches;

use quorate_client::Error;
use quorate_proto::jute::Encode;
use quorate_proto::{ErrorCode, GetDataResponse, OpCode, ReplyHeader, Stat};
use quorate_testkit::soon;

use super::network::client_builder;
use super::server::{LONG, SESSION, Server, connected, stat};

#[tokio::test(start_paused = true)]
async fn wrong_xid_ends_the_connection_but_not_the_session() {
    let (server, client, mut peer) = connected().await;
    let reply = client.exists("/a");
    let mut request = peer.request().await;
    request.xid += 1;
    peer.ok(&request, &stat()).await;
    let error = soon("the reply", reply).await.unwrap_err();
    assert_matches!(error, Error::ConnectionLoss { sent: true, .. });
    peer.gone().await;
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
}

/// Only an error with zxid 0 may overtake other replies.
#[tokio::test(start_paused = true)]
async fn reply_out_of_order_ends_the_connection() {
    for (zxid, code) in [
        (7, ErrorCode::OK),
        (0, ErrorCode::OK),
        (7, ErrorCode::NO_AUTH),
    ] {
        let (_server, client, mut peer) = connected().await;
        let replies = [client.exists("/a"), client.exists("/b")];
        let first = peer.expect(OpCode::Exists).await;
        let second = peer.expect(OpCode::Exists).await;
        peer.reply(&second, zxid, code, &stat()).await;
        peer.ok(&first, &stat()).await;
        for reply in replies {
            let outcome = soon("the reply", reply).await;
            assert_matches!(outcome, Err(Error::ConnectionLoss { sent: true, .. }));
        }
        peer.gone().await;
    }
}

#[tokio::test(start_paused = true)]
async fn frames_may_arrive_fragmented_or_batched() {
    let (_server, client, mut peer) = connected().await;
    let replies: Vec<_> = (0..100).map(|_| client.get_data("/a")).collect();
    let mut out = Vec::new();
    let data = vec![7u8; 100_000];
    for i in 0..100i32 {
        let request = peer.expect(OpCode::GetData).await;
        let length = usize::try_from(i * i).unwrap() * 10;
        quorate_proto::frame::write(&mut out, |out| {
            ReplyHeader {
                xid: request.xid,
                zxid: i.into(),
                err: ErrorCode::OK,
            }
            .encode(out);
            GetDataResponse {
                data: Some(&data[..length]),
                stat: Stat {
                    version: i,
                    ..Stat::default()
                },
            }
            .encode(out);
        });
    }
    let sending = async {
        for (i, piece) in out.chunks(977).enumerate() {
            peer.send_raw(piece).await;
            if i % 50 == 0 {
                tokio::task::yield_now().await;
            }
        }
    };
    let receiving = async {
        for (i, reply) in replies.into_iter().enumerate() {
            let (found, stat) = soon("the reply", reply).await.unwrap();
            assert_eq!(usize::try_from(stat.version).unwrap(), i);
            assert_eq!(&found[..], &data[..i * i * 10]);
        }
    };
    tokio::join!(sending, receiving);
    assert_eq!(client.session().unwrap().last_zxid(), 99);
}

#[tokio::test(start_paused = true)]
async fn arbitrary_server_bytes_cost_at_most_the_connection() {
    let mut chance = fastrand::Rng::with_seed(7);
    let mut frame = |length: usize| {
        let mut bytes = vec![0; length];
        chance.fill(&mut bytes);
        // Half of the frames carry a meaningful xid.
        if let (0..=3, Some(xid)) = (length % 8, bytes.first_chunk_mut::<4>()) {
            *xid = [-1i32, -2, -4, 1][length % 8].to_be_bytes();
        }
        if let Some(err) = bytes.get_mut(12..16) {
            err.fill(0);
        }
        bytes
    };
    for length in 0..120 {
        let server = Server::start();
        let client = client_builder().connect_lazy(&server.address()).unwrap();
        let pending = client.get_children("/a");
        let mut peer = server.serve(LONG).await;
        peer.expect(OpCode::GetChildren).await;
        let body = frame(length);
        let claims = [body.len(), 0, 1 << 20, (1 << 31) - 1, 1 << 31, usize::MAX];
        let claim = claims[length % claims.len()] as u32;
        // The client may have closed the connection by the second write.
        let _ = peer.try_send(&claim.to_be_bytes()).await;
        let _ = peer.try_send(&body).await;
        drop(peer);
        let _ = soon("the reply", pending).await;
        assert!(!client.state().is_over());
    }
}
