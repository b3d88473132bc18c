//! Directories that are too large for other clients.

use quorate_client::{CreateMode, ErrorCode};
use quorate_proto::frame;
use quorate_proto::jute::Encode;
use tokio::net::TcpListener;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_a_directory_that_java_clients_cannot_list() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    cli.ok(&["create", "-p", "/app/d"]).await;
    for name in ["a", "b"] {
        let path = format!("/app/d/{}", name.repeat(600_000));
        client
            .create(&path, "", CreateMode::Persistent)
            .await
            .unwrap();
    }
    let server = cli.server.client_addr().unwrap().to_string();
    let is_reported = |ran: &Ran| ran.out.contains("WARNING  /app/d has 2 children");
    ensemble::until(&["--server", &server, "doctor"], is_reported).await;
    cli.stop().await;
}

/// The mock's number of children and the length of their names: more than 64 MiB together.
const CHILDREN: i32 = 65;
const NAME: usize = 1 << 20;

/// Serves one session like a server with a huge directory, which takes much longer to create.
async fn serve_huge_directory(listener: TcpListener) {
    const PING: i32 = 11;
    const GET_CHILDREN2: i32 = 12;
    const CLOSE_SESSION: i32 = -11;
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut is_connected = false;
    while let Ok(length) = stream.read_u32().await {
        let mut request = vec![0; length as usize];
        stream.read_exact(&mut request).await.unwrap();
        let mut reply = Vec::new();
        frame::write(&mut reply, |out| {
            if !std::mem::replace(&mut is_connected, true) {
                // The protocol version, timeout, session id, password and read-only flag.
                [0, 40_000, 0, 1, 16]
                    .iter()
                    .for_each(|number: &i32| number.encode(out));
                out.extend([0; 17]);
                return;
            }
            let xid = i32::from_be_bytes(request[..4].try_into().unwrap());
            let op = i32::from_be_bytes(request[4..8].try_into().unwrap());
            let error = match op {
                GET_CHILDREN2 | PING | CLOSE_SESSION => ErrorCode::OK,
                _ => ErrorCode::NO_NODE,
            };
            [xid, 0, 1, error.0]
                .iter()
                .for_each(|number| number.encode(out));
            if op == GET_CHILDREN2 {
                CHILDREN.encode(out);
                for _ in 0..CHILDREN {
                    (NAME as i32).encode(out);
                    out.extend_from_slice(&vec![b'x'; NAME]);
                }
                quorate_proto::Stat::default().encode(out);
            }
        });
        stream.write_all(&reply).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ls_exceeds_the_default_reply_limit() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = listener.local_addr().unwrap().to_string();
    tokio::spawn(serve_huge_directory(listener));
    let ran = run(&["--server", &server, "ls", "/d"], "").await;
    assert_eq!(ran.code, Some(0), "{}", ran.err);
    assert!(ran.out.len() > CHILDREN as usize * NAME);
}
