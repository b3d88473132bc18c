//! Runs the recovery procedures of the manual, literally, against server processes.
//!
//! A procedure is a section with `sh,no_run` blocks. Its test creates the failure, runs each block
//! on the hosts that the text names, and checks the data. A host is a directory with a `zoo.cfg`.

mod edits;
mod hosts;
mod membership;
mod regenerated;
mod removed;
mod sessions;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use quorate_proto::ErrorCode;
use quorate_testkit::{files, manual, wait_until};

use edits::{adding_an_observer, editing_a_stopped_ensemble, replacing_a_server};
use hosts::Hosts;
use membership::{adding_a_server, moving_an_ensemble, server_of_another_ensemble};

const BACKUP: &str = "quorate-server backup backups zoo.cfg";

/// Defines a test for each section, and lists the sections.
macro_rules! procedures {
    ($($page:literal, $heading:literal => $test:ident,)+) => {
        const TESTED: &[(&str, &str)] = &[$(($page, $heading)),+];
        mod procedure {
            $(#[test]
            fn $test() {
                let mut procedure = super::Procedure::find($page, $heading);
                super::$test(&mut procedure);
                assert!(!procedure.has_run.contains(&false), "a block was not run: {procedure:?}");
            })+
        }
    };
}

procedures! {
    "troubleshooting", "First steps" => first_steps,
    "troubleshooting", "A program waits in a recipe" => finding_a_holder,
    "recovery", "Full disk" => full_disk,
    "recovery", "Corrupt or missing files" => corrupt_files,
    "recovery", "Corrupt standalone server" => corrupt_standalone_server,
    "recovery", "New ensemble without a leader" => new_ensemble,
    "recovery", "Abstaining member" => abstaining_member,
    "recovery", "Majority of disks lost" => majority_of_disks_lost,
    "recovery", "Empty ensemble" => empty_ensemble,
    "recovery", "Lost quorum" => lost_quorum,
    "recovery", "Readmitting lost servers" => readmission,
    "recovery", "Readmitting lost servers with reconfig" => readmission_with_reconfig,
    "recovery", "Superseded server" => superseded_server,
    "recovery", "Server of another ensemble" => server_of_another_ensemble,
    "recovery", "Member with a newer epoch" => member_with_a_newer_epoch,
    "recovery", "Replaced data" => replaced_data,
    "backup", "Restoring host by host" => restoring_host_by_host,
    "membership", "Editing a stopped ensemble" => editing_a_stopped_ensemble,
    "membership", "Adding a server without reconfig" => adding_a_server,
    "membership", "Replacing a server without reconfig" => replacing_a_server,
    "membership", "Adding an observer" => adding_an_observer,
    "membership", "Growing a standalone server" => growing_a_standalone_server,
    "membership", "Overriding the stored membership" => moving_an_ensemble,
}

#[test]
fn procedures_all_have_tests() {
    for page in ["troubleshooting", "recovery"] {
        for (heading, text) in sections(page) {
            let is_procedure = text.contains("```") || page == "recovery" && !heading.is_empty();
            let is_tested = TESTED.contains(&(page, &heading));
            assert_eq!(is_procedure, is_tested, "{page}.md: {heading:?}");
        }
    }
}

/// Returns the headings of a page with their text. The introduction has an empty heading.
fn sections(page: &str) -> Vec<(String, String)> {
    let page = format!("\n{}", manual::page(page));
    let sections = page
        .split("\n## ")
        .map(|section| section.split_once('\n').unwrap());
    sections
        .map(|(heading, text)| (heading.to_owned(), text.to_owned()))
        .collect()
}

/// The command blocks of one section.
#[derive(Debug)]
struct Procedure {
    blocks: Vec<String>,
    has_run: Vec<bool>,
}

