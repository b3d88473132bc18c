//! The membership that a server starts with, if both `zoo.cfg` and the data directory have one.

use std::fs;

use quorate_server::ServerId;
use quorate_server::config::{Config, ConfigError, DynamicFiles, Ensemble, Source};
use quorate_server::zab::Membership;

/// The version of a reconfiguration in the first epoch.
const CHANGE: i64 = (1 << 32) + 5;

fn voters(count: u16, version: i64) -> Membership {
    let lines = (1..=count).map(|id| format!("server.{id}=h{id}:1:2\n"));
    let lines: String = lines.collect();
    format!("{lines}version={version:x}").parse().unwrap()
}

/// Returns the settings of server 4, whose data directory has `stored`.
fn server_with(stored: &Membership) -> Config {
    let mut config = Config::temporary().unwrap();
    config.reconfig_enabled = true;
    config.ensemble = Some(Ensemble::new(ServerId(4), voters(5, 0).members));
    DynamicFiles::new(&config).activate(stored).unwrap();
    let file = config.data_dir.join("zoo.cfg");
    fs::write(&file, "").unwrap();
    config.file = Some(file);
    config
}

fn start(config: &Config, configured: Membership, shown: Option<Membership>) -> Membership {
    DynamicFiles::new(config).load(configured, shown).unwrap().0
}

#[test]
fn commit_supersedes_the_membership_from_before_the_join() {
    let config = server_with(&voters(3, 1));
    DynamicFiles::new(&config).activate(&voters(5, 2)).unwrap();
    assert_eq!(start(&config, voters(5, 0), None), voters(5, 2));
}

#[test]
fn startup_imports_a_newer_dynamic_file() {
    let config = server_with(&voters(3, 1));
    assert_eq!(start(&config, voters(5, 2), None), voters(5, 2));
    assert_eq!(start(&config, voters(5, 0), None), voters(5, 2));
}

#[test]
fn stored_membership_survives_a_foreign_backup_and_a_pending_change() {
    let (stored, change) = (voters(4, 1), voters(5, 2));
    let config = server_with(&stored);
    assert_eq!(start(&config, voters(5, 0), Some(voters(7, 9))), stored);
    DynamicFiles::new(&config).propose(&change).unwrap();
    assert_eq!(start(&config, voters(5, 0), Some(change)), stored);
}

/// Returns servers 3 to 5 on `host`, with ports that start with `prefix`.
fn at(host: &str, prefix: u16, version: i64) -> Membership {
    let lines = [3, 4, 5].map(|id| format!("server.{id}={host}:{prefix}{id}1:{prefix}{id}2\n"));
    format!("{}version={version:x}", lines.concat())
        .parse()
        .unwrap()
}

#[test]
fn startup_rejects_only_the_lines_of_another_ensemble() {
    // No machine has the second address, and the test connects to neither.
    let (here, elsewhere) = ("127.0.0.1", "203.0.113.1");
    let mut moved_alone = at(here, 1, 0);
    moved_alone
        .members
        .servers
        .insert(ServerId(4), "127.0.0.2:1:2".parse().unwrap());
    let sole = "server.4=127.0.0.1:1:2\nversion=1".parse().unwrap();
    for (case, stored, lines, starts) in [
        (
            "other hosts",
            vec![at(elsewhere, 1, 1)],
            at(here, 1, 0),
            false,
        ),
        ("other ports", vec![at(here, 2, 1)], at(here, 1, 0), false),
        (
            "addresses behind NAT",
            vec![at(here, 1, 1), at(elsewhere, 1, 2)],
            at(here, 1, 0),
            true,
        ),
        (
            "stale lines",
            vec![at(here, 1, 1), at(here, 2, 2)],
            at(here, 1, 0),
            true,
        ),
        (
            "other names",
            vec![at("[::1]", 1, 1)],
            at("[0::1]", 1, 0),
            true,
        ),
        ("one server moved", vec![at(here, 1, 1)], moved_alone, true),
        ("no peers", vec![sole], at(here, 1, 0), true),
    ] {
        let mut config = server_with(&stored[0]);
        config.file = None;
        let (mut files, newest) = (DynamicFiles::new(&config), stored.last().unwrap());
        files.activate(newest).unwrap();
        let loaded = files.load(lines, None).ok().map(|(committed, _)| committed);
        assert_eq!(loaded.as_ref(), starts.then_some(newest), "{case}");
    }
}

