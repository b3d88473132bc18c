//! Mixed ensembles of Quorate and Apache ZooKeeper servers, and the documented rolling migration
//! between the two.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a step that fails is a test that fails, and says where"
)]

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use quorate_client::{Client, CreateMode};
use quorate_proto::OpCode;
use quorate_system_tests::differential::tree::{compare, compare_among};
use quorate_system_tests::setup::others;
use quorate_system_tests::workload::Load;
use quorate_testkit::apache::Apache;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{Role, Settings};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::relay::Relay;
use quorate_testkit::{eventually, manual};
use tokio::runtime::Runtime;

/// A session timeout longer than any pause in these tests.
const LONG: Duration = Duration::from_secs(60);

/// The number of concurrent sessions.
const SESSIONS: usize = 6;

/// Writes that have to be acknowledged between two changes.
const PROGRESS: usize = 500;

/// The maximum number of leader kills before both implementations must have led.
const CHANGES: usize = 8;

/// Kills successive leaders under load until each implementation has led the full ensemble, and
/// then compares the data of all servers.
fn take_turns(seats: Vec<Seat>, ours: &[usize], settings: Settings) {
    let mut cluster = Cluster::start(seats, settings);
    let load = Load::start_on_any(&cluster.addresses(), SESSIONS);
    let mut leaders = BTreeSet::new();
    for _ in 0..CHANGES {
        let leader = cluster.leader();
        load.progress(PROGRESS);
        leaders.insert(ours.contains(&leader));
        if leaders.len() == 2 {
            break;
        }
        cluster.kill(leader);
        assert_ne!(cluster.settle(), leader);
        load.progress(PROGRESS);
        cluster.restart(leader);
    }
    assert_eq!(leaders.len(), 2, "only one kind has ever led");
    load.finish();
    compare(&cluster);
}

fn take_turns_among_apaches(settings: Settings) {
    let seats = vec![
        Seat::voter(Apache::from_env()),
        Seat::voter(Quorate::from_env()),
        Seat::voter(Apache::from_env()),
        Seat::observer(Quorate::from_env()),
    ];
    take_turns(seats, &[2, 4], settings);
}

#[test]
fn quorate_minority_works_in_apache_ensemble() {
    take_turns_among_apaches(Cluster::settings());
}