impl Procedure {
    fn find(page: &str, heading: &str) -> Self {
        let mut sections = sections(page).into_iter();
        let (_, text) = sections
            .find(|(found, _)| found == heading)
            .unwrap_or_else(|| panic!("{page}.md has no section {heading:?}"));
        let blocks = text.split("```").skip(1).step_by(2);
        let blocks = blocks.filter(|block| !block.starts_with("text\n"));
        let blocks = blocks.map(|block| block.strip_prefix("sh,no_run\n").unwrap().to_owned());
        let blocks: Vec<String> = blocks.collect();
        Procedure {
            has_run: vec![false; blocks.len()],
            blocks,
        }
    }

    /// Replaces an example value, such as a host name.
    fn substitute(&mut self, example: &str, value: &str) {
        assert!(
            self.blocks.concat().contains(example),
            "{example} is not in {self:?}"
        );
        for block in &mut self.blocks {
            *block = block.replace(example, value);
        }
    }

    fn block(&mut self, index: usize) -> &str {
        self.has_run[index] = true;
        &self.blocks[index]
    }
}

impl Hosts {
    /// Runs the command that confirms a procedure on each of these hosts, until it prints `text`.
    fn confirm(&self, ids: &[u16], command: &str, text: &str) {
        for id in ids {
            self.await_output(*id, command, text);
        }
    }

    /// Follows steps 3 to 5 of "Restoring host by host", with the file `backup` of server 3.
    fn restore_everywhere(&self) {
        let mut procedure = Procedure::find("backup", "Restoring host by host");
        self.on(&[1, 2], "cp ../server-3/backup backup");
        let first = self.run(1, procedure.block(1));
        let (_, rest) = first.ends_with(0).out.split_once("--epoch ").unwrap();
        procedure.substitute("499231:2d6a1c03f5", rest.split(',').next().unwrap());
        self.on(&[2, 3], procedure.block(2));
        self.on(&self.ids, procedure.block(3));
    }

    /// Follows "Lost quorum" on `survivors`, and creates `/after` there.
    fn recover(&self, procedure: &mut Procedure, survivors: &[u16]) {
        let list: Vec<String> = survivors.iter().map(u16::to_string).collect();
        procedure.substitute("--survivors 3", &format!("--survivors {}", list.join(",")));
        self.on(survivors, procedure.block(0));
        self.on(survivors, procedure.block(1));
        self.on(survivors, procedure.block(2));
        self.confirm(survivors, procedure.block(3), "Mode: ");
        self.create(survivors[0], "/after");
    }
}

fn lost_quorum_procedure() -> Procedure {
    Procedure::find("recovery", "Lost quorum")
}

fn first_steps(procedure: &mut Procedure) {
    let hosts = Hosts::running(3, "");
    // A busy machine adds warnings about slow disks, which would end the script.
    let script = format!("set +e\n{}", procedure.block(0));
    let said = hosts.run(1, &script);
    said.ends_with(0).has("0 errors and").has("dataDir");
    assert!(!said.err.contains("quorate-server.log"), "{said:?}");
}

/// The commands run inside the lock, so its holder is connected meanwhile.
fn finding_a_holder(procedure: &mut Procedure) {
    let hosts = Hosts::running(1, "4lw.commands.whitelist=srvr,cons");
    let address = hosts.address(1);
    procedure.substitute(
        "localhost 2181",
        &format!("{} {}", address.ip(), address.port()),
    );
    procedure.substitute("0x1000a7bb10c0003", "$session");
    let list = procedure.block(0).trim().to_owned();
    let look_up = procedure.block(1).trim();
    let steps = format!("session=$({list} | grep -o \"0x[0-9a-f]*\"); {look_up}");
    let script = format!("quorate-cli lock /locks/report -- sh -ec '{steps}'");
    hosts
        .run(1, &script)
        .ends_with(0)
        .has("/127.0.0.1:")
        .has("sid=0x");
}