#[test]
fn startup_rejects_the_proposed_membership_of_another_ensemble() {
    let mut config = server_with(&Membership::default());
    config.file = None;
    let mut files = DynamicFiles::new(&config);
    files.propose(&at("127.0.0.1", 2, (1 << 32) + 1)).unwrap();
    let shown = at("127.0.0.1", 2, (1 << 32) + 1);
    let error = files.load(at("127.0.0.1", 1, 0), Some(shown)).unwrap_err();
    assert!(
        error.to_string().contains("members.dynamic.next"),
        "{error}"
    );
}

#[test]
fn overlooked_line_does_not_admit_a_copy() {
    let original = at("127.0.0.1", 1, 1);
    let observer = "127.0.0.1:1:2:observer".parse().unwrap();
    for (id, line) in [(9, &observer), (3, &original.members.servers[&ServerId(3)])] {
        let (mut stored, mut lines) = (original.clone(), at("127.0.0.2", 1, 0));
        for membership in [&mut stored, &mut lines] {
            membership
                .members
                .servers
                .insert(ServerId(id), line.clone());
        }
        let loaded = DynamicFiles::new(&server_with(&stored)).load(lines, None);
        assert!(loaded.is_err(), "server {id}: {loaded:?}");
    }
}

#[test]
fn original_starts_after_its_election_ports_are_edited() {
    let (stored, mut lines) = (voters(5, 1), voters(5, 0));
    for member in lines.members.servers.values_mut() {
        member.addresses[0].election_port += 1;
    }
    assert_eq!(start(&server_with(&stored), lines, None), stored);
}

#[test]
fn own_line_decides_if_the_peers_do_not() {
    // The hosts of servers 4, 5 and so on. No machine has a numbered one, and none is contacted.
    let membership = |hosts: &str, version: usize| {
        let lines = (4..).zip(hosts.split(' ')).map(|(id, host)| match host {
            "here" => format!("server.{id}=127.0.0.1:1:2\n"),
            "any" => format!("server.{id}=0.0.0.0:1:2\n"),
            number => format!("server.{id}=203.0.113.{number}:1:2\n"),
        });
        let text = format!("{}version={version}", lines.collect::<String>());
        text.parse::<Membership>().unwrap()
    };
    for (history, lines, starts) in [
        ("here 2 3", "here 5 6", true),
        ("any 2 3", "any 5 6", false),
        ("1 2", "any 2", true),
        ("1 2", "here 2", false),
        ("1 2 3, 1 5 6", "any 2 3", true),
        ("1 2 3, 1 5 6", "here 7 8", false),
    ] {
        let mut config = server_with(&Membership::default());
        config.file = None;
        let mut files = DynamicFiles::new(&config);
        for (hosts, version) in history.split(", ").zip(1..) {
            files.activate(&membership(hosts, version)).unwrap();
        }
        let loaded = files.load(membership(lines, 0), None);
        assert_eq!(loaded.is_ok(), starts, "{lines} after {history}");
    }
}

/// The server has a new disk, so no earlier membership resembles its lines.
#[test]
fn unchanged_lines_are_accepted_however_stale() {
    let mut config = server_with(&Membership::default());
    config.file = None;
    let (lines, learned) = (at("127.0.0.1", 1, 0), voters(2, 7));
    let mut files = DynamicFiles::new(&config);
    files.load(lines.clone(), None).unwrap();
    files.activate(&learned).unwrap();
    assert_eq!(start(&config, lines, None), learned);
    let copy = DynamicFiles::new(&config).load(at("127.0.0.2", 1, 0), None);
    assert!(copy.is_err(), "{copy:?}");
}

/// The files of server 1, whose `zoo.cfg` is writable.
struct Writable(tempfile::TempDir);

impl Writable {
    /// Returns a server that has been a member of three.
    fn of_three() -> Self {
        let server = Writable(tempfile::tempdir().unwrap());
        fs::write(server.0.path().join("myid"), "1").unwrap();
        server.configure(&voters(3, 0).members.to_string());
        server.commit(&voters(3, 1 << 32));
        server
    }

    fn configure(&self, members: &str) {
        let dir = self.0.path().display();
        let text =
            format!("dataDir={dir}\ninitLimit=5\nsyncLimit=2\nreconfigEnabled=true\n{members}\n");
        fs::write(self.0.path().join("zoo.cfg"), text).unwrap();
    }

