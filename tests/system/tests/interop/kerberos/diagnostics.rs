//! What `check`, `doctor` and a failed start report about each common mistake.

use std::fs;

use quorate_testkit::ports::free_port;
use quorate_testkit::process::{ServerProcess, Settings, lines};

use super::realm::{Ours, Realm, SERVICE, in_realm, run, shell};

const NO_LIBRARY: (&str, &str) = ("QUORATE_GSSAPI_LIBRARY", "/nonexistent/libgssapi.so");

const CLOCK_SKEW: [&str; 2] = ["clock skew", "NTP"];
const KEY_VERSION: [&str; 2] = ["missing key version", "klist -k"];
const UNKNOWN_SERVICE: [&str; 2] = ["unknown service principal", "addprinc"];
const KEYTAB: [&str; 2] = ["unreadable keytab", "make it readable"];
const LIBRARY: [&str; 2] = ["cannot load the GSSAPI library", "libgssapi-krb5-2"];
const NO_KDC: [&str; 2] = ["KDC unreachable", "running and reachable"];

/// Asserts that a command failed, and named a problem and its remedy.
#[track_caller]
fn assert_reports((succeeded, output): (bool, String), phrases: [&str; 2]) {
    let is_named = phrases.iter().all(|phrase| output.contains(phrase));
    assert!(!succeeded && is_named, "{phrases:?} in:\n{output}");
}

fn check(realm: &Realm, program: &Ours) -> (bool, String) {
    let settings = realm
        .server(Settings::default())
        .with("dataDir", realm.path("data").display())
        .with("clientPortAddress", "127.0.0.1")
        .with("clientPort", free_port());
    let zoo_cfg = realm.write("zoo.cfg", &lines(settings.iter()));
    run(&mut program.subcommand("check", &zoo_cfg))
}

fn start(realm: &Realm, program: Ours) -> (bool, String) {
    let mut server = ServerProcess::prepare(program, realm.server(Settings::default()));
    let (status, log) = server.fails_to_start();
    (status.success(), log)
}

#[test]
fn check_and_startup_name_each_problem_and_its_remedy() {
    in_realm(async |realm| {
        let (passed, output) = check(realm, &Ours::plain());
        assert!(passed && output.contains("accepts logins"), "{output}");
        assert_reports(check(realm, &Ours::with_clock("+10m")), CLOCK_SKEW);
        assert_reports(check(realm, &Ours::with_clock("-10m")), CLOCK_SKEW);
        assert_reports(check(realm, &Ours(vec![NO_LIBRARY])), LIBRARY);
        assert_reports(start(realm, Ours(vec![NO_LIBRARY])), LIBRARY);
        realm.admin(&["cpw", "-randkey", SERVICE]);
        assert_reports(check(realm, &Ours::plain()), KEY_VERSION);
        realm.admin(&["delprinc", SERVICE]);
        assert_reports(check(realm, &Ours::plain()), UNKNOWN_SERVICE);

        realm.kill_kdc();
        let (passed, output) = check(realm, &Ours::plain());
        assert!(passed && output.contains(NO_KDC[0]), "{output}");
        fs::rename(realm.keytab("alice"), realm.keytab(SERVICE)).unwrap();
        assert_reports(check(realm, &Ours::plain()), ["missing key", "klist -k"]);
        fs::remove_file(realm.keytab(SERVICE)).unwrap();
        assert_reports(check(realm, &Ours::plain()), KEYTAB);
        assert_reports(start(realm, Ours::plain()), KEYTAB);

        // Without a Kerberos section, the library is never loaded.
        ServerProcess::start(Ours(vec![NO_LIBRARY]), Settings::default());
    });
}

#[test]
fn doctor_names_each_problem_and_its_remedy() {
    in_realm(async |realm| {
        let start = |program| ServerProcess::start(program, realm.server(Settings::default()));
        let (server, ahead) = (start(Ours::plain()), start(Ours::with_clock("+10m")));
        let keytab = realm.keytab("alice");
        let doctor = |server: &ServerProcess, service: &str| {
            let arguments = format!(
                "--kerberos-principal alice --kerberos-keytab {} --kerberos-service {service} doctor",
                keytab.display()
            );
            shell(&server.address().to_string(), &arguments)
        };
        let (_, output) = run(&mut doctor(&server, SERVICE));
        assert!(
            output.contains("0 errors") && !output.contains("Kerberos"),
            "{output}"
        );
        assert_reports(run(&mut doctor(&ahead, SERVICE)), CLOCK_SKEW);
        assert_reports(run(&mut doctor(&server, "zk/_HOST")), UNKNOWN_SERVICE);
        assert_reports(run(doctor(&server, SERVICE).envs([NO_LIBRARY])), LIBRARY);
        realm.admin(&["cpw", "-randkey", SERVICE]);
        assert_reports(run(&mut doctor(&server, SERVICE)), KEY_VERSION);
        realm.kill_kdc();
        assert_reports(run(&mut doctor(&server, SERVICE)), NO_KDC);
        fs::remove_file(&keytab).unwrap();
        assert_reports(run(&mut doctor(&server, SERVICE)), KEYTAB);
    });
}
