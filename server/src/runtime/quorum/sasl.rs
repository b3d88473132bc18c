//! The SASL messages between servers, and mutual authentication with a shared password
//! (spec: operations, section 4).

use std::fmt;
use std::io::{self, ErrorKind};

use quorate_proto::sasl::{self, Purpose, Response};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::config::{SaslUsers, Secret};
use crate::pipeline::nonce;
use crate::zab::ServerId;

/// The prefix of every message. No other inter-server protocol starts with the same byte.
const MAGIC: [u8; 8] = [0x5f, 0x24, 0x35, 0x01, 0x35, 0x01, 0xed, 0xcc];
/// The first byte of a server that authenticates.
pub(super) const FIRST_BYTE: u8 = MAGIC[0];
/// Separates the client nonce from the ID of the intended server.
const ADDRESSEE: char = '@';
/// The maximum size of a DIGEST-MD5 token, per RFC 2831.
pub(super) const MAX_TOKEN_BYTES: usize = 4096;

/// The state of the exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    InProgress = 0,
    Success = 1,
    Error = -1,
}

/// Authenticates to the server `to`, and verifies that it knows the password too.
///
/// The proof is bound to `to`. Otherwise an attacker listening at a missing member's address could
/// relay it to another member and impersonate this server. If `to` is `None`, the proof is valid
/// for any server.
///
/// # Errors
///
/// Returns [`ErrorKind::PermissionDenied`] if either side fails to authenticate.
pub(super) async fn log_in(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    (user, password): &(String, Secret),
    to: Option<ServerId>,
) -> io::Result<()> {
    send(stream, Status::InProgress, &[]).await?;
    let (status, challenge) = receive(stream).await?;
    if status == Status::Error {
        return Err(denied(
            "the peer cannot start DIGEST-MD5 authentication; see its log",
        ));
    }
    let login = (&**user, password.expose());
    let mut cnonce = nonce()?;
    if let Some(to) = to {
        cnonce = format!("{cnonce}{ADDRESSEE}{to}");
    }
    let response = Response::new(Purpose::SERVER, &challenge, login, &cnonce);
    let response = response.map_err(denied)?;
    send(stream, Status::InProgress, response.as_bytes()).await?;
    match receive(stream).await? {
        (Status::Error, _) => Err(denied(format!(
            "the peer rejected the user {user:?} or the password; check its quorum.auth \
             settings, or its password if it is a replica"
        ))),
        (_, proof) if response.is_answered_by(&proof).map_err(denied)? => Ok(()),
        _ => Err(denied(
            "the peer failed to prove that it knows the password",
        )),
    }
}

/// Authenticates an incoming connection, after its first message, as one of `users`, and checks
/// that its proof is intended for the server `me`.
/// Apache ZooKeeper does not bind its proof to a server.
///
/// # Errors
///
/// Returns [`ErrorKind::PermissionDenied`] if authentication fails.
pub(super) async fn admit(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    users: &SaslUsers,
    me: ServerId,
) -> io::Result<()> {
    let nonce = nonce()?;
    let challenge = sasl::challenge(Purpose::SERVER, &nonce);
    send(stream, Status::InProgress, challenge.as_bytes()).await?;
    let (_, response) = receive(stream).await?;
    let addressee = sasl::cnonce(&response).and_then(|cnonce| {
        let (_, addressee) = cnonce.rsplit_once(ADDRESSEE)?;
        Some(addressee.to_owned())
    });
    if let Some(other) = addressee.filter(|other| *other != me.to_string()) {
        send(stream, Status::Error, &[]).await?;
        return Err(denied(format!(
            "the login is for server {other}: it may have been relayed, DNS may be out of date, or \
             the id or address of a member is wrong"
        )));
    }
    let hash_of = |user: &str| users.hash_of(user);
    let second_hash_of = |user: &str| users.second_hash_of(user);
    let checked = sasl::check(Purpose::SERVER, &nonce, &response, hash_of)
        .or_else(|| sasl::check(Purpose::SERVER, &nonce, &response, second_hash_of));
    if let Some((_, proof)) = checked {
        return send(stream, Status::Success, proof.as_bytes()).await;
    }
    send(stream, Status::Error, &[]).await?;
    Err(denied(
        "the user name or password is wrong; compare the quorum.auth settings of both servers, or \
         the passwords of both replicas",
    ))
}

