//! Tests of the dynamic configuration files.

use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use super::*;
use crate::config::Source;
use crate::storage::mem_disk::{MemDisk, Verb};

const FIXTURE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/fixtures/apache-3.9.5/ensemble-member"
);

fn fixture(name: &str) -> String {
    std::fs::read_to_string(format!("{FIXTURE}/{name}")).unwrap()
}

fn membership(version: i64, ids: std::ops::RangeInclusive<u16>) -> Membership {
    let lines = ids.map(|id| {
        format!("server.{id}=127.0.0.1:252{id:02}:253{id:02}:participant;127.0.0.1:251{id:02}")
    });
    let lines: Vec<_> = lines.chain([format!("version={version:x}")]).collect();
    lines.join("\n").parse().unwrap()
}

/// Returns an in-memory disk with the fixture's configuration.
fn disk() -> MemDisk {
    let disk = MemDisk::new();
    for name in ["zoo.cfg", "zoo.cfg.dynamic.200000122"] {
        let content = fixture(&format!("conf/{name}"));
        disk.put(Path::new("conf").join(name), content.as_bytes());
    }
    disk.create_dir(Path::new("/data")).unwrap();
    disk
}

fn files(disk: &MemDisk) -> DynamicFiles {
    files_of(ServerId(2), disk)
}

fn files_of(id: ServerId, disk: &MemDisk) -> DynamicFiles {
    let disk = Arc::new(disk.clone());
    DynamicFiles {
        export: Some(Export::new(disk.clone(), id, "conf/zoo.cfg".into())),
        ..behind_lines(disk, id, Path::new("/data"))
    }
}

/// Returns the files of a member whose `server` lines are not in a file.
fn behind_lines(disk: Arc<dyn Disk>, id: ServerId, dir: &Path) -> DynamicFiles {
    DynamicFiles {
        has_operator: true,
        ..DynamicFiles::within(disk, id, dir)
    }
}

fn text(disk: &MemDisk, name: &str) -> Option<String> {
    let content = disk.get(Path::new("conf").join(name))?;
    Some(String::from_utf8(content).unwrap())
}

#[test]
fn dynamic_files_match_those_of_apache() {
    let disk = disk();
    let before = text(&disk, "zoo.cfg").unwrap();
    let config = membership(0x2_0000_0122, 1..=3);
    files(&disk).propose(&config).unwrap();
    let next = text(&disk, "zoo.cfg.dynamic.next").unwrap();
    assert_eq!(next, config.to_string());
    assert!(next.ends_with("\nversion=200000122"));

    files(&disk).activate(&config).unwrap();
    assert_eq!(text(&disk, "zoo.cfg.dynamic.next"), None);
    assert_eq!(
        text(&disk, "zoo.cfg.dynamic.200000122").unwrap(),
        fixture("conf/zoo.cfg.dynamic.200000122")
    );
    assert_eq!(text(&disk, "zoo.cfg").unwrap(), before);
    assert_eq!(text(&disk, "zoo.cfg.bak"), None);

    files(&disk)
        .activate(&membership(0x3_0000_0002, 2..=3))
        .unwrap();
    assert_eq!(
        text(&disk, "zoo.cfg").unwrap(),
        before.replace("200000122", "300000002")
    );
}

#[test]
fn joining_server_keeps_its_line_until_a_configuration_lists_it() {
    let disk = MemDisk::new();
    let (id, provisional) = (ServerId(4), membership(0, 1..=4));
    let before = provisional.members.to_string();
    disk.put("conf/zoo.cfg", before.as_bytes());
    disk.put("/data/myid", b"4");
    let restart = || files_of(id, &disk);
    let (old, new) = (
        membership(0x1_0000_0002, 1..=3),
        membership(0x1_0000_0007, 1..=4),
    );
    let mut files = restart();
    files.activate(&old).unwrap();
    files.propose(&new).unwrap();
    assert_eq!(text(&disk, "zoo.cfg"), Some(before));

    let mut files = restart();
    let loaded = files.load(provisional, Some(new.clone())).unwrap();
    assert_eq!(loaded, (old, Some(new.clone())));
    files.activate(&new).unwrap();
    assert!(
        text(&disk, "zoo.cfg")
            .unwrap()
            .contains("zoo.cfg.dynamic.100000007")
    );
}

