//! Regression tests for the differences that the differential test found. Each checks that our
//! server still responds as Apache ZooKeeper did.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, CreateRequest, MultiOp, MultiRequest, OpCode, PathRecord, Perms, SetDataRequest,
    SetWatches2, VersionRequest, WatchRequest,
};
use quorate_system_tests::differential::observe::Side;
use quorate_system_tests::differential::program::{Ask, Request, Step};
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::raw::{mortal, read, znode};

/// A connection to our server.
struct Script {
    side: Side,
    xid: i32,
}

impl Script {
    fn new(settings: Settings) -> Self {
        let server = ServerProcess::start(Quorate::from_env(), settings);
        let mut script = Script {
            side: Side::new(server, false),
            xid: 0,
        };
        script.run(&Step::Connect(0, 1, Ask::new(30_000, false)));
        script
    }

    fn run(&mut self, step: &Step) -> Vec<String> {
        self.side.begin(step);
        let seen = self.side.finish(step);
        seen.iter().map(ToString::to_string).collect()
    }

    /// Sends a request, and returns the events that precede the reply, followed by the reply.
    fn ask(&mut self, op: OpCode, body: &impl Encode) -> Vec<String> {
        self.xid += 1;
        let requests = vec![Request::new(self.xid, op, body)];
        self.run(&Step::Batch(0, requests))
    }

    fn create(&mut self, path: &str, acl: Acl<'_>) -> Vec<String> {
        let request = CreateRequest {
            acl: Some(vec![acl]),
            ..znode(path, b"x", 0)
        };
        self.ask(OpCode::Create, &request)
    }

    fn multi(&mut self, ops: Vec<MultiOp<'_>>) -> Vec<String> {
        self.ask(OpCode::Multi, &MultiRequest { ops })
    }
}

/// Restores every kind of one-shot watch on `/a`, which only another user may read, and a data
/// watch on a missing znode. Returns the events.
fn events_of_set_watches(settings: Settings) -> Vec<String> {
    let mut script = Script::new(settings);
    script.create("/a", Acl::new(Perms::ALL, "digest", "ann:x"));
    let watches = SetWatches2 {
        relative_zxid: 0,
        data: vec!["/a", "/missing"],
        exist: vec!["/a"],
        child: vec!["/a"],
        persistent: vec![],
        persistent_recursive: vec![],
    };
    let mut seen = script.ask(OpCode::SetWatches2, &watches);
    let reply = seen.pop().unwrap();
    assert!(reply.ends_with("OK "), "{reply}");
    // A watch whose event was withheld is consumed too.
    let any = WatchRequest {
        path: "/a",
        kind: 3,
    };
    let checked = script.ask(OpCode::CheckWatches, &any);
    assert!(!checked[0].contains("OK"), "{checked:?}");
    let event = |line: &String| line.split_once(',').unwrap().0.to_owned();
    seen.iter().map(event).collect()
}

