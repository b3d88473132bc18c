//! The kinds of layering rules, and how each is checked.

use super::Signs;
use super::sources::Sources;

/// A rule for the production code in a directory.
#[derive(Debug)]
pub(super) enum Rule {
    /// Each folder is listed, and imports no later one, not even through a top-level file other
    /// than the exceptions.
    Layers {
        order: &'static [&'static str],
        except: &'static [&'static str],
    },
    /// No file is part of an import cycle, unless its path starts with one of the exceptions.
    Acyclic { except: &'static [&'static str] },
    /// No file uses any of these facilities.
    Forbids(&'static [Signs]),
    /// Only the listed files use this facility.
    OnlyIn(Signs, &'static [&'static str]),
    /// No file has production code after this line.
    MaxLines(usize),
}

impl Rule {
    /// Describes each place where `sources` break the rule.
    pub(super) fn violations(&self, sources: &Sources) -> Vec<String> {
        match *self {
            Rule::Layers { order, except } => upward_imports(sources, order, except),
            Rule::Acyclic { except } => {
                let graph = sources.imports();
                let cycle = graph.cycle(|file| !except.iter().any(|name| file.starts_with(name)));
                Vec::from_iter(cycle.map(|cycle| format!("import cycle: {}", cycle.join(" -> "))))
            }
            Rule::Forbids(facilities) => uses(sources, &facilities.concat(), |_| true),
            Rule::OnlyIn(signs, files) => {
                let found = uses(sources, signs, |file| !files.contains(&file)).into_iter();
                Vec::from_iter(found.map(|found| format!("{found} outside {files:?}")))
            }
            Rule::MaxLines(limit) => long_files(sources, limit),
        }
    }

    /// Returns the layers that do not exist, and the allowed cycles and uses that `sources` lack.
    pub(super) fn unused_names(&self, sources: &Sources) -> Vec<&'static str> {
        let unused = |names: &[&'static str], is_used: &dyn Fn(&str) -> bool| {
            Vec::from_iter(names.iter().copied().filter(|name| !is_used(name)))
        };
        match *self {
            Rule::Layers { order, .. } => unused(order, &|name| {
                sources.lines().any(|line| folder(line.file) == Some(name))
            }),
            Rule::Acyclic { except } => unused(except, &|name| {
                let graph = sources.imports();
                graph.cycle(|file| file.starts_with(name)).is_some()
            }),
            Rule::OnlyIn(signs, files) => unused(files, &|name| {
                !uses(sources, signs, |file| file == name).is_empty()
            }),
            Rule::Forbids(_) | Rule::MaxLines(_) => Vec::new(),
        }
    }
}

fn upward_imports(sources: &Sources, order: &[&str], except: &[&str]) -> Vec<String> {
    let rank = |file: &str| order.iter().position(|layer| folder(file) == Some(layer));
    let graph = sources.imports().without_imports_of(except);
    let mut found = Vec::new();
    for file in graph.files().filter(|file| folder(file).is_some()) {
        if rank(file).is_none() {
            found.push(format!("the folder of {file} is not a listed layer"));
        } else if let Some(chain) = graph.chain(file, |other| rank(other) > rank(file)) {
            found.push(format!("import of a later layer: {}", chain.join(" -> ")));
        }
    }
    found
}

fn uses(sources: &Sources, signs: &[&str], is_checked: impl Fn(&str) -> bool) -> Vec<String> {
    let lines = sources.lines().filter(|line| is_checked(line.file));
    let found = lines.filter_map(|line| {
        let sign = signs.iter().find(|sign| line.text.contains(**sign))?;
        Some(format!(
            "{}:{}: `{sign}` is forbidden",
            line.file, line.number
        ))
    });
    found.collect()
}

fn long_files(sources: &Sources, limit: usize) -> Vec<String> {
    let mut found = Vec::new();
    for line in sources.lines() {
        if line.number > limit && !line.text.is_empty() {
            found.push(format!("{} exceeds {limit} lines; split it", line.file));
        }
    }
    found.dedup();
    found
}

/// Returns the top-level folder that contains a file, if any.
fn folder(file: &str) -> Option<&str> {
    Some(file.split_once('/')?.0)
}
