use proptest::prelude::*;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{
    CreateRequest, EventType, MultiOp, MultiRequest, ReconfigRequest, SetWatches, TxnEntry, Zxid,
};
use quorate_testkit::raw::{self, mortal, znode};

use super::*;
use crate::storage::log::record_body;
use crate::tree::{Applied, changes};
use CreateMode::{Ephemeral, EphemeralSequential, Persistent, PersistentSequential};

const SESSION: SessionId = SessionId(0x0100_0000_0000_0001);

/// Bytes of the longest transaction.
const LONGEST: usize = 4000;

/// A preparer and the tree that it prepares for; applies only when told to.
struct Bench {
    tree: Tree,
    preparer: Preparer,
    records: Vec<Vec<u8>>,
    applied: usize,
    /// What watchers are told.
    told: Vec<(EventType, String)>,
}

impl Bench {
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
        let mut bench = Bench {
            tree,
            preparer,
            records: Vec::new(),
            applied: 0,
            told: Vec::new(),
        };
        bench.internal(SESSION, ServerWrite::CreateSession(1000));
        bench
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

    /// Prepares a request; answers the error of its transaction.
    fn write(&mut self, op: OpCode, request: &impl Encode) -> Result<(), ErrorCode> {
        self.write_as(&[], op, request)
    }

    /// The same, for a client that has proved these identities.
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

