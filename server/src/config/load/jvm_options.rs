//! Reads JVM options. Their values may be passwords, so messages show only their names.

use std::{io, path::Path};

use quorate_proto::java::options;

use super::Reader;
use crate::config::shell::{self, CONDITIONAL, Failure, UNEVALUATED, UNKNOWN};
use crate::config::text::read_text;
use crate::config::types::is_secret;
use crate::config::{Members, Notice, ProblemKind, Scope, Setting, SettingOrigin};

/// The JVM options in one variable.
#[derive(Debug, Clone)]
pub(in crate::config) struct JvmOptions {
    origin: SettingOrigin,
    words: Vec<String>,
    pub(in crate::config) audience: Audience,
    /// Why a script that could have set the variable was not evaluated.
    pub(in crate::config) failure: Option<Failure>,
}

/// The programs that options may be meant for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::config) enum Audience {
    Server,
    /// These options never override `zoo.cfg`, and only their security settings can be errors.
    AnyProgram,
}

impl JvmOptions {
    pub(in crate::config) fn new(origin: SettingOrigin, variable: &str, content: &str) -> Self {
        JvmOptions::from_words(origin, options::split(variable, content))
    }

    pub(super) fn from_words(origin: SettingOrigin, words: Vec<String>) -> Self {
        JvmOptions {
            origin,
            words,
            failure: None,
            audience: Audience::Server,
        }
    }

    pub(super) fn is_same(&self, other: &JvmOptions) -> bool {
        self.origin == other.origin && self.words == other.words
    }
}

impl Reader {
    pub(super) fn read_options(&mut self, given: JvmOptions) {
        let JvmOptions {
            origin,
            words,
            audience,
            failure,
        } = given;
        let mut ignored = Vec::new();
        let mut redactor = Redactor::default();
        for word in words {
            if let Some(failure) = failure.as_ref().filter(|_| word.starts_with(UNEVALUATED)) {
                self.reject_script(failure);
                continue;
            }
            let audience = if options::is_file(&word) {
                Audience::AnyProgram
            } else {
                audience
            };
            for option in self.expand(word, &origin) {
                let shown = redactor.name_of(&option);
                let known = self.problems.len();
                if !self.read_option(&option, shown, &origin, audience) {
                    ignored.push(shown.to_owned());
                }
                if audience == Audience::AnyProgram && !may_affect_security(&option) {
                    self.downgrade_problems(known);
                }
            }
        }
        self.ignored_options.push((origin, ignored));
    }

    /// Returns the options that a word stands for.
    fn expand(&mut self, word: String, origin: &SettingOrigin) -> Vec<String> {
        let read = |path: &str| {
            if path.contains(UNKNOWN) {
                return Err(io::Error::other("its path needs shell expansion"));
            }
            read_text(Path::new(path)).map_err(io::Error::other)
        };
        options::expand(word, read).unwrap_or_else(|what| {
            let advice = "it may hold security settings, so correct or remove the option";
            self.problem(origin, "", ProblemKind::BadValue, what, advice);
            Vec::new()
        })
    }

    /// Reads an option that messages call `shown`. Returns false if it is only for a JVM.
    fn read_option(
        &mut self,
        option: &str,
        shown: &str,
        origin: &SettingOrigin,
        audience: Audience,
    ) -> bool {
        let property = options::property(option);
        if let Some((name, value)) = property {
            self.properties
                .insert(name.to_owned(), (value.to_owned(), origin.clone()));
        }
        match property {
            _ if option.contains(UNKNOWN) => self.reject_unexpanded(origin, option, shown),
            Some((name, value)) if is_ours(name) => {
                if audience == Audience::Server && is_jvm_key(name) {
                    self.jvm_options.insert(name.to_owned(), origin.clone());
                }
                self.read_jvm_property(name, value, origin);
            }
            _ => return false,
        }
        true
    }

    /// Turns all but the first `kept` problems into warnings.
    fn downgrade_problems(&mut self, kept: usize) {
        for problem in self.problems.split_off(kept) {
            let text = format!("has no effect: {}", problem.what);
            self.notice(&problem.origin, &problem.key, text);
        }
    }

    /// Withdraws the warnings about the properties that a JAAS file refers to.
    pub(super) fn mark_properties_used(&mut self, jaas: &str) {
        let is_used = |name: &str| jaas.contains(&format!("${{{name}}}"));
        for (_, options) in &mut self.ignored_options {
            options.retain(|option| !option.strip_prefix("-D").is_some_and(is_used));
        }
        self.notices.retain(|notice| {
            let is_used = is_used(&notice.key) || is_used(&format!("zookeeper.{}", notice.key));
            !(is_used && notice.text.starts_with("unknown"))
        });
    }

