//! The faults of a backup that a scheduled script must not miss.

use std::io::Write as _;
use std::net::TcpStream;

use super::*;

#[test]
fn backup_is_written_but_fails_if_its_server_has_no_leader() {
    let line = |sid| format!("server.{sid}=127.0.0.1:{}:{}\n", free_port(), free_port());
    let lines = [1, 2].map(line).concat() + "leaderSilenceLimit=0";
    let [site, other] = [1, 2].map(|sid| Site::member(sid, &lines));
    for site in [&site, &other] {
        site.run("start").ends_with(0);
    }
    let is_serving = || site.run("status").code == Some(0);
    wait_until("a leader", is_serving);
    assert_eq!(site.connect().create("/a", b"", 0), ErrorCode::OK);
    site.run("backup first").ends_with(0);
    other.run("stop").ends_with(0);
    wait_until("the loss of the leader", || !is_serving());
    site.run("backup second").ends_with(1).has("has no leader");
    assert_eq!(files::count(&site.path("second"), "snapshot."), 1);
    site.run("backup --at 0x100000002 earlier").ends_with(0);
    let open_ended = site.run("backup --before 0x7fffffff00000000 later");
    open_ended.ends_with(1).has("has no leader");
    let forced = site.run("backup --force third");
    forced.ends_with(0).has("has no leader");
}

#[test]
fn rejected_http_snapshot_logs_the_setting() {
    let (site, port) = (Site::new(), free_port());
    let mut server = site.foreground(&format!(
        "start-foreground --set admin.serverPort={port} ./zoo.cfg"
    ));
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let request = b"GET /commands/snapshot HTTP/1.0\r\n\r\n";
    stream.write_all(request).unwrap();
    await_log(&mut server, "set admin.snapshot.enabled=true");
}
