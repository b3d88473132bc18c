//! The `Debug` output of handles, which applications write to their logs.

use std::fmt::Debug;
use std::net::SocketAddr;

use quorate_server::config::Source;

use super::{OK, connect, ensemble, server, tolerant};

/// Logs in and writes a znode, and checks that `handle` prints neither the hash nor the data.
#[track_caller]
fn assert_prints_no_data(handle: &impl Debug, address: SocketAddr) {
    let mut client = connect(address);
    assert_eq!(client.authenticate("digest", b"user1:12345"), OK);
    assert_eq!(client.create("/a", b"tulip", 0), OK);
    let text = format!("{handle:?}");
    for secret in ["tulip", "116, 117, 108", "+owfoSBn"] {
        assert!(!text.contains(secret), "the output contains {secret}");
    }
}

#[test]
fn debug_of_a_standalone_server_omits_data_and_hashes() {
    let (server, address) = server(|_| {});
    assert_prints_no_data(&server, address);
}

#[test]
fn debug_of_an_ensemble_omits_data_and_hashes() {
    let (ensemble, addresses) = ensemble(tolerant());
    assert_prints_no_data(&ensemble, addresses[0]);
    let member = ensemble.server(ensemble.ids()[0]);
    assert!(!format!("{member:?}").contains("tulip"));
}

#[test]
fn debug_of_a_source_omits_passwords() {
    let source = Source::default().environment("JVMFLAGS", "-Dzookeeper.ssl.keyStore.password=pw1");
    assert!(!format!("{source:?}").contains("pw1"));
}
