//! The settings of a server, and the program that runs with them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

/// Server settings, keyed by their names in `zoo.cfg`.
///
/// Keys that Apache ZooKeeper reads only as JVM system properties (`jute.maxbuffer`,
/// `readonlymode.enabled`, `znode.container.*`), and Java's own (`java.*`), are passed to it as
/// system properties.
///
/// ```
/// use quorate_testkit::process::Settings;
/// let settings = Settings::default().with("tickTime", 200).with("enforceQuota", true);
/// assert_eq!(settings.get("tickTime"), Some("200"));
/// assert_eq!(settings.get("admin.enableServer"), Some("false"));
/// ```
#[derive(Debug, Clone)]
pub struct Settings(BTreeMap<String, String>);

impl Default for Settings {
    /// Enables all four-letter words, disables the admin server, and removes the connection limit.
    fn default() -> Self {
        Settings(BTreeMap::new())
            .with("tickTime", 2000)
            .with("maxClientCnxns", 0)
            .with("admin.enableServer", false)
            .with("4lw.commands.whitelist", "*")
    }
}

impl Settings {
    /// The same settings with `key` set to `value`.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl fmt::Display) -> Self {
        self.0.insert(key.to_owned(), value.to_string());
        self
    }

    /// The same settings with the server's default for `key`.
    #[must_use]
    pub fn without(mut self, key: &str) -> Self {
        self.0.remove(key);
        self
    }

    /// The same settings with these lines of `zoo.cfg`.
    #[must_use]
    pub fn with_lines(self, lines: &str) -> Self {
        let pairs = lines.lines().map(|line| line.split_once('=').unwrap());
        pairs.fold(self, |settings, (key, value)| settings.with(key, value))
    }

    /// The value of `key`, if it is set.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Every key with its value.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(k, v)| (k.as_str(), v.as_str()))
    }
}

/// A server implementation that tests can launch.
pub trait Program: Send + Sync {
    /// Returns the server's name for messages.
    fn name(&self) -> String;

    /// Returns whether a setting is passed on the command line instead of in `zoo.cfg`.
    fn is_property(&self, _key: &str) -> bool {
        false
    }

    /// Returns the complete command that runs the server in the foreground.
    fn command(&self, zoo_cfg: &Path, settings: &Settings) -> Command;
}

impl<P: Program + ?Sized> Program for Arc<P> {
    fn name(&self) -> String {
        P::name(self)
    }

    fn is_property(&self, key: &str) -> bool {
        P::is_property(self, key)
    }

    fn command(&self, zoo_cfg: &Path, settings: &Settings) -> Command {
        P::command(self, zoo_cfg, settings)
    }
}

/// Formats settings as lines of `zoo.cfg`.
pub fn lines<'a>(settings: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    settings
        .map(|(key, value)| format!("{key}={value}\n"))
        .collect()
}
