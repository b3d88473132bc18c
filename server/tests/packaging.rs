//! Checks the commands and settings in `packaging` against the binary.

#![allow(
    clippy::unwrap_used,
    reason = "the helpers of a test fail it like the test itself"
)]

use std::{
    env, fs,
    io::{BufRead, BufReader},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use quorate_server::config::{FourLetterWords, LoadedConfig, Source};
use quorate_testkit::environment;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{Signal, signal};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::wait_until;
use tempfile::TempDir;

use crate::PROGRAM;

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

fn text(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap()
}

/// Builds a command that runs the image's script as in a container, with all volumes at `dir`.
fn in_container(dir: &Path, port: u16, command: &str) -> Command {
    let mut script = Command::new(path("server/packaging/docker/zkServer.sh"));
    script.arg(command).stdin(Stdio::null()).env_clear();
    let programs = Path::new(PROGRAM).parent().unwrap().display();
    script.env("PATH", format!("{programs}:{}", env::var("PATH").unwrap()));
    let image = text("server/packaging/docker/Dockerfile");
    let assigned = image
        .split_whitespace()
        .filter_map(|word| word.split_once('='));
    script.envs(assigned.filter(|(name, _)| name.starts_with("ZOO_")));
    script.env_remove("ZOO_USER");
    for volume in ["ZOO_CONF_DIR", "ZOO_DATA_DIR", "ZOO_DATA_LOG_DIR"] {
        script.env(volume, dir);
    }
    script.env(
        "ZOO_SERVERS",
        format!("server.1=127.0.0.1:1:2;127.0.0.1:{port}"),
    );
    script.env(
        "ZOO_CFG_EXTRA",
        "admin.serverPort=0 4lw.commands.whitelist=*",
    );
    script
}

#[test]
fn container_script_runs_a_server() {
    let (dir, port) = (TempDir::new().unwrap(), free_port());
    let server = in_container(dir.path(), port, "start-foreground")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    wait_until("the server serves", || {
        let said = CommandOutput::by(&mut in_container(dir.path(), port, "status"));
        said.code == Some(0)
    });
    signal(server.id(), Signal::TERM);
    let said = CommandOutput::from(server.wait_with_output().unwrap());
    said.ends_with(0).has("SIGTERM");
    assert!(!said.err.contains("unknown"), "{}", said.err);
    assert_eq!(fs::read_to_string(dir.path().join("myid")).unwrap(), "1\n");
}

#[test]
fn container_in_maintenance_starts_no_server_and_stops_on_sigterm() {
    let dir = TempDir::new().unwrap();
    let mut start = in_container(dir.path(), free_port(), "start-foreground");
    start.env("ZOO_MAINTENANCE", "true").stderr(Stdio::piped());
    let mut script = start.spawn().unwrap();
    let line = BufReader::new(script.stderr.take().unwrap()).lines().next();
    signal(script.id(), Signal::TERM);
    assert!(script.wait().unwrap().success());
    assert!(line.unwrap().unwrap().contains("not starting the server"));
}

#[test]
fn container_script_takes_over_its_volumes_and_never_serves_as_root() {
    let dir = TempDir::new().unwrap();
    // The unprivileged user may be unable to reach the source tree and the real program.
    let script = text("server/packaging/docker/zkServer.sh");
    for (name, text) in [
        ("zkServer.sh", &*script),
        ("quorate-server", "id -u; id -G"),
    ] {
        let mut install = Command::new("sh");
        install.args(["-c", r#"printf %s "$1" > "$0" && chmod 755 "$0""#]);
        CommandOutput::by(install.arg(dir.path().join(name)).arg(text)).ends_with(0);
    }
    let image = in_container(dir.path(), 0, "");
    let variables = image.get_envs();
    let is_root = rustix::process::geteuid().is_root();
    let mut start = environment::command(if is_root { "setpriv" } else { "env" });
    start.args(is_root.then_some("--groups=0,4242"));
    start.arg(dir.path().join("zkServer.sh"));
    start.envs(variables.filter_map(|(name, value)| Some((name, value?))));
    let programs = format!("{}:{}", dir.path().display(), env::var("PATH").unwrap());
    start.env("PATH", programs).env("ZOO_USER", "nobody");
    let said = CommandOutput::by(start.arg("start-foreground"));
    said.ends_with(0);
    let owner = dir.path().join("myid").metadata().unwrap().uid();
    assert_ne!(owner, 0);
    let ids: Vec<&str> = said.out.split_whitespace().collect();
    assert_eq!(ids[0], owner.to_string());
    if is_root {
        assert!(ids.contains(&"4242") && !ids.contains(&"0"), "{ids:?}");
    } else {
        quorate_testkit::skip("root", "only root can start a process with other groups");
    }
}

#[test]
fn container_default_settings_all_take_effect() {
    let dir = TempDir::new().unwrap();
    let mut check = in_container(dir.path(), 0, "check");
    let said = CommandOutput::by(check.env_remove("ZOO_SERVERS").env_remove("ZOO_CFG_EXTRA"));
    assert!(said.out.contains("settings"), "{}", said.err);
    assert!(!said.out.contains("no effect"), "{}", said.out);
}

/// Loads every `KEY=VALUE` in a file as a setting of server 4.
fn settings(file: &str) -> LoadedConfig {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("myid"), "4").unwrap();
    let text = text(file).replace("$(ZOO_MY_ID)", "4");
    let code = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    let settings = code
        .flat_map(str::split_whitespace)
        .filter_map(|word| word.trim_start_matches("-D").split_once('='));
    // The image supplies these, and an ensemble requires them.
    let settings = settings.chain([("initLimit", "5"), ("syncLimit", "2")]);
    let source = settings.fold(Source::defaults(), |source, (key, value)| {
        source.flag(file, key, value)
    });
    let dir = dir.path().to_str().unwrap();
    let loaded = source.flag("", "dataDir", dir).load().unwrap();
    assert!(loaded.notices.is_empty(), "{:?}", loaded.notices);
    loaded
}

#[test]
fn packaged_settings_load_without_warnings() {
    let alone = settings("server/packaging/systemd/zoo.cfg").config;
    assert!(alone.ensemble.is_none());
    let pod = settings("server/packaging/kubernetes.yaml").config;
    assert!(!pod.standalone_enabled);
    let members = pod.ensemble.unwrap().members;
    assert_eq!((members.voters().count(), members.servers.len()), (3, 4));
}

#[test]
fn packaged_settings_enable_autopurge_and_the_words_of_doctor_and_top() {
    let page = text("docs/manual/installation.md");
    let (_, rest) = page.split_once("\n4lw.commands.whitelist=").unwrap();
    let words = rest.lines().next().unwrap();
    let unit = settings("server/packaging/systemd/zoo.cfg").config;
    assert_eq!(unit.four_letter_words, FourLetterWords::from_list(words));
    assert!(unit.autopurge_purge_interval.is_some());
    assert_eq!(pod_variable("ZOO_4LW_COMMANDS_WHITELIST"), words);
    assert_eq!(pod_variable("ZOO_AUTOPURGE_PURGEINTERVAL"), "\"24\"");
    let compose = text("server/packaging/docker/compose.yaml");
    assert!(compose.contains("ZOO_AUTOPURGE_PURGEINTERVAL: 24\n"));
    assert!(compose.contains(&format!("ZOO_4LW_COMMANDS_WHITELIST: {words}\n")));
}

#[test]
fn packaged_deployments_bootstrap_unanimously_and_serve_no_snapshots() {
    for file in ["systemd/zoo.cfg", "kubernetes.yaml"] {
        let config = settings(&format!("server/packaging/{file}")).config;
        assert!(config.unanimous_bootstrap, "{file}");
        assert!(!config.admin_snapshot_enabled, "{file}");
    }
    let compose = text("server/packaging/docker/compose.yaml");
    assert!(compose.contains("ZOO_CFG_EXTRA: unanimousBootstrap=true\n"));
}

/// The manual's procedures are tested with its example, and thereby with the packaged settings.
#[test]
fn packaged_settings_are_those_of_the_manual() {
    let page = text("docs/manual/installation.md");
    let example = page
        .split("```")
        .find_map(|block| block.strip_prefix("properties\n"))
        .unwrap();
    let is_shared = |line: &&str| {
        line.contains('=')
            && !["#", "server.", "clientPort"]
                .iter()
                .any(|it| line.starts_with(it))
    };
    let packaged = text("server/packaging/systemd/zoo.cfg");
    let [example, packaged] =
        [example, &packaged].map(|it| Vec::from_iter(it.lines().filter(is_shared)));
    assert_eq!(example, packaged);
}

/// Returns the value of a variable in the manifest, which the image's script must read.
fn pod_variable(name: &str) -> String {
    assert!(text("server/packaging/docker/zkServer.sh").contains(name));
    let manifest = text("server/packaging/kubernetes.yaml");
    let (_, rest) = manifest.split_once(&format!("- name: {name}\n")).unwrap();
    let line = rest.lines().next().unwrap().trim();
    line.strip_prefix("value: ").unwrap().to_owned()
}

#[test]
fn manifest_exposes_the_metrics_port_and_spreads_the_servers() {
    let manifest = text("server/packaging/kubernetes.yaml");
    let pod = settings("server/packaging/kubernetes.yaml").config;
    assert!(pod.prometheus_enabled);
    let port = pod.metrics_port.unwrap();
    for line in [
        format!("prometheus.io/port: \"{port}\""),
        format!("{{name: metrics, containerPort: {port}}}"),
    ] {
        assert!(manifest.contains(&line), "{line}");
    }
    let constraints: Vec<&str> = manifest.split("topologyKey: ").skip(1).collect();
    let keys = constraints.iter().filter_map(|text| text.lines().next());
    assert!(keys.eq(["kubernetes.io/hostname", "topology.kubernetes.io/zone"]));
    for constraint in constraints {
        assert!(constraint.contains("nodeTaintsPolicy: Honor"));
    }
}

#[test]
fn manifest_routes_to_pods_before_they_are_ready_and_bounds_their_data() {
    let file = "server/packaging/kubernetes.yaml";
    let count = |line| text(file).matches(line).count();
    assert_eq!(
        count("kind: Service\n"),
        count("publishNotReadyAddresses: true\n")
    );
    assert_eq!(count("limits: {memory: 1Gi}"), 1);
    assert!(2 * settings(file).config.memory_limit.unwrap() < 1 << 30);
}

#[test]
fn both_manifests_protect_their_rolling_updates_names_and_volumes() {
    const DNS_CACHE_SECONDS: u32 = 30;
    for file in [
        "server/packaging/kubernetes.yaml",
        "examples/embedded/kubernetes.yaml",
    ] {
        let manifest = text(file);
        assert!(manifest.contains("only while all pods are ready"), "{file}");
        let lines = manifest.lines().filter(|it| !it.trim().starts_with('#'));
        let manifest = Vec::from_iter(lines).join("\n");
        let value = |section: &str, key: &str| {
            let (_, rest) = manifest.split_once(section).expect(section);
            let (_, rest) = rest.split_once(key).expect(key);
            rest.split([' ', '\n', '}']).next().unwrap()
        };
        let delay = value("readinessProbe:", "initialDelaySeconds: ");
        assert!(delay.parse::<u32>().unwrap() > DNS_CACHE_SECONDS, "{file}");
        assert_eq!(value("securityContext:", "fsGroup: "), "1000", "{file}");

        // Kubernetes expands only the variables that are defined earlier.
        let definition = "name: POD_NAMESPACE";
        assert_eq!(value(definition, "fieldPath: "), "metadata.namespace");
        let (_, later) = manifest.split_once(definition).unwrap();
        let domain = format!(".{}", value("kind: StatefulSet", "serviceName: "));
        let full_domain = format!("{domain}.$(POD_NAMESPACE).svc");
        // These are the three voters and the pod itself.
        assert_eq!(later.matches(&full_domain).count(), 4, "{file}");
        assert_eq!(manifest.matches(&domain).count(), 4, "{file}");
    }
}

#[test]
fn image_is_built_once_and_from_unconverted_scripts() {
    let compose = text("server/packaging/docker/compose.yaml");
    let (shared, services) = compose.split_once("\nservices:").unwrap();
    assert_eq!(
        [shared, services].map(|part| part.matches(" build:").count()),
        [0, 1]
    );
    assert!(text(".gitattributes").contains("\n* -text\n"));
}

#[test]
fn image_has_the_tools_of_common_health_checks() {
    let image = text("server/packaging/docker/Dockerfile");
    let (_, runtime) = image.split_once(" AS runtime\n").unwrap();
    let (_, rest) = runtime.split_once("apt-get install").unwrap();
    let packages: Vec<&str> = rest.lines().next().unwrap().split(' ').collect();
    for package in ["netcat-openbsd", "wget"] {
        assert!(packages.contains(&package), "{package}");
    }
}

#[test]
fn packaged_commands_are_accepted() {
    let mut found = 0;
    for file in [
        "docs/manual/installation.md",
        "server/packaging/README.md",
        "server/packaging/systemd/quorate.service",
    ] {
        for line in text(file).lines() {
            let Some((place, arguments)) = line.split_once("quorate-server ") else {
                continue;
            };
            if !matches!(place, "" | "ExecStart=/usr/bin/") {
                continue;
            }
            found += 1;
            let arguments = arguments.split_whitespace();
            let arguments = arguments.take_while(|word| !matches!(*word, "#" | ">"));
            // With --help, the preceding arguments are parsed but the command does not run.
            let said =
                CommandOutput::by(environment::command(PROGRAM).args(arguments).arg("--help"));
            assert_eq!(said.code, Some(0), "{file}: {line}\n{}", said.err);
        }
    }
    assert!(found > 5, "only {found} commands were found");
}
