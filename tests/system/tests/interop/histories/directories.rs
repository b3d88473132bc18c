//! Directories of a standalone server in which files were renamed, replaced or emptied.

use quorate_proto::{ErrorCode, Zxid};
use quorate_testkit::apache::Apache;
use quorate_testkit::ours::Quorate;

use super::files::{File, Snapshot, Znode, create, log, set};
use super::servers::{
    assert_same, assert_survives_a_snapshot, connect, open_with_both, prepare, settings, walk,
};

/// A directory that both servers open.
struct State {
    name: &'static str,
    files: Vec<File>,
    trusts_empty: bool,
    /// The data of `/app/key`.
    data: &'static str,
}

/// Returns a zxid in the epoch of the backup.
fn zxid(counter: u32) -> Zxid {
    Zxid::new(7, counter)
}

/// Returns a snapshot of `/app` and `/app/key` at the second transaction of its epoch.
fn backup() -> Snapshot {
    let app = Znode::new("/app", zxid(1)).with(|app| {
        (app.stat.cversion, app.stat.pzxid) = (1, zxid(2));
    });
    Snapshot {
        znodes: vec![app, Znode::new("/app/key", zxid(2))],
        last_zxid: Some(zxid(2)),
        ..Snapshot::default()
    }
}

/// Returns a log that creates `/app` and `/app/key`.
fn whole_log(first: Zxid) -> File {
    log(first, &[create("/app", 1), create("/app/key", 1)])
}

fn states() -> Vec<State> {
    let state = |name, files: &[File], data| State {
        name,
        files: files.to_vec(),
        trusts_empty: false,
        data,
    };
    let (intact, restored) = (backup().named(zxid(2)), backup().named(Zxid(0)));
    let following = log(zxid(3), &[set("/app/key"), create("/app/later", 2)]);
    let no_bytes = |(name, _): File| (name, Vec::new());
    let empty_tree = Snapshot::default().named(Zxid(0));
    vec![
        state("backup as snapshot.0", &[backup().named(Zxid(0))], "old"),
        state(
            "backup as snapshot.0, with its following log",
            &[restored.clone(), following.clone()],
            "new",
        ),
        state(
            "backup as snapshot.0, with a log of writes since the restore",
            &[restored, log(Zxid(1), &[set("/app/key")])],
            "new",
        ),
        state(
            "snapshot renamed to a zxid after its following log",
            &[backup().named(Zxid::new(9, 1)), following.clone()],
            "old",
        ),
        state(
            "snapshot.0 of an empty tree, with an old log",
            &[empty_tree.clone(), whole_log(zxid(1))],
            "new",
        ),
        State {
            trusts_empty: true,
            ..state(
                "snapshot.0 of zero bytes, with snapshot.trust.empty",
                &[no_bytes(empty_tree), whole_log(Zxid(1))],
                "new",
            )
        },
        state(
            "last log without records",
            &[intact.clone(), following.clone(), log(zxid(5), &[])],
            "new",
        ),
        state(
            "last log of zero bytes",
            &[intact, following, no_bytes(log(zxid(5), &[]))],
            "new",
        ),
    ]
}

#[test]
fn repaired_directories_open_as_on_apache_and_keep_later_writes() {
    for state in states() {
        let name = state.name;
        eprintln!("opening: {name}");
        let settings = settings().with("snapshot.trust.empty", state.trusts_empty);
        let [apache, mut ours] = open_with_both(&settings, &state.files);
        assert_same(name, &walk(&apache), &walk(&ours));

        let mut client = connect(&ours);
        let expected = (ErrorCode::OK, state.data.into());
        assert_eq!(client.get("/app/key"), expected, "{name}");
        let codes = [
            client.set("/app", b"changed"),
            client.create("/app/key/child", b"", 0),
        ];
        assert_eq!(codes, [ErrorCode::OK; 2], "{name}");
        assert_survives_a_snapshot(name, &mut ours);
    }
}

#[test]
fn hole_in_the_log_is_rejected_by_both_servers() {
    for name in [zxid(2), Zxid(0)] {
        let files = [
            backup().named(name),
            log(zxid(3), &[set("/app")]),
            log(zxid(5), &[set("/app/key")]),
        ];
        let (status, output) = prepare(Apache::from_env(), &settings(), &files).fails_to_start();
        assert!(!status.success(), "{output}");
        let (status, output) = prepare(Quorate::from_env(), &settings(), &files).fails_to_start();
        assert!(!status.success(), "{output}");
        assert!(output.contains("transactions are missing"), "{output}");
    }
}
