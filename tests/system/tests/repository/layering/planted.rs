//! Plants a violation of every rule in sources in memory, and requires the table to reject it.

use super::RULES;
use super::rule::Rule;
use super::sources::Sources;

/// Lines that use a facility. They are not derived from the table, so that they also test it.
type Uses = &'static [&'static str];

const IO: Uses = &["use std::io;", "io::stdout();", "use tokio::sync;"];
const FILES: Uses = &["use std::fs;", "fs::read(path);", "path.exists();"];
const SOCKETS: Uses = &["TcpStream::connect(to);", "UdpSocket::bind(at);"];
const THREADS: Uses = &["thread::spawn(work);", "tokio::spawn(work);"];
const TIME_TYPES: Uses = &["struct At(Instant);", "struct At(SystemTime);"];
const RETRIES: Uses = &["client.retry(read);", "client.retrying();"];
const LOOKUPS: Uses = &["name.to_socket_addrs();", "lookup_host(name);"];
const CLOCK: Uses = &[
    "SystemTime::now();",
    "Instant::now();",
    "UNIX_EPOCH.elapsed();",
    "Clock::system();",
    "tokio::time::sleep(pause);",
];

#[rustfmt::skip]
const FORBIDDEN: &[(&str, &[Uses])] = &[
    ("server/zab/src", &[IO, FILES, SOCKETS, THREADS, CLOCK, TIME_TYPES]),
    ("server/src/tree", &[IO, FILES, SOCKETS, CLOCK, TIME_TYPES]),
    ("server/src/session", &[CLOCK, TIME_TYPES]),
    ("server/src/txn", &[FILES, SOCKETS]),
    ("server/src/pipeline", &[FILES, SOCKETS, THREADS, CLOCK]),
    ("server/src/admin", &[FILES, SOCKETS]),
    ("server/src/member", &[SOCKETS, THREADS, CLOCK, TIME_TYPES]),
    ("server/src/replica", &[SOCKETS, THREADS, CLOCK, TIME_TYPES]),
    ("server/src/runtime", &[FILES]),
    ("server/src", &[LOOKUPS]),
    ("recipes/src", &[RETRIES]),
];

#[test]
fn every_rule_rejects_a_planted_violation() {
    for (directory, rule) in RULES {
        let is_rejected = |sources: Sources| !rule.violations(&sources).is_empty();
        match *rule {
            Rule::Layers { order, .. } => check_layers(order, is_rejected),
            Rule::Acyclic { .. } => {
                let importer = || file("one.rs", "use crate::two::Two;");
                assert!(is_rejected(
                    importer().with("two.rs", "use crate::one::One;")
                ));
                assert!(!is_rejected(importer().with("two.rs", "")));
            }
            Rule::Forbids(_) | Rule::OnlyIn(..) => check_uses(directory, is_rejected),
            Rule::MaxLines(limit) => {
                let of_length = |lines| file("long.rs", &"step();\n".repeat(lines));
                assert!(is_rejected(of_length(limit + 1)));
                assert!(!is_rejected(of_length(limit)));
            }
        }
    }
}

#[test]
fn unused_layers_and_exceptions_are_reported() {
    let sources = file("used/mod.rs", "struct Item;");
    for rule in [
        Rule::Layers {
            order: &["used", "unused"],
            except: &[],
        },
        Rule::Acyclic {
            except: &["unused"],
        },
        Rule::OnlyIn(&["Item"], &["used/mod.rs", "unused"]),
    ] {
        assert_eq!(rule.unused_names(&sources), ["unused"], "{rule:?}");
    }
}

fn check_layers(order: &[&str], is_rejected: impl Fn(Sources) -> bool) {
    let import = |from: &str, to: &str| {
        file(from, &format!("use crate::{{{to}::Item}};")).with(&format!("{to}/mod.rs"), "")
    };
    let order = Vec::from_iter(order.iter().filter_map(|layer| layer.split(' ').next()));
    for (earlier, later) in order.iter().zip(&order[1..]) {
        let importer = format!("{earlier}/mod.rs");
        assert!(is_rejected(import(&importer, later)), "{importer}");
        let indirect = import("shared.rs", later).with(&importer, "use crate::shared::Other;");
        assert!(is_rejected(indirect), "{importer}");
        assert!(!is_rejected(import(&format!("{later}/mod.rs"), earlier)));
    }
    assert!(is_rejected(file("unlisted/mod.rs", "")));
}

fn check_uses(directory: &str, is_rejected: impl Fn(Sources) -> bool) {
    let Some((_, uses)) = FORBIDDEN.iter().find(|(name, _)| *name == directory) else {
        panic!("FORBIDDEN has no violation for {directory}");
    };
    for line in uses.concat() {
        assert!(is_rejected(file("planted.rs", line)), "{directory}: {line}");
        assert!(!is_rejected(file("planted.rs", &format!("// {line}"))));
        assert!(!is_rejected(file("tests.rs", line)));
    }
}

fn file(name: &str, text: &str) -> Sources {
    Sources::default().with(name, text)
}
