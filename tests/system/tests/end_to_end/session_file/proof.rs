//! Owners that are alive, and files that prove nothing.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};

use quorate_testkit::skip;
use quorate_testkit::small_disk::SmallDisk;

use super::harness::{Bed, exit_of};

const NO_PROOF: &str = "does not prove that its owner has ended";

#[tokio::test]
async fn paused_owner_keeps_its_session() {
    let bed = Bed::new().await;
    let (holder, session) = bed.holder().await;
    let mut reaper = bed.reap(&[]);
    holder.pause().await;
    bed.expect_in_use(&bed.file()).await;
    assert!(reaper.try_wait().unwrap().is_none());
    assert!(bed.has_lock_node(session).await);
}

#[tokio::test]
async fn links_share_the_lock() {
    let bed = Bed::new().await;
    let (_holder, session) = bed.holder().await;
    fs::hard_link(bed.file(), bed.path("hard")).unwrap();
    symlink(bed.file(), bed.path("soft")).unwrap();
    bed.expect_in_use(&bed.path("hard")).await;
    bed.expect_in_use(&bed.path("soft")).await;
    assert!(bed.has_lock_node(session).await);
}

#[tokio::test]
async fn guard_keeps_the_file_without_its_client_and_runtime() {
    let bed = Bed::new().await;
    let (mut holder, session) = bed.holder().await;
    holder.order("drop client", "done").await;
    bed.expect_in_use(&bed.file()).await;
    holder.order("drop runtime", "runtime dropped").await;
    bed.expect_in_use(&bed.file()).await;
    assert!(bed.has_lock_node(session).await);
    holder.kill().await;
    exit_of(bed.reap(&[])).await.has("Closed");
}

#[tokio::test]
async fn forked_child_keeps_the_session_of_its_parent() {
    let bed = Bed::new().await;
    let (mut holder, session) = bed.holder().await;
    holder.order("fork", "done").await;
    let reaper = bed.reap(&[]);
    let input = holder.kill().await;
    bed.expect_in_use(&bed.file()).await;
    assert!(bed.has_lock_node(session).await);
    drop(input);
    exit_of(reaper).await.has("Closed");
}

#[tokio::test]
async fn detached_session_survives_its_first_owner_and_a_restored_file() {
    let bed = Bed::new().await;
    let (mut first, session) = bed.holder().await;
    let backup = fs::read(bed.file()).unwrap();
    let _reaper = bed.reap(&["--follow"]);
    first.order("detach", "done").await;
    first.kill().await;
    let mut resuming = bed.command_for(bed.servers(), &bed.path("second"));
    resuming.arg(session.to_string());
    let (_second, resumed) = bed.holder_with(resuming).await;
    assert_eq!(resumed, session);
    fs::write(bed.file(), backup).unwrap();
    bed.expect_no_proof(&bed.file(), session)
        .await
        .has(NO_PROOF);
}

#[tokio::test]
async fn restart_that_resumes_the_session_keeps_it() {
    let bed = Bed::new().await;
    let (first, session) = bed.holder().await;
    first.kill().await;
    let mut resuming = bed.command();
    resuming.arg(session.to_string());
    let mut second = bed.start(resuming);
    assert_eq!(second.expect("connected").await, session.to_string());
    assert!(bed.has_lock_node(session).await);
    second.kill().await;
    exit_of(bed.reap(&[]))
        .await
        .has(&format!("Closed {session}"));
}

#[tokio::test]
async fn copy_proves_nothing() {
    let bed = Bed::new().await;
    let (_holder, session) = bed.holder().await;
    fs::copy(bed.file(), bed.path("copy")).unwrap();
    let reaped = bed.expect_no_proof(&bed.path("copy"), session).await;
    reaped.ends_with(1).has(NO_PROOF);
}

#[tokio::test]
async fn file_without_a_session_needs_no_proof() {
    let bed = Bed::new().await;
    let builder = bed.builder().session_file(bed.path("original"));
    let client = builder.connect(bed.servers()).await.unwrap();
    client.close().await.unwrap();
    fs::copy(bed.path("original"), bed.file()).unwrap();
    let reaped = exit_of(bed.reap(&[])).await;
    reaped.ends_with(0).has("no open session");
}

