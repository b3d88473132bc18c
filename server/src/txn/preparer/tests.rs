use std::assert_matches;

use proptest::prelude::*;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    Acl, CreateRequest, EventType, MultiOp, MultiRequest, ReconfigRequest, SetWatches, TxnEntry,
    Zxid,
};
use quorate_testkit::raw::{self, mortal, znode};

use super::*;
use crate::storage::log::record_body;
use crate::tree::{Applied, MAX_TTL, changes};
use crate::txn::body_without_stats;
use CreateMode::{Ephemeral, EphemeralSequential, Persistent, PersistentSequential};

const SESSION: SessionId = SessionId(0x0100_0000_0000_0001);

/// The maximum transaction size in bytes.
const LONGEST: usize = 4000;

/// A preparer and its tree. Transactions are applied only on request.
struct Fixture {
    tree: Tree,
    preparer: Preparer,
    records: Vec<Vec<u8>>,
    applied: usize,
    /// The watch events emitted so far.
    events: Vec<(EventType, String)>,
}

impl Fixture {
    fn new() -> Self {
        let rules = Rules {
            skip_acl: false,
            ttl_nodes: true,
            enforce_quota: true,
            digest: true,
            list_ephemerals: true,
            reconfig: true,
            schemes: vec!["digest"],
            longest_txn: LONGEST,
            memory_limit: None,
        };
        let tree = Tree::new();
        let preparer = Preparer::new(&tree, rules);
        let mut fixture = Fixture {
            tree,
            preparer,
            records: Vec::new(),
            applied: 0,
            events: Vec::new(),
        };
        fixture.internal(SESSION, ServerWrite::CreateSession(1000));
        fixture
    }

    fn requester(session: SessionId) -> Requester<'static> {
        Requester {
            session,
            cxid: 1,
            ids: &[],
            time: 1000,
            local: false,
        }
    }

    fn internal(&mut self, session: SessionId, write: ServerWrite<'_>) {
        let mut out = Vec::new();
        self.preparer
            .prepare_internal(&self.tree, Self::requester(session), write, &mut out);
        self.records.push(out);
    }

    /// Prepares a request and returns the error of its transaction, if any.
    fn write(&mut self, op: OpCode, request: &impl Encode) -> Result<(), ErrorCode> {
        self.write_as(&[], op, request)
    }

    /// Like `write`, for a client authenticated with these identities.
    fn write_as(
        &mut self,
        ids: &[Id<'static>],
        op: OpCode,
        request: &impl Encode,
    ) -> Result<(), ErrorCode> {
        let mut out = Vec::new();
        let requester = Requester {
            ids,
            ..Self::requester(SESSION)
        };
        let zxid = self
            .preparer
            .prepare(&self.tree, requester, op, &request.to_vec(), &mut out)
            .ok_or(ErrorCode::MARSHALLING_ERROR)?;
        assert_eq!(zxid, Zxid(self.records.len() as i64 + 1));
        assert!(record_body(&out).len() <= LONGEST);
        self.records.push(out);
        match self.last().txn {
            Txn::Error(err) => Err(err),
            Txn::Multi(parts) => {
                let failed = |part: &Txn<'_>| match part {
                    Txn::Error(err) => Some(*err),
                    _ => None,
                };
                parts.iter().find_map(failed).map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }

    fn last(&self) -> TxnEntry<'_> {
        TxnEntry::from_slice(record_body(self.records.last().unwrap())).unwrap()
    }

    fn create(&mut self, path: &str, mode: CreateMode) -> Result<(), ErrorCode> {
        self.write(OpCode::Create, &create(path, mode.number()))
    }

    fn set(&mut self, path: &str, version: i32) -> Result<(), ErrorCode> {
        self.write(OpCode::SetData, &set(path, b"new", version))
    }

    fn delete(&mut self, path: &str) -> Result<(), ErrorCode> {
        self.write(OpCode::Delete, &at(path, -1))
    }

    fn multi(&mut self, ops: Vec<MultiOp<'_>>) -> Result<(), ErrorCode> {
        self.write(OpCode::Multi, &MultiRequest { ops })
    }

    /// Applies all pending transactions and checks the digest after each.
    fn apply(&mut self) {
        self.apply_first(self.records.len() - self.applied);
    }

    /// Like `apply`, for the oldest `count` pending transactions.
    fn apply_first(&mut self, count: usize) {
        for record in &self.records[self.applied..][..count] {
            let entry = TxnEntry::from_slice(record_body(record)).unwrap();
            let applied = self.tree.apply(&entry.header, &entry.txn, &mut self.events);
            let has_failed = matches!(applied, Applied::Failed(_));
            assert_eq!(has_failed, matches!(entry.txn, Txn::Error(_)));
            if let Some(digest) = entry.digest {
                assert_eq!(self.tree.digest(), digest, "behind {entry:?}");
            }
        }
        self.applied += count;
        self.preparer.applied(self.tree.last_zxid());
    }
}

