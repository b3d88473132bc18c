//! Replay of replies that were lost with their connection (spec: extensions, section 2).

use std::assert_matches;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    Acl, Create2Response, CreateMode, CreateRequest, ErrorCode, Extensions, MultiOp, MultiRequest,
    OpCode, Perms, RecallEndedRequest, RecallRequest, ReplyHeader, SetAclRequest, VersionRequest,
    frame, xid,
};
use quorate_server::Ensemble;
use quorate_server::config::Config;
use quorate_testkit::PATIENCE;
use quorate_testkit::raw::{
    Message, RawClient, Session, framed, mortal, read, reconfig, set, znode,
};

use super::{
    OK, RUNTIME, any, ask_as, connect, ensemble, mine, server, start, tolerant, tolerate_load,
};

/// A client that records the frame of every reply to a write.
struct Writer {
    client: RawClient,
    /// The last zxid that the session saw before its first write.
    after: i64,
    xids: Vec<i32>,
    frames: Vec<Vec<u8>>,
}

impl Writer {
    fn new(mut client: RawClient) -> Self {
        let (header, _) = client.call(OpCode::Exists, &read("/"));
        Writer {
            client,
            after: header.zxid,
            xids: Vec::new(),
            frames: Vec::new(),
        }
    }

    #[track_caller]
    fn write(&mut self, op: OpCode, body: &impl Encode, err: ErrorCode) {
        let (header, body) = self.client.call(op, body);
        assert_eq!(header.err, err, "{op:?}");
        self.xids.push(header.xid);
        self.frames.push(framed(&[header.to_vec(), body].concat()));
    }

    /// Performs one write of every kind, none of which affects another's reply.
    fn succeed(&mut self) {
        for path in ["/set", "/acl", "/gone", "/full", "/versions", "/multi-gone"] {
            self.write(OpCode::Create2, &znode(path, b"first", 0), OK);
        }
        self.write(OpCode::Create2, &znode("/full/child", b"", 0), OK);
        let numbered = znode("/n-", b"1", CreateMode::EphemeralSequential.number());
        self.write(OpCode::Create2, &numbered, OK);
        let container = znode("/container", b"12", CreateMode::Container.number());
        self.write(OpCode::CreateContainer, &container, OK);
        let ttl = CreateMode::PersistentWithTtl.number();
        let mortal = mortal("/ttl", b"123", ttl, 1_000_000);
        self.write(OpCode::CreateTtl, &mortal, OK);
        self.write(OpCode::SetData, &set("/set", b"other"), OK);
        self.write(OpCode::SetAcl, &acl("/acl", Perms::ALL), OK);
        self.write(OpCode::Delete, &any("/gone"), OK);
        let ops = vec![
            MultiOp::Check(any("/full")),
            MultiOp::Create2(znode("/multi-new", b"2", 0)),
            MultiOp::SetData(set("/versions", b"second")),
            MultiOp::Delete(any("/multi-gone")),
        ];
        self.write(OpCode::Multi, &MultiRequest { ops }, OK);
        self.write(OpCode::Multi, &MultiRequest { ops: Vec::new() }, OK);
    }

    /// Provokes every kind of error that is logged as a transaction.
    fn fail(&mut self) {
        let exists = znode("/full", b"", 0);
        self.write(OpCode::Create2, &exists, ErrorCode::NODE_EXISTS);
        let orphan = znode("/none/child", b"", 0);
        self.write(OpCode::Create2, &orphan, ErrorCode::NO_NODE);
        let below = znode("/n-0000000006/child", b"", 0);
        let err = ErrorCode::NO_CHILDREN_FOR_EPHEMERALS;
        self.write(OpCode::Create2, &below, err);
        let nobody = SetAclRequest {
            acl: Some(Vec::new()),
            ..acl("/acl", Perms::ALL)
        };
        self.write(OpCode::SetAcl, &nobody, ErrorCode::INVALID_ACL);
        let version = VersionRequest {
            path: "/full",
            version: 7,
        };
        self.write(OpCode::Delete, &version, ErrorCode::BAD_VERSION);
        self.write(OpCode::Delete, &any("/full"), ErrorCode::NOT_EMPTY);
        let ops = vec![
            MultiOp::SetData(set("/set", b"never")),
            MultiOp::Check(version),
            MultiOp::Delete(any("/acl")),
        ];
        self.write(OpCode::Multi, &MultiRequest { ops }, OK);
    }

