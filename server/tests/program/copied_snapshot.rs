//! A backup that a tool has restored by storing it as `snapshot.0`.

use quorate_proto::jute::Decode;
use quorate_proto::{Acl, Perms, SetAclRequest, Stat};
use quorate_testkit::raw::read;

use super::*;

fn stat(client: &mut RawClient, path: &str) -> Stat {
    let (_, body) = client.call(OpCode::Exists, &read(path));
    Stat::from_slice(&body).unwrap()
}

/// Replaces the data of a running server with its own backup, named `snapshot.0`.
fn restore_by_copy(site: &Site) {
    stop_and_copy(site);
    site.run("start").ends_with(0);
}

fn stop_and_copy(site: &Site) {
    site.run("stop").ends_with(0);
    let backups = tempfile::tempdir().unwrap();
    site.run(&format!("backup {}", backups.path().display()))
        .ends_with(0);
    let backup = fs::read_dir(&backups).unwrap().next().unwrap().unwrap();
    let data = site.data_dir().join("version-2");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    fs::copy(backup.path(), data.join("snapshot.0")).unwrap();
}

#[test]
fn znodes_of_a_copied_snapshot_take_writes_and_survive_the_next_backup() {
    let site = Site::running();
    let mut client = site.connect();
    for path in ["/a", "/a/kept", "/a/deleted"] {
        assert_eq!(client.create(path, b"old", 0), ErrorCode::OK);
    }
    let token = stat(&mut client, "/a/deleted").czxid;
    restore_by_copy(&site);

    let mut client = site.connect();
    assert_eq!(client.set("/a", b"new"), ErrorCode::OK);
    assert_eq!(client.delete("/a/deleted"), ErrorCode::OK);
    assert_eq!(client.create("/a/added", b"new", 0), ErrorCode::OK);
    assert!(stat(&mut client, "/a/added").czxid > token);
    site.run("restart").ends_with(0);
    restore_by_copy(&site);

    let mut client = site.connect();
    for (path, data) in [("/a", b"new"), ("/a/kept", b"old"), ("/a/added", b"new")] {
        assert_eq!(client.get(path), (ErrorCode::OK, data.to_vec()), "{path}");
    }
    assert!(!client.exists("/a/deleted"));
}

#[test]
fn copy_under_a_later_name_can_be_backed_up_and_outlasts_restarts() {
    let site = Site::running();
    assert_eq!(site.connect().create("/a", b"", 0), ErrorCode::OK);
    stop_and_copy(&site);
    let file = |name| site.data_dir().join("version-2").join(name);
    fs::rename(file("snapshot.0"), file("snapshot.fff")).unwrap();
    // The oldest snapshot is always kept.
    fs::copy(file("snapshot.fff"), file("snapshot.ff")).unwrap();
    let backups = tempfile::tempdir().unwrap();
    for start in 0..5 {
        let mut server = site.in_foreground();
        await_log(&mut server, "snapshot written");
        wait_until("the server", || site.run("status").code == Some(0));
        assert_eq!(site.connect().set("/a", b"new"), ErrorCode::OK);
        site.run(&format!("backup {}/{start}", backups.path().display()))
            .ends_with(0);
    }
    assert!(file("snapshot.fff").exists());
}

/// A member refuses a log whose epoch it has never accepted.
#[test]
fn former_member_accepts_the_epoch_in_which_it_continues_a_copied_snapshot() {
    let site = Site::running();
    assert_eq!(site.connect().create("/a", b"", 0), ErrorCode::OK);
    stop_and_copy(&site);
    let file = |name| site.data_dir().join("version-2").join(name);
    for name in ["currentEpoch", "acceptedEpoch"] {
        fs::write(file(name), "0").unwrap();
    }
    site.run("start").ends_with(0);

    let mut client = site.connect();
    assert_eq!(client.create("/b", b"", 0), ErrorCode::OK);
    let epoch = stat(&mut client, "/b").czxid >> 32;
    assert!(epoch > 0);
    let accepted = fs::read_to_string(file("acceptedEpoch")).unwrap();
    assert_eq!(accepted, epoch.to_string());
}

#[test]
fn check_reports_the_corrupt_ensemble_id_of_a_former_member() {
    let site = Site::running();
    site.run("stop").ends_with(0);
    let data = site.data_dir().join("version-2");
    fs::write(data.join("currentEpoch"), "1").unwrap();
    site.run("check").ends_with(0);
    fs::write(data.join("ensembleId"), "").unwrap();
    site.run("check").ends_with(1).has("ensembleId");
}