fn create(path: &str, flags: i32) -> CreateRequest<'_> {
    znode(path, b"x", flags)
}

fn set<'a>(path: &'a str, data: &'a [u8], version: i32) -> SetDataRequest<'a> {
    SetDataRequest {
        version,
        ..raw::set(path, data)
    }
}

fn at(path: &str, version: i32) -> VersionRequest<'_> {
    VersionRequest { path, version }
}

#[test]
fn pending_changes_are_visible_to_later_writes() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.create("/a/b", Persistent), Err(ErrorCode::NO_NODE));
    assert_eq!(fixture.create("/a", Persistent), Ok(()));
    assert_eq!(
        fixture.create("/a", Persistent),
        Err(ErrorCode::NODE_EXISTS)
    );
    assert_eq!(fixture.create("/a/b", Ephemeral), Ok(()));
    assert_eq!(fixture.delete("/a"), Err(ErrorCode::NOT_EMPTY));
    assert_eq!(fixture.set("/a", 0), Ok(()));
    assert_eq!(fixture.set("/a", 0), Err(ErrorCode::BAD_VERSION));
    let rejected = fixture.create("/a/b/c", Persistent);
    assert_eq!(rejected, Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS));
    assert_eq!(fixture.delete("/a/b"), Ok(()));
    assert_eq!(fixture.delete("/a"), Ok(()));
    assert_eq!(fixture.set("/a", -1), Err(ErrorCode::NO_NODE));
    fixture.apply();
    assert_eq!(fixture.tree.len(), 4);
}

#[test]
fn pending_change_stays_visible_when_an_earlier_one_is_applied() {
    let mut fixture = Fixture::new();
    fixture.create("/a", Persistent).unwrap();
    fixture.apply();
    fixture.set("/a", 0).unwrap();
    fixture.set("/a", 1).unwrap();
    fixture.apply_first(1);
    assert_eq!(fixture.set("/a", 1), Err(ErrorCode::BAD_VERSION));
    fixture.delete("/a").unwrap();
    fixture.apply_first(1);
    assert_eq!(fixture.set("/a", -1), Err(ErrorCode::NO_NODE));
    fixture.apply();
}

#[test]
fn reaping_spares_znodes_that_a_pending_write_renews_or_replaces() {
    let mut fixture = Fixture::new();
    let reap = |fixture: &mut Fixture, path, time| {
        let requester = Requester {
            time,
            ..Fixture::requester(SessionId(0))
        };
        let (write, mut out) = (ServerWrite::DeleteContainer(path), Vec::new());
        let preparer = &mut fixture.preparer;
        preparer.prepare_internal(&fixture.tree, requester, write, &mut out);
        fixture.records.push(out);
        matches!(fixture.last().txn, Txn::DeleteContainer(_))
    };
    let ttl = mortal("/ttl", b"", CreateMode::PersistentWithTtl.number(), 50);
    let container = create("/container", CreateMode::Container.number());
    fixture.write(OpCode::CreateTtl, &ttl).unwrap();
    fixture.write(OpCode::CreateContainer, &container).unwrap();
    fixture.apply();
    let renewal = Requester {
        time: 2000,
        ..Fixture::requester(SESSION)
    };
    let (body, mut out) = (set("/ttl", b"", -1).to_vec(), Vec::new());
    let preparer = &mut fixture.preparer;
    preparer.prepare(&fixture.tree, renewal, OpCode::SetData, &body, &mut out);
    fixture.records.push(out);
    assert!(!reap(&mut fixture, "/ttl", 2050));
    assert!(reap(&mut fixture, "/ttl", 2051));
    fixture.delete("/container").unwrap();
    fixture.write(OpCode::CreateContainer, &container).unwrap();
    assert!(!reap(&mut fixture, "/container", 2051));
    fixture.apply();
}

