//! The graph of imports between the files of one crate.
//!
//! A file imports another if its production code names an item of that file, in a `use` or in a
//! qualified path. Re-exports are followed to the file that defines the item. Method calls are not
//! imports, because finding their target takes type information.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The segments of a path, such as `["net", "dial"]`.
type Segments<'a> = Vec<&'a str>;

pub(super) struct ImportGraph {
    imports: BTreeMap<String, BTreeSet<String>>,
}

impl ImportGraph {
    /// Builds the graph from the text of each file, by its path relative to the crate's sources.
    pub(super) fn new<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut names = Names::default();
        let mut imports = BTreeMap::new();
        for (file, text) in files {
            let mut module: Segments<'_> = file.trim_end_matches(".rs").split('/').collect();
            // `main.rs` is a crate of its own.
            if file == "main.rs" {
                continue;
            }
            if matches!(module[..], ["lib"] | [.., "mod"]) {
                module.pop();
            }
            imports.insert(file.to_owned(), BTreeSet::new());
            names.scan(file, &module, &tokens(text));
        }
        for (module, path) in &names.mentions {
            let from = names.modules[module];
            if let Some(to) = names.resolve(module, path, 0).filter(|to| *to != from) {
                imports.get_mut(from).unwrap().insert(to.to_owned());
            }
        }
        ImportGraph { imports }
    }

    pub(super) fn without_imports_of(mut self, files: &[&str]) -> Self {
        for file in files {
            self.imports.insert((*file).to_owned(), BTreeSet::new());
        }
        self
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &str> {
        self.imports.keys().map(String::as_str)
    }

    pub(super) fn import_count(&self) -> usize {
        self.imports.values().map(BTreeSet::len).sum()
    }

    /// Returns the shortest chain of imports from `from` to a file that satisfies `is_goal`.
    pub(super) fn chain<'a>(
        &'a self,
        from: &'a str,
        is_goal: impl Fn(&str) -> bool,
    ) -> Option<Vec<&'a str>> {
        let mut visited = BTreeSet::new();
        let mut queue = VecDeque::from([(from, vec![from])]);
        while let Some((file, chain)) = queue.pop_front() {
            for next in self.imports[file]
                .iter()
                .filter(|next| visited.insert(*next))
            {
                let chain = [&chain[..], &[next.as_str()]].concat();
                if is_goal(next) {
                    return Some(chain);
                }
                queue.push_back((next, chain));
            }
        }
        None
    }

    /// Returns the shortest import cycle through a file that satisfies `is_checked`, if any.
    pub(super) fn cycle(&self, is_checked: impl Fn(&str) -> bool) -> Option<Vec<&str>> {
        let files = self.files().filter(|file| is_checked(file));
        let cycles = files.filter_map(|file| self.chain(file, |other| other == file));
        cycles.min_by_key(Vec::len)
    }
}

/// The modules of a crate, and the paths that they mention.
#[derive(Default)]
struct Names<'a> {
    /// The file of each module, including inline modules.
    modules: BTreeMap<Segments<'a>, &'a str>,
    /// The path that a `use` binds to a name in a module.
    bindings: BTreeMap<(Segments<'a>, &'a str), Segments<'a>>,
    /// Every path, with the module that mentions it.
    mentions: Vec<(Segments<'a>, Segments<'a>)>,
}

impl<'a> Names<'a> {
    fn scan(&mut self, file: &'a str, module: &Segments<'a>, mut tokens: &[&'a str]) {
        self.modules.insert(module.clone(), file);
        loop {
            tokens = match tokens {
                [] => return,
                ["#", "[", "cfg", "(", rest @ ..] => skip_test_module(rest).unwrap_or(rest),
                ["pub", "(", "in", rest @ ..] => {
                    let end = rest.iter().position(|token| *token == ")");
                    &rest[end.unwrap()..]
                }
                ["mod", name, "{", rest @ ..] => {
                    let (body, rest) = split_block(rest);
                    self.scan(file, &[&module[..], &[*name]].concat(), body);
                    rest
                }
                ["use", rest @ ..] if rest.first() != Some(&"<") => {
                    self.path_tree(module, Vec::new(), rest, true)
                }
                [_, "::", ..] => self.path_tree(module, Vec::new(), tokens, false),
                [_, rest @ ..] => rest,
            };
        }
    }

    /// Records a path, or a tree such as `a::{b, c as d}`. Returns the tokens after it.
    fn path_tree<'t>(
        &mut self,
        module: &Segments<'a>,
        mut path: Segments<'a>,
        mut tokens: &'t [&'a str],
        is_use: bool,
    ) -> &'t [&'a str] {
        while let [segment, "::", rest @ ..] = tokens {
            path.push(segment);
            tokens = rest;
        }
        let (name, rest) = match tokens {
            ["{", rest @ ..] => {
                let (mut items, rest) = split_block(rest);
                while !items.is_empty() {
                    items = self.path_tree(module, path.clone(), items, is_use);
                    items = items.strip_prefix(&[","]).unwrap_or(items);
                }
                return rest;
            }
            [name, rest @ ..] => (*name, rest),
            [] => return tokens,
        };
        if name != "self" {
            path.push(name);
        }
        let (alias, rest) = match rest {
            ["as", alias, rest @ ..] if is_use => (Some(*alias), rest),
            _ => (path.last().copied(), rest),
        };
        if let Some(alias) = alias.filter(|_| is_use) {
            self.bindings.insert((module.clone(), alias), path.clone());
        }
        self.mentions.push((module.clone(), path));
        rest
    }

    /// Returns the file that defines the item at `path`, or `None` if it is in another crate.
    fn resolve(&self, module: &[&'a str], path: &[&'a str], depth: usize) -> Option<&'a str> {
        // An external import such as `use name::name` resolves to itself.
        const MAX_DEPTH: usize = 16;
        let mut module = module.to_vec();
        for (index, segment) in path.iter().enumerate() {
            let child = [&module[..], &[*segment]].concat();
            match *segment {
                "crate" => module.clear(),
                "super" => module.truncate(module.len().saturating_sub(1)),
                "self" => {}
                _ if self.modules.contains_key(&child) => module = child,
                name => match self.bindings.get(&(module.clone(), name)) {
                    Some(target) if depth < MAX_DEPTH => {
                        let path = [target, &path[index + 1..]].concat();
                        return self.resolve(&module, &path, depth + 1);
                    }
                    None if index > 0 => break,
                    _ => return None,
                },
            }
        }
        self.modules.get(&module).copied()
    }
}

