//! Configuration errors and warnings.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Where a setting was defined.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingOrigin {
    /// A line of a file, numbered from 1.
    File {
        /// The file.
        path: Arc<PathBuf>,
        /// The line on which the setting starts.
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
    /// Returns the origin for a line of a file.
    pub(super) fn line(path: &Path, line: usize) -> Self {
        let path = Arc::new(path.to_owned());
        SettingOrigin::File { path, line }
    }

    /// Returns the origin for a file as a whole.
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

/// A single error in a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// Where the setting was defined.
    pub origin: SettingOrigin,
    /// The key, or empty if the problem concerns no single key.
    pub key: String,
    /// The kind of problem.
    pub kind: ProblemKind,
    /// A description of the problem.
    pub what: String,
    /// The remedy, or empty if it is obvious.
    pub advice: String,
}

/// The kind of a [`Problem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ProblemKind {
    /// The file is unreadable, or is not a valid properties file.
    Unreadable,
    /// A required setting is missing.
    Missing,
    /// A value is not valid for the key.
    BadValue,
    /// Two settings contradict each other.
    Conflict,
    /// A `server.N`, `group.G` or `weight.N` line is invalid.
    Members,
    /// The `myid` file is missing or invalid.
    MyId,
    /// The id in `myid` is not that of a member.
    NotAMember,
    /// The setting requires an unsupported security feature or service, without which running would
    /// be unsafe or useless.
    Unsupported,
}

impl Problem {
    /// Formats the origin, key and description, without the remedy.
    pub fn without_advice(&self) -> String {
        let origin = &self.origin;
        let key = &self.key;
        let what = &self.what;
        if what.starts_with(key) {
            format!("{origin}: {what}")
        } else {
            format!("{origin}: {key}: {what}")
        }
    }

    /// Returns true if this problem may be a consequence of `other`: it concerns or mentions the
    /// same key, or `other` is an unreadable file that may have contained the setting.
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

/// An invalid configuration, with at least one [`Problem`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    problems: Vec<Problem>,
}

impl ConfigError {
    /// Returns the error for an invalid argument of a function.
    pub(crate) fn in_code(kind: ProblemKind, what: String, advice: &str) -> Self {
        ConfigError::from(Problem {
            origin: SettingOrigin::Code,
            key: String::new(),
            kind,
            what,
            advice: advice.to_owned(),
        })
    }

    /// Returns an error if there are any problems.
    pub(super) fn check(problems: Vec<Problem>) -> Result<(), ConfigError> {
        if problems.is_empty() {
            Ok(())
        } else {
            Err(ConfigError { problems })
        }
    }

    /// Returns the server's exit code for this error: 2 if the configuration is invalid, and 1 if
    /// it is valid but this server cannot run it.
    pub fn exit_code(&self) -> u8 {
        use ProblemKind::{NotAMember, Unsupported};
        let cannot_serve = |problem: &Problem| matches!(problem.kind, Unsupported | NotAMember);
        if self.problems.iter().all(cannot_serve) {
            1
        } else {
            2
        }
    }

    /// Returns the problems, sorted by line number where they have one.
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

/// A warning about a configuration, which does not prevent startup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Notice {
    /// Where the setting was defined.
    pub origin: SettingOrigin,
    /// The key, or empty if the warning concerns no single key.
    pub key: String,
    /// The warning text.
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
