//! `lock` with `--read`, `--write` and `--permits`, beside the recipes.

use quorate_recipes::{Election, Layout, Lock, RwLock, Semaphore};

use super::lock::{children, end, interrupt, run_limited, spawn};
use super::*;

const LAYOUTS: [(Layout, &str); 2] = [(Layout::Curator, ""), (Layout::Kazoo, "--kazoo")];

/// Runs `true` with the words of `line` as the options and the path.
async fn attempt(cli: &Cli, line: &str) -> Ran {
    let words = line.split_whitespace().chain(["--", "true"]);
    run_limited(cli, &Vec::from_iter(words)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_and_writers_exclude_those_of_a_program() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    for (layout, option) in LAYOUTS {
        let path = format!("/{layout:?}");
        let lock = RwLock::new(&client, &path).layout(layout).data("program");
        let codes = async || {
            let mut codes = Vec::new();
            for options in [
                "--read --try",
                "--read --wait 0.1",
                "--write --try",
                "--write --wait 0.1",
            ] {
                let ran = attempt(&cli, &format!("lock {option} {options} {path}")).await;
                let names_holder = ran.err.contains("is held by program");
                assert_eq!(names_holder, ran.code == Some(124), "{ran:?}");
                codes.extend(ran.code);
            }
            codes
        };
        assert_eq!(codes().await, [0, 0, 0, 0]);
        let reader = lock.read().await.unwrap();
        assert_eq!(codes().await, [0, 0, 124, 124]);
        reader.release().await.unwrap();
        let writer = lock.write().await.unwrap();
        assert_eq!(codes().await, [124; 4]);

        let line = format!("lock {option} --read {path}");
        let waiting = spawn(&cli, &Vec::from_iter(line.split_whitespace()));
        children(&client, &path, 2).await;
        writer.release().await.unwrap();
        assert!(lock.try_write().await.is_err());
        lock.try_read().await.unwrap().release().await.unwrap();
        interrupt(&waiting);
        end(waiting).await;
        lock.write().await.unwrap().release().await.unwrap();
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permits_are_shared_with_a_program() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    for (layout, option) in LAYOUTS {
        let path = format!("/{layout:?}");
        let semaphore = Semaphore::new(&client, &path, 2);
        let semaphore = semaphore.layout(layout).data("program");
        let line = format!("lock {option} --permits 2 --try {path}");
        let _first = semaphore.acquire().await.unwrap();
        assert_eq!(attempt(&cli, &line).await.code, Some(0));
        let _second = semaphore.acquire().await.unwrap();
        let ran = attempt(&cli, &line).await;
        assert_eq!(ran.code, Some(124), "{ran:?}");
        assert!(ran.err.contains("is held by program"), "{ran:?}");
    }
    for options in ["--permits 0", "--read --write", "--read --permits 2"] {
        let ran = attempt(&cli, &format!("lock {options} /other")).await;
        assert!(ran.err.contains("--help"), "{options}: {ran:?}");
    }
    assert_eq!(client.exists("/other").await.unwrap(), None);
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn attempt_behind_a_larger_request_reports_the_holder() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let semaphore = Semaphore::new(&client, "/s", 2).data("program");
    let _first = semaphore.acquire().await.unwrap();
    let attempt = async {
        children(&client, "/s/locks", 1).await;
        attempt(&cli, "lock --permits 2 --try /s").await
    };
    tokio::select! {
        _ = semaphore.acquire_many(2) => panic!("a permit is taken"),
        ran = attempt => assert!(ran.err.contains("is held by program"), "{ran:?}"),
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn path_of_another_recipe_is_left_intact_and_its_command_is_named() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let kazoo = RwLock::new(&client, "/kazoo").layout(Layout::Kazoo);
    let _guards = (
        Lock::new(&client, "/lock").acquire().await.unwrap(),
        Election::new(&client, "/elect").campaign().await.unwrap(),
        RwLock::new(&client, "/rw").write().await.unwrap(),
        Semaphore::new(&client, "/sem", 1).acquire().await.unwrap(),
        kazoo.read().await.unwrap(),
    );
    let commands = ["lock", "elect", "lock --read", "lock --permits 1"];
    let owners = [
        ("/lock", "a lock. Use `lock` without"),
        ("/elect", "an election. Use `elect`"),
        ("/rw", "a read/write lock. Use `lock --read` or"),
        ("/sem", "a semaphore. Use `lock --permits N`"),
        ("/kazoo", "a read/write lock. Use `lock --kazoo --read` or"),
    ];
    for (right, (path, advice)) in owners.into_iter().enumerate() {
        let before = client.get_children(path).await.unwrap();
        for (_, command) in commands.iter().enumerate().filter(|it| it.0 != right) {
            for patience in ["", "--try"] {
                let ran = attempt(&cli, &format!("{command} {patience} {path}")).await;
                assert_eq!(ran.code, Some(125), "{command} {path}: {ran:?}");
                assert!(ran.err.contains(advice), "{command} {path}: {ran:?}");
                assert!(!ran.err.contains(&format!("{path}/")), "{ran:?}");
            }
        }
        assert_eq!(client.get_children(path).await.unwrap(), before);
    }
    cli.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_folders_of_a_semaphore_do_not_lead_to_permits() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let permit = Semaphore::new(&client, "/idle", 1).acquire().await.unwrap();
    permit.release().await.unwrap();
    let ran = attempt(&cli, "lock /idle").await;
    assert_eq!(ran.code, Some(125), "{ran:?}");
    assert!(ran.err.contains("The servers delete them"), "{ran:?}");
    assert!(!ran.err.contains("--permits"), "{ran:?}");
    cli.stop().await;
}

/// Runs `lock` with each of these arguments, each as the command of the one before.
async fn nested(cli: &Cli, locks: &[&str]) -> Ran {
    let lines = locks.iter().map(|it| format!("lock {it} --"));
    let line = Vec::from_iter(lines).join(&format!(" {PROGRAM} ")) + " true";
    end(spawn(cli, &Vec::from_iter(line.split_whitespace()))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_lock_fails_only_if_it_would_wait_for_an_enclosing_one() {
    let cli = Cli::start().await;
    cli.ok(&["create", "/other"]).await;
    let elsewhere = Cli::start().await;
    let elsewhere = format!("--server {}", elsewhere.server.client_addr().unwrap());
    for (locks, code) in [
        (&["/a", "/a"][..], 125),
        (&["/b", "/c", "--wait 600 /b"], 125),
        (&["/d", "--try /d"], 124),
        (&["-o /e", "--wait 0.1 /e"], 124),
        (&["/f", &format!("{elsewhere} /f")], 0),
        (&["--read /g", "--read /g"], 0),
        (&["--read /h", "--write /h"], 125),
        (&["--kazoo --write /i", "--kazoo --read /i"], 125),
        (&["--permits 2 /j"; 2], 0),
        (&["--permits 2 /k"; 3], 125),
        (&["--kazoo --permits 1 /l"; 2], 125),
    ] {
        let ran = nested(&cli, locks).await;
        assert_eq!(ran.code, Some(code), "{locks:?}: {ran:?}");
        assert_eq!(
            ran.err.contains("enclosing command"),
            code == 125,
            "{ran:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_reader_does_not_wait_behind_a_writer() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let has_writer = format!("{PROGRAM} ls /rw | grep -q WRIT");
    let script =
        format!("until {has_writer}; do sleep 0.05; done; {PROGRAM} lock --read /rw -- true");
    let reader = spawn(&cli, &["lock", "--read", "/rw", "--", "sh", "-c", &script]);
    children(&client, "/rw", 1).await;
    let writer = spawn(&cli, &["lock", "--write", "/rw", "--", "true"]);
    let ran = end(reader).await;
    assert!(
        ran.code == Some(125) && ran.err.contains("a writer waits"),
        "{ran:?}"
    );
    assert_eq!(end(writer).await.code, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_attempt_does_not_wait_for_a_frozen_server_to_close_its_session() {
    let cli = Cli::start().await;
    let client = cli.client().await;
    let _held = Lock::new(&client, "/l").acquire().await.unwrap();
    let relay = quorate_testkit::relay::Relay::to(cli.server.client_addr().unwrap());
    let address = relay.address();
    let waiter = spawn(
        &cli,
        &[
            "--server",
            address,
            "--timeout",
            "40s",
            "lock",
            "--wait",
            "2",
            "/l",
            "true",
        ],
    );
    children(&client, "/l", 2).await;
    relay.freeze();
    assert_ne!(end(waiter).await.code, Some(0));
    // The session, which the close has not reached, has outlasted the process.
    assert_eq!(client.get_children("/l").await.unwrap().len(), 2);
}