    /// Checks that a new session can close this one and replay all its replies.
    fn assert_replayed_after_close(&self, address: SocketAddr) {
        let session = self.client.session();
        self.assert_replies(&recall_ended(address, self, &session.password));
        assert_matches!(RawClient::attach(address, session), None);
    }

    /// Checks that a new connection can replay all replies of this one.
    fn assert_replayed_by(&self, address: SocketAddr) {
        self.assert_replies(&recall(&mut self.resume(address), self.after, &self.xids));
    }

    #[track_caller]
    fn assert_replies(&self, (header, replies): &(ReplyHeader, Vec<u8>)) {
        assert_eq!(header.err, OK);
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        assert_eq!(text(replies), text(&self.frames.concat()));
    }

    fn resume(&self, address: SocketAddr) -> RawClient {
        resume(address, self.client.session())
    }
}

fn acl(path: &str, perms: Perms) -> SetAclRequest<'_> {
    SetAclRequest {
        path,
        acl: Some(vec![Acl::world(perms)]),
        version: -1,
    }
}

/// Resumes a session on a new connection, and waits for all its earlier requests.
fn resume(address: SocketAddr, session: &Session) -> RawClient {
    let mut client = RawClient::resume(address, session);
    let barrier = MultiRequest { ops: Vec::new() };
    assert_eq!(client.ask(OpCode::Multi, &barrier), OK);
    client
}

fn recall(client: &mut RawClient, after: i64, xids: &[i32]) -> (ReplyHeader, Vec<u8>) {
    let xids = xids.to_vec();
    let request = RecallRequest { after, xids };
    ask_as(client, xid::RECALL, OpCode::Recall, &request)
}

/// Requests the replies of `writer`'s session from a new session.
fn recall_ended(address: SocketAddr, writer: &Writer, password: &[u8]) -> (ReplyHeader, Vec<u8>) {
    let request = RecallEndedRequest {
        after: writer.after,
        xids: writer.xids.clone(),
        session_id: writer.client.session().id,
        password: Some(password),
    };
    let (xid, op) = (xid::RECALL_ENDED, OpCode::RecallEnded);
    ask_as(&mut connect(address), xid, op, &request)
}

#[track_caller]
fn assert_gone((header, replies): (ReplyHeader, Vec<u8>)) {
    assert_eq!((header.err, replies), (ErrorCode::HISTORY_GONE, Vec::new()));
}

#[test]
fn reply_replay_is_byte_identical() {
    let (_server, address) = server(|config| config.extended_types_enabled = true);
    let mut writer = Writer::new(connect(address));
    writer.succeed();
    writer.fail();
    writer.assert_replayed_by(address);
    writer.assert_replayed_after_close(address);
}

/// The log does not record whether the client requested the stat.
#[test]
fn replayed_create_includes_its_stat() {
    let (_server, address) = server(|_| {});
    let mut writer = Writer::new(connect(address));
    writer.write(OpCode::Create, &znode("/a", b"123", 0), OK);
    let mut client = writer.resume(address);
    let (_, replies) = recall(&mut client, writer.after, &writer.xids);
    let (first, length) = (&writer.frames[0], frame::LENGTH_SIZE);
    assert_eq!(replies[length..first.len()], first[length..]);
    let body = &replies[length + ReplyHeader::MIN_SIZE..];
    let created = Create2Response::from_slice(body).unwrap();
    assert_eq!((created.path, created.stat.data_length), ("/a", 3));
}

