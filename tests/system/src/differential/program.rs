//! Programs: the steps that are sent to both servers.

use std::fmt::{self, Write as _};

use quorate_proto::jute::{Encode, Reader};
use quorate_proto::{
    Acl, AuthPacket, CreateRequest, MultiRequest, OpCode, PathRecord, SetAclRequest,
    SetDataRequest, SetWatches, SetWatches2, VersionRequest, WatchRequest, WatchedRequest,
};

/// The number of connections that a program uses.
pub const SLOTS: usize = 4;

/// The index of a connection.
pub type Slot = usize;

/// A program's name for a session. Each server assigns its own session id.
pub type Label = u32;

/// An action on a connection, which completes before the next one starts.
///
/// A step whose connection or session does not exist is a no-op, so any subsequence of a program is
/// a valid program.
#[derive(Debug, Clone)]
pub enum Step {
    /// Opens a connection in a free slot, with a new or an existing session.
    Connect(Slot, Label, Ask),
    /// Requests in one write; every reply is awaited.
    Batch(Slot, Vec<Request>),
    /// Bytes to which the server must respond by closing the connection.
    Bytes(Slot, Vec<u8>),
    /// The client disconnects without closing its session.
    HangUp(Slot),
    /// The client closes its session.
    Close(Slot),
    /// The client stays idle until the server expires its session and closes the connection.
    Expire(Slot),
    /// Every connection reads all messages sent to it so far.
    Drain,
    /// A four-letter word.
    Word(&'static str),
}

/// The parameters of a handshake.
#[derive(Debug, Clone)]
pub struct Ask {
    /// Whether to reattach the labelled session instead of creating one.
    pub reattach: bool,
    /// How the password differs from the session's.
    pub password: Password,
    /// Session timeout in milliseconds.
    pub timeout: i32,
    /// The highest zxid that the client claims to have seen.
    pub last_zxid_seen: i64,
    /// The flag that old clients leave out.
    pub read_only: Option<bool>,
}

impl Ask {
    /// Requests a new session as a normal client does; `timeout` is in milliseconds.
    pub fn new(timeout: i32, read_only: bool) -> Self {
        Ask {
            reattach: false,
            password: Password::Right,
            timeout,
            last_zxid_seen: 0,
            read_only: Some(read_only),
        }
    }
}

/// The password of a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Password {
    /// The session's own; zeros for a new session.
    Right,
    /// With one bit flipped.
    Wrong,
    /// Without its last byte.
    Short,
    /// A null buffer.
    Null,
}

/// A request, as bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Chosen by the client.
    pub xid: i32,
    /// The opcode, which may be invalid.
    pub op: i32,
    /// The bytes after the header.
    pub body: Vec<u8>,
}

impl Request {
    /// Creates a request with this body.
    pub fn new(xid: i32, op: OpCode, body: &impl Encode) -> Self {
        let (op, body) = (op.number(), body.to_vec());
        Request { xid, op, body }
    }
}

/// Concatenates the encodings of several fields.
pub fn fields(parts: &[&dyn Encode]) -> Vec<u8> {
    let mut out = Vec::new();
    for part in parts {
        part.encode(&mut out);
    }
    out
}

/// `getData (4)`, `99` for a number without a name.
pub fn op_name(op: i32) -> String {
    match OpCode::try_from(op) {
        Ok(code) => format!("{code:?}"),
        Err(_) => op.to_string(),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Connect(slot, session, ask) => {
                let verb = if ask.reattach { "reattach" } else { "new" };
                let Ask {
                    password,
                    timeout,
                    last_zxid_seen,
                    read_only,
                    ..
                } = ask;
                write!(
                    f,
                    "[{slot}] connect, {verb} session s{session}, password {password:?}, timeout \
                     {timeout}, last zxid {last_zxid_seen:#x}, read only {read_only:?}"
                )
            }
            Step::Batch(slot, requests) => {
                let lines = requests.iter().map(|request| format!("[{slot}] {request}"));
                f.write_str(&lines.collect::<Vec<_>>().join("\n"))
            }
            Step::Bytes(slot, bytes) => write!(f, "[{slot}] bytes {}", hex(bytes)),
            Step::HangUp(slot) => write!(f, "[{slot}] hang up"),
            Step::Close(slot) => write!(f, "[{slot}] close the session"),
            Step::Expire(slot) => write!(f, "[{slot}] let the session expire"),
            Step::Drain => f.write_str("every connection reads"),
            Step::Word(word) => write!(f, "four-letter word {word}"),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Request { xid, op, body } = self;
        let name = op_name(*op);
        let text = describe(*op, body).unwrap_or_else(|| hex(body));
        write!(f, "xid {xid}: {name} {text}")
    }
}