#[test]
fn quorum_sasl_works_across_implementations() {
    let directory = tempfile::tempdir().unwrap();
    let jaas = directory.path().join("jaas.conf");
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule required";
    let text = format!(
        "QuorumServer {{ {module} user_zk=\"secret\"; }};
         QuorumLearner {{ {module} username=\"zk\" password=\"secret\"; }};"
    );
    fs::write(&jaas, text).unwrap();
    let settings = Cluster::settings()
        .with("java.security.auth.login.config", jaas.display())
        .with("fips-mode", false)
        .with("quorum.auth.enableSasl", true)
        .with("quorum.auth.learnerRequireSasl", true)
        .with("quorum.auth.serverRequireSasl", true);
    take_turns_among_apaches(settings);
}

#[test]
fn apache_minority_works_in_quorate_ensemble() {
    let seats = vec![
        Seat::voter(Quorate::from_env()),
        Seat::voter(Apache::from_env()),
        Seat::voter(Quorate::from_env()),
        Seat::observer(Apache::from_env()),
    ];
    take_turns(seats, &[1, 3], Cluster::settings());
}

/// Returns the commands on the manual's migration page, for the migration and the rollback without
/// systemd.
pub(crate) fn commands() -> [Vec<String>; 2] {
    let page = manual::page("migration");
    let blocks = page.split("```sh,no_run\n").skip(1);
    let blocks: Vec<Vec<String>> = blocks
        .map(|block| block.split_once("```").unwrap().0)
        .filter(|commands| commands.contains("zkServer.sh"))
        .map(|commands| commands.lines().map(str::to_owned).collect())
        .collect();
    blocks.try_into().expect("two blocks: there, and back")
}

/// Runs operator commands against an ensemble. Processes that they leave running are killed on
/// drop.
pub(crate) struct Operator {
    pub(crate) cluster: Cluster,
}

impl Operator {
    /// Runs one of our commands in the directory of server `id`.
    fn run(&self, id: usize, command: &str) -> CommandOutput {
        let quorate = Quorate::from_env();
        let programs = quorate.path().parent().unwrap();
        let shell = self.cluster.home(id).shell(programs, command);
        CommandOutput::by(&mut self.cluster.on_host(id, shell))
    }

    /// Executes one line of the manual on server `id`.
    fn execute(&mut self, id: usize, line: &str) {
        let (command, _) = line.split_once(" #").unwrap_or((line, ""));
        match command.trim() {
            "zkServer.sh stop zoo.cfg" => {
                self.cluster.stop(id);
            }
            "zkServer.sh start zoo.cfg" => self.cluster.restart(id),
            "zkServer.sh status zoo.cfg" => {
                self.cluster.settle_among(&self.cluster.ids());
            }
            // Poll until the status is the one that the manual waits for.
            command if command.contains(" status ") => {
                eventually("the server has a mode", || {
                    let CommandOutput { code, out, .. } = self.run(id, command);
                    let members = [Role::Leader, Role::Follower, Role::Observer];
                    assert!(members.contains(&Role::of(&out)?), "{out}");
                    (code == Some(0)).then_some(())
                });
            }
            command => {
                let CommandOutput { code, out, err } = self.run(id, command);
                assert_eq!(code, Some(0), "{command}: {out}{err}");
            }
        }
    }

    /// Runs the commands on each server in turn, the leader last. Calls `await_writes` after each.
    pub(crate) fn carry_out_everywhere(&mut self, commands: &[String], await_writes: impl Fn()) {
        let all = self.cluster.ids();
        let leader = self.cluster.settle_among(&all);
        let mut order = all.clone();
        order.sort_by_key(|id| *id == leader);
        for id in order {
            for command in commands {
                self.execute(id, command);
            }
            self.cluster.settle_among(&all);
            await_writes();
        }
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        for id in self.cluster.ids() {
            self.run(id, "quorate-server stop zoo.cfg");
        }
    }
}

/// Pauses the leader while another one is elected and commits a write. A read pending on the old
/// leader must not miss that write, even though that leader does not yet know it was deposed.
fn replaced_unawares(seats: Vec<Seat>) {
    let mut cluster = Cluster::start(seats, Cluster::short_timeouts());
    let old = cluster.leader();
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let connect = |address: &str| {
        let client = Client::builder().session_timeout(LONG).connect(address);
        runtime.block_on(client).unwrap()
    };
    let relay = Relay::to(cluster.address(old));
    let reader = connect(relay.address()).linearizable();
    runtime
        .block_on(reader.create("/value", "old", CreateMode::Persistent))
        .unwrap();
    // This read makes the client detect the server's capabilities.
    runtime.block_on(reader.get_data("/value")).unwrap();
    cluster.pause(old);
    let leader = cluster.settle_among(&others(&cluster, &[old]));
    let writer = connect(&cluster.address(leader).to_string());
    let write = writer.retry_idempotent(|| writer.set_data("/value", "new", None));
    runtime.block_on(write).unwrap();
    let sent = relay.traffic().requests(OpCode::GetData);
    let read = reader.get_data("/value");
    runtime.block_on(relay.until(|traffic| traffic.requests(OpCode::GetData) > sent));
    cluster.resume(old);
    match runtime.block_on(read) {
        Ok((data, _)) => assert_eq!(data, "new"),
        Err(error) => assert!(error.is_transient(), "{error}"),
    }
}

#[test]
fn replaced_leader_serves_no_linearizable_read() {
    replaced_unawares(Seat::voters(3, Quorate::from_env));
}

#[test]
fn replaced_apache_leader_serves_no_linearizable_read() {
    replaced_unawares(Seat::voters(3, Apache::from_env));
}

/// An Apache leader still resumes sessions and responds to syncs after it has lost its followers.
#[test]
fn apache_leader_without_followers_extends_no_deadline_of_a_resumed_session() {
    let mut cluster = Cluster::start(Seat::voters(3, Apache::from_env), Cluster::settings());
    let leader = cluster.leader();
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let relay = Relay::to(cluster.address(leader));
    let client = Client::builder().session_timeout(LONG);
    let client = runtime.block_on(client.connect(relay.address())).unwrap();
    let hold = client.hold_session();
    runtime.block_on(hold.confirmed()).unwrap();
    let timeout = client.session().unwrap().timeout();
    let followers = others(&cluster, &[leader]);
    followers.iter().for_each(|id| cluster.pause(*id));

    let abandoned = tokio::time::Instant::now();
    let transactions = relay.traffic().requests(OpCode::Multi);
    relay.interrupt();
    runtime.block_on(relay.until(|traffic| traffic.requests(OpCode::Multi) > transactions));
    assert!(client.session_deadline().unwrap() <= abandoned + timeout);

    followers.iter().for_each(|id| cluster.resume(*id));
    eventually("the commit extends the deadline", || {
        (client.session_deadline()? > abandoned + timeout).then_some(())
    });
}

#[test]
fn migration_and_rollback_work_as_documented() {
    let mut seats = Seat::voters(3, Apache::from_env);
    seats.push(Seat::observer(Apache::from_env()));
    migrate_and_roll_back(Cluster::prepare(seats, Cluster::settings()));
}

/// Java binds and dials only the IPv4 address of such a name.
#[test]
fn migration_and_rollback_work_if_names_have_two_addresses() {
    let seats = Seat::voters(3, Apache::from_env);
    if let Some(cluster) = Cluster::prepare_dual_stack(seats, Cluster::settings()) {
        migrate_and_roll_back(cluster);
    }
}

pub(crate) fn migrate_and_roll_back(mut cluster: Cluster) {
    cluster.start_all();
    let all = cluster.ids();
    let mut operator = Operator { cluster };
    for commands in commands() {
        let load = Load::start_on_any(&operator.cluster.addresses(), SESSIONS);
        operator.carry_out_everywhere(&commands, || load.progress(PROGRESS));
        load.finish();
        compare_among(&operator.cluster, &all);
    }
}