#[test]
fn reply_replay_works_on_every_member() {
    let servers = Ensemble::builder().configure(|config| {
        tolerate_load(config);
        config.extended_types_enabled = true;
        config.reconfig_enabled = true;
        config.skip_acl = true;
    });
    let (_ensemble, addresses) = ensemble(servers);
    let mut writer = Writer::new(connect(addresses[0]));
    writer.succeed();
    writer.fail();
    writer.write(OpCode::Reconfig, &reconfig(None, Some("9")), OK);
    for address in &addresses {
        writer.assert_replayed_by(*address);
    }
    for address in addresses {
        writer.assert_replayed_after_close(address);
    }
}

/// Covers every combination of the writer's server and the server that gets the request.
#[test]
fn recall_ended_closes_the_session_from_any_member() {
    let (_ensemble, addresses) = ensemble(tolerant());
    for home in &addresses {
        for address in &addresses {
            let mut writer = Writer::new(connect(*home));
            let numbered = znode("/n-", b"", CreateMode::EphemeralSequential.number());
            writer.write(OpCode::Create2, &numbered, OK);
            writer.assert_replayed_after_close(*address);
        }
    }
}

#[test]
fn recall_ended_requires_the_session_password() {
    let (_server, address) = server(|_| {});
    let mut writer = Writer::new(connect(address));
    writer.write(OpCode::Create2, &znode("/a", b"", 0), OK);
    assert_gone(recall_ended(address, &writer, &[0; 16]));
    assert!(writer.client.exists("/a"));
}

/// Returns the extensions that a server advertises, with or without local sessions.
fn extensions(local_sessions: bool) -> Extensions {
    let (_server, address) = server(|config| config.local_sessions_enabled = local_sessions);
    Extensions::from_slice(&connect(address).get(Extensions::PATH).1).unwrap()
}

#[test]
fn reply_replay_is_advertised() {
    assert_ne!(extensions(false).features & Extensions::RECALL, 0);
}

#[test]
fn recall_ended_is_not_advertised_with_local_sessions() {
    let features = extensions(true).features;
    assert_eq!(features & Extensions::RECALL_ENDED, 0);
    assert_ne!(features & Extensions::RECALL, 0);
}

/// A quorum of other members can commit a transaction that is not in this member's log yet.
#[test]
fn reply_replay_waits_for_the_local_log() {
    let (ensemble, _) = ensemble(tolerant());
    let leader = RUNTIME.block_on(ensemble.settled()).unwrap();
    let follower = ensemble.ids().into_iter().find(|id| *id != leader);
    let follower = follower.unwrap();
    let address = ensemble.client_addr(follower).unwrap();
    let mut writer = Writer::new(connect(address));
    ensemble.hang_disk(follower, true);
    writer.write(OpCode::Create2, &znode("/a", b"", 0), OK);
    let mut client = writer.resume(address);
    let (after, xids) = (writer.after, writer.xids.clone());
    client.post(xid::RECALL, OpCode::Recall, &RecallRequest { after, xids });
    client.set_patience(Duration::from_millis(100));
    assert_eq!(client.read().unwrap_err().kind(), ErrorKind::TimedOut);
    ensemble.hang_disk(follower, false);
    client.set_patience(PATIENCE);
    let Message::Reply(header, replies) = client.message() else {
        panic!("no reply");
    };
    writer.assert_replies(&(header, replies));
}

#[test]
fn reply_replay_returns_only_the_sessions_own_replies() {
    let (_server, address) = server(|_| {});
    let (mut writer, mut other) = (Writer::new(connect(address)), connect(address));
    // Both sessions use the same xids.
    writer.write(OpCode::Create2, &znode("/a", b"", 0), OK);
    other.call(OpCode::Exists, &read("/"));
    assert_eq!(other.create("/b", b"", 0), OK);
    let mut client = writer.resume(address);
    let never = 1_000;
    let xids = [never, writer.xids[0]];
    let (_, replies) = recall(&mut client, writer.after, &xids);
    assert_eq!(replies, writer.frames[0]);
}