#[test]
fn members_move_out_of_the_configuration_file() {
    let disk = MemDisk::new();
    let before = "# mine\r\ntickTime=1000\nserver.1=h1:1:2\\\n  :participant\nserver.2=h2:1:2\n\
        peerType=observer\nclientPort=2181\ngroup.1=1:2\nsecureClientPort=2281";
    disk.put("conf/zoo.cfg", before.as_bytes());
    disk.put("/data/myid", b"2");
    let config = membership(0x1_0000_0000, 1..=2);
    files(&disk).activate(&config).unwrap();
    assert_eq!(
        text(&disk, "zoo.cfg").unwrap(),
        "# mine\ntickTime=1000\nsecureClientPort=2281\n\
         dynamicConfigFile=conf/zoo.cfg.dynamic.100000000\n"
    );
    assert_eq!(text(&disk, "zoo.cfg.bak").unwrap(), before);

    let lines = "server.1=h1:1:2;2181\nserver.2=h2:1:2;2181;2281\nversion=100000005";
    files(&disk).activate(&lines.parse().unwrap()).unwrap();
    assert_eq!(
        text(&disk, "zoo.cfg").unwrap(),
        "# mine\ntickTime=1000\ndynamicConfigFile=conf/zoo.cfg.dynamic.100000005\n"
    );
}

#[test]
fn committed_and_proposed_configurations_survive_a_restart() {
    let configured = membership(0, 1..=3);
    let within = DynamicFiles::within(Arc::new(disk()), ServerId(2), Path::new("/data"));
    assert_eq!(
        within.load(configured.clone(), None).unwrap(),
        (configured.clone(), None)
    );
    for mut files in [within, files(&disk())] {
        let named = files.export.is_some();
        let (first, second) = (membership(0x9f, 1..=4), membership(0x101, 1..=2));
        files.propose(&first).unwrap();
        let loaded = files.load(configured.clone(), Some(first.clone()));
        assert_eq!(loaded.unwrap(), (configured.clone(), Some(first.clone())));
        files.activate(&first).unwrap();
        files.activate(&configured).unwrap();
        files.propose(&second).unwrap();
        // With a configuration file, the loader has already followed `dynamicConfigFile`.
        let configured = if named { &first } else { &configured };
        let loaded = files.load(configured.clone(), Some(second.clone()));
        assert_eq!(loaded.unwrap(), (first.clone(), Some(second.clone())));
        files.activate(&second).unwrap();
        files.propose(&first).unwrap();
        let configured = if named { &second } else { configured };
        let loaded = files.load(configured.clone(), Some(first)).unwrap();
        assert_eq!(loaded, (second, None));
    }
}

#[test]
fn reconfig_stays_proposed_while_the_history_contains_it() {
    let disk = disk();
    let mut files = files(&disk);
    let (kept, shown) = (0x3_0000_0002, 0x4_0000_0001);
    let committed = membership(0x2_0000_0122, 1..=3);
    let proposed = |files: &DynamicFiles, shown| {
        let loaded = files.load(committed.clone(), Some(membership(shown, 2..=3)));
        loaded.unwrap().1.map(|config| config.version.0)
    };
    assert_eq!(proposed(&files, shown), None, "nothing was proposed");

    files.await_tree(&committed).unwrap();
    assert_eq!(text(&disk, "zoo.cfg.dynamic.next"), None);
    files.await_tree(&membership(kept, 2..=3)).unwrap();
    assert_eq!(
        proposed(&files, kept),
        Some(kept),
        "the snapshot was installed"
    );
    let before = committed.version.0;
    assert_eq!(
        proposed(&files, before),
        None,
        "the snapshot was not installed"
    );
    assert_eq!(proposed(&files, kept), None, "the proposal was discarded");

    files.propose(&membership(kept, 1..=3)).unwrap();
    files.await_tree(&membership(shown, 2..=3)).unwrap();
    assert_eq!(
        proposed(&files, kept),
        Some(kept),
        "the history is the old one"
    );
    assert_eq!(
        proposed(&files, shown),
        Some(shown),
        "the snapshot was installed"
    );

    // A version at the start of an epoch is not a transaction in any history.
    let named = 0x5_0000_0000;
    files.propose(&membership(named, 1..=3)).unwrap();
    assert_eq!(proposed(&files, before), Some(named));
    files.activate(&membership(shown, 2..=3)).unwrap();
    assert_eq!(proposed(&files, shown), Some(named), "it is newer");
}