    pub(super) fn warn_about_ignored_options(&mut self) {
        let ignored = std::mem::take(&mut self.ignored_options).into_iter();
        let ignored = ignored.filter(|(_, options)| !options.is_empty());
        let notices = ignored.map(|(origin, options)| Notice {
            origin,
            key: String::new(),
            text: format!("JVM options have no effect: {}", options.join(" ")),
        });
        self.notices.splice(..0, notices);
    }

    /// Reports a script that was not evaluated. It affects every variable, but is reported once.
    fn reject_script(&mut self, failure: &Failure) {
        let Failure {
            origin,
            what,
            advice,
        } = failure;
        if self.problems.iter().all(|known| known.what != *what) {
            self.problem(origin, "", ProblemKind::BadValue, what, advice);
        }
    }

    /// Rejects an option that needs shell expansion, unless it can only affect a JVM.
    fn reject_unexpanded(&mut self, origin: &SettingOrigin, option: &str, shown: &str) {
        let is_harmless = match options::property(option) {
            Some((name, _)) => !name.contains(UNKNOWN) && !is_ours(name),
            None => option.starts_with('-'),
        };
        if !is_harmless {
            let value = if option.contains('=') { "=…" } else { "" };
            let (cause, advice) = if option.contains(CONDITIONAL) {
                (
                    "depends on a conditional assignment, as inside `if`, which is not evaluated",
                    "move the setting to zoo.cfg, or assign it unconditionally",
                )
            } else {
                (
                    "needs shell expansion, which is not supported",
                    "move the setting to zoo.cfg, or use a literal value here",
                )
            };
            let what = format!("the option {}{value} {cause}", shell::elide(shown));
            self.problem(origin, "", ProblemKind::BadValue, what, advice);
        }
    }

    /// Reads a `-Dname=value` option. A key of [`Scope::File`] does not work as a property.
    fn read_jvm_property(&mut self, name: &str, value: &str, origin: &SettingOrigin) {
        let key = name.trim_prefix("zookeeper.");
        let in_file_only = |setting: &Setting| setting.scope == Scope::File && setting.key == key;
        if Setting::all().iter().any(in_file_only) || Members::owns(key) {
            let value = if is_secret(key) { "…" } else { value };
            let text = format!("has no effect as a JVM property; write {key}={value} in zoo.cfg");
            self.notice(origin, name, text);
        } else {
            self.read_setting(name, value, origin);
        }
    }
}

/// Hides the words of a variable that may be the rest of a password that contains a space.
#[derive(Default)]
struct Redactor {
    /// The quote that an earlier word has opened.
    quote: Option<char>,
    follows_secret: bool,
}

impl Redactor {
    /// Returns the next word without its value if it is certainly an option, or else an ellipsis.
    fn name_of<'a>(&mut self, word: &'a str) -> &'a str {
        const PREFIXES: [&str; 9] = [
            "-XX:",
            "-Xms",
            "-Xmx",
            "-Xss",
            "-Xlog",
            "--add-",
            "-agentlib:",
            "-javaagent:",
            "-verbose:",
        ];
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let is_property = name.starts_with("-D") && !value.is_empty();
        let is_option = (is_property && (name.contains('.') || !self.follows_secret))
            || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || (!self.follows_secret && matches!(name, "-server" | "-ea" | "-da"));
        let shown = if is_option && self.quote.is_none() {
            name
        } else {
            "…"
        };
        self.follows_secret |= is_secret(name);
        for quote in word.chars().filter(|char| matches!(char, '"' | '\'')) {
            if self.quote.take_if(|open| *open == quote).is_none() {
                self.quote.get_or_insert(quote);
            }
        }
        shown
    }
}

/// Returns false for a property that concerns neither authentication, encryption nor access.
pub(super) fn may_affect_security(option: &str) -> bool {
    const SIGNS: [&str; 10] = [
        "4lw", "acl", "admin", "audit", "auth", "kerberos", "sasl", "security", "ssl", "super",
    ];
    options::property(option).is_none_or(|(name, _)| {
        let name = name.to_ascii_lowercase();
        name.contains(UNKNOWN) || SIGNS.iter().any(|sign| name.contains(sign))
    })
}

/// Returns true if a Java system property is addressed to the server.
fn is_ours(property: &str) -> bool {
    // Apache ZooKeeper reads this one with or without the prefix.
    const EITHER_NAME: &str = "fsync.warningthresholdms";
    property.starts_with("zookeeper.") || property == EITHER_NAME || is_jvm_key(property)
}

pub(super) fn is_jvm_key(property: &str) -> bool {
    let mut settings = Setting::all().iter();
    settings.any(|setting| setting.scope == Scope::Jvm && setting.key == property)
}