#[test]
fn reply_replay_requires_the_identities_of_the_writes() {
    let (_server, address) = server(|_| {});
    let mut writer = Writer::new(connect(address));
    let credential = b"owner:secret";
    let identify = |client: &mut RawClient| client.authenticate("digest", credential);
    assert_eq!(identify(&mut writer.client), OK);
    let secret = CreateRequest {
        flags: CreateMode::PersistentSequential.number(),
        ..mine("/secret-")
    };
    writer.write(OpCode::Create2, &secret, OK);
    let ops = vec![MultiOp::Create2(secret)];
    writer.write(OpCode::Multi, &MultiRequest { ops }, OK);
    for xid in writer.xids.clone() {
        let mut thief = writer.resume(address);
        assert_gone(recall(&mut thief, writer.after, &[xid]));
    }
    let mut owner = writer.resume(address);
    assert_eq!(identify(&mut owner), OK);
    let (_, replies) = recall(&mut owner, writer.after, &writer.xids);
    assert_eq!(replies, writer.frames.concat());
}

#[test]
fn reply_replay_survives_a_restart() {
    let config = Config::temporary().unwrap();
    let (server, address) = start(&config);
    let mut writer = Writer::new(connect(address));
    writer.write(OpCode::Create2, &znode("/a", b"", 0), OK);
    RUNTIME.block_on(server.shutdown()).unwrap();
    let (_server, address) = start(&config);
    writer.assert_replayed_by(address);
}

/// Reading far back would delay all other replay requests.
#[test]
#[ignore = "slow"]
fn reply_replay_does_not_read_far_back() {
    let (_server, address) = server(|_| {});
    let mut writer = Writer::new(connect(address));
    let long_ago = writer.after;
    let megabyte = vec![0; 1_000_000];
    writer.write(OpCode::Create2, &znode("/a", b"", 0), OK);
    for _ in 0..70 {
        assert_eq!(writer.client.set("/a", &megabyte), OK);
    }
    let mut writer = Writer::new(writer.client);
    writer.write(OpCode::SetData, &set("/a", b""), OK);
    let mut client = writer.resume(address);
    assert_gone(recall(&mut client, long_ago, &writer.xids));
    writer.assert_replayed_by(address);
}

#[test]
fn replayed_stat_reflects_later_changes() {
    let (_server, address) = server(|_| {});
    let mut writer = Writer::new(connect(address));
    for path in ["/changed", "/gone"] {
        writer.write(OpCode::Create2, &znode(path, b"", 0), OK);
        writer.write(OpCode::SetData, &set(path, b"1"), OK);
    }
    let client = &mut writer.client;
    assert_eq!(client.create("/changed/child", b"", 0), OK);
    assert_eq!(client.set("/changed", b"long"), OK);
    assert_eq!(client.delete("/gone"), OK);
    let mut client = writer.resume(address);
    let (_, replies) = recall(&mut client, writer.after, &[writer.xids[1], writer.xids[3]]);
    // Length, header, and the fields of the stat.
    let (changed, gone) = replies.split_at(4 + 16 + 68);
    let version = |frame: &[u8]| frame[20 + 32..20 + 36].to_vec();
    let children = |frame: &[u8]| frame[20 + 56..20 + 60].to_vec();
    assert_eq!(version(changed), 1_i32.to_be_bytes());
    assert_eq!(children(changed), 1_i32.to_be_bytes());
    assert_eq!(version(gone), 1_i32.to_be_bytes());
    assert_eq!(gone[20..28], [0; 8], "its creation is not known any more");
}

#[test]
fn reply_replay_is_limited_to_one_request_within_the_log() {
    let (_server, address) = server(|_| {});
    let mut client = connect(address);
    assert_eq!(client.create("/a", b"", 0), OK);
    for after in [-1, i64::MIN] {
        let mut client = resume(address, client.session());
        let (header, _) = recall(&mut client, after, &[1]);
        assert_eq!(header.err, ErrorCode::HISTORY_GONE, "after {after}");
    }
    let mut client = resume(address, client.session());
    let (header, replies) = recall(&mut client, 0, &[1]);
    assert_eq!((header.err, replies.is_empty()), (OK, false));
    assert_gone(recall(&mut client, 0, &[1]));
}