    fn settings(&self) -> Result<Config, ConfigError> {
        Ok(Source::file(self.0.path().join("zoo.cfg")).load()?.config)
    }

    fn commit(&self, membership: &Membership) {
        let config = self.settings().unwrap();
        let mut files = DynamicFiles::new(&config);
        let configured = config.ensemble.as_ref().unwrap().into();
        files.load(configured, None).unwrap();
        files.activate(membership).unwrap();
    }

    fn remove(&self, prefix: &str) {
        for entry in fs::read_dir(self.0.path()).unwrap() {
            let entry = entry.unwrap();
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                fs::remove_file(entry.path()).unwrap();
            }
        }
    }

    /// Returns the membership after a restart with a new `zoo.cfg` that lists `count` voters.
    fn restart_with_lines(&self, count: u16) -> Membership {
        self.configure(&voters(count, 0).members.to_string());
        self.restart()
    }

    /// Returns the membership after a restart.
    fn restart(&self) -> Membership {
        let config = self.settings().unwrap();
        assert!(config.own_member().is_some(), "the server has no address");
        start(&config, config.ensemble.as_ref().unwrap().into(), None)
    }
}

fn only_third(version: i64) -> Membership {
    let text = format!("server.3=h3:1:2\nversion={version:x}");
    text.parse().unwrap()
}

#[test]
fn removed_server_keeps_its_settings_and_starts_with_the_new_membership() {
    let recovered = Membership::recovery_version(50_001).0;
    for version in [(1 << 32) + 5, 2 << 32, recovered] {
        let server = Writable::of_three();
        let zoo_cfg = || fs::read(server.0.path().join("zoo.cfg")).unwrap();
        let before = zoo_cfg();
        server.commit(&only_third(version));
        assert_eq!(zoo_cfg(), before);
        for _ in 0..2 {
            assert_eq!(server.restart(), only_third(version));
        }
        server.commit(&voters(3, recovered + 2));
        assert_eq!(server.restart(), voters(3, recovered + 2));
    }
}

#[test]
fn regenerated_settings_keep_a_removal() {
    let server = Writable::of_three();
    server.commit(&only_third(CHANGE));
    assert_eq!(server.restart_with_lines(3), only_third(CHANGE));
    assert_eq!(server.restart_with_lines(4), voters(4, 0));
}

#[test]
fn unchanged_current_and_outdated_templates_change_nothing() {
    let server = Writable::of_three();
    assert_eq!(server.restart_with_lines(3), voters(3, 1 << 32));
    // This rolling edit never takes effect.
    server.restart_with_lines(7);
    server.commit(&voters(4, CHANGE));
    let current = voters(5, CHANGE + 1);
    server.commit(&current);
    for count in [3, 5, 4, 7, 3] {
        assert_eq!(server.restart_with_lines(count), current, "{count}");
        let exported = server.settings().unwrap().ensemble.unwrap();
        assert_eq!(Membership::from(&exported), current);
    }
}

#[test]
fn abandoned_edit_is_an_edit_again_at_the_next_start() {
    for stored in [voters(3, 1 << 32), voters(4, CHANGE)] {
        let server = Writable::of_three();
        server.commit(&stored);
        server.restart_with_lines(7);
        server.commit(&stored);
        assert_eq!(server.restart_with_lines(7), voters(7, 0));
    }
}

#[test]
fn edit_applies_and_can_be_reverted_until_it_has_a_version() {
    let server = Writable::of_three();
    server.commit(&voters(4, CHANGE));
    assert_eq!(server.restart_with_lines(5), voters(5, 0));
    assert_eq!(server.restart(), voters(5, 0));
    assert_eq!(server.restart_with_lines(3), voters(4, CHANGE));
}

#[test]
fn template_from_before_a_change_stays_outdated_after_an_edit() {
    let server = Writable::of_three();
    server.commit(&voters(4, CHANGE));
    server.restart_with_lines(5);
    server.commit(&voters(5, 2 << 32));
    assert_eq!(server.restart_with_lines(3), voters(5, 2 << 32));
}

#[test]
fn start_without_reconfig_keeps_the_stored_membership() {
    for count in [2, 3] {
        let server = Writable::of_three();
        server.commit(&voters(2, CHANGE));
        let lines = voters(count, 0);
        server.configure(&format!("reconfigEnabled=false\n{}", lines.members));
        assert_eq!(server.restart(), lines);
        assert_eq!(server.restart_with_lines(3), voters(2, CHANGE));
    }
}