#[test]
fn memory_limit_counts_acls_and_pending_writes() {
    let mut fixture = Fixture::new();
    for path in ["/open", "/own"] {
        fixture.create(path, Persistent).unwrap();
    }
    let acl_of = |user: usize| {
        let entry = |n| Acl::new(Perms::ALL, "digest", format!("user{user}-{n}:hash"));
        let entries = (1..20).map(entry).chain([Acl::world(Perms::ALL)]);
        Some(entries.collect::<Vec<_>>())
    };
    let set_acl = |fixture: &mut Fixture, path, user| {
        let (acl, version) = (acl_of(user), -1);
        fixture.write(OpCode::SetAcl, &SetAclRequest { path, acl, version })
    };
    set_acl(&mut fixture, "/own", 900).unwrap();
    fixture.apply();
    let before = fixture.tree.memory();
    fixture.preparer.rules.memory_limit = Some(before + 20_000);
    let rejected = (0..100).find(|user| {
        let path = format!("/n{user}");
        let acl = acl_of(*user);
        let request = CreateRequest {
            acl,
            ..create(&path, 0)
        };
        fixture.write(OpCode::Create, &request).is_err()
    });
    assert_eq!(rejected, Some(5), "each znode takes about 4.5 kB");
    fixture.apply();
    let full = Err(ErrorCode::QUOTA_EXCEEDED);
    assert_eq!(set_acl(&mut fixture, "/open", 901), full);
    assert_eq!(
        set_acl(&mut fixture, "/own", 901),
        Ok(()),
        "it frees as much"
    );
    assert_eq!(set_acl(&mut fixture, "/open", 0), Ok(()), "it is shared");
    for path in ["/n0", "/n1", "/n2", "/n3", "/n4", "/open"] {
        fixture.delete(path).unwrap();
    }
    fixture.apply();
    fixture.create("/open", Persistent).unwrap();
    fixture.apply();
    assert_eq!(fixture.tree.memory(), before);
}

#[test]
fn memory_usage_includes_cached_names_until_they_are_freed() {
    let mut fixture = Fixture::new();
    fixture.apply();
    let before = fixture.tree.memory();
    let paths: Vec<_> = (0..4200).map(|n| format!("/{n:0100}")).collect();
    for path in &paths {
        fixture.create(path, Persistent).unwrap();
    }
    fixture.apply();
    let each = (fixture.tree.memory() - before) / paths.len() as u64;
    assert_eq!(each, NODE_BYTES + 101 + 1 + 104, "path, data and name");
    for path in &paths {
        fixture.delete(path).unwrap();
    }
    fixture.apply();
    assert_eq!(fixture.tree.memory(), before);
}

#[test]
fn log_limit_allows_one_line_per_second_even_if_the_clock_goes_back() {
    let mut limit = LogLimit::default();
    let allowed = [5000, 5999, 6000, 1000].map(|now| limit.allows(now));
    assert_eq!(allowed, [true, false, true, true]);
}

#[test]
fn sequence_numbers_advance_while_creates_are_pending() {
    let mut fixture = Fixture::new();
    for expected in ["/n0000000000", "/n0000000001"] {
        fixture.create("/n", PersistentSequential).unwrap();
        assert_matches!(fixture.last().txn, Txn::Create(txn) if txn.path == expected);
    }
    fixture.apply();
    fixture.create("/n", EphemeralSequential).unwrap();
    assert_matches!(fixture.last().txn, Txn::Create(txn) if txn.path == "/n0000000002");
    assert_eq!(sequential_path("/n", -5), "/n-000000005");
    assert_eq!(sequential_path("/n", i32::MIN), "/n-2147483648");
}

#[test]
fn failed_multi_leaves_nothing_pending() {
    let mut fixture = Fixture::new();
    fixture.create("/a", Persistent).unwrap();
    let clear = SetDataRequest {
        data: None,
        ..set("/a", b"", 0)
    };
    let ops = vec![
        MultiOp::Create(create("/a/n", 2)),
        MultiOp::SetData(clear),
        MultiOp::Check(at("/a", 7)),
        MultiOp::Delete(at("/a", -1)),
    ];
    assert_eq!(fixture.multi(ops), Err(ErrorCode::BAD_VERSION));
    let Txn::Multi(parts) = fixture.last().txn else {
        panic!("no multi")
    };
    assert!(matches!(parts[0], Txn::Create(_)) && matches!(parts[1], Txn::SetData(_)));
    assert_eq!(parts[3], Txn::Error(ErrorCode::RUNTIME_INCONSISTENCY));
    fixture.create("/a/n", PersistentSequential).unwrap();
    assert_matches!(fixture.last().txn, Txn::Create(txn) if txn.path == "/a/n0000000000");
    assert_eq!(fixture.set("/a", 0), Ok(()));
    fixture.apply();
}

