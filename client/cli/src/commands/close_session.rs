//! `closesession`: ends another client's session.
//!
//! It resumes the session and closes it, with the password that the protocol derives from the id
//! (spec: client protocol, section 2.1). This works on Apache ZooKeeper too.

use std::io;

use quorate_client::{Error, Session};
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    ConnectRequest, ConnectResponse, ErrorCode, OpCode, ReplyHeader, RequestHeader, SessionId,
    frame,
};
use serde_json::json;

use crate::commands::members;
use crate::connect::probe::Prober;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::Args;

/// How often to resume a session whose client takes it back before it is closed.
const ATTEMPTS: usize = 20;
/// The session timeout to request. It applies only if the close is lost.
const TIMEOUT_MILLIS: i32 = 10_000;

/// The result of one attempt.
enum Outcome {
    Closed,
    /// The server does not know the session.
    Unknown,
    /// The session was resumed, but the close was not confirmed.
    Interrupted,
    /// The server requires a login first.
    NeedsLogin,
}

pub(super) async fn close(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let word = args.word(0);
    let session = SessionId::parse(word).filter(|session| session.0 != 0);
    let session = session.ok_or_else(|| {
        let expected = "expected one such as 0x1000a7bb10c0003, as `top` and `stat` print it";
        Failure::Refused(format!("invalid session id {word:?}: {expected}"))
    })?;
    let prober = Prober::with_tls(shell.settings.tls.as_ref())?;
    let mut is_unknown = false;
    let mut errors = Vec::new();
    // Any server can close a global session, but only its own server knows a local one.
    for server in members::servers(shell, &prober).await?.servers {
        let mut outcome = close_at(&prober, &server.address, session).await;
        if let Ok(Outcome::NeedsLogin) = outcome {
            outcome = Ok(close_with_login(shell, &server.address, session).await?);
        }
        match outcome {
            Ok(Outcome::Closed) => {
                let json = json!({ "session": session.to_string() });
                return Ok(CommandOutput::new(format!("Closed {session}\n"), json));
            }
            Ok(Outcome::Unknown) => is_unknown = true,
            Ok(Outcome::Interrupted | Outcome::NeedsLogin) => errors.push(format!(
                "{}: its client keeps resuming it; use the AdminServer command close_session",
                server.address
            )),
            Err(error) => errors.push(format!("{}: {error}", server.address)),
        }
    }
    if is_unknown {
        return Err(Failure::Refused(format!("no session {session}")));
    }
    let errors = errors.join("; ");
    Err(Failure::Unreachable(format!(
        "cannot close session {session}: {errors}"
    )))
}

/// Closes the session through one server, without logging in.
async fn close_at(prober: &Prober, address: &str, session: SessionId) -> io::Result<Outcome> {
    let request = resume_and_close(session);
    for attempt in 0..ATTEMPTS {
        match outcome(&prober.exchange(address, &request).await?) {
            // An earlier attempt may have succeeded without a reply.
            Some(Outcome::Unknown) if attempt > 0 => return Ok(Outcome::Closed),
            None if attempt == 0 => {
                let why = "not serving requests, or not without a client certificate";
                return Err(io::Error::other(why));
            }
            Some(Outcome::Interrupted) | None => {}
            Some(outcome) => return Ok(outcome),
        }
    }
    Ok(Outcome::Interrupted)
}

/// Closes an existing session through one server, with the shell's credentials.
async fn close_with_login(
    shell: &mut Shell,
    address: &str,
    id: SessionId,
) -> Result<Outcome, Failure> {
    // Fails with advice if the shell has no accepted login.
    shell.client().await?.sync("/").await?;
    let builder = shell.builder().session(Session::new(id, id.password()));
    for _ in 0..ATTEMPTS {
        match builder.clone().connect(address).await {
            // The next attempt shows whether the owner took the session back first.
            Ok(client) => drop(client.close().await),
            Err(Error::SessionExpired { .. }) => return Ok(Outcome::Closed),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Outcome::Interrupted)
}

/// Returns both requests, to be sent together so that the client has no time to reconnect.
fn resume_and_close(session: SessionId) -> Vec<u8> {
    let resume = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout: TIMEOUT_MILLIS,
        session_id: session.0,
        password: Some(&session.password()),
        read_only: Some(false),
    };
    let xid = 1;
    let op = OpCode::CloseSession.number();
    let mut out = Vec::new();
    frame::write(&mut out, |out| resume.encode(out));
    frame::write(&mut out, |out| RequestHeader { xid, op }.encode(out));
    out
}

/// Interprets the responses. Returns `None` if there is no connect response.
fn outcome(responses: &[u8]) -> Option<Outcome> {
    let first = frame::split(responses, responses.len()).ok()??;
    if ConnectResponse::from_slice(first).ok()?.timeout <= 0 {
        return Some(Outcome::Unknown);
    }
    let rest = &responses[frame::LENGTH_SIZE + first.len()..];
    let reply = frame::split(rest, rest.len()).ok().flatten();
    match reply.map(ReplyHeader::from_slice) {
        Some(Ok(header)) if header.err == ErrorCode::OK => Some(Outcome::Closed),
        Some(Ok(header)) if header.err == ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH => {
            Some(Outcome::NeedsLogin)
        }
        _ => Some(Outcome::Interrupted),
    }
}