#[test]
fn activation_is_atomic_across_a_crash() {
    let (old, new) = (membership(0x2_0000_0122, 1..=3), membership(0x300, 1..=4));
    let whole = disk();
    files(&whole).activate(&new).unwrap();
    for nth in 1..=whole.syncs() {
        for seed in 0..20 {
            let disk = disk();
            disk.cut_power_at_sync(nth);
            // A failed export is not an error.
            let _ = files(&disk).activate(&new);
            let disk = disk.lose_power(seed);
            let zoo = text(&disk, "zoo.cfg").unwrap();
            let named = zoo.lines().last().unwrap().rsplit('/').next().unwrap();
            let members = text(&disk, named).unwrap();
            let committed = members.parse::<Membership>().unwrap().members;
            let expected = match named {
                "zoo.cfg.dynamic.200000122" => &old,
                "zoo.cfg.dynamic.300" => &new,
                other => panic!("{other}"),
            };
            assert_eq!(committed, expected.members);
        }
    }
}

#[test]
fn membership_survives_a_failed_export() {
    let disk = disk();
    let files = || files(&disk);
    let configured = membership(0x2_0000_0122, 1..=3);
    let before = text(&disk, "zoo.cfg");
    let first = membership(0x3_0000_0001, 1..=4);
    let second = membership(0x3_0000_0007, 1..=2);
    let mut member = files();
    // The directory is writable, but the file is a bind mount.
    // Each of the three files before it takes three operations.
    let at = disk.writes() + 11;
    disk.fail(Verb::Write, at, io::ErrorKind::ResourceBusy);
    member.activate(&first).unwrap();
    assert_eq!(text(&disk, "zoo.cfg"), before);
    assert_eq!(text(&disk, "zoo.cfg.tmp"), None);
    member.propose(&second).unwrap();
    let loaded = files().load(configured.clone(), Some(second.clone()));
    assert_eq!(loaded.unwrap(), (first, Some(second.clone())));

    files().activate(&second).unwrap();
    assert!(text(&disk, "zoo.cfg").unwrap().contains("300000007"));
    let loaded = files().load(second.clone(), Some(second.clone()));
    assert_eq!(loaded.unwrap(), (second, None));
}

#[test]
fn read_only_lines_apply_until_the_membership_has_changed() {
    let dir = Path::new("/data");
    let edited = membership(0, 1..=5);
    for (version, has_record, applies) in [
        (Zxid::new(1, 0), true, true),
        // Release 0.4.0 recorded no lines, and gave this version to a recovery.
        (Zxid::new(1, 0), false, true),
        (Zxid::new(100_001, 0), false, false),
        // A leader has given a version to the lines after a restore.
        (Zxid::new(100_001, 0), true, true),
        (Membership::recovery_version(200_001), true, false),
        (Zxid::new(210_002, 1), true, false),
    ] {
        let disk = Arc::new(disk());
        let files = || behind_lines(disk.clone(), ServerId(2), dir);
        if has_record {
            files().load(membership(0, 1..=3), None).unwrap();
        }
        let stored = membership(version.0, 1..=3);
        files().activate(&stored).unwrap();
        let expected = if applies { &edited } else { &stored };
        for _ in 0..2 {
            let loaded = files().load(edited.clone(), None).unwrap();
            assert_eq!(loaded, (expected.clone(), None), "{version:x}");
        }
    }
}

#[test]
fn members_that_were_never_its_own_lines_are_no_recovery_after_a_restore() {
    let disk = Arc::new(disk());
    let files = || behind_lines(disk.clone(), ServerId(2), Path::new("/data"));
    files().load(membership(0, 1..=3), None).unwrap();
    let adopted = membership(Zxid::new(499_687, 0).0, 1..=4);
    files().activate(&adopted).unwrap();
    let edited = membership(0, 1..=5);
    assert_eq!(files().load(edited.clone(), None).unwrap(), (edited, None));
}