/// The tests in `faults` cover how a server stops when its disk fills up.
fn full_disk(procedure: &mut Procedure) {
    let hosts = Hosts::running(1, "snapCount=4");
    let snapshots = || files::count(&hosts.home(1).path("data/version-2"), "snapshot.");
    let mut client = hosts.client(1);
    wait_until("six snapshots", || {
        assert_eq!(client.set("/before", b"x"), ErrorCode::OK);
        snapshots() >= 6
    });
    hosts.create(1, "/last");
    hosts.stop(&[1]);
    let before = snapshots();
    hosts.on(&[1], procedure.block(0));
    assert!(snapshots() < before);
    hosts.confirm(&[1], procedure.block(1), "Mode: ");
    hosts.assert_have(&[1], "/last");
}

/// Stops a server and corrupts its snapshots, so that it cannot start.
fn corrupt(hosts: &Hosts, id: u16) {
    hosts.stop(&[id]);
    hosts.on(
        &[id],
        "truncate -s 50 /var/lib/quorate/version-2/snapshot.*",
    );
    hosts.run(id, "quorate-server start zoo.cfg").ends_with(1);
}

/// Only server 2 has a `dataLogDir`.
fn corrupt_files(procedure: &mut Procedure) {
    let hosts = Hosts::new(3, "");
    hosts.on(&[2], "echo dataLogDir=/var/lib/quorate-log >> zoo.cfg");
    hosts.start(&hosts.ids);
    hosts.create(1, "/before");
    hosts.assert_have(&hosts.ids, "/before");
    for (id, blocks) in [(1, &[1, 3][..]), (2, &[1, 2, 3])] {
        corrupt(&hosts, id);
        hosts.await_output(3, procedure.block(0), "Mode: ");
        for block in blocks {
            hosts.on(&[id], procedure.block(*block));
        }
        hosts.confirm(&[id], procedure.block(4), "Mode: follower");
        hosts.assert_have(&[id], "/before");
    }
}

fn corrupt_standalone_server(procedure: &mut Procedure) {
    let hosts = Hosts::running(1, "");
    hosts.on(&[1], BACKUP);
    hosts.on(&[1], "touch -t 202001010000 backups/*");
    hosts.create(1, "/saved");
    hosts.on(&[1], BACKUP);
    hosts.create(1, "/lost");
    corrupt(&hosts, 1);
    hosts.on(&[1], procedure.block(0));
    hosts.confirm(&[1], procedure.block(1), "Mode: standalone");
    hosts.assert_have(&[1], "/saved");
    assert!(!hosts.has(1, "/lost"));
}

/// Also checks that the advice is printed once, although it applies to every server.
fn new_ensemble(procedure: &mut Procedure) {
    const ADVICE: &str = "first start of a new ensemble";
    let hosts = Hosts::new(3, "db.autocreate=false");
    hosts.start(&hosts.ids);
    let status = "quorate-server status zoo.cfg";
    for id in [1, 2, 3] {
        for other in [2, 3] {
            let line = format!("server {other} has no data and abstains, like server 1");
            hosts.await_output(id, status, &line);
        }
    }
    let all = [1, 2, 3].map(|id| hosts.address(id).to_string()).join(",");
    let doctor = format!("quorate-cli --server {all} --timeout 4000 doctor");
    for said in [
        hosts.run(2, status),
        hosts.run(2, &doctor),
        hosts.run_in(&hosts.root, 2, "quorate-server cluster start --wait 1"),
    ] {
        assert_eq!(said.ends_with(1).out.matches(ADVICE).count(), 1, "{said:?}");
    }
    hosts.on(&hosts.ids, procedure.block(0));
    hosts.confirm(&hosts.ids, procedure.block(1), "Mode: ");
    hosts.create(1, "/first");
    hosts.assert_have(&hosts.ids, "/first");
}

