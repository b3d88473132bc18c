//! Undoing a recursive delete with `quorate-server export` and `quorate-cli import -replace`.

use std::collections::BTreeMap;

use fastrand::Rng;
use quorate_proto::{Acl, ErrorCode, OpCode, Perms};
use quorate_testkit::ours::{Quorate, run};
use quorate_testkit::process::{ServerProcess, Settings};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::raw::{RawClient, mortal, znode};
use quorate_testkit::scaled;

const PERSISTENT: i32 = 0;
const EPHEMERAL: i32 = 1;
const SEQUENTIAL: i32 = 2;
const CONTAINER: i32 = 4;
const TTL: i32 = 5;
const DAY_MS: i64 = 86_400_000;

#[test]
fn undo_restores_an_equivalent_subtree_or_fails_with_the_reason() {
    for seed in 0..scaled(9, 30) {
        eprintln!("seed {seed}");
        let mut site = Site::start(60_000);
        let mut activity = Activity {
            random: Rng::with_seed(seed),
            issued: BTreeMap::new(),
        };
        assert_eq!(site.client.create("/a", b"root", PERSISTENT), ErrorCode::OK);
        activity.run(&mut site.client, 60);
        let expected = site.subtree();
        site.shell("deleteall /a").ends_with(0);

        let steps = activity.random.usize(..40);
        activity.run(&mut site.client, steps);
        let (mut owner, ephemeral) = (site.connect(), activity.path());
        let has_ephemeral = owner.create(&ephemeral, b"live", EPHEMERAL) == ErrorCode::OK;
        match seed % 3 {
            0 => site.fill(Some(activity.random.choice(["-N 70", "-B 2000"]).unwrap())),
            1 => site.fill(None),
            _ => {}
        }

        site.tool("export /a undo --before-deletion").ends_with(0);
        let said = site.shell("import -replace undo");
        if has_ephemeral {
            said.ends_with(1).has(&format!(
                "ephemeral znode of session {:#x}",
                owner.session().id
            ));
            assert_eq!(owner.get(&ephemeral).1, b"live");
            assert_eq!(owner.delete(&ephemeral), ErrorCode::OK);
            site.shell("import -replace undo").ends_with(0);
        } else {
            said.ends_with(0);
        }
        assert_eq!(site.subtree(), expected);
        for (path, issued) in activity.issued {
            let next = take_number(&mut site.client, &path);
            assert!(
                next.is_none_or(|next| next > issued),
                "{path}: {next:?} after {issued}"
            );
        }
        // The deletes of the import are not the mistake.
        assert_eq!(
            records(&site.tool("export /a - --before-deletion")),
            expected
        );
        assert!(!site.tool("history /a").out.contains("quorate-cli-counts"));
    }
}

#[test]
fn undo_deletes_only_the_announced_surplus_if_another_subtree_fills_the_memory() {
    let mut site = Site::start(60_000);
    for path in ["/a", "/a/x", "/a/y"] {
        site.client.create(path, b"old", PERSISTENT);
    }
    site.shell("deleteall /a").ends_with(0);
    for path in ["/a", "/a/x", "/a/junk"] {
        site.client.create(path, b"new", PERSISTENT);
    }
    site.client.create("/other", &vec![0; 100_000], PERSISTENT);
    site.tool("export /a undo --before-deletion").ends_with(0);
    let said = site.shell("import -replace undo");
    said.ends_with(1)
        .has("such as /a/junk")
        .has("quota exceeded");
    assert_eq!(site.client.get("/a/x").1, b"old");
}

