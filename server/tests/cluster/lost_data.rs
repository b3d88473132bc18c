//! Data loss on ensemble members must not be mistaken for a new ensemble.

use std::fs;

use quorate_proto::ErrorCode;
use quorate_testkit::{files, wait_until};

use super::{Site, client, wait_for_output};

#[test]
fn missing_data_is_not_replaced_by_an_empty_directory() {
    let site = Site::running(1);
    client(&site, 1).create("/kept", b"x", 0);
    site.cluster("stop").ends_with(0);

    // Simulate an unmounted disk.
    let (data, away) = (site.path("zk/server-1/data"), site.path("away"));
    fs::rename(&data, &away).unwrap();
    site.cluster("start")
        .ends_with(1)
        .has("server 1: myid is missing in")
        .has("Mount the disk");
    assert!(!data.exists());
    fs::rename(&away, &data).unwrap();

    fs::rename(site.path("zk"), site.path("moved")).unwrap();
    site.command("cluster start --dir moved")
        .ends_with(1)
        .has("update dataDir in moved/server-1/zoo.cfg");
    assert!(!site.path("zk").exists());
    fs::rename(site.path("moved"), site.path("zk")).unwrap();
    site.cluster("start").ends_with(0);
    assert!(client(&site, 1).exists("/kept"));
}

#[test]
#[ignore = "slow"]
fn servers_that_lost_their_data_do_not_form_an_empty_ensemble() {
    let site = Site::running(3);
    client(&site, 3).create("/kept", b"x", 0);
    site.cluster("stop").ends_with(0);
    site.server(1).replace_disk(1);
    site.cluster("start").ends_with(0);
    assert!(client(&site, 1).exists("/kept"));
    site.cluster("stop").ends_with(0);

    // Two of three could form an empty ensemble while the third is late.
    site.server(1).replace_disk(1);
    site.server(2).replace_disk(2);
    start_all_but(&site, 3);
    site.cluster("start --wait 2")
        .ends_with(1)
        .has("server 1 is running but not serving: server 1 has no data and abstains");
    let backup = site.back_up();
    site.restore(&backup).ends_with(0);
    assert!(client(&site, 1).exists("/kept"));
}

/// Starts all servers except `id`, whose configuration is made temporarily invalid.
fn start_all_but(site: &Site, id: usize) {
    let text = site.server(id).add_settings("tickTime=abc");
    site.cluster("start").ends_with(1);
    site.server(id).write("zoo.cfg", &text);
}

/// Starts the two servers other than `id`, and waits until they are serving.
fn start_without(site: &Site, id: usize) {
    start_all_but(site, id);
    wait_for_output("2 of 3 servers serving", || site.cluster("status"));
}

#[track_caller]
fn assert_first_server_has_a_copy_with(site: &Site, znode: &str) {
    let replaced = fs::read_dir(site.server(1).path("data/replaced")).unwrap();
    let copy = replaced.last().unwrap().unwrap().path();
    let dump = site.command(&format!("snapshot dump {}", copy.display()));
    dump.ends_with(0).has(znode);
}

/// One member has transactions that the others lack: one was down, and the other was rolled back to
/// an old copy of its disk. They may since have reused those zxids for other writes.
#[test]
#[ignore = "slow"]
fn diverged_member_keeps_a_copy_of_its_data() {
    for written_since in [0, 5] {
        let site = Site::running(3);
        client(&site, 3).create("/shared", b"", 0);
        let (data, old) = (site.server(3).path("data/version-2"), site.path("old"));
        site.cluster("stop").ends_with(0);
        files::copy(&data, &old);
        start_without(&site, 2);
        let mut writer = client(&site, 1);
        for n in 0..20 {
            assert_eq!(writer.create(&format!("/lost-{n}"), b"", 0), ErrorCode::OK);
        }
        site.cluster("stop").ends_with(0);
        fs::remove_dir_all(&data).unwrap();
        files::copy(&old, &data);
        start_without(&site, 1);
        let mut writer = client(&site, 3);
        for n in 0..written_since {
            assert_eq!(writer.create(&format!("/new-{n}"), b"", 0), ErrorCode::OK);
        }

        site.cluster("start").ends_with(0);
        writer.create("/last", b"", 0);
        wait_until("server 1 has synchronized", || {
            let mut reader = client(&site, 1);
            reader.exists("/last") && !reader.exists("/lost-0")
        });
        assert_first_server_has_a_copy_with(&site, "/lost-19");
    }
}

#[test]
#[ignore = "slow"]
fn standalone_server_keeps_a_copy_when_it_joins_an_ensemble() {
    let site = Site::running(1);
    client(&site, 1).create("/alone", b"", 0);
    site.cluster("stop").ends_with(0);
    let (alone, version) = (site.path("alone"), "zk/server-1/data/version-2");
    files::copy(&site.path(version), &alone);
    fs::remove_dir_all(site.path("zk")).unwrap();

    site.start(3).ends_with(0);
    // The server would not give up its data for an ensemble without any.
    client(&site, 3).create("/together", b"", 0);
    site.cluster("stop").ends_with(0);
    start_without(&site, 1);
    fs::remove_dir_all(site.path(version)).unwrap();
    files::copy(&alone, &site.path(version));
    site.cluster("start").ends_with(0);
    assert!(!client(&site, 1).exists("/alone"));
    assert_first_server_has_a_copy_with(&site, "/alone");
}

#[test]
#[ignore = "slow"]
fn backup_is_rejected_after_the_majority_restarted_empty() {
    let site = Site::running(3);
    client(&site, 3).create("/kept", b"x", 0);
    let backup = site.back_up();
    site.restore(&backup).ends_with(0);
    site.cluster("stop").ends_with(0);
    for id in [1, 2] {
        site.server(id).replace_disk(id);
        site.server(id).write("data/initialize", "");
    }
    site.server(3).add_settings("tickTime=abc");
    site.cluster("start").ends_with(1);
    wait_for_output("2 of 3 servers serving", || site.cluster("status"));
    client(&site, 1).create("/new", b"x", 0);
    site.cluster("backup backups")
        .ends_with(1)
        .has("server 3 has DIFFERENT data, from a later epoch")
        .has("no backup was written");
}
