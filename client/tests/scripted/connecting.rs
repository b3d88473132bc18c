//! The first handshake: new and saved sessions, and servers that cannot be used.

use std::assert_matches;
use std::time::Duration;

use quorate_client::{Error, Outcome, Session, SessionId, State};
use quorate_proto::OpCode;
use quorate_testkit::soon;
use tokio::time::Instant;

use super::network::client_builder;
use super::server::{Hello, LONG, PASSWORD, SESSION, Server, stat};

#[tokio::test(start_paused = true)]
async fn handshake_requests_a_new_session() {
    let server = Server::start();
    let address = server.address();
    let builder = client_builder().session_timeout(Duration::from_secs(7));
    let connecting = builder.connect(&address);
    let serving = async {
        let mut peer = server.accept().await;
        let hello = peer.hello().await;
        peer.welcome(Duration::from_secs(5)).await;
        (hello, peer)
    };
    let (client, (hello, _peer)) = tokio::join!(connecting, serving);
    let client = client.unwrap();
    assert_eq!(
        hello,
        Hello {
            session: 0,
            password: vec![0; 16],
            last_zxid: 0,
            timeout: 7000,
            read_only: Some(false),
        }
    );
    let session = client.session().unwrap();
    assert_eq!(session.id(), SessionId(SESSION));
    assert_eq!(session.password(), PASSWORD);
    assert_eq!(session.timeout(), Duration::from_secs(5));
    assert_eq!(client.state(), State::Connected);
    assert!(!format!("{session:?}").contains("0123"), "keeps its secret");
}

#[tokio::test(start_paused = true)]
async fn session_timeout_is_capped_by_the_protocol() {
    let server = Server::start();
    let builder = client_builder().session_timeout(Duration::MAX);
    let _client = builder.connect_lazy(&server.address()).unwrap();
    let hello = server.accept().await.hello().await;
    assert_eq!(hello.timeout, i32::MAX);
}

#[tokio::test(start_paused = true)]
async fn connect_skips_every_unusable_server() {
    let server = Server::start();
    let address = server.address();
    let serving = async {
        // Closes immediately.
        drop(server.accept().await);
        // Closes after the request.
        server.accept().await.hello().await;
        // Responds like a read-only server without local sessions.
        let mut peer = server.accept().await;
        peer.hello().await;
        let mut refusal = vec![0, 0, 0, 16];
        refusal.extend([0; 12]);
        refusal.extend((-119i32).to_be_bytes());
        peer.send_raw(&refusal).await;
        peer.gone().await;
        // Responds with an invalid frame.
        let mut peer = server.accept().await;
        peer.hello().await;
        peer.send_raw(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        peer.gone().await;
        // Does not open a session.
        let mut peer = server.accept().await;
        peer.hello().await;
        peer.expired().await;
        peer.gone().await;
        server.serve(LONG).await
    };
    let (client, _peer) = tokio::join!(client_builder().connect(&address), serving);
    assert_eq!(client.unwrap().state(), State::Connected);
}

#[tokio::test(start_paused = true)]
async fn connect_times_out_with_the_cause() {
    let address = Server::start().address();
    let (start, limit) = (Instant::now(), Duration::from_millis(200));
    let builder = client_builder().connect_timeout(limit);
    let error = builder.connect(&address).await.unwrap_err();
    assert_eq!(start.elapsed(), limit);
    let text = error.to_string();
    assert!(
        text.contains(&address) && text.contains("refused"),
        "{text}"
    );
    assert_eq!(error.outcome(), Outcome::DidNotHappen);
}

#[tokio::test(start_paused = true)]
async fn connect_leaves_nothing_behind_when_dropped() {
    let server = Server::start();
    let address = server.address();
    let peer = {
        let connecting = client_builder().connect(&address);
        tokio::pin!(connecting);
        tokio::select! {
            _ = &mut connecting => panic!("connected without a response"),
            mut peer = server.accept() => { peer.hello().await; peer }
        }
    };
    peer.gone().await;
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_a_connection_and_keep_their_order() {
    let server = Server::start();
    let client = client_builder().connect_lazy(&server.address()).unwrap();
    assert_eq!(client.state(), State::Connecting);
    let replies: Vec<_> = (0..3).map(|i| client.exists(&format!("/{i}"))).collect();
    let mut peer = server.serve(LONG).await;
    for (i, reply) in replies.into_iter().enumerate() {
        let request = peer.expect(OpCode::Exists).await;
        assert_eq!(request.path(), format!("/{i}"));
        peer.ok(&request, &stat()).await;
        assert!(soon("the reply", reply).await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn saved_session_is_resumed() {
    let server = Server::start();
    let saved = Session::new(SessionId(SESSION), PASSWORD).with_last_zxid(99);
    let address = server.address();
    let connecting = client_builder().session(saved).connect(&address);
    let serving = async {
        let mut peer = server.accept().await;
        let hello = peer.hello().await;
        peer.welcome(LONG).await;
        (hello, peer)
    };
    let (client, (hello, _peer)) = tokio::join!(connecting, serving);
    assert_eq!(
        (hello.session, hello.password, hello.last_zxid),
        (SESSION, PASSWORD.to_vec(), 99)
    );
    assert_eq!(client.unwrap().session().unwrap().last_zxid(), 99);
}

#[tokio::test(start_paused = true)]
async fn saved_session_that_has_expired_fails_connect() {
    let server = Server::start();
    let saved = Session::new(SessionId(SESSION), PASSWORD);
    let address = server.address();
    let connecting = client_builder().session(saved).connect(&address);
    let serving = async {
        let mut peer = server.accept().await;
        peer.hello().await;
        peer.expired().await;
    };
    let (client, ()) = tokio::join!(connecting, serving);
    assert_matches!(client, Err(Error::SessionExpired { .. }));
}