#[test]
fn multi_sees_its_own_changes() {
    let mut fixture = Fixture::new();
    let ops = vec![
        MultiOp::Create2(create("/m", 0)),
        MultiOp::SetData(set("/m", b"y", 0)),
        MultiOp::SetData(set("/m", b"y", 1)),
        MultiOp::Check(at("/m", 2)),
    ];
    assert_eq!(fixture.multi(ops), Ok(()));
    fixture.apply();
    assert_eq!(fixture.tree.get("/m").unwrap().stat().version, 2);
}

#[test]
fn close_session_deletes_pending_ephemerals_and_rejects_later_writes() {
    let mut fixture = Fixture::new();
    fixture.create("/a", Ephemeral).unwrap();
    fixture.create("/b", Ephemeral).unwrap();
    fixture.apply();
    fixture.create("/c", Ephemeral).unwrap();
    fixture.delete("/a").unwrap();
    fixture.internal(SESSION, ServerWrite::CloseSession);
    let Txn::CloseSession(Some(mut paths)) = fixture.last().txn else {
        panic!("no list")
    };
    paths.sort_unstable();
    assert_eq!(paths, ["/b", "/c"]);
    let rejected = fixture.create("/d", Persistent);
    assert_eq!(rejected, Err(ErrorCode::SESSION_EXPIRED));
    fixture.apply();
    let rejected = fixture.create("/d", Persistent);
    assert_eq!(rejected, Err(ErrorCode::SESSION_EXPIRED));
    assert_eq!(fixture.tree.len(), 4);
}

#[test]
fn pending_close_session_empties_only_the_parents_without_other_children() {
    let owner = SessionId(SESSION.0 + 1);
    let mut fixture = Fixture::new();
    fixture.internal(owner, ServerWrite::CreateSession(1000));
    for path in ["/emptied", "/shared", "/shared/kept"] {
        fixture.create(path, Persistent).unwrap();
    }
    for path in ["/emptied/a", "/emptied/b", "/shared/a", "/shared/b"] {
        let body = create(path, Ephemeral.number()).to_vec();
        let mut out = Vec::new();
        let preparer = &mut fixture.preparer;
        let requester = Fixture::requester(owner);
        preparer.prepare(&fixture.tree, requester, OpCode::Create, &body, &mut out);
        fixture.records.push(out);
    }
    fixture.apply();
    fixture.internal(owner, ServerWrite::CloseSession);
    assert_eq!(fixture.delete("/emptied"), Ok(()));
    assert_eq!(fixture.delete("/shared"), Err(ErrorCode::NOT_EMPTY));
    for path in ["/shared/a", "/shared/b"] {
        assert_eq!(fixture.create(path, Persistent), Ok(()), "{path}");
    }
    fixture.apply();
}

#[test]
fn pending_set_acl_decides_the_version_and_permissions_of_later_writes() {
    let grant = |perms, version| SetAclRequest {
        path: "/a",
        acl: Some(vec![Acl::world(perms)]),
        version,
    };
    let mut fixture = Fixture::new();
    fixture.create("/a", Persistent).unwrap();
    fixture.create("/a/old", Persistent).unwrap();
    fixture.apply();
    fixture
        .write(OpCode::SetAcl, &grant(Perms::ADMIN, 0))
        .unwrap();
    let denied = Err(ErrorCode::NO_AUTH);
    assert_eq!(fixture.set("/a", -1), denied);
    assert_eq!(fixture.create("/a/new", Persistent), denied);
    assert_eq!(fixture.delete("/a/old"), denied);
    assert_eq!(fixture.multi(vec![MultiOp::Check(at("/a", -1))]), denied);
    let stale = fixture.write(OpCode::SetAcl, &grant(Perms::ALL, 0));
    assert_eq!(stale, Err(ErrorCode::BAD_VERSION));
    assert_eq!(fixture.write(OpCode::SetAcl, &grant(Perms::ALL, 1)), Ok(()));
    assert_eq!(fixture.set("/a", 0), Ok(()));
    fixture.apply();
}

