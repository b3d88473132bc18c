//! Tests that security settings take effect or prevent startup, wherever they are set.

use super::*;

#[test]
fn jaas_password_with_an_undefined_property_disables_only_its_user() {
    let jaas = r#"Server { M required user_ann="a${hunter2}" user_ben="b"; };"#;
    let mut expected = SaslUsers::default();
    expected.add("ben", "b");
    for more in ["", "sessionRequireClientSASLAuth=true"] {
        let text = format!("dataDir=DIR\njava.security.auth.login.config=DIR/jaas\n{more}");
        let fixture = Fixture::new(&text).with("jaas", jaas);
        assert_eq!(fixture.config().sasl_users, expected);
        let notices = fixture.notices().concat();
        assert_contains(&notices, "\"ann\" cannot log in: jaas: line 1");
        assert!(!notices.contains("hunter2"), "{notices}");
    }
}

/// Returns a configuration with these lines, and a file `secret` that only its owner can read.
fn with_secret(lines: &str, secret: &str) -> Fixture {
    use std::os::unix::fs::PermissionsExt;
    let fixture = Fixture::new(&format!("dataDir=DIR\n{lines}")).with("secret", secret);
    fs::set_permissions(fixture.path("secret"), PermissionsExt::from_mode(0o600)).unwrap();
    fixture
}

#[test]
fn empty_password_disables_its_user_with_a_warning() {
    let jaas = r#"Server { M required user_super=""; };"#;
    for (line, secret) in [
        ("sasl.users.path=DIR/secret", "super:old\nsuper: \n"),
        ("java.security.auth.login.config=DIR/secret", jaas),
        ("SASLAuthenticationProvider.superPassword=", ""),
    ] {
        let fixture = with_secret(line, secret);
        assert_eq!(fixture.config().sasl_users.hash_of("super"), None);
        let warning = "\"super\" cannot log in: its password is empty";
        assert_contains(&fixture.notices().concat(), warning);
    }
}

#[test]
fn empty_quorum_password_prevents_startup() {
    let file = "quorum.auth.user=zk\nquorum.auth.passwordPath=DIR/secret";
    let jaas = "java.security.auth.login.config=DIR/secret\nquorum.auth.enableSasl=true\n\
                quorum.auth.learnerRequireSasl=true";
    let sections = |accepted: &str, own: &str| {
        format!(
            "QuorumServer {{ M required user_zk=\"{accepted}\"; }};\n\
             QuorumLearner {{ M required username=zk password=\"{own}\"; }};"
        )
    };
    for (lines, secret) in [
        (file, "\n".to_owned()),
        (jaas, sections("", "pw")),
        (jaas, sections("pw", "")),
    ] {
        let error = with_secret(lines, &secret).source().load().unwrap_err();
        assert_contains(&error, "is empty");
    }
}

/// Reads a configuration in this environment; `DIR` stands for its directory.
fn read_in(fixture: &Fixture, environment: &[(&str, &str)]) -> PartialConfig {
    let dir = fixture.dir.path();
    let environment = environment.iter().map(|(name, value)| {
        (
            (*name).to_owned(),
            value.replace("DIR", dir.to_str().unwrap()),
        )
    });
    fixture
        .source()
        .start_options(Some(dir), environment)
        .read()
}

#[test]
fn required_authentication_is_read_from_every_source_of_a_jvm() {
    let options = "'-Dzookeeper.enforce.auth.enabled=true' -Dzookeeper.enforce.auth.schemes=digest";
    let fixture = Fixture::new("dataDir=DIR")
        .with("options", options)
        .with("outer", "-XX:VMOptionsFile=DIR/options");
    for variable in [
        ("JAVA_TOOL_OPTIONS", options),
        ("JDK_JAVA_OPTIONS", options),
        ("_JAVA_OPTIONS", options),
        ("JVMFLAGS", "@DIR/options"),
        ("EXTRA_ARGS", "@DIR/outer"),
    ] {
        let read = read_in(&fixture, &[variable]);
        assert!(read.config.enforce_auth_enabled, "{variable:?}");
        assert_eq!(read.problems, []);
    }
}

#[test]
fn variables_have_the_precedence_of_a_jvm() {
    let order = [
        "JAVA_TOOL_OPTIONS",
        "JDK_JAVA_OPTIONS",
        "JVMFLAGS",
        "_JAVA_OPTIONS",
    ];
    for pair in order.windows(2) {
        let environment = [
            (pair[0], "-Dzookeeper.skipACL=yes"),
            (pair[1], "-Dzookeeper.skipACL=no"),
        ];
        let read = read_in(&Fixture::new("dataDir=DIR"), &environment);
        assert!(!read.config.skip_acl, "{pair:?}");
    }
}

