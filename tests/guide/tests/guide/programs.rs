//! The programs do what their pages say, also when a participant is killed or stopped.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_recipes::{Barrier, Config, DoubleBarrier, Lease, Queue};
use quorate_testkit::ports::free_port;
use quorate_testkit::process::Home;
use quorate_testkit::program::CommandOutput;
use quorate_testkit::{manual, or_skip, wait_until};
use rustix::process::Signal;

use crate::lab::{Lab, Program};
use crate::markdown::block;

#[test]
fn short_programs_succeed() {
    let lab = Lab::new();
    for heading in [
        "exactly_once_transaction",
        "quorate_recipes",
        "rolling_restarts",
        "running_the_examples",
        "session_expiry",
        "synchronous_programs",
        "your_first_lock",
    ] {
        lab.start(heading, heading).exits_with(0);
    }
}

#[test]
fn client_reports_a_change() {
    let lab = Lab::new();
    let program = lab.start("quorate_client", "a").prints("in version 0");
    let client = lab.client();
    client
        .block_on(client.set_data("/motd", "bye", None))
        .unwrap();
    program.exits_with(0);
}

/// Starts a holder of `path`, which prints `work`, and a waiter.
fn contenders(lab: &Lab, heading: &str, path: &str, work: &str) -> (Program, Program) {
    let holder = lab.start(heading, "a").prints(work);
    let waiter = lab.start(heading, "b");
    lab.await_children(path, 2);
    assert!(!waiter.has_printed(work));
    (holder, waiter)
}

#[test]
fn quick_start_has_a_holder_and_a_waiter() {
    contenders(
        &Lab::new(),
        "write_a_program",
        "/locks/report",
        "holds the lock",
    );
}

#[test]
fn lock_passes_on_after_a_kill() {
    let lab = Lab::new();
    lab.start("lock", "a").prints("sending").kill();
    lab.start("lock", "b").prints("sending").stop();
}

#[test]
fn interrupted_migration_is_repeated() {
    let lab = Lab::new();
    lab.start("running_a_migration_once", "a")
        .prints("migrating")
        .stop();
    lab.start("running_a_migration_once", "b")
        .prints("migrating")
        .exits_with(0);
}

#[test]
fn blocking_work_keeps_its_lock_after_sigterm() {
    let lab = Lab::new();
    let holder = lab.start("blocking_work", "a").prints("writing page 1");
    holder.signal(Signal::TERM);
    let _next = lab.start("blocking_work", "b").prints("writing page 1");
    assert!(holder.has_printed("wrote page 1"));
    holder.exits_with(0);
}

#[test]
fn graceful_shutdown_finishes_the_batch_before_the_next_instance_starts() {
    let lab = Lab::new();
    let first = lab
        .start("graceful_shutdown", "a")
        .prints("exporting batch 1");
    first.signal(Signal::TERM);
    let _next = lab
        .start("graceful_shutdown", "b")
        .prints("exporting batch 1");
    assert!(first.has_printed("exported batch 1"));
    first.exits_with(0);
}

#[test]
fn readers_proceed_after_the_writer_is_killed() {
    let lab = Lab::new();
    lab.start("read_write_lock", "indexer")
        .prints("rebuilding")
        .kill();
    let readers = ["a", "b"].map(|name| lab.start("read_write_lock", name));
    let _readers = readers.map(|reader| reader.prints("searching"));
    lab.await_children("/locks/index", 2);
}

#[test]
fn barrier_stays_closed_if_the_loader_is_killed() {
    let lab = Lab::new();
    lab.start("barrier", "setup").exits_with(0);
    let worker = lab.start("barrier", "a");
    lab.start("barrier", "loader").prints("loading").kill();
    let client = lab.client();
    assert!(
        client
            .block_on(Barrier::new(&client, "/barriers/input").is_closed())
            .unwrap()
    );
    assert!(!worker.has_printed("processing"));
    lab.start("barrier", "loader").exits_with(0);
    worker.prints("processing").exits_with(0);
}

#[test]
fn double_barrier_reports_a_killed_member() {
    let lab = Lab::new();
    let [a, b, c] = ["a", "b", "c"].map(|name| lab.start("double_barrier", name));
    c.prints("exporting").kill();
    for member in [a, b] {
        member.prints("lacks the parts of c").exits_with(1);
    }
}