#[test]
fn close_session_spares_a_znode_that_replaces_its_ephemeral() {
    let owner = SessionId(SESSION.0 + 1);
    for mode in [Persistent, Ephemeral] {
        let mut fixture = Fixture::new();
        fixture.internal(owner, ServerWrite::CreateSession(1000));
        let body = create("/a", Ephemeral.number()).to_vec();
        let mut out = Vec::new();
        let preparer = &mut fixture.preparer;
        let requester = Fixture::requester(owner);
        preparer.prepare(&fixture.tree, requester, OpCode::Create, &body, &mut out);
        fixture.records.push(out);
        fixture.apply();
        fixture.delete("/a").unwrap();
        fixture.create("/a", mode).unwrap();
        fixture.internal(owner, ServerWrite::CloseSession);
        fixture.apply();
        assert!(fixture.tree.get("/a").is_some(), "{mode:?}");
    }
}

#[test]
fn create_mode_must_match_the_opcode() {
    let mut fixture = Fixture::new();
    let ttl = |flags, ttl| mortal("/t", b"x", flags, ttl);
    for (flags, time) in [(5, 0), (5, -1), (5, MAX_TTL + 1), (0, -1), (0, 5), (9, 5)] {
        let rejected = fixture.write(OpCode::CreateTtl, &ttl(flags, time));
        assert_eq!(rejected, Err(ErrorCode::BAD_ARGUMENTS), "{flags} {time}");
    }
    assert_eq!(fixture.write(OpCode::CreateTtl, &ttl(5, MAX_TTL)), Ok(()));
    let rejected = fixture.write(OpCode::Create, &create("/u", 5));
    assert_eq!(rejected, Err(ErrorCode::BAD_ARGUMENTS));
    let taken = fixture.write(OpCode::CreateContainer, &create("/c", 0));
    assert_eq!(taken, Ok(()));
    assert_eq!(fixture.write(OpCode::Create, &create("/p", 4)), Ok(()));
    fixture.apply();
    assert_eq!(fixture.tree.reapable_ids().len(), 2);
    fixture.preparer.rules.ttl_nodes = false;
    let rejected = fixture.write(OpCode::CreateTtl, &ttl(5, 1));
    assert_eq!(rejected, Err(ErrorCode::UNIMPLEMENTED));
}

#[test]
fn path_errors_follow_the_specified_order() {
    let mut fixture = Fixture::new();
    fixture.create("/a", Persistent).unwrap();
    for (path, err) in [
        ("", ErrorCode::BAD_ARGUMENTS),
        ("a", ErrorCode::BAD_ARGUMENTS),
        ("/", ErrorCode::NODE_EXISTS),
        ("/a/", ErrorCode::BAD_ARGUMENTS),
        ("/x/", ErrorCode::NO_NODE),
        ("/a/./b", ErrorCode::NO_NODE),
        ("/a/..", ErrorCode::BAD_ARGUMENTS),
    ] {
        assert_eq!(fixture.create(path, Persistent), Err(err), "{path:?}");
    }
    for path in [
        "/",
        "/zookeeper",
        "/zookeeper/quota",
        "/zookeeper/config",
        "x",
    ] {
        let deleted = fixture.delete(path);
        assert_eq!(deleted, Err(ErrorCode::BAD_ARGUMENTS), "{path:?}");
    }
    assert_eq!(fixture.create("/a/", PersistentSequential), Ok(()));
    fixture.apply();
    assert!(fixture.tree.get("/a/0000000000").is_some());
}

#[test]
fn quota_limits_node_without_a_target_is_rejected() {
    let mut fixture = Fixture::new();
    fixture.create("/zookeeper/quota/a", Persistent).unwrap();
    let limits = |parent: &str| format!("{parent}/zookeeper_limits");
    for parent in ["/zookeeper/quota", "/zookeeper"] {
        let created = fixture.create(&limits(parent), Persistent);
        assert_eq!(created, Err(ErrorCode::BAD_ARGUMENTS), "{parent}");
    }
    let taken = fixture.create(&limits("/zookeeper/quota/a"), Persistent);
    assert_eq!(taken, Ok(()));
    assert_eq!(fixture.create(&limits(""), Persistent), Ok(()));
}