    /// Applies everything that is pending; each transaction must leave the digest it carries.
    fn apply(&mut self) {
        for record in &self.records[self.applied..] {
            let entry = TxnEntry::from_slice(record_body(record)).unwrap();
            let applied = self.tree.apply(&entry.header, &entry.txn, &mut self.told);
            let has_failed = matches!(applied, Applied::Failed(_));
            assert_eq!(has_failed, matches!(entry.txn, Txn::Error(_)));
            if let Some(digest) = entry.digest {
                assert_eq!(self.tree.digest(), digest, "behind {entry:?}");
            }
        }
        self.applied = self.records.len();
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
fn pending_changes_count_as_done() {
    let mut bench = Bench::new();
    assert_eq!(bench.create("/a/b", Persistent), Err(ErrorCode::NO_NODE));
    assert_eq!(bench.create("/a", Persistent), Ok(()));
    assert_eq!(bench.create("/a", Persistent), Err(ErrorCode::NODE_EXISTS));
    assert_eq!(bench.create("/a/b", Ephemeral), Ok(()));
    assert_eq!(bench.delete("/a"), Err(ErrorCode::NOT_EMPTY));
    assert_eq!(bench.set("/a", 0), Ok(()));
    assert_eq!(bench.set("/a", 0), Err(ErrorCode::BAD_VERSION));
    let refused = bench.create("/a/b/c", Persistent);
    assert_eq!(refused, Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS));
    assert_eq!(bench.delete("/a/b"), Ok(()));
    assert_eq!(bench.delete("/a"), Ok(()));
    assert_eq!(bench.set("/a", -1), Err(ErrorCode::NO_NODE));
    bench.apply();
    assert_eq!(bench.tree.len(), 4);
}

#[test]
fn sequence_numbers_go_on_while_creates_are_pending() {
    let mut bench = Bench::new();
    for expected in ["/n0000000000", "/n0000000001"] {
        bench.create("/n", PersistentSequential).unwrap();
        assert!(matches!(bench.last().txn, Txn::Create(txn) if txn.path == expected));
    }
    bench.apply();
    bench.create("/n", EphemeralSequential).unwrap();
    assert!(matches!(bench.last().txn, Txn::Create(txn) if txn.path == "/n0000000002"));
    assert_eq!(sequential_path("/n", -5), "/n-000000005");
    assert_eq!(sequential_path("/n", i32::MIN), "/n-2147483648");
}

#[test]
fn a_multi_that_fails_leaves_nothing_pending() {
    let mut bench = Bench::new();
    bench.create("/a", Persistent).unwrap();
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
    assert_eq!(bench.multi(ops), Err(ErrorCode::BAD_VERSION));
    let Txn::Multi(parts) = bench.last().txn else {
        panic!("no multi")
    };
    assert!(matches!(parts[0], Txn::Create(_)) && matches!(parts[1], Txn::SetData(_)));
    assert_eq!(parts[3], Txn::Error(ErrorCode::RUNTIME_INCONSISTENCY));
    bench.create("/a/n", PersistentSequential).unwrap();
    assert!(matches!(bench.last().txn, Txn::Create(txn) if txn.path == "/a/n0000000000"));
    assert_eq!(bench.set("/a", 0), Ok(()));
    bench.apply();
}

#[test]
fn a_multi_sees_its_own_changes() {
    let mut bench = Bench::new();
    let ops = vec![
        MultiOp::Create2(create("/m", 0)),
        MultiOp::SetData(set("/m", b"y", 0)),
        MultiOp::SetData(set("/m", b"y", 1)),
        MultiOp::Check(at("/m", 2)),
    ];
    assert_eq!(bench.multi(ops), Ok(()));
    bench.apply();
    assert_eq!(bench.tree.get("/m").unwrap().stat().version, 2);
}

#[test]
fn closing_a_session_takes_pending_ephemerals_along_and_ends_its_writes() {
    let mut bench = Bench::new();
    bench.create("/a", Ephemeral).unwrap();
    bench.create("/b", Ephemeral).unwrap();
    bench.apply();
    bench.create("/c", Ephemeral).unwrap();
    bench.delete("/a").unwrap();
    bench.internal(SESSION, ServerWrite::CloseSession);
    let Txn::CloseSession(Some(mut paths)) = bench.last().txn else {
        panic!("no list")
    };
    paths.sort_unstable();
    assert_eq!(paths, ["/b", "/c"]);
    let refused = bench.create("/d", Persistent);
    assert_eq!(refused, Err(ErrorCode::SESSION_EXPIRED));
    bench.apply();
    let refused = bench.create("/d", Persistent);
    assert_eq!(refused, Err(ErrorCode::SESSION_EXPIRED));
    assert_eq!(bench.tree.len(), 4);
}

#[test]
fn modes_and_opcodes_must_fit() {
    let mut bench = Bench::new();
    let ttl = |flags, ttl| mortal("/t", b"x", flags, ttl);
    for (flags, time) in [(5, 0), (5, -1), (5, MAX_TTL + 1), (0, -1), (0, 5), (9, 5)] {
        let refused = bench.write(OpCode::CreateTtl, &ttl(flags, time));
        assert_eq!(refused, Err(ErrorCode::BAD_ARGUMENTS), "{flags} {time}");
    }
    assert_eq!(bench.write(OpCode::CreateTtl, &ttl(5, MAX_TTL)), Ok(()));
    let refused = bench.write(OpCode::Create, &create("/u", 5));
    assert_eq!(refused, Err(ErrorCode::BAD_ARGUMENTS));
    let taken = bench.write(OpCode::CreateContainer, &create("/c", 0));
    assert_eq!(taken, Ok(()));
    assert_eq!(bench.write(OpCode::Create, &create("/p", 4)), Ok(()));
    bench.apply();
    assert_eq!(bench.tree.reapable_ids().len(), 2);
    bench.preparer.rules.ttl_nodes = false;
    let refused = bench.write(OpCode::CreateTtl, &ttl(5, 1));
    assert_eq!(refused, Err(ErrorCode::UNIMPLEMENTED));
}

#[test]
fn paths_are_refused_in_the_order_of_the_documentation() {
    let mut bench = Bench::new();
    bench.create("/a", Persistent).unwrap();
    for (path, err) in [
        ("", ErrorCode::BAD_ARGUMENTS),
        ("a", ErrorCode::BAD_ARGUMENTS),
        ("/", ErrorCode::NODE_EXISTS),
        ("/a/", ErrorCode::BAD_ARGUMENTS),
        ("/x/", ErrorCode::NO_NODE),
        ("/a/./b", ErrorCode::NO_NODE),
        ("/a/..", ErrorCode::BAD_ARGUMENTS),
    ] {
        assert_eq!(bench.create(path, Persistent), Err(err), "{path:?}");
    }
    for path in [
        "/",
        "/zookeeper",
        "/zookeeper/quota",
        "/zookeeper/config",
        "x",
    ] {
        let deleted = bench.delete(path);
        assert_eq!(deleted, Err(ErrorCode::BAD_ARGUMENTS), "{path:?}");
    }
    assert_eq!(bench.create("/a/", PersistentSequential), Ok(()));
    bench.apply();
    assert!(bench.tree.get("/a/0000000000").is_some());
}

#[test]
fn limits_of_nothing_are_refused() {
    let mut bench = Bench::new();
    bench.create("/zookeeper/quota/a", Persistent).unwrap();
    let limits = |parent: &str| format!("{parent}/zookeeper_limits");
    for parent in ["/zookeeper/quota", "/zookeeper"] {
        let created = bench.create(&limits(parent), Persistent);
        assert_eq!(created, Err(ErrorCode::BAD_ARGUMENTS), "{parent}");
    }
    let taken = bench.create(&limits("/zookeeper/quota/a"), Persistent);
    assert_eq!(taken, Ok(()));
    assert_eq!(bench.create(&limits(""), Persistent), Ok(()));
}

#[test]
fn hard_quotas_are_enforced() {
    let mut bench = Bench::new();
    let text = b"count=-1,bytes=-1=;byteHardLimit=4;countHardLimit=2";
    bench.create("/q", Persistent).unwrap();
    bench.create("/zookeeper/quota/q", Persistent).unwrap();
    for (name, data) in [("zookeeper_limits", &text[..]), ("zookeeper_stats", b"")] {
        let path = format!("/zookeeper/quota/q/{name}");
        bench.write(OpCode::Create, &znode(&path, data, 0)).unwrap();
    }
    bench.apply();
    bench.create("/q/1", Persistent).unwrap();
    bench.apply();
    let refused = bench.create("/q/2", Persistent);
    assert_eq!(refused, Err(ErrorCode::QUOTA_EXCEEDED));
    let big = set("/q/1", b"12345", -1);
    let refused = bench.write(OpCode::SetData, &big);
    assert_eq!(refused, Err(ErrorCode::QUOTA_EXCEEDED));
    assert_eq!(bench.delete("/q/1"), Ok(()));
}

#[test]
fn bytes_that_make_no_request_get_no_number_unless_they_claim_to_be_a_multi() {
    let mut bench = Bench::new();
    let nonsense = SetWatches {
        relative_zxid: 1,
        data: vec![],
        exist: vec![],
        child: vec![],
    };
    let last = bench.preparer.last_zxid();
    let refused = bench.write(OpCode::SetAcl, &nonsense);
    assert_eq!(refused, Err(ErrorCode::MARSHALLING_ERROR));
    assert_eq!(bench.preparer.last_zxid(), last);
    let refused = bench.write(OpCode::Multi, &nonsense);
    assert_eq!(refused, Err(ErrorCode::MARSHALLING_ERROR));
    assert_eq!(bench.preparer.last_zxid(), last.next().unwrap());
}

#[test]
fn a_server_that_stands_alone_has_no_members_to_change() {
    let mut bench = Bench::new();
    let request = ReconfigRequest {
        joining: None,
        leaving: Some("2"),
        new_members: None,
        config_id: -1,
    };
    let unimplemented = Err(ErrorCode::UNIMPLEMENTED);
    assert_eq!(bench.write(OpCode::Reconfig, &request), unimplemented);
    bench.preparer.rules.reconfig = false;
    let disabled = Err(ErrorCode::RECONFIG_DISABLED);
    assert_eq!(bench.write(OpCode::Reconfig, &request), disabled);
    let mut nothing = Vec::new();
    let requester = Bench::requester(SESSION);
    let Bench { preparer, tree, .. } = &mut bench;
    let prepared = preparer.prepare(tree, requester, OpCode::Reconfig, &[], &mut nothing);
    assert_eq!((prepared, nothing.len()), (None, 0), "it makes no request");
}

#[test]
fn what_followers_would_not_take_is_refused_and_leaves_nothing_pending() {
    let mut bench = Bench::new();
    bench.create("/a", Persistent).unwrap();
    // One short entry stands for a long identity.
    let ids = [Id::new("digest", format!("{}:hash", "u".repeat(1000)))];
    let auth = |path| CreateRequest {
        acl: Some(vec![Acl::new(Perms::ALL, "auth", "")]),
        ..create(path, 2)
    };
    let multi = |count| MultiRequest {
        ops: vec![MultiOp::Create(auth("/a/n")); count],
    };
    let refused = Err(ErrorCode::BAD_ARGUMENTS);
    for (count, outcome) in [(4, refused), (1000, refused), (3, Ok(()))] {
        assert_eq!(bench.write_as(&ids, OpCode::Multi, &multi(count)), outcome);
        assert_eq!(matches!(bench.last().txn, Txn::Error(_)), outcome.is_err());
    }
    let long = set("/a", &[0; LONGEST], 0);
    assert_eq!(bench.write_as(&ids, OpCode::SetData, &long), refused);
    assert_eq!(bench.set("/a", 0), Ok(()));
    bench.apply();
    assert!(bench.tree.get("/a/n0000000002").is_some());
}

#[test]
fn a_session_with_more_ephemerals_than_fit_lists_some_of_each_parent() {
    let mut bench = Bench::new();
    let mut parents = Vec::new();
    for n in 0..10 {
        let parent = format!("/parent{n}");
        bench.create(&parent, Persistent).unwrap();
        for child in 0..100 {
            let path = format!("{parent}/{child}");
            bench.create(&path, Ephemeral).unwrap();
        }
        parents.push(parent);
    }
    bench.apply();
    bench.internal(SESSION, ServerWrite::CloseSession);
    let record = record_body(bench.records.last().unwrap());
    assert!((LONGEST - 100..=LONGEST).contains(&record.len()));
    let Txn::CloseSession(Some(paths)) = bench.last().txn else {
        panic!("no list")
    };
    for parent in &parents {
        let children = paths
            .iter()
            .filter(|path| path::parent(path) == Some(parent));
        assert!(children.count() > 0, "{parent}");
    }
    // The rest goes as well, and leaves the digest that the transaction carries.
    bench.apply();
    assert_eq!(bench.tree.ephemerals(SESSION).count(), 0);
    assert_eq!(bench.tree.len(), 4 + parents.len());
}

/// Whom a write concerns: one of a few znodes, two levels deep.
fn place() -> impl Strategy<Value = String> {
    (0..3, prop::option::of(0..3)).prop_map(|(parent, child)| {
        let child = child.map(|child| format!("/{child}"));
        format!("/{parent}{}", child.unwrap_or_default())
    })
}

proptest! {
    #[test]
    fn the_log_shows_all_that_watchers_were_told(
        writes in prop::collection::vec((0..10, place(), place()), 1..60),
        together in any::<bool>(),
    ) {
        let mut bench = Bench::new();
        for (kind, path, other) in &writes {
            // Many of them fail, which is a transaction, too.
            let _ = match kind {
                0..=2 => bench.create(path, CreateMode::Persistent),
                3 => bench.create(path, CreateMode::Ephemeral),
                4 => bench.create(path, CreateMode::PersistentSequential),
                5 => bench.set(path, -1),
                6 => bench.delete(path),
                7 | 8 => {
                    let ops = vec![
                        MultiOp::Create(create(path, CreateMode::Ephemeral.number())),
                        MultiOp::Create2(create(other, CreateMode::Persistent.number())),
                        MultiOp::Delete(at(other, -1)),
                    ];
                    bench.multi(ops)
                }
                _ => {
                    bench.internal(SESSION, ServerWrite::CloseSession);
                    bench.internal(SESSION, ServerWrite::CreateSession(1000));
                    Ok(())
                }
            };
            if !together {
                bench.apply();
            }
        }
        bench.apply();
        let mut shown = Vec::new();
        for record in &bench.records {
            let entry = TxnEntry::from_slice(record_body(record)).unwrap();
            let mut show = |event, path: &str| shown.push((event, path.to_owned()));
            prop_assert!(changes(&entry.txn, &mut show));
        }
        prop_assert_eq!(shown, bench.told);
    }
}
