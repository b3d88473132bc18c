//! `check` reports the JVM options that the server would not receive.

use std::process::{Command, Stdio};

use quorate_testkit::{program::CommandOutput, wait_until};

use super::{Checked, Site};

const SUBJECT: &str = "JVM options";

/// Runs a command beside a process that looks like an Apache ZooKeeper server with `options`.
fn beside_apache(site: &Site, options: &str, command: &str) -> CommandOutput {
    beside_process(site, &format!("{options} QuorumPeerMain zoo.cfg"), command)
}

fn beside_process(site: &Site, arguments: &str, command: &str) -> CommandOutput {
    let mut apache = Command::new("sh");
    apache.args(["-c", "echo $$ > data/zookeeper_server.pid; read line"]);
    apache.args(arguments.split(' '));
    apache.env("JAVA_TOOL_OPTIONS", "-Djute.maxbuffer=2097152");
    site.write("data/zookeeper_server.pid", "");
    let mut apache = apache
        .current_dir(site.dir())
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    wait_until("the process runs", || {
        !site.read("data/zookeeper_server.pid").is_empty()
    });
    let said = site.run(command);
    apache.wait().unwrap();
    said
}

#[test]
fn check_fails_until_the_security_options_of_apache_are_carried_over() {
    const DIGEST: &str = "DigestAuthenticationProvider.superDigest";
    let site = Site::new();
    site.write("options", "-Dzookeeper.superUser.1=alice");
    let options = format!(
        "-Xmx1g -Dzookeeper.{DIGEST}=super:hunter2 @options -Dzookeeper.log.dir=x -Dzookeeper.skipACL=no"
    );
    for command in ["check", &format!("check --set {DIGEST}=super:other")] {
        beside_apache(&site, &options, command)
            .ends_with(1)
            .has_error(SUBJECT, DIGEST)
            .has_error(SUBJECT, "superUser.1")
            .has_warning(SUBJECT, "jute.maxbuffer")
            .lacks("hunter2");
    }
    beside_apache(&site, &options, "restart --dry-run")
        .ends_with(1)
        .has(DIGEST);
    site.add_settings(&format!(
        "{DIGEST}=super:hunter2\nsuperUser=alice\njute.maxbuffer=2MiB\n"
    ));
    beside_apache(&site, &options, "check").has_ok(SUBJECT, "match");
    beside_apache(&site, "-Djava.security.manager @missing", "check")
        .has_error(SUBJECT, "cannot be enforced")
        .has_warning(SUBJECT, "cannot read");
}

#[test]
fn check_fails_if_only_the_file_of_apache_requires_a_login() {
    let site = Site::new();
    let check = |settings: &str, command| {
        site.write("apache.cfg", &(site.read("zoo.cfg") + settings));
        beside_process(&site, "QuorumPeerMain apache.cfg", command)
    };
    check("maxClientCnxns=7\nskipACL=no\n", "check").ends_with(0);
    check("skipACL=no\n", "check --set skipACL=yes").has_error(SUBJECT, "skipACL");
    let secured = "enforce.auth.enabled=true\nenforce.auth.schemes=digest\nsslQuorum=true\n";
    check(secured, "check")
        .has_error(SUBJECT, "enforce.auth.enabled")
        .has_error(SUBJECT, "sslQuorum");
}

#[test]
fn script_error_names_its_cause_and_the_outermost_line() {
    let site = Site::new();
    site.write("profile", "A=1\nB=2\n. $(which x)\n");
    for (script, place, cause) in [
        (
            "\n. $ZOOCFGDIR/profile\nJVMFLAGS=\"$JVMFLAGS -Xmx1g\"\n",
            "java.env:2:",
            "profile:3: the path of a sourced script",
        ),
        (". $ZOOCFGDIR\n", "java.env:1:", "cannot read it"),
        (
            "if a; then\nJVMFLAGS=-Dzookeeper.skipACL=no\nfi\n",
            "java.env:2:",
            "skipACL=… depends on a conditional",
        ),
    ] {
        site.write("java.env", script);
        site.run("check")
            .has_error("settings", place)
            .has_error("settings", cause)
            .lacks("shell expansion")
            .has(" 1 error,");
    }
}