/// A majority has lost its disks, and the last server has the only copy.
fn restoring_host_by_host(procedure: &mut Procedure) {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[1, 2, 3]);
    hosts.home(1).wipe();
    hosts.home(2).wipe();
    hosts.on(&hosts.ids, "echo db.autocreate=false >> zoo.cfg");
    hosts.start(&hosts.ids);
    hosts.run(3, "quorate-server digest zoo.cfg").has("zxid=");
    hosts.on(&[3], "quorate-server backup --force backups zoo.cfg");
    hosts.on(&hosts.ids, "cp ../server-3/backups/snapshot.* backup");

    hosts.on(&hosts.ids, procedure.block(0));
    let first = hosts.run(1, procedure.block(1));
    let (_, rest) = first.ends_with(0).out.split_once("--epoch ").unwrap();
    procedure.substitute("499231:2d6a1c03f5", rest.split(',').next().unwrap());
    hosts.on(&[2, 3], procedure.block(2));
    hosts.on(&hosts.ids, procedure.block(3));
    hosts.confirm(&hosts.ids, procedure.block(4), "Mode: ");
    hosts.create(1, "/after");
    for path in ["/before", "/after"] {
        hosts.assert_have(&hosts.ids, path);
    }
}

fn abstaining_member(procedure: &mut Procedure) {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[1, 2, 3]);
    hosts.home(2).wipe();
    hosts.start(&[3, 2]);
    hosts.await_output(
        2,
        "grep WARN /var/lib/quorate/quorate-server.log",
        "Abstaining member",
    );
    hosts.run(3, "quorate-server status zoo.cfg").ends_with(1);
    hosts.on(&[2], procedure.block(0));
    hosts.confirm(&[2], procedure.block(1), "Mode: ");
    hosts.assert_have(&[2, 3], "/before");
}

/// Returns an ensemble without a leader, in which only server 3 still has `/before`.
fn with_two_disks_lost() -> Hosts {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[1, 2, 3]);
    hosts.home(1).wipe();
    hosts.home(2).wipe();
    hosts.on(&[1, 2, 3], "echo db.autocreate=false >> zoo.cfg");
    hosts.start(&[1, 2, 3]);
    hosts.await_output(1, "quorate-server status zoo.cfg", "no data");
    hosts
}

/// Repairs one ensemble host by host, and another with the `cluster` commands.
fn majority_of_disks_lost(procedure: &mut Procedure) {
    let hosts = with_two_disks_lost();
    hosts.on(&hosts.ids, procedure.block(0));
    hosts
        .run(3, procedure.block(1))
        .has("zxid=0x")
        .has("epoch=");
    hosts.on(&[3], procedure.block(2));
    hosts.restore_everywhere();
    hosts.confirm(&hosts.ids, procedure.block(3), "before");
    drop(hosts);

    let hosts = with_two_disks_lost();
    hosts
        .run_in(&hosts.root, 1, procedure.block(4))
        .ends_with(0);
    hosts.assert_have(&[1, 2, 3], "/before");
}

/// Two servers lose their disks, and form an ensemble while the third is down.
fn with_empty_ensemble() -> Hosts {
    let hosts = Hosts::running(3, "unanimousBootstrap=false");
    // The restart gives the data a later epoch than the empty ensemble will have.
    hosts.stop(&hosts.ids);
    hosts.start(&hosts.ids);
    hosts.create(3, "/last");
    hosts.stop(&hosts.ids);
    hosts.home(1).wipe();
    hosts.home(2).wipe();
    hosts.on(&[1, 2], "rm /var/lib/quorate/members.dynamic.*");
    hosts.start(&[1, 2]);
    hosts.confirm(&[1, 2], "quorate-server status zoo.cfg", "Mode: ");
    hosts
}

/// The procedure applies whether or not the empty ensemble has accepted a write.
fn empty_ensemble(procedure: &mut Procedure) {
    for is_used in [false, true] {
        let hosts = with_empty_ensemble();
        if is_used {
            hosts.create(1, "/stray");
        }
        hosts.start(&[3]);
        hosts.run(3, procedure.block(0)).ends_with(0).has("before");
        hosts.on(&[1, 2], procedure.block(1));
        hosts.on(&[1, 2], procedure.block(2));
        hosts.confirm(&hosts.ids, procedure.block(3), "before");
        hosts.assert_have(&hosts.ids, "/last");
        assert!(!hosts.has(1, "/stray"));
    }
}

