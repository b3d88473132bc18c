//! The log and the audit log of a server process.

use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;

use quorate_testkit::process::word;
use quorate_testkit::raw::{set, watched};
use rustix::fs::{OFlags, fcntl_setfl};

use super::*;

#[test]
#[ignore = "slow"]
fn audit_log_is_complete_at_any_level_and_transaction_size() {
    const OPERATIONS: usize = 20_000;
    let site = Site::with("audit.enable=true\n");
    site.run("start --log error").ends_with(0);
    let mut client = site.connect();
    assert_eq!(client.create("/e", b"", 1), ErrorCode::OK);
    let ops = (0..OPERATIONS).map(|_| MultiOp::SetData(set("/e", b"")));
    let multi = MultiRequest { ops: ops.collect() };
    assert_eq!(client.ask(OpCode::Multi, &multi), ErrorCode::OK);
    client.ask(OpCode::CloseSession, &Nothing);
    site.run("stop").ends_with(0);
    let log = site.read("data/quorate-server.log");
    assert_eq!(log.matches("operation=setData").count(), OPERATIONS);
    assert_eq!(log.matches("operation=ephemeralZNode").count(), 1);
}

#[test]
#[ignore = "slow"]
fn blocked_log_delays_neither_requests_nor_shutdown() {
    let site = Site::with("audit.enable=true\n");
    let (mut unread, mut pipe) = std::io::pipe().unwrap();
    fcntl_setfl(&pipe, OFlags::NONBLOCK).unwrap();
    let filled = std::iter::from_fn(|| pipe.write(&[b'\n'; 4096]).ok());
    let capacity: usize = filled.sum();
    fcntl_setfl(&pipe, OFlags::empty()).unwrap();
    let mut command = site.command("start-foreground ./zoo.cfg");
    let mut server = command.stderr(pipe).spawn().unwrap();
    drop(command);
    wait_until("the server serves", || site.run("status").code == Some(0));
    assert_eq!(site.connect().create("/a", b"", 0), ErrorCode::OK);
    site.run("stop").ends_with(0).has("STOPPED");
    assert!(server.wait().unwrap().success());
    let mut written = Vec::new();
    unread.read_to_end(&mut written).unwrap();
    assert_eq!(written.len(), capacity, "the pipe was not full");
}

#[test]
fn log_lines_have_a_priority_only_in_the_journal() {
    let site = Site::with("tickTime=0\n");
    for is_journal in [true, false] {
        let log = fs::File::create(site.path("stderr")).unwrap();
        let file = log.metadata().unwrap();
        let stream = format!("{}:{}", file.dev(), file.ino() + u64::from(!is_journal));
        let mut server = site.command("start-foreground ./zoo.cfg");
        server
            .env("JOURNAL_STREAM", stream)
            .stderr(log)
            .status()
            .unwrap();
        assert_eq!(site.read("stderr").starts_with("<3>"), is_journal);
    }
}

