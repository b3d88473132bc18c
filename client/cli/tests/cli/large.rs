//! Znodes and lines above the default limit of a request.

use std::fs;

use quorate_proto::{Acl, OpCode, Perms};
use quorate_testkit::relay::{Fault, Relay};
use serde_json::json;
use tempfile::NamedTempFile;

use super::*;

const LARGE: usize = 2_500_000;
const RAISED: &str = "4194304";

impl Cli {
    async fn run_with_limit(&self, limit: &str, args: &[&str]) -> Ran {
        let address = self.server.client_addr().unwrap().to_string();
        let option = format!("-Djute.maxbuffer={limit}");
        let args = [&["-server", &address], args].concat();
        run_with_variables(&args, "", &[("JVMFLAGS", &option)]).await
    }

    async fn length_of(&self, path: &str) -> usize {
        self.client().await.get_data(path).await.unwrap().0.len()
    }
}

fn file_with(content: impl AsRef<[u8]>) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    file
}

fn name(file: &NamedTempFile) -> &str {
    file.path().to_str().unwrap()
}

/// Returns an export of `/app` with these descendants and their data.
fn export_of(znodes: &[(&str, &str)]) -> String {
    let head = [
        json!({"quorate_export": 1, "path": "/app"}),
        json!({"path": "/app"}),
    ];
    let records = znodes
        .iter()
        .map(|(path, data)| json!({"path": path, "data": data}));
    let lines = head
        .into_iter()
        .chain(records)
        .chain([json!({"complete": true})]);
    lines.map(|line| format!("{line}\n")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn raised_limit_applies_to_every_write() {
    let cli = Cli::start_with(|config| config.jute_max_buffer = RAISED.parse().unwrap()).await;
    let data = "x".repeat(LARGE);
    let value = file_with(&data);
    let export = file_with(export_of(&[
        ("/app/large", &data),
        ("/app/large/child", "7"),
    ]));
    let address = cli.server.client_addr().unwrap();
    let [from, to] = ["app", "copy"].map(|path| format!("{address}/{path}"));
    cli.ok(&["create", "/set"]).await;
    for (limit, args, written) in [
        (RAISED, &["create", "-f", name(&value), "/new"][..], "/new"),
        ("0x400000", &["set", "-f", name(&value), "/set"], "/set"),
        (RAISED, &["import", "-replace", name(&export)], "/app/large"),
        (RAISED, &["copy", &from, &to], "/copy/large"),
    ] {
        let refused = cli.run(args).await;
        assert_eq!(refused.code, Some(1), "{args:?}");
        assert!(refused.err.contains("-Djute.maxbuffer"), "{refused:?}");
        cli.run(&["deleteall", "/copy"]).await;
        let ran = cli.run_with_limit(limit, args).await;
        assert_eq!(ran.code, Some(0), "{args:?}: {ran:?}");
        assert_eq!(cli.length_of(written).await, LARGE);
    }
    assert_eq!(cli.ok(&["get", "/copy/large/child"]).await, "7\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_or_malformed_limit_is_ignored() {
    let cli = Cli::start().await;
    let value = file_with([b'x'; 500_000]);
    cli.ok(&["create", "/a"]).await;
    for limit in ["4096", "4M", "-1", "", "99999999999999999999"] {
        let ran = cli
            .run_with_limit(limit, &["set", "-f", name(&value), "/a"])
            .await;
        assert_eq!(ran.code, Some(0), "{limit}: {ran:?}");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn import_above_the_limit_of_the_servers_fails_only_that_znode() {
    let cli = Cli::start_with(|config| config.jute_max_buffer = 2 << 20).await;
    // The second value fits into a request only without an ACL.
    let [oversized, fitting] = [LARGE, (2 << 20) - 40].map(|length| "x".repeat(length));
    let export = file_with(export_of(&[
        ("/app/before", ""),
        ("/app/oversized", &oversized),
        ("/app/oversized/child", ""),
        ("/app/fitting", &fitting),
        ("/app/small", ""),
    ]));
    let import = async |mode| {
        let ran = cli
            .run_with_limit(RAISED, &["import", mode, name(&export)])
            .await;
        assert_eq!(ran.code, Some(1), "{ran:?}");
        assert!(ran.err.contains("the servers' jute.maxbuffer"), "{ran:?}");
    };
    import("-skip").await;
    assert_eq!(cli.ok(&["ls", "/app"]).await, "[before, fitting, small]\n");
    cli.ok(&["create", "/app/oversized", "kept"]).await;
    import("-overwrite").await;
    assert_eq!(cli.ok(&["get", "/app/oversized"]).await, "kept\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn line_that_no_request_could_hold_is_rejected() {
    let cli = Cli::start().await;
    // The limit cuts one of these characters in two.
    for start in ["", "x"] {
        let data = format!("{start}{}", "\u{e9}".repeat(1 << 10));
        let export = export_of(&[("/app/huge", &data)]);
        let file = file_with(export.replace('\u{e9}', &"\u{e9}".repeat(17 << 10)));
        let error = cli.fails(1, &["import", name(&file)]).await;
        assert!(
            error.contains("line 3: the line exceeds the limit of 32 MiB"),
            "{error}"
        );
        assert!(error.contains("jute.maxbuffer"), "{error}");
    }
    assert_eq!(cli.ok(&["ls", "/"]).await, "[zookeeper]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn longest_spelling_of_a_znode_is_imported() {
    let cli = Cli::start().await;
    let export = format!(
        "\u{feff}{}",
        export_of(&[("/app/a", &"\0".repeat(1_048_000))])
    );
    let file = file_with(Vec::from_iter(
        export.encode_utf16().flat_map(u16::to_le_bytes),
    ));
    cli.ok(&["import", name(&file)]).await;
    assert_eq!(cli.length_of("/app/a").await, 1_048_000);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn znode_near_the_default_limit_is_imported_despite_repeated_connection_loss() {
    let cli = Cli::start().await;
    let relay = Relay::to(cli.server.client_addr().unwrap());
    // This value fits into a request only without an ACL, so the shell writes it with a `set`.
    let export = file_with(export_of(&[("/app/a", &"x".repeat(1_048_540))]));
    for _ in 0..3 {
        relay.inject(Fault::LoseRequest(OpCode::SetData));
    }
    let ran = run(&["-server", relay.address(), "import", name(&export)], "").await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(relay.traffic().connections(), 4);
    assert_eq!(cli.length_of("/app/a").await, 1_048_540);
    cli.stop().await;
}

/// Returns an export of only `/app/a`, which has `length` bytes and grants `perms` to anyone.
fn export_with_acl(length: usize, perms: &str) -> NamedTempFile {
    let acl = json!([{"scheme": "world", "id": "anyone", "perms": perms}]);
    let lines = [
        json!({"quorate_export": 1, "path": "/app/a"}),
        json!({"path": "/app/a", "data": "x".repeat(length), "acl": acl}),
        json!({"complete": true}),
    ];
    file_with(lines.map(|line| format!("{line}\n")).concat())
}

/// The most data with which one request of the default size can create `/app/a`.
const MOST_WITH_ACL: usize = 1_048_522;
/// The most data that one request of the default size can set there.
const MOST_WITHOUT_ACL: usize = 1_048_549;

#[tokio::test(flavor = "multi_thread")]
async fn raised_limit_sends_no_request_above_the_default_if_the_znode_needs_none() {
    let cli = Cli::start().await;
    let option = format!("-Djute.maxbuffer={RAISED}");
    for (length, perms) in [
        (MOST_WITH_ACL, "r"),
        (MOST_WITH_ACL + 1, "rw"),
        (MOST_WITHOUT_ACL, "rw"),
    ] {
        let relay = Relay::to(cli.server.client_addr().unwrap());
        let export = export_with_acl(length, perms);
        let args = ["-server", relay.address(), "import", name(&export)];
        let ran = run_with_variables(&args, "", &[("JVMFLAGS", &option)]).await;
        assert_eq!(ran.code, Some(0), "{length}: {ran:?}");
        assert_eq!(relay.traffic().connections(), 1, "{length}");
        assert_eq!(cli.length_of("/app/a").await, length);
        cli.ok(&["deleteall", "/app"]).await;
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_znode_at_the_default_limit_is_imported_with_a_raised_one() {
    let cli = Cli::start_with(|config| config.jute_max_buffer = RAISED.parse().unwrap()).await;
    let export = export_with_acl(MOST_WITHOUT_ACL, "r");
    let ran = cli.run_with_limit(RAISED, &["import", name(&export)]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(cli.length_of("/app/a").await, MOST_WITHOUT_ACL);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn import_above_the_limit_of_the_shell_does_not_create_the_znode() {
    let cli = Cli::start().await;
    let export = export_with_acl(LARGE, "rw");
    // This ACL would keep the shell from deleting an empty znode again.
    cli.ok(&["create", "/app", "", "world:anyone:cr"]).await;
    cli.fails(1, &["import", name(&export)]).await;
    assert_eq!(cli.ok(&["ls", "/app"]).await, "[]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_znode_is_the_same_kind_of_failure_with_either_limit() {
    let cli = Cli::start().await;
    let export = export_with_acl(LARGE, "rw");
    for limit in ["", RAISED] {
        let args = ["--output", "json", "import", name(&export)];
        let ran = cli.run_with_limit(limit, &args).await;
        assert!(ran.out.contains(r#""kind":"CLIENT""#), "{ran:?}");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_import_names_the_empty_znode_that_it_cannot_delete() {
    let cli = Cli::start().await;
    let export = export_with_acl(MOST_WITHOUT_ACL, "r");
    cli.ok(&["create", "/app"]).await;
    for (parent_acl, remains) in [("world:anyone:cdra", false), ("world:anyone:cra", true)] {
        cli.ok(&["setAcl", "/app", parent_acl]).await;
        let ran = cli.run(&["import", name(&export)]).await;
        assert_eq!(ran.code, Some(1), "{ran:?}");
        let found = cli.client().await.exists("/app/a").await.unwrap();
        assert_eq!(found.is_some(), remains, "{ran:?}");
        let has_warned = ran
            .err
            .contains("/app/a was created, but may lack its data");
        assert_eq!(has_warned, remains, "{ran:?}");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_read_only_znode_does_not_disturb_the_other_writes() {
    let cli = Cli::start().await;
    let paths = Vec::from_iter((0..400).map(|number| format!("/app/{number}")));
    let old = Vec::from_iter(paths.iter().map(|path| (path.as_str(), "old")));
    cli.ok(&["import", name(&file_with(export_of(&old)))]).await;
    let acl = json!([{"scheme": "world", "id": "anyone", "perms": "r"}]);
    let record = |path: &str, data: &str| json!({"path": path, "data": data, "acl": acl});
    let mut lines = vec![
        json!({"quorate_export": 1, "path": "/app"}),
        json!({"path": "/app"}),
    ];
    lines.extend(paths.iter().map(|path| record(path, "new")));
    for (position, path) in [(100, "/app/a"), (130, "/app/b"), (160, "/app/c")] {
        lines.insert(position, record(path, &"x".repeat(MOST_WITHOUT_ACL)));
    }
    lines.push(json!({"complete": true}));
    let export = file_with(Vec::from_iter(lines.iter().map(ToString::to_string)).join("\n"));
    let args = ["import", "-overwrite", name(&export)];
    let ran = cli.run_with_limit(RAISED, &args).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    let client = cli.client().await;
    for path in &paths {
        assert_eq!(client.get_data(path).await.unwrap().0, "new", "{ran:?}");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_znode_with_the_same_data_gets_its_acl_despite_a_lost_request() {
    let cli = Cli::start_with(|config| config.jute_max_buffer = RAISED.parse().unwrap()).await;
    let [open, read_only] = ["cdrwa", "r"].map(|perms| export_with_acl(LARGE, perms));
    let ran = cli.run_with_limit(RAISED, &["import", name(&open)]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let relay = Relay::to(cli.server.client_addr().unwrap());
    relay.inject(Fault::LoseRequest(OpCode::Create2));
    let option = format!("-Djute.maxbuffer={RAISED}");
    let server = ["-server", relay.address()];
    let args = [&server[..], &["import", "-overwrite", name(&read_only)]].concat();
    let ran = run_with_variables(&args, "", &[("JVMFLAGS", &option)]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let (acl, _) = cli.client().await.get_acl("/app/a").await.unwrap();
    assert_eq!(acl, [Acl::world(Perms::READ)]);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_above_the_limit_of_the_servers_names_that_limit() {
    let cli = Cli::start().await;
    let value = file_with("x".repeat(LARGE));
    cli.ok(&["create", "/old"]).await;
    for (command, path) in [("create", "/new"), ("set", "/old")] {
        let args = [command, "-f", name(&value), path];
        let ran = cli.run_with_limit(RAISED, &args).await;
        assert_eq!(ran.code, Some(1), "{ran:?}");
        assert!(ran.err.contains("the servers' jute.maxbuffer"), "{ran:?}");
    }
    cli.stop().await;
}
