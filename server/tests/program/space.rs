//! A disk that fills up with log while the tree stays small.

use quorate_testkit::process::thread_files;
use quorate_testkit::raw::{Message, request, set};
use quorate_testkit::small_disk::SmallDisk;

use super::*;

const DISK_BYTES: usize = 8 << 20;
static VALUE: [u8; 50_000] = [1; 50_000];

/// Starts a server on a small disk.
fn on_small_disk(settings: &str) -> Option<(Site, SmallDisk)> {
    let site = Site::with(settings);
    fs::create_dir(site.data_dir()).unwrap();
    let disk = SmallDisk::mount(site.data_dir(), &DISK_BYTES.to_string())?;
    start(&site);
    Some((site, disk))
}

#[track_caller]
fn start(site: &Site) {
    site.run("start --log-dir logs").ends_with(0);
}

/// Writes about `bytes` of log. Returns false if the server stops.
fn write(site: &Site, bytes: usize) -> bool {
    let pid = site.pid();
    let mut client = site.connect();
    (0..bytes / VALUE.len()).all(|_| {
        // On a busy machine, the writes could outrun a snapshot.
        wait_until("no snapshot is in progress", || {
            !thread_files(pid, "comm").contains(&"snapshot\n".to_owned())
        });
        let _ = client.send(&request(1, OpCode::SetData, &set("/", &VALUE)));
        matches!(client.read(), Ok(Message::Reply(header, _)) if header.err == ErrorCode::OK)
    })
}

#[test]
#[ignore = "slow"]
fn autopurge_keeps_a_small_disk_from_filling_up() {
    let settings = "autopurge.purgeInterval=24\nautopurge.snapRetainCount=100";
    let Some((site, _disk)) = on_small_disk(settings) else {
        return;
    };
    assert!(write(&site, 3 * DISK_BYTES));
    site.run("stop").ends_with(0);
    start(&site);
    assert_eq!(site.connect().get("/").1, VALUE);
    site.run("stop").ends_with(0);
}

#[test]
#[ignore = "slow"]
fn purge_frees_a_disk_that_one_log_has_filled() {
    let Some((site, _disk)) = on_small_disk("") else {
        return;
    };
    let pid = site.pid();
    assert!(!write(&site, 2 * DISK_BYTES), "files were purged unasked");
    wait_until("the server exits", || gone(pid));
    site.run("purge").ends_with(0).has("removed ");
    start(&site);
    assert_eq!(site.connect().get("/").1, VALUE);
    assert!(write(&site, DISK_BYTES / 8));
    site.run("stop").ends_with(0);
}

#[test]
fn autopurge_lets_a_server_start_on_a_full_disk() {
    let Some((site, _disk)) = on_small_disk("autopurge.purgeInterval=24\nsnapCount=4") else {
        return;
    };
    assert!(write(&site, DISK_BYTES / 8));
    site.run("stop").ends_with(0);
    fs::write(site.data_dir().join("other"), vec![1; DISK_BYTES]).unwrap_err();
    start(&site);
    assert_eq!(site.connect().get("/").1, VALUE);
    site.run("stop").ends_with(0);
}