#[test]
fn double_barrier_names_the_missing_part_if_a_member_enters_twice() {
    let lab = Lab::new();
    let [_a, _again, b] = ["a", "a", "b"].map(|name| lab.start("double_barrier", name));
    b.prints("lacks the parts of c").exits_with(1);
}

#[test]
fn stepped_job_waits_for_a_restarted_member_that_resumes_at_its_step() {
    let lab = Lab::new();
    let [a, b, c] = ["a", "b", "c"].map(|name| lab.start("repeating_steps", name));
    c.prints("part c of step 2").kill();
    let [a, b] = [a, b].map(|member| member.prints("of step 2"));
    // Once the session of `c` has ended, the others enter its step again.
    let client = lab.client();
    let barrier = DoubleBarrier::new(&client, "/import/barrier", 3);
    wait_until("only the live members are at the barrier", || {
        let members = client.block_on(barrier.members()).unwrap();
        members.len() == 2 && members.iter().all(|member| member.data != "c")
    });
    assert!(!a.has_printed("step 3") && !b.has_printed("step 3"));

    let c = lab.start("repeating_steps", "c").prints("part c of step 2");
    assert!(!c.has_printed("step 1"));
    for member in [a, b, c] {
        member.prints("of step 3").exits_with(0);
    }
    let late = lab.start("repeating_steps", "a").prints("is complete");
    assert!(!late.has_printed("importing"));
}

#[test]
fn election_replaces_a_killed_primary() {
    let lab = Lab::new();
    let (leader, standby) = contenders(&lab, "election", "/database/election", "serving");
    leader.kill();
    standby.prints("serving").stop();
    let client = lab.client();
    let primary = Config::<String>::new(&client, "/database/primary");
    assert_eq!(client.block_on(primary.get()).unwrap().unwrap().value, "b");
}

