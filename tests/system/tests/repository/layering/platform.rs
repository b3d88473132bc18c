//! Only a crate's `platform` module depends on the operating system.

use std::path::Path;

use crate::docs::{root, texts};

/// The predicates of `cfg` that name an operating system.
const PREDICATES: [&str; 6] = [
    "unix",
    "windows",
    "target_os",
    "target_family",
    "target_vendor",
    "target_env",
];

/// Returns the first `cfg`, `cfg!`, `cfg_attr` or `cfg_select!` that tests the operating system.
fn system_condition(source: &str) -> Option<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    source.match_indices("cfg").find_map(|(at, _)| {
        let rest = &source[at..];
        let name = ["cfg(", "cfg!(", "cfg_attr(", "cfg_select!"];
        name.iter().find(|name| rest.starts_with(*name))?;
        let mut depth = 0;
        let end = rest.find(|c| {
            depth += i32::from("({".contains(c)) - i32::from(")}".contains(c));
            depth == 0 && ")}".contains(c)
        })?;
        let condition = &rest[..=end];
        let mut words = condition.split(|c| !is_word(c));
        words
            .any(|word| PREDICATES.contains(&word))
            .then_some(condition)
    })
}

#[test]
fn system_conditions_are_recognized_in_every_form() {
    for source in [
        "#[cfg(unix)]",
        "if cfg!(not(windows)) {",
        "#[cfg(all(\n    not(test),\n    target_os = \"linux\"\n))]",
        "#[cfg_attr(target_env = \"gnu\", inline)]",
    ] {
        assert!(system_condition(source).is_some(), "{source}");
    }
    assert_eq!(system_condition("#[cfg(test)] use std::os::unix;"), None);
}

#[test]
fn system_conditions_are_only_in_platform_modules() {
    let has_part = |path: &Path, names: &[&str]| {
        names
            .iter()
            .any(|name| path.iter().any(|part| part == *name))
    };
    let (mut allowed, mut misplaced) = (0, Vec::new());
    for (path, text) in texts(&root(), "rs") {
        let path = path.strip_prefix(root()).unwrap();
        match system_condition(&text) {
            Some(_) if has_part(path, &["platform", "platform.rs"]) => allowed += 1,
            Some(condition) if !has_part(path, &["tests"]) => {
                misplaced.push(format!("{}: {condition}", path.display()));
            }
            _ => {}
        }
    }
    assert!(allowed >= 4, "only {allowed} platform modules were found");
    assert!(misplaced.is_empty(), "{}", misplaced.join("\n"));
}
