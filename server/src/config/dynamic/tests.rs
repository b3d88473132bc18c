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
    disk
}

fn files(disk: &MemDisk) -> DynamicFiles {
    let beside = Location::beside(Arc::new(disk.clone()), ServerId(2), "conf/zoo.cfg");
    DynamicFiles::at(vec![beside])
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
    disk.put("data/myid", b"4");
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let restart = || DynamicFiles {
        is_provisional: true,
        ..DynamicFiles::at(vec![
            Location::beside(Arc::clone(&shared), id, "conf/zoo.cfg"),
            Location::within(Arc::clone(&shared), id, Path::new("data")),
        ])
    };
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
    let disk = disk();
    disk.create_dir(Path::new("/data")).unwrap();
    let within = DynamicFiles::within(Arc::new(disk.clone()), ServerId(2), Path::new("/data"));
    assert_eq!(
        within.load(configured.clone(), None).unwrap(),
        (configured.clone(), None)
    );
    for mut files in [within, files(&disk)] {
        let named = files.locations[0].named;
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
            assert!(files(&disk).activate(&new).is_err());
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
fn dynamic_files_fall_back_to_the_data_directory() {
    let disk = disk();
    disk.create_dir(Path::new("/data")).unwrap();
    let files = || {
        DynamicFiles::at(vec![
            Location::beside(Arc::new(disk.clone()), ServerId(2), "conf/zoo.cfg"),
            Location::within(Arc::new(disk.clone()), ServerId(2), Path::new("/data")),
        ])
    };
    let configured = membership(0x2_0000_0122, 1..=3);
    let before = text(&disk, "zoo.cfg");
    let first = membership(0x3_0000_0001, 1..=4);
    let second = membership(0x3_0000_0007, 1..=2);
    let mut member = files();
    // The directory is writable, but the file is a bind mount.
    let at = disk.writes() + 2;
    disk.fail(Verb::Write, at, io::ErrorKind::ResourceBusy);
    member.activate(&first).unwrap();
    assert_eq!(text(&disk, "zoo.cfg"), before);
    assert_eq!(text(&disk, "zoo.cfg.tmp"), None);
    member.propose(&second).unwrap();
    assert_eq!(
        text(&disk, "zoo.cfg.dynamic.next"),
        None,
        "the fallback persists"
    );
    let loaded = files().load(configured.clone(), Some(second.clone()));
    assert_eq!(loaded.unwrap(), (first, Some(second.clone())));

    // After a restart, the original location is tried again.
    files().activate(&second).unwrap();
    assert!(text(&disk, "zoo.cfg").unwrap().contains("300000007"));
    let loaded = files().load(second.clone(), Some(second.clone()));
    assert_eq!(loaded.unwrap(), (second, None));
}

#[test]
fn server_lines_apply_until_the_membership_has_changed() {
    let disk = disk();
    disk.create_dir(Path::new("/data")).unwrap();
    let (shared, dir) = (Arc::new(disk.clone()), Path::new("/data"));
    let files = || DynamicFiles::behind_lines(shared.clone(), ServerId(2), dir);
    let (assigned, edited) = (membership(0x1_0000_0000, 1..=3), membership(0, 1..=5));
    let loaded = || {
        files()
            .load(edited.clone(), Some(assigned.clone()))
            .unwrap()
    };
    files().propose(&assigned).unwrap();
    files().activate(&assigned).unwrap();
    assert_eq!(disk.names("/data"), [""; 0]);

    // Release 0.4.0 stored both.
    let mut earlier = DynamicFiles::within(shared.clone(), ServerId(2), dir);
    earlier.activate(&assigned).unwrap();
    earlier.propose(&membership(0x2_0000_0000, 1..=3)).unwrap();
    assert_eq!(loaded(), (edited.clone(), None));
    assert_eq!(disk.names("/data"), [""; 0]);

    let recovered_by_0_4 = membership(Zxid::new(100_001, 0).0, 1..=2);
    earlier.activate(&recovered_by_0_4).unwrap();
    assert_eq!(loaded(), (recovered_by_0_4, None));
    for version in [Membership::recovery_version(200_001), Zxid::new(210_002, 1)] {
        let changed = membership(version.0, 2..=3);
        files().activate(&changed).unwrap();
        assert_eq!(loaded(), (changed, None));
    }
}

#[test]
fn dynamic_files_are_unused_without_reconfig() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    config.file = Some(dir.path().join("zoo.cfg"));
    let leftover = dir.path().join("zoo.cfg.dynamic.next");
    std::fs::write(&leftover, "from an earlier life").unwrap();
    let mut files = DynamicFiles::new(&config);
    let (configured, other) = (membership(0, 1..=3), membership(5, 1..=2));
    let loaded = files.load(configured.clone(), Some(other.clone()));
    assert_eq!(loaded.unwrap(), (configured, None));
    files.propose(&other).unwrap();
    files.activate(&other).unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    assert!(leftover.exists());
}

#[test]
fn errors_name_the_broken_file() {
    let disk = disk();
    disk.put("conf/zoo.cfg.dynamic.next", b"server.1=nonsense");
    let err = files(&disk).load(membership(0, 1..=1), None).unwrap_err();
    assert!(err.to_string().contains("conf/zoo.cfg.dynamic.next: "));
    disk.remove(Path::new("conf/zoo.cfg")).unwrap();
    let err = files(&disk).activate(&membership(1, 1..=1)).unwrap_err();
    assert!(err.to_string().contains("conf/zoo.cfg"), "{err}");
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
