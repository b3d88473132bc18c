//! The production code of a directory, in memory.

use std::collections::BTreeMap;

use super::imports::ImportGraph;
use crate::docs::{root, texts};

/// The text of each Rust file, by its path relative to the directory.
#[derive(Default)]
pub(super) struct Sources(BTreeMap<String, String>);

/// A line of production code.
pub(super) struct Line<'a> {
    pub(super) file: &'a str,
    pub(super) number: usize,
    pub(super) text: &'a str,
}

impl Sources {
    /// Reads a directory of the repository.
    pub(super) fn read(directory: &str) -> Self {
        let base = root().join(directory);
        let mut sources = Sources::default();
        for (path, text) in texts(&base, "rs") {
            let file = path.strip_prefix(&base).unwrap();
            sources = sources.with(file.to_str().unwrap(), &text);
        }
        assert!(!sources.0.is_empty(), "{directory} has no source code");
        sources
    }

    /// Adds a file, unless it contains only tests.
    pub(super) fn with(mut self, file: &str, text: &str) -> Self {
        let is_test = file.ends_with("tests.rs") || file.split('/').any(|part| part == "tests");
        if !is_test {
            self.0.insert(file.to_owned(), text.to_owned());
        }
        self
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = Line<'_>> {
        self.0.iter().flat_map(|(file, text)| {
            production_code(text).map(|(number, text)| Line { file, number, text })
        })
    }

    pub(super) fn imports(&self) -> ImportGraph {
        let files = self.0.iter();
        ImportGraph::new(files.map(|(file, text)| (file.as_str(), text.as_str())))
    }
}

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
