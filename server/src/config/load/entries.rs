//! Reads individual settings from files and flags.

use std::{collections::HashMap, io::ErrorKind, path::Path};

use quorate_proto::java::numbers::hexadecimal;
use quorate_proto::java::properties::{self, Property};

use super::Reader;
use crate::config::text::{read_bounded, require_text};
use crate::config::{Members, Problem, ProblemKind, Scope, Setting, SettingOrigin};
use crate::config::{unsupported, values};

/// The prefix of the warning about a probably misspelled key.
const MISSPELT: &str = "unknown, and has no effect; did you mean ";

impl Reader {
    /// Reads the entries of a file, and reports a problem if it cannot be read.
    pub(super) fn read_properties(&mut self, path: &Path) -> Option<Vec<Property>> {
        let mut origin = SettingOrigin::whole(path);
        let read = read_bounded(path).map(|bytes| require_text(&bytes).map(|()| bytes));
        let (why, advice) = match read {
            Ok(Err(why)) => (why.to_owned(), "save it as UTF-8"),
            Ok(Ok(bytes)) => match properties::parse(&properties::decode(bytes.clone())) {
                Ok(entries) => {
                    self.compare_with_java(path, &bytes, &entries);
                    return Some(entries);
                }
                Err(bad) => {
                    origin = SettingOrigin::line(path, bad.line);
                    (bad.what, "")
                }
            },
            Err(error) => (error.to_string(), advice_on_file(error.kind())),
        };
        let what = format!("error processing {}: {why}", path.display());
        self.problem(&origin, "", ProblemKind::Unreadable, what, advice);
        None
    }

    pub(super) fn read_entries(&mut self, path: &Path, entries: &[Property]) {
        let dynamic = entries.iter().any(|entry| entry.key == "dynamicConfigFile");
        let lines = entries.iter().map(|entry| (&entry.key, entry.line));
        let last: HashMap<&String, usize> = lines.collect();
        for entry in entries {
            let origin = SettingOrigin::line(path, entry.line);
            let winner = last[&entry.key];
            if winner != entry.line {
                let text = format!("has no effect: overridden by line {winner}");
                self.notice(&origin, &entry.key, text);
            } else if dynamic && Members::owns(&entry.key) {
                let what = "must be in a separate dynamic config file";
                let advice = "move it to the file that dynamicConfigFile names";
                self.problem(&origin, &entry.key, ProblemKind::Members, what, advice);
            } else if !self.is_overridden(&entry.key, &origin) {
                if entry.lost_backslashes {
                    let text = "a single backslash is dropped from a value; write / or \\\\";
                    self.notice(&origin, &entry.key, text);
                }
                // Apache ZooKeeper turns the keys that it does not know into properties.
                let property = format!("zookeeper.{}", entry.key);
                self.properties
                    .insert(property, (entry.value.clone(), origin.clone()));
                self.warn_about_prefix(&entry.key, &origin);
                self.read_setting(&entry.key, &entry.value, &origin);
            }
        }
    }

    /// Reads one setting, whose key may have the prefix `zookeeper.`.
    pub(super) fn read_setting(&mut self, key: &str, value: &str, origin: &SettingOrigin) {
        let bare = key.trim_prefix("zookeeper.");
        self.values.insert(bare.to_owned(), value.to_owned());
        let known = Setting::all()
            .iter()
            .find(|s| s.key == key || (s.scope != Scope::File && s.key == bare));
        if let Some(setting) = known {
            let decoded = values::decoded(setting.key, value);
            let value = decoded.as_deref().unwrap_or(value);
            match (setting.set)(&mut self.config, value) {
                Ok(()) => self.warn_about_value(setting, value, origin),
                // Apache ZooKeeper uses the default for a property that a template left empty.
                Err(_) if value.is_empty() && is_optional(setting) => {
                    self.notice(origin, key, "empty value, treated as not set");
                    return;
                }
                Err(what) => {
                    let advice = advice_on_comment(key, value);
                    let advice = advice.unwrap_or_else(|| advice_on_value(setting));
                    self.problem(origin, key, ProblemKind::BadValue, what, &advice);
                }
            }
            self.origins.insert(setting.key.to_owned(), origin.clone());
        } else if Members::owns(key) {
            self.read_member(key, value, origin);
        } else if bare.starts_with("superUser.") {
            self.config.more_sasl_super_users.push(value.to_owned());
        } else if key == "version" {
            match hexadecimal(value) {
                Ok(version) => self.version = version,
                Err(what) => self.problem(origin, key, ProblemKind::BadValue, what, ""),
            }
        } else {
            self.read_unsupported(key, bare, value, origin);
        }
    }