#[test]
fn hard_quotas_are_enforced() {
    let mut fixture = Fixture::new();
    let text = b"count=-1,bytes=-1=;byteHardLimit=4;countHardLimit=2";
    fixture.create("/q", Persistent).unwrap();
    fixture.create("/zookeeper/quota/q", Persistent).unwrap();
    for (name, data) in [("zookeeper_limits", &text[..]), ("zookeeper_stats", b"")] {
        let path = format!("/zookeeper/quota/q/{name}");
        fixture
            .write(OpCode::Create, &znode(&path, data, 0))
            .unwrap();
    }
    fixture.apply();
    fixture.create("/q/1", Persistent).unwrap();
    fixture.apply();
    let rejected = fixture.create("/q/2", Persistent);
    assert_eq!(rejected, Err(ErrorCode::QUOTA_EXCEEDED));
    let big = set("/q/1", b"12345", -1);
    let rejected = fixture.write(OpCode::SetData, &big);
    assert_eq!(rejected, Err(ErrorCode::QUOTA_EXCEEDED));
    assert_eq!(fixture.delete("/q/1"), Ok(()));
}

#[test]
fn malformed_request_gets_no_zxid_unless_it_is_a_multi() {
    let mut fixture = Fixture::new();
    let nonsense = SetWatches {
        relative_zxid: 1,
        data: vec![],
        exist: vec![],
        child: vec![],
    };
    let last = fixture.preparer.last_zxid();
    let rejected = fixture.write(OpCode::SetAcl, &nonsense);
    assert_eq!(rejected, Err(ErrorCode::MARSHALLING_ERROR));
    assert_eq!(fixture.preparer.last_zxid(), last);
    let rejected = fixture.write(OpCode::Multi, &nonsense);
    assert_eq!(rejected, Err(ErrorCode::MARSHALLING_ERROR));
    assert_eq!(fixture.preparer.last_zxid(), last.next().unwrap());
}

#[test]
fn reconfig_is_rejected_on_a_standalone_server() {
    let mut fixture = Fixture::new();
    let request = ReconfigRequest {
        joining: None,
        leaving: Some("2"),
        new_members: None,
        config_id: -1,
    };
    let unimplemented = Err(ErrorCode::UNIMPLEMENTED);
    assert_eq!(fixture.write(OpCode::Reconfig, &request), unimplemented);
    fixture.preparer.rules.reconfig = false;
    let disabled = Err(ErrorCode::RECONFIG_DISABLED);
    assert_eq!(fixture.write(OpCode::Reconfig, &request), disabled);
    let mut nothing = Vec::new();
    let requester = Fixture::requester(SESSION);
    let Fixture { preparer, tree, .. } = &mut fixture;
    let prepared = preparer.prepare(tree, requester, OpCode::Reconfig, &[], &mut nothing);
    assert_eq!((prepared, nothing.len()), (None, 0), "it makes no request");
}

#[test]
fn oversized_txn_is_rejected_and_leaves_nothing_pending() {
    let mut fixture = Fixture::new();
    fixture.create("/a", Persistent).unwrap();
    // One short `auth` entry expands to a long identity.
    let ids = [Id::new("digest", format!("{}:hash", "u".repeat(1000)))];
    let auth = |path| CreateRequest {
        acl: Some(vec![Acl::new(Perms::ALL, "auth", "")]),
        ..create(path, 2)
    };
    let multi = |count| MultiRequest {
        ops: vec![MultiOp::Create(auth("/a/n")); count],
    };
    let rejected = Err(ErrorCode::BAD_ARGUMENTS);
    for (count, outcome) in [(4, rejected), (1000, rejected), (3, Ok(()))] {
        assert_eq!(
            fixture.write_as(&ids, OpCode::Multi, &multi(count)),
            outcome
        );
        assert_eq!(
            matches!(fixture.last().txn, Txn::Error(_)),
            outcome.is_err()
        );
    }
    let long = set("/a", &[0; LONGEST], 0);
    assert_eq!(fixture.write_as(&ids, OpCode::SetData, &long), rejected);
    assert_eq!(fixture.set("/a", 0), Ok(()));
    fixture.apply();
    assert!(fixture.tree.get("/a/n0000000002").is_some());
}