#[tokio::test]
async fn replaced_or_deleted_file_proves_nothing() {
    let bed = Bed::new().await;
    let (_holder, session) = bed.holder().await;
    let _reaper = bed.reap(&["--follow"]);
    let backup = fs::read(bed.file()).unwrap();
    fs::write(bed.path("copy"), &backup).unwrap();
    fs::rename(bed.path("copy"), bed.file()).unwrap();
    bed.expect_no_proof(&bed.file(), session)
        .await
        .has(NO_PROOF);
    fs::remove_file(bed.file()).unwrap();
    bed.expect_no_proof(&bed.file(), session).await.ends_with(1);
    fs::remove_file(bed.file()).unwrap();
    fs::write(bed.file(), &backup).unwrap();
    bed.expect_no_proof(&bed.file(), session)
        .await
        .has(NO_PROOF);
}

#[tokio::test]
async fn old_backup_in_the_same_file_closes_no_later_session() {
    let bed = Bed::new().await;
    let (first, _) = bed.holder().await;
    let backup = fs::read(bed.file()).unwrap();
    first.kill().await;
    let (_second, session) = bed.holder().await;
    fs::write(bed.file(), backup).unwrap();
    bed.expect_in_use(&bed.file()).await;
    assert!(bed.has_lock_node(session).await);
}

/// A volume that has moved, or an image, has the same inode under a kernel with another boot id.
#[tokio::test]
async fn file_from_another_kernel_proves_nothing() {
    let bed = Bed::new().await;
    let (holder, session) = bed.holder().await;
    holder.kill().await;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let text = fs::read_to_string(bed.file()).unwrap();
    let other = "00000000-0000-4000-8000-000000000000";
    fs::write(bed.file(), text.replace(boot.trim(), other)).unwrap();
    bed.expect_no_proof(&bed.file(), session)
        .await
        .has(NO_PROOF);
}

#[tokio::test]
async fn incomplete_file_proves_nothing_and_is_reused() {
    let bed = Bed::new().await;
    let (holder, session) = bed.holder().await;
    holder.kill().await;
    let text = fs::read(bed.file()).unwrap();
    for part in [&[][..], &text[..10], &text[..text.len() - 12], &[0; 100]] {
        fs::write(bed.file(), part).unwrap();
        bed.expect_no_proof(&bed.file(), session).await;
    }
    fs::set_permissions(bed.file(), fs::Permissions::from_mode(0o644)).unwrap();
    let mut next = bed.start(bed.command());
    let recorded = next.expect("connected").await;
    let mode = fs::metadata(bed.file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    next.kill().await;
    exit_of(bed.reap(&[]))
        .await
        .has(&format!("Closed {recorded}"));
}

#[tokio::test]
async fn unusable_path_is_left_alone() {
    let bed = Bed::new().await;
    let (_holder, session) = bed.holder().await;
    fs::write(bed.path("zoo.cfg"), "tickTime=2000\n").unwrap();
    fs::create_dir(bed.path("directory")).unwrap();
    // Not even root can write to the last.
    for name in ["zoo.cfg", "directory", "missing/session", "/proc/version"] {
        let reaped = bed.expect_no_proof(&bed.path(name), session).await;
        reaped.ends_with(1).has(name);
    }
    let kept = fs::read_to_string(bed.path("zoo.cfg")).unwrap();
    assert_eq!(kept, "tickTime=2000\n");
}

#[tokio::test]
async fn file_of_another_user_is_left_alone() {
    let bed = Bed::new().await;
    let (holder, session) = bed.holder().await;
    holder.kill().await;
    if let Err(error) = chown(bed.file(), Some(65534), None) {
        return skip("root", error);
    }
    let before = fs::read(bed.file()).unwrap();
    bed.expect_no_proof(&bed.file(), session)
        .await
        .has("another user");
    assert_eq!(fs::read(bed.file()).unwrap(), before);
}

#[tokio::test]
async fn full_disk_costs_only_the_early_close() {
    let bed = Bed::new().await;
    fs::create_dir(bed.path("disk")).unwrap();
    let Some(disk) = SmallDisk::mount(bed.path("disk"), "64k") else {
        return;
    };
    disk.fill();
    let file = bed.path("disk/session");
    let (holder, session) = bed.holder_with(bed.command_for(bed.servers(), &file)).await;
    bed.expect_in_use(&file).await;
    holder.kill().await;
    bed.expect_no_proof(&file, session).await;
}
