//! Snapshots that Apache ZooKeeper takes while subtrees are deleted and created again.
//!
//! It looks up each child by its path, so it can store an old parent with children of the new one.

use std::collections::BTreeMap;
use std::iter::repeat_with;
use std::process::Command;
use std::{fs, mem};

use fastrand::Rng;
use quorate_proto::jute::{DecodeError, Reader};
use quorate_proto::{
    Acl, CreateRequest, ErrorCode, MultiOp, MultiRequest, OpCode, Perms, PersistedStat,
    SetAclRequest, VersionRequest, Zxid, path,
};
use quorate_system_tests::differential::tree::Tree;
use quorate_testkit::apache::Apache;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{Home, ServerProcess};
use quorate_testkit::raw::{RawClient, znode};
use quorate_testkit::{eventually, seed};

use super::files::{self, File};
use super::servers::{assert_same, connect, open_with_both, prepare, settings, walk};

/// The number of directories that are compared.
const DIRECTORIES: usize = 4;

/// How many rounds of writes may pass before one overlaps with a snapshot in the right way. That is
/// a matter of chance, so a limit on time would give a busy machine fewer attempts.
const MAX_ROUNDS: usize = 1000;

const SUBTREES: [&str; 3] = ["/a", "/b", "/c"];

/// The size of a leaf's random data. Its compression keeps a snapshot busy within each subtree.
const LEAF_SIZE: usize = 30_000;

/// The number of different ACLs.
const ACLS: u8 = 4;

/// The number of leaves below each branch of a subtree.
const LEAVES: usize = 3;

#[test]
fn subtrees_recreated_during_a_snapshot_replay_as_on_apache() {
    for_each_directory(Replacement::Atomic, |files, live| {
        let [apache, ours] = open_with_both(&settings(), files).map(|server| walk(&server));
        assert_same("the live tree and Quorate's replay", live, &ours);
        assert_same("the replays of both servers", &apache, &ours);
    });
}

/// Apache ZooKeeper 3.9.6 is no reference here. If it replays the delete of a parent, but none of a
/// child in the snapshot, the new parent does not list that child.
#[test]
fn subtrees_recreated_in_steps_or_with_other_children_replay_to_the_live_tree() {
    for_each_directory(Replacement::Arbitrary, |files, live| {
        let mut ours = prepare(Quorate::from_env(), &settings(), files);
        ours.restart();
        assert_same("the live tree and Quorate's replay", live, &walk(&ours));
    });
}

/// How a subtree is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replacement {
    /// In one multi, with the same paths.
    Atomic,
    /// In one multi or in single requests, and with other leaves.
    Arbitrary,
}

/// Puts Apache ZooKeeper under load. Calls `check` with its files and its live tree after each
/// snapshot that has an old parent with a new child.
fn for_each_directory(replacement: Replacement, check: impl Fn(&[File], &Tree)) {
    let compressing = settings()
        .with("snapshot.compression.method", "gz")
        .with("forceSync", "no");
    let source = ServerProcess::start(Apache::from_env(), compressing);
    let mut writer = Writer::new(connect(&source), replacement);
    let mut examined = Zxid(0);
    for _ in 0..DIRECTORIES {
        // The writes stop after such a snapshot, because another round would hide a wrong replay.
        let snapshot = (0..MAX_ROUNDS).find_map(|_| {
            writer.recreate_subtrees();
            let newest = *files::zxids(source.home(), "snapshot.").last()?;
            let is_new = mem::replace(&mut examined, newest) < newest;
            (is_new && has_stale_parent(&stored_stats(source.home(), newest))).then_some(newest)
        });
        let snapshot = snapshot.expect("no snapshot has an old parent with a new child");
        check(&files_from(source.home(), snapshot), &walk(&source));
    }
}

/// A client that replaces the subtrees with random new ones.
struct Writer {
    client: RawClient,
    rng: Rng,
    replacement: Replacement,
    /// The paths in each subtree, parents first.
    paths: BTreeMap<&'static str, Vec<String>>,
}

impl Writer {
    fn new(mut client: RawClient, replacement: Replacement) -> Self {
        // Apache ZooKeeper cannot open a snapshot during which an ACL first came into use.
        for number in 0..ACLS {
            let path = format!("/acl-{number}");
            let request = CreateRequest {
                acl: acl(number),
                ..znode(&path, b"", 0)
            };
            assert_eq!(client.ask(OpCode::Create, &request), ErrorCode::OK);
        }
        Writer {
            client,
            rng: Rng::with_seed(seed()),
            replacement,
            paths: BTreeMap::new(),
        }
    }