#[test]
fn import_is_repeated_after_a_crash() {
    let template = membership(0, 1..=2);
    let exported = membership(0x2_0000_0122, 1..=3);
    let regenerated = || {
        let disk = disk();
        for file in ["conf/zoo.cfg", "conf/zoo.cfg.bak"] {
            disk.put(file, template.members.to_string().as_bytes());
        }
        disk
    };
    let start = |disk: &MemDisk| files(disk).load(template.clone(), Some(exported.clone()));
    let whole = regenerated();
    assert_eq!(start(&whole).unwrap().0, exported);
    for nth in 1..=whole.syncs() {
        for seed in 0..10 {
            let disk = regenerated();
            disk.cut_power_at_sync(nth);
            let _ = start(&disk);
            assert_eq!(start(&disk.lose_power(seed)).unwrap().0, exported);
        }
    }
}

#[test]
fn exported_files_are_unused_without_reconfig() {
    let disk = disk();
    disk.put("conf/zoo.cfg.dynamic.next", b"from an earlier life");
    let exported = disk.names("conf");
    let mut files = plain_files(&disk);
    let (configured, other) = (membership(0, 1..=3), membership(5, 1..=2));
    let loaded = files.load(configured.clone(), Some(other.clone()));
    assert_eq!(loaded.unwrap(), (configured, None));
    files.propose(&other).unwrap();
    files.store(&other).unwrap();
    files.activate(&other).unwrap();
    assert_eq!(disk.names("conf"), exported);
    assert_eq!(files.last_stored().unwrap(), Some(other));
}

/// Returns the files of a server without `reconfigEnabled`.
fn plain_files(disk: &MemDisk) -> DynamicFiles {
    let mut config = Config::new("/data");
    config.file = Some("conf/zoo.cfg".into());
    dynamic_files(Arc::new(disk.clone()), &config)
}

#[test]
fn damaged_membership_prevents_a_start_once_the_server_has_relied_on_it() {
    let disk = disk();
    let (lines, stored) = (membership(0, 1..=3), membership(1 << 32, 1..=3));
    disk.put("/data/members.dynamic.900000000", b"server.1=nonsense");
    plain_files(&disk).load(lines.clone(), None).unwrap();
    plain_files(&disk).store(&stored).unwrap();
    assert_eq!(plain_files(&disk).last_stored().unwrap(), Some(stored));

    disk.put("/data/members.dynamic.100000000", b"server.1=nonsense");
    let err = plain_files(&disk).load(lines, None).unwrap_err();
    assert!(err.to_string().contains("dynamic.100000000: "), "{err}");
}

#[test]
fn lines_with_the_same_quorums_replace_their_predecessor() {
    let disk = disk();
    for (epoch, servers) in [(1, 3), (2, 4), (3, 4)] {
        let stored = membership(epoch << 32, 1..=servers);
        plain_files(&disk).store(&stored).unwrap();
    }
    let versions = plain_files(&disk).store.files().versions().unwrap();
    assert_eq!(versions, [Zxid::new(1, 0), Zxid::new(3, 0)]);
}

#[test]
fn placeholder_stays_out_of_the_files_that_release_0_9_reads() {
    let disk = MemDisk::new();
    disk.put("conf/zoo.cfg", b"");
    disk.put("/data/myid", b"2");
    let parse = |text: &str| text.parse::<Membership>().unwrap();
    let lines = parse("server.1=h1:1:2\nserver.2=0.0.0.0:1:2");
    let config = parse("server.1=0.0.0.0:0:1\nserver.2=h2:1:2\nversion=100000000");
    files(&disk).propose(&config).unwrap();
    let loaded = files(&disk).load(lines.clone(), None).unwrap();
    assert_eq!(loaded, (lines.clone(), Some(config.clone())));
    assert!(disk.get("/data/members.dynamic.next").is_none());
    assert_eq!(disk.names("conf"), ["zoo.cfg"]);

    files(&disk).store(&config).unwrap();
    assert_eq!(files(&disk).last_stored().unwrap(), Some(config));
    assert_eq!(files(&disk).load(lines.clone(), None).unwrap().0, lines);
    assert!(disk.get("/data/members.dynamic.100000000").is_none());
}

