//! Serves the data directories that earlier releases wrote.

use std::fs;
use std::path::Path;

use quorate_recipes::Client;
use quorate_server::Server;

/// Starts a server on a copy of a `version-2` directory, and connects to its recipes' znodes.
pub(super) async fn serve(data: &Path) -> (Server, Client) {
    let mut config = quorate_server::config::Config::temporary().unwrap();
    config.extended_types_enabled = true;
    copy_files(data, &config.snapshot_dir());
    let server = Server::start(config).await.unwrap();
    let client = Client::connect(&format!("{}/recipes", server.client_addr().unwrap()))
        .await
        .unwrap();
    (server, client)
}

pub(super) fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(file.file_name());
        if file.path().is_dir() {
            copy_files(&file.path(), &copy);
        } else {
            fs::copy(file.path(), copy).unwrap();
        }
    }
}
