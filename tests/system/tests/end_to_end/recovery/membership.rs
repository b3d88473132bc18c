//! Procedures that change the `server` lines, and memberships that override them.

use quorate_testkit::wait_until;

use super::{Hosts, Procedure};

const CHECK: &str = "quorate-server check zoo.cfg";
const OVERRIDDEN: &str = "the server lines are ignored";

/// Server 3 is dead, and empty servers do not vote.
pub(super) fn adding_a_server(procedure: &mut Procedure) {
    let hosts = Hosts::new(4, "db.autocreate=false");
    hosts.on(
        &[1, 2],
        "sed -i.four /^server.4/d zoo.cfg; touch /var/lib/quorate/initialize",
    );
    hosts.start(&[1, 2]);
    hosts.create(1, "/before");
    hosts.on(&[1, 2], "mv zoo.cfg.four zoo.cfg");
    hosts.on(&[4], procedure.block(0));
    // Unlike systemd, `quorate-server restart` refuses to interrupt the service.
    procedure.substitute("restart quorate", "stop quorate; systemctl start quorate");
    hosts.on(&[1, 2], procedure.block(1));
    hosts.confirm(&[1, 2, 4], procedure.block(2), "Mode: ");
    hosts.assert_have(&[1, 2, 4], "/before");
}

/// The original runs again, as it does beside a staging copy.
pub(super) fn moving_an_ensemble(procedure: &mut Procedure) {
    let [old, new] = [(); 2].map(|()| Hosts::new(3, "reconfigEnabled=true"));
    // Even root cannot replace `zoo.cfg` now.
    old.on(&old.ids, "mkdir zoo.cfg.dynamic.next.tmp zoo.cfg.tmp");
    old.start(&old.ids);
    old.create(1, "/before");
    old.assert_have(&old.ids, "/before");
    old.on(&old.ids, procedure.block(0));
    // Only a changed membership overrides new lines.
    old.on(&old.ids, "quorate-server recover --survivors 1,2,3 zoo.cfg");
    for id in [1, 2, 3] {
        let data = old.home(id).data_dir();
        new.on(
            &[id],
            &format!(
                "cp -a '{}/.' /var/lib/quorate; cp zoo.cfg zoo.cfg.new",
                data.display()
            ),
        );
    }
    old.start(&old.ids);
    for command in ["check", "start", "recover --survivors 3"] {
        let said = new.run(3, &format!("quorate-server {command} zoo.cfg"));
        said.ends_with(1)
            .has("other addresses than the server lines")
            .has("members.dynamic.*");
    }
    new.on(&new.ids, procedure.block(1));
    new.confirm(&new.ids, procedure.block(2), "Mode: ");
    new.create(3, "/copy");
    new.assert_have(&new.ids, "/before");
    assert!(!old.has(3, "/copy"));
}

#[test]
fn recover_stores_the_members_if_the_settings_are_flags() {
    let hosts = Hosts::new(3, "reconfigEnabled=true");
    let with_flags = |command| {
        format!("quorate-server {command} --data-dir /var/lib/quorate $(sed 's/^/--set /' zoo.cfg)")
    };
    hosts.on(&hosts.ids, &with_flags("start"));
    hosts.create(3, "/before");
    hosts.run(3, CHECK).has("members.dynamic.");
    hosts.stop(&hosts.ids);
    hosts.on(&[3], &with_flags("recover --survivors 3"));
    hosts
        .run(3, CHECK)
        .ends_with(0)
        .has(OVERRIDDEN)
        .has("with 0 other members");
    hosts
        .run(3, &with_flags("start"))
        .ends_with(0)
        .has(OVERRIDDEN);
    hosts.assert_have(&[3], "/before");
    // Peers do not use this line, so it is no error that the server listens elsewhere.
    let edit = "sed -E 's/^server.3=[^:]*/server.3=0.0.0.0/' zoo.cfg > edited.cfg";
    let said = hosts.run(3, &format!("{edit}; quorate-server check edited.cfg"));
    said.ends_with(0).has(OVERRIDDEN);
}

/// The operator restores one member alone.
pub(super) fn server_of_another_ensemble(procedure: &mut Procedure) {
    let hosts = Hosts::running(3, "");
    hosts.on(&[1], super::BACKUP);
    hosts.create(1, "/since");
    hosts.assert_have(&hosts.ids, "/since");
    hosts.stop(&hosts.ids);
    hosts.on(&[1], "quorate-server restore backups/snapshot.* zoo.cfg");
    hosts.start(&hosts.ids);
    hosts.assert_have(&[2, 3], "/since");
    hosts.await_output(1, procedure.block(0), "belongs to another ensemble");
    hosts.await_output(2, "quorate-cli doctor", "a server of another ensemble");
    let id = hosts.ensemble_id(1);
    let only_there = format!("{id} on {}", hosts.address(1));
    hosts.run(2, "quorate-cli doctor").has(&only_there);

    let mut remedy = Procedure::find("recovery", "Corrupt or missing files");
    hosts.on(&[1], remedy.block(1));
    hosts.on(&[1], remedy.block(3));
    hosts.confirm(&hosts.ids, procedure.block(1), "Mode: ");
    hosts.assert_have(&[1], "/since");
}

#[test]
fn empty_replacements_are_readmitted() {
    for settings in ["", "db.autocreate=false"] {
        let hosts = Hosts::running(3, "");
        hosts.stop(&[1, 2]);
        hosts.on(&hosts.ids, &format!("echo {settings} >> zoo.cfg"));
        hosts.recover(&mut super::lost_quorum_procedure(), &[3]);
        let mut procedure = Procedure::find("recovery", "Readmitting lost servers");
        hosts.on(&[3], procedure.block(0));
        hosts.home(1).wipe();
        hosts.home(2).wipe();
        if !settings.is_empty() {
            hosts.on(&[1], "touch /var/lib/quorate/initialize");
        }
        hosts.on(&[1, 2], procedure.block(1));
        hosts.assert_have(&hosts.ids, "/after");
    }
}

#[test]
fn commands_show_the_ensemble_id_and_check_rejects_a_corrupt_one() {
    let hosts = Hosts::running(3, "");
    wait_until("the members have agreed on an id", || {
        let id = hosts.ensemble_id(1);
        id.starts_with("0-") && id == hosts.ensemble_id(2) && id == hosts.ensemble_id(3)
    });
    let id = hosts.ensemble_id(1);
    hosts.run(1, CHECK).has("ensemble id").has(&id);
    hosts.await_output(1, "quorate-cli doctor", &format!("Ensemble id: {id}\n"));
    let last_line = "quorate-server status zoo.cfg | tail -n 1";
    hosts.await_output(1, last_line, "Mode: ");

    hosts.stop(&[1]);
    assert_eq!(hosts.ensemble_id(1), id);
    hosts.on(&[1], ": > /var/lib/quorate/version-2/ensembleId");
    let said = hosts.run(1, CHECK);
    said.ends_with(1).has("the ensemble id is corrupt");
}
