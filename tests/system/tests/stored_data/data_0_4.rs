//! The recipes and a member continue from the files that release 0.4.0 left when it was killed.

use std::fs;
use std::path::Path;

use quorate_recipes::coordination::Cluster;
use quorate_recipes::{FencingToken, Json};
use quorate_server::ServerId;
use quorate_server::config::{Config, DynamicFiles, Ensemble};
use quorate_server::storage::Storage;
use quorate_server::zab::Membership;

use super::data_0_3::continue_recipes;
use super::fixture::{copy_files, serve};

const FIXTURE: &str = "../../server/tests/fixtures/quorate/0.4.0";

/// The application was that of release 0.3.0. Its tasks now store their fencing tokens.
#[tokio::test]
async fn recipes_continue_from_stored_znodes() {
    let (_server, client) = serve(&Path::new(FIXTURE).join("data/version-2")).await;
    let token = quorate_recipes::Config::<Json<FencingToken>>::new(&client, "/task-token");
    let Json(token) = token.get().await.unwrap().unwrap().value;
    let tasks = Cluster::new(&client, "/cluster").tasks().await.unwrap();
    assert_eq!(tasks["pinned"].fencing_token, Some(token));
    continue_recipes(&client).await;
}

#[test]
fn member_with_stale_server_lines_continues_with_its_stored_membership() {
    let member = Path::new(FIXTURE).join("member");
    let read = |file: &Path| fs::read_to_string(file).unwrap().parse::<Membership>();
    let lines = read(&member.join("servers")).unwrap();
    let mut config = Config::temporary().unwrap();
    config.reconfig_enabled = true;
    config.ensemble = Some(Ensemble::new(ServerId(1), lines.members.clone()));
    copy_files(&member.join("data"), &config.data_dir);

    let tree = Storage::new(config.storage_options())
        .recover()
        .unwrap()
        .tree;
    assert!(tree.get("/before").is_some() && tree.get("/after").is_some());
    let stored = read(&config.data_dir.join("members.dynamic.100000005")).unwrap();
    let load = || DynamicFiles::new(&config).load(lines.clone(), None);
    assert_eq!(load().unwrap().0.members, stored.members);
    assert_ne!(stored.members, lines.members);

    // Without the older memberships, only `members.dynamic.0` ties the lines to this ensemble.
    for version in ["100000000", "100000003", "100000004"] {
        fs::remove_file(config.data_dir.join(format!("members.dynamic.{version}"))).unwrap();
    }
    assert_eq!(load().unwrap().0.members, stored.members);
}