#[test]
fn jvm_option_prevents_startup_only_if_ignoring_it_would_weaken_security() {
    let tls = "secureClientPort=1\nssl.keyStore.location=a\nssl.trustStore.location=a";
    let modern = &*format!("{tls}\nssl.enabledProtocols=TLSv1.3");
    let password = "SASLAuthenticationProvider.superPassword=a";
    for (settings, option, is_error) in [
        ("", "-Xmx1g -Dzookeeper.snapCount=many", false),
        ("", "-Djava.security.auth.login.config=DIR/none", false),
        ("", "-Dzookeeper.sessionRequireClientSASLAuth=yes", true),
        ("", "@DIR/none", true),
        ("", "-Djava.security.manager=allow", false),
        ("", "-Djava.security.manager", true),
        ("", "-Dzookeeper.fips-mode=true", false),
        (password, "-Dzookeeper.fips-mode=true", true),
        ("", "-Dzookeeper.authProvider.x509=Strict", false),
        (tls, "-Dzookeeper.authProvider.x509=Strict", true),
        ("", "-Dcom.sun.net.ssl.checkRevocation=true", false),
        (tls, "-Dcom.sun.net.ssl.checkRevocation=true", true),
        (tls, "-Djdk.tls.server.protocols=TLSv1.2", false),
        (tls, "-Djdk.tls.server.protocols=TLSv1.3", true),
        (modern, "-Djdk.tls.server.protocols=TLSv1.3", false),
        (tls, "-Djava.security.properties=DIR/usual", false),
        (tls, "-Djava.security.properties==DIR/strict", true),
        ("", "-Djava.security.properties=DIR/none", false),
        (tls, "-Djava.security.properties=DIR/obsolete", false),
        ("", "-Djava.security.properties=DIR/sasl", false),
        (password, "-Djava.security.properties=DIR/sasl", true),
    ] {
        let fixture = Fixture::new(&format!("dataDir=DIR\n{settings}"))
            .with("sasl", "jdk.sasl.disabledMechanisms=PLAIN, DIGEST-MD5")
            .with(
                "obsolete",
                "jdk.tls.disabledAlgorithms=MD5withECDSA, SHA256withDSA, RSA keySize <= 1024",
            )
            .with(
                "usual",
                "jdk.tls.disabledAlgorithms=TLSv1, ECDH, AES_128_CBC, EC keySize < 224",
            )
            .with(
                "strict",
                "jdk.certpath.disabledAlgorithms=RSA keySize < 3072",
            );
        let before = read_in(&fixture, &[]).problems.len();
        let problems = read_in(&fixture, &[("JDK_JAVA_OPTIONS", option)]).problems;
        assert_eq!(problems.len() > before, is_error, "{option}: {problems:?}");
    }
}

#[test]
fn option_for_every_jvm_does_not_override_the_file() {
    let fixture = Fixture::new("dataDir=DIR\njute.maxbuffer=2000");
    let read = read_in(&fixture, &[("_JAVA_OPTIONS", "-Djute.maxbuffer=1000")]);
    assert_eq!(read.config.jute_max_buffer, 2000);
    assert_contains(&read.notices[0], "_JAVA_OPTIONS");
}

#[test]
fn password_whose_words_resemble_options_is_hidden() {
    for password in [
        "a -dahunter",
        "a -Xhunter",
        "a -Dhunter=2",
        "a @hunter",
        "'a -XX:hunter'",
    ] {
        let options = format!("-Dzookeeper.ssl.keyStore.password={password} -Xmx1g");
        let read = read_in(&Fixture::new("dataDir=DIR"), &[("JVMFLAGS", &options)]);
        let messages = format!("{:?} {:?}", read.problems, read.notices);
        assert!(!messages.contains("hunter"), "{messages}");
        assert_contains(&messages, "-Xmx1g");
    }
}

#[test]
fn conditional_option_prevents_startup_only_if_it_concerns_security() {
    for (option, problems) in [("file.encoding=UTF-8", 0), ("zookeeper.skipACL=no", 1)] {
        let script = format!("[ -f a ] && export JAVA_TOOL_OPTIONS=-D{option}");
        let fixture = Fixture::new("dataDir=DIR").with("java.env", &script);
        assert_eq!(read_in(&fixture, &[]).problems.len(), problems, "{option}");
    }
}

#[test]
fn server_option_in_inherited_java_opts_is_reported() {
    let fixture = Fixture::new("dataDir=DIR");
    let read = read_in(&fixture, &[("JAVA_OPTS", "-Dzookeeper.skipACL=yes")]);
    assert!(!read.config.skip_acl);
    assert_contains(&read.notices[0], "JAVA_OPTS");
}
