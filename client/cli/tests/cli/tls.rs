//! `quorate-cli` over TLS, through a TLS-terminating relay in front of a real server.

#![allow(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the test that called it"
)]

use std::time::Duration;

use quorate_server::{Server, config::Config};
use tokio::time::timeout;

use quorate_testkit::relay::Relay;
use quorate_testkit::tls::Authority;

use crate::{PROGRAM, command};

/// Longer than any run of the binary takes.
const DEADLINE: Duration = Duration::from_secs(60);

/// Runs `quorate-cli`, and returns its exit code, standard output and standard error.
async fn cli(args: &[&str]) -> (Option<i32>, String, String) {
    let mut program = command(PROGRAM);
    program.args(args).kill_on_drop(true);
    let ran = timeout(DEADLINE, program.output()).await.unwrap().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (ran.status.code(), text(&ran.stdout), text(&ran.stderr))
}

#[tokio::test]
async fn tls_works_for_commands_and_bench() {
    let server = Server::builder().start().await.unwrap();
    let address = server.client_addr().unwrap();
    let (authority, clients) = (Authority::new(), Authority::new());
    let relay = Relay::with_tls(address, &authority.issue("zk1"), Some(&clients));
    let mine = clients.issue("alice");
    let [ca, chain, key] = [&authority.file, &mine.chain, &mine.key].map(|f| f.to_str().unwrap());
    let secure = [
        "--server",
        relay.address(),
        "--tls-ca",
        ca,
        "--tls-cert",
        chain,
        "--tls-key",
        key,
    ];
    let any_host = [&secure[..], &["--tls-any-host"]].concat();
    let (code, out, err) = cli(&[&any_host[..], &["ls", "/"]].concat()).await;
    assert_eq!((code, out.as_str()), (Some(0), "[zookeeper]\n"), "{err}");

    // The same file as for zkCli.sh.
    let file = tempfile::NamedTempFile::new().unwrap();
    let settings = format!(
        "zookeeper.client.secure=true\nzookeeper.ssl.hostnameVerification=false\n\
         zookeeper.ssl.trustStore.location={ca}\nzookeeper.ssl.keyStore.location={}\n",
        mine.both.display()
    );
    std::fs::write(&file, settings).unwrap();
    let java = ["-client-configuration", file.path().to_str().unwrap()];
    let (code, out, err) = cli(&[&secure[..2], &java, &["ls", "/"]].concat()).await;
    assert_eq!((code, out.as_str()), (Some(0), "[zookeeper]\n"), "{err}");

    let load = [
        "bench",
        "--duration",
        "1",
        "--warmup",
        "0",
        "--connections",
        "3",
        "--nodes",
        "50",
    ];
    let load = [&load[..], &["--reads", "50", "--output", "json"]].concat();
    let (code, out, err) = cli(&[&any_host[..], &load].concat()).await;
    assert_eq!(code, Some(0), "{err}");
    assert!(!out.contains("\"operations\":0"), "{out}");

    let (code, _, err) = cli(&[&secure[..], &load].concat()).await;
    assert_eq!(code, Some(1));
    assert!(err.contains("not valid for name"), "{err}");
    let (code, _, err) = cli(&["--tls-cert", chain, "ls", "/"]).await;
    assert_ne!(code, Some(0));
    assert!(err.contains("--tls-ca"), "{err}");
}

#[tokio::test]
async fn tls_errors_name_the_option_and_a_combined_file_needs_no_key() {
    let (authority, other) = (Authority::new(), Authority::new());
    let mut config = Config::temporary().unwrap();
    config.secure_client_port = Some(0);
    config.client_tls.key_store = Some(authority.issue("zk1").both);
    config.client_tls.trust_store = Some(authority.file.clone());
    let server = Server::start(config).await.unwrap();
    let address = server.secure_client_addr().unwrap().to_string();
    let mine = authority.issue("alice");
    let files = [&authority.file, &other.file, &mine.chain, &mine.both];
    let [ca, other, chain, both] = files.map(|file| file.to_str().unwrap());
    let list = async |options: &[&str]| {
        cli(&[&["--server", &address], options, &["ls", "/"]].concat()).await
    };
    let trusting = ["--tls-ca", ca, "--tls-any-host"];
    let with = |file| [&trusting[..], &["--tls-cert", file]].concat();
    for (options, missing) in [
        (&[][..], "--tls-ca "),
        (&["--tls-ca", other], "--tls-ca "),
        (&["--tls-ca", ca], "--tls-any-host"),
        (&trusting, "--tls-cert "),
        (&with(chain), "--tls-key "),
    ] {
        let (code, _, err) = list(options).await;
        assert_eq!(code, Some(1), "{err}");
        assert!(err.contains(missing) && !err.contains(" within "), "{err}");
    }
    let (code, out, err) = list(&with(both)).await;
    assert_eq!((code, out.as_str()), (Some(0), "[zookeeper]\n"), "{err}");
    server.shutdown().await.unwrap();
}