    /// Replaces each subtree once, and then changes the data and the ACL of some of its znodes.
    fn recreate_subtrees(&mut self) {
        for root in SUBTREES {
            let new = self.subtree(root);
            let paths = new.iter().map(|(path, _)| path.clone()).collect();
            let old = self.paths.insert(root, paths).unwrap_or_default();
            let deletes = old.iter().rev();
            let deletes = deletes.map(|path| MultiOp::Delete(VersionRequest { path, version: -1 }));
            let creates = new.iter().map(|(path, data)| {
                MultiOp::Create(CreateRequest {
                    acl: acl(self.rng.u8(..ACLS)),
                    ..znode(path, data, 0)
                })
            });
            let ops = deletes.chain(creates).collect();
            self.execute(ops);

            let (changed, _) = self.rng.choice(&new).unwrap();
            assert_eq!(self.client.set(changed, b"changed"), ErrorCode::OK);
            let request = SetAclRequest {
                path: &self.rng.choice(&new).unwrap().0,
                acl: acl(self.rng.u8(..ACLS)),
                version: -1,
            };
            assert_eq!(self.client.ask(OpCode::SetAcl, &request), ErrorCode::OK);
        }
    }

    /// Returns the paths and the data of a new subtree.
    fn subtree(&mut self, root: &str) -> Vec<(String, Vec<u8>)> {
        let mut znodes = vec![(root.to_owned(), self.data(8))];
        let names = LEAVES + usize::from(self.replacement == Replacement::Arbitrary);
        for branch in 0..3 {
            znodes.push((format!("{root}/{branch}"), self.data(8)));
            for leaf in self.rng.choose_multiple(0..names, LEAVES) {
                znodes.push((format!("{root}/{branch}/{leaf}"), self.data(LEAF_SIZE)));
            }
        }
        znodes
    }

    fn data(&mut self, size: usize) -> Vec<u8> {
        let words = repeat_with(|| self.rng.u64(..).to_be_bytes());
        words.take(size / 8).collect::<Vec<_>>().into_flattened()
    }

    /// Executes the operations either in one multi, or as pipelined requests.
    fn execute(&mut self, ops: Vec<MultiOp<'_>>) {
        if self.replacement == Replacement::Atomic || self.rng.bool() {
            let code = self.client.ask(OpCode::Multi, &MultiRequest { ops });
            return assert_eq!(code, ErrorCode::OK);
        }
        for op in &ops {
            match op {
                MultiOp::Create(request) => self.client.post(1, OpCode::Create, request),
                MultiOp::Delete(request) => self.client.post(1, OpCode::Delete, request),
                other => unreachable!("{other:?}"),
            }
        }
        for _ in ops {
            assert_eq!(self.client.message().outcome(), (1, ErrorCode::OK));
        }
    }
}

fn acl(number: u8) -> Option<Vec<Acl<'static>>> {
    let distinct = Acl::new(Perms::READ, "ip", format!("127.0.0.{number}"));
    Some(vec![Acl::world(Perms::ALL), distinct])
}

fn snapshot_name(zxid: Zxid) -> String {
    format!("snapshot.{:x}.gz", zxid.0)
}

/// Waits until a snapshot is complete, and returns the stored stat of each znode in it.
fn stored_stats(home: &Home, snapshot: Zxid) -> BTreeMap<String, PersistedStat> {
    let file = files::directory(home).join(snapshot_name(snapshot));
    let content = eventually("the snapshot is complete", || {
        let output = Command::new("gzip").arg("-dc").arg(&file).output().unwrap();
        (output.status.success() && !output.stdout.is_empty()).then_some(output.stdout)
    });
    decode_stats(&content).unwrap()
}

fn decode_stats(snapshot: &[u8]) -> Result<BTreeMap<String, PersistedStat>, DecodeError> {
    const HEADER_SIZE: usize = 16;
    const SESSION_SIZE: usize = 12;
    let mut reader = Reader::new(snapshot);
    reader.take(HEADER_SIZE)?;
    for _ in 0..reader.read::<i32>()? {
        reader.take(SESSION_SIZE)?;
    }
    for _ in 0..reader.read::<i32>()? {
        let _key: i64 = reader.read()?;
        let _acl: Vec<Acl<'_>> = reader.read()?;
    }
    let mut stats = BTreeMap::new();
    loop {
        let path: &str = reader.read()?;
        if path == "/" {
            return Ok(stats);
        }
        let _data: Option<&[u8]> = reader.read()?;
        let _acl_key: i64 = reader.read()?;
        stats.insert(path.to_owned(), reader.read()?);
    }
}

/// Returns whether a znode is newer than the list of children that its parent was stored with.
fn has_stale_parent(stats: &BTreeMap<String, PersistedStat>) -> bool {
    stats.iter().any(|(path, stat)| {
        let parent = path::parent(path).and_then(|parent| stats.get(parent));
        parent.is_some_and(|parent| parent.pzxid < stat.czxid)
    })
}

/// Returns a snapshot, and the logs that a purge would keep for it.
fn files_from(home: &Home, snapshot: Zxid) -> Vec<File> {
    let logs = files::zxids(home, "log.");
    let first = logs.iter().rposition(|log| *log <= snapshot).unwrap();
    let logs = logs[first..].iter().map(|log| format!("log.{:x}", log.0));
    let read = |name: String| {
        let content = fs::read(files::directory(home).join(&name)).unwrap();
        (name, content)
    };
    logs.chain([snapshot_name(snapshot)]).map(read).collect()
}