#[test]
fn empty_ensemble_is_also_replaced_by_a_restore() {
    let hosts = with_empty_ensemble();
    hosts.create(1, "/stray");
    hosts.start(&[3]);
    hosts.stop(&[3, 1, 2]);
    hosts.on(&[3], Procedure::find("recovery", "Empty ensemble").block(0));
    hosts.restore_everywhere();
    hosts.assert_have(&hosts.ids, "/last");
    assert!(!hosts.has(1, "/stray"));
}

/// The survivor with the newest history wins, although the other has the higher id.
fn lost_quorum(procedure: &mut Procedure) {
    let hosts = Hosts::running(5, "");
    hosts.stop(&[5]);
    hosts.create(4, "/late");
    hosts.stop(&[1, 2, 3]);
    hosts.start(&[5]);
    hosts.recover(procedure, &[4, 5]);
    for path in ["/before", "/late", "/after"] {
        hosts.assert_have(&[4, 5], path);
    }
}

/// A single survivor, which has missed a write.
fn readmission(procedure: &mut Procedure) {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[3]);
    hosts.create(1, "/missed");
    hosts.assert_have(&[2], "/missed");
    hosts.stop(&[1, 2]);
    hosts.start(&[3]);
    hosts.recover(&mut lost_quorum_procedure(), &[3]);
    hosts
        .run(3, "quorate-server status zoo.cfg")
        .has("Mode: leader");
    hosts.on(&[3], procedure.block(0));
    hosts.on(&[1, 2], procedure.block(1));
    hosts.confirm(&hosts.ids, procedure.block(2), "Mode: ");
    hosts.assert_have(&[1, 2, 3], "/after");
    for id in [1, 2] {
        assert!(!hosts.has(id, "/missed"));
        hosts.assert_copy_has(id, "/missed");
    }
}

fn readmission_with_reconfig(procedure: &mut Procedure) {
    let settings = "reconfigEnabled=true\n\
                    DigestAuthenticationProvider.superDigest=super:lK75jTNcA+U9vtVEw5vB51mj/w4=";
    let hosts = Hosts::running(3, settings);
    hosts.stop(&[1, 2]);
    hosts.recover(&mut lost_quorum_procedure(), &[3]);
    for id in [1, 2] {
        hosts.on(&[id], procedure.block(0));
        hosts.stop(&[id]);
        hosts.on(&[id], procedure.block(0));
    }
    let workstation = &hosts.root;
    workstation.write("zoo.cfg", &[1, 2, 3].map(|id| hosts.line(id)).join("\n"));
    workstation.write("super.password", "secret");
    let changed = hosts.run_in(workstation, 3, procedure.block(1));
    changed.ends_with(0).has("Committed");
    for id in [1, 2] {
        hosts.confirm(&[3], procedure.block(2), &format!("server.{id}="));
    }
    hosts.on(&[3], "cp zoo.cfg.before-recovery zoo.cfg");
    hosts.on(&[3], procedure.block(3));
    hosts.assert_have(&[1, 2], "/after");
    // The readmitted servers are voters, and restart as such.
    hosts.stop(&[1, 2, 3]);
    hosts.start(&[1, 2]);
    hosts.assert_have(&[1, 2], "/after");
}

/// The lost machines boot unattended while the survivors are down, and are serving when the
/// original `zoo.cfg` is rolled out again.
fn member_with_a_newer_epoch(procedure: &mut Procedure) {
    let (lost, survivors) = ([1, 2, 3], [4, 5]);
    let hosts = Hosts::running(5, "");
    hosts.stop(&lost);
    hosts.recover(&mut lost_quorum_procedure(), &survivors);
    hosts.stop(&survivors);
    hosts.start(&lost);
    for id in lost {
        hosts.create(id, &format!("/stale-{id}"));
        hosts.stop(&[id]);
        hosts.start(&[id]);
    }
    hosts.assert_have(&lost, "/stale-3");
    hosts.on(&survivors, "mv zoo.cfg.before-recovery zoo.cfg");
    hosts.start(&survivors);
    for id in survivors {
        hosts.await_output(id, "quorate-server status zoo.cfg", "newer epoch");
    }

    hosts.on(&lost, procedure.block(0));
    hosts.on(&[1], procedure.block(1));
    hosts.assert_have(&survivors, "/after");
    hosts.on(&[2, 3], procedure.block(1));
    hosts.confirm(&hosts.ids, procedure.block(2), "Mode: ");
    hosts.assert_have(&hosts.ids, "/after");
    for id in lost {
        hosts.assert_copy_has(id, "/stale-3");
    }
}

