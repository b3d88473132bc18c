//! The offline `log` and `snapshot` commands, run on files written by Apache ZooKeeper.

#![allow(
    clippy::unwrap_used,
    reason = "the helpers of a test fail it like the test itself"
)]

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_testkit::environment;
use quorate_testkit::program::CommandOutput;
use serde_json::Value;
use tempfile::TempDir;

fn run(arguments: &[&str]) -> CommandOutput {
    CommandOutput::by(environment::command(crate::PROGRAM).args(arguments))
}

/// Returns a fixture's data directory and its manifest of expected contents.
fn fixture(name: &str) -> (PathBuf, Value) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/apache-3.9.5");
    let dir = fixtures.join(name);
    let manifest = fs::read(dir.join("manifest.json")).unwrap();
    (dir.join("data"), serde_json::from_slice(&manifest).unwrap())
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Lists the snapshots in a data directory.
fn snapshots(data: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data.join("version-2")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    files
        .filter(|file| text(file).contains("snapshot."))
        .collect()
}

/// Parses a command's output as one JSON object per line.
fn objects(said: &CommandOutput) -> Vec<Value> {
    let lines = said.out.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn log_dump_prints_text_and_json() {
    let (data, manifest) = fixture("standalone-plain");
    let said = run(&["log", "dump", "--json", "--data", text(&data)]);
    let transactions = objects(said.ends_with(0));
    let last = &manifest["recovered"]["lastZxid"];
    let zxids: Vec<i64> = transactions
        .iter()
        .map(|transaction| transaction["zxid"].as_i64().unwrap())
        .collect();
    assert_eq!(zxids, (1..=zxids.len() as i64).collect::<Vec<_>>());
    let last = last.as_i64().unwrap_or_else(|| {
        let hex = last.as_str().unwrap().trim_start_matches("0x");
        i64::from_str_radix(hex, 16).unwrap()
    });
    assert_eq!(zxids.last(), Some(&last));
    let types = |name: &str| transactions.iter().filter(|t| t["type"] == name).count();
    for name in [
        "createSession",
        "closeSession",
        "create",
        "create2",
        "createContainer",
        "createTTL",
        "delete",
        "setData",
        "setACL",
        "multi",
        "error",
    ] {
        assert!(types(name) > 0, "{name}");
    }
    let second = run(&["log", "dump", "--from", "0x2", "--to", "2", text(&data)]);
    let words = format!(
        "cxid {:#x} zxid 0x2 ",
        transactions[1]["cxid"].as_i64().unwrap()
    );
    second.ends_with(0).has(&words).has("Z session 0x");
    assert_eq!(second.out.lines().count(), 1);
}

#[test]
fn log_verify_tolerates_a_torn_tail_but_not_a_bad_checksum() {
    for name in ["torn-tail-cut", "torn-tail-zero"] {
        let (data, _) = fixture(name);
        run(&["log", "verify", text(&data)])
            .ends_with(0)
            .has("were being written when the server stopped")
            .has("0 errors, 1 warning\n");
        run(&["log", "dump", text(&data)]).ends_with(0);
    }
    let (data, _) = fixture("crc-error");
    run(&["log", "verify", text(&data)])
        .ends_with(1)
        .has("log.190 at offset 16: a record was corrupted")
        .has("transactions are missing in the log (0x191 after 0x18f)")
        .has("2 errors");
    // Records after the corrupt one are still printed.
    let log = data.join("version-2/log.190");
    run(&["log", "dump", text(&log)])
        .ends_with(1)
        .has("zxid 0x191 ");
}

#[test]
fn log_verify_prints_ok_only_for_intact_files() {
    let (data, _) = fixture("crc-error");
    let said = run(&["log", "verify", text(&data)]);
    let intact = said.out.lines().filter(|line| line.starts_with("ok "));
    let files = Vec::from_iter(intact.filter_map(|line| line.split_whitespace().nth(1)));
    assert!(!files.is_empty() && !files.contains(&"log.190"), "{said:?}");
}

#[test]
fn log_verify_reports_a_missing_file_as_a_gap() {
    let (data, _) = fixture("standalone-plain");
    let logs = ["log.1", "log.a6"].map(|name| data.join("version-2").join(name));
    run(&["log", "verify", text(&logs[1]), text(&logs[0])])
        .ends_with(1)
        .has("transactions are missing in the log (0xa6 after");
    let empty = TempDir::new().unwrap();
    run(&["log", "verify", text(empty.path())])
        .ends_with(1)
        .has("no transaction log (log.HEX) found");
    run(&["log", "verify", "none"])
        .ends_with(1)
        .has("cannot open none");
}

#[test]
fn snapshot_dump_and_verify_support_every_compression() {
    for (name, newest) in [
        ("standalone-plain", "snapshot."),
        ("standalone-gzip", ".gz"),
        ("standalone-snappy", ".snappy"),
        ("standalone-nodigest", "snapshot."),
    ] {
        let (data, _) = fixture(name);
        run(&["snapshot", "verify", text(&data)])
            .ends_with(0)
            .has("0 errors");
        let mut files = snapshots(&data).into_iter();
        let file = files.find(|file| text(file).contains(newest)).unwrap();
        let said = run(&["snapshot", "dump", "--json", "--data", text(&file)]);
        let objects = objects(said.ends_with(0));
        let znode = |path: &str| objects.iter().find(|object| object["path"] == path);
        assert_eq!(znode("/").unwrap()["czxid"], 0);
        assert!(znode("/zookeeper/quota").is_some());
        run(&["snapshot", "dump", text(&file)])
            .ends_with(0)
            .has("\n/zookeeper acl=");
    }
}

#[test]
fn snapshot_corruption_is_reported() {
    let (data, _) = fixture("standalone-plain");
    let dir = TempDir::new().unwrap();
    let copy = dir.path().join("a-copy");
    let mut content = fs::read(data.join("version-2/snapshot.0")).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    fs::write(&copy, &content).unwrap();
    for command in ["dump", "verify"] {
        run(&["snapshot", command, text(&copy)])
            .ends_with(1)
            .has("is corrupt at offset");
    }
}

#[test]
fn snapshot_diff_lists_created_and_deleted_znodes() {
    let (data, _) = fixture("standalone-plain");
    let mut snapshots = snapshots(&data);
    snapshots.sort_by_key(|file| fs::metadata(file).unwrap().len());
    let (first, last) = (text(&snapshots[0]), text(snapshots.last().unwrap()));
    let grown = run(&["snapshot", "diff", first, last]);
    grown.ends_with(1).has("\n= / znodes=4->");
    let count = |said: &CommandOutput, sign: &str| {
        let lines = said.out.lines();
        lines.filter(|line| line.starts_with(sign)).count()
    };
    let created = count(&grown, "+ ");
    assert!(created > 10);
    let shrunk = run(&["snapshot", "diff", last, first]);
    assert_eq!(count(&shrunk, "- "), created);
    let same = run(&["snapshot", "diff", last, last]);
    assert_eq!(same.ends_with(0).out, "");
    run(&["snapshot", "sizes", last])
        .ends_with(0)
        .has("/zookeeper znodes=");
}
