//! The layering rules of the source code. ARCHITECTURE.md explains them.

mod imports;
mod planted;
mod platform;
mod rule;
mod sources;

use rule::Rule::{self, Acyclic, Forbids, Layers, MaxLines, OnlyIn};
use sources::Sources;

/// Each rule, with the directory that it applies to. `planted` has a violation of each.
#[rustfmt::skip]
const RULES: &[(&str, Rule)] = &[
    // Any layer may return a `ServerError`, which wraps the errors of all of them.
    ("server/src", Layers { except: &["error.rs"], order: &[
        "platform", "tree", "session", "storage", "txn", "config", "pipeline", "admin", "member",
        "replica", "runtime", "server", "cli",
    ] }),
    // Each exception implements one type, with a file per topic. Those files call each other's
    // methods, so moving the definitions would only hide the cycles.
    ("server/src", Acyclic { except: &["member/driver", "runtime/quorum/"] }),
    ("server/zab/src", Acyclic { except: &["election/", "leader/"] }),

    // The manifest of Zab keeps runtimes out, but not the standard library.
    ("server/zab/src", Forbids(&[IO, FILES, SOCKETS, THREADS, CLOCK, TIME_TYPES])),
    ("server/src/tree", Forbids(&[IO, FILES, SOCKETS, CLOCK, TIME_TYPES])),
    ("server/src/session", Forbids(&[CLOCK, TIME_TYPES])),
    ("server/src/txn", Forbids(&[FILES, SOCKETS])),
    ("server/src/pipeline", Forbids(&[FILES, SOCKETS, THREADS, CLOCK])),
    ("server/src/admin", Forbids(&[FILES, SOCKETS])),
    ("server/src/member", Forbids(&[SOCKETS, THREADS, CLOCK, TIME_TYPES])),
    ("server/src/replica", Forbids(&[SOCKETS, THREADS, CLOCK, TIME_TYPES])),
    // Tokio's workers run most of `runtime`. Before adding a file here, move its file operations to
    // another thread, and make sure that a stalled volume blocks a bounded number of threads.
    ("server/src/runtime", OnlyIn(FILES, &[
        "disk_usage.rs", "http/snapshots.rs", "standalone.rs", "tls/context.rs",
        "tls/revocation.rs", "tls/stores.rs",
    ])),
    // The server and its commands must agree on the first address of a name. TLS only confirms a
    // reverse lookup, for which the order does not matter.
    ("server/src", OnlyIn(LOOKUPS, &["config/lookup.rs", "runtime/tls/host_name.rs"])),

    ("client/src", Layers { except: &[], order: &["platform", "net", "watch", "session"] }),
    ("client/src", Acyclic { except: &[] }),
    ("client/src", MaxLines(600)),

    ("client/cli/src", Layers { except: &[], order: &[
        "platform", "syntax", "output", "connect", "shell", "transfer", "commands", "repl", "lock",
        "bench",
    ] }),
    ("client/cli/src", Acyclic { except: &[] }),
    ("client/cli/src", MaxLines(600)),

    ("recipes/src", Layers { except: &[], order: &[
        "json_update", "internal", "guard", "waiting", "toolkit", "cache", "config", "election",
        "lock", "job", "barrier", "queue", "persistent_node", "name_service", "partitioner",
        "coordination", "replica",
    ] }),
    ("recipes/src", Acyclic { except: &[] }),
    ("recipes/src", MaxLines(600)),
    // `Requests` retries within the session, returns a missing znode as `None`, and marks waits for
    // timeouts. A request that bypasses it must remember each of these.
    ("recipes/src", OnlyIn(RETRIES, &["internal/requests.rs"])),
    ("recipes/simulation/src", Acyclic { except: &[] }),
];

/// The pieces of text that indicate the use of a facility.
type Signs = &'static [&'static str];

const IO: Signs = &["std::io", "io::std", "io::Read", "io::Write", "tokio"];
const SOCKETS: Signs = &["Tcp", "Udp", "tokio::net"];
const THREADS: Signs = &["std::thread", "thread::", "tokio::spawn", "tokio::task"];

/// Reading the system clock, as opposed to storing a time that the caller has passed.
const CLOCK: Signs = &[
    "Instant::now",
    "SystemTime::now",
    ".elapsed()",
    "Clock::system",
    "tokio::time",
];

/// The types of the system clock, for code that takes all times as numbers.
const TIME_TYPES: Signs = &["Instant", "SystemTime"];

/// Access to files other than through `storage`.
const FILES: Signs = &[
    "read_bounded",
    "std::fs",
    "fs::",
    "tempfile",
    "RealDisk",
    "LatchedDisk::real",
    "diverged::",
    "disk_space(",
    ".exists()",
    ".is_file()",
    ".is_dir()",
    ".metadata()",
];

/// Asking the system's resolver for the addresses of a name.
const LOOKUPS: Signs = &["ToSocketAddrs", "to_socket_addrs", "lookup_host"];

/// Retrying a request by hand.
const RETRIES: Signs = &[
    "RetryPolicy",
    ".retrying()",
    "client.retry",
    "client().retry",
    "retry(|| client.get_data",
    "retry(|| client.get_children",
    "retry(|| client.exists",
    "retry(|| client.sync",
];

#[test]
fn source_code_follows_the_rules() {
    let mut broken = Vec::new();
    for (directory, rule) in RULES {
        let sources = Sources::read(directory);
        for violation in rule.violations(&sources) {
            broken.push(format!("{directory}: {violation}"));
        }
        for name in rule.unused_names(&sources) {
            broken.push(format!("{directory}: remove {name} from {rule:?}"));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn imports_of_each_crate_are_found() {
    for (directory, rule) in RULES {
        if matches!(rule, Acyclic { .. }) {
            let imports = Sources::read(directory).imports().import_count();
            assert!(imports > 50, "{directory} has only {imports} imports");
        }
    }
}
