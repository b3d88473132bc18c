//! The code follows the layering that ARCHITECTURE.md describes.

mod imports;
mod platform;

use std::fs;

use crate::docs::{root, texts};
use imports::ImportGraph;

/// The crates whose files must be free of import cycles.
const ACYCLIC: [&str; 3] = ["client/src", "client/cli/src", "recipes/src"];

/// The folders of the server that implement one type, with a file per topic. Those files call each
/// other's methods, so moving the definitions would only hide the cycles.
const SPLIT_TYPES: [(&str, [&str; 2]); 2] = [
    ("server/src", ["member/driver", "runtime/quorum/"]),
    ("server/zab/src", ["election/", "leader/"]),
];

fn import_graph(sources: &str) -> ImportGraph {
    let sources = root().join(sources);
    let files = texts(&sources, "rs");
    let files = files.iter().map(|(path, text)| {
        let path = path.strip_prefix(&sources).unwrap();
        (path.to_str().unwrap(), text.as_str())
    });
    ImportGraph::new(files)
}

/// Returns the top-level folder that contains a file, if any.
fn folder(file: &str) -> Option<&str> {
    Some(file.split_once('/')?.0)
}

#[test]
fn files_of_client_shell_and_recipes_have_no_import_cycle() {
    for sources in ACYCLIC.into_iter().chain(["recipes/simulation/src"]) {
        let graph = import_graph(sources);
        let imports = graph.import_count();
        assert!(
            imports > 50,
            "only {imports} imports were found in {sources}"
        );
        if let Some(cycle) = graph.cycle(|_| true) {
            panic!("import cycle in {sources}: {}", cycle.join(" -> "));
        }
    }
}

#[test]
fn files_of_the_server_have_no_import_cycle_outside_split_types() {
    for (sources, split_types) in SPLIT_TYPES {
        let graph = import_graph(sources);
        let is_exempt = |file: &str| split_types.iter().any(|name| file.starts_with(name));
        if let Some(cycle) = graph.cycle(|file| !is_exempt(file)) {
            panic!("import cycle in {sources}: {}", cycle.join(" -> "));
        }
        for name in split_types {
            let cycle = graph.cycle(|file| file.starts_with(name));
            assert!(
                cycle.is_some(),
                "{name} has no import cycle; remove it from SPLIT_TYPES"
            );
        }
    }
}