/// A standalone server grows in the wrong order: the new servers have served clients without it.
fn replaced_data(procedure: &mut Procedure) {
    let hosts = Hosts::new(3, "unanimousBootstrap=false");
    let ensemble = hosts.run_first_alone();
    hosts.stop(&[1]);
    // As if Apache ZooKeeper had written the directory.
    hosts.on(&[1], "rm /var/lib/quorate/version-2/highWatermarks");
    hosts.home(1).write("zoo.cfg", &ensemble);
    hosts.start(&[2, 3]);
    // The first server would not give up its data for an ensemble without any.
    hosts.create(2, "/early");
    hosts.start(&[1]);
    assert!(!hosts.has(1, "/alone"));
    let copy = hosts.assert_copy_has(1, "/alone");

    hosts.on(&[1], BACKUP);
    hosts.create(1, "/since");

    procedure.substitute("snapshot.100000a42", &copy);
    hosts
        .run(1, procedure.block(0))
        .ends_with(1)
        .has("+ /alone")
        .has("- /since");
    hosts
        .run_in(&hosts.root, 1, procedure.block(1))
        .ends_with(0);
    hosts.assert_have(&[1, 2, 3], "/alone");
    hosts.run(1, "quorate-cli doctor").has("set aside");
    hosts.on(&[1], procedure.block(2));
    let said = hosts.run(1, procedure.block(3));
    assert!(!said.has("0 errors").out.contains("set aside"), "{said:?}");
}

fn growing_a_standalone_server(procedure: &mut Procedure) {
    for settings in ["", "unanimousBootstrap=false", "db.autocreate=false"] {
        let hosts = Hosts::new(3, settings);
        hosts.home(1).write("data/initialize", "");
        let ensemble = hosts.run_first_alone();
        hosts.home(1).write("zoo.cfg.ensemble", &ensemble);
        hosts.on(&[1], procedure.block(0));
        hosts.on(&[3], procedure.block(1));
        if settings == "db.autocreate=false" {
            hosts.on(&[3], procedure.block(2));
        }
        if !settings.is_empty() {
            hosts.assert_have(&[1, 3], "/alone");
        }
        hosts.on(&[2], procedure.block(1));
        hosts.confirm(&hosts.ids, procedure.block(3), "Mode: ");
        hosts.assert_have(&hosts.ids, "/alone");
    }
}

/// The survivor of a lost quorum returns to lost machines that already serve. Then they reboot.
fn superseded_server(procedure: &mut Procedure) {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[1, 2]);
    hosts.recover(&mut lost_quorum_procedure(), &[3]);
    hosts.stop(&[3]);
    hosts.start(&[1, 2]);
    hosts.create(1, "/stale");
    hosts.start(&[3]);
    for reboots in [false, true] {
        if reboots {
            hosts.stop(&[1, 2]);
            hosts.start(&[1, 2]);
        }
        for id in [1, 2] {
            hosts.await_output(id, procedure.block(0), "server 3 was recovered without it");
        }
    }
    hosts.on(
        &[3],
        Procedure::find("recovery", "Readmitting lost servers").block(0),
    );
    hosts.confirm(&[1, 2], procedure.block(1), "Mode: ");
    hosts.assert_have(&hosts.ids, "/after");
}