#[test]
fn client_text_cannot_control_a_terminal_or_reverse_a_line() {
    for start in ["start", "start --log-json"] {
        let site = Site::with("audit.enable=true\n");
        site.run(start).ends_with(0);
        let mut client = site.connect();
        client.authenticate("digest", "user\u{202e}:secret".as_bytes());
        let created = client.create("/a\u{202e}b", "\u{9b}2J".as_bytes(), 0);
        assert_eq!(created, ErrorCode::OK);
        site.run("stop").ends_with(0);
        for text in [
            site.read("data/quorate-server.log"),
            site.run("export / -").out,
            site.run("history /").out,
        ] {
            assert!(text.contains(r"/a\"), "{text}");
            assert!(!text.contains(['\u{202e}', '\u{9b}']), "{text:?}");
        }
    }
}

#[test]
fn client_text_cannot_forge_lines() {
    const FORGED: &str = "/w\n0x1\n\x1b[2J";
    let site = Site::with("4lw.commands.whitelist=*\n");
    let server = site.foreground("start-foreground ./zoo.cfg");
    let mut client = site.connect();
    client.authenticate("digest", format!("{FORGED}:secret").as_bytes());
    client.ask(OpCode::Exists, &watched(FORGED));
    client.create("/a", b"", 0);
    for name in ["wchc", "wchp"] {
        let response = word(([127, 0, 0, 1], site.port).into(), name).unwrap();
        assert!(response.contains(r"/w\n0x1\n\u{1b}[2J"), "{response}");
    }
    let log = end(server, Signal::TERM);
    assert!(log.contains(r"/w\n0x1\n") && !log.contains('\x1b'), "{log}");
}

#[test]
fn mntr_of_a_member_that_does_not_serve_is_one_line() {
    let [a, b, c, d] = [(); 4].map(|()| free_port());
    let lines = format!(
        "server.1=127.0.0.1:{a}:{b}\nserver.2=127.0.0.1:{c}:{d}\ndb.autocreate=false\n\
         4lw.commands.whitelist=*\n"
    );
    let site = Site::member(1, &lines);
    site.run("start").ends_with(0);
    wait_until("the advice for a new ensemble", || {
        let advice = "first start of a new ensemble, create an empty file named initialize";
        site.run("status").out.contains(advice)
    });
    let response = word(([127, 0, 0, 1], site.port).into(), "mntr").unwrap();
    let refusal = "This ZooKeeper instance is not currently serving requests\n";
    assert_eq!(response, refusal);
}

#[test]
fn session_that_another_connection_closes_is_logged_with_the_caller() {
    let site = Site::running();
    let (owner, mut bystander) = (site.connect(), site.connect());
    let mut operator = RawClient::resume(([127, 0, 0, 1], site.port).into(), owner.session());
    operator.authenticate("digest", b"alice:secret");
    for client in [&mut operator, &mut bystander] {
        assert_eq!(client.ask(OpCode::CloseSession, &Nothing), ErrorCode::OK);
    }
    site.run("stop").ends_with(0);
    let log = site.read("data/quorate-server.log");
    let closed = log.lines().filter(|line| line.contains("session closed"));
    let [line] = closed.collect::<Vec<_>>().try_into().unwrap();
    let who = format!("session={:#x} ip=127.0.0.1", owner.session().id);
    for part in [" INFO ", &who, "alice"] {
        assert!(line.contains(part), "{line}");
    }
}

#[test]
fn soft_quota_warning_is_logged_at_most_once_per_second() {
    let site = Site::with("enforceQuota=true\nforceSync=no\n");
    site.run("start").ends_with(0);
    let mut client = site.connect();
    for (path, data) in [
        ("/q", ""),
        ("/zookeeper/quota/q", ""),
        ("/zookeeper/quota/q/zookeeper_limits", "count=1,bytes=-1"),
        ("/zookeeper/quota/q/zookeeper_stats", ""),
    ] {
        assert_eq!(client.create(path, data.as_bytes(), 0), ErrorCode::OK);
    }
    let begun = std::time::Instant::now();
    for _ in 0..200 {
        assert_eq!(client.create("/q/n-", b"", 2), ErrorCode::OK);
    }
    site.run("stop").ends_with(0);
    let log = site.read("data/quorate-server.log");
    let lines = log.matches("soft quota exceeded").count() as u64;
    let allowed = 1..=begun.elapsed().as_secs() + 2;
    assert!(allowed.contains(&lines), "{log}");
}

#[test]
fn audit_log_omits_the_passwords_in_acls() {
    let site = Site::with("audit.enable=true\n");
    let server = site.foreground("start-foreground ./zoo.cfg");
    let mut client = site.connect();
    assert_eq!(client.authenticate("digest", b"ann:tulip"), ErrorCode::OK);
    // The server accepts only the first entry, but logs all of them.
    for (scheme, id) in [
        ("auth", "ann:tulip"),
        ("Auth", "ann:tulip"),
        ("digest", "tulip"),
    ] {
        let acl = Some(vec![Acl::new(Perms::ALL, scheme, id)]);
        let path = &format!("/{scheme}");
        let mut create = znode(path, b"", 0);
        create.acl.clone_from(&acl);
        client.ask(OpCode::Create, &create);
        let ops = vec![MultiOp::Create(create)];
        client.ask(OpCode::Multi, &MultiRequest { ops });
        let version = -1;
        client.ask(OpCode::SetAcl, &SetAclRequest { path, acl, version });
    }
    let log = end(server, Signal::TERM);
    assert!(log.contains("acl=auth::cdrwa\tresult=success"), "{log}");
    assert!(!log.contains("tulip"), "{log}");
}
