//! `backup -`, which writes to standard output.

use std::io::Read;
use std::process::Stdio;

use super::*;

/// Returns a running server with more data than a pipe holds.
fn with_data() -> Site {
    let site = Site::running();
    let mut client = site.connect();
    for path in ["/a", "/b", "/c"] {
        assert_eq!(client.create(path, &[b'\n'; 500_000], 0), ErrorCode::OK);
    }
    site
}

#[test]
fn stream_leaves_nothing_in_the_data_directory_and_fails_without_a_reader() {
    let site = with_data();
    let entries = || fs::read_dir(site.data_dir()).unwrap().count();
    let before = entries();
    let mut command = site.command("backup - ./zoo.cfg");
    let backup = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut backup = backup.unwrap();
    let mut stream = backup.stdout.take().unwrap();
    stream.read_exact(&mut [0; 4]).unwrap();
    assert_eq!(entries(), before);
    drop(stream);
    let said = CommandOutput::from(backup.wait_with_output().unwrap());
    said.ends_with(1).has("cannot write to standard output");
}

#[test]
fn stream_equals_the_file_and_cannot_be_restored_if_it_is_truncated() {
    let site = with_data();
    site.run("stop").ends_with(0);
    let compare = "quorate-server backup - ./zoo.cfg > stream && quorate-server backup files ./zoo.cfg && \
                   cmp stream files/snapshot.*";
    site.script(compare).ends_with(0);
    site.script("quorate-server backup - ./zoo.cfg > /dev/full")
        .ends_with(1);
    let stream = fs::read(site.path("stream")).unwrap();
    for length in [0, 4, 1 << 16, stream.len() - 60, stream.len() - 1] {
        fs::write(site.path("cut"), &stream[..length]).unwrap();
        site.run("restore cut").ends_with(1);
    }
    site.run("restore stream").ends_with(0);
}