#[test]
fn standalone_server_that_was_restored_grows() {
    let hosts = Hosts::new(3, "unanimousBootstrap=false");
    let ensemble = hosts.run_first_alone();
    hosts.stop(&[1]);
    hosts.on(&[1], BACKUP);
    hosts.on(&[1], "quorate-server restore backups/snapshot.* zoo.cfg");
    hosts.home(1).write("zoo.cfg", &ensemble);
    // A restart before the first election changes nothing.
    hosts.start(&[1]);
    hosts.stop(&[1]);
    hosts.start(&[1, 2]);
    hosts.assert_have(&[1, 2], "/alone");
}

/// "Readmitting lost servers": one machine is replaced, and the other is still down.
#[test]
fn empty_replacement_with_initialize_joins_the_survivor() {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[1, 2]);
    hosts.recover(&mut lost_quorum_procedure(), &[3]);
    let mut procedure = Procedure::find("recovery", "Readmitting lost servers");
    hosts.on(&[3], procedure.block(0));
    hosts.home(1).wipe();
    hosts.on(&[1], procedure.block(1));
    hosts.await_output(1, "quorate-server status zoo.cfg", "waits for server 2");
    hosts.stop(&[1]);
    hosts.on(&[1], "touch /var/lib/quorate/initialize");
    hosts.on(&[1], procedure.block(1));
    hosts.assert_have(&[1, 3], "/after");
}

/// "Member with a newer epoch": the operator treats the running server as corrupt.
#[test]
fn member_with_a_newer_epoch_joins_once_its_data_is_discarded() {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[1, 2]);
    hosts.recover(&mut lost_quorum_procedure(), &[3]);
    hosts.stop(&[3]);
    hosts.start(&[1, 2]);
    hosts.create(1, "/kept");
    hosts.on(&[3], "mv zoo.cfg.before-recovery zoo.cfg");
    hosts.start(&[3]);
    hosts.await_output(3, "quorate-server status zoo.cfg", "newer epoch");

    let mut procedure = Procedure::find("recovery", "Corrupt or missing files");
    hosts.await_output(1, procedure.block(0), "Mode: ");
    hosts.on(&[3], procedure.block(1));
    hosts.on(&[3], procedure.block(3));
    hosts.assert_have(&[3], "/kept");
    assert!(!hosts.has(3, "/after"));
}

/// The operator removes `server` lines instead of running `recover`, so both sides reuse epochs.
#[test]
fn survivors_that_were_not_recovered_keep_a_copy_when_outvoted() {
    let hosts = Hosts::running(3, "");
    hosts.stop(&[1, 2, 3]);
    hosts.on(
        &[3],
        "cp zoo.cfg original; sed -i '/^server\\.[12]/d' zoo.cfg",
    );
    hosts
        .run(3, "quorate-server check zoo.cfg")
        .ends_with(1)
        .has("members.dynamic.*");
    hosts.on(&[3], "rm /var/lib/quorate/members.dynamic.*");
    hosts.start(&[3]);
    hosts.create(3, "/survivor");
    hosts.stop(&[3]);
    hosts.on(&[3], "mv original zoo.cfg");
    hosts.start(&[1, 2]);
    hosts.create(1, "/stale");
    hosts.start(&[3]);
    hosts.await_output(3, "quorate-server status zoo.cfg", "another ensemble");
    // Data that has run standalone on Apache ZooKeeper has no id of its own.
    hosts.stop(&[3]);
    hosts.on(&[3], "rm /var/lib/quorate/version-2/ensembleId");
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/stale");
    hosts.assert_copy_has(3, "/survivor");
}

#[test]
fn restore_lets_a_former_member_start_standalone() {
    let hosts = Hosts::running(3, "");
    hosts.create(3, "/kept");
    hosts.stop(&[1, 2, 3]);
    hosts.on(&[3], "quorate-server backup - zoo.cfg > backup");
    hosts.on(&[3], "sed -i '/^server\\.[12]/d' zoo.cfg");
    hosts.on(&[3], "quorate-server restore backup zoo.cfg");
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/kept");
}

