//! Problems of a configuration, and remarks about it.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Where a setting was written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingOrigin {
    /// A line of a file, counted from 1.
    File {
        /// The file.
        path: Arc<PathBuf>,
        /// The line on which the setting begins.
        line: usize,
    },
    /// A file as a whole.
    WholeFile(Arc<PathBuf>),
    /// A `-D` option in this environment variable.
    Environment(String),
    /// This flag on the command line.
    Flag(String),
    /// Set in code.
    Code,
}

impl SettingOrigin {
    /// Returns the origin of what is written in a line of a file.
    pub(super) fn line(path: &Path, line: usize) -> Self {
        let path = Arc::new(path.to_owned());
        SettingOrigin::File { path, line }
    }

    /// Returns the origin of what is about a file as a whole.
    pub(super) fn whole(path: &Path) -> Self {
        SettingOrigin::WholeFile(Arc::new(path.to_owned()))
    }
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingOrigin::File { path, line } => write!(f, "{}:{line}", path.display()),
            SettingOrigin::WholeFile(path) => write!(f, "{}", path.display()),
            SettingOrigin::Environment(variable) => write!(f, "environment variable {variable}"),
            SettingOrigin::Flag(flag) => write!(f, "{flag}"),
            SettingOrigin::Code => f.write_str("configuration"),
        }
    }
}

/// One thing that is wrong with a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// Where the setting was written.
    pub origin: SettingOrigin,
    /// The key; empty if it is not about one key.
    pub key: String,
    /// The kind of problem.
    pub kind: ProblemKind,
    /// What is wrong.
    pub what: String,
    /// What to do about it; empty if that is obvious.
    pub advice: String,
}

/// The kinds of [`Problem`], for programs that treat them differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ProblemKind {
    /// The file cannot be read, or is not in the format of a properties file.
    Unreadable,
    /// A required setting is missing.
    Missing,
    /// A value is not valid for the key.
    BadValue,
    /// Two settings contradict each other.
    Conflict,
    /// A line about the members of the ensemble is wrong.
    Members,
    /// The file `myid` is missing, or its number cannot be used.
    MyId,
    /// The number in `myid` does not belong to a member.
    NotAMember,
    /// The setting asks for a protection or a service that this server does not offer, so that
    /// running without it would be unsafe or useless.
    Unsupported,
}

impl Problem {
    /// Returns where the setting was written, its key, and what is wrong.
    pub fn without_advice(&self) -> String {
        let (origin, key, what) = (&self.origin, &self.key, &self.what);
        if what.starts_with(key) {
            format!("{origin}: {what}")
        } else {
            format!("{origin}: {key}: {what}")
        }
    }

    /// Returns true if the problem may be there only because of another one: both are about the same key,
    /// this one mentions the key of the other, or the other is a file that may have held the setting.
    pub(super) fn may_follow_from(&self, other: &Problem) -> bool {
        let key = other.key.strip_prefix("zookeeper.").unwrap_or(&other.key);
        let is_part_of_key = |c: char| c.is_ascii_alphanumeric() || c == '.';
        let mut words = [&*self.key, &*self.what, &*self.advice]
            .into_iter()
            .flat_map(|text| text.split(|c| !is_part_of_key(c)));
        other.kind == ProblemKind::Unreadable || !key.is_empty() && words.any(|word| word == key)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.without_advice())?;
        if !self.advice.is_empty() {
            write!(f, "; {}", self.advice)?;
        }
        Ok(())
    }
}

/// A configuration that a server cannot run with, with at least one problem.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    problems: Vec<Problem>,
}

impl ConfigError {
    /// Returns an error if there are any problems.
    pub(super) fn check(problems: Vec<Problem>) -> Result<(), ConfigError> {
        if problems.is_empty() {
            Ok(())
        } else {
            Err(ConfigError { problems })
        }
    }

    /// Returns the exit code of a server with this error: 2 for an invalid configuration, 1 for a
    /// valid one that this server cannot serve.
    pub fn exit_code(&self) -> u8 {
        use ProblemKind::{NotAMember, Unsupported};
        let cannot_serve = |problem: &Problem| matches!(problem.kind, Unsupported | NotAMember);
        if self.problems.iter().all(cannot_serve) {
            1
        } else {
            2
        }
    }

    /// Returns the problems, in the order of the file as far as they are about a line.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl From<Problem> for ConfigError {
    fn from(problem: Problem) -> ConfigError {
        ConfigError {
            problems: vec![problem],
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            write!(f, "{separator}{problem}")?;
        }
        Ok(())
    }
}

/// A remark about a configuration that does not keep a server from running.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Notice {
    /// Where the setting was written.
    pub origin: SettingOrigin,
    /// The key; empty if it is not about one key.
    pub key: String,
    /// The remark.
    pub text: String,
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.origin)?;
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.text)
    }
}
