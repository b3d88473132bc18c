//! Every test belongs to a target that `cargo test` or the gate runs.
//!
//! The manifests disable target discovery and empty test binaries, so Cargo would otherwise ignore a
//! misplaced test without a warning.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::docs::{root, texts};

fn path(relative: &str) -> PathBuf {
    root().join(relative)
}

fn read(relative: &str) -> String {
    fs::read_to_string(path(relative)).unwrap()
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
}

/// Returns whether a source file, or any file below a directory, has a test module.
fn has_unit_tests(path: &Path) -> bool {
    if path.is_dir() {
        return entries(path).any(|entry| has_unit_tests(&entry));
    }
    fs::read_to_string(path).unwrap().contains("#[cfg(test)]")
}

#[test]
fn integration_tests_are_declared() {
    let mut checked = 0;
    for package in [
        "proto",
        "server",
        "client",
        "client/cli",
        "recipes",
        "recipes/simulation",
        "tests/simulators",
    ] {
        let manifest = read(&format!("{package}/Cargo.toml"));
        if !manifest.contains("autotests = false") {
            continue;
        }
        let main = read(&format!("{package}/tests/main.rs"));
        for entry in entries(&path(&format!("{package}/tests"))) {
            let name = entry.file_stem().unwrap().to_str().unwrap();
            let is_source = entry.extension().is_some_and(|extension| extension == "rs")
                || ["mod.rs", "main.rs"]
                    .iter()
                    .any(|file| entry.join(file).exists());
            let is_declared = name == "main"
                || main.contains(&format!("mod {name};"))
                || manifest.contains(&format!("[[test]]\nname = \"{name}\""));
            assert!(
                is_declared || !is_source,
                "{package}/tests/main.rs lacks `mod {name};`"
            );
            checked += 1;
        }
    }
    assert!(checked > 0);
}

#[test]
fn examples_are_tested_if_they_have_tests() {
    let manifest = read("examples/Cargo.toml");
    for entry in entries(&path("examples")) {
        let file = entry.file_name().unwrap().to_str().unwrap();
        if file.ends_with(".rs") {
            let is_tested = manifest.contains(&format!("path = \"{file}\"\ntest = true"));
            assert_eq!(
                is_tested,
                has_unit_tests(&entry),
                "`test` of {file} in examples/Cargo.toml"
            );
        }
    }
}

#[test]
fn simulation_library_is_tested_if_it_has_tests() {
    let manifest = read("recipes/simulation/Cargo.toml");
    let library = manifest
        .split("\n[")
        .find(|table| table.starts_with("lib]"));
    let is_tested = library.is_none_or(|table| !table.contains("\ntest = false"));
    let has_tests = has_unit_tests(&path("recipes/simulation/src"));
    assert_eq!(
        is_tested, has_tests,
        "`test` in recipes/simulation/Cargo.toml"
    );
}

#[test]
fn only_unpublished_suites_are_optional_and_the_gate_runs_them() {
    let gate = read(".ci/run");
    let long_suites: String = gate.lines().filter(|it| it.contains("_suites=(")).collect();
    let mut checked = 0;
    for manifest in texts(&root(), "toml").values() {
        let tables = manifest.split("\n[");
        for suite in tables.filter(|table| table.starts_with("[test]]")) {
            let name = suite.split('"').nth(1).unwrap();
            // The interop tests need third-party software, so they have steps of their own.
            let is_disabled = suite.contains("\ntest = false");
            assert_eq!(is_disabled, name == "interop", "`test` of {name}");
            if suite.contains("\"long\"") {
                assert!(manifest.contains("publish = false"), "{name} is optional");
                let is_run = long_suites.contains(&format!("--test {name}"));
                assert!(is_run, "the gate omits {name}");
                checked += 1;
            }
        }
    }
    assert!(checked > 0);
}

/// In the workspace, other packages enable these features, which hides that `-p` omits tests.
#[test]
fn crates_enable_the_features_that_their_tests_need() {
    let needs = [
        ("quorate-proto", "key-stores"),
        ("quorate-zab", "testing"),
        ("quorate-client", "tls"),
        ("quorate-recipes", "replica"),
        ("quorate-server", "program"),
    ];
    for (package, feature) in needs {
        let tree = Command::new(env!("CARGO"))
            .args(["tree", "--locked", "--depth=0", "--format={f}"])
            .args(["--package", package])
            .output()
            .unwrap();
        let enabled = String::from_utf8_lossy(&tree.stdout);
        assert!(enabled.contains(feature), "{package}/{feature}: {tree:?}");
    }
}
