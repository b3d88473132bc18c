//! `cluster backup` and `cluster restore`.

use super::*;

#[test]
#[ignore = "slow"]
fn restore_returns_the_ensemble_to_its_backup() {
    let site = Site::running(3);
    client(&site, 1).create("/kept", b"x", 0);
    let said = site.cluster("backup backups");
    said.ends_with(0);
    assert_eq!(said.out.matches("has this data").count(), 3, "{}", said.out);
    let backup = backup(&said);
    site.command(&format!("snapshot verify {backup}"))
        .ends_with(0)
        .has("digest matches at zxid 0x");
    client(&site, 2).create("/later", b"x", 0);

    site.restore(&backup)
        .ends_with(0)
        .has("server 3 restored")
        .has("all servers are serving");
    assert_all_restored(&site);

    // Stopped servers can be backed up too.
    site.cluster("stop").ends_with(0);
    let said = site.cluster("backup backups");
    said.ends_with(0).has("has this data");
}

#[test]
#[ignore = "slow"]
fn restore_that_failed_partway_can_be_repeated() {
    let site = Site::running(3);
    client(&site, 1).create("/kept", b"x", 0);
    let backup = site.back_up();
    client(&site, 2).create("/later", b"x", 0);

    // Server 3 cannot move its data aside, which is detected before any server is stopped.
    let replaced = site.path("zk/server-3/data/replaced");
    fs::write(&replaced, "in the way").unwrap();
    site.restore(&backup)
        .ends_with(1)
        .has("server 3 was not restored")
        .has("replaced is not a directory")
        .has("no server was stopped");
    site.assert_serving(3, 3);
    fs::remove_file(replaced).unwrap();

    site.cluster("stop").ends_with(0);
    let obstacle = obstruct_restore(&site, 3);
    site.restore(&backup)
        .ends_with(1)
        .has("server 2 restored")
        .has("server 3 was not restored")
        .has("repeat this command");
    site.cluster("start --wait 5")
        .ends_with(1)
        .has("the ensemble is being restored from this backup");
    site.cluster("stop").ends_with(0);
    fs::remove_dir(obstacle).unwrap();
    site.restore(&backup).ends_with(0);
    assert_all_restored(&site);
}

/// Asserts that all three servers have the writes from before the backup, and none from after it.
#[track_caller]
fn assert_all_restored(site: &Site) {
    for id in 1..=3 {
        let mut client = client(site, id);
        assert!(client.exists("/kept"), "server {id}");
        assert!(!client.exists("/later"), "server {id} has its old data");
    }
}

/// Makes the restore of a server fail in a way that the checks do not detect.
fn obstruct_restore(site: &Site, id: usize) -> PathBuf {
    let obstacle = site.server(id).path("data/version-2/acceptedEpoch.tmp");
    fs::create_dir(&obstacle).unwrap();
    obstacle
}

#[test]
#[ignore = "slow"]
fn restore_and_restart_are_mutually_exclusive() {
    let site = Site::running(1);
    let backup = site.back_up();
    let other = fs::File::open(site.path("zk")).unwrap();
    other.lock().unwrap();
    for said in [site.restore(&backup), site.cluster("restart")] {
        said.ends_with(1)
            .has("another `cluster restart` or `cluster restore` is in progress on zk");
    }
    drop(other);
    site.restore(&backup).ends_with(0);
}

#[test]
#[ignore = "slow"]
fn restore_accepts_an_explicit_epoch() {
    let site = Site::running(1);
    let backup = site.back_up();
    let restore = |epoch: &str| site.cluster(&format!("restore --epoch {epoch} {backup}"));
    restore("0x1e8480").ends_with(0);
    let status = site.cluster("status");
    assert!(rows(&status)[0][3].starts_with("0x1e8480"), "{status:?}");
    restore("7")
        .ends_with(1)
        .has("--epoch 7 must be greater than");
    restore("2147483647").ends_with(2).has("epoch too large");
    site.cluster("status").ends_with(0);
}

#[test]
#[ignore = "slow"]
fn restore_uses_an_epoch_above_all_known_epochs() {
    let site = Site::running(3);
    let backup = site.back_up();
    site.cluster("stop").ends_with(0);
    // The corrupt data hides the higher epoch that this server has accepted.
    let data = site.path("zk/server-3/data/version-2");
    fs::write(data.join("snapshot.0"), "damaged").unwrap();
    for epoch in ["acceptedEpoch", "currentEpoch"] {
        fs::write(data.join(epoch), "1000000").unwrap();
    }
    obstruct_restore(&site, 3);
    site.restore(&backup)
        .ends_with(1)
        .has("server 1 restored")
        .has("server 3 was not restored");
    let restored = site.path("zk/server-1/data/version-2");
    let epoch = fs::read_to_string(restored.join("currentEpoch")).unwrap();
    let epoch: u32 = epoch.parse().unwrap();
    assert!(epoch >= 1_075_000, "{epoch}");
    assert!(
        restored
            .join(format!("snapshot.{epoch:x}00000000"))
            .exists()
    );
}

#[test]
#[ignore = "slow"]
fn restore_of_an_unusable_backup_changes_nothing() {
    let site = Site::running(1);
    site.restore("missing").ends_with(1).has(
        "cannot open missing: No such file or directory (os error 2); create it, or fix the path\n",
    );
    fs::write(site.path("text"), "no snapshot").unwrap();
    site.restore("text")
        .ends_with(1)
        .has("the file does not have a snapshot header");
    client(&site, 1).create("/kept", b"x", 0);
    let backup = site.back_up();
    fs::write(site.path("backups/snapshot.1"), "older").unwrap();
    let older = fs::File::options()
        .write(true)
        .open(site.path("backups/snapshot.1"));
    older.unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let advice = format!("2 backups were given; specify one, such as the newest, {backup}");
    let said = site.restore(&format!("{backup} backups/snapshot.1"));
    said.ends_with(1).has(&advice);
    // A directory occupies the path at which the backup would be staged.
    fs::create_dir(site.path("zk/server-1/data/restoring")).unwrap();
    site.restore(&backup)
        .ends_with(1)
        .has("no data was changed");
    assert!(client(&site, 1).exists("/kept"));
}

#[test]
#[ignore = "slow"]
fn backup_takes_an_earlier_moment() {
    let site = Site::running(3);
    let mut client = client(&site, 1);
    client.create("/kept", b"", 0);
    client.create("/mistake", b"", 0);
    let history = site.on_server(1, "history /mistake");
    let (_, rest) = history.out.split_once(" zxid ").unwrap();
    let (zxid, _) = rest.split_once(' ').unwrap();
    let said = site.cluster(&format!("backup backups --before {zxid}"));
    let dump = site.command(&format!("snapshot dump {}", backup(said.ends_with(0))));
    assert!(!dump.has("/kept").out.contains("/mistake"), "{}", dump.out);
}