#[test]
fn doctor_reports_two_leaders_as_an_error() {
    let halves = [(); 2].map(|()| Hosts::running(1, "standaloneEnabled=false"));
    let [first, second] = halves.each_ref().map(|hosts| hosts.address(1));
    let said = halves[0].run(1, &format!("quorate-cli --server {first},{second} doctor"));
    let mut errors = said.out.lines().filter(|line| line.starts_with("ERROR"));
    assert!(
        errors.any(|line| line.contains("multiple leaders")),
        "{said:?}"
    );
}

#[test]
fn recover_rejects_unsafe_requests_and_is_idempotent() {
    let hosts = Hosts::running(3, "");
    let recover = |list: &str| {
        hosts.run(
            3,
            &format!("quorate-server recover --survivors {list} zoo.cfg"),
        )
    };
    let state = || {
        hosts
            .run(3, "cat zoo.cfg* /var/lib/quorate/version-2/*Epoch")
            .out
    };
    recover("3").ends_with(1).has("stop it first");
    hosts.stop(&[3, 1]);
    let before = state();
    recover("3").ends_with(1).has("server 2 is running");
    recover("2,3").ends_with(1).has("server 2 is running");
    recover("2").ends_with(1).has("must include this server");
    recover("3,7").ends_with(1).has("no server.7");
    assert_eq!(state(), before);
    hosts.stop(&[2]);
    hosts.home(2).wipe();
    let empty = hosts.run(2, "quorate-server recover --survivors 2,3 zoo.cfg");
    empty.ends_with(1).has("server 2 has no data");

    hosts.on(&[3], "chmod 640 zoo.cfg");
    recover("3").ends_with(0);
    let recovered = state();
    recover("3").ends_with(0);
    assert_eq!(state(), recovered);
    for name in ["zoo.cfg", "zoo.cfg.before-recovery"] {
        let mode = fs::metadata(hosts.home(3).path(name))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o640, "{name}");
    }
}

#[test]
fn recover_twice_keeps_the_original_file_and_an_absolute_path() {
    let hosts = Hosts::running(3, "reconfigEnabled=true");
    hosts.stop(&[1, 2, 3]);
    let read = |name: &str| hosts.home(3).read(name);
    let original = read("zoo.cfg");
    hosts.on(&[3], "quorate-server recover --survivors 2,3 zoo.cfg");
    hosts.on(&[3], "quorate-server recover --survivors 3 zoo.cfg");
    assert_eq!(read("zoo.cfg.before-recovery"), original);
    assert!(read("zoo.cfg").contains("dynamicConfigFile=/"));
}

#[test]
fn members_restored_from_different_backups_serve_the_same_tree() {
    let hosts = Hosts::running(3, "reconfigEnabled=true");
    hosts.on(&[1], BACKUP);
    hosts.create(2, "/second");
    hosts.stop(&[2]);
    hosts.create(3, "/third");
    hosts.stop(&[1, 3]);
    hosts.on(&[2, 3], BACKUP);
    let restore = "quorate-server restore --epoch 5000 backups/snapshot.* zoo.cfg";
    hosts.on(&hosts.ids, restore);
    let view = |id| ["/second", "/third"].map(|path| hosts.has(id, path));
    hosts.start(&[1, 2]);
    assert_eq!(view(1), view(2));
    // This member joins after the first transactions.
    hosts.start(&[3]);
    assert_eq!(view(3), view(2));
}

#[test]
fn member_that_replays_an_earlier_reconfiguration_shows_the_active_one() {
    let hosts = Hosts::running(3, "reconfigEnabled=true\nskipACL=yes");
    hosts.stop(&[3]);
    hosts.on(
        &[1],
        &format!("quorate-cli reconfig -add '{}'", hosts.line(3)),
    );
    hosts.stop(&[1, 2]);
    hosts.on(&[1, 2], "mv zoo.cfg.bak zoo.cfg");
    hosts.start(&[1, 2]);
    hosts.create(1, "/after");
    hosts.start(&[3]);
    hosts.assert_have(&[3], "/after");
    let config = |id| hosts.run(id, "quorate-cli config").ends_with(0).out.clone();
    assert_eq!(config(3), config(1));
}
