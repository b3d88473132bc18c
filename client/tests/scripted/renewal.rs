//! Session renewal after an expiry.

use std::assert_matches;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use quorate_client::CreateMode::Ephemeral;
use quorate_client::{Error, EventKind, SessionId, State};
use quorate_proto::{AuthPacket, Create2Response, ErrorCode, OpCode, SetWatches2, Stat};
use quorate_testkit::raw::Nothing;
use quorate_testkit::{becomes, soon};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::failover::accept_without_zxid;
use super::network::client_builder;
use super::server::{Hello, LONG, Peer, SESSION, Server, connect_with, connected, stat};
use super::watches::round_trip;

/// Reports the session as expired, and accepts the next connection.
pub(crate) async fn expire(server: &Server, peer: Peer) -> Peer {
    drop(peer);
    let mut peer = server.accept().await;
    assert_eq!(peer.hello().await.session, SESSION);
    peer.expired().await;
    server.accept().await
}

/// Grants the second session.
pub(crate) async fn welcome_next(peer: &mut Peer) -> Hello {
    let hello = peer.hello().await;
    peer.answer_hello(SESSION + 1, LONG, false).await;
    hello
}

#[tokio::test(start_paused = true)]
async fn renewal_keeps_settings_and_credentials() {
    let server = Server::start();
    let builder = client_builder()
        .session_timeout(Duration::from_secs(7))
        .credential("digest", "a:b");
    let (client, mut peer) = connect_with(builder, &server, "", LONG).await;
    peer.answer(OpCode::Auth, &Nothing).await;
    let added = client.add_auth("digest", "c:d");
    peer.answer(OpCode::Auth, &Nothing).await;
    soon("the credential", added).await.unwrap();
    let mut states = client.states();
    assert_eq!(states.next().await, Some(State::Connected));
    let session = client.this_session();
    let found = session.exists("/a");
    peer.answer(OpCode::Exists, &stat()).await;
    soon("the reply", found).await.unwrap();
    let lost = client.exists("/a");
    peer.expect(OpCode::Exists).await;

    let mut peer = expire(&server, peer).await;
    let hello = welcome_next(&mut peer).await;
    assert_eq!(
        (hello.session, hello.timeout, hello.last_zxid),
        (0, 7000, 7)
    );
    for data in ["a:b", "c:d"] {
        let auth = peer.expect(OpCode::Auth).await;
        assert_eq!(auth.decode::<AuthPacket<'_>>().auth, Some(data.as_bytes()));
        peer.ok(&auth, &Nothing).await;
    }
    assert_matches!(lost.await, Err(Error::ConnectionLoss { .. }));
    soon("the connection", client.connected()).await.unwrap();
    assert_eq!(client.session().unwrap().id(), SessionId(SESSION + 1));
    let found = client.exists("/a");
    peer.answer(OpCode::Exists, &stat()).await;
    assert!(soon("the reply", found).await.unwrap().is_some());

    assert_eq!(session.state(), State::Expired);
    let refused = session.exists("/a").await.unwrap_err();
    assert_matches!(
        refused,
        Error::SessionExpired {
            session: SessionId(SESSION)
        }
    );
    let mut seen = Vec::new();
    while seen.last() != Some(&State::Connected) {
        seen.push(soon("a state", states.next()).await.unwrap());
    }
    assert!(seen.contains(&State::Expired), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn renewal_eventually_accepts_servers_that_have_lost_data() {
    let server = Server::start();
    let timeout = Duration::from_secs(3);
    let builder = client_builder().session_timeout(timeout);
    let (client, mut peer) = connect_with(builder, &server, "", timeout).await;
    round_trip(&client, &mut peer).await;
    let start = Instant::now();
    drop(expire(&server, peer).await);
    let mut peer = accept_without_zxid(&server).await;
    assert!(start.elapsed() > timeout * 8 / 3);
    peer.answer_hello(SESSION + 1, timeout, false).await;
    soon("the connection", client.connected()).await.unwrap();
    assert_eq!(client.session().unwrap().id(), SessionId(SESSION + 1));
}

#[tokio::test(start_paused = true)]
async fn persistent_watches_survive_renewal_and_report_missed_events() {
    let (server, client, mut peer) = connected().await;
    let watch = client.watch_recursive("/a");
    peer.answer(OpCode::AddWatch, &Nothing).await;
    let mut watch = soon("the watch", watch).await.unwrap();
    let session = client.this_session();
    let ending = session.watch("/a");
    peer.answer(OpCode::AddWatch, &Nothing).await;
    let mut ending = soon("the watch", ending).await.unwrap();

    let mut peer = expire(&server, peer).await;
    welcome_next(&mut peer).await;
    let again = peer.expect(OpCode::SetWatches2).await;
    let again: SetWatches2<'_> = again.decode();
    assert_eq!(again.persistent_recursive, ["/a"]);
    assert!(again.persistent.is_empty());
    let event = soon("the event", watch.next()).await.unwrap().unwrap();
    assert_eq!(event.kind, EventKind::Missed);
    let end = soon("the end", ending.next()).await;
    assert_matches!(end, Some(Err(Error::SessionExpired { .. })));
    drop(watch);
    peer.expect(OpCode::RemoveWatches).await;
}

#[tokio::test(start_paused = true)]
async fn each_session_reruns_until_the_client_is_closed() {
    let (server, client, mut peer) = connected().await;
    let (begun, mut begins) = mpsc::unbounded_channel();
    let running = tokio::spawn({
        let client = client.clone();
        async move {
            let each = client.each_session(async |session| {
                session.create("/up", "", Ephemeral).await?;
                begun
                    .send(session.session().map(|session| session.id()))
                    .ok();
                Ok::<(), Error>(())
            });
            each.await
        }
    });
    let created = Create2Response {
        path: "/up",
        stat: Stat::default(),
    };
    peer.answer(OpCode::Create2, &created).await;
    assert_eq!(begins.recv().await, Some(Some(SessionId(SESSION))));
    let mut peer = expire(&server, peer).await;
    welcome_next(&mut peer).await;
    peer.answer(OpCode::Create2, &created).await;
    assert_eq!(begins.recv().await, Some(Some(SessionId(SESSION + 1))));
    let closing = client.close();
    peer.answer(OpCode::CloseSession, &Nothing).await;
    soon("the close", closing).await.unwrap();
    let end = soon("the end", running).await.unwrap();
    assert_matches!(end, Error::Closed);
}

#[tokio::test(start_paused = true)]
async fn each_session_treats_an_error_caused_by_expiry_as_expiry() {
    let (server, client, mut peer) = connected().await;
    let running = tokio::spawn(async move {
        let each = client.each_session(async |session| {
            session.sync("/").await?;
            Ok::<(), Error>(())
        });
        each.await
    });
    for op in [OpCode::Sync, OpCode::Multi] {
        peer.deny(op, ErrorCode::SESSION_EXPIRED).await;
    }
    let mut peer = expire(&server, peer).await;
    welcome_next(&mut peer).await;
    for op in [OpCode::Sync, OpCode::Multi] {
        peer.deny(op, ErrorCode::NO_AUTH).await;
    }
    let end = soon("the end", running).await.unwrap();
    assert_matches!(end, Error::NoAuth { .. });
}

#[tokio::test(start_paused = true)]
async fn requests_time_out_waiting_for_the_next_session() {
    let server = Server::start();
    let short = Duration::from_millis(200);
    let builder = client_builder()
        .session_timeout(short)
        .connect_timeout(LONG);
    let (client, peer) = connect_with(builder, &server, "", short).await;
    let session = client.this_session();
    drop((expire(&server, peer).await, server));
    assert_eq!(session.state(), State::Expired);
    let waiting = soon("the reply", client.exists("/a")).await;
    assert_matches!(waiting, Err(Error::ConnectionLoss { sent: false, .. }));
    assert!(!client.state().is_over());
}

#[tokio::test(start_paused = true)]
async fn close_works_between_two_sessions() {
    let (server, client, peer) = connected().await;
    let peer = expire(&server, peer).await;
    soon("the close", client.close()).await.unwrap();
    assert_eq!(client.state(), State::Closed);
    assert_matches!(client.exists("/a").await, Err(Error::Closed));
    peer.gone().await;
}

#[tokio::test(start_paused = true)]
async fn session_bound_handles_trigger_no_renewal() {
    let (server, client, peer) = connected().await;
    let session = client.this_session();
    drop((client, peer));
    let mut peer = server.accept().await;
    peer.hello().await;
    peer.expired().await;
    becomes(session.watch_state(), State::Expired).await;
    let error: Error = session.each_session(async |_| Ok(())).await;
    assert_matches!(error, Error::SessionExpired { .. });
    assert_matches!(session.connected().await, Err(Error::SessionExpired { .. }));
}

#[tokio::test(start_paused = true)]
async fn retries_continue_in_the_next_session() {
    let (server, client, mut peer) = connected().await;
    let read = client.retrying().exists("/a");
    peer.expect(OpCode::Exists).await;
    drop(peer);
    becomes(client.watch_state(), State::Disconnected).await;
    let write = client.retry(|| client.set_data("/a", "", None));
    let serving = async {
        let mut peer = server.accept().await;
        peer.hello().await;
        peer.expired().await;
        let mut peer = server.accept().await;
        welcome_next(&mut peer).await;
        // In any order, because each retry has its own jitter.
        for _ in 0..2 {
            let request = peer.request().await;
            peer.ok(&request, &stat()).await;
        }
        peer
    };
    let (read, written, _peer) =
        tokio::join!(soon("a read", read), soon("a write", write), serving);
    assert!(read.unwrap().is_some());
    written.unwrap();
}

#[tokio::test(start_paused = true)]
async fn retries_survive_rejections_from_an_expiring_session() {
    let (server, client, mut peer) = connected().await;
    let write = client.retry(|| client.set_data("/a", "", None));
    let serving = async {
        // The leader knows of the expiry before the client does.
        for _ in 0..2 {
            peer.deny(OpCode::SetData, ErrorCode::SESSION_EXPIRED).await;
        }
        let mut peer = expire(&server, peer).await;
        welcome_next(&mut peer).await;
        peer.answer(OpCode::SetData, &stat()).await;
        peer
    };
    let (written, _peer) = tokio::join!(soon("a write", write), serving);
    written.unwrap();
}

#[tokio::test(start_paused = true)]
async fn retries_end_with_the_session_that_they_are_bound_to() {
    let (server, client, peer) = connected().await;
    let session = client.this_session();
    let mut peer = expire(&server, peer).await;
    welcome_next(&mut peer).await;
    becomes(client.watch_state(), State::Connected).await;
    let read = soon("a read", session.retrying().exists("/a")).await;
    assert_matches!(read, Err(Error::SessionExpired { .. }));
    let read = session.retry(|| session.exists("/a"));
    assert_matches!(
        soon("a read", read).await,
        Err(Error::SessionExpired { .. })
    );
    // The handle of the operation decides, not the handle that retries it.
    let read = client.retry(|| session.exists("/a"));
    assert_matches!(
        soon("a read", read).await,
        Err(Error::SessionExpired { .. })
    );
}

#[tokio::test(start_paused = true)]
async fn connect_succeeds_if_the_first_session_expires_before_it_returns() {
    let server = Server::start();
    let address = server.address();
    let mut connecting = Box::pin(client_builder().connect(&address));
    assert!((&mut connecting).now_or_never().is_none());
    let mut peer = expire(&server, server.serve(LONG).await).await;
    welcome_next(&mut peer).await;
    let client = connecting.await.unwrap();
    soon("the connection", client.connected()).await.unwrap();
    assert_eq!(client.session().unwrap().id(), SessionId(SESSION + 1));
}