/// Formats the body of a request. Returns `None` if it fails to decode or has trailing bytes.
fn describe(op: i32, body: &[u8]) -> Option<String> {
    let mut reader = Reader::new(body);
    let text = match OpCode::try_from(op).ok()? {
        OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => {
            create(&reader.read::<CreateRequest<'_>>().ok()?)
        }
        OpCode::CreateTtl => {
            let request: CreateRequest<'_> = reader.read().ok()?;
            format!("{} ttl {}", create(&request), reader.read::<i64>().ok()?)
        }
        OpCode::Delete | OpCode::Check => {
            let r: VersionRequest<'_> = reader.read().ok()?;
            format!("{:?} version {}", r.path, r.version)
        }
        OpCode::Exists | OpCode::GetData | OpCode::GetChildren | OpCode::GetChildren2 => {
            let r: WatchedRequest<'_> = reader.read().ok()?;
            format!("{:?}{}", r.path, if r.watch { " watch" } else { "" })
        }
        OpCode::SetData => {
            let r: SetDataRequest<'_> = reader.read().ok()?;
            format!("{:?} {} version {}", r.path, data(r.data), r.version)
        }
        OpCode::SetAcl => {
            let r: SetAclRequest<'_> = reader.read().ok()?;
            let acl = acl_list(r.acl.as_deref());
            format!("{:?} {acl} version {}", r.path, r.version)
        }
        OpCode::GetAcl
        | OpCode::Sync
        | OpCode::GetEphemerals
        | OpCode::GetAllChildrenNumber
        | OpCode::DeleteContainer => format!("{:?}", reader.read::<PathRecord<'_>>().ok()?.path),
        OpCode::AddWatch | OpCode::CheckWatches | OpCode::RemoveWatches => {
            let r: WatchRequest<'_> = reader.read().ok()?;
            format!("{:?} kind {}", r.path, r.kind)
        }
        OpCode::SetWatches => format!("{:?}", reader.read::<SetWatches<'_>>().ok()?),
        OpCode::SetWatches2 => format!("{:?}", reader.read::<SetWatches2<'_>>().ok()?),
        OpCode::Auth => {
            let r: AuthPacket<'_> = reader.read().ok()?;
            format!("{} {}", r.scheme, data(r.auth))
        }
        OpCode::Multi | OpCode::MultiRead => {
            let mut text = String::from("{");
            for op in reader.read::<MultiRequest<'_>>().ok()?.ops {
                // The header of the operation is 9 bytes.
                let body = op.to_vec().split_off(9);
                let words = describe(op.op().number(), &body)?;
                let _ = write!(text, " {:?} {words};", op.op());
            }
            text + " }"
        }
        OpCode::Ping | OpCode::WhoAmI | OpCode::CloseSession => String::new(),
        _ => return None,
    };
    reader.is_empty().then_some(text)
}

fn create(request: &CreateRequest<'_>) -> String {
    let (data, acl) = (data(request.data), acl_list(request.acl.as_deref()));
    format!("{:?} {data} {acl} flags {}", request.path, request.flags)
}

fn acl_list(acl: Option<&[Acl<'_>]>) -> String {
    match acl {
        Some(acl) => format!("[{}]", acl_entries(acl).join(", ")),
        None => "null ACL".to_owned(),
    }
}

/// Formats the entries of an ACL.
pub fn acl_entries(acl: &[Acl<'_>]) -> Vec<String> {
    let show = |entry: &Acl<'_>| format!("{}:{}:{}", entry.id.scheme, entry.id.id, entry.perms.0);
    acl.iter().map(show).collect()
}

/// Formats data: in full if it is short, and otherwise as a length and a checksum.
pub fn data(bytes: Option<&[u8]>) -> String {
    match bytes {
        None => "null".to_owned(),
        Some(bytes) if bytes.len() <= 100 => format!("\"{}\"", bytes.escape_ascii()),
        Some(bytes) => {
            let sum = bytes.iter().fold(0u64, |sum, b| {
                sum.wrapping_mul(1_099_511_628_211) ^ u64::from(*b)
            });
            format!("{} bytes ({sum:x})", bytes.len())
        }
    }
}

/// Formats bytes as hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(2 * bytes.len());
    for byte in bytes.iter().take(400) {
        let _ = write!(out, "{byte:02x}");
    }
    if bytes.len() > 400 {
        let _ = write!(out, "… {}", data(Some(bytes)));
    }
    out
}