/// Starts two members, and returns them with a backup that lacks their last write.
fn pair_with_an_older_backup() -> ([Site; 2], PathBuf) {
    pair_with_a_backup_before(|client| assert_eq!(client.create("/later", b"", 0), ErrorCode::OK))
}

fn pair_with_a_backup_before(write: impl FnOnce(&mut RawClient)) -> ([Site; 2], PathBuf) {
    let line = |sid| format!("server.{sid}=127.0.0.1:{}:{}\n", free_port(), free_port());
    let lines = [1, 2].map(line).concat();
    let sites = [1, 2].map(|sid| Site::member(sid, &lines));
    let servers = sites.each_ref().map(Site::in_foreground);
    wait_until("a leader", || sites[0].run("status").code == Some(0));
    let mut client = sites[0].connect();
    assert_eq!(client.create("/early", b"", 0), ErrorCode::OK);
    sites[0].run("backup backups").ends_with(0);
    write(&mut client);
    drop(servers);
    let backup = fs::read_dir(sites[0].path("backups")).unwrap().next();
    (sites, backup.unwrap().unwrap().path())
}

impl Site {
    fn in_foreground(&self) -> Host {
        let mut server = Host::new(self.home.clone(), Quorate::at(PROGRAM));
        server.clear_log();
        server.spawn(&self.command("start-foreground ./zoo.cfg"));
        server
    }

    fn start_from_copy(&self, backup: &Path) -> Host {
        self.start_from_copy_as(backup, backup.file_name().unwrap())
    }

    fn start_from_copy_as(&self, backup: &Path, name: impl AsRef<Path>) -> Host {
        let data = self.data_dir().join("version-2");
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
        fs::copy(backup, data.join(name)).unwrap();
        self.in_foreground()
    }
}

#[test]
fn member_names_its_copied_backup_and_warns_if_later_writes_win() {
    let ([seeded, survivor], backup) = pair_with_an_older_backup();
    let mut server = seeded.start_from_copy(&backup);
    await_log(&mut server, "server 1 has only a copied backup");
    let name = backup.file_name().unwrap().to_str().unwrap();
    assert!(server.log().contains(name), "{}", server.log());
    seeded.run("status").has("only a copied backup");
    let _survivor = survivor.in_foreground();
    await_log(&mut server, "the copied backup was not restored");
    assert!(server.log().contains("quorate-server restore"));
    let kept = seeded.data_dir().join("replaced").join(name);
    assert_eq!(fs::read(kept).unwrap(), fs::read(&backup).unwrap());
    wait_until("a leader", || seeded.run("status").code == Some(0));
    assert!(seeded.connect().exists("/later"));
}

#[test]
fn backup_that_is_copied_to_all_members_is_restored_without_a_warning() {
    let (sites, backup) = pair_with_an_older_backup();
    let servers = sites.each_ref().map(|site| site.start_from_copy(&backup));
    for (site, server) in sites.iter().zip(&servers) {
        wait_until("a leader", || site.run("status").code == Some(0));
        let mut client = site.connect();
        assert!(client.exists("/early") && !client.exists("/later"));
        assert!(!server.log().contains("not restored"), "{}", server.log());
    }
}

#[test]
fn newer_copy_wins_if_it_has_only_changed_an_acl() {
    let (sites, older) = pair_with_a_backup_before(|client| {
        let (path, version) = ("/early", -1);
        let acl = Some(vec![Acl::world(Perms::READ)]);
        let request = SetAclRequest { path, acl, version };
        assert_eq!(client.ask(OpCode::SetAcl, &request), ErrorCode::OK);
    });
    sites[0].run("backup newer").ends_with(0);
    let newer = fs::read_dir(sites[0].path("newer")).unwrap().next();
    // The higher id would win a tie.
    let _servers = [
        sites[0].start_from_copy_as(&newer.unwrap().unwrap().path(), "snapshot.0"),
        sites[1].start_from_copy_as(&older, "snapshot.0"),
    ];
    wait_until("a leader", || sites[1].run("status").code == Some(0));
    assert_eq!(stat(&mut sites[1].connect(), "/early").aversion, 1);
}