#[test]
fn exported_proposal_of_lines_counts_only_beside_a_pointer() {
    let stale = membership(3 << 32, 1..=5);
    for (version, proposed) in [(0, None), (0x2_0000_0122, Some(stale.clone()))] {
        let disk = disk();
        disk.put("conf/zoo.cfg.dynamic.next", stale.to_string().as_bytes());
        let configured = membership(version, 1..=3);
        let loaded = files(&disk).load(configured.clone(), None).unwrap();
        assert_eq!(loaded, (configured, proposed));
    }
}

#[test]
fn imported_file_does_not_make_a_new_server_a_former_member() {
    let disk = disk();
    let configured = membership(0x2_0000_0122, 1..=3);
    let start = || files(&disk).start(configured.clone(), DataFacts::default());
    for _ in 0..2 {
        assert!(!start().unwrap().was_member);
    }
    files(&disk).activate(&membership(3 << 32, 1..=3)).unwrap();
    assert!(start().unwrap().was_member);
}

#[test]
fn lines_that_were_stored_after_a_restore_are_no_recovery() {
    let disk = disk();
    let stored = membership(Zxid::new(499_687, 0).0, 1..=3);
    plain_files(&disk).store(&stored).unwrap();
    let enabled = behind_lines(Arc::new(disk), ServerId(2), Path::new("/data"));
    let edited = membership(0, 1..=5);
    assert_eq!(enabled.load(edited.clone(), None).unwrap(), (edited, None));
}

#[test]
fn errors_name_the_broken_file() {
    for file in [
        "conf/zoo.cfg.dynamic.next",
        "/data/members.dynamic.next",
        "/data/members.dynamic.5",
        "/data/members.dynamic.0",
        "/data/members.exported",
    ] {
        let disk = disk();
        disk.put(file, b"server.1=nonsense");
        let err = files(&disk).load(membership(0, 1..=1), None).unwrap_err();
        assert!(err.to_string().contains(&format!("{file}: ")), "{err}");
    }
    let disk = disk();
    files(&disk).record_member().unwrap();
    disk.fail(Verb::Write, disk.writes() + 1, io::ErrorKind::StorageFull);
    let err = files(&disk).activate(&membership(1, 1..=2)).unwrap_err();
    assert!(err.to_string().contains("/data/members.dynamic.1"), "{err}");
}

#[test]
fn rewritten_configuration_file_can_be_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("zoo.cfg");
    let lines = format!(
        "dataDir={}\ninitLimit=10\nsyncLimit=5\nreconfigEnabled=true\nserver.1=127.0.0.1:1:2\nserver.2=127.0.0.1:3:4\nserver.3=127.0.0.1:5:6\n\
         clientPort=2181\n",
        dir.path().display()
    );
    std::fs::write(&path, lines).unwrap();
    std::fs::write(dir.path().join("myid"), "2").unwrap();
    let load = || Source::file(&path).load().unwrap().config;
    let mut files = DynamicFiles::new(&load());
    let config = membership(0x1_0000_0005, 1..=4);
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
    // Succeeds only for root.
    let _ = std::os::unix::fs::chown(&path, Some(1000), Some(1000));
    let access = |name: &str| {
        let file = dir.path().join(name).metadata().unwrap();
        (file.mode(), file.uid(), file.gid())
    };
    let before = access("zoo.cfg");
    files.activate(&config).unwrap();
    for name in ["zoo.cfg", "zoo.cfg.bak", "zoo.cfg.dynamic.100000005"] {
        assert_eq!(access(name), before, "{name}");
    }
    let again = load();
    let ensemble = again.ensemble.as_ref().unwrap();
    assert_eq!(Membership::from(ensemble), config);
    assert_eq!(again.client_port, Some(25102));
    let loaded = DynamicFiles::new(&again)
        .load(config.clone(), None)
        .unwrap();
    assert_eq!(loaded, (config, None));
}