#[test]
fn second_edit_undoes_the_first() {
    let server = Writable::of_three();
    server.restart_with_lines(5);
    server.commit(&voters(5, 2 << 32));
    assert_eq!(server.restart_with_lines(5), voters(5, 2 << 32));
    assert_eq!(server.restart_with_lines(3), voters(3, 0));
}

#[test]
fn edit_never_removes_a_higher_version() {
    let server = Writable::of_three();
    let stored = voters(4, (9 << 32) + 1);
    server.commit(&stored);
    server.restart_with_lines(5);
    server.commit(&voters(5, 1 << 32));
    assert_eq!(server.restart(), stored);
}

#[test]
fn edit_of_the_dynamic_file_is_only_a_proposal() {
    let server = Writable::of_three();
    let file = server.settings().unwrap().dynamic_config_file.unwrap();
    fs::write(file, voters(5, 0).members.to_string()).unwrap();
    assert_eq!(server.restart(), voters(5, 1 << 32));
    assert_eq!(server.restart_with_lines(3), voters(3, 1 << 32));
}

#[test]
fn old_template_applies_once_the_stored_membership_is_removed() {
    let server = Writable::of_three();
    let change = voters(5, CHANGE);
    server.commit(&change);
    server.remove("members.dynamic.");
    server.configure(&voters(3, 0).members.to_string());
    let config = server.settings().unwrap();
    assert_eq!(start(&config, voters(3, 0), Some(change)), voters(3, 0));
}

#[test]
fn export_beside_a_regenerated_file_is_imported_only_if_the_history_has_it() {
    let change = voters(5, CHANGE);
    for shown in [None, Some(change.clone())] {
        let server = Writable::of_three();
        server.commit(&change);
        server.remove("members.");
        server.configure(&voters(3, 0).members.to_string());
        let started = start(&server.settings().unwrap(), voters(3, 0), shown.clone());
        assert_eq!(started, shown.unwrap_or(voters(3, 0)));
    }
}

#[test]
fn record_of_the_lines_survives_a_rollback() {
    let server = Writable::of_three();
    server.commit(&voters(5, CHANGE));
    // Release 0.7.0 removes these files when it starts.
    server.remove("members.dynamic.0");
    server.remove("members.dynamic.100000000");
    assert_eq!(server.restart_with_lines(3), voters(5, CHANGE));
}

#[test]
fn abandoned_export_does_not_let_read_only_lines_override_a_change() {
    let server = Writable::of_three();
    server.commit(&voters(1, Membership::recovery_version(100_001).0));
    server.remove("members.dynamic.");
    server.configure(&voters(3, 0).members.to_string());
    fs::create_dir(server.0.path().join("zoo.cfg.tmp")).unwrap();
    server.commit(&voters(4, CHANGE));
    assert_eq!(server.restart_with_lines(5), voters(4, CHANGE));
}

#[test]
fn weight_of_an_observer_is_not_an_edit() {
    let server = Writable::of_three();
    let voting = voters(3, 0).members;
    let lines = format!("{voting}\nserver.4=h4:1:2:observer\ngroup.1=1:2:3\nweight.4=0");
    server.configure(&lines);
    server.commit(&voters(5, CHANGE));
    server.configure(&lines);
    assert_eq!(server.restart(), voters(5, CHANGE));
}

#[test]
fn last_voter_does_not_become_standalone() {
    let server = Writable::of_three();
    let alone = voters(1, (1 << 32) + 5);
    server.commit(&alone);
    assert_eq!(server.restart(), alone);
}

#[test]
fn sole_line_of_another_server_is_rejected_only_after_a_change() {
    let server = Writable::of_three();
    for (version, id, is_standalone) in [
        ("c351ffffffff", 3, false),
        ("100000005", 3, false),
        ("100000005", 1, true),
        ("100000000", 3, true),
    ] {
        let file = server.0.path().join(format!("zoo.cfg.dynamic.{version}"));
        fs::write(&file, format!("server.{id}=h:1:2")).unwrap();
        server.configure(&format!("dynamicConfigFile={}", file.display()));
        match server.settings() {
            Ok(config) => assert!(is_standalone && config.ensemble.is_none(), "{version}"),
            Err(error) => {
                let has_remedy = error.to_string().contains("reconfig -add");
                assert!(!is_standalone && has_remedy, "{version}: {error}");
            }
        }
    }
}

