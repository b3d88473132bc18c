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

/// Returns a file's test of the operating system, unless the file may have one.
fn misplaced_condition<'a>(path: &Path, source: &'a str) -> Option<&'a str> {
    let has_part = |name: &&str| path.iter().any(|part| part == *name);
    let is_allowed = ["platform", "platform.rs", "tests"].iter().any(has_part);
    system_condition(source).filter(|_| !is_allowed)
}

#[test]
fn planted_system_condition_is_rejected_outside_platform_modules() {
    let planted_in = |path| misplaced_condition(Path::new(path), "#[cfg(unix)]");
    assert_eq!(planted_in("client/src/net/mod.rs"), Some("cfg(unix)"));
    assert_eq!(planted_in("client/src/platform/mod.rs"), None);
}

#[test]
fn system_conditions_are_only_in_platform_modules() {
    let mut found = 0;
    for (path, text) in texts(&root(), "rs") {
        let path = path.strip_prefix(root()).unwrap();
        assert_eq!(misplaced_condition(path, &text), None, "{}", path.display());
        found += usize::from(system_condition(&text).is_some());
    }
    assert!(found >= 4, "only {found} conditions were found");
}