#[test]
fn group_drops_a_killed_member() {
    let lab = Lab::new();
    let a = lab.start("group", "a").prints(r#"["a:8080"]"#);
    let b = lab.start("group", "b").prints(r#"["a:8080", "b:8080"]"#);
    a.kill();
    b.prints(r#"["b:8080"]"#).stop();
}

#[test]
fn config_outlives_its_participants() {
    let lab = Lab::new();
    let follower = lab.start("config", "a").prints("allowing 8");
    for admin in ["admin"; 2].map(|name| lab.start("config", name)) {
        admin.exits_with(0);
    }
    follower.prints("allowing 10").kill();
    lab.start("config", "a").prints("allowing 10").stop();
}

#[test]
fn semaphore_admits_a_download() {
    Lab::new()
        .start("semaphore", "a")
        .prints("downloading")
        .stop();
}

#[test]
fn queue_redelivers_the_item_of_a_killed_consumer() {
    let lab = Lab::new();
    lab.start("queue", "intro.mp4").exits_with(0);
    lab.start("queue", "a").prints("encoding intro.mp4").kill();
    lab.start("queue", "b").prints("encoding intro.mp4").stop();
}

#[test]
fn queue_retries_a_failing_item_with_growing_delays_and_then_sets_it_aside() {
    let lab = Lab::new();
    lab.start("queue", "notes.txt").exits_with(0);
    let begun = Instant::now();
    let consumer = lab.start("queue", "a");
    lab.await_children("/queues/dead-videos", 1);
    assert!(begun.elapsed() >= Duration::from_millis(2_900));
    let consumer = consumer
        .prints("retrying notes.txt in 1s")
        .prints("retrying notes.txt in 2s")
        .prints("giving up on notes.txt");
    assert!(!consumer.has_printed("in 4s"));
    lab.await_children("/queues/videos", 0);

    let client = lab.client();
    let dead = Queue::<String>::new(&client, "/queues/dead-videos");
    assert_eq!(client.block_on(dead.take()).unwrap().payload(), "notes.txt");
    lab.start("queue", "intro.mp4").exits_with(0);
    consumer.prints("encoding intro.mp4").stop();
}

#[test]
fn scheduled_job_finishes_its_run_after_sigterm() {
    let lab = Lab::new();
    let host = lab.start("scheduled_job", "a").prints("is cleaning up");
    host.signal(Signal::TERM);
    host.prints("has cleaned up").exits_with(0);
}

#[test]
fn cache_shows_a_new_znode() {
    let lab = Lab::new();
    let program = lab.start("cache", "a").prints("to None");
    let client = lab.client();
    let route = Config::new(&client, "/routes/shop");
    client.block_on(route.set(&"10.0.0.7".to_owned())).unwrap();
    program.prints("10.0.0.7").stop();
}

#[test]
fn service_discovery_picks_each_instance() {
    let lab = Lab::new();
    let caller = lab
        .start("service_discovery", "caller")
        .prints("no instance");
    let _instances = ["a", "b"].map(|name| lab.start("service_discovery", name));
    caller.prints(r#"Some("a")"#).prints(r#"Some("b")"#).stop();
}

#[test]
fn other_locks_have_a_holder_and_a_waiter() {
    let lab = Lab::new();
    contenders(&lab, "multi_lock", "/locks/accounts/17", "transferring");
    contenders(&lab, "reentrant_lock", "/locks/ledger", "appending");
}

#[test]
fn simple_lock_passes_on_after_a_stop() {
    let lab = Lab::new();
    lab.start("simple_lock", "a").prints("starting").stop();
    lab.start("simple_lock", "b").prints("starting").stop();
}

#[test]
fn lease_outlives_its_holder() {
    let lab = Lab::new();
    lab.start("lease", "a").prints("only this").exits_with(0);
    let client = lab.client();
    let lease = Lease::new(&client, "/leases/reminders", "b");
    let term = client.block_on(lease.term()).unwrap();
    assert_eq!(term.unwrap().holder, "a");
}

#[test]
fn partitioner_gives_an_item_to_a_new_member() {
    let lab = Lab::new();
    let first = lab.start("partitioner", "a").prints("east").prints("west");
    lab.start("partitioner", "b").prints("processing").stop();
    first.stop();
}

#[test]
fn persistent_node_is_restored() {
    let lab = Lab::new();
    let program = lab.start("persistent_node", "a").prints("announced");
    let client = lab.client();
    client.block_on(client.delete("/hosts/a", None)).unwrap();
    lab.await_children("/hosts", 1);
    program.stop();
}

#[test]
fn counter_continues_in_the_next_process() {
    let lab = Lab::new();
    for numbers in ["visitor 1, with order 1", "visitor 2, with order 101"] {
        lab.start("counter", "a").prints(numbers).exits_with(0);
    }
}

#[test]
fn service_gives_up_its_leadership_before_it_exits() {
    let lab = Lab::new();
    let (leader, standby) = contenders(&lab, "writing_a_service", "/cleaner/leader", "deleting");
    leader.stop();
    let client = lab.client();
    let candidates = client.block_on(client.get_children("/cleaner/leader"));
    assert_eq!(candidates.unwrap().len(), 1);
    standby.prints("deleting").stop();
}

#[test]
fn embedded_service_leads_and_stops() {
    Lab::new()
        .start("embedding_the_ensemble", "a")
        .prints("leading with token")
        .stop();
}

#[test]
fn worker_flushes_before_it_exits() {
    let lab = Lab::new();
    let worker = lab
        .start("masters_and_workers", "a")
        .prints("loading shard-3");
    worker.signal(Signal::INT);
    worker.prints("flushing shard-3").exits_with(0);
}

#[test]
fn secure_client_connects_with_the_files_of_its_page() {
    if or_skip("openssl", Command::new("openssl").arg("version").output()).is_none() {
        return;
    }
    let (home, page) = (Home::temporary(), manual::page("security"));
    let script = [
        "umask 077\n",
        block(&page, "mkdir tls"),
        block(&page, "> users"),
    ];
    // The files belong in the test's directory, and not in the reader's.
    let script = script.concat();
    let lines = script.lines().filter(|it| !it.contains("~/quorate-demo"));
    let script = Vec::from_iter(lines).join("\n");
    CommandOutput::succeed(home.command("bash", "-ec").arg(script));
    let (dir, port) = (home.dir().display(), free_port());
    let settings = format!(
        "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\nssl.clientAuth=none\n\
         ssl.keyStore.location={dir}/tls/server.pem\nsasl.users.path={dir}/users\n\
         sessionRequireClientSASLAuth=true\n"
    );
    let lab = Lab::with_settings(home, &settings);
    lab.start("connect_from_rust", "a").exits_with(0);
}