/// Returns the files of a member that has started with five `server` lines.
fn started(config: &Config) -> DynamicFiles {
    let files = DynamicFiles::new(config);
    files.load(voters(5, 0), None).unwrap();
    files
}

/// Returns the settings of a member that can write only to its data directory.
fn read_only_server() -> Config {
    let mut config = server_with(&Membership::default());
    config.file = None;
    config
}

/// Returns the proposal that a member finds if it starts with five `server` lines.
fn proposal(config: &Config, shown: &Membership) -> Option<Membership> {
    let loaded = DynamicFiles::new(config).load(voters(5, 0), Some(shown.clone()));
    loaded.unwrap().1
}

#[test]
fn committed_membership_is_not_stored_as_a_proposal() {
    let committed = voters(4, 2);
    // A member replays a reconfiguration that it has missed, or withdraws a proposal.
    for proposals in [[voters(6, 1), voters(4, 2)], [voters(6, 3), voters(4, 2)]] {
        let config = server_with(&Membership::default());
        let mut files = started(&config);
        files.activate(&committed).unwrap();
        for proposed in &proposals {
            files.propose(proposed).unwrap();
        }
        assert_eq!(proposal(&config, &committed), None);
    }
}

#[test]
fn withdrawn_proposal_does_not_bring_back_earlier_members() {
    let config = read_only_server();
    let mut files = started(&config);
    files.propose(&voters(6, 2)).unwrap();
    files.propose(&voters(5, 0)).unwrap();
    assert_eq!(proposal(&config, &voters(4, 1)), None);
}

#[test]
fn commit_removes_an_older_proposal_from_the_other_directory() {
    let change = voters(6, 2);
    for (version, expected) in [(1, Some(&change)), (2, None), (3, None)] {
        let mut config = server_with(&Membership::default());
        let file = config.file.take();
        started(&config).propose(&change).unwrap();
        config.file = file;
        let mut files = DynamicFiles::new(&config);
        files.activate(&voters(5, version)).unwrap();
        assert_eq!(proposal(&config, &change).as_ref(), expected, "{version}");
    }
}

#[test]
fn adopted_lines_are_stored_and_supersede_a_proposal() {
    let change = voters(6, CHANGE);
    for count in [1, 5, 6] {
        let config = read_only_server();
        let adopted = voters(count, 2 << 32);
        let mut files = started(&config);
        files.propose(&change).unwrap();
        files.activate(&adopted).unwrap();
        let loaded = DynamicFiles::new(&config).load(voters(count, 0), Some(change.clone()));
        assert_eq!(loaded.unwrap(), (adopted, None));
    }
}

#[test]
fn lines_of_a_pending_change_are_not_an_edit() {
    let config = read_only_server();
    let committed = voters(5, 1 << 32);
    let change = voters(6, CHANGE);
    let mut files = started(&config);
    files.activate(&committed).unwrap();
    files.propose(&change).unwrap();
    let loaded = DynamicFiles::new(&config).load(voters(6, 0), Some(change.clone()));
    assert_eq!(loaded.unwrap(), (committed, Some(change)));
}

#[test]
fn edit_keeps_a_proposed_version_of_other_lines() {
    let config = read_only_server();
    let others = voters(3, 1 << 32);
    started(&config).propose(&others).unwrap();
    assert_eq!(proposal(&config, &others), Some(others.clone()));
    let loaded = DynamicFiles::new(&config).load(voters(6, 0), None);
    assert_eq!(loaded.unwrap(), (voters(6, 0), Some(others)));
}

#[test]
fn joining_server_keeps_no_proposal_of_the_committed_lines() {
    let config = server_with(&Membership::default());
    let others = voters(3, 1 << 32);
    let mut files = started(&config);
    files.propose(&others).unwrap();
    files.activate(&others).unwrap();
    assert_eq!(proposal(&config, &others), None);
    files.await_tree(&others).unwrap();
    assert_eq!(proposal(&config, &others), None);
}

#[test]
fn change_that_was_never_logged_does_not_bring_back_earlier_lines() {
    let config = read_only_server();
    started(&config).propose(&voters(6, (1 << 32) + 1)).unwrap();
    assert_eq!(proposal(&config, &voters(4, 1 << 32)), None);
}