#[test]
fn repeated_undo_deletes_nothing_that_it_has_restored() {
    let mut site = Site::start(60_000);
    for path in ["/a", "/a/free", "/a/pinned", "/a/free/x", "/a/pinned/x"] {
        site.client.create(path, b"", PERSISTENT);
    }
    let expected = site.subtree();
    let (next, _) = site
        .client
        .call(OpCode::Create, &znode("/b", b"", PERSISTENT));
    site.tool(&format!("export /a undo --before {:#x}", next.zxid))
        .ends_with(0);
    for path in ["/a/free/x", "/a/pinned/x", "/a/free", "/a/pinned"] {
        site.client.delete(path);
    }
    site.client
        .ask(OpCode::CreateContainer, &znode("/a/pinned", b"", CONTAINER));
    site.client.create("/a/pinned/live", b"", EPHEMERAL);
    site.shell("import -replace undo")
        .ends_with(1)
        .has("such as /a/pinned/x");
    assert!(site.client.exists("/a/free/x"));

    site.client.delete("/a/pinned/live");
    for _ in 0..2 {
        site.shell("import -replace undo").ends_with(0);
        assert_eq!(site.subtree(), expected);
    }
    let history = site.tool("history /a").out;
    for path in ["/a/free", "/a/free/x", "/a/pinned/x"] {
        let deletes = history.lines().filter(|line| line.contains(" delete "));
        let count = deletes
            .filter(|line| line.split(' ').any(|word| word == path))
            .count();
        assert_eq!(count, 1, "{path}: {history}");
    }
}

#[test]
fn undo_recreates_a_container_whose_acl_was_set() {
    let mut site = Site::start(60_000);
    site.client.create("/a", b"", PERSISTENT);
    site.client.delete("/a");
    site.tool("export /a undo --before-deletion").ends_with(0);
    site.client
        .ask(OpCode::CreateContainer, &znode("/a", b"", CONTAINER));
    site.shell("setAcl /a world:anyone:cdrwa").ends_with(0);
    site.shell("import -replace undo")
        .ends_with(0)
        .has("re-creating 1 znode");
}

#[test]
fn undo_restores_a_value_of_the_maximum_size() {
    let mut site = Site::start(10_000_000);
    let data = vec![b'x'; 0xf_ffff - 22];
    site.client.create("/a", b"", PERSISTENT);
    site.client.create("/a/child", b"", PERSISTENT);
    assert_eq!(site.client.set("/a", &data), ErrorCode::OK);
    let expected = site.subtree();
    site.shell("deleteall /a").ends_with(0);
    site.tool("export /a undo --before-deletion").ends_with(0);
    site.shell("import -replace undo").ends_with(0);
    assert!(site.subtree() == expected);
}

#[test]
fn import_recreates_newer_znodes_only_for_an_undo() {
    let mut site = Site::start(60_000);
    site.client.create("/a", b"data", PERSISTENT);
    let expected = site.subtree();
    site.tool("export /a plain").ends_with(0);
    site.client.delete("/a");
    site.client
        .ask(OpCode::CreateContainer, &znode("/a", b"", CONTAINER));
    site.tool("export /a dated --before-deletion").ends_with(0);
    site.shell("import -overwrite -dry-run dated")
        .has("keeps the kind");
    site.shell("import -replace -dry-run dated")
        .has("Would delete and re-create");
    site.client.create("/a/live", b"", EPHEMERAL);
    site.shell("import -replace plain").ends_with(0);
    site.shell("import -replace dated").ends_with(1);
    site.client.delete("/a/live");
    site.shell("import -replace dated").ends_with(0);
    assert_eq!(site.subtree(), expected);
}

#[test]
fn export_before_deletion_skips_a_lock_release_and_warns_of_what_it_lacks() {
    let mut site = Site::start(60_000);
    let mut other = site.connect();
    for path in ["/a", "/a/x", "/a/y"] {
        other.create(path, b"", PERSISTENT);
    }
    other.delete("/a/x");
    site.client.create("/a/lock", b"", EPHEMERAL);
    site.client.delete("/a/lock");
    other.set("/a", b"before");
    let expected = site.subtree();
    site.client.delete("/a/y");
    other.set("/a", b"during");
    let export = "export /a - --before-deletion";
    site.tool(export)
        .ends_with(1)
        .has("found no deletion of /a");
    site.client.delete("/a");
    let said = site.tool(export);
    assert_eq!(records(&said), expected);
    said.has("If the mistake began there")
        .has("wrote during the deletion");
}

/// Random writes to a few paths, so that later znodes collide with earlier ones.
struct Activity {
    random: Rng,
    /// The highest sequence number that each directory has issued.
    issued: BTreeMap<String, u32>,
}