/// CVE-2026-59739.
#[test]
fn set_watches_sends_no_events_for_unreadable_znodes() {
    let events = events_of_set_watches(Settings::default());
    assert_eq!(events, [r#"[0] NodeDeleted "/missing""#]);
}

#[test]
fn set_watches_sends_all_events_with_skip_acl() {
    assert_eq!(
        events_of_set_watches(Settings::default().with("skipACL", "yes")),
        [
            r#"[0] NodeDataChanged "/a""#,
            r#"[0] NodeDeleted "/missing""#,
            r#"[0] NodeCreated "/a""#,
            r#"[0] NodeChildrenChanged "/a""#,
        ]
    );
}

#[test]
fn watch_events_ignore_acls_with_skip_acl() {
    let mut script = Script::new(Settings::default().with("skipACL", "yes"));
    script.create("/a", Acl::new(Perms::ALL, "digest", "ann:x"));
    let watches = SetWatches2 {
        relative_zxid: i64::MAX,
        data: vec![],
        exist: vec![],
        child: vec![],
        persistent: vec![],
        persistent_recursive: vec!["/"],
    };
    script.ask(OpCode::SetWatches2, &watches);
    let delete = VersionRequest {
        path: "/a",
        version: -1,
    };
    assert_eq!(
        script.ask(OpCode::Delete, &delete),
        [
            r#"[0] NodeDeleted "/a", zxid 0x3"#,
            "[0] reply to Delete: xid 3, zxid 0x3, OK "
        ]
    );
}

#[test]
fn quota_usage_is_computed_on_create_but_reply_reflects_the_request() {
    let mut script = Script::new(Settings::default());
    for path in ["/zookeeper/quota/a", "/zookeeper/quota/a/zookeeper_limits"] {
        script.create(path, Acl::world(Perms::ALL));
    }
    let path = "/zookeeper/quota/a/zookeeper_stats";
    let created = script.ask(OpCode::Create2, &znode(path, b"x", 0));
    assert!(created[0].contains("len=1"), "{created:?}");
    let read = script.ask(OpCode::GetData, &read(path));
    assert!(read[0].contains(r#"OK "count=0,bytes=0" "#), "{read:?}");
}

#[test]
fn descendant_count_of_empty_path_includes_the_root() {
    let mut script = Script::new(Settings::default());
    for (path, count) in [("/", "OK 3"), ("", "OK 4")] {
        let counted = script.ask(OpCode::GetAllChildrenNumber, &PathRecord { path });
        assert!(counted[0].contains(count), "{counted:?}");
    }
}

#[test]
fn create_flags_override_the_opcode_in_a_multi() {
    let mut script = Script::new(Settings::default().with("extendedTypesEnabled", true));
    assert_eq!(
        script.multi(vec![
            MultiOp::Create(znode("/container", b"x", 4)),
            MultiOp::CreateTtl(mortal("/too", b"x", 4, 0)),
            MultiOp::CreateTtl(mortal("/plain", b"x", 0, -1)),
            MultiOp::CreateTtl(mortal("/ttl", b"x", 5, 1)),
        ]),
        [concat!(
            "[0] reply to Multi: xid 1, zxid 0x2, OK { ",
            r#"Create2 "/container" c=2 m=2 p=2 v=0 cv=0 av=0 owner=0x0 len=1 kids=0; "#,
            r#"Create2 "/too" c=2 m=2 p=2 v=0 cv=0 av=0 owner=0x0 len=1 kids=0; "#,
            r#"Create "/plain"; "#,
            r#"Create2 "/ttl" c=2 m=2 p=2 v=0 cv=0 av=0 owner=0x0 len=1 kids=0; }"#,
        )]
    );
    // A TTL requires the `CreateTtl` opcode, so this multi fails to decode.
    assert_eq!(
        script.multi(vec![MultiOp::Create2(znode("/b", b"x", 5))]),
        ["[0] reply to Multi: xid 2, zxid 0x3, MARSHALLING_ERROR "]
    );
    let unknown = MultiOp::CreateTtl(mortal("/b", b"x", 7, 1));
    assert_eq!(
        script.multi(vec![unknown]),
        ["[0] reply to Multi: xid 3, zxid 0x4, OK { Error BAD_ARGUMENTS; }"]
    );
}

#[test]
fn ttl_opcode_and_flags_must_agree_outside_a_multi() {
    let mut script = Script::new(Settings::default().with("extendedTypesEnabled", true));
    for (flags, ttl) in [
        (0, -1),
        (1, -1),
        (4, -1),
        (0, 1),
        (5, 0),
        (5, -1),
        (6, i64::MAX),
    ] {
        let answer = script.ask(OpCode::CreateTtl, &mortal("/a", b"x", flags, ttl));
        assert!(
            answer[0].contains("BAD_ARGUMENTS"),
            "{flags} {ttl}: {answer:?}"
        );
    }
    let answer = script.ask(OpCode::Create, &znode("/a", b"x", 5));
    assert!(answer[0].contains("BAD_ARGUMENTS"), "{answer:?}");
}

#[test]
fn malformed_reconfig_consumes_no_zxid() {
    let mut script = Script::new(Settings::default());
    assert_eq!(
        script.ask(OpCode::Reconfig, &0),
        ["[0] reply to Reconfig: xid 1, zxid 0x1, MARSHALLING_ERROR "]
    );
    let set = SetDataRequest {
        path: "/",
        data: None,
        version: 7,
    };
    assert_eq!(
        script.ask(OpCode::SetData, &set),
        ["[0] reply to SetData: xid 2, zxid 0x2, BAD_VERSION "]
    );
}
