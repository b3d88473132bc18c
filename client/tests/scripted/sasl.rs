//! SASL runs first on every connection, and authenticates both sides.

use std::assert_matches;

use quorate_client::{ClientBuilder, Error, Outcome, State};
use quorate_proto::sasl::{self, PasswordHash, Purpose};
use quorate_proto::{ErrorCode, OpCode, SaslToken, Stat, StatResponse};
use quorate_testkit::raw::Nothing;
use quorate_testkit::{becomes, soon};

use super::network::client_builder;
use super::server::{LONG, Peer, Request, SESSION, Server};

const NONCE: &str = "n0nce";

fn builder() -> ClientBuilder {
    client_builder().sasl_digest_md5("alice", "secret")
}

fn text(request: &Request) -> &str {
    let token: SaslToken<'_> = request.decode();
    std::str::from_utf8(token.token.unwrap()).unwrap()
}

async fn say(peer: &mut Peer, request: &Request, text: &str) {
    let token = Some(text.as_bytes());
    peer.reply(request, 0, ErrorCode::OK, &SaslToken { token })
        .await;
}

/// Accepts the client and sends a challenge. Returns the client's response.
async fn challenge(server: &Server) -> (Peer, Request) {
    let mut peer = server.serve(LONG).await;
    let first = peer.expect(OpCode::Sasl).await;
    assert_eq!(text(&first), "");
    let challenge = sasl::challenge(Purpose::CLIENT, NONCE);
    say(&mut peer, &first, &challenge).await;
    let response = peer.expect(OpCode::Sasl).await;
    (peer, response)
}

/// Authenticates a client that knows the password. Returns its proof.
async fn authenticate(server: &Server) -> (Peer, String) {
    let (mut peer, response) = challenge(server).await;
    let said = text(&response).to_owned();
    let hash = |user: &str| Some(PasswordHash::new(Purpose::CLIENT, user, "secret"));
    let (user, proof) = sasl::check(Purpose::CLIENT, NONCE, said.as_bytes(), hash).unwrap();
    assert_eq!(user, "alice");
    say(&mut peer, &response, &proof).await;
    (peer, said)
}

#[tokio::test(start_paused = true)]
async fn sasl_precedes_every_other_request() {
    let server = Server::start();
    let address = server.address();
    let builder = builder().credential("digest", "bob:pw");
    let (client, (mut peer, first)) =
        tokio::join!(builder.connect(&address), authenticate(&server));
    let client = client.unwrap();
    peer.expect(OpCode::Auth).await;
    let watched = client.get_data_watched("/a");
    peer.expect(OpCode::GetData).await;
    drop(peer);
    assert!(watched.await.is_err());

    let (mut peer, second) = soon("authentication", authenticate(&server)).await;
    assert_ne!(
        first, second,
        "an exchange that was overheard can be replayed"
    );
    let auth = peer.expect(OpCode::Auth).await;
    peer.reply(&auth, 0, ErrorCode::OK, &Nothing).await;
    becomes(client.watch_state(), State::Connected).await;
    let exists = client.exists("/a");
    let request = peer.expect(OpCode::Exists).await;
    let stat = Stat::default();
    peer.ok(&request, &StatResponse { stat }).await;
    soon("the reply", exists).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn sasl_rejection_is_final() {
    let server = Server::start();
    let client = builder().connect_lazy(&server.address()).unwrap();
    let waiting = client.exists("/");
    let (mut peer, response) = challenge(&server).await;
    let token = SaslToken { token: None };
    peer.reply(&response, 0, ErrorCode::AUTH_FAILED, &token)
        .await;
    becomes(client.watch_state(), State::AuthFailed).await;
    for reply in [waiting, client.exists("/")] {
        let error = soon("the refusal", reply).await.unwrap_err();
        assert_matches!(&error, Error::SaslFailed { user, .. } if user == "alice");
        assert!(error.is_session_over());
        assert_eq!(error.code(), Some(ErrorCode::AUTH_FAILED));
        assert_eq!(error.outcome(), Outcome::DidNotHappen);
        let message = error.to_string();
        assert!(message.contains(&server.address()), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
    peer.gone().await;
}

#[tokio::test(start_paused = true)]
async fn sasl_rejection_by_one_server_does_not_end_the_client() {
    let servers = [Server::start(), Server::start()];
    let addresses = servers.each_ref().map(Server::address).join(",");
    let refuse = async |server: &Server| {
        let (mut peer, response) = challenge(server).await;
        peer.refuse(&response, ErrorCode::AUTH_FAILED).await;
    };
    let connecting = builder().shuffle(false).connect(&addresses);
    let serving = async {
        refuse(&servers[0]).await;
        authenticate(&servers[1]).await.0
    };
    let (client, peer) = tokio::join!(connecting, serving);
    let client = client.unwrap();
    // The same holds while the other server is down.
    drop(peer);
    refuse(&servers[0]).await;
    drop(servers[1].accept().await);
    refuse(&servers[0]).await;
    let _peer = authenticate(&servers[1]).await;
    becomes(client.watch_state(), State::Connected).await;
}

#[tokio::test(start_paused = true)]
async fn sasl_rejects_a_server_that_does_not_know_the_password() {
    for verdict in ["", "rspauth=00000000000000000000000000000000", "rspauth"] {
        let server = Server::start();
        let address = server.address();
        let serving = async {
            let (mut peer, response) = challenge(&server).await;
            say(&mut peer, &response, verdict).await;
            peer.gone().await;
        };
        let (client, ()) = tokio::join!(builder().connect(&address), serving);
        assert_matches!(client, Err(Error::SaslFailed { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn sasl_reports_an_unsupported_mechanism() {
    for (code, answer, reason) in [
        (
            ErrorCode::UNIMPLEMENTED,
            None,
            "does not support DIGEST-MD5",
        ),
        (ErrorCode::OK, None, "has no SASL users"),
        (ErrorCode::OK, Some(&b"realm=r"[..]), "no nonce"),
        (ErrorCode::OK, Some(&b"\xff"[..]), "malformed DIGEST-MD5"),
    ] {
        let server = Server::start();
        let address = server.address();
        let serving = async {
            let mut peer = server.serve(LONG).await;
            let first = peer.expect(OpCode::Sasl).await;
            peer.reply(&first, 0, code, &SaslToken { token: answer })
                .await;
            peer.gone().await;
        };
        let (client, ()) = tokio::join!(builder().connect(&address), serving);
        let error = client.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn sasl_reconnects_after_a_connection_loss() {
    let server = Server::start();
    let client = builder().connect_lazy(&server.address()).unwrap();
    let exists = client.exists("/");
    let peer = server.serve(LONG).await;
    drop(peer);
    let (peer, _) = challenge(&server).await;
    drop(peer);
    let (mut peer, _) = authenticate(&server).await;
    peer.deny(OpCode::Exists, ErrorCode::NO_NODE).await;
    assert_eq!(soon("the reply", exists).await.unwrap(), None);
    assert_eq!(client.session().unwrap().id().0, SESSION);
}