/// A folder must not reach a later one indirectly either, such as through a top-level file.
#[test]
fn folders_of_client_shell_and_recipes_follow_the_documented_order() {
    let page = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).unwrap();
    let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut broken = Vec::new();
    for sources in ACYCLIC {
        let lead = format!("Each folder of `{sources}` uses only those before it:");
        let (_, order) = page
            .split_once(&lead)
            .unwrap_or_else(|| panic!("ARCHITECTURE.md lacks {lead:?}"));
        let (order, _) = order.split_once('.').unwrap();
        let order: Vec<&str> = order.split('`').skip(1).step_by(2).collect();
        let rank = |file: &str| order.iter().position(|name| folder(file) == Some(name));
        let graph = import_graph(sources);
        for file in graph.files().filter(|file| folder(file).is_some()) {
            if rank(file).is_none() {
                broken.push(format!(
                    "ARCHITECTURE.md does not list the folder of {sources}/{file}"
                ));
            } else if let Some(chain) = graph.chain(file, |other| rank(other) > rank(file)) {
                broken.push(format!("{sources}: {}", chain.join(" -> ")));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn files_of_client_shell_and_recipes_have_at_most_600_lines_without_tests() {
    let files = ACYCLIC.into_iter();
    let files = files.flat_map(|sources| texts(&root().join(sources), "rs"));
    let is_long =
        |text: &str| production_code(text).any(|(number, line)| number > 600 && !line.is_empty());
    let long = files.filter(|(path, text)| !path.ends_with("tests.rs") && is_long(text));
    let long: Vec<_> = long.map(|(path, _)| path).collect();
    assert!(long.is_empty(), "split these files: {long:?}");
}

/// The text that indicates access to files other than through `storage`.
const FILE_ACCESS: [&str; 11] = [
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

/// Tokio's workers run most of `runtime`. Before adding a file here, move its file operations to
/// another thread, and make sure that a stalled volume blocks a bounded number of threads.
#[test]
fn only_listed_files_of_the_runtime_access_files() {
    let sources = root().join("server/src/runtime");
    let mut found = Vec::new();
    for (path, text) in texts(&sources, "rs") {
        let name = path.strip_prefix(&sources).unwrap().to_str().unwrap();
        let accesses = |(_, line): (_, &str)| FILE_ACCESS.iter().any(|sign| line.contains(sign));
        if !name.ends_with("tests.rs") && production_code(&text).any(accesses) {
            found.push(name.to_owned());
        }
    }
    found.sort();
    let listed = [
        "disk_usage.rs",
        "http/snapshots.rs",
        "standalone.rs",
        "tls/context.rs",
        "tls/revocation.rs",
        "tls/stores.rs",
    ];
    assert_eq!(found, listed);
}

/// For each dependency that a server folder can be denied, the text that indicates its use.
const SIGNS: [(&str, &[&str]); 6] = [
    ("I/O", &["std::fs", "std::io", "Tcp", "tokio"]),
    ("clocks", &["Instant", "SystemTime", "tokio::time"]),
    ("disks", &["std::fs", "RealDisk"]),
    ("files", &FILE_ACCESS),
    ("sockets", &["Tcp", "Udp", "tokio::net"]),
    (
        "threads",
        &["std::thread", "thread::", "tokio::spawn", "tokio::task"],
    ),
];

/// Returns the numbered lines of a formatted file, without comments and top-level items for tests.
fn production_code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_in_test = false;
    let lines = (1..).zip(text.lines());
    lines.filter(move |(_, line)| {
        is_in_test |= line.starts_with("#[cfg(test)]") || line.starts_with("#[cfg(all(test");
        let is_code = !is_in_test && !line.trim_start().starts_with("//");
        // The body of an item is indented, and its last line is not.
        let ends_item = !line.starts_with(' ') && line.ends_with([';', '}']);
        is_in_test &= !ends_item;
        is_code
    })
}

#[test]
fn production_code_continues_after_an_item_for_tests() {
    let lines = [
        "#[cfg(test)]",
        "mod tests;",
        "use std::fs;",
        "#[cfg(test)]",
        "fn helper() {",
        "    step();",
        "}",
        "// A comment.",
        "fn shipped() {}",
    ];
    let text = lines.join("\n");
    let code = Vec::from_iter(production_code(&text));
    assert_eq!(code, [(3, "use std::fs;"), (9, "fn shipped() {}")]);
}

/// ARCHITECTURE.md lists the order of the server's folders, and the dependencies denied to each.
#[test]
fn server_folders_follow_the_documented_order_and_restrictions() {
    let page = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).unwrap();
    let (_, order) = page
        .split_once("only those before it in this order:")
        .unwrap();
    let (order, _) = order.split_once('.').unwrap();
    let order: Vec<&str> = order.split('`').skip(1).step_by(2).collect();
    let sources = root().join("server/src");
    let mut broken = Vec::new();
    for entry in fs::read_dir(&sources).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.join("mod.rs").exists() && name != "cli" && !order.contains(&&*name) {
            broken.push(format!("ARCHITECTURE.md does not list {name}"));
        }
    }
    for (index, folder) in order.iter().enumerate() {
        let begin = format!("| [{folder}](../server/src/{folder}/mod.rs) |");
        let row = page.lines().find(|line| line.starts_with(&begin));
        let row = row.unwrap_or_else(|| panic!("ARCHITECTURE.md does not describe {folder}"));
        let unknown = row.split('|').nth(3).unwrap();
        let later = order[index + 1..].iter();
        let mut signs: Vec<String> = later.map(|later| format!("crate::{later}::")).collect();
        let named = SIGNS.iter().filter(|(name, _)| unknown.contains(name));
        signs.extend(named.flat_map(|(_, signs)| *signs).map(ToString::to_string));
        for (path, text) in texts(&sources.join(folder), "rs") {
            let shown = path.strip_prefix(&sources).unwrap();
            if shown
                .iter()
                .any(|part| part == "tests" || part == "tests.rs")
            {
                continue;
            }
            for (number, line) in production_code(&text) {
                for sign in signs.iter().filter(|sign| line.contains(&***sign)) {
                    broken.push(format!("{}:{number}: {sign}", shown.display()));
                }
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// The manifest of the crate keeps runtimes out, but not the standard library.
#[test]
fn zab_uses_no_io_clock_or_thread() {
    let signs = Vec::from_iter(SIGNS.iter().flat_map(|(_, signs)| *signs));
    let mut broken = Vec::new();
    for (path, text) in texts(&root().join("server/zab/src"), "rs") {
        for (number, line) in production_code(&text) {
            let found = signs.iter().filter(|sign| line.contains(**sign));
            broken.extend(found.map(|sign| format!("{}:{number}: {sign}", path.display())));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// `Requests` retries within the session, returns a missing znode as `None`, and marks waits for
/// timeouts. A request that bypasses it must remember each of these.
#[test]
fn recipes_make_their_requests_through_one_type() {
    const BY_HAND: [&str; 8] = [
        "RetryPolicy",
        ".retrying()",
        "client.retry",
        "client().retry",
        "retry(|| client.get_data",
        "retry(|| client.get_children",
        "retry(|| client.exists",
        "retry(|| client.sync",
    ];
    let mut broken = Vec::new();
    for (path, text) in texts(&root().join("recipes/src"), "rs") {
        for (number, line) in production_code(&text) {
            let is_by_hand = BY_HAND.iter().any(|sign| line.contains(sign));
            if is_by_hand && !path.ends_with("internal/requests.rs") {
                broken.push(format!("{}:{number}: {line}", path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "use `Requests`:\n{}", broken.join("\n"));
}