    /// Warns about a value whose meaning may be surprising.
    fn warn_about_value(&mut self, setting: &Setting, value: &str, origin: &SettingOrigin) {
        let boolean = matches!(setting.unit, "true/false" | "yes/no");
        let shown = setting.text_in(&self.config);
        if boolean && !shown.eq_ignore_ascii_case(value) {
            let text = format!("{value:?} is treated as {shown}; write {}", setting.unit);
            self.notice(origin, setting.key, text);
        }
        if setting.unit == "host" && value.is_empty() {
            let text = "empty value, which means loopback only";
            self.notice(origin, setting.key, text);
        }
        if properties::before_comment(value).is_some() {
            let text = "the text after # is part of the value; put comments on their own line";
            self.notice(origin, setting.key, text);
        }
    }

    pub(super) fn read_member(&mut self, key: &str, value: &str, origin: &SettingOrigin) {
        if let Err(what) = self.members.add(key, value) {
            let advice = advice_on_comment(key, value).unwrap_or_default();
            self.problem(origin, key, ProblemKind::Members, what, &advice);
        }
        self.origins.insert(key.to_owned(), origin.clone());
    }

    fn read_unsupported(&mut self, key: &str, bare: &str, value: &str, origin: &SettingOrigin) {
        if self.takes_provider(bare, value, origin) {
            return;
        }
        if let Some(refused) = unsupported::refused(bare) {
            if (refused.is_enabled_by)(value) {
                self.problem(origin, key, refused.kind, refused.what, refused.advice);
            }
        } else {
            // Check for a misspelling first: it may also match a pattern of ignored keys.
            let text = match (similar_key(bare), unsupported::no_effect(bare)) {
                (Some(working), _) => format!("{MISSPELT}{working}?"),
                (None, Some(why)) => format!("known, but has no effect: {why}"),
                (None, None) => "unknown, and has no effect".to_owned(),
            };
            self.notice(origin, key, text);
        }
    }

    /// Points a missing-setting error at the line in which that key was misspelled.
    pub(super) fn look_for_misspelling(&self, problem: &mut Problem) {
        for notice in &self.notices {
            let meant = notice.text.strip_prefix(MISSPELT);
            let meant = meant.and_then(|meant| meant.strip_suffix('?'));
            if let Some(meant) = meant
                && problem.what.ends_with(&format!("{meant} is not set"))
            {
                problem.origin = notice.origin.clone();
                problem.advice = format!("{} is not a known key; write {meant}", notice.key);
                return;
            }
        }
    }
}

/// Returns true if an empty value counts as unset. Booleans are excluded, because they may be meant
/// to enable a security feature.
fn is_optional(setting: &Setting) -> bool {
    setting.scope != Scope::File && setting.unit != "true/false"
}

/// Returns the remedy for an unreadable configuration file.
fn advice_on_file(error: ErrorKind) -> &'static str {
    match error {
        ErrorKind::NotFound => {
            "specify an existing configuration file, or create it; `quorate-server start \
             --data-dir DIR --client-port 2181` needs none, and `quorate-server cluster start` \
             generates them"
        }
        ErrorKind::PermissionDenied => "make it readable by this user",
        _ => "specify a configuration file",
    }
}

/// Returns the remedy for a value with a trailing comment.
fn advice_on_comment(key: &str, value: &str) -> Option<String> {
    let value = properties::before_comment(value)?;
    Some(format!(
        "put comments on their own line: write {key}={value}"
    ))
}

/// Returns an example of a valid value for a setting.
fn advice_on_value(setting: &Setting) -> String {
    let unit = match setting.unit {
        "true/false" => return "write true or false".to_owned(),
        unit @ ("ms" | "hours" | "bytes" | "KiB") => format!(", in {unit}"),
        _ => String::new(),
    };
    match setting.default_text().as_str() {
        // These defaults mean "off" or "required", and make poor examples.
        "" | "0" => String::new(),
        default => format!("for example, {}={default}{unit}", setting.key),
    }
}

/// Returns the known key that `key` is probably a misspelling of. Longer keys tolerate more edits.
pub fn similar_key(key: &str) -> Option<&'static str> {
    const LONGEST_KEY: usize = 64;
    if key.len() > LONGEST_KEY {
        return None;
    }
    let distance = |setting: &&Setting| {
        strsim::levenshtein(&key.to_ascii_lowercase(), &setting.key.to_ascii_lowercase())
    };
    let nearest = Setting::all().iter().min_by_key(distance)?;
    let most = match unsupported::no_effect(key) {
        Some(_) => 2,
        None => (key.len() / 7).max(2),
    };
    (distance(&nearest) <= most).then_some(nearest.key)
}