/// Returns an authentication error.
pub(super) fn denied(reason: impl fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason.to_string())
}

pub(super) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    status: Status,
    token: &[u8],
) -> io::Result<()> {
    let length = i32::try_from(token.len()).map_err(io::Error::other)?;
    let status = (status as i32).to_be_bytes();
    let length = length.to_be_bytes();
    let message = [&MAGIC[..], &status, &length, token].concat();
    stream.write_all(&message).await
}

async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Status, Vec<u8>)> {
    receive_up_to(stream, MAX_TOKEN_BYTES).await
}

/// Receives a message whose token has at most `limit` bytes.
pub(super) async fn receive_up_to(
    stream: &mut (impl AsyncRead + Unpin),
    limit: usize,
) -> io::Result<(Status, Vec<u8>)> {
    let mut magic = [0; MAGIC.len()];
    stream.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(denied(
            "the peer did not respond with SASL; does it have quorum.auth.enableSasl=true, or a \
             password if it is a replica?",
        ));
    }
    let status = match stream.read_i32().await? {
        0 => Status::InProgress,
        1 => Status::Success,
        _ => Status::Error,
    };
    // A length of -1 stands for no token.
    let length = usize::try_from(stream.read_i32().await?).unwrap_or(0);
    if length > limit {
        return Err(denied(format!("SASL token of {length} bytes is too long")));
    }
    let mut token = Vec::new();
    if stream.take(length as u64).read_to_end(&mut token).await? < length {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok((status, token))
}

#[cfg(test)]
mod tests {
    use quorate_testkit::damage::damaged;
    use tokio::io::{duplex, join, sink};
    use tokio::runtime::Builder;

    use super::*;

    /// Performs the acceptor's side of a whole exchange.
    async fn admit(
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        users: &SaslUsers,
        me: ServerId,
    ) -> io::Result<()> {
        receive(stream).await?;
        super::admit(stream, users, me).await
    }

    #[tokio::test]
    async fn login_for_another_server_is_rejected() {
        let mut users = SaslUsers::new(Purpose::SERVER);
        users.add("server", "secret");
        let own = ("server".to_owned(), Secret::new("secret"));
        let (me, other) = (ServerId(2), ServerId(3));
        for (to, is_admitted) in [(Some(me), true), (None, true), (Some(other), false)] {
            let (mut here, mut there) = duplex(4096);
            let (logged_in, admitted) =
                tokio::join!(log_in(&mut here, &own, to), admit(&mut there, &users, me));
            assert_eq!(admitted.is_ok(), is_admitted, "{admitted:?}");
            assert_eq!(logged_in.is_ok(), is_admitted, "{logged_in:?}");
        }
    }

    #[test]
    fn corrupt_or_replayed_messages_never_authenticate() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let login = ("server".to_owned(), Secret::new("secret"));
        let mut users = SaslUsers::new(Purpose::SERVER);
        users.add("server", "secret");
        let challenge = sasl::challenge(Purpose::SERVER, "once");
        let credential = (&*login.0, login.1.expose());
        let response = Response::new(Purpose::SERVER, challenge.as_bytes(), credential, "x@2");
        let hash_of = |user: &str| users.hash_of(user);
        let response = response.unwrap();
        let checked = sasl::check(Purpose::SERVER, "once", response.as_bytes(), hash_of);
        let (_, proof) = checked.unwrap();
        // Each side's messages from an earlier exchange.
        let said = [
            [&b""[..], response.as_bytes()],
            [challenge.as_bytes(), proof.as_bytes()],
        ];
        let said = said.map(|tokens| {
            let mut said = Vec::new();
            for token in tokens {
                runtime
                    .block_on(send(&mut said, Status::InProgress, token))
                    .unwrap();
            }
            said
        });
        damaged(&said, |_, said| {
            let (me, mut here, mut there) = (ServerId(2), join(said, sink()), join(said, sink()));
            runtime.block_on(admit(&mut here, &users, me)).unwrap_err();
            let logged_in = log_in(&mut there, &login, Some(me));
            runtime.block_on(logged_in).unwrap_err();
        });
    }
}