/// Takes the tokens after `#[cfg(`. Returns those after the item, if it is an inline module that is
/// compiled only for tests.
fn skip_test_module<'t, 'a>(tokens: &'t [&'a str]) -> Option<&'t [&'a str]> {
    let (condition, item) = tokens.split_at(tokens.iter().position(|token| *token == "]")?);
    match (condition, item) {
        (["test", ..] | ["all", "(", "test", ..], ["]", "mod", _, "{", rest @ ..]) => {
            Some(split_block(rest).1)
        }
        _ => None,
    }
}

/// Splits the tokens after a `{` into those inside the block and those after it.
fn split_block<'t, 'a>(tokens: &'t [&'a str]) -> (&'t [&'a str], &'t [&'a str]) {
    let mut depth = 1;
    let end = tokens.iter().position(|token| {
        depth += i32::from(*token == "{") - i32::from(*token == "}");
        depth == 0
    });
    let end = end.unwrap();
    (&tokens[..end], &tokens[end + 1..])
}

/// Splits source code into identifiers, `::` and single characters, without comments and literals.
fn tokens(mut text: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        if let Some(rest) = skip_comment_or_literal(text) {
            text = rest;
            continue;
        }
        let length = match first {
            ':' if text.starts_with("::") => 2,
            _ if is_word(first) => text.find(|c| !is_word(c)).unwrap_or(text.len()),
            _ => first.len_utf8(),
        };
        if !first.is_whitespace() {
            tokens.push(&text[..length]);
        }
        text = &text[length..];
    }
    tokens
}

/// Returns the rest of `text` if it starts with a comment, a string or a character literal.
fn skip_comment_or_literal(text: &str) -> Option<&str> {
    if text.starts_with("//") {
        return Some(text.split_once('\n').map_or("", |(_, rest)| rest));
    }
    if text.starts_with("/*") {
        return Some(text.split_once("*/")?.1);
    }
    if let Some(raw) = text.strip_prefix('r').or(text.strip_prefix("br")) {
        let quoted = raw.trim_start_matches('#');
        let end = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        return Some(quoted.strip_prefix('"')?.split_once(&end)?.1);
    }
    let mut chars = text.chars();
    let quote = chars.next().filter(|c| matches!(c, '"' | '\''))?;
    // A lifetime has no closing quote.
    if quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'') {
        return None;
    }
    loop {
        let next = chars.next()?;
        if next == quote {
            return Some(chars.as_str());
        }
        if next == '\\' {
            chars.next();
        }
    }
}

/// Returns the cycle in a crate where `a/one.rs` imports `two.rs`, which has this text.
fn cycle_with(two: &str) -> Option<String> {
    let graph = ImportGraph::new([
        ("lib.rs", "mod a; mod two; pub use a::Renamed;"),
        ("a/mod.rs", "pub mod one; pub use one::{One as Renamed};"),
        ("a/one.rs", "use super::super::two::Two; pub struct One;"),
        ("two.rs", two),
    ]);
    graph.cycle(|_| true).map(|cycle| cycle.join(" "))
}

#[test]
fn cycle_is_found_through_every_form_of_import() {
    for two in [
        "use crate::a::one::One;",
        "use crate::Renamed;",
        "use crate::{a::{one::{self, One}}};",
        "use crate::a::one::*;",
        "fn f<'a>(_: &'a str) { let _ = ('\"', r#\"\"\"#, crate::Renamed::new()); }",
        "mod inner { use super::super::Renamed; }",
        "#[cfg(not(test))] mod inner { use crate::Renamed; }",
        "#[cfg(test)] mod tests {} use crate::Renamed;",
    ] {
        assert_eq!(
            cycle_with(two).as_deref(),
            Some("a/one.rs two.rs a/one.rs"),
            "{two}"
        );
    }
}

#[test]
fn cycle_ignores_comments_strings_visibility_tests_and_other_crates() {
    for two in [
        "/// See [`crate::Renamed`].",
        "const TEXT: &str = \"\\\" crate::Renamed\";",
        "#[cfg(test)] mod tests { use crate::Renamed; }",
        "#[cfg(all(test, unix))] mod tests { use crate::Renamed; }",
        "pub(in crate::a::one) struct Two;",
        "use a::one::One; use other::other;",
    ] {
        assert_eq!(cycle_with(two), None, "{two}");
    }
}