impl Activity {
    fn path(&mut self) -> String {
        let names = (0..self.random.usize(..3)).map(|_| ["/x", "/y"][self.random.usize(..2)]);
        format!("/a{}", names.collect::<String>())
    }

    /// Makes random requests, some of which the server rejects.
    fn run(&mut self, client: &mut RawClient, steps: usize) {
        for _ in 0..steps {
            let (path, data) = (
                self.path(),
                vec![self.random.u8(..); self.random.usize(..9)],
            );
            let mut guarded = znode(&path, &data, PERSISTENT);
            guarded.acl = Some(vec![Acl::new(Perms::ALL, "ip", "127.0.0.1")]);
            match self.random.u8(..10) {
                0 => client.create(&path, &data, PERSISTENT),
                1 => client.ask(OpCode::Create, &guarded),
                2 => client.ask(OpCode::CreateContainer, &znode(&path, &data, CONTAINER)),
                3 => client.ask(OpCode::CreateTtl, &mortal(&path, &data, TTL, DAY_MS)),
                4 => client.create(&format!("{path}/item-"), &data, SEQUENTIAL),
                5 => client.set(&path, &data),
                // Deleting a directory resets its counter.
                6 if path != "/a" && !self.issued.contains_key(&path) => client.delete(&path),
                _ => {
                    if let Some(number) = take_number(client, &path) {
                        let issued = self.issued.entry(path).or_default();
                        *issued = number.max(*issued);
                    }
                    continue;
                }
            };
        }
    }
}

/// Creates and deletes a sequential child, as a lock does. Returns `None` if `parent` is missing.
fn take_number(client: &mut RawClient, parent: &str) -> Option<u32> {
    let prefix = format!("{parent}/lock-");
    let (header, body) = client.call(OpCode::Create, &znode(&prefix, b"", EPHEMERAL | SEQUENTIAL));
    if header.err == ErrorCode::NO_NODE {
        return None;
    }
    let path = str::from_utf8(&body[4..]).unwrap();
    assert_eq!(client.delete(path), ErrorCode::OK);
    Some(path[prefix.len()..].parse().unwrap())
}

/// A server and a client. Commands run in the directory of the server.
struct Site {
    client: RawClient,
    server: ServerProcess,
}

impl Site {
    fn start(memory_limit: u64) -> Site {
        let settings = Settings::default()
            .with("memoryLimit", memory_limit)
            .with("enforceQuota", true)
            .with("extendedTypesEnabled", true)
            .with("preAllocSize", 64)
            .with("znode.container.checkIntervalMs", DAY_MS);
        let server = ServerProcess::start(Quorate::from_env(), settings);
        Site {
            client: RawClient::connect(server.address(), 40_000),
            server,
        }
    }

    fn connect(&self) -> RawClient {
        RawClient::connect(self.server.address(), 40_000)
    }

    fn shell(&self, line: &str) -> CommandOutput {
        let line = format!("quorate-cli --server {} {line}", self.server.address());
        run(self.server.home(), &line)
    }

    fn tool(&self, line: &str) -> CommandOutput {
        let line = format!("quorate-server {line} ./zoo.cfg");
        run(self.server.home(), &line)
    }

    fn subtree(&self) -> Vec<String> {
        records(&self.tool("export /a -"))
    }

    /// Creates children of `/a` until the server rejects one, at this quota or at `memoryLimit`.
    fn fill(&mut self, quota: Option<&str>) {
        self.client.create("/a", b"", PERSISTENT);
        if let Some(quota) = quota {
            self.shell(&format!("setquota {quota} /a")).ends_with(0);
        }
        for data in [&[0; 1000][..], &[0; 30], &[0]] {
            while self.client.create("/a/junk-", data, SEQUENTIAL) == ErrorCode::OK {}
        }
    }
}

/// Returns the lines of an export without its header and its counters, which may grow.
fn records(export: &CommandOutput) -> Vec<String> {
    let record = |line: &str| {
        let fields = line.trim_matches(['{', '}']).split(',');
        let fields = fields.filter(|field| !field.starts_with("\"next_number\""));
        fields.map(|field| field.trim_end_matches('}')).collect()
    };
    export
        .ends_with(0)
        .out
        .lines()
        .skip(1)
        .map(record)
        .collect()
}
