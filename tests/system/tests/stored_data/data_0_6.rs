//! The recipes and a client with a session file continue from the files that release 0.6.0 left
//! when it was killed.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use quorate_recipes::coordination::{BackoffStage, Cause, Cluster};
use quorate_recipes::toolkit::Ephemeral;
use quorate_recipes::{Client, Error, Lock};
use quorate_testkit::soon;
use rustix::fs::{major, minor};
use tempfile::tempdir;

use super::data_0_3::continue_recipes;
use super::fixture::serve;

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.6.0";
/// The server that the session file names.
const RECORDED_SERVER: &str = "127.0.0.1:2181";

/// The application was that of release 0.3.0, with a znode of the toolkit and a worker that crashed
/// twice.
#[tokio::test]
async fn recipes_continue_from_stored_znodes() {
    let (_server, client) = serve(&fixture("data/version-2")).await;
    let stored = Cluster::new(&client, "/cluster").overview().await.unwrap();
    let backoff = &stored.backoffs["looping"];
    assert_eq!(backoff.crashes, 2);
    assert_eq!(backoff.stage, Some(BackoffStage::BackedOff));
    let failure = stored.tasks["failed"].failure.as_ref().unwrap();
    assert_eq!(failure.cause(), Cause::Handler);

    continue_recipes(&client).await;
    let own = Ephemeral::builder(&client).try_create("/own").await;
    assert!(own.unwrap().is_some());
}

/// The recorded session has a timeout of an hour, so its lock does not pass on by expiry.
#[tokio::test]
async fn client_closes_the_session_in_a_stored_session_file() {
    let (server, client) = serve(&fixture("data/version-2")).await;
    let lock = Lock::new(&client, "/recorded");
    assert_matches!(lock.try_acquire().await, Err(Error::Busy { .. }));

    let directory = tempdir().unwrap();
    let file = directory.path().join("session");
    let address = server.connect_string();
    restore_session_file(&file, &address);
    let builder = Client::builder().session_file(file);
    let _successor = builder.connect(&address).await.unwrap();
    drop(soon("the lock", lock.acquire()).await.unwrap());
}

fn fixture(path: &str) -> PathBuf {
    Path::new(FIXTURE).join(path)
}

/// Writes the stored session file as if its owner had used `file` and `server`. A client ignores a
/// plain copy.
fn restore_session_file(file: &Path, server: &str) {
    fs::write(file, "").unwrap();
    let stored = fs::read_to_string(fixture("session")).unwrap();
    let stored_identity = stored.lines().find_map(|line| line.strip_prefix("file "));
    let text = stored
        .replace(stored_identity.unwrap(), &identity(file))
        .replace(RECORDED_SERVER, server);
    fs::write(file, text).unwrap();
}

/// Returns the identity of a file in the format of release 0.6.0.
fn identity(file: &Path) -> String {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let metadata = fs::metadata(file).unwrap();
    let created = metadata.created().unwrap();
    let created = created.duration_since(UNIX_EPOCH).unwrap();
    format!(
        "{} {}:{} {} {}.{:09}",
        boot_id.trim(),
        major(metadata.dev()),
        minor(metadata.dev()),
        metadata.ino(),
        created.as_secs(),
        created.subsec_nanos(),
    )
}