#[test]
fn close_session_lists_a_child_of_each_parent_when_truncated() {
    let mut fixture = Fixture::new();
    let mut parents = Vec::new();
    for n in 0..10 {
        let parent = format!("/parent{n}");
        fixture.create(&parent, Persistent).unwrap();
        for child in 0..100 {
            let path = format!("{parent}/{child}");
            fixture.create(&path, Ephemeral).unwrap();
        }
        parents.push(parent);
    }
    fixture.apply();
    fixture.internal(SESSION, ServerWrite::CloseSession);
    let record = record_body(fixture.records.last().unwrap());
    assert!((LONGEST - 100..=LONGEST).contains(&record.len()));
    let Txn::CloseSession(Some(paths)) = fixture.last().txn else {
        panic!("no list")
    };
    for parent in &parents {
        let children = paths
            .iter()
            .filter(|path| path::parent(path) == Some(parent));
        assert!(children.count() > 0, "{parent}");
    }
    // The unlisted ephemerals are also deleted, and the digest matches the transaction's.
    fixture.apply();
    assert_eq!(fixture.tree.ephemerals(SESSION).count(), 0);
    assert_eq!(fixture.tree.len(), 4 + parents.len());
}

/// Generates one of a few paths, up to two levels deep.
fn any_path() -> impl Strategy<Value = String> {
    (0..3, prop::option::of(0..3)).prop_map(|(parent, child)| {
        let child = child.map(|child| format!("/{child}"));
        format!("/{parent}{}", child.unwrap_or_default())
    })
}

proptest! {
    #[test]
    fn watch_events_can_be_derived_from_the_log(
        writes in prop::collection::vec((0..10, any_path(), any_path()), 1..60),
        together in any::<bool>(),
    ) {
        let mut fixture = Fixture::new();
        for (kind, path, other) in &writes {
            // Many of these fail, which also produces a transaction.
            let _ = match kind {
                0..=2 => fixture.create(path, CreateMode::Persistent),
                3 => fixture.create(path, CreateMode::Ephemeral),
                4 => fixture.create(path, CreateMode::PersistentSequential),
                5 => fixture.set(path, -1),
                6 => fixture.delete(path),
                7 | 8 => {
                    let ops = vec![
                        MultiOp::Create(create(path, CreateMode::Ephemeral.number())),
                        MultiOp::Create2(create(other, CreateMode::Persistent.number())),
                        MultiOp::Delete(at(other, -1)),
                    ];
                    fixture.multi(ops)
                }
                _ => {
                    fixture.internal(SESSION, ServerWrite::CloseSession);
                    fixture.internal(SESSION, ServerWrite::CreateSession(1000));
                    Ok(())
                }
            };
            if !together {
                fixture.apply();
            }
        }
        fixture.apply();
        let mut shown = Vec::new();
        for record in &fixture.records {
            let entry = TxnEntry::from_slice(record_body(record)).unwrap();
            let mut show = |event, path: &str| shown.push((event, path.to_owned()));
            prop_assert!(changes(&entry.txn, &mut show));
        }
        prop_assert_eq!(shown, fixture.events);
    }
}

/// A request body that is already encoded.
struct Body(Vec<u8>);

impl Encode for Body {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }
}

fn expecting(ops: Vec<MultiOp<'_>>, index: usize, czxid: Zxid) -> Body {
    let mut expectations = Expectations::default();
    expectations.set(index, czxid.0);
    Body([MultiRequest { ops }.to_vec(), expectations.to_vec()].concat())
}

/// One step in the life of the path `/a`.
#[derive(Debug, Clone)]
enum Event {
    Create,
    Delete,
    /// The oldest pending transaction is committed.
    Commit,
    /// A multi expects one of the znodes that the path has had, counted from the latest.
    Expect {
        age: usize,
        op: OpCode,
        is_first: bool,
        is_forwarded: bool,
    },
}

fn events() -> impl Strategy<Value = Event> {
    let ops = prop::sample::select(&[OpCode::SetData, OpCode::Check, OpCode::Delete]);
    let expect = (0..3_usize, ops, any::<[bool; 2]>());
    prop_oneof![
        1 => Just(Event::Create),
        1 => Just(Event::Delete),
        1 => Just(Event::Commit),
        2 => expect.prop_map(|(age, op, [is_first, is_forwarded])| {
            Event::Expect { age, op, is_first, is_forwarded }
        }),
    ]
}

