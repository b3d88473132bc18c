//! Settings that an application passes to an in-process server.

use std::fs;

use quorate_server::Ensemble;
use quorate_server::config::{Compression, FourLetterWords};
use quorate_testkit::process::word;
use quorate_testkit::wait_until;

use super::{OK, connect, ensemble, server, tolerate_load};

#[test]
fn configure_takes_a_closure_that_captures() {
    let limit = 37;
    let (_ensemble, addresses) = ensemble(Ensemble::builder().configure(move |config| {
        tolerate_load(config);
        config.four_letter_words = FourLetterWords::from_list("conf");
        config.max_client_cnxns = Some(limit);
    }));
    for address in addresses {
        let settings = word(address, "conf").unwrap();
        assert!(settings.contains("maxClientCnxns=37\n"), "{settings}");
    }
}

#[test]
fn snapshot_compression_is_set_through_the_config_module() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, address) = server(|config| {
        config.data_dir = dir.path().into();
        config.snapshot_compression = Compression::Gzip;
    });
    assert_eq!(connect(address).create("/a", b"", 0), OK);
    wait_until("a compressed snapshot", || {
        let mut files = fs::read_dir(dir.path().join("version-2")).unwrap();
        files.any(|file| file.unwrap().path().extension() == Some("gz".as_ref()))
    });
}
