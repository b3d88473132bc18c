//! `cluster backup` and `cluster restore`.

use super::*;

#[test]
fn an_ensemble_goes_back_to_its_backup() {
    let site = Site::running(3);
    client(&site, 1).create("/kept", b"x", 0);
    let said = site.cluster("backup backups");
    said.ends_with(0);
    assert_eq!(said.out.matches("has this data").count(), 3, "{}", said.out);
    let backup = backup(&said);
    site.command(&format!("snapshot verify {backup}"))
        .ends_with(0)
        .has("with the digest of transaction 0x");
    client(&site, 2).create("/later", b"x", 0);

    site.restore(&backup)
        .ends_with(0)
        .has("server 3 restored")
        .has("leads, and all serve");
    assert_all_went_back(&site);

    // Of servers that are stopped, too.
    site.cluster("stop").ends_with(0);
    let said = site.cluster("backup backups");
    said.ends_with(0).has("has this data");
}

#[test]
fn a_restore_that_failed_half_way_is_completed_by_repeating_it() {
    let site = Site::running(3);
    client(&site, 1).create("/kept", b"x", 0);
    let backup = site.back_up();
    client(&site, 2).create("/later", b"x", 0);

    // Server 3 cannot set its data aside, which is known before any server is stopped.
    let replaced = site.path("zk/server-3/data/replaced");
    fs::write(&replaced, "in the way").unwrap();
    site.restore(&backup)
        .ends_with(1)
        .has("server 3 is not restored")
        .has("replaced is not a directory")
        .has("no server was stopped");
    site.assert_serving(3, 3);
    fs::remove_file(replaced).unwrap();

    site.cluster("stop").ends_with(0);
    let obstacle = in_the_way_of_a_restore(&site, 3);
    site.restore(&backup)
        .ends_with(1)
        .has("server 2 restored")
        .has("server 3 is not restored")
        .has("repeat this command");
    site.cluster("start --wait 5")
        .ends_with(1)
        .has("the ensemble is being restored from this backup");
    site.cluster("stop").ends_with(0);
    fs::remove_dir(obstacle).unwrap();
    site.restore(&backup).ends_with(0);
    assert_all_went_back(&site);
}

/// Checks that each of three servers has what was written before the backup, and not what came later.
#[track_caller]
fn assert_all_went_back(site: &Site) {
    for id in 1..=3 {
        let mut client = client(site, id);
        assert!(client.exists("/kept"), "server {id}");
        assert!(!client.exists("/later"), "server {id} has its old data");
    }
}

/// Lets a server fail while it is being restored, with something that no check foresees.
fn in_the_way_of_a_restore(site: &Site, id: usize) -> PathBuf {
    let obstacle = site.file(id, "data/version-2/acceptedEpoch.tmp");
    fs::create_dir(&obstacle).unwrap();
    obstacle
}

#[test]
fn one_restore_or_restart_at_a_time_stops_servers() {
    let site = Site::running(1);
    let backup = site.back_up();
    let other = fs::File::open(site.path("zk")).unwrap();
    other.lock().unwrap();
    for said in [site.restore(&backup), site.cluster("restart")] {
        said.ends_with(1)
            .has("another `cluster restart` or `cluster restore` is at work on zk");
    }
    drop(other);
    site.restore(&backup).ends_with(0);
}

#[test]
fn the_operator_may_choose_the_epoch_of_restored_data() {
    let site = Site::running(1);
    let backup = site.back_up();
    let restore = |epoch: &str| site.cluster(&format!("restore --epoch {epoch} {backup}"));
    restore("0x1e8480").ends_with(0);
    let status = site.cluster("status");
    assert!(rows(&status)[0][3].starts_with("0x1e8480"), "{status:?}");
    restore("7").ends_with(1).has("--epoch 7 is not after");
    restore("2147483647")
        .ends_with(2)
        .has("no epoch could follow");
    site.cluster("status").ends_with(0);
}

#[test]
fn a_restore_begins_an_epoch_that_no_server_has_known() {
    let site = Site::running(3);
    let backup = site.back_up();
    site.cluster("stop").ends_with(0);
    // Data that cannot be read does not tell of the later epoch that this server has joined.
    let data = site.path("zk/server-3/data/version-2");
    fs::write(data.join("snapshot.0"), "damaged").unwrap();
    for epoch in ["acceptedEpoch", "currentEpoch"] {
        fs::write(data.join(epoch), "1000000").unwrap();
    }
    in_the_way_of_a_restore(&site, 3);
    site.restore(&backup)
        .ends_with(1)
        .has("server 1 restored")
        .has("server 3 is not restored");
    let beginning = format!("snapshot.{:x}00000000", 1_001_000);
    let restored = site.path("zk/server-1/data/version-2").join(beginning);
    assert!(restored.exists());
}

#[test]
fn what_cannot_be_restored_changes_nothing() {
    let site = Site::running(1);
    site.restore("missing")
        .ends_with(1)
        .has("cannot open missing: No such file or directory (os error 2); create it, or mend the path\n");
    fs::write(site.path("text"), "no snapshot").unwrap();
    site.restore("text")
        .ends_with(1)
        .has("it does not begin like a snapshot");
    client(&site, 1).create("/kept", b"x", 0);
    let backup = site.back_up();
    fs::write(site.path("backups/snapshot.1"), "older").unwrap();
    let older = fs::File::options()
        .write(true)
        .open(site.path("backups/snapshot.1"));
    older.unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let advice = format!("2 backups are named; name one of them, such as the newest, {backup}");
    let said = site.restore(&format!("{backup} backups/snapshot.1"));
    said.ends_with(1).has(&advice);
    // A directory is where the backup would be put.
    fs::create_dir(site.path("zk/server-1/data/restoring")).unwrap();
    site.restore(&backup)
        .ends_with(1)
        .has("no data was changed");
    assert!(client(&site, 1).exists("/kept"));
}
