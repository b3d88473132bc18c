//! The recipes and an embedded ensemble continue from the files that release 0.5.0 left when it
//! was killed.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_recipes::Client;
use quorate_recipes::coordination::Cluster;
use quorate_recipes::toolkit::Ephemeral;
use quorate_server::Server;
use quorate_server::config::Config;
use quorate_testkit::PATIENCE;
use quorate_testkit::ports::free_port;
use tempfile::{TempDir, tempdir};

use super::data_0_3::continue_recipes;
use super::fixture::{copy_files, serve};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.5.0";

/// The application was that of release 0.3.0, with a znode of the toolkit and two more worker
/// ids, whose processes were killed.
#[tokio::test]
async fn recipes_continue_from_stored_znodes() {
    let (_server, client) = serve(&Path::new(FIXTURE).join("data/version-2")).await;
    let stored = Cluster::new(&client, "/cluster").overview().await.unwrap();
    let looping = &stored.backoffs["looping"];
    assert_eq!(looping.crashes, 2);
    assert!(looping.worker.starts_with("looping,") && !looping.was_unproven);
    let unproven = &stored.backoffs["unproven"];
    assert_eq!(unproven.crashes, 1);
    assert!(unproven.was_unproven && !unproven.is_failing);
    // Only the second crash starts a backoff.
    assert!(looping.until_millis > unproven.until_millis);
    assert_ne!(
        stored.tasks["failed"]
            .failure
            .as_ref()
            .unwrap()
            .until_millis,
        0
    );

    continue_recipes(&client).await;
    let own = Ephemeral::builder(&client).try_create("/own").await;
    assert!(own.unwrap().is_some());
}

#[tokio::test]
async fn embedded_ensemble_continues_with_its_id_and_data() {
    let address = || format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port());
    let members = [address(), address(), address()];
    let copies = [1, 2, 3].map(copy_of_member);
    let mut servers = Vec::new();
    for (id, copy) in (1..).zip(&copies) {
        let config = Config::embedded(id, &members, copy.path()).await.unwrap();
        servers.push(Server::start(config).await.unwrap());
    }
    for server in &servers {
        server.serving(PATIENCE).await.unwrap();
    }
    let client = Client::connect(&servers[0].connect_string()).await.unwrap();
    let config = quorate_recipes::Config::<u32>::new(&client, "/config");
    let next = config.update(|value| Some(value? + 1)).await.unwrap();
    assert_eq!(next, Some(8));
    for (server, copy) in servers.into_iter().zip(&copies) {
        server.shutdown().await.unwrap();
        assert_eq!(ensemble_id(copy.path()), ensemble_id(&member(1)));
    }
}

#[tokio::test]
async fn embedded_member_knows_the_size_of_its_stored_ensemble() {
    let copy = copy_of_member(1);
    let alone = Config::embedded(1, ["127.0.0.1:2881:3881;2181"], copy.path()).await;
    let error = alone.unwrap_err().to_string();
    assert!(error.contains("the ensemble has 3 members"), "{error}");
}

fn member(id: u8) -> PathBuf {
    Path::new(FIXTURE).join(format!("embedded/{id}"))
}

fn copy_of_member(id: u8) -> TempDir {
    let copy = tempdir().unwrap();
    copy_files(&member(id), copy.path());
    copy
}

/// Returns the line of `ensembleId` that has the id.
pub(super) fn ensemble_id(data_dir: &Path) -> String {
    let file = fs::read_to_string(data_dir.join("version-2/ensembleId")).unwrap();
    let line = file.lines().find(|line| line.starts_with("id="));
    line.unwrap().to_owned()
}