proptest! {
    #[test]
    fn multi_applies_only_to_the_znode_that_it_expects(
        events in prop::collection::vec(events(), 0..60),
    ) {
        let mut fixture = Fixture::new();
        let (mut czxids, mut current, mut successes) = (Vec::new(), None, 0);
        fixture.create("/proof", Persistent).unwrap();
        for event in events {
            match event {
                Event::Create if fixture.create("/a", Persistent).is_ok() => {
                    current = Some(fixture.preparer.last_zxid());
                    czxids.extend(current);
                }
                Event::Delete if fixture.delete("/a").is_ok() => current = None,
                Event::Commit if fixture.applied < fixture.records.len() => fixture.apply_first(1),
                // An older age names no znode, because `/a` has not been created that often.
                Event::Expect { age, op, is_first, is_forwarded } if age < czxids.len() => {
                    let czxid = czxids[czxids.len() - 1 - age];
                    let mut ops = vec![MultiOp::Create2(create("/proof/", PersistentSequential.number()))];
                    let index = usize::from(!is_first);
                    ops.insert(index, match op {
                        OpCode::SetData => MultiOp::SetData(set("/a", b"new", -1)),
                        OpCode::Check => MultiOp::Check(at("/a", -1)),
                        _ => MultiOp::Delete(at("/a", -1)),
                    });
                    let mut body = expecting(ops, index, czxid);
                    if is_forwarded {
                        body = Body(body_without_stats(OpCode::Multi, &body.0).unwrap());
                    }
                    let expected = (current == Some(czxid)).ok_or(ErrorCode::NO_NODE);
                    prop_assert_eq!(fixture.write(OpCode::Multi, &body), expected);
                    successes += i32::from(expected.is_ok());
                    current.take_if(|_| expected.is_ok() && op == OpCode::Delete);
                }
                _ => {}
            }
        }
        fixture.apply();
        prop_assert_eq!(fixture.tree.get("/a").map(|it| it.persisted().czxid), current);
        prop_assert_eq!(fixture.tree.get("/proof").unwrap().persisted().cversion, successes);
    }
}

#[test]
fn single_write_takes_another_znode_than_it_expects_for_missing() {
    let mut fixture = Fixture::new();
    fixture.create("/a", Persistent).unwrap();
    let czxid = fixture.preparer.last_zxid().0;
    let mut write = |op, request: Vec<u8>, czxid| {
        let body = [request, Expectations::single(czxid).to_vec()].concat();
        fixture.write(op, &Body(body))
    };
    for version in [-1, 0, 7] {
        let outcome = write(
            OpCode::SetData,
            set("/a", b"new", version).to_vec(),
            czxid - 1,
        );
        assert_eq!(outcome, Err(ErrorCode::NO_NODE));
        let outcome = write(OpCode::Delete, at("/a", version).to_vec(), czxid - 1);
        assert_eq!(outcome, Err(ErrorCode::NO_NODE));
    }
    let outcome = write(OpCode::Create, create("/a", 0).to_vec(), czxid - 1);
    assert_eq!(outcome, Err(ErrorCode::NODE_EXISTS));
    write(OpCode::SetData, set("/a", b"new", 0).to_vec(), czxid).unwrap();
    write(OpCode::Delete, at("/a", 1).to_vec(), czxid).unwrap();
    fixture.apply();
}

#[test]
fn expectation_tells_a_client_without_permission_nothing() {
    let mut fixture = Fixture::new();
    let private = CreateRequest {
        acl: Some(vec![Acl::world(Perms::ADMIN)]),
        ..create("/a", Persistent.number())
    };
    fixture.write(OpCode::Create, &private).unwrap();
    for czxid in [fixture.preparer.last_zxid(), Zxid(1)] {
        let guess = expecting(vec![MultiOp::Check(at("/a", -1))], 0, czxid);
        assert_eq!(
            fixture.write(OpCode::Multi, &guess),
            Err(ErrorCode::NO_AUTH)
        );
    }
}

#[test]
fn multi_ignores_other_trailing_bytes_but_not_truncated_expectations() {
    let mut fixture = Fixture::new();
    fixture.create("/a", Persistent).unwrap();
    let ops = vec![MultiOp::Check(at("/a", -1))];
    let plain = MultiRequest { ops: ops.clone() }.to_vec();
    for length in 0..20 {
        let padded = Body([&plain[..], &vec![1; length]].concat());
        assert_eq!(fixture.write(OpCode::Multi, &padded), Ok(()));
    }
    let mut truncated = expecting(ops, 0, fixture.preparer.last_zxid());
    truncated.0.pop();
    let outcome = fixture.write(OpCode::Multi, &truncated);
    assert_eq!(outcome, Err(ErrorCode::MARSHALLING_ERROR));
}
