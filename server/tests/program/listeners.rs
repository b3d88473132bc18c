//! The ports of a server in a container: few file descriptors, and simple health checks.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use quorate_testkit::PATIENCE;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::word;
use quorate_testkit::raw::{RawClient, Session};

use super::Site;

#[test]
fn server_uses_its_hard_limit_of_open_files_and_answers_probes_when_full() {
    const SOFT: usize = 100;
    const HARD: usize = 300;
    let (site, admin) = (Site::with("maxClientCnxns=0\ntickTime=10000"), free_port());
    let script = format!(
        "ulimit -Sn {SOFT} && ulimit -Hn {HARD} && exec quorate-server start ./zoo.cfg \
         --set admin.serverPort={admin}"
    );
    site.script(&script).ends_with(0);
    let address = SocketAddr::from(([127, 0, 0, 1], site.port));
    let connect = |_| RawClient::attach(address, &Session::new(200_000));
    let clients: Vec<_> = (0..HARD).map_while(connect).collect();
    assert!((SOFT..HARD).contains(&clients.len()), "{}", clients.len());

    assert!(word(address, "srvr").unwrap().contains("Mode: standalone"));
    for _ in 0..20 {
        let mut probe = TcpStream::connect(("127.0.0.1", admin)).unwrap();
        probe.set_read_timeout(Some(PATIENCE)).unwrap();
        let request = b"GET /health/live HTTP/1.1\r\nHost: localhost\r\n\r\n";
        probe.write_all(request).unwrap();
        // As `nc -N` does.
        probe.shutdown(Shutdown::Write).unwrap();
        let mut response = String::new();
        probe.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response:?}");
    }
}
