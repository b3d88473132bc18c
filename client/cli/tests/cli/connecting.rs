//! Logins, and the diagnosis of failed connections.

use std::fs;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn addauth_with_a_wrong_ensemble_name_fails() {
    let mut config = Config::temporary().unwrap();
    config.ensemble_auth_names = vec!["east".into()];
    let server = Server::start(config).await.unwrap();
    let cli = Cli { server };
    let error = cli
        .fails(1, &["--timeout", "4s", "addauth", "ensemble", "west"])
        .await;
    assert!(error.contains("ensembleAuthName"), "{error}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stalled_server_is_not_taken_for_a_wrong_port() {
    // As for a suspended process, only the kernel accepts the connections.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let ran = run(&["--server", &address, "--timeout", "6s", "ls", "/"], "").await;
    assert!(ran.err.contains("overloaded or suspended"), "{ran:?}");
    assert!(!ran.err.contains("does not speak"), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_limit_is_not_taken_for_a_wrong_port_or_host() {
    // At `maxClientCnxns`, Apache ZooKeeper closes each new connection without reading it.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let ran = run(&["--server", &address, "--timeout", "2s", "ls", "/"], "").await;
    assert!(ran.err.contains("closes them immediately"), "{ran:?}");
    assert!(!ran.err.contains("host name correct"), "{ran:?}");
}

/// Runs `whoami` with JVM options in a variable, and returns all its output.
async fn whoami(cli: &Cli, variable: (&str, &str), args: &[&str]) -> String {
    let address = cli.server.client_addr().unwrap().to_string();
    let mut shell = command(PROGRAM);
    shell
        .envs([variable])
        .args(["--server", &address])
        .args(args);
    let output = shell.arg("whoami").kill_on_drop(true).output();
    let output = timeout(DEADLINE, output).await.unwrap().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn jaas_login_in_jvm_options_applies_unless_a_flag_overrides_it() {
    let mut config = Config::temporary().unwrap();
    config.sasl_users.add("ann", "right");
    let server = Server::start(config).await.unwrap();
    let (cli, dir) = (Cli { server }, tempfile::tempdir().unwrap());
    let (jaas, password) = (dir.path().join("jaas"), dir.path().join("password"));
    fs::write(
        &jaas,
        b"// caf\xe9\rClient { M required username=ann password=\"${pw}\"; };",
    )
    .unwrap();
    let login = format!(
        "-Dpw=right -Djava.security.auth.login.config={}",
        jaas.display()
    );
    for (variable, more, expected) in [
        ("JVMFLAGS", "", "sasl: ann"),
        ("JAVA_TOOL_OPTIONS", "", "sasl: ann"),
        ("CLIENT_JVMFLAGS", " -Dpw=wrong", "in CLIENT_JVMFLAGS"),
        ("JVMFLAGS", " -Dpw=no -Dzookeeper.sasl.client=false", "ip: "),
        ("JVMFLAGS", ".absent", "not logging in"),
    ] {
        let output = whoami(&cli, (variable, &format!("{login}{more}")), &[]).await;
        assert!(output.contains(expected), "{variable}{more}: {output}");
    }
    fs::write(&password, "right \n").unwrap();
    let flags = [
        "--sasl-user",
        "ann",
        "--sasl-password-file",
        password.to_str().unwrap(),
    ];
    let output = whoami(&cli, ("JVMFLAGS", &login), &flags).await;
    assert!(output.contains("ends with whitespace"), "{output}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn java_settings_that_enable_tls_never_connect_in_plaintext() {
    let (cli, file) = (Cli::start().await, tempfile::NamedTempFile::new().unwrap());
    let args = ["-client-configuration", file.path().to_str().unwrap()];
    let secure = "-Dzookeeper.client.secure=true";
    for (options, text, expected) in [
        ("", "zookeeper.client.secure true", "trustStore"),
        (
            "",
            "#\rzookeeper.client.secure=\\\n tru\\u0065",
            "trustStore",
        ),
        (secure, "", "CLIENT_JVMFLAGS enables TLS"),
        (secure, "zookeeper.ssl.crl=true", "cannot enforce"),
    ] {
        fs::write(&file, text).unwrap();
        let output = whoami(&cli, ("CLIENT_JVMFLAGS", options), &args).await;
        assert!(output.contains(expected), "{text}: {output}");
    }
    cli.stop().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn empty_kerberos_realm_counts_as_unset() {
    let (cli, jaas) = (Cli::start().await, tempfile::NamedTempFile::new().unwrap());
    let login = r#"Client { com.sun.security.auth.module.Krb5LoginModule required
        useKeyTab=true keyTab="/absent" principal="ann"; };"#;
    fs::write(&jaas, login).unwrap();
    let options = format!(
        "-Djava.security.krb5.realm= -Djava.security.auth.login.config={}",
        jaas.path().display()
    );
    let output = whoami(&cli, ("JVMFLAGS", &options), &[]).await;
    assert!(output.contains(" as ann: "), "{output}");
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jaas_login_without_a_credential_is_skipped_with_a_warning() {
    let (cli, jaas) = (Cli::start().await, tempfile::NamedTempFile::new().unwrap());
    let option = format!(
        "-Djava.security.auth.login.config={}",
        jaas.path().display()
    );
    let kerberos = "com.sun.security.auth.module.Krb5LoginModule";
    for (module, options) in [
        (kerberos, r#"useKeyTab=true keyTab="/absent" principal=ann"#),
        (kerberos, r#"useTicketCache=true ticketCache="/absent""#),
        (kerberos, ""),
        ("M", "username=ann"),
    ] {
        fs::write(&jaas, format!("Client {{ {module} required {options}; }};")).unwrap();
        let output = whoami(&cli, ("JVMFLAGS", &option), &[]).await;
        for phrase in ["ip: ", "warning: not logging in"] {
            assert!(output.contains(phrase), "{options}: {output}");
        }
    }
    let explicit = ["--kerberos-keytab=/absent", "--kerberos-principal=ann"];
    let output = whoami(&cli, ("JVMFLAGS", &option), &explicit).await;
    assert!(output.contains(r#"as "ann" failed"#), "{output}");
    cli.stop().await;
}
