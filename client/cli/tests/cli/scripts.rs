//! Where a script stops, and the mistakes that must not change the wrong znode.

use quorate_client::{Acl, CreateMode, CreateOptions, Perms};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn script_stops_at_its_first_failure() {
    let cli = Cli::start().await;
    cli.ok(&["create", "-p", "/old/data"]).await;
    for (failing, code) in [
        ("export /old /no/such/directory/old.jsonl", 1),
        ("export /none", 1),
        ("cd /odl", 1),
        ("set -v 7 /old x", 1),
        ("delete /old", 1),
        ("set /old 'open", 1),
        ("rmr /old/data", 127),
    ] {
        let script = format!("sync /\n{failing}\ndeleteall /old\n");
        let ran = cli.run_with_input(&[], &script).await;
        assert_eq!(ran.code, Some(code), "{failing}: {ran:?}");
        assert!(ran.err.contains("line 2; --keep-going"), "{ran:?}");
        assert_eq!(cli.ok(&["ls", "/old"]).await, "[data]\n", "{failing}");
    }
    let script = "cd /none\nnonsense\ndeleteall /old\n";
    let ran = cli.run_with_input(&["--keep-going"], script).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[zookeeper]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn script_with_a_closed_output_fails_only_if_commands_remain() {
    let cli = Cli::start().await;
    for (script, code) in [("ls /\n\nquit\n", 0), ("ls /\ncreate /late\n", 1)] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut child = command(PROGRAM)
            .args(["-server", &cli.server.connect_string()])
            .stdin(Stdio::piped())
            .stdout(writer)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(script.as_bytes()).await.unwrap();
        drop(stdin);
        let status = timeout(DEADLINE, child.wait()).await.unwrap().unwrap();
        assert_eq!(status.code(), Some(code), "{script}");
    }
    assert_eq!(cli.ok(&["ls", "/"]).await, "[zookeeper]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn zkcli_script_continues_past_missing_and_existing_znodes() {
    let cli = Cli::start().await;
    let script = "create /setup\ncreate /setup\ncreate /none/a\nget /setpu\nls /none\nstat /none\n\
                  set /none x\ndelete /none\nredo 7\ndeleteall /none\ngetAcl /none\n\
                  setAcl -R /none world:anyone:r\ngetAllChildrenNumber /none\nlistquota /setup\n\
                  setquota -n 1 /none\ndelquota /none\ncreate /setup/done\n";
    let ran = cli.run_with_input(&[], script).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(cli.ok(&["ls", "/setup"]).await, "[done]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn script_deletes_nothing_else_until_its_failed_write_is_repeated() {
    let cli = Cli::start().await;
    for (options, before, is_deleted) in [
        (&[][..], "create /none/a x", false),
        (&[], "set /new x", false),
        (&[], "set /new x\ncreate /other x", false),
        (&[], "set /new x\nset /newer x\ncreate /new x", false),
        (&[], "set /new x\ncreate /new x", true),
        (&[], "set /new x\ncd /\ncreate new x", true),
        (&[], "create /new/a x\ncreate -p /new/a x", true),
        (&[], "get /new\ndelete /new\ndeleteall /new", true),
        (&["--keep-going"], "set /new x", true),
    ] {
        for deletion in ["delete", "deleteall"] {
            let reset = "deleteall /new\ndeleteall /other\ncreate /old value\n";
            cli.run_with_input(&[], reset).await;
            let script = format!("{before}\n{deletion} /old\nget /old\n");
            let ran = cli.run_with_input(options, &script).await;
            assert_eq!(
                ran.err.contains("was not deleted"),
                !is_deleted,
                "{script}: {ran:?}"
            );
            assert_eq!(ran.out, "", "{script}");
            let remains = cli.run(&["get", "/old"]).await.code == Some(0);
            assert_eq!(remains, !is_deleted, "{script}");
        }
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_create_stops_a_script_only_if_the_znode_is_missing() {
    let cli = Cli::start().await;
    let setup = "addauth digest app:secret\ncreate /app x auth::cdrwa\ncreate -p /app/a/b x\n";
    cli.run_with_input(&[], setup).await;
    for login in ["", "addauth digest other:secret\n"] {
        for (line, code) in [
            ("create /app/a", 0),
            ("create -p /app/a/b", 0),
            ("create -s /app/a", 1),
            ("create /app/c", 1),
            ("create -p /app/c/d", 1),
        ] {
            let ran = cli
                .run_with_input(&[], &format!("{login}{line}\nls /\n"))
                .await;
            assert_eq!(ran.code, Some(code), "{login}{line}: {ran:?}");
        }
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_create_with_parents_inherits_an_acl() {
    let cli = Cli::start().await;
    let script = "addauth digest app:secret\ncreate /app x auth::cdrwa\ncreate -p /app/a/b x\n\
                  create -p /app/c x\ncreate -p -s /app/d/ x\ncreate /app/plain x\n\
                  create -p /app/e/open x world:anyone:r\ncreate -p /public/a x\n";
    assert_eq!(cli.run_with_input(&[], script).await.code, Some(0));
    for (path, is_open) in [
        ("/app/a/b", false),
        ("/app/c", false),
        ("/app/d/0000000000", false),
        ("/app/plain", true),
        ("/app/e/open", true),
        ("/public/a", true),
    ] {
        let ran = cli.run(&["get", path]).await;
        let is_denied = ran.err.contains("Insufficient permission");
        assert_eq!(
            (ran.out == "x\n", is_denied),
            (is_open, !is_open),
            "{path}: {ran:?}"
        );
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_output_fails_an_export_but_not_a_listing() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/app", "x"]).await;
    for (name, code) in [("export", 1), ("ls", 0)] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = command(PROGRAM);
        command.args(["-server", &cli.server.connect_string(), name, "/app"]);
        let status = timeout(DEADLINE, command.stdout(writer).status()).await;
        assert_eq!(status.unwrap().unwrap().code(), Some(code), "{name}");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_variable_in_a_relative_path_is_an_error() {
    let cli = Cli::start().await;
    cli.ok(&["create", "-p", "/app/tenants/cache"]).await;
    for (line, error) in [
        ("deleteall ''", "must not be empty"),
        ("getEphemerals ''", "must not be empty"),
        ("cd ''", "must not be empty"),
        ("cd", "needs a path"),
        ("cd tenants/", "did you mean /app/tenants?"),
        ("deleteall tenants/", "did you mean /app/tenants?"),
        ("deleteall ./", "did you mean /app?"),
        ("deleteall tenants//cache", "empty component"),
    ] {
        let ran = cli.run_with_input(&[], &format!("cd /app\n{line}\n")).await;
        assert_eq!(ran.code, Some(1), "{line}: {ran:?}");
        assert!(ran.err.contains(error), "{line}: {ran:?}");
    }
    assert_eq!(cli.ok(&["ls", "/app/tenants"]).await, "[cache]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_pipe_is_not_data_but_an_empty_file_is() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/a", "kept"]).await;
    for args in [
        ["set", "-f", "-", "/a"],
        ["set", "-f", "/dev/stdin", "/a"],
        ["create", "-f", "-", "/b"],
    ] {
        let error = cli.fails(1, &args).await;
        assert!(error.contains("it is empty"), "{args:?}: {error}");
    }
    assert_eq!(cli.ok(&["get", "/a"]).await, "kept\n");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[a, zookeeper]\n");
    let file = tempfile::NamedTempFile::new().unwrap();
    for name in [file.path().to_str().unwrap(), "/dev/null"] {
        cli.ok(&["set", "-f", name, "/a"]).await;
        assert_eq!(cli.ok(&["get", "/a"]).await, "\n");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_command_acts_on_the_znode_that_it_names() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/app"]).await;
    cli.ok(&["create", "-p", "/app /stray"]).await;
    let error = cli.fails(1, &["delete", "/app "]).await;
    let suggested = error.split('`').nth(1).unwrap();
    let ran = cli.run_with_input(&[], suggested).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(cli.ok(&["ls", "/"]).await, "[app, zookeeper]\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn history_and_identities_print_no_password_and_forge_no_line() {
    let cli = Cli::start().await;
    let script = "addauth digest 'a\rb:hunter2'\ncreate /a x auth:ann:hunter2:cdrwa\n\
                  whoami\ngetAcl /a\nhistory\n";
    let ran = cli.run_with_input(&[], script).await;
    assert!(ran.out.contains("\n2 - whoami\n"), "{ran:?}");
    assert!(!ran.out.contains("hunter2"), "{ran:?}");
    assert_eq!(ran.out.matches("a\\rb").count(), 2, "{ran:?}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn typo_gets_no_hint_in_a_large_directory() {
    let cli = Cli::start().await;
    let creates = (0..1000).map(|at| format!("create /d/child-{at}\n"));
    let script = "create /d\n".to_owned() + &String::from_iter(creates);
    cli.run_with_input(&[], &script).await;
    let error = cli.fails(1, &["get", "/d/chlid-7"]).await;
    assert!(error.contains("did you mean /d/child-7?"), "{error}");
    cli.ok(&["create", "/d/more"]).await;
    let error = cli.fails(1, &["get", "/d/chlid-7"]).await;
    assert_eq!(error, "Node does not exist: /d/chlid-7\n");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_names_its_holder_without_reading_the_waiters() {
    const WAITERS: u64 = 200;
    let cli = Cli::start().await;
    let client = cli.client().await;
    let received = async || -> u64 {
        let address = cli.server.client_addr().unwrap();
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        stream.write_all(b"srvr").await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        let number = text.lines().find_map(|it| it.strip_prefix("Received: "));
        number.unwrap().parse().unwrap()
    };
    for (command, path, parent, marker) in [
        ("lock", "/lock", "/lock", "lock-"),
        ("elect", "/elect", "/elect", "latch-"),
        ("lock --read", "/read", "/read", "__WRIT__"),
        ("lock --write", "/write", "/write", "__READ__"),
        (
            "lock --permits 201",
            "/permits",
            "/permits/leases",
            "lease-",
        ),
    ] {
        cli.ok(&["create", "-p", parent]).await;
        for at in 0..=WAITERS {
            let name = format!("{parent}/_c_00000000-0000-0000-0000-{at:012}-{marker}");
            let data = format!("host-{at}");
            let created = client.create(&name, &data, CreateMode::EphemeralSequential);
            created.await.unwrap();
        }
        let before = received().await;
        let words = Vec::from_iter(command.split(' ').chain(["--try", path, "true"]));
        let error = cli.fails(124, &words).await;
        assert!(error.contains("host-0"), "{error}");
        let requests = received().await - before;
        assert!(requests < WAITERS / 4, "{command}: {requests} requests");
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_acl_is_explained_in_the_terms_of_the_shell() {
    let cli = Cli::start().await;
    let acl = [Acl::new(Perms::CREATE, "world", "anyone")];
    let options = CreateOptions::new(CreateMode::Persistent).acl(&acl);
    let client = cli.client().await;
    client.create("/drop", "", options).await.unwrap();
    let script = "addauth digest ann:secret\ncreate -p /drop/a/b\n";
    let ran = cli.run_with_input(&[], script).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.err.contains("may not read in full"), "{ran:?}");
    assert!(!ran.err.contains("default_acl"), "{ran:?}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn huge_settings_file_is_rejected_with_the_limit() {
    let cli = Cli::start().await;
    let address = cli.server.client_addr().unwrap().to_string();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "# a comment\n".repeat(400_000)).unwrap();
    let name = file.path().to_str().unwrap();
    let store = "-Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location";
    for (args, flags) in [
        (&["--profile", "a"][..], String::new()),
        (
            &["--sasl-user=a", "--sasl-password-file", name],
            String::new(),
        ),
        (&["-client-configuration", name], String::new()),
        (&["--tls-ca", name], String::new()),
        (&[], format!("{store}={name}")),
        (
            &[],
            format!("{store}=/dev/null -Dzookeeper.ssl.trustStore.passwordPath={name}"),
        ),
        (&[], format!("-Djava.security.auth.login.config={name}")),
    ] {
        let args = [&["--server", &address], args, &["ls", "/"]].concat();
        let variables = [("QUORATE_PROFILES", name), ("JVMFLAGS", &flags)];
        let ran = run_with_variables(&args, "", &variables).await;
        let is_clear = ran.err.contains(name) && ran.err.contains("larger than 4194304 bytes");
        assert!(is_clear, "{args:?} {flags}: {ran:?}");
    }
    cli.stop().await;
}
