//! Checks that the commands on the Markdown pages are safe to paste.
//!
//! In the manual, an `sh` block is a local example, and an `sh,no_run` block is usually a step of a
//! procedure for a real ensemble.

use std::path::Path;

use crate::docs::{root, texts};

/// Marks the lines with `quorate-cli` on which no variable selects the server.
const NEEDS_NO_SERVER: [&str; 7] = [
    " --help",
    "--package quorate-cli",
    "kubectl exec ",
    "quorate-cli completions ",
    "quorate-cli copy ",
    "quorate-cli man ",
    "quorate-cli reap ",
];

/// Returns the `sh` blocks of the pages below `dir`, each with the path of its page.
fn examples(dir: &Path) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (path, page) in texts(dir, "md") {
        for rest in page.split("```sh\n").skip(1) {
            let (block, _) = rest.split_once("```").unwrap();
            found.push((path.display().to_string(), block.to_owned()));
        }
    }
    assert!(found.len() > 15, "only {} blocks were found", found.len());
    found
}

/// Only `--server` overrides both `QUORATE_PROFILE` and `QUORATE_SERVER` for a single command.
#[test]
fn local_examples_neither_use_nor_change_the_selected_ensemble() {
    for (page, block) in examples(&root()) {
        for line in block.lines() {
            let connects = line.split(' ').any(|word| word.ends_with("quorate-cli"))
                && !NEEDS_NO_SERVER.iter().any(|mark| line.contains(mark));
            assert!(
                !connects || line.contains("quorate-cli --server localhost:"),
                "{page}: {line:?} needs --server localhost:PORT"
            );
            let selects = ["QUORATE_PROFILE", "QUORATE_SERVER", "export QUORATE_SASL"];
            assert!(
                !selects.iter().any(|mark| line.contains(mark)),
                "{page}: {line:?} affects the later commands of its shell"
            );
        }
    }
}

/// The reader may be in the directory with the files of a real ensemble.
#[test]
fn local_examples_of_the_manual_enter_their_own_directory() {
    let mut has_entered = false;
    for (page, block) in examples(&root().join("docs/manual")) {
        // The quick start is one shell session, so only its first block enters the directory.
        if page.ends_with("quick-start.md") && std::mem::replace(&mut has_entered, true) {
            continue;
        }
        let uses_files = block.contains("quorate-") || block.contains(" > ");
        if uses_files && !block.starts_with("quorate-server settings ") {
            let first = block.lines().next().unwrap();
            assert!(
                first.starts_with("mkdir -p ~/quorate-demo/") && first.contains(" && cd ~/"),
                "{page}: this block must first enter a directory in ~/quorate-demo:\n{block}"
            );
        }
    }
}

/// The package does not enable the service, so a new host would stay down after its next boot.
#[test]
fn procedures_for_new_hosts_enable_the_service() {
    let manual = root().join("docs/manual");
    let pages = texts(&manual, "md");
    for (name, heading) in [
        ("installation.md", "5. Start the servers"),
        ("backup.md", "Restoring host by host"),
        ("membership.md", "Adding a server"),
        ("membership.md", "Under the same address"),
        ("membership.md", "Editing a stopped ensemble"),
        ("membership.md", "Adding a server without reconfig"),
        ("membership.md", "Replacing a server without reconfig"),
        ("membership.md", "Adding an observer"),
        ("membership.md", "Growing a standalone server"),
        ("membership.md", "Overriding the stored membership"),
        ("recovery.md", "Readmitting lost servers with reconfig"),
        ("recovery.md", "Readmitting lost servers"),
    ] {
        let page = &pages[&manual.join(name)];
        let (_, rest) = page.split_once(&format!("# {heading}\n")).expect(heading);
        let section = rest.split("\n##").next().unwrap();
        assert!(
            section.contains("systemctl enable --now quorate"),
            "{name}: {heading:?} does not enable the service"
        );
    }
}
